//! Decides when each part of a link for all buckets asks its source.
//!
//! A part *rests* once it has caught up. It is *woken* when its bucket changes, and rests again after a page that it has asked for since. Only
//! some parts are busy at a time, and they take turns page by page. A bucket that changes all the time waits at the source for its next change.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use annulus_causality::Instant;
use annulus_coordinator::{Agreed, Confirmed};
use annulus_protocol::ClusterProgress;
use annulus_ring::Bucket;

use crate::catalog::{DeclaredLink, MAX_PARTS};
use crate::cluster::Cluster;
use crate::control::Control;
use crate::control::links::runner::{Runner, Turn, publish_all};
use crate::control::links::{HEARTBEAT, Runs, Tools};

/// Each busy part has a connection to the source, and a page in memory.
const MAX_BUSY: usize = 32;
/// A part may wait at the source only while fewer are busy.
const MAX_WAITING: usize = MAX_BUSY / 2;
/// A bucket counts as changing for so long after its last key.
const CHANGING: Duration = Duration::from_secs(10);
/// How long a part waits that has caught up, but has a check or an order left.
const SHORT_WAIT: Duration = Duration::from_millis(100);
/// A part's pause grows by this for each part in the queue. So a thousand that fail together do not flood the source.
const PAUSE_PER_PART: Duration = Duration::from_millis(1);
/// While the source's logs grow, all parts get a turn this often, so that their tokens let it trim them.
const SWEEP: Duration = Duration::from_secs(20);
/// The time between two turns of a sweep.
const SWEEP_STEP: Duration = Duration::from_millis(50);
/// The source stores all its consumers whenever it hears of some, so it hears only this often.
const CONFIRM: Duration = Duration::from_secs(1);
/// The tokens of one request have about so many bytes at most.
const CONFIRMED_BYTES: usize = 512 << 10;

#[derive(Debug)]
pub(super) struct Part {
    pub(super) runner: Runner,
    /// Its place in the queue.
    due: Option<Instant>,
    /// When it was last woken, unless it has caught up since.
    woken: Option<Instant>,
    /// Whether its bucket is strong on either side. It then gets no turns.
    pub(super) is_left_out: bool,
    /// Whether the source has its consumer. Until then, the source could empty the bucket and declare it anew, so the part copies nothing.
    is_registered: bool,
    /// The source's time at the end of its last rest, in milliseconds since the Unix epoch. It has all that the source had then.
    rested_until_ms: Option<u64>,
    /// How many keys it has received.
    received: u64,
    /// When the last one came.
    received_at: Option<Instant>,
}

impl Part {
    fn rests(&self) -> bool {
        self.woken.is_none() && self.runner.idle_since().is_some()
    }

    pub(super) fn is_changing(&self, now: Instant) -> bool {
        self.received_at.is_some_and(|at| now < at + CHANGING)
    }
}

#[derive(Debug)]
pub(super) struct Parts {
    all: BTreeMap<Bucket, Part>,
    /// Those that wait for a turn.
    queue: BTreeSet<(Instant, Bucket)>,
    /// Those whose turn it is.
    busy: BTreeSet<Bucket>,
    /// Those that have had a turn since the last report.
    unreported: BTreeSet<Bucket>,
    /// Those whose position the source should learn, and those that the present request tells it.
    unconfirmed: BTreeSet<Bucket>,
    confirming: Vec<Bucket>,
    confirmed_at: Option<Instant>,
    /// The buckets of resting parts have not changed until this time, in milliseconds since the Unix epoch.
    unchanged_until_ms: Option<u64>,
    swept_at: Instant,
    has_changed_since_sweep: bool,
    /// Whether anything has happened since [`Parts::take_lull`] was last true.
    has_worked: bool,
}

