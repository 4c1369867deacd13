//! Which partitions are recovering: they may have lost data, and serve nothing until they have caught up with all other owners.

use std::collections::BTreeSet;

use annulus_causality::put_u8;
use annulus_mutants::{Mutant, planted};
use annulus_ring::{Layout, PartitionId};

use crate::disk::Disk;
use crate::engine::{Engine, EngineError, Space};
use crate::record;

const RECOVERING: &[u8] = b"doubts";

#[derive(Debug, Default)]
pub(super) struct Recovering {
    /// If true, all partitions are recovering except `exceptions`. If false, only `exceptions` are.
    all: bool,
    exceptions: BTreeSet<PartitionId>,
    /// Whether this differs from what is stored or staged.
    has_changed: bool,
}

impl Recovering {
    pub(super) fn load(disk: &Disk<impl Engine>) -> Result<Recovering, EngineError> {
        let decode = |payload| {
            record::decode(Space::Meta, RECOVERING, payload, |reader| {
                Ok((reader.u8("recovering")? != 0, record::read_partitions(reader)?))
            })
        };
        let stored = disk.read(Space::Meta, RECOVERING);
        let (all, exceptions) = match stored.and_then(|payload| payload.map(decode).transpose()) {
            // Any partition may be recovering.
            Err(EngineError::Damaged { .. }) => (true, BTreeSet::new()),
            stored => stored?.unwrap_or_default(),
        };
        Ok(Recovering {
            all,
            exceptions,
            has_changed: false,
        })
    }

    pub(super) fn contains(&self, partition: PartitionId) -> bool {
        self.all != self.exceptions.contains(&partition)
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.all && self.exceptions.is_empty()
    }

    /// Returns whether this changed anything.
    pub(super) fn set(&mut self, partition: PartitionId, is_recovering: bool) -> bool {
        let is_new = if self.all == is_recovering {
            self.exceptions.remove(&partition)
        } else {
            self.exceptions.insert(partition)
        };
        self.has_changed |= is_new;
        is_new
    }

    pub(super) fn set_all(&mut self, are_recovering: bool) {
        (self.all, self.exceptions, self.has_changed) = (are_recovering, BTreeSet::new(), true);
    }

    /// The parts of divided partitions are recovering if the whole was.
    pub(super) fn divide(&mut self, layout: &Layout) {
        let wholes = std::mem::take(&mut self.exceptions).into_iter();
        self.exceptions = wholes.flat_map(|whole| layout.parts_of(whole)).collect();
        self.has_changed = true;
        if planted(Mutant::SplitEndsRecovery) {
            self.set_all(false);
        }
    }

    pub(super) fn has_changed(&self) -> bool {
        self.has_changed
    }

    /// Call this once for each batch. The set can be large, and many partitions may start or end to recover at once.
    pub(super) fn stage_if_changed(&mut self, disk: &mut Disk<impl Engine>) {
        if std::mem::take(&mut self.has_changed) {
            disk.store(RECOVERING, |out| {
                put_u8(out, u8::from(self.all));
                record::put_partitions(out, &self.exceptions);
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use annulus_ring::{Partitions, Placement};

    use super::*;

    #[test]
    fn a_partition_recovers_until_it_is_finished() {
        let (one, other) = (
            Partitions::default().id(Placement::anywhere(3), 1),
            Partitions::default().id(Placement::anywhere(3), 2),
        );
        let mut recovering = Recovering::default();
        assert!(recovering.set(one, true));
        assert!(!recovering.set(one, true));
        assert!(recovering.contains(one) && !recovering.contains(other));
        recovering.all = true;
        recovering.exceptions.clear();
        assert!(recovering.set(one, false) && !recovering.set(one, false));
        assert!(!recovering.contains(one) && recovering.contains(other));
    }
}
