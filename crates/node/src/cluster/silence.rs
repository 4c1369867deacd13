//! Which members of the ring are silent, for this node and for the others. Before a node can be declared lost, every member that can be
//! reached must say that the node is silent. If only one connection is broken, the node still runs and serves others.

use std::collections::{BTreeMap, BTreeSet};

use annulus_membership::{Liveness, Timing};
use annulus_ring::{NodeId, Topology};
use annulus_sorting::Gather as _;

use crate::cluster::Cluster;

#[derive(Debug, Default)]
pub(crate) struct Silence {
    /// The members that this node does not hear. Updated once a second.
    own: Vec<NodeId>,
    /// The members that each peer does not hear. Peers that hear all members are not listed.
    of_peers: BTreeMap<NodeId, Vec<NodeId>>,
    absent: BTreeSet<NodeId>,
}

impl Silence {
    fn is_silent_for(&self, peer: NodeId, node: NodeId) -> bool {
        self.of_peers.get(&peer).is_some_and(|silent| silent.contains(&node))
    }

    /// The members that this node does not hear.
    pub(crate) fn own(&self) -> Vec<NodeId> {
        self.own.clone()
    }

    /// A peer has said which members it does not hear.
    pub(crate) fn hear(&mut self, peer: NodeId, silent: Vec<NodeId>) {
        if silent.is_empty() {
            self.of_peers.remove(&peer)
        } else {
            self.of_peers.insert(peer, silent)
        };
    }

    /// Members that are down, and that the change of the ring in progress does not wait for.
    pub(crate) fn absent(&self) -> &BTreeSet<NodeId> {
        &self.absent
    }
}

impl Cluster {
    pub(crate) fn note_silent_members(&mut self) {
        let members = self.ring.members();
        let silent = members.into_iter().filter(|member| is_silent(self, *member));
        self.silence.own = silent.collect();
    }

    /// A reachable member that hears this node.
    pub(crate) fn still_hears(&self, node: NodeId) -> Option<NodeId> {
        let hears = |peer: &NodeId| !self.silence.is_silent_for(*peer, node);
        self.reachable_peers().into_iter().find(hears)
    }

    /// Notes which members are down, if the change in progress can go on without them. See [`annulus_ring::Topology::goes_on_without`].
    pub(crate) fn note_absent(&mut self) {
        let down = members_down(self);
        let goes_on = || self.topology().is_some_and(|topology| topology.goes_on_without(&down));
        self.silence.absent = if !down.is_empty() && goes_on() {
            down
        } else {
            BTreeSet::new()
        };
    }
}

/// Whether a topology gives up a member that has returned since its proposer has found it down.
pub(crate) fn gives_up_live_member(cluster: &Cluster, next: &Topology) -> bool {
    let mut lost = next.change().into_iter().flat_map(|change| &change.lost);
    lost.any(|node| !cluster.ring.is_lost(*node) && was_heard_lately(cluster, *node))
}

/// Whether a member has been silent for less than half of the time that makes it down. Half is enough, because nodes find it down at different times.
fn was_heard_lately(cluster: &Cluster, node: NodeId) -> bool {
    let least = Timing::of(cluster.settings().heartbeat).down_floor / 2;
    match cluster.membership.liveness(node) {
        Liveness::Alive => true,
        Liveness::Suspect => cluster.membership.silence(node, cluster.now()) < least,
        Liveness::Down => false,
    }
}

fn is_silent(cluster: &Cluster, node: NodeId) -> bool {
    node != cluster.me && cluster.membership.liveness(node) != Liveness::Alive
}

fn members_down(cluster: &Cluster) -> BTreeSet<NodeId> {
    let members = cluster.ring.members();
    let is_down = |node: &NodeId| {
        *node != cluster.me
            && cluster.membership.liveness(*node) == Liveness::Down
            && cluster.still_hears(*node).is_none()
    };
    members.into_iter().filter(is_down).gather()
}
