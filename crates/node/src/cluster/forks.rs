//! Keeps apart nodes whose rings [conflict](Topology::conflicts_with). Each side may have writes that the other ring would leave behind, and only an
//! operator knows which ring to keep.
//!
//! **The rule.** A node never takes a conflicting ring. It ignores all messages of the other side, except its ring, until the operator has stopped or emptied
//! one side. While they hear each other, a side serves only if its [epoch is confirmed](crate::cluster::epoch), and that of the other side is not.

use std::collections::{BTreeMap, BTreeSet};

use annulus_causality::Instant;
use annulus_membership::Timing;
use annulus_mutants::{Mutant, planted};
use annulus_protocol::Message;
use annulus_ring::{NodeId, Topology, follows_recovery};
use annulus_sorting::Gather as _;

use crate::cluster::Cluster;
use crate::outbox::Outbox;
use crate::wording::all_of;

/// A peer that is further ahead may have skipped epochs. A skip is always longer.
const FEW_STAGES: u64 = 50;
const ADVICE: &str = "see \"If the ring has forked\" in docs/ring.md";

#[derive(Debug, Default)]
pub(crate) struct Forks {
    peers: BTreeMap<NodeId, ForkedPeer>,
    /// Peers that were added to or removed from `peers`. The rest of the node has yet to be told.
    changed: BTreeSet<NodeId>,
}

/// A peer whose last ring conflicts with that of this node.
#[derive(Debug)]
struct ForkedPeer {
    epoch: u64,
    members: Names,
    is_confirmed: bool,
    heard: Instant,
}

/// The members of a ring. This node could not look up the names of another ring's members by their IDs.
type Names = BTreeSet<String>;

fn names_of_members(topology: &Topology) -> Names {
    let members = topology.members().into_iter().filter_map(|node| topology.member(node));
    members.map(|member| member.name.to_string()).gather()
}

impl Forks {
    fn forget(&mut self, peer: NodeId) {
        self.changed.extend(self.peers.remove(&peer).map(|_| peer));
    }
}

impl Cluster {
    /// Notes whether a peer's ring conflicts with this node's. Returns whether it may be used.
    pub(crate) fn screen_forked_ring(&mut self, outbox: &mut Outbox, from: NodeId, theirs: &Topology) -> bool {
        let conflicts = from != self.me && self.topology().is_some_and(|own| own.conflicts_with(theirs));
        if !conflicts || planted(Mutant::ForkTaken) {
            self.forks.forget(from);
            return true;
        }
        let peer = ForkedPeer {
            epoch: theirs.epoch(),
            members: names_of_members(theirs),
            is_confirmed: self.forks.peers.get(&from).is_some_and(|peer| peer.is_confirmed),
            heard: self.now.monotonic,
        };
        if self.forks.peers.insert(from, peer).is_none() {
            self.forks.changed.insert(from);
            self.forget_epoch_of(from);
            self.send_topology_even_if_yielding(outbox, from);
        }
        if let Some(warning) = self.fork_warning() {
            outbox.warn_once("fork", format!("{warning}."));
        }
        false
    }

    /// Returns whether a message may be used.
    pub(crate) fn screen_fork(&mut self, outbox: &mut Outbox, from: NodeId, message: &Message) -> bool {
        let (theirs, is_confirmed) = match message {
            Message::Gossip {
                gossip,
                is_epoch_confirmed,
                ..
            } => (gossip.advertised, *is_epoch_confirmed),
            Message::Topology(_) => return true,
            Message::Buckets(_) | Message::Consumers(_) | Message::Access(_) | Message::Links(_) => {
                return self.may_take_records(from);
            }
            // A confirmation must not count without the correction before it.
            Message::Declared { .. } => return self.may_take_records(from),
            _ => return !self.is_forked(from),
        };
        if theirs.epoch == 0 || theirs.topology_fingerprint == self.topology_fingerprint() {
            self.forks.forget(from);
        }
        if let Some(peer) = self.forks.peers.get_mut(&from) {
            (peer.heard, peer.is_confirmed) = (self.now.monotonic, is_confirmed);
        }
        // Gossip sends rings only to peers with an earlier epoch, so the later side would never notice the fork.
        if self.is_forked(from) || (self.epoch() < theirs.epoch && follows_recovery(theirs.epoch)) {
            self.send_topology_even_if_yielding(outbox, from);
        }
        !self.is_forked(from)
    }

