//! What change feeds read: the keys that changed after a position in this replica's log.
//!
//! The log names a key whenever its object changes, with two exceptions. A partition stream brings no names of deleted keys. And a partition
//! that this replica did not own, or lost by damage, may have changed in any way. Both leave a *gap* in the log: a reader from before the gap
//! needs another replica for this partition.

use std::collections::BTreeSet;
use std::ops::{ControlFlow, RangeInclusive};

use annulus_causality::{Actor, Dot};
use annulus_ring::{Address, Bucket, Layout, PartitionId, Placement};
use bytes::Bytes;

use super::Log;
use crate::disk::Disk;
use crate::engine::{Engine, EngineError};
use crate::log::{self, Cause, Done, LogBatch, LogEntry};
use crate::replica::parse_scope;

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

/// Reads the [`Log`] for change feeds.
#[derive(Debug)]
pub struct Changes<'a, E> {
    pub(crate) log: &'a Log,
    pub(crate) disk: &'a Disk<E>,
    pub(crate) layout: &'a Layout,
}

impl<E: Engine> Changes<'_, E> {
    /// Visits the committed batches after `batch` in order, until `visit` breaks.
    pub fn visit_batches(
        &self,
        batch: u64,
        visit: &mut dyn FnMut(LogBatch) -> ControlFlow<()>,
    ) -> Result<(), EngineError> {
        log::read_since(self.disk.engine(), batch, visit)
    }

    /// The changes of a bucket with `n` replicas from a position on: only those of keys that begin with `prefix`, in the partitions that the
    /// reader wants. Looks at `limit` log entries at most. `None` if the log does not reach back so far.
    ///
    /// Partitions with a gap lack some changes; see [`Log::gaps_from`].
    ///
    /// A later write may have replaced a value since. Then the entry still says [`Done::Written`], but the object no longer has its dot.
    pub fn read(
        &self,
        bucket: &Bucket,
        placement: Placement,
        prefix: &[u8],
        from: LogPosition,
        limit: usize,
        is_wanted: &dyn Fn(PartitionId) -> bool,
    ) -> Result<Option<LoggedChanges>, EngineError> {
        self.disk.check()?;
        let end = self.log.end();
        let is_trimmed = from.batch <= self.log.history.trimmed_to() || from > end;
        if is_trimmed {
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
            has_all &= batch.number == next;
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
                let address = parse_scope(placement, &entry.scope, self.layout);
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
        log::read_since(self.disk.engine(), from.batch - 1, &mut visit)?;
        let reaches_end = !found.is_complete || next == end.batch;
        Ok((has_all && reaches_end).then_some(found))
    }

    /// The last change of a key that is not committed yet. Reads show it already, and the log will name it with the next batch.
    pub fn last_staged(&self, address: &Address) -> Option<LoggedChange> {
        let scope = [address.bucket.as_str().as_bytes(), &[0], address.key.as_bytes()].concat();
        let mut entries = self.log.writer.entries().iter().enumerate();
        let (index, entry) = entries.rfind(|(_, entry)| entry.done != Done::Unchanged && entry.scope == scope)?;
        Some(self.staged_entry(address.clone(), index, entry))
    }

    /// The changes in a bucket that are not committed yet.
    pub fn staged(self, bucket: &Bucket, placement: Placement) -> impl Iterator<Item = LoggedChange> {
        let entries = self.log.writer.entries().iter().enumerate();
        let changes = entries.filter(move |(_, entry)| {
            entry.done != Done::Unchanged && entry.partition.placement.number() == placement.number()
        });
        changes.filter_map(move |(index, entry)| {
            let address = parse_scope(placement, &entry.scope, self.layout)?;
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
            logged_ms: self.log.writer.stamp().unwrap_or_default().millis,
            until: LogPosition {
                batch: self.log.next_batch,
                entry: u32::try_from(index + 1).unwrap_or(u32::MAX),
            },
        }
    }

    /// The keys of a placement whose changes are not committed yet.
    pub fn staged_keys(self, placement: Placement) -> impl Iterator<Item = Address> {
        let entries = self
            .log
            .writer
            .entries()
            .iter()
            .filter(move |entry| entry.partition.placement.number() == placement.number());
        entries.filter_map(move |entry| parse_scope(placement, &entry.scope, self.layout))
    }

    /// The keys that the log names from a position on, each as `bucket ‖ 0 ‖ key`. `None` if others may have changed, too.
    pub fn scopes(&self, from: LogPosition) -> Result<Option<BTreeSet<Bytes>>, EngineError> {
        self.disk.check()?;
        let (mut scopes, mut is_named, mut next) = (BTreeSet::new(), true, from.batch);
        log::read_since(self.disk.engine(), from.batch.saturating_sub(1), &mut |batch| {
            is_named &= batch.number == next && batch.unnamed.is_empty();
            next = batch.number + 1;
            let changes = batch.entries.into_iter().filter(|entry| entry.done != Done::Unchanged);
            scopes.extend(changes.map(|entry| entry.scope));
            ControlFlow::Continue(())
        })?;
        Ok((is_named && next == self.log.end().batch).then_some(scopes))
    }
}
