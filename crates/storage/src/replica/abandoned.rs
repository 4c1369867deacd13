//! Remembers which forgotten partitions may still have objects, where these lie among the objects of other placements.
//!
//! Elsewhere, one look at a partition's range shows whether it has objects. Here that would mean reading all objects of the other placements.

use std::collections::BTreeSet;

use annulus_ring::{Layout, PartitionId};

use super::{Replica, discard};
use crate::disk::Disk;
use crate::engine::{Engine, EngineError};
use crate::record;

const ABANDONED: &[u8] = b"abandoned";

/// Partitions without a clock that may have objects. Only those whose placements [have branches](Layout::has_branches).
#[derive(Debug, Default)]
pub(super) struct Abandoned {
    partitions: BTreeSet<PartitionId>,
    /// Those that [`discard::step`] has emptied. Kept only in memory.
    emptied: BTreeSet<PartitionId>,
    /// Whether `partitions` differ from what is stored or staged.
    has_changed: bool,
}

impl Abandoned {
    pub(super) fn load(disk: &Disk<impl Engine>, layout: &Layout) -> Result<Abandoned, EngineError> {
        let mut abandoned = Abandoned::default();
        match disk.load(ABANDONED, record::read_partitions) {
            // Any of them may have objects.
            Err(EngineError::Damaged { .. }) => {
                let placements = layout.branches().flat_map(|branch| [branch, branch.declared()]);
                abandoned.partitions = placements
                    .flat_map(|placement| layout.partitions().ids(placement))
                    .collect();
                abandoned.has_changed = true;
            }
            partitions => abandoned.partitions = partitions?.unwrap_or_default(),
        }
        Ok(abandoned)
    }

    pub(super) fn has_changed(&self) -> bool {
        self.has_changed
    }

    /// Call this once for each batch: many partitions are forgotten at once.
    pub(super) fn stage_if_changed(&mut self, disk: &mut Disk<impl Engine>) {
        if std::mem::take(&mut self.has_changed) {
            disk.store_partitions(ABANDONED, &self.partitions);
        }
    }

    /// False if a partition without a clock is known to have no objects.
    pub(super) fn may_have_objects(&self, layout: &Layout, partition: PartitionId) -> bool {
        !layout.has_branches(partition.placement)
            || (self.partitions.contains(&partition) && !self.emptied.contains(&partition))
    }

    pub(super) fn add(&mut self, partition: PartitionId) {
        self.has_changed |= self.partitions.insert(partition);
        self.emptied.remove(&partition);
    }

    pub(super) fn note_empty(&mut self, partition: PartitionId) {
        self.emptied.extend(self.partitions.get(&partition));
    }

    pub(super) fn retain(&mut self, stays: impl Fn(PartitionId) -> bool) {
        let before = self.partitions.len();
        self.partitions.retain(|partition| stays(*partition));
        self.emptied.retain(|partition| stays(*partition));
        debug_assert!(self.emptied.is_subset(&self.partitions), "only these are emptied");
        self.has_changed |= self.partitions.len() < before;
    }
}

/// The abandoned partitions in the `next` layout. Those whose placement gets its first branch are looked for now.
pub(super) fn abandoned_in(replica: &Replica<impl Engine>, next: &Layout) -> Result<Abandoned, EngineError> {
    let mut wholes = replica.abandoned.partitions.clone();
    let numbers: BTreeSet<_> = next.branches().map(|branch| branch.declared()).collect();
    for placement in numbers
        .into_iter()
        .filter(|number| !replica.layout.has_branches(*number))
    {
        for partition in replica.layout.partitions().ids(placement) {
            if replica.clocks.get(partition).is_empty() && discard::has_objects(replica, partition)? {
                wholes.insert(partition);
            }
        }
    }
    Ok(Abandoned {
        has_changed: !wholes.is_empty() || replica.abandoned.has_changed,
        partitions: wholes.into_iter().flat_map(|whole| next.parts_of(whole)).collect(),
        emptied: BTreeSet::new(),
    })
}
