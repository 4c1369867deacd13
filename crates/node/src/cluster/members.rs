//! Questions about the members: who they are, and which of them can be reached.

use std::collections::BTreeSet;

use annulus_causality::Instant;
use annulus_coordinator::{Failure, Outcome};
use annulus_membership::{Advertised, Liveness, MemberState};
use annulus_ring::{Member, NodeId};
use annulus_sorting::{Gather as _, Order as _};

use crate::cluster::{Cluster, records};
use crate::stored::Records;
use crate::wording::all_of;

/// Sent as the deadline if the sender does not know the receiver's clock. The receiver must use a time limit of its own.
pub(crate) const NO_DEADLINE: Instant = Instant::from_nanos(u64::MAX);

impl Cluster {
    pub(crate) fn is_reachable(&self, node: NodeId) -> bool {
        node == self.me || (self.membership.is_reachable(node) && !self.generations.is_stranger(node))
    }

    /// Whether the ring has other members, and this node reaches none of them.
    pub(crate) fn is_cut_off(&self) -> bool {
        let Some(topology) = self.topology() else { return false };
        let mut has_others = false;
        for member in topology.ring().ids() {
            if member != self.me && self.is_reachable(member) {
                return false;
            }
            has_others |= member != self.me;
        }
        has_others
    }

    /// See [`annulus_membership::Membership::is_quiet`].
    pub(crate) fn is_quiet(&self, peer: NodeId) -> bool {
        self.membership.is_quiet(peer)
    }

    pub(crate) fn reachable_peers(&self) -> BTreeSet<NodeId> {
        let members = self.ring.members();
        members
            .into_iter()
            .filter(|&node| node != self.me && self.is_reachable(node))
            .gather()
    }

    /// The members that clients see, sorted by name. A node that was removed from the ring is one of them as long as it runs.
    pub(crate) fn shown_members(&self) -> impl Iterator<Item = (MemberState<'_>, &Member)> {
        let is_in_ring = |node| self.topology().is_none_or(|topology| topology.member(node).is_some());
        let members = self.membership.members().into_iter();
        let shown = members.filter(move |state| state.liveness != Liveness::Down || is_in_ring(state.record.id()));
        shown.map(|state| {
            // The ring can give a member another zone or capacity than the options of its node.
            let in_ring = self
                .topology()
                .and_then(|topology| topology.ring().member(state.record.id()));
            let member = in_ring.unwrap_or(state.member);
            (state, member)
        })
    }

    pub(crate) fn name_of(&self, node: NodeId) -> String {
        let named = self
            .membership
            .record(node)
            .map(|record| record.member.name.as_str().to_owned());
        let in_ring = || {
            self.topology()?
                .member(node)
                .map(|member| member.name.as_str().to_owned())
        };
        named.or_else(in_ring).unwrap_or_else(|| node.to_string())
    }

    pub(crate) fn names_of<'a>(&self, nodes: impl IntoIterator<Item = &'a NodeId>) -> String {
        let mut names: Vec<String> = nodes.into_iter().map(|node| self.name_of(*node)).collect();
        names.order();
        all_of(&names)
    }

    /// Converts a deadline from this node's clock to a peer's clock. If the peer's clock is not known yet, it is [`NO_DEADLINE`].
    pub(crate) fn deadline_for_peer(&self, peer: NodeId, deadline: Instant) -> Instant {
        let left = deadline.saturating_duration_since(self.now());
        let clock = self.membership.peer_clock(peer, self.now());
        clock.and_then(|clock| clock.checked_add(left)).unwrap_or(NO_DEADLINE)
    }

    /// All members of the ring, and this node, which may be outside the ring. `None` if one of them cannot be reached.
    pub(crate) fn members_if_all_reachable(&self) -> Option<BTreeSet<NodeId>> {
        let mut members = self.topology()?.members();
        members.insert(self.me);
        members
            .iter()
            .all(|member| self.is_reachable(*member))
            .then_some(members)
    }

    /// All nodes that can be reached, also those outside the ring.
    pub(crate) fn reachable_nodes(&self) -> impl Iterator<Item = NodeId> {
        let nodes = self.membership.members().into_iter().map(|state| state.record.id());
        nodes.filter(|node| self.is_reachable(*node))
    }

    /// All reachable peers, also those outside the ring.
    pub(crate) fn reachable_others(&self) -> BTreeSet<NodeId> {
        self.reachable_nodes().filter(|node| *node != self.me).gather()
    }

    /// What a peer has advertised last. `None` if it cannot be reached, or has not stored this node's epoch.
    pub(crate) fn advertised_now(&self, peer: NodeId) -> Option<Advertised> {
        self.advertised(peer).filter(|said| said.epoch >= self.epoch())
    }

    pub(crate) fn too_few_members(&self, required: usize, answered: usize, outcome: Outcome) -> Failure {
        let count = |number: usize| u8::try_from(number).unwrap_or(u8::MAX);
        Failure::QuorumUnreachable {
            required: count(required),
            answered: count(answered),
            n: count(self.ring.member_count()),
            outcome,
        }
    }

    /// The sorted names of the ring's members and of other running nodes, except for `nodes`.
    pub(crate) fn names_outside(&self, nodes: &BTreeSet<NodeId>) -> Vec<String> {
        let in_ring = self.ring.members();
        let running = self.shown_members().map(|(state, _)| state.record.id());
        let all: BTreeSet<NodeId> = running.chain(in_ring).gather();
        let mut names: Vec<String> = all.difference(nodes).map(|node| self.name_of(*node)).collect();
        names.order();
        names
    }

    /// Whether a peer was declared lost, or is outside the ring and may not know yet why.
    pub(crate) fn may_be_lost(&self, peer: NodeId) -> bool {
        let is_outside = self.topology().is_some_and(|ring| ring.member(peer).is_none());
        let epoch = self.membership.advertised_by(peer).map_or(0, |theirs| theirs.epoch);
        self.ring.is_lost(peer) || (is_outside && epoch < self.epoch())
    }

    /// 0 if the node is unknown.
    pub(crate) fn latest_incarnation(&self, node: NodeId) -> u64 {
        if node == self.me {
            self.incarnation
        } else {
            self.membership.record(node).map_or(0, |record| record.incarnation)
        }
    }

    /// Continues in a later incarnation, and stores it.
    pub(crate) fn set_incarnation(&mut self, records: &mut impl Records, incarnation: u64) {
        assert!(
            incarnation > self.incarnation,
            "an incarnation that is used again would repeat its dots"
        );
        self.incarnation = incarnation;
        records::put_incarnation(records, incarnation);
    }

    pub(crate) fn persist_members(&self, records: &mut impl Records) {
        let members = self.membership.members();
        records::put_members(records, members.iter().map(|state| state.record));
    }
}
