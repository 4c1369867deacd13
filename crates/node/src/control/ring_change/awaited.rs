//! The members that a change waits for before it can enter its next stage, or end.

use std::collections::BTreeSet;

use annulus_mutants::{Mutant, planted};
use annulus_ring::{NodeId, PartitionId, Stage, Topology};

use crate::catalog::Catalog;
use crate::cluster::Cluster;
use crate::data::store::Store;

/// The members that have not stored this epoch or finished their work in it, and without which the change cannot go on.
pub(super) fn awaited(cluster: &Cluster, catalog: &Catalog, store: &Store) -> BTreeSet<NodeId> {
    let Some(topology) = cluster.topology() else {
        return BTreeSet::new();
    };
    let outdated = to_upgrade(cluster, catalog);
    let is_done = |member: &NodeId| unfinished_at(cluster, store, *member) == Some(0) && !outdated.contains(member);
    let (done, others): (BTreeSet<NodeId>, BTreeSet<NodeId>) = topology.members().into_iter().partition(is_done);
    if topology.gives_back() && planted(Mutant::CopiesNotGivenBack) {
        BTreeSet::new()
    } else if topology.gives_back() && cluster.all_members_give_back() {
        topology.awaited_to_give_back(&done)
    } else {
        &others - cluster.absent()
    }
}

/// The owners without which `next` must not be decided now, because it would delete the last copies. See [`Topology::awaited_to_end`].
pub(super) fn awaited_to_end(cluster: &Cluster, store: &Store, next: &Topology) -> BTreeSet<NodeId> {
    let Some(topology) = cluster.topology().filter(|_| !planted(Mutant::EndedWithoutOwner)) else {
        return BTreeSet::new();
    };
    let mut done = topology.members();
    done.retain(|member| unfinished_at(cluster, store, *member) == Some(0));
    topology.awaited_to_end(next, &done, cluster.absent())
}

/// How many partitions a member must still copy, and how many hints it must deliver. `None` if it cannot be reached, or has stored another epoch.
pub(super) fn unfinished_at(cluster: &Cluster, store: &Store, member: NodeId) -> Option<u64> {
    if member == cluster.me() {
        (cluster.durable_topology().epoch == cluster.epoch()).then(|| store.unfinished(cluster))
    } else {
        // A later epoch may belong to a fork.
        let advertised = cluster
            .advertised_now(member)
            .filter(|said| said.epoch == cluster.epoch());
        advertised.map(|said| said.unfinished)
    }
}

/// The members whose version could let the change end without the last writes of owners that leave. The change waits for their upgrade. That is
/// enough, because a node that restarts compares all its writes with the other owners.
///
/// It returns old owners that must [take over](Topology::takes_over). It also returns old owners that leave, if the bucket moves or the partition
/// keeps no upgraded owner.
pub(crate) fn to_upgrade(cluster: &Cluster, catalog: &Catalog) -> BTreeSet<NodeId> {
    let writes_both = |topology: &&Topology| {
        let change = topology.change();
        change.is_some_and(|change| change.stage == Stage::WritingBoth && !change.is_cancelled)
    };
    let Some(topology) = cluster.topology().filter(writes_both) else {
        return BTreeSet::new();
    };
    let mut outdated = topology.members();
    outdated.retain(|member| cluster.misses_last_writes(*member));
    if outdated.is_empty() {
        return outdated;
    }
    let declared = catalog.placements(cluster).map(|(_, placement)| placement);
    let used: BTreeSet<_> = declared.chain([cluster.usual_placement()]).collect();
    let moves = |placement| topology.ring().regions_of(placement) != topology.final_ring().regions_of(placement);
    let lacks_upgraded_heir = |partition: PartitionId| {
        let is_upgraded = |owner: &NodeId| cluster.sees_to_last_writes(*owner) && !topology.is_lost(*owner);
        used.contains(&partition.placement) && !topology.lasting_owners(partition).iter().any(is_upgraded)
    };
    let is_at_risk = |member: NodeId, partition: PartitionId| {
        let leaving = topology.leaving_owners(partition);
        let takes_over =
            topology.takes_over(member, partition) && leaving.iter().any(|owner| !topology.is_lost(*owner));
        takes_over || (leaving.contains(&member) && (moves(partition.placement) || lacks_upgraded_heir(partition)))
    };
    let must_upgrade = |member: &NodeId| {
        !cluster
            .partitions_where(|partition| is_at_risk(*member, partition))
            .is_empty()
    };
    outdated.iter().copied().filter(must_upgrade).collect()
}
