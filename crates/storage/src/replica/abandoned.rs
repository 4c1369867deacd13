//! Remembers which forgotten partitions may still have objects, where these lie among the objects of other placements.
//!
//! Elsewhere, one look at a partition's range shows whether it has objects. Here that would mean reading all objects of the other placements.

use std::collections::BTreeSet;

use annulus_causality::put_varint;
use annulus_ring::{Layout, PartitionId};
use bytes::Bytes;

use super::Replica;
use crate::engine::{Engine, EngineError, Space};
use crate::record::{self, put_partition, read_partition};

const ABANDONED: &[u8] = b"abandoned";

/// Partitions without a clock that may have objects. Only those whose placements [have branches](Layout::has_branches).
#[derive(Debug, Default)]
pub(super) struct Abandoned {
    partitions: BTreeSet<PartitionId>,
    /// Those that [`Replica::discard`] has emptied. Kept only in memory.
    emptied: BTreeSet<PartitionId>,
    /// Whether `partitions` differ from what is stored or staged.
    pub(super) has_changed: bool,
}

impl Abandoned {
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
        self.has_changed |= self.partitions.len() < before;
    }
}

impl<E: Engine> Replica<E> {
    /// False if a partition without a clock is known to have no objects.
    pub(super) fn may_have_objects(&self, partition: PartitionId) -> bool {
        let Abandoned {
            partitions, emptied, ..
        } = &self.abandoned;
        !self.layout.has_branches(partition.placement)
            || (partitions.contains(&partition) && !emptied.contains(&partition))
    }

    /// The abandoned partitions in the `next` layout. Those whose placement gets its first branch are looked for now.
    pub(super) fn abandoned_in(&self, next: &Layout) -> Result<Abandoned, EngineError> {
        let mut wholes = self.abandoned.partitions.clone();
        let numbers: BTreeSet<_> = next.branches().map(|branch| branch.declared()).collect();
        for placement in numbers.into_iter().filter(|number| !self.layout.has_branches(*number)) {
            for partition in self.layout.partitions().ids(placement) {
                if self.clocks.get(partition).is_empty() && self.has_objects(partition)? {
                    wholes.insert(partition);
                }
            }
        }
        Ok(Abandoned {
            has_changed: !wholes.is_empty() || self.abandoned.has_changed,
            partitions: wholes.into_iter().flat_map(|whole| next.parts_of(whole)).collect(),
            emptied: BTreeSet::new(),
        })
    }

    pub(super) fn load_abandoned(&mut self) -> Result<(), EngineError> {
        let decode = |payload| {
            record::decode(Space::Meta, ABANDONED, payload, |reader| {
                let count = reader.count(2, "partitions")?;
                (0..count).map(|_| read_partition(reader)).collect()
            })
        };
        let payload = self.staged.read(&self.engine, Space::Meta, ABANDONED);
        self.abandoned = match payload.and_then(|payload| payload.map(decode).transpose()) {
            Ok(partitions) => Abandoned {
                partitions: partitions.unwrap_or_default(),
                ..Abandoned::default()
            },
            // Any of them may have objects.
            Err(EngineError::Damaged { .. }) => {
                let placements = self.layout.branches().flat_map(|branch| [branch, branch.declared()]);
                Abandoned {
                    partitions: placements
                        .flat_map(|placement| self.layout.partitions().ids(placement))
                        .collect(),
                    has_changed: true,
                    ..Abandoned::default()
                }
            }
            Err(error) => return Err(error),
        };
        Ok(())
    }

    /// Stores the set with the next batch: many partitions are forgotten at once.
    pub(super) fn stage_changed_abandoned(&mut self) {
        if !std::mem::take(&mut self.abandoned.has_changed) {
            return;
        }
        let (key, partitions) = (Bytes::from_static(ABANDONED), &self.abandoned.partitions);
        if partitions.is_empty() {
            return self.staged.delete(Space::Meta, key);
        }
        let frame = record::seal(Space::Meta, ABANDONED, |out| {
            put_varint(out, partitions.len() as u64);
            partitions.iter().for_each(|partition| put_partition(out, *partition));
        });
        self.staged.put(Space::Meta, key, frame);
    }
}
