//! Answers requests for changes ([`Pull`]) from other nodes and from this node. If there is no change yet, the request waits for one.
//!
//! An answer is given only once everything that it shows is on disk. Otherwise a client could see a change that a power loss undoes.
//!
//! **A page that has reached the present has every write that its sources had on disk when it was asked for**, or a later state of that key.
//! A page has reached the present unless it says `has_more`. So the last log entry of a key always gets an event (`read.rs`), and a request
//! does not share a page that was read before it arrived, unless it only waits for the next change (`page.rs`).

mod backup;
mod combine;
mod follow;
mod keys;
pub(crate) mod majority;
mod page;
mod read;
mod sources;
mod strong;

use annulus_causality::CausalContext;
use annulus_sorting::Order as _;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

use annulus_causality::Instant;
use annulus_coordinator::{ChangesRequest, Values};
use annulus_mutants::{Mutant, planted};
use annulus_protocol::{Message, Pull, PullFrom, Pulled, Refusal};
use annulus_ring::{NodeId, Stage, Topology};
use annulus_storage::LogPosition;
use bytes::Bytes;

use self::majority::Majorities;
use self::read::{fetches_for, place_in_log, read_changes};
use crate::cluster::Cluster;
use crate::data::Context;
use crate::data::replication::catch_up::CatchUp;
use crate::data::store::Store;
use crate::data::store::durable::Completion;
use crate::data::store::fetches::{LOOK_FOR_FETCHES, Readahead};
use crate::outbox::Outbox;
use crate::requester::TaskId;

/// Waiting requests look for changes at most this often. While there are many writes, that makes larger and fewer answers.
const PACE: Duration = Duration::from_millis(5);

/// If many clients share a page, the next one is delayed by this time for each of them, so that it has more events. Otherwise each write would
/// cost a packet for each client.
const DELAY_PER_CLIENT: Duration = Duration::from_micros(500);
const LONGEST_DELAY: Duration = Duration::from_millis(20);

/// In the last stages of a change of the ring, a waiting request is answered after this time. The reader needs a token that names the new owners
/// before the old ones leave.
const WHILE_OWNERS_CHANGE: Duration = Duration::from_millis(500);

/// A node refuses to keep more waiting requests.
const MAX_WAITING: usize = 16_384;

/// Who asked. The task runs on that node, which may be this one.
pub(crate) type Asker = (NodeId, TaskId);

#[derive(Clone, Debug)]
struct Waiting {
    pull: Pull,
    deadline: Instant,
}

/// A request that this node cannot read yet.
#[derive(Debug)]
struct Postponed {
    waiting: Waiting,
    /// When to look again.
    again: Instant,
    /// Until when to wait for other owners.
    give_up: Instant,
    readahead: Readahead,
}

/// The requests for changes that wait for something.
#[derive(Debug, Default)]
pub(crate) struct Feeds {
    /// Those that wait for a change.
    waiting: BTreeMap<Asker, Waiting>,
    /// When each of them is answered, even if there was no change.
    deadlines: BTreeSet<(Instant, Asker)>,
    /// All of them have seen the log up to here, or begin later.
    looked_to: LogPosition,
    /// Answers that wait for the disk. [`Completion::Changes`] has their numbers.
    answers: BTreeMap<u64, Answer>,
    last_number: u64,
    /// The tasks that collect pages for this node's clients. Requests for the same page share it. The time to wait is left out.
    pages: BTreeMap<ChangesRequest, TaskId>,
    /// Requests for pages that are delayed, and until when.
    delayed: BTreeMap<ChangesRequest, Instant>,
    /// When to look for changes. `None` if there is nothing new in the log.
    look_at: Option<Instant>,
    last_look: Instant,
    /// Requests that wait for the disk, or until this node has caught up with other owners.
    behind: BTreeMap<Asker, Postponed>,
    pub(crate) majorities: Majorities,
}

pub(crate) type Answer = (Asker, Result<Pulled, Refusal>);

