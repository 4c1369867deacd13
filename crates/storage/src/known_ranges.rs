//! Known ranges: ranges of keys for which the replica has incorporated more than their partition's clock says.
//!
//! Objects are stored without the part of their context that the partition's clock covers ([`Object::strip`]). Some objects were
//! stripped of more than the current clock:
//!
//! - during a stream, the objects received so far;
//! - after damage, which reduces the clock, those in the sub-ranges that are intact.
//!
//! What was stripped must be as durable as the object. Otherwise the object forgets which versions it replaced, and a late
//! message restores them. So known ranges are stored in the same batch as the objects that rely on them.
//!
//! [`Object::strip`]: annulus_causality::Object::strip

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use annulus_causality::{CausalContext, DecodeError, Reader, put_bytes, put_varint};
use annulus_ring::{Layout, PartitionId};
use bytes::Bytes;

use crate::disk::Disk;
use crate::engine::{Engine, EngineError, Space};
use crate::record;

/// Prefix of the keys of the records, followed by the partition.
const KNOWN_RANGES: &[u8] = b"beyond/";

/// Everything in `clock` has been incorporated for the keys in `from <= key < until`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KnownRange {
    pub(crate) from: Bytes,
    pub(crate) until: Bytes,
    pub(crate) clock: CausalContext,
}

impl KnownRange {
    pub(crate) fn holds(&self, key: &[u8]) -> bool {
        self.from[..] <= *key && *key < self.until[..]
    }

    fn covers(&self, other: &KnownRange) -> bool {
        self.from <= other.from && other.until <= self.until && other.clock.is_subset(&self.clock)
    }
}

/// The known ranges of all partitions. Usually there are none.
#[derive(Debug, Default)]
pub(crate) struct KnownRanges {
    partitions: BTreeMap<PartitionId, Vec<KnownRange>>,
}

impl KnownRanges {
    pub(crate) fn of<'a>(&'a self, partition: PartitionId, key: &'a [u8]) -> impl Iterator<Item = &'a CausalContext> {
        // This runs for each object read, and usually there are no ranges.
        let ranges = if self.partitions.is_empty() {
            None
        } else {
            self.partitions.get(&partition)
        };
        let ranges = ranges.into_iter().flatten();
        ranges.filter(|range| range.holds(key)).map(|range| &range.clock)
    }

    /// The part of `whole` around `key` in which the same ranges apply to every key.
    pub(crate) fn around(&self, partition: PartitionId, key: &[u8], whole: (Bytes, Bytes)) -> (Bytes, Bytes) {
        let ranges = self.partitions.get(&partition).into_iter().flatten();
        let edges = ranges.flat_map(|range| [&range.from, &range.until]);
        edges.fold(whole, |(from, until), edge| {
            if edge[..] <= *key {
                (edge.max(&from).clone(), until)
            } else {
                (from, edge.min(&until).clone())
            }
        })
    }

    pub(crate) fn add(&mut self, partition: PartitionId, range: KnownRange) {
        debug_assert!(range.from <= range.until, "a range ends after it begins");
        debug_assert!(!range.clock.is_empty(), "a range must add to the clock");
        let ranges = self.partitions.entry(partition).or_default();
        ranges.retain(|known| !range.covers(known));
        ranges.push(range);
    }

    /// Removes the keys in `from <= key < until` from all ranges.
    pub(crate) fn forget(&mut self, partition: PartitionId, from: &Bytes, until: &Bytes) {
        let Some(ranges) = self.partitions.remove(&partition) else {
            return;
        };
        let left = ranges.into_iter().flat_map(|range| {
            let before = (range.from.clone(), range.until.clone().min(from.clone()));
            let after = (range.from.max(until.clone()), range.until);
            [before, after].map(|(from, until)| KnownRange {
                from,
                until,
                clock: range.clock.clone(),
            })
        });
        let left: Vec<KnownRange> = left.filter(|range| range.from < range.until).collect();
        if !left.is_empty() {
            self.partitions.insert(partition, left);
        }
    }

    /// Drops ranges that the partition's clock covers.
    pub(crate) fn drop_covered(&mut self, disk: &mut Disk<impl Engine>, partition: PartitionId, clock: &CausalContext) {
        let Some(ranges) = self.partitions.get_mut(&partition) else {
            return;
        };
        let before = ranges.len();
        ranges.retain(|range| !range.clock.is_subset(clock));
        let is_changed = ranges.len() < before;
        if ranges.is_empty() {
            self.partitions.remove(&partition);
        }
        if is_changed {
            self.stage(disk, partition);
        }
    }

    pub(crate) fn has_any(&self, partition: PartitionId) -> bool {
        self.partitions.contains_key(&partition)
    }

    /// Stages the record of a partition's ranges. Call this after they have changed.
    pub(crate) fn stage(&self, disk: &mut Disk<impl Engine>, partition: PartitionId) {
        let mut key = KNOWN_RANGES.to_vec();
        record::put_partition(&mut key, partition);
        let Some(ranges) = self.partitions.get(&partition) else {
            return disk.delete(Space::Meta, key.into());
        };
        disk.store(key, |out| {
            put_varint(out, ranges.len() as u64);
            for KnownRange { from, until, clock } in ranges {
                put_bytes(out, from);
                put_bytes(out, until);
                clock.encode(out);
            }
        });
    }

