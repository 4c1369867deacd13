//! Recognises two topologies of which neither may replace the other.
//!
//! A recovery needs no majority, so the history of a ring can *fork*. That usually does no harm: the other branch is known only to nodes that the
//! recovery gives up. But the epochs do not show which branch the operator has chosen last.
//!
//! **The rule.** A later topology may replace one of another branch only if it keeps no member that the other branch has removed, and knows every
//! change in which that branch has moved data. Then only writes of nodes that were declared lost can be left behind.

use super::skipping::follows_recovery;
use super::{MAX_PAST, RingChange, Stage, Topology};
use crate::member::NodeId;

impl Topology {
    /// Whether the later one of the two topologies would undo what the earlier one has done. [Generations](Topology::generation) have their own rule.
    pub fn conflicts_with(&self, other: &Topology) -> bool {
        let (earlier, later) = if self.epoch < other.epoch {
            (self, other)
        } else {
            (other, self)
        };
        let may_have_forked =
            earlier.epoch < later.epoch && earlier.generation() == later.generation() && follows_recovery(later.epoch);
        may_have_forked && (later.keeps_member_removed_by(earlier) || later.misses_change_of(earlier))
    }

    fn keeps_member_removed_by(&self, earlier: &Topology) -> bool {
        let was_removed = |node: NodeId| {
            let since = self.member_since(node).filter(|since| *since <= earlier.epoch);
            since.is_some() && (earlier.is_lost(node) || earlier.member_since(node) != since)
        };
        self.members().into_iter().any(was_removed)
    }

    /// A missed change does harm if it has moved data, or if no node is in both rings, so that each side is a cluster of its own.
    fn misses_change_of(&self, earlier: &Topology) -> bool {
        let are_apart = self.members().is_disjoint(&earlier.members());
        let is_missed = |id, has_moved_data: bool| (has_moved_data || are_apart) && !self.may_know_change(id);
        let mut settled = earlier.past.iter().filter(|change| !change.is_cancelled);
        // From this stage on, the new owners may have the only copies of writes.
        let has_moved_data = |change: &RingChange| change.stage >= Stage::WritingBoth && change.moves.copies > 0;
        settled.any(|change| is_missed(change.id, change.moves.copies > 0))
            || (earlier.change.as_ref()).is_some_and(|change| is_missed(change.id, has_moved_data(change)))
    }

    fn may_know_change(&self, id: u64) -> bool {
        let may_have_forgotten = self.past.len() == MAX_PAST && id < self.past[0].id;
        may_have_forgotten || self.knows_change(id)
    }
}
