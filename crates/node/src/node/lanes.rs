//! Inputs that wait until their records are read from the disk, and those that must not overtake them.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use annulus_causality::Instant;
use annulus_ring::{NodeId, Position};

use crate::io::{Input, Ticket};

/// Least time between two searches for overdue inputs. Each looks at all of them.
const SEARCH_PAUSE: Duration = Duration::from_millis(10);

/// The inputs of one lane are handled in the order of their arrival.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Lane {
    /// Requests about one key, from clients and peers.
    Key(Position),
    /// A peer's clocks and pages. A page counts as covering all clocks that were handled before it (ADR 30).
    CatchUp(NodeId),
    /// A peer's hints.
    Hints(NodeId),
    /// A peer's questions about the group with this index, or about several. One that arrives after a later one is ignored.
    Asks(NodeId, Option<u8>),
    /// The listings that a peer, or a client of this node, has asked for.
    Listings(NodeId),
    /// A client's atomic batch, or the page of a link, by its number.
    Batch(u64),
    Page(u64),
}

#[derive(Debug)]
pub(super) struct Queued {
    pub(super) input: Input,
    pub(super) arrived: Instant,
    /// After this time, it no longer waits for its fetches.
    pub(super) until: Instant,
    pub(super) ticket: Option<Ticket>,
    /// About the size of its values.
    pub(super) bytes: usize,
}

#[derive(Debug, Default)]
pub(super) struct Lanes {
    /// No queue is empty.
    queues: BTreeMap<Lane, VecDeque<Queued>>,
    /// The lanes of the tickets that have not ended.
    tickets: BTreeMap<Ticket, Lane>,
    len: usize,
    bytes: usize,
    /// When to search for inputs whose time is over.
    next_deadline: Option<Instant>,
}

impl Lanes {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.next_deadline.filter(|_| !self.is_empty())
    }

    pub(super) fn has_messages(&self) -> bool {
        let mut all = self.queues.values().flatten();
        all.any(|queued| matches!(queued.input, Input::Message { .. }))
    }

    pub(super) fn last(&self, lane: Lane) -> Option<&Queued> {
        self.queues.get(&lane)?.back()
    }

    pub(super) fn push(&mut self, lane: Lane, queued: Queued) {
        self.next_deadline = Some(self.next_deadline().map_or(queued.until, |next| next.min(queued.until)));
        self.len += 1;
        self.bytes += queued.bytes;
        let queue = self.queues.entry(lane).or_insert_with(|| VecDeque::with_capacity(1));
        queue.push_back(queued);
    }

    /// Notes that a lane waits for a ticket.
    pub(super) fn await_ticket(&mut self, ticket: Ticket, lane: Lane) {
        let other = self.tickets.insert(ticket, lane);
        debug_assert!(other.is_none(), "the end of a fetch wakes only one lane");
    }

    /// The lane that has waited for a ticket.
    pub(super) fn end_ticket(&mut self, ticket: Ticket) -> Option<Lane> {
        self.tickets.remove(&ticket)
    }

    pub(super) fn pop_if(&mut self, lane: Lane, is_due: impl FnOnce(&Queued) -> bool) -> Option<Queued> {
        let queue = self.queues.get_mut(&lane)?;
        let queued = queue.pop_front_if(|queued| is_due(queued))?;
        if queue.is_empty() {
            self.queues.remove(&lane);
        }
        self.len -= 1;
        self.bytes -= queued.bytes;
        debug_assert!(
            self.len > 0 || (self.bytes == 0 && self.queues.is_empty()),
            "empty lanes take no room"
        );
        Some(queued)
    }

    pub(super) fn clear(&mut self, lane: Lane) {
        while self.pop_if(lane, |_| true).is_some() {}
    }

    /// Returns the lanes with inputs whose time is over, and removes those of clients. Messages keep their order.
    pub(super) fn take_overdue(&mut self, now: Instant) -> (Vec<Lane>, Vec<Queued>) {
        let (mut lanes, mut requests) = (Vec::new(), Vec::new());
        self.queues.retain(|lane, queue| {
            if queue.iter().any(|queued| queued.until <= now) {
                let is_overdue = |queued: &Queued| queued.until <= now && matches!(queued.input, Input::Client { .. });
                let (overdue, others): (VecDeque<_>, _) = std::mem::take(queue).into_iter().partition(is_overdue);
                *queue = others;
                requests.extend(overdue);
                lanes.push(*lane);
            }
            !queue.is_empty()
        });
        self.len -= requests.len();
        self.bytes -= requests.iter().map(|queued| queued.bytes).sum::<usize>();
        debug_assert_eq!(
            self.len,
            self.queues.values().map(VecDeque::len).sum::<usize>(),
            "each input counts once"
        );
        let times = self.queues.values().flatten().map(|queued| queued.until);
        let next = times.filter(|until| *until > now).min();
        self.next_deadline = next.map(|next| next.max(now + SEARCH_PAUSE));
        (lanes, requests)
    }
}
