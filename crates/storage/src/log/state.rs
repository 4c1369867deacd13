//! What a replica knows of its log: the next record, which earlier ones are needed, and by whom.

use std::ops::ControlFlow;

use annulus_causality::{CausalContext, Timestamp, put_varint};
use annulus_mutants::{Mutant, planted};
use annulus_ring::{Bucket, Layout, PartitionId};
use bytes::Bytes;

use super::changed_buckets::ChangedBuckets;
use super::{LogEntry, LogPosition, LogWriter};
use crate::batch_times::BatchTimes;
use crate::clocks::Clocks;
use crate::disk::Disk;
use crate::engine::{Engine, EngineError, Space};
use crate::fingerprint::Fingerprints;
use crate::history::History;
use crate::index::Deletion;
use crate::log_index::LogIndex;
use crate::replica::MAX_COUNTER;
use crate::{log, record};

/// Default limit of log entries kept for owners that are missing them. An entry takes about 60 bytes on disk and 90 in
/// memory. Above the limit the oldest entries are dropped, and owners that need them receive whole partitions.
pub const DEFAULT_LOG_LIMIT: usize = 1_000_000;

/// This record names the first batch that some owner may need, and the gaps in the log. After a restart, the log records of earlier batches
/// are not decoded.
const NEEDED_FROM: &[u8] = b"needed-from";

/// How many log records one batch deletes while clients wait for it. More would delay them.
const LOG_DELETES: usize = 64;
/// The same while the node is idle. There can be millions, and deleting these takes some milliseconds.
const IDLE_LOG_DELETES: usize = 16 * 1024;

/// The log of a [`Replica`](crate::Replica). It numbers the batches, and keeps their records for other owners and for change feeds.
#[derive(Debug)]
pub struct Log {
    pub(super) writer: LogWriter,
    pub(super) history: History,
    pub(super) next_batch: u64,
    /// See [`Log::set_time`].
    pub(super) wall_ms: u64,
    index: LogIndex,
    limit: usize,
    times: BatchTimes,
    /// `None` until [`Log::watch_buckets`].
    changed_buckets: Option<ChangedBuckets>,
    /// See [`Log::set_last_stamp`].
    last_stamp: Option<Timestamp>,
    /// Whether the next batch may take longer than usual.
    is_idle: bool,
}

impl Log {
    pub(crate) fn new() -> Log {
        Log {
            writer: LogWriter::default(),
            history: History::default(),
            next_batch: 1,
            wall_ms: 0,
            index: LogIndex::default(),
            limit: DEFAULT_LOG_LIMIT,
            times: BatchTimes::default(),
            changed_buckets: None,
            last_stamp: None,
            is_idle: false,
        }
    }

    /// The entries that some owner may be missing.
    pub fn index(&self) -> &LogIndex {
        &self.index
    }

    /// What the record of the next batch has so far.
    pub(crate) fn staged(&self) -> &LogWriter {
        &self.writer
    }

    /// The number of the last committed batch; 0 if there is none.
    pub fn last_batch(&self) -> u64 {
        self.next_batch - 1
    }

    /// Whether the next batch adds dots, and not only metadata.
    pub fn has_writes(&self) -> bool {
        self.writer.additions() > 0
    }

    /// Sets the latest timestamp that the node's clock has issued or observed. It is stored with the next batch, but does not
    /// cause one.
    pub fn set_last_stamp(&mut self, stamp: Option<Timestamp>) {
        self.last_stamp = stamp;
    }

    /// The timestamp last set with [`Log::set_last_stamp`]. After a restart, the stored one.
    pub fn last_stamp(&self) -> Option<Timestamp> {
        self.last_stamp
    }

    /// The end of the log, without the changes that are not committed.
    pub fn end(&self) -> LogPosition {
        LogPosition::after(self.last_batch())
    }

    /// Sets the wall-clock time, in milliseconds since the Unix epoch. The log notes when each change arrived, and whether a removed version had expired.
    pub fn set_time(&mut self, wall_ms: u64) {
        self.wall_ms = wall_ms;
    }

    /// Sets the limit of log entries; see [`crate::DEFAULT_LOG_LIMIT`].
    pub fn set_limit(&mut self, entries: usize) {
        self.limit = entries;
    }

    /// Releases log entries for these dots, which every owner has incorporated.
    pub fn release(&mut self, partition: PartitionId, everywhere: &CausalContext) {
        self.index.release(partition, everywhere);
    }

    /// Sets the limit of log records that are kept for change feeds; see [`crate::DEFAULT_HISTORY_BYTES`].
    pub(crate) fn set_history_limit_bytes(&mut self, limit: u64) {
        self.history.limit_bytes = limit;
    }

