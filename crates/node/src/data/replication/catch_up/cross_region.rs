//! Decides how partitions are fetched from other regions, so that their data crosses the network between them once, and fills it.
//!
//! **The rule.** The first live owner in a region fetches, and the others get the data from it. They fetch for themselves only if it passes
//! nothing on for a while, for example because its disk is full or its own connection is down.

mod window;

use std::time::Duration;

use annulus_causality::Instant;
use annulus_membership::Liveness;
use annulus_ring::{NodeId, PartitionId};

pub(super) use self::window::{MAX_QUEUED, Window};
use crate::cluster::Cluster;
use crate::data::replication::catch_up::CatchUp;

/// How long the second owner waits for the first one. The third one waits twice as long, and so on.
const PATIENCE: Duration = Duration::from_secs(5);

impl CatchUp {
    /// Whether this node leaves it to another owner in its region to request a partition from `peer`. It has wanted the partition `since` then.
    pub(super) fn awaits_near_owner(
        &self,
        cluster: &Cluster,
        partition: PartitionId,
        peer: NodeId,
        since: Instant,
    ) -> bool {
        if cluster.region_of(peer) == cluster.region_of(cluster.me()) {
            return false;
        }
        let before = fetchers_before_me(cluster, partition);
        let passed_on_at = before.first().and_then(|first| self.peers.get(first)?.passed_on_at);
        let progress = passed_on_at.map_or(since, |at| at.max(since));
        !before.is_empty() && cluster.now() < progress + PATIENCE * before.len() as u32
    }

    /// A page of a partition has arrived from this peer.
    pub(super) fn note_passed_on(&mut self, cluster: &Cluster, partition: PartitionId, peer: NodeId) {
        if fetchers_before_me(cluster, partition).first() == Some(&peer)
            && let Some(co_owner) = self.peers.get_mut(&peer)
        {
            co_owner.passed_on_at = Some(cluster.now());
        }
    }
}

/// The live owners in this region that come before this node. Empty if the partition's copies can live anywhere.
fn fetchers_before_me(cluster: &Cluster, partition: PartitionId) -> Vec<NodeId> {
    let topology = cluster
        .topology()
        .filter(|_| cluster.ring.is_regional(partition.placement));
    let holders = topology.into_iter().flat_map(|topology| topology.holders(partition));
    let here = cluster.region_of(cluster.me());
    // Right after a restart, the others here may not be reachable yet.
    let is_fetcher = |holder: &NodeId| {
        cluster.region_of(*holder) == here && cluster.membership().liveness(*holder) != Liveness::Down
    };
    holders
        .take_while(|holder| *holder != cluster.me())
        .filter(is_fetcher)
        .collect()
}
