//! Counts what the clients of this node read and write in each bucket. Operators learn from it in which regions copies should live.
//!
//! Nothing is counted unless the ring has members in several regions. The figures cover the present day and the one before.

mod counts;

use annulus_coordinator::TrafficView;

use self::counts::Days;
pub(crate) use self::counts::{TrafficCounts, written_bytes};
use crate::cluster::Cluster;

impl TrafficCounts {
    /// Begins to count when the ring has members in several regions, and ends when it has not.
    pub(crate) fn update_counting(&mut self, cluster: &Cluster) {
        let Some(topology) = cluster.topology() else { return };
        let epoch = topology.epoch();
        if self.epoch != epoch {
            let here = cluster.region_of(cluster.me());
            let has_regions = topology
                .members()
                .into_iter()
                .any(|member| cluster.region_of(member) != here);
            let days = self.days.take().filter(|_| has_regions);
            let days = days.or_else(|| has_regions.then(|| Days::beginning(cluster.time.clocks())));
            *self = TrafficCounts { days, epoch };
        }
        if let Some(days) = &mut self.days {
            days.begin_day_if_due(cluster.time.clocks());
        }
    }

    pub(crate) fn view(&self, cluster: &Cluster) -> TrafficView {
        TrafficView {
            node: cluster.settings().name.as_str().to_owned(),
            region: cluster.region_of(cluster.me()).to_owned(),
            since: self.since(cluster.time.clocks()),
            buckets: self.buckets(),
        }
    }
}
