//! Whether this node is busy with clients. Background work slows down meanwhile.

use std::time::Duration;

use annulus_causality::Instant;

use crate::cluster::Cluster;

/// After a client's request, more are expected for this long.
const BUSY: Duration = Duration::from_millis(100);

/// More client requests are expected until this time.
#[derive(Debug)]
pub(crate) struct ClientLoad(Instant);

impl ClientLoad {
    pub(super) const IDLE: ClientLoad = ClientLoad(Instant::ZERO);

    /// Slows down background work for a moment, because the node is working for a client.
    pub(crate) fn note_request(&mut self, cluster: &Cluster) {
        self.0 = cluster.now() + BUSY;
    }

    pub(crate) fn is_busy(&self, cluster: &Cluster) -> bool {
        cluster.now() < self.0
    }
}