    /// Whether this node may send a peer its declarations, accounts and links. Those of a fork could hide the keys of a bucket for good.
    ///
    /// So they must follow the ring. A peer with an earlier epoch gets that first, and either takes it or ignores what comes after it.
    pub(crate) fn may_send_records(&self, peer: NodeId) -> bool {
        self.may_take_records(peer) && self.advertised_epoch(peer) <= self.epoch()
    }

    /// A peer that is only a few stages ahead must be heard, because it may correct a declaration of this node.
    fn may_take_records(&self, peer: NodeId) -> bool {
        let theirs = self.advertised_epoch(peer);
        let has_skipped = follows_recovery(theirs) && theirs > self.epoch() + FEW_STAGES;
        self.formed.is_some() && !has_skipped && !self.is_forked(peer) && !self.yields_to_fork()
    }

    /// Whether a peer was declared lost, or is outside the ring and may not know yet why.
    pub(crate) fn may_be_lost(&self, peer: NodeId) -> bool {
        let is_outside = self.topology().is_some_and(|ring| ring.member(peer).is_none());
        self.is_lost(peer) || (is_outside && self.advertised_epoch(peer) < self.epoch())
    }

    fn advertised_epoch(&self, peer: NodeId) -> u64 {
        self.membership.advertised_by(peer).map_or(0, |theirs| theirs.epoch)
    }

    /// A forked peer does not count as reachable.
    pub(super) fn is_forked(&self, peer: NodeId) -> bool {
        self.forks.peers.contains_key(&peer)
    }

    /// A peer that has become forked, or is no longer.
    pub(crate) fn take_changed_peer(&mut self) -> Option<NodeId> {
        self.forks.changed.pop_first()
    }

    fn is_still_heard(&self, peer: &ForkedPeer) -> bool {
        self.now.monotonic < peer.heard + Timing::of(self.settings.heartbeat).down_floor
    }

    fn heard_forks(&self) -> impl Iterator<Item = (&NodeId, &ForkedPeer)> {
        self.forks.peers.iter().filter(|(_, peer)| self.is_still_heard(peer))
    }

    /// The forked peers that run.
    pub(crate) fn count_forked_peers(&self) -> usize {
        self.heard_forks().count()
    }

    /// Whether this node must not serve, spread its ring, or take it further.
    pub(crate) fn yields_to_fork(&self) -> bool {
        self.forks.peers.values().any(|peer| {
            if self.is_epoch_confirmed() {
                peer.is_confirmed && self.is_still_heard(peer)
            } else {
                // A side that has served may only be cut off for a moment.
                peer.is_confirmed || self.is_still_heard(peer)
            }
        })
    }

    /// Why this node must not serve. `None` unless it [yields](Cluster::yields_to_fork).
    pub(crate) fn why_yielding(&self) -> Option<String> {
        let after_silence = || {
            format!(
                "its ring conflicts with that of {}, which served and is silent now; to keep this node's ring, make sure that the other side \
                 has stopped, and restart this node; {ADVICE}",
                self.names_of(self.forks.peers.keys())
            )
        };
        self.yields_to_fork()
            .then(|| self.fork_warning().unwrap_or_else(after_silence))
    }

    /// What an operator must know while peers with a conflicting ring run.
    pub(crate) fn fork_warning(&self) -> Option<String> {
        self.heard_forks().next()?;
        let own = names_of_members(self.topology()?);
        let mut all = own.clone();
        let mut sides = BTreeMap::<(u64, &Names), Vec<NodeId>>::new();
        for (node, peer) in self.heard_forks() {
            all.extend(peer.members.iter().cloned());
            sides.entry((peer.epoch, &peer.members)).or_default().push(*node);
        }
        let describe = |((epoch, members), nodes): ((u64, &Names), Vec<NodeId>)| {
            let side = format!("epoch {epoch} at {}", self.names_of(&nodes));
            match Vec::from_iter(&all - members).as_slice() {
                [] => side,
                lacking => format!("{side} (a ring without {})", all_of(lacking)),
            }
        };
        let others: Vec<String> = sides.into_iter().map(describe).collect();
        Some(format!(
            "the ring has forked: {} conflicts with {}; choose one, and stop the nodes of the other; {ADVICE}",
            describe(((self.epoch(), &own), vec![self.me])),
            others.join(" and "),
        ))
    }

    /// `None` unless this peer is forked and runs.
    pub(super) fn why_peer_is_forked(&self, peer: NodeId) -> Option<String> {
        self.forks.peers.get(&peer).filter(|peer| self.is_still_heard(peer))?;
        let name = self.name_of(peer);
        Some(format!(
            "{name} runs, but the ring has forked, and {name} is on the other side"
        ))
    }
}
