//! Proposes the present ring for the next epoch, so that votes and topologies of this epoch no longer count.

use annulus_ring::{NodeId, Topology};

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

    /// A peer has another topology for this epoch, because voters have forgotten a decision with their disks. A later epoch replaces it.
    ///
    /// That happens only if both have the same members, and these all have this node's topology. Otherwise a member of the other one may
    /// have the only copies of some writes, and an operator must choose.
    pub(crate) fn on_rival(&mut self, control: &mut Control<'_>, rival: &Topology) {
        let cluster = &*control.cluster;
        let members = cluster.topology().map(Topology::members).unwrap_or_default();
        let agrees = |member: &NodeId| {
            let said = cluster.advertised_now(*member);
            *member == cluster.me()
                || said.is_some_and(|said| said.topology_fingerprint == cluster.topology_fingerprint())
        };
        if members.contains(&cluster.me()) && members == rival.members() && members.iter().all(agrees) {
            self.propose_same_ring(control);
        }
    }

    fn propose_same_ring(&mut self, control: &mut Control<'_>) {
        if self.attempt.is_none()
            && let Some(same) = control.cluster.topology().map(Topology::next_epoch)
        {
            self.propose(control, Wish::Advance(Next::Epoch), &same);
        }
    }
}
