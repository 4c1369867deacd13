//! Peers that have let a request wait for unusually long, and have sent nothing since. They are asked last.

use annulus_ring::NodeId;

use crate::cluster::Cluster;
use crate::cluster::disk_space::Stores;

/// Why an owner is asked later than others: it is late, or its disk is full.
pub(crate) type Penalty = (bool, bool);

#[derive(Debug, Default)]
pub(crate) struct LatePeers(Vec<NodeId>);

impl LatePeers {
    /// Owners that are late are asked last, and before them those with full disks, which may lack the latest values.
    pub(crate) fn penalty(&self, cluster: &Cluster, owner: NodeId) -> Penalty {
        (self.0.contains(&owner), !cluster.disks.has_room(owner, Stores::Values))
    }

    /// These peers have not answered in time. Until one of them is heard again, it does not delay other requests.
    pub(crate) fn add(&mut self, cluster: &Cluster, peers: impl Iterator<Item = NodeId>) {
        for peer in peers.filter(|peer| *peer != cluster.me()) {
            if !self.0.contains(&peer) {
                self.0.push(peer);
            }
        }
    }

    /// A peer has sent something.
    pub(crate) fn note_heard(&mut self, peer: NodeId) {
        self.0.retain(|late| *late != peer);
    }
}
