//! How far back the log reaches. Change feeds read it, so its records stay for a while after all owners have the writes.
//!
//! The limit is in bytes, not in time: a feed of a quiet cluster can continue after weeks.

use std::collections::{BTreeSet, VecDeque};

use annulus_causality::{DecodeError, Reader, put_varint};
use annulus_ring::{Layout, PartitionId};

use crate::record::{put_partition, read_partition};

/// Default limit of the log records that are kept for change feeds, in bytes. That is about a million writes.
pub const DEFAULT_HISTORY_BYTES: u64 = 64 << 20;

/// The history is trimmed by a block at a time, so that its beginning is rarely written.
const BLOCKS: u64 = 64;

/// Some consecutive batches.
#[derive(Clone, Copy, Debug)]
struct Block {
    last_batch: u64,
    bytes: u64,
}

#[derive(Debug)]
pub(crate) struct History {
    pub(crate) limit_bytes: u64,
    /// The log may lack records up to this batch.
    trimmed_to: u64,
    /// The records after `trimmed_to`, oldest first.
    blocks: VecDeque<Block>,
    bytes: u64,
    /// Readers that are away need the records from this batch on.
    retained_from: u64,
    /// The limit of the whole history while it has such records.
    retained_limit_bytes: u64,
    /// Batches that changed a partition in ways that the log does not name.
    gaps: BTreeSet<(u64, PartitionId)>,
}

impl Default for History {
    fn default() -> History {
        History {
            limit_bytes: DEFAULT_HISTORY_BYTES,
            trimmed_to: 0,
            blocks: VecDeque::new(),
            bytes: 0,
            retained_from: u64::MAX,
            retained_limit_bytes: 0,
            gaps: BTreeSet::new(),
        }
    }
}

impl History {
    /// Forgets all records. The next one is that of the batch after this one.
    pub(crate) fn restart_after(&mut self, batch: u64) {
        self.trimmed_to = batch;
        self.blocks.clear();
        self.bytes = 0;
    }

    pub(crate) fn retain(&mut self, from: Option<u64>, limit_bytes: u64) {
        self.retained_from = from.unwrap_or(u64::MAX);
        self.retained_limit_bytes = limit_bytes;
    }

    pub(crate) fn add_gap(&mut self, partition: PartitionId, batch: u64) {
        self.gaps.insert((batch, partition));
    }

    /// The partitions that this batch or a later one has changed in ways that the log does not name. A partition may come several times.
    pub(crate) fn gaps_from(&self, batch: u64) -> impl Iterator<Item = PartitionId> {
        self.gaps
            .range((batch, PartitionId::MIN)..)
            .map(|(_, partition)| *partition)
    }

    /// The parts of divided partitions have the gaps of the whole.
    pub(crate) fn divide(&mut self, layout: &Layout) {
        let gaps = std::mem::take(&mut self.gaps);
        let parts = gaps
            .into_iter()
            .flat_map(|(batch, whole)| layout.parts_of(whole).map(move |part| (batch, part)));
        self.gaps = parts.collect();
    }

    /// Encodes the gaps that a reader can still meet.
    pub(crate) fn encode_gaps(&self, out: &mut Vec<u8>) {
        let gaps = self.gaps.iter().filter(|(batch, _)| *batch > self.trimmed_to);
        put_varint(out, gaps.clone().count() as u64);
        for (batch, partition) in gaps {
            put_partition(out, *partition);
            put_varint(out, *batch);
        }
    }

    pub(crate) fn restore_gaps(&mut self, reader: &mut Reader) -> Result<(), DecodeError> {
        let count = reader.count(3, "gaps")?;
        let gaps = (0..count).map(|_| {
            let partition = read_partition(reader)?;
            Ok((reader.varint("batch")?, partition))
        });
        self.gaps = gaps.collect::<Result<_, DecodeError>>()?;
        Ok(())
    }

    /// The log has all records after this batch.
    pub(crate) fn trimmed_to(&self) -> u64 {
        self.trimmed_to
    }

    #[cfg(test)]
    fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The size of the records from this batch on. It is exact where a block begins, and an estimate elsewhere.
    pub(crate) fn bytes_from(&self, batch: u64) -> Option<u64> {
        let mut first = self.trimmed_to + 1;
        let mut bytes = 0;
        for block in &self.blocks {
            let batches = block.last_batch + 1 - first;
            let counted = (block.last_batch + 1).saturating_sub(batch).min(batches);
            bytes += block.bytes * counted / batches;
            first = block.last_batch + 1;
        }
        (batch > self.trimmed_to).then_some(bytes)
    }