    /// Loads the known ranges, and drops damaged ones.
    pub(crate) fn load(disk: &mut Disk<impl Engine>) -> Result<KnownRanges, EngineError> {
        let mut ranges = KnownRanges::default();
        let until = [KNOWN_RANGES, &[u8::MAX]].concat();
        let mut damaged = Vec::new();

        disk.engine()
            .scan(Space::Meta, KNOWN_RANGES, Some(&until), &mut |key, frame| {
                let mut read = || {
                    let partition = Bytes::copy_from_slice(&key[KNOWN_RANGES.len()..]);
                    let partition = record::decode(Space::Meta, key, partition, record::read_partition)?;
                    let payload = record::open(Space::Meta, key, Bytes::copy_from_slice(frame))?;
                    record::decode(Space::Meta, key, payload, |reader| ranges.restore(partition, reader))
                };
                if read().is_err() {
                    damaged.push(Bytes::copy_from_slice(key));
                }
                ControlFlow::Continue(())
            })?;
        damaged.into_iter().for_each(|key| disk.delete(Space::Meta, key));
        Ok(ranges)
    }

    fn restore(&mut self, partition: PartitionId, reader: &mut Reader) -> Result<(), DecodeError> {
        let mut ranges = Vec::new();
        for _ in 0..reader.count(3, "known ranges")? {
            ranges.push(KnownRange {
                from: reader.bytes("known range")?,
                until: reader.bytes("known range")?,
                clock: CausalContext::decode(reader)?,
            });
        }
        self.partitions.insert(partition, ranges);
        Ok(())
    }

    /// Gives each part of the divided partitions the ranges of the whole. Returns the whole partitions that had some.
    pub(crate) fn divide(&mut self, layout: &Layout) -> Vec<PartitionId> {
        let wholes = std::mem::take(&mut self.partitions);
        for (whole, ranges) in &wholes {
            let parts = layout.parts_of(*whole).map(|part| (part, ranges.clone()));
            self.partitions.extend(parts);
        }
        wholes.into_keys().collect()
    }

    /// Removes all ranges. Returns the partitions that had some.
    pub(crate) fn reset(&mut self) -> Vec<PartitionId> {
        std::mem::take(&mut self.partitions).into_keys().collect()
    }
}

#[cfg(test)]
mod tests {
    use annulus_causality::{Actor, Dot};
    use annulus_ring::{Partitions, Placement};

    use super::*;

    const PARTITION: PartitionId = match Partitions::new(1024) {
        Ok(partitions) => partitions.id(Placement::anywhere(3), 7),
        Err(_) => panic!(),
    };

    fn range(from: &'static str, until: &'static str, counter: u64) -> KnownRange {
        let actor = Actor {
            node: 1,
            incarnation: 1,
        };
        KnownRange {
            from: from.into(),
            until: until.into(),
            clock: (1..=counter).map(|counter| Dot::new(actor, counter)).collect(),
        }
    }

    fn known(ranges: &KnownRanges, key: &str) -> u64 {
        let known = ranges.of(PARTITION, key.as_bytes());
        known.map(CausalContext::count).max().unwrap_or(0)
    }

    #[test]
    fn a_range_applies_to_its_keys_until_the_clock_covers_it() {
        let mut ranges = KnownRanges::default();
        ranges.add(PARTITION, range("b", "d", 1));
        ranges.add(PARTITION, range("b", "f", 2));
        assert_eq!(["a", "b", "e", "f"].map(|key| known(&ranges, key)), [0, 2, 2, 0]);
        let whole = (Bytes::from("a"), Bytes::from("z"));
        assert_eq!(ranges.around(PARTITION, b"a", whole.clone()), ("a".into(), "b".into()));
        assert_eq!(ranges.around(PARTITION, b"e", whole), ("b".into(), "f".into()));
        let mut disk = Disk::new(crate::engine::memory::MemoryEngine::new());
        ranges.drop_covered(&mut disk, PARTITION, &range("", "", 1).clock);
        assert!(ranges.has_any(PARTITION) && disk.has_nothing_staged());
        ranges.drop_covered(&mut disk, PARTITION, &range("", "", 2).clock);
        assert!(!ranges.has_any(PARTITION) && !disk.has_nothing_staged());
    }

    #[test]
    fn forgetting_keys_splits_a_range() {
        let mut ranges = KnownRanges::default();
        ranges.add(PARTITION, range("b", "f", 1));
        ranges.forget(PARTITION, &"c".into(), &"d".into());
        assert_eq!(["b", "c", "d", "f"].map(|key| known(&ranges, key)), [1, 0, 1, 0]);
        ranges.forget(PARTITION, &"a".into(), &"z".into());
        assert!(!ranges.has_any(PARTITION));
    }
}
