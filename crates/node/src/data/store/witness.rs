//! Detects a data directory that was restored from an old copy, cloned or emptied, or that has lost writes.
//!
//! Every node tells its peers its incarnation and its last durable batch. Peers store this report at once, and repeat it in each
//! handshake. The directory records the last batch of each earlier incarnation of its node. It is outdated if a peer reports a
//! later batch of such an incarnation, or an incarnation that the directory does not know.
//!
//! Comparing less is not enough. A node on an old copy takes a new incarnation, too, so incarnations alone show nothing. And an
//! old copy may have written more batches since, so the number of its newest batch shows nothing either.

mod reports;

use annulus_membership::Witnessed;
use annulus_ring::{NodeId, Topology};

pub(crate) use self::reports::Witness;
use crate::cluster::Cluster;
use crate::data::store::{Store, records};

impl Store {
    /// A peer reported its last durable batch. The report is stored at once, so that this node still knows it after a crash.
    pub(crate) fn record_peer_batch(&mut self, peer: NodeId, said: Witnessed) {
        if self.witness.update_peer(peer, said) {
            records::put_witness(&mut self.replica, self.witness.peers());
        }
    }

    /// Whether a peer has seen a later state of this directory. If so, the caller must recover what the directory lacks.
    pub(crate) fn accept_if_later(&mut self, cluster: &Cluster, said: Witnessed) -> bool {
        let is_later = self.witness.contradicts(cluster.incarnation(), said);
        if is_later {
            self.witness.accept(said, self.replica.last_batch() + 1);
            records::put_last_batches(&mut self.replica, self.witness.last_batches());
        }
        is_later
    }

    /// Whether this node has served from an old copy of its directory, in an epoch that the `later` ring had left.
    pub(crate) fn has_served_old_ring(&self, cluster: &Cluster, later: &Topology) -> bool {
        let is_left = cluster.epoch() < later.known_by_all() && later.member(cluster.me()).is_some();
        is_left && cluster.is_epoch_confirmed() && self.witness.was_contradicted()
    }

    /// What this node tells its peers about its disk. An incarnation that a crash could still lose is not named with a batch: the directory would then
    /// look like an old copy.
    pub(crate) fn report_of_disk(&self, cluster: &Cluster) -> Witnessed {
        let durable = if self.durable.has_synced_start() {
            self.durable.last_written()
        } else {
            0
        };
        self.witness.to_tell(cluster.incarnation(), durable)
    }

    /// Notes where the present incarnation ends. The node serves again only once the next batch, which stores the new one, is durable.
    pub(crate) fn end_incarnation(&mut self, cluster: &Cluster) {
        self.witness
            .end_incarnation(cluster.incarnation(), self.replica.last_batch());
        records::put_last_batches(&mut self.replica, self.witness.last_batches());
        self.recovery.begin_incarnation();
        self.durable.begin_incarnation(self.replica.last_batch() + 1);
    }
}
