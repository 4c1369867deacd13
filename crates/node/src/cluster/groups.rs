//! Where the ring puts the groups of strong buckets.

use annulus_ring::{Group, NodeId};

use super::Cluster;
use super::ring::OwnRing;

impl OwnRing {
    /// Whether the cluster has ever had a strong bucket.
    pub(crate) fn has_groups(&self) -> bool {
        self.topology().is_some_and(|topology| !topology.groups().is_empty())
    }

    /// See [`OwnRing::holds`].
    pub(crate) fn holds_group(&self, group: Group) -> bool {
        self.is_holder_of_group(self.me, group)
    }

    pub(crate) fn is_holder_of_group(&self, node: NodeId, group: Group) -> bool {
        self.topology()
            .is_some_and(|topology| topology.is_holder(node, group.partition(topology.ring().partitions())))
    }

    /// The nodes that should vote.
    pub(crate) fn owners_of_group(&self, group: Group) -> &[NodeId] {
        self.topology().map_or(&[], |topology| {
            topology
                .preference_list(group.partition(topology.ring().partitions()))
                .owners
        })
    }

    /// Whether a node was declared lost in the change in progress.
    pub(crate) fn is_lost(&self, node: NodeId) -> bool {
        self.topology().is_some_and(|topology| topology.is_lost(node))
    }
}

pub(crate) fn reaches_most_owners(cluster: &Cluster, group: Group) -> bool {
    let owners = cluster.ring.owners_of_group(group);
    owners.iter().filter(|owner| cluster.is_reachable(**owner)).count() > owners.len() / 2
}
