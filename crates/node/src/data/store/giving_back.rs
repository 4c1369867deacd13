//! Decides whether a cancelled change may end without losing this node's writes. [`Topology::gives_back`] has the rule.

use std::collections::BTreeSet;

use annulus_ring::{NodeId, PartitionId, Stage, Topology};

use crate::cluster::Cluster;
use crate::data::store::Store;
use crate::data::store::heard::HeardClocks;
use crate::stored::Replica;

/// Whether this node may have lost writes that the new owners of a change have copied from it.
#[derive(Debug, Default)]
pub(crate) struct Doubt {
    /// The last epoch in which this node has started or lost data.
    epoch: u64,
    /// Whether its lost disk may have known of a change that began after `epoch`. Only meeting all members rules that out.
    may_have_lost_change: bool,
    /// The new owners that it has caught up with since.
    caught: BTreeSet<(PartitionId, NodeId)>,
}

impl Doubt {
    /// Call this regularly. Once no member has a later epoch, all further changes are from after the loss.
    pub(crate) fn update_epoch(&mut self, cluster: &Cluster) {
        let is_not_ahead = |node: &NodeId| {
            let advertised = cluster.membership().advertised_by(*node);
            *node == cluster.me() || advertised.is_some_and(|theirs| theirs.epoch <= cluster.epoch())
        };
        let has_met_all = || {
            cluster
                .members_if_all_reachable()
                .is_some_and(|members| members.iter().all(is_not_ahead))
        };
        if self.may_have_lost_change && has_met_all() {
            (self.epoch, self.may_have_lost_change) = (cluster.epoch(), false);
        }
    }

    /// Whether the new owners of the present change may have copied writes that this node has lost since.
    fn matters(&self, cluster: &Cluster) -> bool {
        let change = cluster.topology().and_then(Topology::change);
        let copying = change.filter(|change| change.stage == Stage::Copying);
        copying
            .is_some_and(|change| change.id <= self.epoch || self.may_have_lost_change || !cluster.is_epoch_confirmed())
    }

    /// This node has everything that a peer had of a partition.
    pub(super) fn narrow(&mut self, cluster: &Cluster, peer: NodeId, partition: PartitionId) {
        if !self.matters(cluster) {
            self.caught.clear();
        } else if cluster
            .topology()
            .is_some_and(|topology| topology.gains(peer, partition))
        {
            self.caught.insert((partition, peer));
        }
    }

    /// The number of this node's partitions whose new owners may have writes that the old ones lack.
    pub(super) fn not_given_back(
        &self,
        cluster: &Cluster,
        topology: &Topology,
        replica: &Replica,
        heard: &HeardClocks,
    ) -> u64 {
        let is_in_doubt = self.matters(cluster);
        let must_take = |partition| {
            let mut new = topology.gaining_owners(partition);
            is_in_doubt && cluster.ring.owns(partition) && new.any(|new| !self.caught.contains(&(partition, new)))
        };
        let must_give = |partition| {
            let old = cluster.ring.other_owners(partition).into_iter();
            // An earlier clock may be from before the loss of data for which the change was cancelled.
            let fresh = old.filter(|old| heard.is_fresh(cluster, *old, partition));
            let clocks = fresh.filter_map(|old| heard.get(old, partition));
            let lacking = clocks.fold(replica.clock(partition).clone(), |ours, theirs| ours.difference(theirs));
            !lacking.is_empty()
        };
        let is_open = |partition| must_take(partition) || (cluster.ring.gains(partition) && must_give(partition));
        cluster.ring.partitions_where(is_open).len() as u64
    }
}

impl Store {
    /// This node has lost data, or has started with a disk that may be an old copy.
    pub(crate) fn doubt_data(&mut self, cluster: &Cluster) {
        self.doubt = Doubt {
            epoch: cluster.epoch(),
            // An earlier run of this node may have noticed the loss.
            may_have_lost_change: self.losses.has_certain(),
            caught: BTreeSet::new(),
        };
    }
}
