//! Notices that most owners of a partition, or most voters, have started on empty directories.
//!
//! A refill relies on each acknowledged write being on some other owner, and a new generation on each decision being on some member. If a majority is empty,
//! the only copies may be on volumes that are not mounted. So both wait, until these directories are back or an operator accepts the loss.
//!
//! An outdated directory beside an empty one counts too: it may be left over from an earlier start without the volume. Outdated ones alone are a restore.

use std::collections::BTreeSet;

use annulus_membership::Directory;
use annulus_ring::{NodeId, PartitionId};

use crate::cluster::Cluster;

/// How an operator ends the wait.
pub(crate) const MOUNT_OR_ACCEPT: &str = "if the earlier directories still exist, for example on volumes that are not mounted, start the nodes on them; \
     otherwise run `annulus ring recover --accept-loss`";

/// Whether a partition must not be refilled.
pub(crate) fn has_empty_majority(cluster: &Cluster, partition: PartitionId) -> bool {
    !majority_of_owners(cluster, partition).is_empty()
}

/// The nodes that are part of such a majority, of the voters or of any partition's owners.
pub(crate) fn empty_majorities(cluster: &Cluster) -> BTreeSet<NodeId> {
    if !cluster
        .ring
        .members()
        .into_iter()
        .any(|member| directory_of(cluster, member) == Directory::Empty)
    {
        return BTreeSet::new();
    }
    let partitions = cluster.ring.partitions_where(|_| true).into_iter();
    let owners = partitions.flat_map(|partition| majority_of_owners(cluster, partition));
    owners.chain(majority_among(cluster, cluster.ring.voters())).collect()
}

/// Names the nodes that wait for an operator. `None` if there are none.
pub(crate) fn why_not_refilled(cluster: &Cluster) -> Option<String> {
    let nodes = empty_majorities(cluster);
    (!nodes.is_empty()).then(|| {
        let names = cluster.names_of(&nodes);
        format!("{names} have started on empty or outdated directories, so some keys or decisions have lost most of their copies")
    })
}

/// A node that is down counts as what it said last.
pub(crate) fn directory_of(cluster: &Cluster, node: NodeId) -> Directory {
    let said = cluster.membership().advertised_by(node);
    said.filter(|_| !cluster.ring.is_lost(node))
        .unwrap_or_default()
        .directory
}

fn majority_of_owners(cluster: &Cluster, partition: PartitionId) -> Vec<NodeId> {
    let owners = cluster
        .topology()
        .map(|topology| topology.preference_list(partition).owners);
    majority_among(cluster, owners.unwrap_or_default())
}

/// Those that await a refill, if they are several, are a majority, and include an empty one. Otherwise none.
fn majority_among(cluster: &Cluster, nodes: &[NodeId]) -> Vec<NodeId> {
    let mut waiting = nodes.to_vec();
    waiting.retain(|node| directory_of(cluster, *node) != Directory::Filled);
    let has_empty = waiting
        .iter()
        .any(|node| directory_of(cluster, *node) == Directory::Empty);
    if !has_empty || waiting.len() < 2 || 2 * waiting.len() <= nodes.len() {
        waiting.clear();
    }
    waiting
}
