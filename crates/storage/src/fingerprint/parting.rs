//! The shares that the buckets of a coming split have in the fingerprints.

use std::collections::{BTreeMap, BTreeSet};

use annulus_ring::{Layout, PartitionId, Placement};
use bytes::Bytes;

use super::{SUB_RANGES, SubRange};

type Sums = [u64; SUB_RANGES];

/// Sums the objects that have been read so far by their next placement. Writes to these objects must update the sums.
#[derive(Debug)]
pub(crate) struct Parting {
    next: Layout,
    /// The present placements that lose buckets, and the branches that get them.
    branches: BTreeMap<Placement, Vec<Placement>>,
    unread: BTreeSet<PartitionId>,
    /// One of `unread`, whose objects before this key have been read.
    begun: Option<(PartitionId, Bytes)>,
    sums: BTreeMap<PartitionId, BTreeMap<Placement, Sums>>,
}

impl Parting {
    /// `stored` are the partitions with data.
    pub(crate) fn new(present: &Layout, next: Layout, stored: impl Iterator<Item = PartitionId>) -> Parting {
        debug_assert!(next.follows(present), "partitions can only be divided");
        let mut branches = BTreeMap::<_, Vec<_>>::new();
        for branch in next.branches().skip(usize::from(present.partitions().splits())) {
            let from = next.placement_in(present.partitions(), branch);
            branches.entry(from).or_default().push(branch);
        }
        Parting {
            unread: stored
                .filter(|partition| branches.contains_key(&partition.placement))
                .collect(),
            next,
            branches,
            begun: None,
            sums: BTreeMap::new(),
        }
    }

    pub(crate) fn next(&self) -> &Layout {
        &self.next
    }

    pub(crate) fn unread(&self) -> usize {
        self.unread.len()
    }

    /// The partition to read, and the key at which to go on if it was begun.
    pub(crate) fn next_unread(&self) -> Option<(PartitionId, Option<Bytes>)> {
        match &self.begun {
            Some((partition, from)) => Some((*partition, Some(from.clone()))),
            None => Some((*self.unread.first()?, None)),
        }
    }

    /// The objects of a partition were read up to `stopped`, or to its end.
    pub(crate) fn advance(&mut self, partition: PartitionId, stopped: Option<Bytes>) {
        debug_assert!(self.unread.contains(&partition), "no object is summed twice");
        if stopped.is_none() {
            self.unread.remove(&partition);
        }
        self.begun = stopped.map(|from| (partition, from));
    }

    /// Whether the object with this key is in the sums.
    pub(super) fn has_read(&self, partition: PartitionId, key: &[u8]) -> bool {
        let is_before = |(begun, from): &(PartitionId, Bytes)| *begun == partition && *key < **from;
        self.branches.contains_key(&partition.placement)
            && (!self.unread.contains(&partition) || self.begun.as_ref().is_some_and(is_before))
    }

    /// Adds to the sum of the objects whose next placement is `to`.
    pub(crate) fn add(&mut self, (partition, index): SubRange, to: Placement, by: u64) {
        debug_assert!(self.branches.contains_key(&partition.placement), "it must be split");
        let sums = self.sums.entry(partition).or_default().entry(to).or_default();
        sums[usize::from(index)] = sums[usize::from(index)].wrapping_add(by);
    }

    /// The partition is gone.
    pub(super) fn forget(&mut self, partition: PartitionId) {
        self.sums.remove(&partition);
        self.unread.remove(&partition);
        self.begun.take_if(|(begun, _)| *begun == partition);
    }

    /// The partition has objects that are not in the sums.
    pub(super) fn read_again(&mut self, partition: PartitionId) {
        self.forget(partition);
        if self.branches.contains_key(&partition.placement) {
            self.unread.insert(partition);
        }
    }

    /// Divides the fingerprints of a partition among its next placements.
    ///
    /// If they differ from the objects that were read, nobody knows whose record is missing. Then the fingerprints of *each* part differ.
    pub(super) fn shares(&mut self, partition: PartitionId, whole: Sums) -> Vec<(Placement, Sums)> {
        let Some(branches) = self.branches.get(&partition.placement) else {
            return vec![(partition.placement, whole)];
        };
        let read = self.sums.remove(&partition).unwrap_or_default();
        let missing: Sums = std::array::from_fn(|index| {
            read.values()
                .fold(whole[index], |left, sums| left.wrapping_sub(sums[index]))
        });
        let share = |placement: &Placement| {
            let own = read.get(placement).copied().unwrap_or_default();
            (
                *placement,
                std::array::from_fn(|index| own[index].wrapping_add(missing[index])),
            )
        };
        branches.iter().chain([&partition.placement]).map(share).collect()
    }
}