impl Feeds {
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let first = self.deadlines.first().map(|(deadline, _)| *deadline);
        let behind = self.behind.values().map(|postponed| postponed.again);
        first.into_iter().chain(self.look_at).chain(behind).min()
    }

    /// The number of requests that wait for a change.
    pub(crate) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Delays a page for which this number of clients will ask soon.
    fn delay(&mut self, request: ChangesRequest, clients: usize, now: Instant) {
        self.delayed.retain(|_, until| *until > now);
        let delay = (DELAY_PER_CLIENT * clients as u32).min(LONGEST_DELAY);
        if delay > PACE {
            self.delayed.insert(request, now + delay);
        }
    }

    /// Answers a request now if there are changes, or if it may not wait. Otherwise it waits.
    pub(crate) fn pull(
        &mut self,
        cx: &mut Context<'_>,
        catch_up: &mut CatchUp,
        asker: Asker,
        deadline: Instant,
        mut pull: Pull,
    ) {
        let now = cx.cluster.now();
        let (give_up, mut readahead) = match self.behind.remove(&asker) {
            Some(postponed) => (postponed.give_up, postponed.readahead),
            None => (now + strong::PATIENCE, Readahead::default()),
        };
        let has_room = self.behind.len() < MAX_WAITING;
        let may_wait = now < give_up && has_room;
        let postponed = |pull, pause: Duration, readahead| Postponed {
            waiting: Waiting { pull, deadline },
            again: now + pause,
            give_up,
            readahead,
        };
        // In a strong bucket, the leaders have said what the page must have.
        let needs_lag =
            pull.values == Values::Objects && !pull.placement.is_strong() && matches!(pull.from, PullFrom::Log(_));
        let is_probing = needs_lag && self.majorities.should_wait(cx, pull.placement) && may_wait;
        let cluster = cx.cluster;
        let needed = |store: &Store, stage| fetches_for(cluster, store, &pull, stage);
        if !is_probing && has_room && !readahead.is_done(cluster, cx.store, cx.outbox, needed) {
            self.behind.insert(asker, postponed(pull, LOOK_FOR_FETCHES, readahead));
            return;
        }
        let read = if is_probing {
            Err(Refusal::Recovering)
        } else {
            read_changes(cx, &pull)
        };
        match read {
            Err(Refusal::Recovering) if is_probing || (pull.placement.is_strong() && may_wait) => {
                self.behind
                    .insert(asker, postponed(pull, strong::LOOK_AGAIN, readahead));
            }
            Ok(mut pulled) if is_worth_sending(&pulled, &pull) || deadline <= cx.cluster.now() => {
                // A read of the log lacks the writes that are not in the log yet. So they must not count as seen. A read of present states has
                // them.
                let is_logged = pulled.is_complete && !matches!(pull.from, PullFrom::Keys(_));
                let until = is_logged.then_some(pulled.until);
                pulled.covered = catch_up.covers(cx.cluster, cx.store, pull.placement, until);
                pulled.behind = cx.store.behind_in(cx.cluster, pull.placement);
                if needs_lag && is_logged {
                    pulled.lag = self.majorities.lag(cx.cluster, cx.store, pull.placement);
                }
                self.answer(cx.store, asker, Ok(pulled));
            }
            Ok(_) if self.waiting.len() >= MAX_WAITING => self.answer(cx.store, asker, Err(Refusal::Overloaded)),
            Ok(pulled) => {
                (pull.from, pull.at_least) = (PullFrom::Log(pulled.until), CausalContext::new());
                if self.waiting.is_empty() {
                    self.looked_to = cx.store.replica.log().end();
                }
                let change = cluster.topology().and_then(Topology::change);
                let deadline = match change.map(|change| change.stage) {
                    Some(Stage::WritingBoth | Stage::ReadingNew) => deadline.min(now + WHILE_OWNERS_CHANGE),
                    _ => deadline,
                };
                self.keep(asker, Waiting { pull, deadline });
            }
            Err(refusal) => self.answer(cx.store, asker, Err(refusal)),
        }
    }

    /// Lets a waiting request be answered next, even if there was no change.
    pub(crate) fn make_due(&mut self, cluster: &Cluster, asker: Asker) {
        if let Some(postponed) = self.behind.get_mut(&asker) {
            postponed.waiting.deadline = cluster.now();
        }
        if let Some((_, mut waiting)) = self.take(asker) {
            waiting.deadline = cluster.now();
            self.keep(asker, waiting);
        }
    }

    /// Forgets the requests of a node that cannot be reached any more.
    pub(super) fn forget_peer(&mut self, peer: NodeId) {
        self.waiting.retain(|(node, _), _| *node != peer);
        self.behind.retain(|(node, _), _| *node != peer);
        self.deadlines.retain(|(_, (node, _))| *node != peer);
    }

    /// Ends the waiting requests soon, because other nodes may have to serve some of their keys.
    pub(super) fn on_new_ring(&mut self, cluster: &Cluster) {
        if !self.waiting.is_empty() {
            self.look_at = Some(cluster.now());
        }
    }

    /// A batch with writes was committed.
    pub(crate) fn on_written(&mut self, cluster: &Cluster) {
        if !self.waiting.is_empty() {
            self.look_at.get_or_insert((self.last_look + PACE).max(cluster.now()));
        }
    }

    /// Looks for changes if it is time to, and answers the requests whose time is over.
    pub(crate) fn look(&mut self, cx: &mut Context<'_>, catch_up: &mut CatchUp) {
        let now = cx.cluster.now();
        if self.next_deadline().is_none_or(|at| at > now) {
            return;
        }
        let mut due: Vec<Asker> = self
            .deadlines
            .iter()
            .take_while(|(deadline, _)| *deadline <= now)
            .map(|(_, asker)| *asker)
            .collect();
        if self.look_at.is_some_and(|at| at <= now) {
            self.look_at = None;
            self.last_look = now;
            due.extend(self.concerned(cx.cluster, cx.store));
        }
        due.order();
        due.dedup();
        let mut due: Vec<(Asker, Waiting)> = due.into_iter().filter_map(|asker| self.take(asker)).collect();
        let behind = self.behind.iter().filter(|(_, postponed)| postponed.again <= now);
        due.extend(behind.map(|(asker, postponed)| (*asker, postponed.waiting.clone())));
        for (asker, Waiting { pull, deadline }) in due {
            self.pull(cx, catch_up, asker, deadline, pull);
        }
    }

    /// The requests for keys that have changed. The others begin to wait at the end of the log, so that it is read only once for all.
    fn concerned(&mut self, cluster: &Cluster, store: &Store) -> Vec<Asker> {
        let end = store.replica.log().end();
        let from = std::mem::replace(&mut self.looked_to, end);
        debug_assert!(from <= end, "the log only grows");
        let changed = store.replica.changes().scopes(from).ok().flatten();
        let mut concerned = Vec::new();
        for (asker, Waiting { pull, .. }) in &mut self.waiting {
            let scope = [pull.bucket.as_str().as_bytes(), &[0], &pull.prefix].concat();
            let begins = |scopes: &BTreeSet<Bytes>| {
                let from = (Bound::Included(&scope[..]), Bound::Unbounded);
                let next = scopes.range::<[u8], _>(from).next();
                next.is_some_and(|next| next.starts_with(&scope))
            };
            let has_changed = changed.as_ref().is_none_or(begins);
            if has_changed || pull.epoch != cluster.epoch() {
                concerned.push(*asker)
            } else {
                pull.from = PullFrom::Log(place_in_log(cluster, end))
            }
        }
        concerned
    }

    /// A request that arrives twice replaces itself. Its first deadline must go too, or that would stay due for ever.
    fn keep(&mut self, asker: Asker, waiting: Waiting) {
        if !planted(Mutant::DeadlineOutlivesRequest) {
            self.take(asker);
        }
        self.deadlines.insert((waiting.deadline, asker));
        self.waiting.insert(asker, waiting);
        debug_assert!(self.waiting.len() <= MAX_WAITING, "further requests are refused");
    }

    fn take(&mut self, asker: Asker) -> Option<(Asker, Waiting)> {
        let waiting = self.waiting.remove(&asker)?;
        let had_deadline = self.deadlines.remove(&(waiting.deadline, asker));
        debug_assert!(had_deadline, "each waiting request has a deadline");
        Some((asker, waiting))
    }

    /// Ends all requests, because the disk has failed.
    pub(crate) fn end_all(&mut self, cluster: &Cluster, outbox: &mut Outbox) {
        let me = cluster.me();
        self.pages.clear();
        self.deadlines.clear();
        let answered = std::mem::take(&mut self.answers).into_values().map(|(asker, _)| asker);
        let waiting = std::mem::take(&mut self.waiting)
            .into_keys()
            .chain(std::mem::take(&mut self.behind).into_keys());
        // This node's own tasks end in the same way, so they need no answer.
        for (node, request) in waiting.chain(answered).filter(|(node, _)| *node != me) {
            let result = Err(Refusal::Storage);
            outbox.send(node, Message::Changed { request, result });
        }
    }

    /// Queues an answer until what it shows is on disk.
    fn answer(&mut self, store: &mut Store, asker: Asker, result: Result<Pulled, Refusal>) {
        self.last_number += 1;
        let number = self.last_number;
        self.answers.insert(number, (asker, result));
        store.durable.after_sync(Completion::Changes { number });
    }

    /// The answer with this number. `None` after a failure of the disk.
    pub(crate) fn take_answer(&mut self, number: u64) -> Option<Answer> {
        self.answers.remove(&number)
    }
}

/// Whether to answer with this now. Otherwise the request waits for a change.
fn is_worth_sending(pulled: &Pulled, pull: &Pull) -> bool {
    let has_news = !pulled.events.is_empty() || !pulled.gaps.is_empty();
    has_news || !pulled.is_complete || !matches!(pull.from, PullFrom::Log(_))
}
