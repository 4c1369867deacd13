//! Says when the end of a change could delete the last copies of a partition.
//!
//! A node proposes the end only when all members have finished their work. But once a voter has accepted it, a later proposer must propose it
//! again. By then, an owner that stays may have lost its disk.
//!
//! **The rule.** Owners delete their copies of a partition only if the owners that stay report that they have nothing left to copy. One finished owner is not
//! enough. It may miss a later write, and the other owner that stays may then lose its disk.

use std::collections::BTreeSet;

use super::{RingChange, Stage, Topology};
use crate::member::NodeId;
use crate::position::PartitionId;

impl Topology {
    /// Whether a node may be the only one that keeps some writes of a partition, and this is the last stage in which owners that leave can repair them.
    ///
    /// Usually a change ends only when all owners that stay have everything. A change that [gives back](Topology::gives_back) does not wait for that.
    pub fn may_keep_last_copies(&self, node: NodeId, partition: PartitionId) -> bool {
        let is_strong = partition.placement.is_strong();
        let is_last_chance = |change: &RingChange| match change.stage {
            Stage::Copying => change.is_cancelled,
            // The voters of a group move in the next stage.
            Stage::WritingBoth => change.is_cancelled || is_strong,
            Stage::ReadingNew => !is_strong,
            _ => false,
        };
        if !self.change.as_ref().is_some_and(is_last_chance) {
            return false;
        }
        let lasting = self.lasting_owners(partition);
        let holders = self.holders(partition).into_iter();
        let (staying, leaving): (Vec<_>, Vec<_>) = holders.partition(|holder| lasting.contains(holder));
        // A strong bucket's writes are on a majority.
        let may_be_alone = staying.len() == 1 || (self.gives_back() && !is_strong);
        staying.contains(&node) && !leaving.is_empty() && may_be_alone
    }

    /// The owners that `next` must wait for, if the members in `done` have finished their work. Empty unless `next` ends the change.
    ///
    /// Once one owner that stays has finished, the end skips lost and [`absent`](Topology::goes_on_without) owners, and all others if the change
    /// [gives back](Topology::gives_back).
    pub fn awaited_to_end(
        &self,
        next: &Topology,
        done: &BTreeSet<NodeId>,
        absent: &BTreeSet<NodeId>,
    ) -> BTreeSet<NodeId> {
        let is_excused = |owner: &NodeId| self.gives_back() || absent.contains(owner) || self.is_lost(*owner);
        let mut awaited = BTreeSet::new();
        if next.change.is_some() {
            return awaited;
        }
        // Placements that seem unused count too: this node may have missed a declaration.
        for placement in self.ring.placements() {
            for partition in self.ring.partitions().ids(placement) {
                let staying = next.holders(partition);
                let loses_copies = self.holders(partition).iter().any(|holder| !staying.contains(holder));
                if loses_copies {
                    let any_done = staying.iter().any(|owner| done.contains(owner));
                    let is_skipped = |owner: &NodeId| done.contains(owner) || (any_done && is_excused(owner));
                    awaited.extend(staying.into_iter().filter(|owner| !is_skipped(owner)));
                }
            }
        }
        awaited
    }
}