    /// Keeps the log from this batch on beyond that limit, because a reader that is away needs it. `None` if nobody does. The whole log
    /// then has at most `limit` bytes.
    ///
    /// Call this before the first commit. Otherwise that deletes what earlier calls have kept.
    pub fn retain_history(&mut self, from: Option<u64>, limit: u64) {
        self.history.retain(from, limit);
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

    /// Notes that the log does not name everything that happened to this partition before the end of the next batch.
    pub(crate) fn add_gap(&mut self, partition: PartitionId) {
        self.writer.note_unnamed(partition);
        self.history.add_gap(partition, self.next_batch);
    }

    /// Forgets the history. Readers must start again.
    pub(crate) fn forget_history(&mut self) {
        self.history.restart_after(self.next_batch - 1);
    }

    /// Begins to remember which buckets change, unless it does so already. Until then, commits do nothing for it.
    pub fn watch_buckets(&mut self) {
        let last_batch = self.last_batch();
        self.changed_buckets
            .get_or_insert_with(|| ChangedBuckets::after(last_batch));
    }

    /// When the oldest of these writes was stored here, in milliseconds since the Unix epoch. May be earlier by 3 % of its age. `None` if the
    /// log no longer names it.
    ///
    /// Looks only at the first write of each range: an actor's writes usually arrive in order.
    pub fn stored_since(&self, partition: PartitionId, writes: &CausalContext) -> Option<u64> {
        let ranges = writes
            .open_ranges()
            .filter(|(_, counters)| *counters.end() <= MAX_COUNTER);
        let batch = self.index.first_batch(partition, ranges)?;
        self.times.of(batch)
    }

    /// The buckets that committed batches after this one have changed. `None` if any bucket may have changed.
    pub fn buckets_changed_after(&self, batch: u64) -> Option<Vec<Bucket>> {
        self.changed_buckets.as_ref()?.changed_after(batch)
    }

    /// The entries of a batch that concern a partition. It may be the next batch. `None` if its record is gone.
    pub(crate) fn entries_of(
        &self,
        disk: &Disk<impl Engine>,
        layout: &Layout,
        batch: u64,
        partition: PartitionId,
    ) -> Result<Option<Vec<LogEntry>>, EngineError> {
        debug_assert!(batch <= self.next_batch, "the index names no later batch");
        let is_wanted = |whole| layout.is_part_of(partition, whole);
        if batch == self.next_batch {
            let staged = self.writer.entries().iter();
            return Ok(Some(
                staged.filter(|entry| is_wanted(entry.partition)).cloned().collect(),
            ));
        }
        log::read_entries(disk.engine(), batch, is_wanted)
    }

    /// What the index says of a key that the next batch deletes.
    pub(crate) fn next_deletion(&self) -> Deletion {
        let (batch, wall_ms) = (self.next_batch, self.wall_ms);
        Deletion { batch, wall_ms }
    }

    /// Adds an entry to the next batch. A *further* one belongs to the same write as the one before it.
    pub(super) fn push(&mut self, layout: &Layout, entry: LogEntry, is_further: bool) {
        let parts = layout.parts_of(entry.partition);
        parts.for_each(|part| self.index.insert(part, &entry, self.next_batch, is_further));
        self.writer.push(entry, self.wall_ms);
    }

    /// Adds dots without keys to the next batch.
    pub(crate) fn join(&mut self, partition: PartitionId, dots: CausalContext) {
        self.writer.join(partition, dots);
    }

    /// No owner can get the entries of this partition any more.
    pub(crate) fn forget(&mut self, partition: PartitionId) {
        self.index.forget(partition);
    }

    pub(crate) fn divide(&mut self, layout: &Layout) {
        self.index.divide(layout);
        self.history.divide(layout);
    }

    /// Lets the next batch delete many records. Returns whether a batch with a checkpoint would delete more than it adds.
    pub(crate) fn note_idle(&mut self) -> bool {
        self.is_idle = true;
        self.index.free_batches(self.history.trimmed_to()) > 1
    }

    /// Stages the record of the next batch, with the changes of the fingerprints. Returns the number of that batch.
    pub(crate) fn stage_record(&mut self, disk: &mut Disk<impl Engine>, fingerprints: &mut Fingerprints) -> u64 {
        let number = self.next_batch;
        self.next_batch += 1;
        self.index.close_batch(number);
        self.times.note(number, self.wall_ms);
        if let Some(changed) = &mut self.changed_buckets {
            changed.note(number, &self.writer);
        }
        let (key, stamp) = (log::key(number), self.last_stamp.max(self.writer.stamp()));
        let frame = record::seal(Space::Log, &key, |out| {
            self.writer.encode(out);
            fingerprints.finish(out);
            if self.writer.has_details() {
                stamp.unwrap_or_default().encode(out);
                self.writer.encode_details(out);
            } else if let Some(stamp) = stamp {
                stamp.encode(out);
            }
        });
        self.writer.clear();
        self.history.add(number, frame.len() as u64);
        disk.put(Space::Log, key, frame);
        number
    }

    /// The last batch has a checkpoint of the clocks. Stages which records must be read after a restart.
    pub(crate) fn stage_checkpoint(&mut self, disk: &mut Disk<impl Engine>) {
        debug_assert!(self.writer.is_empty(), "a checkpoint follows its batch's record");
        disk.store(NEEDED_FROM, |out| {
            put_varint(out, self.index.oldest_batch().unwrap_or(self.last_batch()));
            self.history.encode_gaps(out);
        });
        self.index.note_checkpoint();
    }

    /// Stages the deletion of some records that nobody needs.
    pub(crate) fn stage_trim(&mut self, disk: &mut Disk<impl Engine>) {
        let most = if std::mem::take(&mut self.is_idle) {
            IDLE_LOG_DELETES
        } else {
            LOG_DELETES
        };
        for batch in self.index.take_superfluous(self.history.trimmed_to(), most) {
            disk.delete(Space::Log, log::key(batch));
        }
    }

    /// Drops the oldest entries of a log that is above its limit.
    pub(crate) fn bound(&mut self, disk: &Disk<impl Engine>, layout: &Layout) -> Result<(), EngineError> {
        while self.index.entries() > self.limit {
            let Some(oldest) = self.index.oldest_batch().filter(|batch| *batch < self.next_batch) else {
                return Ok(());
            };
            let Some(batch) = log::read_batch(disk.engine(), oldest)? else {
                return Ok(());
            };
            for entry in batch.entries {
                let start = *entry.counters.start();
                for partition in layout.parts_of(entry.partition) {
                    self.index.forget_entry(partition, entry.actor, start, oldest);
                }
            }
        }
        Ok(())
    }

    /// Reads the stored records. Replays those after the checkpoint, which has this number and timestamp.
    pub(crate) fn load(
        &mut self,
        disk: &Disk<impl Engine>,
        layout: &Layout,
        (checkpoint, mut last_stamp): (u64, Option<Timestamp>),
        clocks: &mut Clocks,
        fingerprints: &mut Fingerprints,
    ) -> Result<(), EngineError> {
        let (first, mut last) = (self.load_history_start(disk, checkpoint)?, checkpoint);
        log::read_since(disk.engine(), first.saturating_sub(1), &mut |batch| {
            for (at, entry) in batch.entries.iter().enumerate() {
                let is_further = at > 0 && batch.entries[at - 1].scope == entry.scope;
                for partition in layout.parts_of(entry.partition) {
                    // A partition without a clock was forgotten. No owner would release its entries.
                    if batch.number > checkpoint || !clocks.get(partition).is_empty() {
                        self.index.insert(partition, entry, batch.number, is_further);
                    }
                }
            }
            self.index.close_batch(batch.number);
            if let Some(stamp) = batch.last_stamp {
                self.times.note(batch.number, stamp.millis);
            }
            let gaps = batch.unnamed.iter();
            gaps.flat_map(|whole| layout.parts_of(*whole))
                .for_each(|partition| self.history.add_gap(partition, batch.number));
            if batch.number > checkpoint {
                clocks.replay(&batch, layout);
                fingerprints.replay(&batch.fingerprint_changes);
                last = batch.number;
                last_stamp = batch.last_stamp.or(last_stamp);
            }
            ControlFlow::Continue(())
        })?;
        self.next_batch = last + 1;
        self.last_stamp = last_stamp;
        Ok(())
    }

    /// Finds out which log records exist, and their sizes. Returns the first batch whose record must be decoded.
    fn load_history_start(&mut self, disk: &Disk<impl Engine>, checkpoint: u64) -> Result<u64, EngineError> {
        let mut first = 0;
        disk.load(NEEDED_FROM, |reader| {
            let needed_from = reader.varint("batch")?;
            // A record of format 4 may lack the gaps. Then all batches are decoded.
            if !reader.is_empty() {
                self.history.restore_gaps(reader)?;
                first = needed_from.min(checkpoint + 1);
            }
            Ok(())
        })?;
        let mut last = None;
        self.history.restart_after(checkpoint);
        disk.engine().scan(Space::Log, &[], None, &mut |key, frame| {
            let batch = key.try_into().map_or(0, u64::from_be_bytes);
            let before = batch.checked_sub(1);
            if last.is_none() || last != before {
                self.history.restart_after(before.unwrap_or_default());
            }
            self.history.load(batch, frame.len() as u64);
            if batch < first {
                self.index.add_superfluous(batch);
            }
            last = Some(batch);
            ControlFlow::Continue(())
        })?;
        Ok(first)
    }

    /// Stages the deletion of all records, because some are damaged.
    pub(crate) fn erase(&mut self, disk: &mut Disk<impl Engine>) -> Result<(), EngineError> {
        self.index = LogIndex::default();
        let (mut last, mut logged) = (0, Vec::new());

        disk.engine().scan(Space::Log, &[], None, &mut |key, _| {
            last = key.try_into().map_or(last, u64::from_be_bytes);
            logged.push(Bytes::copy_from_slice(key));
            ControlFlow::Continue(())
        })?;
        self.next_batch = self.next_batch.max(last + 1);
        logged.into_iter().for_each(|key| disk.delete(Space::Log, key));
        Ok(())
    }
}
