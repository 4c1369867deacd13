//! Keeps track of the records that other threads read for this node.

use std::collections::BTreeMap;
use std::time::Duration;

use annulus_causality::Instant;
use annulus_storage::Fetch;

use crate::cluster::Cluster;
use crate::data::store::Store;
use crate::io::{Effect, Priority, Ticket};
use crate::outbox::Outbox;

/// If nothing ends for this time, work goes on without its fetches. If the disk hangs, so does the node then, and its peers continue without it.
pub(crate) const LONGEST_FETCH: Duration = Duration::from_secs(10);

/// How often background work looks whether its fetches have ended.
pub(crate) const LOOK_FOR_FETCHES: Duration = Duration::from_millis(1);

/// No more fetches of a priority begin while so many have not ended.
const MAX_FETCHES: usize = 8192;

/// Nor do they if the disk has more than it can do at once, and one has waited for this long. Otherwise all would end after their deadlines.
const BUSY_FETCHES: usize = 64;
const BUSY_WAIT: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct Fetches {
    last_ticket: u64,
    last_ended: Option<Instant>,
    clients: Running,
    background: Running,
}

#[derive(Debug, Default)]
struct Running {
    tickets: BTreeMap<Ticket, Progress>,
    left: usize,
}

#[derive(Debug)]
struct Progress {
    began: Instant,
    /// When the last of its fetches has ended, or `began`.
    advanced: Instant,
    left: usize,
}

impl Fetches {
    /// When the disk last made progress. `None` unless a fetch with [`Priority::Client`] is running.
    ///
    /// Once the oldest of these has hung for [`LONGEST_FETCH`], the end of other fetches is no progress.
    pub(super) fn stalled_since(&self) -> Option<Instant> {
        let oldest = self.clients.tickets.values().next()?.advanced;
        Some(self.last_ended.unwrap_or(oldest).clamp(oldest, oldest + LONGEST_FETCH))
    }

    fn of(&self, priority: Priority) -> &Running {
        match priority {
            Priority::Client => &self.clients,
            Priority::Background => &self.background,
        }
    }

    /// Whether the disk can take more fetches.
    pub(crate) fn has_room(&self, now: Instant, priority: Priority) -> bool {
        let Running { tickets, left } = self.of(priority);
        let is_behind = || {
            tickets
                .values()
                .next()
                .is_some_and(|oldest| oldest.began + BUSY_WAIT < now)
        };
        *left < MAX_FETCHES && (*left < BUSY_FETCHES || !is_behind())
    }

    /// `None` if there is nothing to fetch.
    pub(crate) fn begin(
        &mut self,
        outbox: &mut Outbox,
        now: Instant,
        priority: Priority,
        fetches: Vec<Fetch>,
    ) -> Option<Ticket> {
        if fetches.is_empty() {
            return None;
        }
        self.last_ticket += 1;
        let ticket = Ticket(self.last_ticket);
        let running = match priority {
            Priority::Client => &mut self.clients,
            Priority::Background => &mut self.background,
        };
        let progress = Progress {
            began: now,
            advanced: now,
            left: fetches.len(),
        };
        running.tickets.insert(ticket, progress);
        running.left += fetches.len();
        outbox.counters.fetches += fetches.len() as u64;
        outbox.push(Effect::Fetch {
            ticket,
            priority,
            fetches,
        });
        Some(ticket)
    }

    /// Returns whether this was the last fetch of its ticket.
    pub(crate) fn on_fetched(&mut self, now: Instant, ticket: Ticket) -> bool {
        self.last_ended = Some(now);
        for running in [&mut self.clients, &mut self.background] {
            if let Some(Progress { advanced, left, .. }) = running.tickets.get_mut(&ticket) {
                debug_assert!(
                    (1..=running.left).contains(left),
                    "the total includes the fetches of each ticket"
                );
                *advanced = now;
                *left -= 1;
                running.left -= 1;
                return *left == 0 && running.tickets.remove(&ticket).is_some();
            }
        }
        false
    }

    /// Whether it is still worth waiting for this ticket.
    pub(crate) fn is_running(&self, ticket: Ticket, now: Instant) -> bool {
        [&self.clients, &self.background]
            .into_iter()
            .any(|Running { tickets, .. }| {
                // Its fetches may still wait behind those of the oldest ticket.
                let both = tickets.get(&ticket).zip(tickets.values().next());
                both.is_some_and(|(own, oldest)| now < own.advanced.max(oldest.advanced) + LONGEST_FETCH)
            })
    }
}

/// What is fetched for a step of background work, in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    /// The records of the index or the log that say which keys it needs.
    Names,
    Objects,
}

/// How far the records for the next step of some background work are fetched.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Readahead {
    /// The last stage that has begun.
    last: Option<(Stage, Ticket)>,
    /// Whether the next stage needs fetches for which the disk was too busy.
    is_turned_away: bool,
}

impl Readahead {
    pub(crate) fn has_begun(self) -> bool {
        self.last.is_some() || self.is_turned_away
    }

    /// Whether the step can be done now. Otherwise ask again after [`LOOK_FOR_FETCHES`].
    pub(crate) fn is_done(
        &mut self,
        cluster: &Cluster,
        store: &mut Store,
        outbox: &mut Outbox,
        needed: impl Fn(&Store, Stage) -> Vec<Fetch>,
    ) -> bool {
        let now = cluster.now();
        let has_room = store.fetches.has_room(now, Priority::Background);
        if (self.is_turned_away && !has_room)
            || self
                .last
                .is_some_and(|(_, ticket)| store.fetches.is_running(ticket, now))
        {
            return false;
        }
        let last = self.last.map(|(stage, _)| stage);
        for stage in [Stage::Names, Stage::Objects] {
            if Some(stage) <= last || !store.replica.engine().reads_wait() {
                continue;
            }
            let fetches = needed(store, stage);
            self.is_turned_away = !fetches.is_empty() && !has_room;
            if self.is_turned_away {
                return false;
            }
            if let Some(ticket) = store.fetches.begin(outbox, now, Priority::Background, fetches) {
                self.last = Some((stage, ticket));
                return false;
            }
        }
        *self = Readahead::default();
        true
    }
}
