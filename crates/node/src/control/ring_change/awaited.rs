//! The members that a change waits for before it can enter its next stage, or end.

use std::collections::BTreeSet;

use annulus_mutants::{Mutant, planted};
use annulus_ring::NodeId;

use crate::cluster::Cluster;
use crate::data::store::Store;

/// The members that have not stored this epoch or finished their work in it, and without which the change cannot go on.
pub(super) fn awaited(cluster: &Cluster, store: &Store) -> BTreeSet<NodeId> {
    let Some(topology) = cluster.topology() else {
        return BTreeSet::new();
    };
    let is_done = |member: &NodeId| unfinished_at(cluster, store, *member) == Some(0);
    let (done, others): (BTreeSet<NodeId>, BTreeSet<NodeId>) = topology.members().into_iter().partition(is_done);
    if topology.gives_back() && planted(Mutant::CopiesNotGivenBack) {
        BTreeSet::new()
    } else if topology.gives_back() {
        topology.awaited_to_give_back(&done)
    } else {
        &others - cluster.silence.absent()
    }
}

/// How many partitions a member must still copy, and how many hints it must deliver. `None` if it cannot be reached, or has stored another epoch.
pub(super) fn unfinished_at(cluster: &Cluster, store: &Store, member: NodeId) -> Option<u64> {
    let said = cluster
        .advertised(member)
        .filter(|said| said.epoch == cluster.epoch())?;
    Some(if member == cluster.me() {
        store.unfinished(cluster)
    } else {
        said.unfinished
    })
}
