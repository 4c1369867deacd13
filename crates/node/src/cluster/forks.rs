//! Keeps apart nodes whose rings [conflict](Topology::conflicts_with). Each side may have writes that the other ring would leave behind, and only an
//! operator knows which one counts.
//!
//! **The rule.** A node takes a conflicting ring only if the operator has told it to [drop](crate::Settings::drop_ring) its own. Until then, the two
//! sides exchange nothing but their rings, and at most one side serves: the one that has a [confirmed epoch](crate::cluster::epoch) while the other has none.

use std::collections::BTreeMap;

use annulus_causality::Instant;
use annulus_membership::Timing;
use annulus_mutants::{Mutant, planted};
use annulus_protocol::Message;
use annulus_ring::{NodeId, Topology, follows_recovery};

use crate::cluster::{Cluster, records};
use crate::io::Severity;
use crate::outbox::Outbox;
use crate::stored::Records;

#[derive(Debug, Default)]
pub(crate) struct Forks {
    peers: BTreeMap<NodeId, ForkedPeer>,
}

/// A peer whose last ring conflicts with that of this node.
#[derive(Debug)]
struct ForkedPeer {
    epoch: u64,
    is_confirmed: bool,
    heard: Instant,
}

/// What a node does with the ring of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The later epoch wins.
    Compatible,
    /// The node keeps its own ring.
    Conflicting,
    /// The node takes it, whatever its epoch is.
    Replacement,
}

impl Cluster {
    /// Notes whether a peer's ring conflicts with this node's.
    pub(crate) fn judge_ring(&mut self, outbox: &mut Outbox, from: NodeId, theirs: &Topology) -> Verdict {
        let conflicts = from != self.me && self.topology().is_some_and(|own| own.conflicts_with(theirs));
        if !conflicts || planted(Mutant::ForkTaken) {
            self.forks.peers.remove(&from);
            return Verdict::Compatible;
        }
        if self.drops_ring() {
            return Verdict::Replacement;
        }
        let peer = ForkedPeer {
            epoch: theirs.epoch(),
            is_confirmed: self.forks.peers.get(&from).is_some_and(|peer| peer.is_confirmed),
            heard: self.now.monotonic,
        };
        if self.forks.peers.insert(from, peer).is_none() {
            self.forget_epoch_of(from);
            self.show_topology(outbox, from);
        }
        if let Some(warning) = self.fork_warning() {
            outbox.warn_once("fork", format!("{warning}."));
        }
        Verdict::Conflicting
    }

    /// Returns whether a message may be used.
    pub(crate) fn screen_fork(&mut self, outbox: &mut Outbox, from: NodeId, message: &Message) -> bool {
        let Message::Gossip {
            gossip,
            is_epoch_confirmed,
            ..
        } = message
        else {
            return !self.is_forked(from) || matches!(message, Message::Topology(_));
        };
        let theirs = gossip.advertised;
        if theirs.epoch == 0 || theirs.topology_fingerprint == self.topology_fingerprint() {
            self.forks.peers.remove(&from);
        }
        if let Some(peer) = self.forks.peers.get_mut(&from) {
            peer.heard = self.now.monotonic;
            peer.is_confirmed = *is_epoch_confirmed != Some(false);
        }
        // Otherwise only the node with the earlier epoch would see both rings.
        if self.is_forked(from) || (self.epoch() < theirs.epoch && follows_recovery(theirs.epoch)) {
            self.show_topology(outbox, from);
        }
        !self.is_forked(from)
    }

    pub(super) fn is_forked(&self, peer: NodeId) -> bool {
        self.forks.peers.contains_key(&peer)
    }

    fn runs(&self, peer: &ForkedPeer) -> bool {
        self.now.monotonic < peer.heard + Timing::of(self.settings.heartbeat).down_floor
    }

    /// Whether the operator has given up the ring that this node has.
    pub(super) fn drops_ring(&self) -> bool {
        self.formed.is_some() && self.settings.drop_ring == Some(self.epoch())
    }

    /// Prepares this node for a [replacement](Verdict::Replacement) of its ring.
    pub(crate) fn leave_history(&mut self, records: &mut impl Records, outbox: &mut Outbox) {
        self.forget_votes(records);
        self.forget_rivals(records);
        // It may have the only copies of writes that the other ring does not look for here.
        records::put_declared_lost(records);
        let text = format!(
            "This node drops its ring of epoch {}. The data in its directory is kept. --drop-ring is no longer needed.",
            self.epoch()
        );
        outbox.log(Severity::Warn, text);
    }

    /// Whether this node must neither serve nor spread its ring.
    pub(super) fn yields_to_fork(&self) -> bool {
        let stops_this_node = |peer: &ForkedPeer| {
            if self.is_epoch_confirmed() {
                peer.is_confirmed && self.runs(peer)
            } else {
                // A side that has served may only be cut off for a moment.
                peer.is_confirmed || self.runs(peer)
            }
        };
        self.drops_ring() || self.forks.peers.values().any(stops_this_node)
    }

    /// Why this node must not serve. `None` unless it [yields](Cluster::yields_to_fork).
    pub(crate) fn why_yielding(&self) -> Option<String> {
        if !self.yields_to_fork() {
            return None;
        }
        let epoch = self.epoch();
        if self.drops_ring() {
            return Some(format!(
                "it was started with --drop-ring {epoch}, and has not met a node with a conflicting ring yet; to keep its own ring, start it \
                 without that option"
            ));
        }
        self.fork_warning().or_else(|| {
            Some(format!(
                "its ring of epoch {epoch} conflicts with that of {}, which served and is silent now; to keep this node's ring, make sure that \
                 the other side has stopped, and restart this node; to give it up, restart this node with --drop-ring {epoch}",
                self.names_of(self.forks.peers.keys())
            ))
        })
    }

    /// What an operator must know while peers with a conflicting ring run.
    pub(crate) fn fork_warning(&self) -> Option<String> {
        let mut by_epoch = BTreeMap::<u64, Vec<NodeId>>::new();
        for (node, peer) in self.forks.peers.iter().filter(|(_, peer)| self.runs(peer)) {
            by_epoch.entry(peer.epoch).or_default().push(*node);
        }
        let others = by_epoch.iter();
        let others: Vec<String> =
            (others.map(|(epoch, nodes)| format!("epoch {epoch} at {}", self.names_of(nodes)))).collect();
        (!others.is_empty()).then(|| {
            format!(
                "the ring has forked: epoch {} at {} conflicts with {}; choose one, and restart the nodes of the other with --drop-ring and \
                 their epoch; see \"If the ring has forked\" in docs/ring.md",
                self.epoch(),
                self.settings.name,
                others.join(" and "),
            )
        })
    }

    /// The same for one peer.
    pub(super) fn why_peer_is_forked(&self, peer: NodeId) -> Option<String> {
        self.forks.peers.get(&peer).filter(|peer| self.runs(peer))?;
        self.fork_warning()
    }
}
