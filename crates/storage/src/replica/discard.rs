//! Removes partitions that now belong to other nodes.
//!
//! The clock of a partition is removed first, its objects after that. This node may become an owner again in between. Then objects without
//! a clock do no harm, because they are joined with those of the other owners. But a clock without objects would mean that all of them
//! were deleted.

use std::ops::ControlFlow;

use annulus_causality::Object;
use annulus_mutants::{Mutant, planted};
use annulus_ring::{Layout, PartitionId, Placement};
use bytes::Bytes;

use super::keys::{partition_end, partition_of, range_of};
use super::reading::read_object;
use super::shelf::Shelved;
use super::{Replica, expiry};
use crate::engine::{Engine, EngineError, Fetch, Space};
use crate::index::{self, Liveness};

/// What it costs to look for the next partition, compared with reading this many bytes.
const LOOK_BYTES: usize = 1 << 10;

impl<E: Engine> Replica<E> {
    /// Removes the clock of a partition, and all else that is known about it, but not its objects. The next batch then contains a checkpoint
    /// of all partitions, so forget all of them before it.
    pub fn forget(&mut self, partition: PartitionId) {
        let (start, until) = range_of(&self.layout, partition);
        self.shelf.take(partition);
        if self.clocks.forget(partition) {
            self.fingerprints.forget(partition);
            self.log.forget(partition);
            self.streams.remove(&partition);
            self.known_ranges.forget(partition, &start, &until);
            self.known_ranges.stage(&mut self.disk, partition);
            if self.layout.has_branches(partition.placement) {
                self.abandoned.add(partition);
            }
        }
        self.finish_recovery(partition);
    }

    /// [`Replica::forget`] for a partition that this node has stored until now, so that its clock is known to match its objects.
    pub fn shelve(&mut self, partition: PartitionId) {
        // The group of a strong partition may be founded again, and the shelf keeps no known ranges.
        let may_return = !partition.placement.is_strong() && !self.known_ranges.has_any(partition);
        let (clock, fingerprints) = (self.clock(partition).clone(), self.fingerprints(partition));
        self.forget(partition);
        if may_return && !clock.is_empty() {
            self.shelf.put(partition, Shelved { clock, fingerprints });
        }
    }
}

/// Removes objects of unwanted partitions, beginning at `from`. Their clocks must have been [forgotten](Replica::forget). Stops after about
/// `budget` bytes, and returns where the next call has to go on, or `None` at the end of the data. After partitions were forgotten, the
/// calls must begin again with the empty key.
pub fn step(
    replica: &mut Replica<impl Engine>,
    mut from: Bytes,
    wanted: impl Fn(PartitionId) -> bool,
    mut budget: usize,
) -> Result<Option<Bytes>, EngineError> {
    replica.disk.check()?;
    while budget > 0 {
        let Some(partition) = partition_from(replica, &from)? else {
            replica.abandoned.retain(wanted);
            replica.shelf.clear();
            return Ok(None);
        };
        let (start, until) = range_of(&replica.layout, partition);
        let neighbours = sharing_range_of(&replica.layout, partition);
        let unwanted = neighbours
            .filter(|partition| !wanted(*partition) && replica.abandoned.may_have_objects(&replica.layout, *partition));
        let unwanted: Vec<PartitionId> = unwanted.collect();
        if unwanted.is_empty() {
            budget = budget.saturating_sub(LOOK_BYTES);
            from = until;
            continue;
        }
        // Before the partition, there may be new objects of others that are not committed yet.
        if from < start && !planted(Mutant::NewWritesDiscarded) {
            from = start;
        }
        let placements: Vec<Placement> = unwanted.iter().map(|partition| partition.placement).collect();
        let stopped;
        (stopped, budget) = discard_range(replica, &placements, &from, &until, budget)?;
        if stopped.is_none() {
            unwanted
                .iter()
                .for_each(|partition| replica.abandoned.note_empty(*partition));
        }
        from = stopped.unwrap_or(until);
    }
    Ok(Some(from))
}

/// What [`step`] will read that is not in memory: the next objects, and the first one after each partition that it skips.
pub fn fetch(replica: &Replica<impl Engine>, from: &Bytes, budget: usize) -> Vec<Fetch> {
    let end_of = |partition| partition_end(&replica.layout, partition);
    let ends = replica.clocks.partitions().map(end_of);
    let ends = ends.filter(|end| end > from).take(budget.div_ceil(LOOK_BYTES));
    let firsts = ends.flat_map(|end| replica.disk.fetch_objects(&end, None, 1));
    let next = replica.disk.fetch_objects(from, None, 2 * budget);
    firsts.chain(next).collect()
}

/// All partitions whose objects lie in the same range of keys as those of this one, and this one itself.
fn sharing_range_of(layout: &Layout, partition: PartitionId) -> impl Iterator<Item = PartitionId> {
    let declared = partition.placement.declared();
    let branches = layout.branches().filter(move |branch| branch.declared() == declared);
    let id = move |placement| layout.partitions().id(placement, partition.index);
    branches.chain([declared]).map(id)
}

/// Removes the objects of these placements among about `budget` bytes. Returns where it has stopped before `until`, and what is left of the budget.
fn discard_range(
    replica: &mut Replica<impl Engine>,
    placements: &[Placement],
    from: &Bytes,
    until: &Bytes,
    mut budget: usize,
) -> Result<(Option<Bytes>, usize), EngineError> {
    let (frames, stopped) = replica.frames_of(&|placement| placements.contains(&placement), from, until, budget)?;
    for (key, frame) in frames {
        budget = budget.saturating_sub(key.len() + frame.len());
        let expires = read_object(&key, frame).ok().and_then(|object| object.first_expiry());
        expiry::stage(&mut replica.disk, &key, expires, &Object::default());
        index::stage(&mut replica.disk, &key, Liveness::Forever, Liveness::Absent);
        replica.stage_record(key, None);
    }
    // Records of other placements may have used it up.
    let left = if stopped.is_some() { 0 } else { budget };
    Ok((stopped, left))
}

/// The partition of the first object at or after this key.
fn partition_from(replica: &Replica<impl Engine>, from: &[u8]) -> Result<Option<PartitionId>, EngineError> {
    let mut first = None;
    replica.engine().scan(Space::Object, from, None, &mut |key, _| {
        first = partition_of(key, &replica.layout);
        ControlFlow::Break(())
    })?;
    Ok(first)
}

pub(super) fn has_objects(replica: &Replica<impl Engine>, partition: PartitionId) -> Result<bool, EngineError> {
    let (start, until) = range_of(&replica.layout, partition);
    let may_have_some = replica.abandoned.may_have_objects(&replica.layout, partition);
    let mut next = may_have_some.then_some(start);
    while let Some(from) = next {
        // There may be none although there are more after them: deletes that are not committed yet, and other placements, leave them out.
        let (frames, stopped) = replica.frames(partition, &from, &until, 1)?;
        if !frames.is_empty() {
            return Ok(true);
        }
        next = stopped;
    }
    Ok(false)
}

/// Removes a partition with all its objects, at once.
pub fn erase(replica: &mut Replica<impl Engine>, partition: PartitionId) -> Result<(), EngineError> {
    replica.forget(partition);
    let (from, until) = range_of(&replica.layout, partition);
    discard_range(replica, &[partition.placement], &from, &until, usize::MAX).map(drop)
}
