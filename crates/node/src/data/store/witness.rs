//! Detects a data directory that was restored from an old copy, cloned or emptied, or that has lost writes.
//!
//! Every node tells its peers its incarnation and its last durable batch. Peers store this report at once, and repeat it in each
//! handshake. The directory records the last batch of each earlier incarnation of its node. It is outdated if a peer reports a
//! later batch of such an incarnation, or an incarnation that the directory does not know.
//!
//! Comparing less is not enough. A node on an old copy takes a new incarnation, too, so incarnations alone show nothing. And an
//! old copy may have written more batches since, so the number of its newest batch shows nothing either.

mod reports;

use annulus_coordinator::LogPlace;
use annulus_membership::Witnessed;
use annulus_ring::{NodeId, Topology};

pub(crate) use self::reports::Witness;
use crate::cluster::Cluster;
use crate::data::store::{Store, records};

impl Witness {
    /// Whether the log of this data directory has ever reached this place. Reading the log shows whether the log still
    /// has what follows.
    pub(crate) fn knows_place(&self, cluster: &Cluster, place: LogPlace) -> bool {
        let ended = self.last_batches().get(&place.incarnation);
        place.incarnation >= self.history_from
            && (place.incarnation == cluster.incarnation()
                || ended.is_some_and(|last| place.batch <= last.saturating_add(1)))
    }

    /// Whether a reader at this place has seen more of this node's log than its disk has.
    pub(crate) fn is_ahead_of_log(&self, cluster: &Cluster, place: LogPlace) -> bool {
        let seen = Witnessed {
            incarnation: place.incarnation,
            batch: place.batch.saturating_sub(1),
        };
        // A place from before that belongs to another directory, or peers have told this one that it is outdated.
        let first = self.last_batches().keys().next();
        first.is_some_and(|first| place.incarnation >= self.history_from.max(*first))
            && self.contradicts(cluster.incarnation(), seen)
    }

    /// Whether this node has served from a directory that a peer has shown to be an old copy, in an epoch that the `later` ring had left.
    pub(crate) fn has_served_old_ring(&self, cluster: &Cluster, later: &Topology) -> bool {
        let is_left = cluster.epoch() < later.known_by_all() && later.member(cluster.me()).is_some();
        is_left && cluster.is_epoch_confirmed() && self.was_contradicted()
    }
}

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
            self.witness.accept(said, self.replica.log().last_batch() + 1);
            records::put_last_batches(&mut self.replica, self.witness.last_batches());
        }
        is_later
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
            .end_incarnation(cluster.incarnation(), self.replica.log().last_batch());
        records::put_last_batches(&mut self.replica, self.witness.last_batches());
        self.recovery.begin_incarnation();
        self.durable.begin_incarnation(self.replica.log().last_batch() + 1);
    }
}
