//! Ends a change that was cancelled while its new owners were copying.
//!
//! The new owners then delete their copies. These are the last ones if the old owners have lost their disks meanwhile.
//!
//! **The rule.** For each partition that was to move, one side must say that nothing would be lost:
//!
//! - All old owners say that they have lost nothing since the change began, or have caught up with the new owners since.
//! - Or all new owners say that the old ones have everything that they have copied.
//!
//! One side is enough, because a change is often cancelled for the very reason that a node is down.

use std::collections::BTreeSet;

use annulus_sorting::Gather as _;

use super::{RingChange, Stage, Topology};
use crate::member::NodeId;
use crate::position::PartitionId;

impl Topology {
    /// Whether the change was cancelled while its new owners were copying, and has not ended yet.
    pub fn gives_back(&self) -> bool {
        let change = self.change.as_ref();
        change.is_some_and(|change| change.is_cancelled && change.stage == Stage::Copying)
    }

    /// The owners that a partition gets in the change in progress, without lost ones.
    pub fn gaining_owners(&self, partition: PartitionId) -> impl Iterator<Item = NodeId> + '_ {
        let next = self.change.iter();
        let next = next.flat_map(move |change| change.next.preference_list(partition).owners);
        next.copied()
            .filter(move |owner| self.gains(*owner, partition) && !self.is_lost(*owner))
    }

    /// The nodes that the cancellation waits for, if those that are `done` have said that nothing would be lost. See the module.
    pub fn awaited_to_give_back(&self, done: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let is_awaited = |node: &NodeId| !done.contains(node) && !self.is_lost(*node);
        let mut awaited = BTreeSet::new();
        for placement in self.ring.placements() {
            for partition in self.ring.partitions().ids(placement) {
                let old = self.ring.preference_list(partition).owners.iter().copied();
                let mut old = old.filter(is_awaited).peekable();
                let mut new = self.gaining_owners(partition).filter(is_awaited).peekable();
                if old.peek().is_some() && new.peek().is_some() {
                    awaited.extend(old.chain(new));
                }
            }
        }
        awaited
    }

    /// The topology in which the cancellation no longer waits for these lost nodes.
    ///
    /// If old owners are among them, nothing can be given back to these. So another change removes them, and copies from the new owners.
    pub(super) fn give_back_without(&self, change: &RingChange, nodes: &BTreeSet<NodeId>) -> Topology {
        let is_old = |node: &NodeId| self.ring.member(*node).is_some();
        // Old owners that the cancelled change would have removed stay, unless they are named again. The operator may have cancelled it
        // because they are back.
        let earlier = change.lost.iter().filter(|node| !is_old(node));
        let amended = RingChange {
            lost: earlier.chain(nodes).copied().gather(),
            ..change.clone()
        };
        let present = Topology {
            since: self.since_in(&self.ring, change),
            ..self.clone()
        };
        if nodes.iter().any(is_old) {
            present.end(&amended)
        } else {
            present.with_stage(change.stage, &amended)
        }
    }
}
