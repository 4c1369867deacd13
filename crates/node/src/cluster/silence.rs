//! Which members of the ring are silent, for this node and for the others. Before a node can be declared lost, every member that can be
//! reached must say that the node is silent. If only one connection is broken, the node still runs and serves others.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use annulus_causality::Instant;
use annulus_membership::{Liveness, Timing};
use annulus_ring::{NodeId, Topology};
use annulus_sorting::Gather as _;

use crate::cluster::Cluster;

/// After so long without an update, this node was stopped, and does not know who is silent.
const STOPPED: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(crate) struct Silence {
    /// When it was updated last, and since when that has happened regularly.
    updated: Instant,
    steady_since: Instant,
    /// The members that this node does not hear. Updated once a second.
    own: Vec<NodeId>,
    /// The members that each peer does not hear. Peers that hear all members are not listed.
    of_peers: BTreeMap<NodeId, Vec<NodeId>>,
}

impl Silence {
    /// Whether this node has run for long enough to know who is silent.
    fn is_known(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.updated) < STOPPED
            && now.saturating_duration_since(self.steady_since) >= STOPPED
    }

    fn is_silent_for(&self, peer: NodeId, node: NodeId) -> bool {
        self.of_peers.get(&peer).is_some_and(|silent| silent.contains(&node))
    }
}

impl Cluster {
    pub(crate) fn note_silent_members(&mut self) {
        let members = self.topology().map(Topology::members).unwrap_or_default();
        let silent = members.into_iter().filter(|member| self.is_silent(*member));
        self.silence.own = silent.collect();
        let now = self.now.monotonic;
        if now.saturating_duration_since(self.silence.updated) >= STOPPED {
            self.silence.steady_since = now;
        }
        self.silence.updated = now;
    }

    fn is_silent(&self, node: NodeId) -> bool {
        node != self.me && self.membership.liveness(node) != Liveness::Alive
    }

    /// The members that a topology declares lost, and the present one does not.
    pub(crate) fn given_up_by(&self, next: &Topology) -> BTreeSet<NodeId> {
        let lost = next.change().into_iter().flat_map(|change| &change.lost);
        lost.copied().filter(|node| !self.is_lost(*node)).gather()
    }

    /// Whether a member must not be given up. Its proposer has found it down, but that may be long ago. A member that has returned since
    /// may be cut off for a moment, and take writes meanwhile.
    pub(crate) fn may_be_alive(&self, node: NodeId) -> bool {
        self.was_heard_lately(node) || !self.silence.is_known(self.now.monotonic)
    }

    /// Whether a member has been silent for less than half of the time that makes it down. Half is enough, because voters find it down at different times.
    pub(crate) fn was_heard_lately(&self, node: NodeId) -> bool {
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
