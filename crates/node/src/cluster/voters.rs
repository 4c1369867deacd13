//! Who decides changes of the metadata at this moment, by what the nodes advertise.

use annulus_membership::{Advertised, Edition, Role};
use annulus_ring::NodeId;

use crate::cluster::Cluster;
use crate::cluster::empty::{MOUNT_OR_ACCEPT, empty_majorities, why_not_refilled};

impl Cluster {
    /// The edition of this node's metadata. It may not be durable yet.
    pub(crate) fn edition(&self) -> Edition {
        self.generations.lineage().edition()
    }

    /// What a node has advertised last. `None` if it cannot be reached.
    pub(crate) fn advertised(&self, node: NodeId) -> Option<Advertised> {
        self.membership.advertised_by(node).filter(|_| self.is_reachable(node))
    }

    /// Whether a node can be reached, and has said that this edition is on its disk.
    pub(crate) fn has_stored(&self, node: NodeId, edition: Edition) -> bool {
        let stored = self.advertised(node).map(|said| said.edition);
        stored.is_some_and(|stored| stored.generation == edition.generation && stored.index >= edition.index)
    }

    /// The member that says that it leads in the latest term, and that term. This node may be it.
    pub(crate) fn leader(&self) -> Option<(NodeId, u64)> {
        let claim = |node| match self.advertised(node)? {
            Advertised {
                role: Role::Leader(term),
                edition,
                ..
            } if edition.generation == self.edition().generation => Some((node, term)),
            _ => None,
        };
        let members = self.ring.members();
        members.into_iter().filter_map(claim).max_by_key(|(_, term)| *term)
    }

    /// Whether this node has all decisions that the leader had at its last heartbeat.
    pub(crate) fn is_current(&self) -> bool {
        let said = self.leader().and_then(|(leader, _)| self.advertised(leader));
        said.is_some_and(|said| self.generations.lineage().includes(said.edition))
    }

    /// Whether there is a leader, or will be one without an operator's help. If all members run and most have their data, they can begin a new generation.
    pub(crate) fn may_decide(&self) -> bool {
        self.count_able_voters() > self.ring.voters().len() / 2
            || self.leader().is_some()
            || (self.members_if_all_reachable().is_some() && empty_majorities(self).is_empty())
    }

    fn count_able_voters(&self) -> usize {
        let able = self.ring.voters().iter().filter_map(|voter| self.advertised(*voter));
        able.filter(|said| said.role != Role::Learner).count()
    }

    /// Why nothing can be decided now, and what to do.
    pub(crate) fn why_undecided(&self) -> String {
        if self.may_decide() {
            return "the voters have no leader that this node reaches; try again, and check the network if this lasts"
                .to_owned();
        }
        let mut absent = self.ring.members();
        absent.retain(|member| !self.is_reachable(*member));
        if let Some(why) = why_not_refilled(self).filter(|_| absent.is_empty()) {
            return format!("{why}; {MOUNT_OR_ACCEPT}");
        }
        let need = if self.generations.lineage().is_imported() {
            "after the upgrade, all nodes must have run together once".to_owned()
        } else {
            format!(
                "a majority of the {} voters must agree, and this node reaches only {} that can vote",
                self.ring.voters().len(),
                self.count_able_voters()
            )
        };
        format!(
            "{need}; start {}, or repair the network; only if their machines are lost for good, use `annulus ring recover`",
            self.names_of(&absent)
        )
    }
}
