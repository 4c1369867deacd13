//! Keeps apart the members of a restored ring and the nodes that were added after their backups.
//!
//! The restored members do not know of these nodes, and their ballots close incarnations whose writes only these have. If the two sides met,
//! those writes would count as deleted. The later ring would also name owners that have none of the data.
//!
//! **The rule.** If nobody [vouches](crate::cluster::vouching) for a restored member, the ring goes on in a new [generation](annulus_ring::generation_of).
//! A member of an earlier generation takes that ring only if it [continues its own](Topology::continues_for). Otherwise it is *kept out*: it keeps its data, serves
//! nothing, and the two sides ignore each other.

use std::collections::BTreeMap;
use std::time::Duration;

use annulus_causality::Instant;
use annulus_protocol::Message;
use annulus_ring::{NodeId, Topology, generation_of};

use crate::cluster::{Cluster, records};
use crate::io::Severity;
use crate::outbox::Outbox;
use crate::stored::Records;

/// A peer that has sent no gossip for so long has stopped.
const SILENT_AFTER: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct Generations {
    earlier: BTreeMap<NodeId, EarlierPeer>,
    /// Stored, because the node may start before the others. Only `--restored` ends it: the node cannot know that nobody has the later ring
    /// any more.
    is_kept_out: bool,
}

impl Generations {
    pub(crate) fn new(is_kept_out: bool) -> Generations {
        Generations {
            earlier: BTreeMap::new(),
            is_kept_out,
        }
    }
}

/// A peer whose last gossip was of an earlier generation.
#[derive(Debug)]
struct EarlierPeer {
    epoch: u64,
    heard: Instant,
}

impl Cluster {
    pub(crate) fn generation(&self) -> u64 {
        generation_of(self.epoch())
    }

    /// Notes the generation of a message's sender. Returns whether the message may be used.
    pub(crate) fn screen_generation(&mut self, outbox: &mut Outbox, from: NodeId, message: &Message) -> bool {
        // A peer that has taken the new ring says so at once, and may serve before it gossips again.
        if matches!(message, Message::ClockHashes { epoch, .. } if generation_of(*epoch) >= self.generation()) {
            self.generations.earlier.remove(&from);
        }
        let Message::Gossip { gossip, .. } = message else {
            return !self.keeps_out(from) && !self.is_kept_out();
        };
        let (epoch, own) = (gossip.advertised.epoch, self.generation());
        let theirs = generation_of(epoch);
        // A node without a ring is in no generation.
        if epoch > 0 && theirs < own {
            let heard = self.now.monotonic;
            self.generations.earlier.insert(from, EarlierPeer { epoch, heard });
        } else {
            self.generations.earlier.remove(&from);
        }
        let is_kept_out = self.keeps_out(from);
        if is_kept_out {
            self.send_topology(outbox, from);
        }
        !is_kept_out
    }

    /// Whether this node ignores a peer, because that one has a ring from before a restore.
    pub(crate) fn keeps_out(&self, peer: NodeId) -> bool {
        let theirs = self.generations.earlier.get(&peer).zip(self.topology());
        theirs.is_some_and(|(theirs, own)| own.member(peer).is_none() || !own.continues_for(peer, theirs.epoch))
    }

    /// Why this node ignores a peer that runs.
    pub(crate) fn why_peer_is_ignored(&self, peer: NodeId) -> Option<String> {
        self.why_peer_is_kept_out(peer)
            .or_else(|| self.why_peer_is_forked(peer))
    }

    /// What an operator must know of a peer that runs, and is kept out.
    fn why_peer_is_kept_out(&self, peer: NodeId) -> Option<String> {
        let runs = self.now.monotonic < self.generations.earlier.get(&peer)?.heard + SILENT_AFTER;
        (runs && self.keeps_out(peer)).then(|| {
            let name = self.name_of(peer);
            format!(
                "{name} is kept out, because this cluster was restored from backups without it; {}",
                advice(&name)
            )
        })
    }

    /// The same for all such peers.
    pub(crate) fn kept_out_warnings(&self) -> impl Iterator<Item = String> {
        let peers = self.generations.earlier.keys();
        peers.filter_map(|peer| self.why_peer_is_kept_out(*peer))
    }

    /// Decides whether this node may take a later ring. If not, it is kept out.
    pub(crate) fn screen_ring(&mut self, records: &mut impl Records, outbox: &mut Outbox, later: &Topology) -> bool {
        let own = self.topology().filter(|own| own.generation() < later.generation());
        let is_kept_out = own.is_some_and(|own| {
            let has_data = own.member(self.me).is_some() && !own.is_lost(self.me);
            let has_diverged = later.member(self.me).is_none() && !later.remembers_last_change_of(own);
            has_data && (has_diverged || !later.continues_for(self.me, own.epoch()))
        });
        if is_kept_out {
            self.set_kept_out(records, true);
            if let Some(reason) = self.why_kept_out() {
                outbox.log(Severity::Warn, format!("This node does not serve: {reason}."));
            }
        }
        !is_kept_out
    }

    pub(super) fn set_kept_out(&mut self, records: &mut impl Records, is_kept_out: bool) {
        records::put_kept_out(records, is_kept_out);
        self.generations.is_kept_out = is_kept_out;
    }

    /// Whether the cluster has gone on without this node. Then it must not pass on its ring either.
    pub(super) fn is_kept_out(&self) -> bool {
        self.generations.is_kept_out
    }

    /// Why this node must not serve. `None` unless it is kept out.
    pub(crate) fn why_kept_out(&self) -> Option<String> {
        let name = self.settings.name.as_str();
        self.is_kept_out().then(|| {
            format!(
                "its cluster was restored from backups, and has gone on without {name}; {}",
                advice(name)
            )
        })
    }
}

fn advice(name: &str) -> String {
    format!(
        "if you can give up the writes that only {name} has, stop it and empty its directory, and otherwise see \"Restoring all nodes\" in the runbook"
    )
}
