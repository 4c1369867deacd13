//! What change feeds read: the keys that changed after a position in this replica's log.
//!
//! The log names a key whenever its object changes, with two exceptions. A partition stream brings no names of deleted keys. And a partition
//! that this replica did not own, or lost by damage, may have changed in any way. Both leave a *gap* in the log: a reader from before the gap
//! needs another replica for this partition.

use std::collections::BTreeSet;
use std::ops::{ControlFlow, RangeInclusive};

use annulus_causality::{Actor, CausalContext, Dot, put_varint};
use annulus_mutants::{Mutant, planted};
use annulus_ring::{Address, Bucket, PartitionId, Placement};
use bytes::Bytes;

use super::{Brought, Replica, SCOPE_OFFSET, Source, Volume, parse_scope};
use crate::engine::{Engine, EngineError, Space};
use crate::fingerprint::Fingerprints;
use crate::log::{self, Cause, Done, LogBatch, LogEntry, LogWriter};
use crate::record;

/// This record names the first batch that some owner may need, and the gaps in the log. After a restart, the log records of earlier batches
/// are not decoded.
const NEEDED_FROM: &[u8] = b"needed-from";

/// At most this many failed batches in a row get empty records. After more of them, feeds continue at another replica.
const MAX_GAP: usize = 1024;

/// The next log entry to read: the one with this index, in this batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogPosition {
    /// The number of the batch.
    pub batch: u64,
    /// The index of the entry.
    pub entry: u32,
}

impl LogPosition {
    /// The position after all entries of a batch.
    pub const fn after(batch: u64) -> LogPosition {
        LogPosition {
            batch: batch.saturating_add(1),
            entry: 0,
        }
    }
}

/// A change that the log names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoggedChange {
    /// The key.
    pub address: Address,
    /// The node that wrote.
    pub actor: Actor,
    /// The counters of its writes; usually a single one.
    pub counters: RangeInclusive<u64>,
    /// What it did.
    pub done: Done,
    /// Why it did that.
    pub cause: Cause,
    /// When this replica learned of it, or a little later, in milliseconds since the Unix epoch.
    pub logged_ms: u64,
    /// The position after it.
    pub until: LogPosition,
}

impl LoggedChange {
    /// Whether the entry includes this write.
    pub fn contains(&self, dot: Dot) -> bool {
        self.actor == dot.actor && self.counters.contains(&dot.counter)
    }
}

/// The changes after a position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoggedChanges {
    /// The changes, in order.
    pub changes: Vec<LoggedChange>,
    /// The position after them.
    pub until: LogPosition,
    /// Whether `until` is the end of the log.
    pub is_complete: bool,
}

impl<E: Engine> Replica<E> {
    /// Sets the limit of log records that are kept for change feeds; see [`crate::DEFAULT_HISTORY_BYTES`].
    pub fn set_history_limit_bytes(&mut self, limit: u64) {
        self.history.limit_bytes = limit;
    }

    /// Keeps the log from this batch on beyond that limit, because a reader that is away needs it. `None` if nobody does. The whole log
    /// then has at most `limit` bytes.
    ///
    /// Call this before the first commit. Otherwise that deletes what earlier calls have kept.
    pub fn retain_history(&mut self, from: Option<u64>, limit: u64) {
        self.history.retain(from, limit);
    }

    /// Sets the wall-clock time, in milliseconds since the Unix epoch. The log notes when each change arrived, and whether a removed version had expired.
    pub fn set_time(&mut self, wall_ms: u64) {
        self.wall_ms = wall_ms;
    }

    /// The end of the log, without the changes that are not committed.
    pub fn log_end(&self) -> LogPosition {
        LogPosition::after(self.last_batch())
    }

    /// The size of the log records that are kept for change feeds, in bytes.
    pub fn history_bytes(&self) -> u64 {
        self.history.bytes()
    }

    /// The size of the log from this position on, more or less. `None` if the log does not reach back so far.
    pub fn history_bytes_from(&self, position: LogPosition) -> Option<u64> {
        self.history.bytes_from(position.batch)
    }

