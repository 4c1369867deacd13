//! Notices that most owners of a partition have begun on empty directories.
//!
//! A refill relies on each acknowledged write being on some other owner. That holds for a minority of empty owners. With a majority, the only copies may be
//! on volumes that were not mounted. So these nodes are not refilled, until their directories are back or an operator accepts the loss.

use std::collections::BTreeSet;

use annulus_ring::{NodeId, PartitionId};

use crate::cluster::Cluster;

/// How an operator ends the wait.
pub(crate) const MOUNT_OR_ACCEPT: &str = "if the earlier directories still exist, for example on volumes that are not mounted, start the nodes on them; \
     otherwise run `annulus ring recover --accept-loss`";

/// The empty owners of a partition if they are a majority of several, or else none.
pub(crate) fn empty_majority(cluster: &Cluster, partition: PartitionId) -> Vec<NodeId> {
    let Some(topology) = cluster.topology() else {
        return Vec::new();
    };
    let owners = topology.preference_list(partition).owners;
    let mut empty = owners.to_vec();
    empty.retain(|owner| is_empty(cluster, *owner));
    if empty.len() < 2 || 2 * empty.len() <= owners.len() {
        empty.clear();
    }
    empty
}

/// The nodes in any [`empty_majority`].
pub(crate) fn empty_majorities(cluster: &Cluster) -> BTreeSet<NodeId> {
    let members = cluster.ring.members().into_iter();
    if members.filter(|member| is_empty(cluster, *member)).count() < 2 {
        return BTreeSet::new();
    }
    let partitions = cluster.ring.partitions_where(|_| true).into_iter();
    partitions
        .flat_map(|partition| empty_majority(cluster, partition))
        .collect()
}

/// Names the nodes that wait for an operator. `None` if there are none.
pub(crate) fn why_not_refilled(cluster: &Cluster) -> Option<String> {
    let empty = empty_majorities(cluster);
    (!empty.is_empty()).then(|| {
        let names = cluster.names_of(&empty);
        format!("{names} have started on empty directories, so some keys have lost most of their copies")
    })
}

/// A node that is down counts as what it said last.
fn is_empty(cluster: &Cluster, node: NodeId) -> bool {
    let said = cluster.membership().advertised_by(node);
    said.is_some_and(|said| said.is_empty) && !cluster.ring.is_lost(node)
}
