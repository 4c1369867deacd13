//! Decides when a batch is applied and synced, and keeps what waits for each sync.

use std::collections::VecDeque;
use std::time::Duration;

use annulus_causality::Instant;
use annulus_mutants::{Mutant, planted};
use annulus_protocol::Testimony;
use annulus_ring::{Group, NodeId};

use crate::requester::TaskId;

/// Something to acknowledge, or to continue, once it is durable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Completion {
    /// A write that this node coordinates is durable here.
    Write(TaskId),
    /// A write that a peer sent is durable here.
    PeerWrite {
        peer: NodeId,
        request: u64,
        testimony: Testimony,
    },
    /// A delivered hint is durable here.
    Hint { peer: NodeId, sequence: u64 },
    /// A page of objects from another owner, sent for catching up, is durable here.
    CaughtUp { peer: NodeId, request: u64 },
    /// This node's count of the dots from finished incarnations of `peer` is durable here.
    Counted { peer: NodeId },
    /// A consumer or a revocation that this node publishes is durable here.
    Declare(TaskId),
    /// This node's vote for the first formation is durable.
    Vote,
    /// The next change of the metadata, or of this node's replica of the log, is durable.
    Metadata,
    /// What the answer to a request for changes shows is durable here. The number finds the answer in
    /// [`Feeds`](crate::data::feeds::Feeds).
    Changes { number: u64 },
    /// The votes and entries of a group's replica with this ID are durable, up to the ready with this number.
    Logged { group: Group, id: u64, number: u64 },
    /// A consumer or a revocation that a peer publishes is durable here.
    PeerDeclare { peer: NodeId, request: u64 },
}

/// A disk is stuck if a sync takes longer than this, or if its fetches stall for so long.
pub(super) const STUCK: Duration = Duration::from_secs(2);

/// While there are many concurrent writes, a batch waits this long for more of them. That gives fewer and larger batches and
/// syncs.
const COLLECT_FOR: Duration = Duration::from_millis(1);
/// A batch with this many completions does not wait for more.
const LARGE_BATCH: usize = 32;
/// If recent batches had fewer completions than this on average, a batch does not wait. So a single writer is never delayed.
const SMALL_BATCH: usize = 3;
/// Writes that were acknowledged from memory cause at most one sync in this time.
const UNAWAITED_EVERY: Duration = Duration::from_millis(5);

/// Completions that wait for a sync, in the order of their batches.
#[derive(Debug, Default)]
pub(crate) struct Durable {
    /// Completions of staged writes, which are not applied yet.
    staged: Vec<Completion>,
    /// Whether a staged write was acknowledged from memory.
    has_unawaited: bool,
    /// Completions of applied writes, each with its batch.
    applied: VecDeque<(u64, Completion)>,
    /// The batch that stores the incarnation. The node serves only once this batch is durable. Otherwise a crash could lose the
    /// incarnation, and the next start could take it again and give the same dots to other writes.
    incarnation_batch: u64,
    last_applied: u64,
    last_synced: u64,
    /// The first batch with writes or votes that is not durable yet, and the last one that is.
    first_written: Option<u64>,
    last_written: u64,
    syncing: bool,
    /// When the last sync was requested.
    sync_began: Instant,
    /// How long the last two syncs took.
    sync_times: [Duration; 2],
    /// When the current batch began to collect.
    since: Option<Instant>,
    /// Smoothed number of completions per batch, times eight.
    average_size: usize,
}

impl Durable {
    /// Queues `completion` until everything staged so far is durable.
    pub(crate) fn after_sync(&mut self, completion: Completion) {
        self.staged.push(completion);
    }

    /// A staged write does not wait for its sync.
    pub(crate) fn note_unawaited(&mut self) {
        self.has_unawaited = true;
    }

    pub(crate) fn has_unawaited(&self) -> bool {
        self.has_unawaited
    }

    /// Whether the next batch has a vote, an entry or metadata. Others rely on these, so they must notice if the disk loses them.
    pub(crate) fn has_staged_votes(&self) -> bool {
        let mut staged = self.staged.iter();
        staged.any(|completion| matches!(completion, Completion::Metadata | Completion::Logged { .. }))
    }

    /// Whether this batch survives power loss.
    pub(crate) fn has_synced(&self, batch: u64) -> bool {
        batch <= self.last_synced
    }

    /// This batch will store a new incarnation.
    pub(crate) fn begin_incarnation(&mut self, batch: u64) {
        debug_assert!(batch > self.last_applied, "an incarnation is stored by a later batch");
        self.incarnation_batch = batch;
    }

    /// Until then, a power loss could take the incarnation, and what an earlier process has written without a sync.
    pub(crate) fn has_synced_start(&self) -> bool {
        self.has_synced(self.incarnation_batch)
    }

    /// When the running sync was requested.
    pub(super) fn syncing_since(&self) -> Option<Instant> {
        self.syncing.then_some(self.sync_began)
    }

    /// How long a sync takes at present, up to [`STUCK`]. A single slow one does not count.
    pub(crate) fn sync_time(&self) -> Duration {
        self.sync_times.into_iter().fold(STUCK, Duration::min)
    }

    /// The last batch that survives power loss; 0 if nothing was synced since the start.
    pub(crate) fn last_synced(&self) -> u64 {
        self.last_synced
    }

    /// Whether completions wait for a batch, or an applied batch waits for a sync. A running sync does not cover batches that
    /// were applied after it began.
    pub(crate) fn has_work(&self) -> bool {
        !self.staged.is_empty() || (!self.syncing && self.last_synced < self.last_applied)
    }

