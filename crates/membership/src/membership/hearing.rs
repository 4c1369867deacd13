//! Handles messages from peers. Messages of an earlier incarnation or of another cluster are ignored.

use annulus_causality::Instant;
use annulus_ring::NodeId;

use super::Membership;
use crate::action::Action;
use crate::detector::Liveness;

use crate::gossip::{Formation, Gossip};
use crate::hello::{Hello, HelloError};
use crate::pace::Pace;
use crate::peer::Standing;
use crate::record::ClusterId;
use crate::secret::Secret;

impl Membership {
    /// Processes a hello, unless it was refused.
    pub(super) fn greet(
        &mut self,
        now: Instant,
        hello: &Hello,
        checked: Result<(), HelloError>,
        out: &mut Vec<Action>,
    ) -> Option<NodeId> {
        match checked {
            Ok(()) => {}
            Err(HelloError::Myself | HelloError::ForAnother { .. }) => return None,
            Err(error) => {
                self.problems.report(error.to_string(), out);
                return None;
            }
        }
        let (id, incarnation) = (hello.record.id(), hello.record.incarnation);

        self.learn(now, hello.record.clone(), Standing::Stranger, out);
        self.refresh_fingerprint();
        self.update(id, out, |peer| {
            peer.set_machine(hello.machine.clone());
            // A peer with an outdated incarnation does not count as heard. It will choose a new one.
            if incarnation == peer.record().incarnation {
                peer.heard(now, hello.clock);
            }
        });
        self.consider_cluster(id, hello.cluster, None, out);
        Some(id)
    }

    /// Whether a message comes from the peer's current incarnation, and not from another cluster.
    pub(super) fn is_credible(&mut self, from: NodeId, gossip: &Gossip, out: &mut Vec<Action>) -> bool {
        let Some(peer) = self.peers.get(&from) else {
            return false;
        };
        if gossip.incarnation < peer.record().incarnation {
            return false;
        }
        match self.entry.check_cluster(peer.record(), gossip.cluster) {
            Ok(()) => true,
            Err(error) => {
                self.problems.report(error.to_string(), out);
                false
            }
        }
    }

    pub(super) fn hear(&mut self, now: Instant, from: NodeId, gossip: &Gossip, out: &mut Vec<Action>) {
        // The peer considers this node unreachable until it knows that this node hears it.
        if self.liveness(from) != Liveness::Alive || (gossip.pace != Pace::Quiet && self.is_quiet(from)) {
            self.send_now.insert(from);
        }
        self.me.is_admitted |= gossip.hears_you && gossip.cluster.is_some() && gossip.cluster == self.cluster();
        self.update(from, out, |peer| {
            peer.set_paces(now, peer.paces.own, gossip.pace);
            peer.heard(now, gossip.clock);
            peer.hears_us = gossip.hears_you;
            peer.advertised = Some(gossip.advertised);
            peer.shown = Some(gossip.members_fingerprint);
            peer.candidate = match &gossip.formation {
                Some(Formation::Candidate(candidate)) => Some(candidate.clone()),
                _ => None,
            };
        });
        if gossip.pace == Pace::Alarm {
            self.raise_alarm(now, out);
        }
    }

    /// Handles the cluster that a peer reports. This node may enter it, or add the peer to its own members.
    pub(super) fn consider_cluster(
        &mut self,
        from: NodeId,
        theirs: Option<ClusterId>,
        welcome: Option<Secret>,
        out: &mut Vec<Action>,
    ) {
        let Some(peer) = self.peers.get_mut(&from) else { return };
        peer.cluster = theirs;
        let Some(theirs) = theirs else { return };
        if self.cluster().is_none() {
            match (self.entry.vote().cloned(), welcome) {
                // The cluster has a member, so all founders must have voted for it.
                (Some(vote), _) if vote.cluster() == theirs => self.form(vote, out),
                (None, Some(key)) => {
                    self.enter(theirs, key);
                    out.push(Action::Joined { cluster: theirs, key });
                }
                _ => return,
            }
        }
        if let Some(peer) = self.peers.get(&from).filter(|peer| peer.standing == Standing::Stranger) {
            // The time is used only for unknown peers.
            self.learn(Instant::ZERO, peer.record().clone(), Standing::Member, out);
            self.refresh_fingerprint();
        }
    }
}
