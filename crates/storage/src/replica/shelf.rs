//! Keeps the clocks and fingerprints of forgotten partitions in memory, as long as all their objects are there.
//!
//! Deleting the objects can take hours. If the ring gives such a partition back meanwhile, the replica continues like an owner that was away.
//! Without the shelf, recovery would read all objects of all these partitions in one step.

use annulus_causality::CausalContext;
use annulus_ring::{Layout, PartitionId, PartitionMap};

use super::keys::partition_of;
use crate::fingerprint::SUB_RANGES;

/// What was known of a partition when it was forgotten.
#[derive(Debug)]
pub(super) struct Shelved {
    pub(super) clock: CausalContext,
    pub(super) fingerprints: [u64; SUB_RANGES],
}

/// The partitions that were [shelved](crate::Replica::shelve).
#[derive(Debug, Default)]
pub struct Shelf(PartitionMap<Shelved>);

impl Shelf {
    pub(super) fn put(&mut self, partition: PartitionId, shelved: Shelved) {
        debug_assert!(!partition.placement.is_strong(), "its group may be founded again");
        self.0.insert(partition, shelved);
    }

    pub(super) fn take(&mut self, partition: PartitionId) -> Option<Shelved> {
        self.0.remove(partition)
    }

    /// Drops all shelved clocks. Partitions that return are then read again.
    pub fn clear(&mut self) {
        self.0 = Default::default();
    }

    /// Drops the shelved clocks in which an incarnation of `node` before `below` is open.
    ///
    /// Call this before the owners close those incarnations. If they have lost one of the writes, each side would then take the other's value for deleted.
    pub fn drop_open(&mut self, node: u64, below: u64) {
        let is_closed = |clock: &CausalContext| clock.before(node, below).spans().all(|span| span.is_closed());
        let kept = self.0.take_all().filter(|(_, shelved)| is_closed(&shelved.clock));
        self.0.extend(kept);
    }

    /// Call this when an object's record changes. The shelved clock and fingerprints then no longer match the objects.
    #[inline]
    pub(super) fn on_changed(&mut self, layout: &Layout, object_key: &[u8]) {
        if !self.0.is_empty()
            && let Some(partition) = partition_of(object_key, layout)
        {
            self.0.remove(partition);
        }
    }
}
