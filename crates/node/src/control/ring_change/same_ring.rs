//! Proposes the present ring for a later epoch, so that other votes and topologies no longer count.

use annulus_ring::{NodeId, Topology};
use rand::RngExt;

use super::RingChanges;
use super::attempt::{Next, Wish, members_away};
use crate::control::Control;

impl RingChanges {
    /// A vote for the loss of a member that is back would hold up all changes as soon as any member is away.
    pub(super) fn void_stale_vote(&mut self, control: &mut Control<'_>) {
        if control.cluster.has_stale_vote() && members_away(control.cluster).is_empty() {
            self.propose_same_ring(control);
        }
    }

    /// Outranks the rivals that the voters have decided against, before a node can return with one of them.
    ///
    /// It waits while a member is away. That member may have run a recovery, which the others must not outrank.
    pub(super) fn skip_past_rivals(&mut self, control: &mut Control<'_>) {
        let cluster = &*control.cluster;
        if cluster.has_rival_to_skip() && members_away(cluster).is_empty() && cluster.reaches_majority_of_voters() {
            self.propose_same_ring(control);
        }
    }

    /// A peer has another topology for this epoch, because voters have forgotten a decision with their disks. A later epoch replaces it.
    ///
    /// This node proposes one only if both have the same members, and these all have this node's topology. Otherwise a member of the other one may
    /// have the only copies of some writes, so both stay until the next change.
    pub(crate) fn on_second_decision(&mut self, control: &mut Control<'_>, other: &Topology) {
        let cluster = &*control.cluster;
        let members = cluster.topology().map(Topology::members).unwrap_or_default();
        let agrees = |member: &NodeId| {
            let said = cluster.advertised_now(*member);
            *member == cluster.me()
                || said.is_some_and(|said| said.topology_fingerprint == cluster.topology_fingerprint())
        };
        if members.contains(&cluster.me()) && members == other.members() && members.iter().all(agrees) {
            self.propose_same_ring(control);
        }
    }

    fn propose_same_ring(&mut self, control: &mut Control<'_>) {
        if self.attempt.is_none()
            && let Some(same) = control.cluster.topology().map(Topology::next_epoch)
        {
            let same = same.above(&control.cluster.rivals(), control.rng.random());
            self.propose(control, Wish::Advance(Next::Epoch), &same);
        }
    }
}