impl Parts {
    pub(super) fn new(now: Instant) -> Parts {
        Parts {
            all: BTreeMap::new(),
            queue: BTreeSet::new(),
            busy: BTreeSet::new(),
            unreported: BTreeSet::new(),
            unconfirmed: BTreeSet::new(),
            confirming: Vec::new(),
            confirmed_at: None,
            unchanged_until_ms: None,
            swept_at: now,
            has_changed_since_sweep: false,
            has_worked: true,
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Part> {
        self.all.values()
    }

    pub(super) fn has(&self, bucket: &Bucket) -> bool {
        self.all.contains_key(bucket)
    }

    /// How many more there may be.
    pub(super) fn room(&self) -> usize {
        MAX_PARTS.saturating_sub(self.all.len())
    }

    pub(super) fn busy(&self) -> impl Iterator<Item = &Runner> {
        self.busy.iter().map(|bucket| &self.all[bucket].runner)
    }

    /// The bucket of a part has all that the source had at this time, in milliseconds since the Unix epoch.
    pub(super) fn current_at_ms(&self, part: &Part) -> Option<u64> {
        let rested = if part.rests() {
            self.unchanged_until_ms
        } else {
            part.rested_until_ms
        };
        rested.max(part.runner.progress().current_at_ms)
    }

    pub(super) fn unchanged_until_ms(&self) -> Option<u64> {
        self.unchanged_until_ms
    }

    /// Takes over the parts on which other runners have reported.
    pub(super) fn adopt(&mut self, control: &Control<'_>, link: &DeclaredLink, whole: &ClusterProgress) {
        let known = || {
            control
                .catalog
                .links()
                .of_buckets()
                .filter(|part| part.name == link.name)
        };
        if known().count() > self.all.len() {
            known().for_each(|part| self.insert(control, link, whole, &part.bucket));
        }
    }

    /// Adds parts, and tells all nodes of them.
    pub(super) fn add(
        &mut self,
        control: &mut Control<'_>,
        link: &DeclaredLink,
        whole: &ClusterProgress,
        buckets: Vec<Bucket>,
    ) {
        let mut reports = Vec::new();
        for bucket in buckets {
            self.insert(control, link, whole, &bucket);
            let unknown = self
                .all
                .get_mut(&bucket)
                .filter(|part| part.runner.progress().version == 0);
            reports.extend(unknown.map(|part| part.runner.next_report(control)));
        }
        publish_all(control, reports);
        self.has_worked = true;
    }

    fn insert(&mut self, control: &Control<'_>, link: &DeclaredLink, whole: &ClusterProgress, bucket: &Bucket) {
        if self.has(bucket) {
            return;
        }
        let mut runner = Runner::start(control.cluster, control.catalog, link.part(bucket));
        runner.skip_order(whole.order);
        let part = Part {
            due: None,
            woken: Some(control.cluster.now()),
            rested_until_ms: whole.current_at_ms,
            received: runner.progress().counts.received,
            received_at: None,
            is_left_out: false,
            is_registered: runner.progress().position.token().is_some(),
            runner,
        };
        self.all.insert(bucket.clone(), part);
        self.enqueue(bucket, control.cluster.now());
    }

    /// Wakes the parts of the buckets that have changed, or all. The source was asked at `asked_ms`.
    pub(super) fn on_inventory(
        &mut self,
        cluster: &Cluster,
        changed: Option<&[Bucket]>,
        asked_ms: u64,
        agreed: Option<Agreed>,
    ) {
        let now = cluster.now();
        for bucket in changed.map_or_else(|| self.buckets(), <[Bucket]>::to_vec) {
            self.wake(&bucket, now);
        }
        if agreed > Some(Agreed::TooFew) {
            self.unchanged_until_ms = Some(asked_ms);
        }
        // Nobody has said what changes on the nodes that did not answer.
        self.has_changed_since_sweep |=
            changed.is_some_and(|changed| !changed.is_empty()) || agreed != Some(Agreed::All);
        self.sweep_if_due(cluster);
    }

    /// Lets each part ask now and then. Both sides forget deleted keys only after later pages, and the source forgets consumers that are silent.
    fn sweep_if_due(&mut self, cluster: &Cluster) {
        let now = cluster.now();
        let settings = cluster.settings();
        let longest = settings.link_delete_lifetime.min(settings.consumer_lifetime) / 4;
        let shortest = SWEEP.max(2 * SWEEP_STEP * self.all.len() as u32).min(longest);
        let pause = if self.has_changed_since_sweep {
            shortest
        } else {
            longest
        };
        if self.swept_at + pause <= now {
            (self.swept_at, self.has_changed_since_sweep) = (now, false);
            for (place, bucket) in (0..).zip(self.buckets()) {
                self.enqueue(&bucket, now + SWEEP_STEP * place);
            }
        }
    }

    fn buckets(&self) -> Vec<Bucket> {
        self.all.keys().cloned().collect()
    }

    fn wake(&mut self, bucket: &Bucket, now: Instant) {
        let Some(part) = self.all.get_mut(bucket) else { return };
        if part.rests() {
            part.rested_until_ms = self.unchanged_until_ms;
        }
        part.woken = Some(now);
        self.enqueue(bucket, now);
    }

    /// Gives a part a turn at this time or later, unless it has an earlier one.
    fn enqueue(&mut self, bucket: &Bucket, at: Instant) {
        let Some(part) = self.all.get_mut(bucket) else { return };
        let Some(at) = part.runner.ready_at().map(|ready| ready.max(at)) else {
            return;
        };
        if part.due.is_none_or(|due| at < due) {
            if let Some(later) = part.due.replace(at) {
                self.queue.remove(&(later, bucket.clone()));
            }
            self.queue.insert((at, bucket.clone()));
        }
    }

    /// Says which buckets are strong on either side. The source keeps no consumers for them.
    pub(super) fn leave_out(&mut self, is_strong: impl Fn(&Bucket) -> bool, now: Instant) {
        let changed = self
            .all
            .iter_mut()
            .filter(|(bucket, part)| part.is_left_out != is_strong(bucket));
        let changed: Vec<Bucket> = changed
            .map(|(bucket, part)| {
                (part.is_left_out, part.is_registered) = (!part.is_left_out, false);
                bucket.clone()
            })
            .collect();
        changed.iter().for_each(|bucket| self.wake(bucket, now));
        self.unconfirmed.extend(changed);
    }

    /// Whether some part waits for the next request to the source.
    pub(super) fn awaits_confirmation(&self) -> bool {
        self.confirmed_at.is_none() && !self.unconfirmed.is_empty()
    }

    /// When the next turn could begin.
    pub(super) fn next_turn(&self) -> Option<Instant> {
        self.queue
            .first()
            .map(|(at, _)| *at)
            .filter(|_| self.busy.len() < MAX_BUSY)
    }

    /// Begins the turns that are due.
    pub(super) fn give_turns(&mut self, tools: &mut Tools<'_>, address: usize, whole: &ClusterProgress) {
        let now = tools.control.cluster.now();
        while self.next_turn().is_some_and(|at| at <= now)
            && let Some((at, bucket)) = self.queue.pop_first()
        {
            let Some(part) = self.all.get_mut(&bucket) else {
                continue;
            };
            debug_assert_eq!(part.due, Some(at), "a part has one place in the queue");
            debug_assert!(!self.busy.contains(&bucket), "a part has one turn at a time");
            part.due = None;
            if part.is_left_out {
                continue;
            }
            if !part.is_registered {
                self.unconfirmed.insert(bucket);
                self.confirmed_at = None;
                continue;
            }
            let may_wait = self.busy.len() < MAX_WAITING && part.is_changing(now);
            let due = self.queue.iter().take(MAX_BUSY).filter(|(at, _)| *at <= now).count();
            let turn = Turn {
                sharers: (1 + self.busy.len() + due).min(MAX_BUSY),
                address,
                standby_link: whole.standby_link,
                longest_wait: if may_wait { HEARTBEAT } else { Duration::ZERO },
            };
            part.runner.take_turn(tools, turn);
            self.busy.insert(bucket.clone());
            self.end_turn_if_over(&bucket, now);
        }
    }

    /// When a busy part goes on with the rest of its page.
    pub(super) fn next_resumption(&self) -> Option<Instant> {
        self.busy().filter_map(Runner::next_deadline).min()
    }

    pub(super) fn resume(&mut self, tools: &mut Tools<'_>) {
        let now = tools.control.cluster.now();
        let is_due = |part: &Runner| part.next_deadline().is_some_and(|until| until <= now);
        for _ in 0..self.busy().filter(|part| is_due(part)).count() {
            self.with_busy(tools, is_due, Runner::resume_if_due);
        }
    }

    /// Lets the busy part that `is_meant` act.
    pub(super) fn with_busy(
        &mut self,
        tools: &mut Tools<'_>,
        is_meant: impl Fn(&Runner) -> bool,
        act: impl FnOnce(&mut Runner, &mut Tools<'_>),
    ) {
        let Some(bucket) = self
            .busy()
            .find(|part| is_meant(part))
            .map(|part| part.bucket().clone())
        else {
            return;
        };
        if let Some(part) = self.all.get_mut(&bucket) {
            act(&mut part.runner, tools);
        }
        self.end_turn_if_over(&bucket, tools.control.cluster.now());
    }

    fn end_turn_if_over(&mut self, bucket: &Bucket, now: Instant) {
        let Some(part) = self.all.get_mut(bucket) else { return };
        let Some(ready_at) = part.runner.ready_at() else { return };
        self.busy.remove(bucket);
        self.unreported.insert(bucket.clone());
        self.has_worked = true;
        if part.runner.take_confirmation() {
            self.unconfirmed.insert(bucket.clone());
        }
        let (received, idle_since) = (part.runner.progress().counts.received, part.runner.idle_since());
        if part.received != received {
            (part.received, part.received_at) = (received, Some(now));
        }
        part.woken.take_if(|woken| idle_since >= Some(*woken));
        let crowd = PAUSE_PER_PART * self.queue.len() as u32;
        let next = if ready_at > now {
            ready_at + crowd
        } else if idle_since.is_none() && part.runner.has_reached_present() && part.received_at != Some(now) {
            now + SHORT_WAIT + crowd
        } else if !part.rests() || (part.is_changing(now) && self.busy.len() < MAX_WAITING) {
            now
        } else {
            return;
        };
        self.enqueue(bucket, next);
    }

    /// Whether all parts rest, and the other nodes and the source know how far they have come.
    pub(super) fn are_resting(&self) -> bool {
        let sets = [&self.busy, &self.unreported, &self.unconfirmed];
        self.queue.is_empty() && self.confirming.is_empty() && sets.iter().all(|set| set.is_empty())
    }

    /// Whether something has happened since this was last true, and no part is busy now.
    pub(super) fn take_lull(&mut self) -> bool {
        self.busy.is_empty() && std::mem::take(&mut self.has_worked)
    }

    /// Tells all nodes how far the parts have come.
    pub(super) fn report(&mut self, control: &mut Control<'_>) {
        let mut reports = Vec::new();
        for bucket in std::mem::take(&mut self.unreported) {
            let part = self
                .all
                .get_mut(&bucket)
                .filter(|part| part.runner.has_news(control.catalog));
            reports.extend(part.map(|part| part.runner.next_report(control)));
        }
        publish_all(control, reports);
    }

    /// The positions that the next request tells the source.
    pub(super) fn confirmations(&mut self, now: Instant) -> Vec<(Bucket, Confirmed)> {
        debug_assert!(self.confirming.is_empty(), "one request at a time tells positions");
        let (mut confirmed, mut bytes) = (Vec::new(), 0);
        if self.confirmed_at.is_some_and(|at| now < at + CONFIRM) {
            return confirmed;
        }
        while bytes < CONFIRMED_BYTES
            && let Some(bucket) = self.unconfirmed.pop_first()
        {
            let part = &self.all[&bucket];
            let token = part.runner.progress().position.token();
            bytes += bucket.as_str().len() + token.map_or(0, str::len);
            let position = match token {
                _ if part.is_left_out => Confirmed::Left,
                Some(token) => Confirmed::Before(token.to_owned()),
                None => Confirmed::Nothing,
            };
            confirmed.push((bucket.clone(), position));
            self.confirming.push(bucket);
            self.confirmed_at = Some(now);
        }
        confirmed
    }

    /// That request has ended. Returns whether it has told the source anything.
    pub(super) fn on_confirmed(&mut self, has_succeeded: bool, now: Instant) -> bool {
        let confirming = std::mem::take(&mut self.confirming);
        for bucket in &confirming {
            match self.all.get_mut(bucket) {
                _ if !has_succeeded => _ = self.unconfirmed.insert(bucket.clone()),
                Some(part) if !part.is_registered && !part.is_left_out => {
                    part.is_registered = true;
                    self.enqueue(bucket, now);
                }
                _ => {}
            }
        }
        has_succeeded && !confirming.is_empty()
    }
}
