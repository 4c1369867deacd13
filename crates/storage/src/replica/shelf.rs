//! Keeps the clocks and fingerprints of forgotten partitions in memory, as long as all their objects are there.
//!
//! Deleting the objects can take hours. If the ring gives such a partition back meanwhile, the replica continues like an owner that was away.
//! Without the shelf, recovery would read all objects of all these partitions in one step.

use annulus_causality::CausalContext;
use annulus_ring::PartitionId;

use super::Replica;
use super::keys::partition_of;
use crate::engine::Engine;
use crate::fingerprint::SUB_RANGES;

/// What was known of a partition when it was forgotten.
#[derive(Debug)]
pub(super) struct Shelved {
    clock: CausalContext,
    fingerprints: [u64; SUB_RANGES],
}

impl<E: Engine> Replica<E> {
    /// [`Replica::forget`] for a partition that this node has stored until now, so that its clock is known to match its objects.
    pub fn shelve(&mut self, partition: PartitionId) {
        // The group of a strong partition may be founded again, and the shelf keeps no known ranges.
        let may_return = !partition.placement.is_strong() && self.known_ranges.record(partition).is_none();
        let (clock, fingerprints) = (self.clock(partition).clone(), self.fingerprints(partition));
        self.forget(partition);
        if may_return && !clock.is_empty() {
            self.shelf.insert(partition, Shelved { clock, fingerprints });
        }
    }

    /// Drops all shelved clocks. Partitions that return are then read again.
    pub fn clear_shelf(&mut self) {
        self.shelf = Default::default();
    }

    /// Drops the shelved clocks in which an incarnation of `node` before `below` is open.
    ///
    /// Call this before the owners close those incarnations. If they have lost one of the writes, each side would then take the other's value for deleted.
    pub fn drop_open_from_shelf(&mut self, node: u64, below: u64) {
        let is_closed = |clock: &CausalContext| clock.before(node, below).spans().all(|span| span.is_closed());
        let kept = self.shelf.take_all().filter(|(_, shelved)| is_closed(&shelved.clock));
        self.shelf.extend(kept);
    }

    /// Call this when an object's record changes. The shelved clock and fingerprints then no longer match the objects.
    pub(super) fn drop_from_shelf(&mut self, object_key: &[u8]) {
        if !self.shelf.is_empty()
            && let Some(partition) = partition_of(object_key, &self.layout)
        {
            self.shelf.remove(partition);
        }
    }

    /// Restores the shelved clock and fingerprints. Returns false if there are none.
    pub(super) fn take_from_shelf(&mut self, partition: PartitionId) -> bool {
        let Some(Shelved { clock, fingerprints }) = self.shelf.remove(partition) else {
            return false;
        };
        self.clocks.set(partition, clock);
        self.fingerprints.set(partition, fingerprints);
        self.checkpoint_wanted = true;
        true
    }
}
