//! Says which owners must check their records before a change ends, and the other owners delete their copies.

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
}
