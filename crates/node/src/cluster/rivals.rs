//! Stores the [rivals](annulus_ring::Topology::skipping) that this node has heard of, until the ring has passed them.
//!
//! A node may have decided one of them, with a majority or alone, and be lost before it has told anybody. If the others took its ring when it
//! returns, they would lose the writes on the members that it gives up.

use annulus_causality::{DecodeError, Reader, put_bytes, put_varint};
use annulus_ring::{NodeId, Topology};

use crate::cluster::{Cluster, records};
use crate::outbox::Outbox;
use crate::stored::{Records, encoded};

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Rival {
    /// The epoch that the voters were asked about. The topology's own epoch is later.
    proposed_for: u64,
    topology: Topology,
}

impl Rival {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.proposed_for);
        put_bytes(out, &encoded(|out| self.topology.encode(out)));
    }

    pub(super) fn decode(reader: &mut Reader) -> Result<Rival, DecodeError> {
        let proposed_for = reader.varint("epoch")?;
        let topology = Topology::decode(&reader.bytes("rival")?).map_err(|_| reader.malformed("rival"))?;
        Ok(Rival { proposed_for, topology })
    }
}

impl Cluster {
    /// Remembers a topology that was proposed for an epoch, if it skips epochs.
    pub(crate) fn note_rival(&mut self, records: &mut impl Records, proposed_for: u64, encoded: &[u8]) {
        if let Ok(topology) = Topology::decode(encoded) {
            self.store_rival(records, Rival { proposed_for, topology });
        }
    }

    /// Decides whether this node may take a later ring that may be a [fork](Topology::removed_member_of).
    ///
    /// **The rule.** Only a member can bring a fork into the ring. Once all members say that they have this node's topology, the fork is a rival.
    pub(crate) fn screen_fork(&mut self, records: &mut impl Records, outbox: &mut Outbox, later: &Topology) -> bool {
        let Some((own, removed)) = self
            .topology()
            .and_then(|own| Some((own, own.removed_member_of(later)?)))
        else {
            return true;
        };
        if own.members().into_iter().any(|member| self.is_peer_ahead(member)) {
            return true;
        }
        let text = format!(
            "This node ignores a later ring that still has {}, although that node was removed. A node that was declared lost may run again: \
             stop it. Otherwise the ring passes that epoch once all members answer. If this node is the outdated one, empty its directory.",
            self.name_of(removed)
        );
        outbox.warn_once("fork", text);
        if self.all_members_agree() {
            let (proposed_for, topology) = (self.epoch(), later.clone());
            self.store_rival(records, Rival { proposed_for, topology });
        }
        false
    }

    /// Whether a peer says that it knows a later epoch than this node.
    pub(crate) fn is_peer_ahead(&self, peer: NodeId) -> bool {
        self.advertised_now(peer).is_some_and(|said| said.epoch > self.epoch())
    }

    /// Whether all other members say that they have this node's topology.
    pub(crate) fn all_members_agree(&self) -> bool {
        let agrees = |member: NodeId| {
            let said = self.advertised_now(member);
            member == self.me || said.is_some_and(|said| said.topology_fingerprint == self.topology_fingerprint())
        };
        self.topology().is_some_and(|own| own.members().into_iter().all(agrees))
    }

    fn store_rival(&mut self, records: &mut impl Records, rival: Rival) {
        if rival.topology.epoch() > rival.proposed_for && self.is_ahead(&rival) && !self.rivals.contains(&rival) {
            let present = self.epoch();
            self.rivals.retain(|known| known.topology.epoch() > present);
            self.rivals.push(rival);
            records::put_rivals(records, &self.rivals);
        }
    }

    /// The topologies that the next one must outrank if it skips epochs.
    pub(crate) fn rivals(&self) -> Vec<&Topology> {
        let ahead = self.rivals.iter().filter(|rival| self.is_ahead(rival));
        ahead.map(|rival| &rival.topology).collect()
    }

    /// Whether the voters have decided against a topology that has a later epoch than their choice.
    pub(crate) fn has_rival_to_skip(&self) -> bool {
        let mut rejected = self.rivals.iter().filter(|rival| rival.proposed_for <= self.epoch());
        rejected.any(|rival| self.is_ahead(rival))
    }

    /// Only a restore may begin a generation, so a rival in another one does not count.
    fn is_ahead(&self, rival: &Rival) -> bool {
        rival.topology.epoch() > self.epoch() && rival.topology.generation() == self.generation()
    }
}
