//! Keeps apart nodes whose metadata contradict each other.
//!
//! A cluster begins a new *generation* if it has lost its voters. A node that took no part in that may have decisions that the new generation lacks: it was
//! declared lost and went on, or it was added after the backups from which the others were restored. Each side may have writes that the other ring would
//! leave behind, and only an operator knows which one to keep.
//!
//! **The rule.** A node ignores a *stranger*: a peer whose edition is [foreign](annulus_metadata::Lineage::is_foreign). It takes only metadata that includes
//! its own. And it gives way to a stranger that serves, unless its own generation descends from the stranger's, and it serves already.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use annulus_causality::Instant;
use annulus_membership::{Edition, Timing};
use annulus_metadata::Lineage;
use annulus_mutants::{Mutant, planted};
use annulus_ring::NodeId;

use crate::cluster::{Cluster, records};
use crate::outbox::Outbox;
use crate::stored::Records;

/// A peer whose generation includes this node's edition sends its metadata within this time, and is no stranger then.
const METADATA_ARRIVES: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct Generations {
    /// That of the [metadata](crate::catalog::Catalog::metadata).
    lineage: Lineage,
    strangers: BTreeMap<NodeId, Stranger>,
    /// Peers that have become strangers, or are no longer. The rest of the node has yet to be told.
    changed: BTreeSet<NodeId>,
    /// Whether this node has found at its start that the cluster serves in another generation. That is stored, because the node may start before the
    /// others next time. It ends with `--restored`, or when a member of its own generation confirms its epoch.
    is_kept_out: bool,
    /// The peers whose [imported](Lineage::is_imported) metadata this node has joined with its own.
    joined: BTreeSet<NodeId>,
}

#[derive(Clone, Copy, Debug)]
struct Stranger {
    edition: Edition,
    /// Whether its [epoch is confirmed](crate::cluster::epoch).
    serves: bool,
    first_heard: Instant,
    last_heard: Instant,
}

impl Stranger {
    fn is_lasting(&self) -> bool {
        self.first_heard + METADATA_ARRIVES <= self.last_heard
    }
}

impl Generations {
    pub(crate) fn new(lineage: Lineage, is_kept_out: bool) -> Generations {
        Generations {
            lineage,
            is_kept_out,
            strangers: BTreeMap::new(),
            changed: BTreeSet::new(),
            joined: BTreeSet::new(),
        }
    }

    pub(crate) fn lineage(&self) -> &Lineage {
        &self.lineage
    }

    pub(crate) fn note_joined(&mut self, peer: NodeId) {
        self.joined.insert(peer);
    }

    /// A stranger does not count as reachable, and only its metadata is looked at.
    #[inline]
    pub(crate) fn is_stranger(&self, peer: NodeId) -> bool {
        self.strangers.contains_key(&peer)
    }

    /// A peer that has become a stranger, or is no longer.
    pub(crate) fn take_changed_peer(&mut self) -> Option<NodeId> {
        self.changed.pop_first()
    }

    /// See [`Generations::is_kept_out`].
    pub(crate) fn is_kept_out(&self) -> bool {
        self.is_kept_out
    }

    pub(super) fn set_kept_out(&mut self, records: &mut impl Records, is_kept_out: bool) {
        if std::mem::replace(&mut self.is_kept_out, is_kept_out) != is_kept_out {
            records::put_kept_out(records, is_kept_out);
        }
    }
}

impl Cluster {
    /// The metadata has changed. With a new generation, other peers may be strangers.
    pub(crate) fn set_lineage(&mut self, lineage: &Lineage) {
        let before = std::mem::replace(&mut self.generations.lineage, lineage.clone()).edition();
        debug_assert!(
            before.generation != self.edition().generation || before.index <= self.edition().index,
            "a decision is final"
        );
        if before.generation == self.edition().generation && before.index > 0 {
            return;
        }
        let peers: Vec<NodeId> = self
            .membership
            .members()
            .iter()
            .map(|state| state.record.id())
            .collect();
        for peer in peers {
            let heard = self.generations.strangers.get(&peer).map(|stranger| stranger.edition);
            if let Some(edition) = heard.or_else(|| Some(self.membership.advertised_by(peer)?.edition)) {
                self.note_edition_of(peer, edition, false);
            }
        }
    }

