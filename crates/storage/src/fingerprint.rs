//! A fingerprint for each sub-range of a partition. Fingerprints reveal damaged or missing records, and let streams skip sub-ranges
//! that are equal.
//!
//! A fingerprint is the sum of `xxh3_64(scope)`, seeded with the object's digest, over all objects with live versions. It changes
//! in the same batch as the objects. Sub-ranges with equal fingerprints hold equal versions, except with a probability of 2⁻⁶⁴.

mod parting;

use std::cell::RefCell;
use std::collections::BTreeMap;

use annulus_causality::{DecodeError, Object, Reader, put_u8, put_varint};
use annulus_ring::{PartitionId, PartitionMap, Partitions, Position};
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub(crate) use self::parting::Parting;
use crate::record::{put_partition, read_partition};
use crate::replica::placement_of;

/// The number of sub-ranges in a partition that was never halved. When a partition is halved, each half keeps its own sub-ranges.
pub const SUB_RANGES: usize = 16;

/// The number of sub-ranges in each of these partitions. If there are fewer than [`SUB_RANGES`], the remaining fingerprints are 0.
pub(crate) fn sub_ranges(partitions: Partitions) -> usize {
    SUB_RANGES * partitions.original().count() as usize / partitions.count() as usize
}

/// A partition, and the index of one of its sub-ranges.
pub type SubRange = (PartitionId, u8);

/// What an object adds to its sub-range's fingerprint; 0 if it has no version.
pub(crate) fn of(scope: &[u8], object: &Object) -> u64 {
    if object.versions().is_empty() {
        return 0;
    }
    xxh3_64_with_seed(scope, object.digest())
}

pub(crate) fn sub_range_of(position: Position, partitions: Partitions) -> u8 {
    let within = position.0 << partitions.count().trailing_zeros();
    ((u128::from(within) * sub_ranges(partitions) as u128) >> 64) as u8
}

pub(crate) fn first_position(partition: u32, index: u8, partitions: Partitions) -> Position {
    debug_assert!(usize::from(index) < sub_ranges(partitions), "it is in the partition");
    let (first, last) = partitions.range(partition);
    let width = (u128::from(last.0) - u128::from(first.0) + 1) / sub_ranges(partitions) as u128;
    Position((u128::from(first.0) + width * u128::from(index)) as u64)
}

/// The fingerprint of the first objects of a sub-range, as a scrub has found them.
#[derive(Clone, Debug)]
pub(crate) struct Tally {
    pub(crate) at: SubRange,
    /// The objects before this key count.
    pub(crate) next: Bytes,
    pub(crate) sum: u64,
}

impl Tally {
    pub(crate) fn add(&mut self, by: u64) {
        self.sum = self.sum.wrapping_add(by);
    }
}

#[derive(Debug, Default)]
pub(crate) struct Fingerprints {
    sums: PartitionMap<[u64; SUB_RANGES]>,
    /// By how much each fingerprint has changed since the last commit.
    changes: BTreeMap<SubRange, u64>,
    /// Writes to the keys that it covers update it. If fingerprints change in any other way, it is dropped, and the scrub begins the sub-range again.
    tally: RefCell<Option<Tally>>,
    parting: Option<Box<Parting>>,
}

impl Fingerprints {
    pub(crate) fn get(&self, partition: PartitionId) -> [u64; SUB_RANGES] {
        self.sums.get(partition).copied().unwrap_or_default()
    }

    /// An object has changed: replaces what it has added `before` by what it adds `after`.
    pub(crate) fn change(&mut self, at: SubRange, key: &[u8], before: u64, after: u64) {
        let by = after.wrapping_sub(before);
        if by != 0 {
            self.add(at, by);
            let changes = self.changes.entry(at).or_default();
            *changes = changes.wrapping_add(by);
            if let Some(tally) = self.tally.get_mut()
                && tally.at == at
                && *key < *tally.next
            {
                tally.add(by);
            }
            if let Some(parting) = self.parting.as_mut().filter(|parting| parting.has_read(at.0, key))
                && let Some(to) = placement_of(key, parting.next())
            {
                parting.add(at, to, by);
            }
        }
    }

    pub(crate) fn parting(&self) -> Option<&Parting> {
        self.parting.as_deref()
    }

    pub(crate) fn parting_mut(&mut self) -> Option<&mut Parting> {
        self.parting.as_deref_mut()
    }

    pub(crate) fn set_parting(&mut self, parting: Option<Parting>) {
        self.parting = parting.map(Box::new);
    }

    pub(crate) fn tally(&self, at: Option<SubRange>) -> Option<Tally> {
        self.tally.borrow().clone().filter(|tally| Some(tally.at) == at)
    }

    pub(crate) fn take_tally(&self, at: Option<SubRange>) -> Option<Tally> {
        self.tally.borrow_mut().take_if(|tally| Some(tally.at) == at)
    }

    pub(crate) fn forget_tally(&mut self) {
        self.tally.take();
    }

    pub(crate) fn keep_tally(&self, tally: Tally) {
        self.tally.replace(Some(tally));
    }

    fn add(&mut self, (partition, index): SubRange, by: u64) {
        let sum = &mut self.sums.get_or_default(partition)[usize::from(index)];
        *sum = sum.wrapping_add(by);
    }

