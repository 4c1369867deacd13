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
}

impl Silence {
    fn is_silent_for(&self, peer: NodeId, node: NodeId) -> bool {
        self.of_peers.get(&peer).is_some_and(|silent| silent.contains(&node))
    }
}

impl Cluster {
    pub(crate) fn note_silent_members(&mut self) {
        let members = self.topology().map(Topology::members).unwrap_or_default();
        let silent = members.into_iter().filter(|member| self.is_silent(*member));
        self.silence.own = silent.collect();
    }

    fn is_silent(&self, node: NodeId) -> bool {
        node != self.me && self.membership.liveness(node) != Liveness::Alive
    }

    /// Whether a topology gives up a member that has returned since its proposer has found it down.
    pub(crate) fn gives_up_live_member(&self, next: &Topology) -> bool {
        let mut lost = next.change().into_iter().flat_map(|change| &change.lost);
        lost.any(|node| !self.is_lost(*node) && self.was_heard_lately(*node))
    }

    /// Whether a member has been silent for less than half of the time that makes it down. Half is enough, because nodes find it down at different times.
    fn was_heard_lately(&self, node: NodeId) -> bool {
        let least = Timing::of(self.settings().heartbeat).down_floor / 2;
        match self.membership.liveness(node) {
            Liveness::Alive => true,
            Liveness::Suspect => self.membership.silence(node, self.now.monotonic) < least,
            Liveness::Down => false,
        }
    }

    /// A reachable member that hears this node.
    pub(crate) fn still_hears(&self, node: NodeId) -> Option<NodeId> {
        let hears = |peer: &NodeId| !self.silence.is_silent_for(*peer, node);
        self.reachable_peers().into_iter().find(hears)
    }

    fn members_down(&self) -> BTreeSet<NodeId> {
        let members = self.topology().map(Topology::members).unwrap_or_default();
        let is_down = |node: &NodeId| {
            *node != self.me && self.membership.liveness(*node) == Liveness::Down && self.still_hears(*node).is_none()
        };
        members.into_iter().filter(is_down).gather()
    }

    /// Notes which members are down, if the change in progress can go on without them. See [`annulus_ring::Topology::goes_on_without`].
    pub(crate) fn note_absent(&mut self) {
        let down = self.members_down();
        let goes_on = || self.topology().is_some_and(|topology| topology.goes_on_without(&down));
        self.absent = if !down.is_empty() && goes_on() {
            down
        } else {
            BTreeSet::new()
        };
    }

    /// The members that this node does not hear.
    pub(crate) fn silent_members(&self) -> Vec<NodeId> {
        self.silence.own.clone()
    }

    /// A peer has said which members it does not hear.
    pub(crate) fn hear_silent(&mut self, peer: NodeId, silent: Vec<NodeId>) {
        if silent.is_empty() {
            self.silence.of_peers.remove(&peer)
        } else {
            self.silence.of_peers.insert(peer, silent)
        };
    }
}
