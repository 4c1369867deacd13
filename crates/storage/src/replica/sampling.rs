//! Counts the keys and bytes of each bucket in a few ranges of positions. Positions are hashes, so these ranges stand for all others.

use std::collections::{BTreeMap, BTreeSet};

use annulus_ring::{Bucket, PartitionId, Placement};
use bytes::Bytes;

use super::keys::{address_of, first_key, partition_end, range_of};
use super::reading::OBJECT_BYTES;
use super::{Replica, SCOPE_OFFSET, position_of};
use crate::engine::{Engine, EngineError, Fetch};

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

/// Says what [`read`] will read.
pub fn fetch(
    replica: &Replica<impl Engine>,
    partitions: impl Iterator<Item = PartitionId>,
    from: u64,
    budget: usize,
) -> Vec<Fetch> {
    // Twice as much, because engines also count the headers of records.
    let (mut fetches, mut left) = (Vec::new(), 2 * budget);
    for partition in partitions {
        let (first, _) = replica.layout.partitions().range(partition.index);
        let start = first_key(partition.placement, first.0.max(from));
        let end = partition_end(&replica.layout, partition);
        let more = replica.disk.fetch_objects(&start, Some(&end), left);
        left = left.saturating_sub(LOOK_BYTES + more.iter().map(Fetch::bytes).sum::<usize>());
        fetches.extend(more);
        if left == 0 {
            break;
        }
    }
    fetches
}

/// Reads about `budget` bytes of these partitions, from the position `from` on. They must be in order, and have one placement.
pub fn read(
    replica: &Replica<impl Engine>,
    partitions: impl Iterator<Item = PartitionId>,
    from: u64,
    mut budget: usize,
) -> Result<Sample, EngineError> {
    let mut sample = Sample::default();
    for partition in partitions {
        let placement = partition.placement;
        let (first, last) = replica.layout.partitions().range(partition.index);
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
        let (frames, stopped) =
            replica.frames_of(&is_wanted, &start, &partition_end(&replica.layout, partition), budget)?;
        for (key, frame) in frames {
            budget = budget.saturating_sub(frame.len() + OBJECT_BYTES);
            if let Some(address) = address_of(&key, &replica.layout).filter(|address| !address.bucket.is_internal()) {
                let (keys, bytes) = sample.buckets.entry(address.bucket).or_default();
                *keys += 1;
                *bytes += (key.len() + frame.len()) as u64;
            }
        }
        budget = budget.saturating_sub(LOOK_BYTES);
        let position = |key: Bytes| (key.len() >= SCOPE_OFFSET).then(|| position_of(&key).0);
        let stopped = stopped.map(|key| position(key).unwrap_or(first));
        sample.covered += share_before(placement, stopped.map_or(end, u128::from)).saturating_sub(before);
        if stopped.is_some() {
            sample.next = stopped;
            break;
        }
    }
    debug_assert!(sample.covered <= Sample::WHOLE, "no range is counted twice");
    Ok(sample)
}

/// Estimates how many bytes these buckets have in a partition, from a sample of about `budget` bytes. `None` without any `partitions`.
pub fn bytes_in_partition(
    replica: &Replica<impl Engine>,
    partitions: impl Iterator<Item = PartitionId>,
    buckets: &BTreeSet<Bucket>,
    mut budget: usize,
) -> Result<Option<u64>, EngineError> {
    let (mut found, mut covered) = (0, 0.0);
    for partition in partitions {
        let (from, until) = range_of(&replica.layout, partition);
        let (frames, stopped) = replica.frames_of(&|_| true, &from, &until, budget)?;
        for (key, frame) in frames {
            budget = budget.saturating_sub(key.len() + frame.len());
            if address_of(&key, &replica.layout).is_some_and(|address| buckets.contains(&address.bucket)) {
                found += key.len() + frame.len();
            }
        }
        let (first, last) = replica.layout.partitions().range(partition.index);
        let reached = stopped.as_ref().map_or(last, |key| position_of(key));
        covered += ((reached.0 - first.0) as f64 + 1.0) / ((last.0 - first.0) as f64 + 1.0);
        budget = budget.saturating_sub(2 * LOOK_BYTES);
        if stopped.is_some() || budget == 0 {
            break;
        }
    }
    Ok((covered > 0.0).then(|| (found as f64 / covered) as u64))
}
