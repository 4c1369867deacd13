//! The node's hybrid clock, which gives timestamps to writes, and versions to records.

use annulus_causality::{HybridClock, Object, SkewError, Timestamp};
use annulus_metadata::Record;

use crate::cluster::Cluster;
use crate::cluster::time::latest_stamp_of_peers;
use crate::data::store::Store;

#[derive(Debug)]
pub(crate) struct Stamps(HybridClock);

impl Stamps {
    /// Gives only timestamps after `last`.
    pub(super) fn continuing(last: Option<Timestamp>) -> Stamps {
        Stamps(HybridClock::continuing(last))
    }

    /// The latest timestamp that this node has given or observed.
    pub(crate) fn last(&self) -> Option<Timestamp> {
        self.0.last()
    }

    /// A timestamp for a new write.
    pub(crate) fn next(&mut self, cluster: &Cluster) -> Timestamp {
        self.0.now(cluster.wall_millis())
    }

    /// [`Stamps::observe`] for all versions of an object. Ignores timestamps that are too far ahead.
    pub(crate) fn observe_object(&mut self, cluster: &Cluster, object: &Object) {
        for (_, version) in object.versions() {
            _ = self.observe(cluster, version.modified);
        }
    }

    /// Makes this node's next timestamp later than those that its peers have given so far, although it has not seen their writes.
    pub(crate) fn observe_peer_clocks(&mut self, cluster: &Cluster) {
        if let Some(latest) = latest_stamp_of_peers(cluster) {
            _ = self.observe(cluster, latest);
        }
    }

    /// The present time as a version, unless `known` is as great.
    pub(crate) fn version_after(&mut self, cluster: &Cluster, known: u64) -> u64 {
        let stamp = self.next(cluster);
        ((stamp.millis << 16) | u64::from(stamp.logical)).max(known + 1)
    }

    /// Makes this node's next timestamp later than this one. Fails, and changes nothing, if it is too far ahead.
    pub(crate) fn observe(&mut self, cluster: &Cluster, stamp: Timestamp) -> Result<(), SkewError> {
        self.0.observe(cluster.wall_millis(), stamp)
    }
}

impl Store {
    /// A version for a new record of a name whose present record is `known`.
    pub(crate) fn next_version<R: Record>(&mut self, cluster: &Cluster, known: Option<&R>) -> u64 {
        self.version_after(cluster, known.map_or(0, R::version))
    }

    /// See [`Stamps::version_after`].
    pub(crate) fn version_after(&mut self, cluster: &Cluster, known: u64) -> u64 {
        self.stamps.version_after(cluster, known)
    }
}
