//! Decides when all earlier writes have reached their owners.

use std::time::Duration;

use annulus_causality::{Dot, Instant};
use annulus_coordinator::Spread;
use annulus_ring::PartitionId;

use crate::cluster::Cluster;
use crate::data::store::Store;

/// Since this time, all members have been up, and none has had hints.
#[derive(Debug)]
pub(crate) struct Calm(Instant);

impl Calm {
    pub(super) fn since(now: Instant) -> Calm {
        Calm(now)
    }

    /// A member has hints, or may have writes that this node cannot know of.
    pub(crate) fn interrupt(&mut self, cluster: &Cluster) {
        self.0 = cluster.now();
    }
}

impl Store {
    /// Called each second.
    pub(crate) fn track_writes_in_flight(&mut self, cluster: &Cluster) {
        if !self.replica.hints().is_empty()
            || cluster.ring.is_changing()
            || cluster.members_if_all_reachable().is_none()
        {
            self.calm.interrupt(cluster);
        }
    }

    /// Whether all owners have a write, and this node has all that anybody wrote without knowing it. A request takes at most `in_flight`.
    pub(crate) fn has_all_concurrent_with(
        &self,
        cluster: &Cluster,
        partition: PartitionId,
        dot: Dot,
        in_flight: Duration,
    ) -> bool {
        let clock = self.replica.clock(partition);
        let has_more = |peer| self.heard.beyond(peer, partition, clock).is_some();
        self.calm.0 + in_flight <= cluster.now()
            && self.spread_of(cluster, partition, &[dot].into_iter().collect()) == Spread::Everywhere
            && !cluster.ring.other_holders(partition).into_iter().any(has_more)
    }
}