    /// Adds the record of the next batch, which is on disk already. Trims nothing: the limits are not known yet.
    pub(crate) fn load(&mut self, batch: u64, bytes: u64) {
        self.bytes += bytes;
        match self.blocks.back_mut() {
            Some(last) if last.bytes < self.limit_bytes / BLOCKS => {
                last.last_batch = batch;
                last.bytes += bytes;
            }
            _ => self.blocks.push_back(Block {
                last_batch: batch,
                bytes,
            }),
        }
    }

    /// Adds the record of the next batch, and trims the history.
    pub(crate) fn add(&mut self, batch: u64, bytes: u64) {
        debug_assert!(batch > self.trimmed_to, "a new record is not trimmed yet");
        self.load(batch, bytes);
        while let Some(oldest) = self.blocks.pop_front_if(|oldest| {
            let limit = if oldest.last_batch < self.retained_from {
                self.limit_bytes
            } else {
                self.limit_bytes.max(self.retained_limit_bytes)
            };
            self.bytes > limit
        }) {
            self.bytes -= oldest.bytes;
            debug_assert!(oldest.last_batch > self.trimmed_to, "trimming goes forward");
            debug_assert!(self.bytes == 0 || !self.blocks.is_empty(), "each byte has a block");
            self.trimmed_to = oldest.last_batch;
            self.gaps.retain(|(batch, _)| *batch > oldest.last_batch);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn beginning_after(batch: u64, limit_bytes: u64) -> History {
        let mut history = History {
            limit_bytes,
            ..History::default()
        };
        history.restart_after(batch);
        history
    }

    #[test]
    fn the_oldest_records_go_first() {
        let mut history = beginning_after(10, 6400);
        (11..=74).for_each(|batch| history.add(batch, 100));
        assert_eq!((history.trimmed_to(), history.bytes()), (10, 6400));
        history.add(75, 100);
        assert_eq!((history.trimmed_to(), history.bytes()), (11, 6400));
        history.add(76, 6000);
        assert_eq!((history.trimmed_to(), history.bytes()), (71, 6400));
    }

    #[test]
    fn without_a_limit_nothing_is_kept() {
        let mut history = beginning_after(0, 0);
        history.add(1, 100);
        assert_eq!((history.trimmed_to(), history.bytes()), (1, 0));
    }

    #[test]
    fn records_on_disk_stay_until_the_limits_are_known() {
        let mut history = beginning_after(0, 200);
        (1..=9).for_each(|batch| history.load(batch, 100));
        assert_eq!((history.trimmed_to(), history.bytes()), (0, 900));
        history.retain(Some(4), 1000);
        history.add(10, 100);
        assert_eq!((history.trimmed_to(), history.bytes()), (3, 700));
        history.retain(None, 1000);
        history.add(11, 100);
        assert_eq!((history.trimmed_to(), history.bytes()), (9, 200));
    }

    proptest! {
        #[test]
        fn prop_what_a_reader_needs_stays_up_to_its_limit(
            records in prop::collection::vec(1..200_u64, 1..300),
            needed_from in 1..300_u64,
            limit in 0..3000_u64,
            retained_limit in 0..20_000_u64,
        ) {
            let mut history = beginning_after(0, limit);
            history.retain(Some(needed_from), retained_limit);
            let mut sizes = Vec::new();
            for (batch, bytes) in (1..).zip(records) {
                history.add(batch, bytes);
                sizes.push(bytes);
                let from = |first: u64| sizes[(first as usize - 1).min(sizes.len())..].iter().sum::<u64>();
                prop_assert_eq!(history.bytes(), from(history.trimmed_to() + 1));
                prop_assert!(history.bytes() <= limit.max(retained_limit));
                // A block goes as a whole.
                let block = 200 + limit / BLOCKS;
                if from(needed_from) + block <= retained_limit {
                    prop_assert!(history.trimmed_to() < needed_from);
                }
                let estimate = history.bytes_from(needed_from);
                prop_assert_eq!(estimate.is_some(), history.trimmed_to() < needed_from);
                prop_assert!(estimate.is_none_or(|bytes| bytes.abs_diff(from(needed_from)) <= block));
            }
        }
    }
}
