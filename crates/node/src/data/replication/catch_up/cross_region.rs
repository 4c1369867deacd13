//! Decides how partitions are fetched from other regions, so that their data crosses the network between them once, and fills it.
//!
//! **The rule.** The first live owner in a region fetches, and the others get the data from it. They fetch for themselves only if it passes
//! nothing on for a while, for example because its disk is full or its own connection is down.

use std::time::Duration;

use annulus_causality::Instant;
use annulus_membership::Liveness;
use annulus_ring::{NodeId, PartitionId};

use crate::cluster::Cluster;
use crate::data::replication::catch_up::{CatchUp, MAX_QUEUED};

/// How long the second owner waits for the first one. The third one waits twice as long, and so on.
const PATIENCE: Duration = Duration::from_secs(5);

/// An answer that takes this much longer than a round trip has waited for the connection.
const QUEUED: Duration = Duration::from_millis(750);

/// How many requests to a peer in another region may wait for their answers. A distant peer needs many. On a thin connection, they would time out.
#[derive(Debug)]
pub(super) struct Window(usize);

impl Default for Window {
    fn default() -> Window {
        Window(4)
    }
}

impl Window {
    pub(super) fn size(&self) -> usize {
        self.0
    }

    /// An answer has taken this much longer than a round trip, while so many requests were pending.
    pub(super) fn adapt(&mut self, delay: Duration, pending: usize) {
        if delay > QUEUED {
            self.0 = (self.0 - 1).max(1);
        } else if pending >= self.0 {
            self.0 = (self.0 + 1).min(MAX_QUEUED);
        }
    }
}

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
    let topology = cluster.topology().filter(|_| cluster.is_regional(partition.placement));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_stops_growing_where_messages_begin_to_queue() {
        for (millis_per_page, settled) in [(1, MAX_QUEUED..=MAX_QUEUED), (100, 7..=8), (3000, 1..=1)] {
            let mut window = Window::default();
            for _ in 0..200 {
                let pending = window.size();
                window.adapt(Duration::from_millis(millis_per_page * pending as u64), pending);
            }
            assert!(settled.contains(&window.size()), "{window:?}");
        }
    }
}
