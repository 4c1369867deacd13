//! Recognises a later topology that does not descend from this one, because a node has decided a recovery and was lost before it had told anybody.
//!
//! Such a *fork* may have any epoch. But it still has a member that this topology has removed since.

use super::Topology;
use crate::member::NodeId;

impl Topology {
    /// A member of `later` that proves it to be a fork: it has been there since this epoch or longer, although this topology is rid of it.
    ///
    /// `None` if the two share no member. Then each has given up the other, and only their epochs can choose between them.
    pub fn removed_member_of(&self, later: &Topology) -> Option<NodeId> {
        let members = later.members();
        if later.generation() != self.generation() || !later.has_skipped() || members.is_disjoint(&self.members()) {
            return None;
        }
        members.into_iter().find(|&node| {
            let is_removed = self.is_lost(node) || self.member_since(node).is_none();
            is_removed && later.member_since(node).is_some_and(|since| since <= self.epoch)
        })
    }
}
