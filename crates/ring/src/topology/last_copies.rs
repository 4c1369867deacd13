//! Says when the end of a change could delete the last copies of a partition.
//!
//! The end is proposed only when all members have finished their work. But a voter remembers it for good, and any later proposer must take it up.
//! By then, an owner that stays may have lost its disk.
//!
//! **The rule.** Nodes give up their copies of a partition only while one of the owners that stay says that it has finished.

use std::collections::BTreeSet;

use super::Topology;
use crate::member::NodeId;

impl Topology {
    /// The owners that `next` must wait for, if the members in `done` have finished their work. Empty unless `next` ends the change.
    pub fn awaited_to_end(&self, next: &Topology, done: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let mut awaited = BTreeSet::new();
        if next.change.is_some() {
            return awaited;
        }
        // Also those that seem unused: a node may not know the latest declarations.
        for placement in self.ring.placements() {
            for partition in self.ring.partitions().ids(placement) {
                let staying = next.holders(partition);
                let loses_copies = self.holders(partition).iter().any(|holder| !staying.contains(holder));
                if loses_copies && !staying.iter().any(|owner| done.contains(owner)) {
                    awaited.extend(staying);
                }
            }
        }
        awaited
    }
}
