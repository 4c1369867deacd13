//! Whether this node is busy with clients. Background work slows down meanwhile.

use std::time::Duration;

use annulus_causality::Instant;

use crate::cluster::Cluster;
use crate::data::Context;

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

impl Context<'_> {
    /// Whether this node may answer a peer's request with this deadline. Otherwise the caller refuses it. Also notes that clients are active.
    pub(crate) fn admit_peer_request(&mut self, deadline: Instant) -> bool {
        self.store.clients.note_request(self.cluster);
        let in_time = self.cluster.now() <= deadline;
        self.outbox.counters.expired += u64::from(!in_time);
        in_time && !self.cluster.vouches.waits_after_restore()
    }
}