    /// A peer has gossiped its edition, and whether it serves.
    pub(crate) fn hear_edition(
        &mut self,
        records: &mut impl Records,
        outbox: &mut Outbox,
        peer: NodeId,
        edition: Edition,
        serves: bool,
    ) {
        self.note_edition_of(peer, edition, serves);
        if let Some(warning) = self.why_peer_is_ignored(peer) {
            outbox.warn_once("generation", format!("{warning}."));
            if serves && !self.is_epoch_confirmed() && !self.generations.lineage.has_ended(edition.generation) {
                self.generations.set_kept_out(records, true);
            }
        }
    }

    fn note_edition_of(&mut self, peer: NodeId, edition: Edition, serves: bool) {
        let (known, now) = (self.generations.strangers.remove(&peer), self.now());
        let is_stranger =
            peer != self.me && self.generations.lineage.is_foreign(edition) && !planted(Mutant::ForeignMetadataTaken);
        if is_stranger {
            let stranger = Stranger {
                edition,
                serves,
                first_heard: known.map_or(now, |known| known.first_heard),
                last_heard: now,
            };
            self.generations.strangers.insert(peer, stranger);
        }
        self.generations
            .changed
            .extend((is_stranger != known.is_some()).then_some(peer));
    }

    /// Whether a node's edition says what its metadata is. Imported metadata may differ although their editions do not.
    pub(crate) fn has_joined(&self, node: NodeId) -> bool {
        !self.generations.lineage.is_imported() || node == self.me || self.generations.joined.contains(&node)
    }

    fn runs(&self, stranger: &Stranger) -> bool {
        self.now() < stranger.last_heard + Timing::of(self.settings.heartbeat).down_floor
    }

    /// What an operator must know of each stranger that runs.
    pub(crate) fn warnings_of_strangers(&self) -> impl Iterator<Item = String> {
        let peers = self.generations.strangers.keys();
        peers.filter_map(|peer| self.why_peer_is_ignored(*peer))
    }

    /// `None` unless this peer is a stranger, and runs.
    pub(crate) fn why_peer_is_ignored(&self, peer: NodeId) -> Option<String> {
        let stranger = self.generations.strangers.get(&peer);
        let stranger = stranger.filter(|stranger| stranger.is_lasting() && self.runs(stranger))?;
        let name = self.name_of(peer);
        Some(if self.generations.lineage.has_ended(stranger.edition.generation) {
            format!(
                "{name} is kept out, because this cluster was recovered or restored without it; {}",
                advice(&name)
            )
        } else {
            format!(
                "{name} is ignored, because it belongs to another generation of this cluster; choose one, and stop the nodes of the other; {SEE}"
            )
        })
    }

    /// The strangers to which this node gives way.
    fn preferred_strangers(&self) -> impl Iterator<Item = &NodeId> {
        let is_preferred = |stranger: &Stranger| {
            let is_rival = self.runs(stranger) && !self.generations.lineage.has_ended(stranger.edition.generation);
            if self.is_epoch_confirmed() {
                is_rival && stranger.serves && stranger.is_lasting()
            } else {
                // One that has served may only be cut off for a moment.
                is_rival || stranger.serves
            }
        };
        let strangers = self.generations.strangers.iter();
        strangers.filter_map(move |(peer, stranger)| is_preferred(stranger).then_some(peer))
    }

    /// Whether this node must neither serve, nor help to decide anything.
    pub(crate) fn gives_way(&self) -> bool {
        self.generations.is_kept_out || self.preferred_strangers().next().is_some()
    }

    /// Why this node must not serve. `None` unless it [gives way](Cluster::gives_way).
    pub(crate) fn why_giving_way(&self) -> Option<String> {
        self.gives_way().then(|| {
            let name = self.settings.name.as_str();
            if self.generations.is_kept_out {
                format!("its cluster was recovered or restored, and has gone on without {name}; {}", advice(name))
            } else {
                format!(
                    "it has met another generation of this cluster, at {}; choose one, and stop the nodes of the other; if this message stays, restart {name}; {SEE}",
                    self.names_of(self.preferred_strangers())
                )
            }
        })
    }
}

pub(crate) const SEE: &str = "see \"If two generations meet\" in docs/ring.md";

fn advice(name: &str) -> String {
    format!(
        "stop {name}, save the writes that only it has with `annulus export --data-dir`, and empty its directory; {SEE}"
    )
}
