//! Removes partitions that now belong to other nodes.
//!
//! The clock of a partition is removed first, its objects after that. This node may become an owner again in between. Then objects without
//! a clock do no harm, because they are joined with those of the other owners. But a clock without objects would mean that all of them
//! were deleted.

use std::ops::ControlFlow;

use annulus_causality::Object;
use annulus_mutants::{Mutant, planted};
use annulus_ring::{PartitionId, Placement};
use bytes::Bytes;

use super::catch_up::read_object;
use super::keys::partition_of;
use super::{Replica, expiry};
use crate::engine::{Engine, EngineError, Fetch, Space};
use crate::index::{self, Liveness};

/// What it costs to look for the next partition, compared with reading this many bytes.
const LOOK_BYTES: usize = 1 << 10;

impl<E: Engine> Replica<E> {
    /// Removes the clock of a partition, and all else that is known about it, but not its objects. The next batch then contains a checkpoint
    /// of all partitions, so forget all of them before it.
    pub fn forget(&mut self, partition: PartitionId) {
        let (start, until) = (self.sub_range_start(partition, 0), self.partition_end(partition));
        self.shelf.remove(partition);
        if self.clocks.forget(partition) {
            self.fingerprints.forget(partition);
            self.log_index.forget(partition);
            self.streams.remove(&partition);
            self.known_ranges.forget(partition, &start, &until);
            self.stage_known_ranges(partition);
            self.checkpoint_wanted = true;
            if self.layout.has_branches(partition.placement) {
                self.abandoned.add(partition);
            }
        }
        self.finish_recovery(partition);
    }

    /// Removes objects of unwanted partitions, beginning at `from`. Their clocks must have been [forgotten](Self::forget). Stops after about
    /// `budget` bytes, and returns where the next call has to go on, or `None` at the end of the data. After partitions were forgotten, the
    /// calls must begin again with the empty key.
    pub fn discard(
        &mut self,
        mut from: Bytes,
        wanted: impl Fn(PartitionId) -> bool,
        mut budget: usize,
    ) -> Result<Option<Bytes>, EngineError> {
        self.check()?;
        while budget > 0 {
            let Some(partition) = self.partition_from(&from)? else {
                self.abandoned.retain(wanted);
                self.clear_shelf();
                return Ok(None);
            };
            let until = self.partition_end(partition);
            let neighbours = self.sharing_range_of(partition);
            let unwanted = neighbours.filter(|partition| !wanted(*partition) && self.may_have_objects(*partition));
            let unwanted: Vec<PartitionId> = unwanted.collect();
            if unwanted.is_empty() {
                budget = budget.saturating_sub(LOOK_BYTES);
                from = until;
                continue;
            }
            // Before the partition, there may be new objects of others that are not committed yet.
            let start = self.sub_range_start(partition, 0);
            if from < start && !planted(Mutant::NewWritesDiscarded) {
                from = start;
            }
            let placements: Vec<Placement> = unwanted.iter().map(|partition| partition.placement).collect();
            let stopped;
            (stopped, budget) = self.discard_range(&placements, &from, &until, budget)?;
            if stopped.is_none() {
                unwanted
                    .iter()
                    .for_each(|partition| self.abandoned.note_empty(*partition));
            }
            from = stopped.unwrap_or(until);
        }
        Ok(Some(from))
    }

    /// What [`Replica::discard`] will read that is not in memory: the next objects, and the first one after each partition that it skips.
    pub fn fetch_discard(&self, from: &Bytes, budget: usize) -> Vec<Fetch> {
        let ends = self.clocks.partitions().map(|partition| self.partition_end(partition));
        let ends = ends.filter(|end| end > from).take(budget.div_ceil(LOOK_BYTES));
        let firsts = ends.flat_map(|end| self.engine.fetch_range(Space::Object, &end, None, 1));
        let next = self.engine.fetch_range(Space::Object, from, None, 2 * budget);
        firsts.chain(next).collect()
    }

    /// All partitions whose objects lie in the same range of keys as those of this one, and this one itself.
    fn sharing_range_of(&self, partition: PartitionId) -> impl Iterator<Item = PartitionId> + '_ {
        let declared = partition.placement.declared();
        let branches = self
            .layout
            .branches()
            .filter(move |branch| branch.declared() == declared);
        let id = move |placement| self.layout.partitions().id(placement, partition.index);
        branches.chain([declared]).map(id)
    }

    /// Removes the objects of these placements among about `budget` bytes. Returns where it has stopped before `until`, and what is left of the budget.
    pub(super) fn discard_range(
        &mut self,
        placements: &[Placement],
        from: &Bytes,
        until: &Bytes,
        mut budget: usize,
    ) -> Result<(Option<Bytes>, usize), EngineError> {
        let (frames, stopped) = self.frames_of(&|placement| placements.contains(&placement), from, until, budget)?;
        for (key, frame) in frames {
            budget = budget.saturating_sub(key.len() + frame.len());
            let expires = read_object(&key, frame).ok().and_then(|object| object.first_expiry());
            expiry::stage(&mut self.staged, &key, expires, &Object::default());
            index::stage(&mut self.staged, &key, Liveness::Forever, Liveness::Absent);
            self.stage_record(key, None);
        }
        // Records of other placements may have used it up.
        let left = if stopped.is_some() { 0 } else { budget };
        Ok((stopped, left))
    }

    /// The partition of the first object at or after this key.
    fn partition_from(&self, from: &[u8]) -> Result<Option<PartitionId>, EngineError> {
        let mut first = None;
        self.engine.scan(Space::Object, from, None, &mut |key, _| {
            first = partition_of(key, &self.layout);
            ControlFlow::Break(())
        })?;
        Ok(first)
    }

    pub(super) fn has_objects(&self, partition: PartitionId) -> Result<bool, EngineError> {
        let until = self.partition_end(partition);
        let mut next = Some(self.sub_range_start(partition, 0));
        while let Some(from) = next {
            // There may be none although there are more after them: deletes that are not committed yet, and other placements, leave them out.
            let (frames, stopped) = self.frames(partition, &from, &until, 1)?;
            if !frames.is_empty() {
                return Ok(true);
            }
            next = stopped;
        }
        Ok(false)
    }
}