    /// Whether to apply the staged batch now. It waits while a sync is running, because each batch needs its own sync. It also
    /// waits a moment for more writes if there are many.
    pub(crate) fn is_due(&mut self, now: Instant) -> bool {
        self.since.get_or_insert(now);
        !self.syncing && (self.staged.len() >= LARGE_BATCH || self.collects_until().is_none_or(|until| until <= now))
    }

    /// Lets what the last completions have staged become due. Otherwise it would wait for the next input.
    pub(crate) fn schedule_staged(&mut self, now: Instant) {
        if !self.staged.is_empty() {
            self.since.get_or_insert(now);
        }
    }

    /// When the staged batch becomes due; `None` if nothing is staged or a sync is running.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        if self.syncing { None } else { self.collects_until() }
    }

    fn collects_until(&self) -> Option<Instant> {
        if self.has_unawaited && self.staged.is_empty() {
            return self.since.map(|since| since.max(self.sync_began + UNAWAITED_EVERY));
        }
        let wait = if self.average_size < SMALL_BATCH * 8 {
            Duration::ZERO
        } else {
            COLLECT_FOR
        };
        self.since.map(|since| since + wait)
    }

    /// The staged batch was applied with this number, or nothing was staged. Returns the batch to sync up to, if a sync must
    /// begin.
    pub(crate) fn on_applied(&mut self, now: Instant, batch: Option<u64>) -> Option<u64> {
        if let Some(batch) = batch {
            assert!(
                batch > self.last_applied,
                "batch numbers must increase, or a completion would come too early"
            );
            self.last_applied = batch;
        }
        (self.since, self.has_unawaited) = (None, false);
        self.average_size = self.average_size - self.average_size / 8 + self.staged.len();
        let waits_for = self.last_applied;
        self.applied
            .extend(self.staged.drain(..).map(|completion| (waits_for, completion)));
        if self.syncing || self.last_synced >= self.last_applied {
            return None;
        }
        (self.syncing, self.sync_began) = (true, now);
        Some(self.last_applied)
    }

    /// This batch has writes or votes.
    pub(crate) fn on_written(&mut self, batch: u64) {
        self.first_written.get_or_insert(batch);
    }

    /// The last durable batch that is known to include writes or votes. It does not change while there are none.
    pub(crate) fn last_written(&self) -> u64 {
        self.last_written
    }

    /// The running sync has ended.
    pub(crate) fn on_synced(&mut self, now: Instant, batch: u64) {
        self.sync_times = [self.sync_times[1], now.saturating_duration_since(self.sync_began)];
        self.last_synced = self.last_synced.max(batch);
        self.syncing = false;
        if self.first_written.is_some_and(|first| first <= batch) {
            self.last_written = batch;
            self.first_written = (batch < self.last_applied).then(|| batch + 1);
        }
    }

    /// The next completion whose batch is durable.
    pub(crate) fn next_completion(&mut self) -> Option<Completion> {
        let &(batch, _) = self.applied.front()?;
        if batch > self.last_synced && !planted(Mutant::AcknowledgeBeforeSync) {
            return None;
        }
        self.applied.pop_front().map(|(_, completion)| completion)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_completion_waits_for_a_sync_that_covers_it() {
        let mut durable = Durable::default();
        durable.after_sync(Completion::Write(1));
        assert_eq!(durable.on_applied(Instant::ZERO, Some(1)), Some(1));
        durable.after_sync(Completion::Write(2));
        assert_eq!(durable.next_completion(), None);
        assert_eq!(durable.on_applied(Instant::ZERO, Some(2)), None, "one sync at a time");
        durable.on_synced(Instant::ZERO, 1);
        assert_eq!(durable.next_completion(), Some(Completion::Write(1)));
        assert_eq!(durable.next_completion(), None);
        assert_eq!(durable.on_applied(Instant::ZERO, None), Some(2));
        durable.on_synced(Instant::ZERO, 2);
        assert_eq!(durable.next_completion(), Some(Completion::Write(2)));
    }

    #[test]
    fn a_batch_applied_during_a_sync_gets_its_own_sync() {
        let mut durable = Durable::default();
        durable.after_sync(Completion::Write(1));
        assert_eq!(durable.on_applied(Instant::ZERO, Some(1)), Some(1));
        durable.after_sync(Completion::Write(2));
        assert_eq!(durable.on_applied(Instant::ZERO, Some(2)), None);
        assert!(!durable.has_work(), "the running sync comes first");
        durable.on_synced(Instant::ZERO, 1);
        assert!(durable.has_work() && durable.is_due(Instant::ZERO));
        assert_eq!(durable.on_applied(Instant::ZERO, None), Some(2));
        assert!(!durable.has_work());
    }

    #[test]
    fn writes_from_memory_share_a_sync_unless_another_one_waits() {
        let mut durable = Durable::default();
        durable.note_unawaited();
        assert!(!durable.is_due(Instant::ZERO + COLLECT_FOR));
        assert_eq!(durable.deadline(), Some(Instant::ZERO + UNAWAITED_EVERY));
        durable.after_sync(Completion::Write(1));
        assert!(durable.is_due(Instant::ZERO + COLLECT_FOR));
    }

    #[test]
    fn a_completion_without_writes_waits_for_earlier_batches() {
        let mut durable = Durable::default();
        durable.after_sync(Completion::Write(1));
        assert_eq!(durable.on_applied(Instant::ZERO, Some(7)), Some(7));
        durable.after_sync(Completion::Write(2));
        assert_eq!(durable.on_applied(Instant::ZERO, None), None);
        assert_eq!(durable.next_completion(), None);
        durable.on_synced(Instant::ZERO, 7);
        assert_eq!(durable.next_completion(), Some(Completion::Write(1)));
        assert_eq!(durable.next_completion(), Some(Completion::Write(2)));
    }
}