    /// The partitions whose log has a gap after this position. A reader needs another replica for them.
    pub fn gaps_from(&self, from: LogPosition) -> impl Iterator<Item = PartitionId> {
        let gaps = self.history.gaps_from(from.batch);
        gaps.filter(|_| !planted(Mutant::StreamedKeysForgotten))
    }

    /// The changes of a bucket with `n` replicas from a position on: only those of keys that begin with `prefix`, in the partitions that the
    /// reader wants. Looks at `limit` log entries at most. `None` if the log does not reach back so far.
    ///
    /// Partitions with a gap lack some changes; see [`Replica::gaps_from`].
    ///
    /// A later write may have replaced a value since. Then the entry still says [`Done::Written`], but the object no longer has its dot.
    pub fn changes(
        &self,
        bucket: &Bucket,
        placement: Placement,
        prefix: &[u8],
        from: LogPosition,
        limit: usize,
        is_wanted: &dyn Fn(PartitionId) -> bool,
    ) -> Result<Option<LoggedChanges>, EngineError> {
        self.check()?;
        let end = self.log_end();
        let is_trimmed = from.batch <= self.history.trimmed_to() || from > end;
        if is_trimmed && !planted(Mutant::TrimmedLogRead) {
            return Ok(None);
        }
        let scope = [bucket.as_str().as_bytes(), &[0], prefix].concat();
        let mut found = LoggedChanges {
            changes: Vec::new(),
            until: end,
            is_complete: true,
        };
        let (mut looks, mut has_all, mut next) = (0, true, from.batch);
        let mut visit = |batch: LogBatch| {
            // Batches have consecutive numbers.
            has_all &= batch.number == next || planted(Mutant::TrimmedLogRead);
            next = batch.number + 1;
            if !has_all {
                return ControlFlow::Break(());
            }
            let skipped = if batch.number == from.batch { from.entry } else { 0 };
            for (index, entry) in (0_u32..).zip(&batch.entries).skip(skipped as usize) {
                let at = LogPosition {
                    batch: batch.number,
                    entry: index,
                };
                if looks >= limit {
                    (found.until, found.is_complete) = (at, false);
                    return ControlFlow::Break(());
                }
                looks += 1;
                if entry.done == Done::Unchanged
                    || entry.partition.placement.number() != placement.number()
                    || !entry.scope.starts_with(&scope)
                {
                    continue;
                }
                let address = parse_scope(placement, &entry.scope, &self.layout);
                let address = address.filter(|address| is_wanted(address.partition));
                found.changes.extend(address.map(|address| LoggedChange {
                    address,
                    actor: entry.actor,
                    counters: entry.counters.clone(),
                    done: entry.done,
                    cause: entry.cause,
                    logged_ms: batch.last_stamp.unwrap_or_default().millis,
                    until: LogPosition { entry: index + 1, ..at },
                }));
            }
            ControlFlow::Continue(())
        };
        log::read_since(&self.engine, from.batch - 1, &mut visit)?;
        let reaches_end = !found.is_complete || next == end.batch;
        Ok((has_all && reaches_end || planted(Mutant::TrimmedLogRead)).then_some(found))
    }

    /// The last change of a key that is not committed yet. Reads show it already, and the log will name it with the next batch.
    pub fn staged_change(&self, address: &Address) -> Option<LoggedChange> {
        let scope = [address.bucket.as_str().as_bytes(), &[0], address.key.as_bytes()].concat();
        let mut entries = self.log.entries().iter().enumerate();
        let (index, entry) = entries.rfind(|(_, entry)| entry.done != Done::Unchanged && entry.scope == scope)?;
        Some(self.staged_entry(address.clone(), index, entry))
    }

    /// The changes in a bucket that are not committed yet.
    pub fn staged_changes(&self, bucket: &Bucket, placement: Placement) -> impl Iterator<Item = LoggedChange> {
        let entries = self.log.entries().iter().enumerate();
        let changes = entries.filter(move |(_, entry)| {
            entry.done != Done::Unchanged && entry.partition.placement.number() == placement.number()
        });
        changes.filter_map(move |(index, entry)| {
            let address = parse_scope(placement, &entry.scope, &self.layout)?;
            (address.bucket == *bucket).then(|| self.staged_entry(address, index, entry))
        })
    }