    /// Replaces a partition's fingerprints by those that a scan has computed. The caller must write a checkpoint to make them
    /// durable.
    pub(crate) fn set(&mut self, partition: PartitionId, sums: [u64; SUB_RANGES]) {
        self.forget(partition);
        self.sums.insert(partition, sums);
        self.parting
            .iter_mut()
            .for_each(|parting| parting.read_again(partition));
    }

    /// Removes a partition's fingerprints. The caller must write a checkpoint to make this durable.
    pub(crate) fn forget(&mut self, partition: PartitionId) {
        self.sums.remove(partition);
        self.tally.get_mut().take_if(|tally| tally.at.0 == partition);
        self.changes.retain(|(of, _), _| *of != partition);
        self.parting.iter_mut().for_each(|parting| parting.forget(partition));
    }

    /// Gives each part of a divided partition the fingerprints of its own sub-ranges and buckets. If buckets are split off, the [`Parting`]
    /// must be complete. The caller must write a checkpoint with the next batch, which makes the changes since the last commit durable too.
    pub(crate) fn divide(&mut self, partitions: Partitions) {
        debug_assert_eq!(self.parting().map_or(0, Parting::unread), 0, "a split is prepared");
        self.tally.take();
        self.changes.clear();
        let (mut parting, per_part) = (self.parting.take(), sub_ranges(partitions));
        for (mut whole, sums) in self.sums.take_all() {
            let shares = match &mut parting {
                Some(parting) => parting.shares(whole, sums),
                None => vec![(whole.placement, sums)],
            };
            for (placement, sums) in shares {
                whole.placement = placement;
                for (part, own) in partitions.overlapping(whole).zip(sums.chunks(per_part)) {
                    let mut sums = [0; SUB_RANGES];
                    sums[..per_part].copy_from_slice(own);
                    self.sums.insert(part, sums);
                }
            }
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.sums.len()
    }

    /// Encodes the changes since the last commit, and clears them.
    pub(crate) fn finish(&mut self, out: &mut Vec<u8>) {
        put_varint(out, self.changes.len() as u64);
        for ((partition, index), by) in std::mem::take(&mut self.changes) {
            put_partition(out, partition);
            put_u8(out, index);
            out.extend_from_slice(&by.to_le_bytes());
        }
    }

    pub(crate) fn is_unchanged(&self) -> bool {
        self.changes.is_empty()
    }

    pub(crate) fn replay(&mut self, changes: &[(SubRange, u64)]) {
        debug_assert!(self.is_unchanged(), "the log is replayed before any write");
        for &(at, by) in changes {
            self.add(at, by);
        }
    }

    pub(crate) fn checkpoint(&self, out: &mut Vec<u8>) {
        debug_assert!(self.is_unchanged(), "a restart would add the changes again");
        put_varint(out, self.sums.len() as u64);
        for (partition, sums) in self.sums.iter() {
            put_partition(out, partition);
            for sum in sums {
                out.extend_from_slice(&sum.to_le_bytes());
            }
        }
    }

    pub(crate) fn restore(&mut self, reader: &mut Reader) -> Result<(), DecodeError> {
        for _ in 0..reader.count(2 + 8 * SUB_RANGES, "fingerprints")? {
            let partition = read_partition(reader)?;
            let mut sums = [0; SUB_RANGES];
            for sum in &mut sums {
                *sum = read_sum(reader)?;
            }
            self.sums.insert(partition, sums);
        }
        Ok(())
    }
}

/// Reads what [`Fingerprints::finish`] wrote.
pub(crate) fn decode_changes(reader: &mut Reader) -> Result<Vec<(SubRange, u64)>, DecodeError> {
    let count = reader.count(11, "fingerprints")?;
    let changes = (0..count).map(|_| {
        let partition = read_partition(reader)?;
        let index = reader.u8("sub-range")?;
        if usize::from(index) >= SUB_RANGES {
            return Err(reader.malformed("sub-range"));
        }
        Ok(((partition, index), read_sum(reader)?))
    });
    changes.collect()
}

fn read_sum(reader: &mut Reader) -> Result<u64, DecodeError> {
    let mut bytes = [0; 8];
    for byte in &mut bytes {
        *byte = reader.u8("fingerprint")?;
    }
    Ok(u64::from_le_bytes(bytes))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use annulus_ring::Placement;

    use super::*;

    #[test]
    fn sub_ranges_divide_a_partition_into_equal_parts() {
        let halved = Partitions::new(4).unwrap().halved_to(64).unwrap();
        let partitions = [1, 4, 1024, 65536].map(|count| Partitions::new(count).unwrap());
        for partitions in partitions.into_iter().chain([halved]) {
            let (count, each) = (partitions.count(), sub_ranges(partitions) as u8);
            for partition in [0, count / 2, count - 1] {
                for index in 0..each {
                    let first = first_position(partition, index, partitions);
                    assert_eq!(partitions.at(Placement::anywhere(3), first).index, partition);
                    assert_eq!(sub_range_of(first, partitions), index);
                    if let Some(before) = first.0.checked_sub(1) {
                        let expected = if index == 0 { each - 1 } else { index - 1 };
                        assert_eq!(sub_range_of(Position(before), partitions), expected);
                    }
                }
            }
        }
    }
}
