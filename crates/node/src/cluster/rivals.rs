//! Stores the [rivals](annulus_ring::Topology::skipping) that this node has heard of, until the ring has passed them.
//!
//! A node may have decided one of them, with a majority or alone, and be lost before it has told anybody. If that node returns with the
//! latest epoch, all others take its ring, and lose the writes on the members that it gives up. Only a [conflict](crate::cluster::forks) stops that.

use annulus_causality::{DecodeError, Reader, put_bytes, put_varint};
use annulus_ring::Topology;

use crate::cluster::{Cluster, records};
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
        let Ok(topology) = Topology::decode(encoded) else {
            return;
        };
        let rival = Rival { proposed_for, topology };
        if rival.topology.epoch() > proposed_for && self.is_ahead(&rival) && !self.rivals.contains(&rival) {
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
