//! Lets an input wait until other threads have read its records, and handles other inputs meanwhile (ADR 2).
//!
//! Nothing was done for such an input so far, so it can also be refused or dropped.

use std::time::Duration;

use annulus_causality::Instant;
use annulus_coordinator::Failure;
use annulus_mutants::{Mutant, planted};
use annulus_protocol::Message;
use annulus_ring::NodeId;
use annulus_storage::Fetched;

use super::Node;
use super::lanes::{Lane, Queued};
use super::needs::{is_about_one_key, timeout_of};
use crate::data::request::peer_write::pass_on;
use crate::data::store::fetches::LONGEST_FETCH;
use crate::io::{Input, Ticket};
use crate::requester::Requester;

/// Limit of the values in the inputs that wait.
const MAX_WAITING_BYTES: usize = 64 << 20;

/// This many times as many inputs as `max_tasks` may wait. Each request of a client has several messages.
const MESSAGES_PER_REQUEST: usize = 4;

impl Node {
    /// A quick check. If it is false, the input can skip [`Node::queue_unless_ready`].
    pub(super) fn may_have_to_wait(&self, input: &Input) -> bool {
        let replica = self.store.replica();
        let is_slow = if is_about_one_key(input) {
            replica.engine().lookups_wait()
        } else {
            replica.engine().reads_wait()
        };
        is_slow || !self.lanes.is_empty()
    }

    /// Returns the input if it can be handled now.
    pub(super) fn queue_unless_ready(&mut self, mut input: Input) -> Option<Input> {
        if let Some(peer) = self.outdates_clocks_of(&input) {
            self.lanes.clear(Lane::CatchUp(peer));
        }
        let Some(need) = self.need_of(&input) else {
            return Some(input);
        };
        let (now, lane, priority, bytes) = (self.cluster.now(), need.lane, need.priority(), need.bytes);
        let before = self.lanes.last(lane).map(|queued| queued.ticket);
        let deadline = need.deadline.unwrap_or(Instant::FAR_FUTURE);
        let (shared, mut fetches) = match before.flatten() {
            _ if deadline < now => (None, Vec::new()),
            Some(ticket) if need.can_share_fetch() => (Some(ticket), Vec::new()),
            _ => (None, self.fetches_for(&need)),
        };
        if fetches.is_empty() && before.is_none() {
            return Some(input);
        }
        if let Input::Message { from, message } = &mut input {
            // It is checked again after the wait, and must pass both times.
            if !self.accepts(*from, message) {
                return None;
            }
            if let Message::Relay(relay) = message {
                pass_on(&self.cluster, &mut self.outbox, *from, relay);
            }
        }
        let is_request = matches!(input, Input::Client { .. });
        let limit = self.cluster.settings().max_tasks * if is_request { 1 } else { MESSAGES_PER_REQUEST };
        let is_full = self.lanes.len() >= limit || self.lanes.bytes() >= MAX_WAITING_BYTES;
        let is_full = is_full && !planted(Mutant::UnboundedLanes);
        // This node has asked for each page, and asks for only a few at a time.
        let is_wanted = matches!(lane, Lane::CatchUp(_) | Lane::Page(_));
        if (is_full && !matches!(lane, Lane::Page(_)))
            || !(fetches.is_empty() || is_wanted || self.store.fetches.has_room(now, priority))
        {
            self.outbox.counters.disk_refusals += 1;
            if is_request || before.is_none() {
                let detail = "too many requests wait for its disk".to_owned();
                self.refuse(input, now, Failure::Overloaded { detail });
                return None;
            }
            // An answer must not overtake the lane, which may have an earlier attempt.
            if is_full || !make_late(&mut input) {
                return None;
            }
            fetches.clear();
        }
        let own = self.store.fetches.begin(&mut self.outbox, now, priority, fetches);
        if let Some(ticket) = own {
            self.lanes.await_ticket(ticket, lane);
        }
        let ticket = own.or(shared);
        let until = match &mut input {
            Input::Client { request, .. } => {
                let timeout = timeout_of(request).and_then(|timeout| *timeout);
                now + timeout.unwrap_or(self.cluster.settings().timeout).min(LONGEST_FETCH)
            }
            _ if ticket.is_none() => Instant::FAR_FUTURE,
            _ => deadline.min(now + LONGEST_FETCH) + Duration::from_nanos(1),
        };
        let queued = Queued {
            input,
            arrived: now,
            until,
            ticket,
            bytes,
        };
        self.lanes.push(lane, queued);
        None
    }

