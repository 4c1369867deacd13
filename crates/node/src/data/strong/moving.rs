//! Groups follow the ring.
//!
//! **The rule.** The voters are the owners that the ring names for reads. The other holders are learners. So the voters move when reads move, and move back if the change is
//! cancelled then. Such a stage ends only once each holder has durably applied the configuration of its epoch.

use annulus_consensus::log::Wanted;
use annulus_mutants::{Mutant, planted};
use annulus_ring::{Group, NodeId, Stage};

use super::Groups;
use crate::cluster::Cluster;
use crate::cluster::disk_space::Stores;
use crate::data::store::Store;

/// Where the ring wants a group to be.
pub(super) fn wanted(cluster: &Cluster, group: Group) -> Wanted {
    let Some(topology) = cluster.topology() else {
        return Wanted::default();
    };
    let partition = group.partition(topology.ring().partitions());
    let owners = topology.preference_list(partition).owners;
    let moves_voters = topology
        .change()
        .is_some_and(|change| change.stage == Stage::ReadingNew || change.is_cancelled);
    let others = topology.other_ring().filter(|_| moves_voters);
    let others = others.map_or(owners, |ring| ring.preference_list(partition).owners);
    let is_moved = others.len() != owners.len() || others.iter().any(|other| !owners.contains(other));
    Wanted {
        epoch: topology.epoch(),
        voters: owners.iter().map(|owner| owner.0).collect(),
        holders: topology.holders(partition).into_iter().map(|holder| holder.0).collect(),
        // Without any owner, the group stays where it is, or ends with the change.
        needs_epoch: is_moved && owners.iter().any(|owner| !topology.is_lost(*owner)),
    }
}

impl Groups {
    /// How many groups the change of the ring must wait for at this node.
    ///
    /// A closed group cannot move. It holds up only a node that would delete its log, which may be the last one. A full node
    /// does not get the configuration, which follows entries with values. If the other voters are a majority, they show that the group has moved.
    pub(super) fn unmoved(&self, cluster: &Cluster, store: &Store) -> u64 {
        if !cluster.ring.is_changing() || planted(Mutant::VotersNotMoved) {
            return 0;
        }
        let (me, closed) = (cluster.me().0, self.closed(cluster, store));
        let unmoved = self.held.iter().filter(|(group, held)| {
            let (wanted, config) = (wanted(cluster, **group), held.replica.config());
            let stays = wanted.voters.contains(&me);
            let has_moved = config.has_reached(&wanted) && store.durable.has_synced(held.config_batch);
            let is_done = if stays {
                (has_moved && config.stays(held.replica.id()) && store.copy_of(**group).is_complete())
                    || closed.contains_key(group)
            } else {
                has_moved
                    || config.voters.is_empty()
                    || (closed.contains_key(group) && self.unused.contains(&group.placement))
            };
            let is_spared = cluster.disks.is_full()
                && self.leader_of(cluster, **group).is_some()
                && most_have_space(cluster, &wanted.voters);
            wanted.needs_epoch && wanted.holders.contains(&me) && !is_done && !is_spared
        });
        unmoved.count() as u64
    }
}

fn most_have_space(cluster: &Cluster, voters: &[u64]) -> bool {
    let with_space = voters
        .iter()
        .filter(|node| cluster.disks.has_room(NodeId(**node), Stores::Values));
    2 * with_space.count() > voters.len()
}
