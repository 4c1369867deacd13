//! The node's hybrid clock, which gives timestamps to writes, and versions to records.

use annulus_causality::{Timestamp, Version};
use annulus_metadata::Record;

use crate::cluster::Cluster;
use crate::data::store::Store;

impl Store {
    /// Makes this node's next timestamp later than those of these versions. Ignores timestamps that are too far ahead.
    pub(crate) fn observe<'a>(&mut self, cluster: &Cluster, versions: impl IntoIterator<Item = &'a Version>) {
        for version in versions {
            self.observe_stamp(cluster, version.modified);
        }
    }

    /// Makes this node's next timestamp later than those that its peers have given so far, although it has not seen their writes.
    pub(crate) fn observe_peer_clocks(&mut self, cluster: &Cluster) {
        if let Some(latest) = cluster.latest_stamp_of_peers() {
            self.observe_stamp(cluster, latest);
        }
    }

    /// A version for a new record of a name whose present record is `known`.
    pub(crate) fn next_version<R: Record>(&mut self, cluster: &Cluster, known: Option<&R>) -> u64 {
        self.version_after(cluster, known.map_or(0, R::version))
    }

    /// The present time as a version, unless `known` is as great.
    pub(crate) fn version_after(&mut self, cluster: &Cluster, known: u64) -> u64 {
        let stamp = self.clock.now(cluster.wall_millis());
        ((stamp.millis << 16) | u64::from(stamp.logical)).max(known + 1)
    }

    /// Makes this node's next timestamp later than this one, unless it is too far ahead.
    pub(crate) fn observe_stamp(&mut self, cluster: &Cluster, stamp: Timestamp) {
        let _ = self.clock.observe(cluster.wall_millis(), stamp);
    }

    pub(crate) fn last_stamp(&self) -> Option<Timestamp> {
        self.clock.last()
    }
}