    /// A peer's clock counts as one of the disk and the epoch that the peer has named last. So their lane is dropped when it names others.
    fn outdates_clocks_of(&self, input: &Input) -> Option<NodeId> {
        match input {
            Input::Accepted { hello } | Input::ConnectionUp { hello } => Some(hello.record.id()),
            Input::Message {
                from,
                message: Message::Gossip { gossip, .. },
            } => {
                let known = self.cluster.membership().advertised_by(*from);
                known
                    .is_none_or(|known| known.epoch != gossip.advertised.epoch)
                    .then_some(*from)
            }
            _ => None,
        }
    }

    pub(super) fn on_fetched(&mut self, ticket: Ticket, fetched: Fetched) {
        self.store.replica().engine().keep(fetched);
        if self.store.fetches.on_fetched(self.cluster.now(), ticket)
            && let Some(lane) = self.lanes.end_ticket(ticket)
        {
            self.advance(lane);
        }
    }

    /// Ends the waiting of the inputs whose time is over.
    pub(super) fn end_overdue(&mut self) {
        let now = self.cluster.now();
        if self.lanes.next_deadline().is_none_or(|deadline| now < deadline) {
            return;
        }
        let (lanes, requests) = self.lanes.take_overdue(now);
        requests.into_iter().for_each(|queued| self.resume(queued));
        lanes.into_iter().for_each(|lane| self.advance(lane));
    }

    fn advance(&mut self, lane: Lane) {
        let now = self.cluster.now();
        while let Some(queued) = self.lanes.pop_if(lane, |queued| {
            queued.until <= now
                || queued
                    .ticket
                    .is_none_or(|ticket| !self.store.fetches.is_running(ticket, now))
        }) {
            self.resume(queued);
        }
    }

    fn resume(
        &mut self,
        Queued {
            mut input,
            arrived,
            until,
            ..
        }: Queued,
    ) {
        let now = self.cluster.now();
        if let Input::Client { request, .. } = &mut input {
            if until <= now {
                let reason = "its disk has not returned the data in time; ask another node".to_owned();
                self.outbox.counters.disk_refusals += 1;
                return self.refuse(input, arrived, Failure::NotReady { reason });
            }
            if let Some(timeout) = timeout_of(request) {
                let whole = timeout.unwrap_or(self.cluster.settings().timeout);
                *timeout = Some(whole.saturating_sub(now.saturating_duration_since(arrived)));
            }
        }
        self.handle(input, arrived);
    }

    /// Refuses a request. Other messages are dropped, because their senders repeat them.
    fn refuse(&mut self, mut input: Input, arrived: Instant, failure: Failure) {
        if make_late(&mut input) {
            return self.handle(input, arrived);
        }
        let (data, cx) = &mut self.data_path();
        match input {
            Input::Client { id, .. } => data.requests.reply(cx, Requester::Client(id, arrived), Err(failure)),
            Input::Message {
                from,
                message: Message::Forward(forward),
            } => data.requests.on_forward(cx, from, *forward, Err(failure)),
            _ => {}
        }
    }
}

/// Ends the time of a peer's request, so that its handler refuses it without a read. Returns whether it is such a request.
///
/// Forwarded requests are excluded. Their refusal must be remembered, because a duplicate would still be in time.
fn make_late(input: &mut Input) -> bool {
    let Input::Message { message, .. } = input else {
        return false;
    };
    let deadline = match message {
        Message::Write(write) | Message::Relayed { write, .. } => &mut write.deadline,
        Message::Relay(relay) => &mut relay.write.deadline,
        Message::Read(read) => &mut read.deadline,
        Message::List(list) => &mut list.deadline,
        Message::Ask(ask) => &mut ask.deadline,
        _ => return false,
    };
    *deadline = Instant::ZERO;
    true
}
