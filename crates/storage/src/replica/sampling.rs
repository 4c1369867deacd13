//! Counts the keys and bytes of each bucket in a few ranges of positions. Positions are hashes, so these ranges stand for all others.

use std::collections::BTreeMap;

use annulus_ring::{Bucket, PartitionId, Placement};

use super::catch_up::OBJECT_BYTES;
use super::keys::{address_of, first_key};
use super::{Replica, SCOPE_OFFSET, position_of};
use crate::engine::{Engine, EngineError, Fetch, Space};

/// What it costs to look at a partition, compared with reading this many bytes.
const LOOK_BYTES: usize = 128;

/// What a replica stores in some ranges of positions.
#[derive(Debug, Default)]
pub struct Sample {
    /// The share of all possible keys that the ranges cover, out of [`Sample::WHOLE`].
    pub covered: u64,
    /// The number of keys of each bucket, and their bytes.
    pub buckets: BTreeMap<Bucket, (u64, u64)>,
    /// The position at which the next sample can begin. `None` after the last partition.
    pub next: Option<u64>,
}

impl Sample {
    /// All possible keys of a placement.
    pub const WHOLE: u64 = 1 << 62;
}

/// The share of all possible keys whose positions are less than this one, which is at most 2^64.
fn share_before(placement: Placement, position: u128) -> u64 {
    if !placement.is_strong() {
        return (position >> 2) as u64;
    }
    // The position of a strong key is its group, a zero byte, and 48 bits of a hash.
    let (group, rest) = (position >> 56, position % (1 << 56));
    ((group << 54) + (rest.min(1 << 48) << 6)) as u64
}

impl<E: Engine> Replica<E> {
    /// Says what [`Replica::sample`] will read.
    pub fn fetch_sample(&self, partitions: impl Iterator<Item = PartitionId>, from: u64, budget: usize) -> Vec<Fetch> {
        // Twice as much, because engines also count the headers of records.
        let (mut fetches, mut left) = (Vec::new(), 2 * budget);
        for partition in partitions {
            let (first, _) = self.layout.partitions().range(partition.index);
            let (start, end) = (
                first_key(partition.placement, first.0.max(from)),
                self.partition_end(partition),
            );
            let more = self.engine.fetch_range(Space::Object, &start, Some(&end), left);
            left = left.saturating_sub(LOOK_BYTES + more.iter().map(Fetch::bytes).sum::<usize>());
            fetches.extend(more);
            if left == 0 {
                break;
            }
        }
        fetches
    }

    /// Reads about `budget` bytes of these partitions, from the position `from` on. They must be in order, and have one placement.
    pub fn sample(
        &self,
        partitions: impl Iterator<Item = PartitionId>,
        from: u64,
        mut budget: usize,
    ) -> Result<Sample, EngineError> {
        let mut sample = Sample::default();
        for partition in partitions {
            let placement = partition.placement;
            let (first, last) = self.layout.partitions().range(partition.index);
            let (first, end) = (first.0.max(from), u128::from(last.0) + 1);
            let before = share_before(placement, first.into());
            if u128::from(first) >= end || (placement.is_strong() && share_before(placement, end) == before) {
                continue;
            }
            if budget == 0 {
                sample.next = Some(first);
                break;
            }
            let start = first_key(placement, first);
            let is_wanted = |other: Placement| other == placement;
            let (frames, stopped) = self.frames_of(&is_wanted, &start, &self.partition_end(partition), budget)?;
            for (key, frame) in frames {
                budget = budget.saturating_sub(frame.len() + OBJECT_BYTES);
                if let Some(address) = address_of(&key, &self.layout).filter(|address| !address.bucket.is_internal()) {
                    let (keys, bytes) = sample.buckets.entry(address.bucket).or_default();
                    *keys += 1;
                    *bytes += (key.len() + frame.len()) as u64;
                }
            }
            budget = budget.saturating_sub(LOOK_BYTES);
            let stopped = stopped.map(|key| {
                if key.len() < SCOPE_OFFSET {
                    first
                } else {
                    position_of(&key).0
                }
            });
            sample.covered += share_before(placement, stopped.map_or(end, u128::from)).saturating_sub(before);
            if stopped.is_some() {
                sample.next = stopped;
                break;
            }
        }
        Ok(sample)
    }
}