    fn staged_entry(&self, address: Address, index: usize, entry: &LogEntry) -> LoggedChange {
        LoggedChange {
            address,
            actor: entry.actor,
            counters: entry.counters.clone(),
            done: entry.done,
            cause: entry.cause,
            logged_ms: self.log.stamp().unwrap_or_default().millis,
            until: LogPosition {
                batch: self.next_batch,
                entry: u32::try_from(index + 1).unwrap_or(u32::MAX),
            },
        }
    }

    /// The keys of a placement whose changes are not committed yet.
    pub fn staged_keys(&self, placement: Placement) -> impl Iterator<Item = Address> + '_ {
        let entries = self
            .log
            .entries()
            .iter()
            .filter(move |entry| entry.partition.placement.number() == placement.number());
        entries.filter_map(move |entry| parse_scope(placement, &entry.scope, &self.layout))
    }

    /// The keys that the log names from a position on, each as `bucket ‖ 0 ‖ key`. `None` if others may have changed, too.
    pub fn changed_scopes(&self, from: LogPosition) -> Result<Option<BTreeSet<Bytes>>, EngineError> {
        self.check()?;
        let (mut scopes, mut is_named, mut next) = (BTreeSet::new(), true, from.batch);
        log::read_since(&self.engine, from.batch.saturating_sub(1), &mut |batch| {
            is_named &= batch.number == next && batch.unnamed.is_empty();
            next = batch.number + 1;
            let changes = batch.entries.into_iter().filter(|entry| entry.done != Done::Unchanged);
            scopes.extend(changes.map(|entry| entry.scope));
            ControlFlow::Continue(())
        })?;
        Ok((is_named && next == self.log_end().batch).then_some(scopes))
    }

    /// Adds the dots that `partition` lacks to the clocks of all parts of `whole`, and to the log. Also logs the keys whose versions change
    /// without a new dot. Returns whether there was a new dot.
    pub(super) fn log_dots<'a>(
        &mut self,
        partition: PartitionId,
        whole: PartitionId,
        brought: impl IntoIterator<Item = Brought<'a>>,
    ) -> bool {
        let mut all = CausalContext::new();
        let mut received = Volume::default();
        for brought in brought {
            let new = brought.dots.difference(self.clocks.get(partition));
            if new.is_empty() {
                if let Some(dot) = brought.first_difference() {
                    let entry = self.log_entry(whole, &brought, &new, dot, dot.counter);
                    self.add_to_log(entry, false);
                }
                continue;
            }
            // This covers all new dots: those of closed actors were rejected as implausible.
            for (index, (actor, counters)) in new.open_ranges().enumerate() {
                let first = Dot::new(actor, *counters.start());
                let entry = self.log_entry(whole, &brought, &new, first, *counters.end());
                self.add_to_log(entry, index > 0);
            }
            received.add(brought.volume(&new));
            all.union(&new);
        }
        // Add all dots at once: streamed objects arrive in key order, and would otherwise split the clock into many small ranges.
        if !all.is_empty() {
            self.layout
                .parts_of(whole)
                .for_each(|part| self.clocks.receive(part, &all, received));
        }
        !all.is_empty()
    }

    /// The entry for the dots from `first` to the one with the counter `last`. `new` has all dots that the replica lacked.
    fn log_entry(
        &self,
        whole: PartitionId,
        brought: &Brought<'_>,
        new: &CausalContext,
        first: Dot,
        last: u64,
    ) -> LogEntry {
        let counters = first.counter..=last;
        let is_written = |dot: Dot| dot.actor == first.actor && counters.contains(&dot.counter);
        let done = match brought.source {
            _ if brought.after.dots().any(is_written) => Done::Written,
            Source::Merge { may_be_quiet: true, .. } if brought.after.says_the_same_as(brought.before) => {
                Done::Unchanged
            }
            _ => brought.removal(self.wall_ms),
        };
        let cause = match brought.source {
            Source::Merge { dots, .. } if dots.contains(first) && dots.contains(Dot::new(first.actor, last)) => {
                Cause::Merge
            }
            _ if done == Done::Written => Cause::Any,
            Source::Write(own) if brought.after.dots().any(|dot| own.contains(dot) && new.contains(dot)) => {
                Cause::Incidental
            }
            Source::Expiry => Cause::Incidental,
            Source::Unknown | Source::Write(_) | Source::Merge { .. } => Cause::Any,
        };
        LogEntry {
            partition: whole,
            actor: first.actor,
            counters,
            scope: brought.key.slice(SCOPE_OFFSET..),
            done,
            cause,
        }
    }

    fn add_to_log(&mut self, entry: LogEntry, is_further: bool) {
        let parts = self.layout.parts_of(entry.partition);
        parts.for_each(|part| self.log_index.insert(part, &entry, self.next_batch, is_further));
        self.log.push(entry, self.wall_ms);
    }

    /// Notes that the log does not name everything that happened to this partition before the end of the next batch.
    pub(super) fn add_gap(&mut self, partition: PartitionId) {
        self.log.note_unnamed(partition);
        self.history.add_gap(partition, self.next_batch);
    }

    /// Finds out which log records exist, and their sizes. Returns the first batch whose record must be decoded.
    pub(super) fn load_history_start(&mut self, checkpoint: u64) -> Result<u64, EngineError> {
        let mut first = 0;
        if let Some(payload) = self.staged.read(&self.engine, Space::Meta, NEEDED_FROM)? {
            let history = &mut self.history;
            record::decode(Space::Meta, NEEDED_FROM, payload, |reader| {
                let needed_from = reader.varint("batch")?;
                // A record of format 4 may lack the gaps. Then all batches are decoded.
                if !reader.is_empty() {
                    history.restore_gaps(reader)?;
                    first = needed_from.min(checkpoint + 1);
                }
                Ok(())
            })?;
        }
        let mut last = None;
        self.history.restart_after(checkpoint);
        let (history, log_index) = (&mut self.history, &mut self.log_index);
        self.engine.scan(Space::Log, &[], None, &mut |key, frame| {
            let batch = key.try_into().map_or(0, u64::from_be_bytes);
            let before = batch.checked_sub(1);
            if last.is_none() || last != before {
                history.restart_after(before.unwrap_or_default());
            }
            history.load(batch, frame.len() as u64);
            if batch < first {
                log_index.add_superfluous(batch);
            }
            last = Some(batch);
            ControlFlow::Continue(())
        })?;
        Ok(first)
    }

    /// Stages which log records must be read after a restart, as of a checkpoint.
    pub(super) fn stage_needed_from(&mut self, checkpoint: u64) {
        let first = self.log_index.oldest_batch().unwrap_or(checkpoint);
        let frame = record::seal(Space::Meta, NEEDED_FROM, |out| {
            put_varint(out, first);
            self.history.encode_gaps(out);
        });
        self.staged.put(Space::Meta, Bytes::from_static(NEEDED_FROM), frame);
    }

    /// Stages empty records for the failed batches after `last`. Without them, a reader would believe that log records are missing.
    pub(super) fn fill_gap(&mut self, last: u64) {
        for number in (last + 1..self.next_batch).take(MAX_GAP) {
            let key = log::key(number);
            let frame = record::seal(Space::Log, &key, |out| {
                LogWriter::default().encode(out);
                Fingerprints::default().finish(out);
            });
            self.staged.put(Space::Log, key, frame);
        }
    }

    /// Forgets the history. Readers must start again.
    pub(super) fn forget_history(&mut self) {
        self.history.restart_after(self.next_batch - 1);
    }
}

impl Brought<'_> {
    /// A dot whose version was added or removed.
    fn first_difference(&self) -> Option<Dot> {
        let (before, after) = (self.before.dots(), self.after.dots());
        let removed = self.before.dots().find(|dot| after.clone().all(|other| other != *dot));
        removed.or_else(|| self.after.dots().find(|dot| before.clone().all(|other| other != *dot)))
    }

    fn removal(&self, wall_ms: u64) -> Done {
        let mut removed = self.before.versions().iter();
        let has_expired = !self.after.has_values()
            && self.before.has_values()
            && removed.all(|(_, version)| version.is_expired(wall_ms));
        if has_expired { Done::Expired } else { Done::Removed }
    }
}
