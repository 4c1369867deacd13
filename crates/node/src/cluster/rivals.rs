//! Remembers accepted topologies that skip epochs, until the ring has passed them.
//!
//! A node may have decided one of them, with a majority or alone, and be lost before it has told anybody. If that node returns with the
//! latest epoch, all others take its ring, and lose the writes on the members that it gives up.

use annulus_ring::Topology;

use crate::cluster::Cluster;

#[derive(Debug, Default)]
pub(crate) struct Rivals {
    /// Each with the epoch that it was proposed for.
    known: Vec<(u64, Topology)>,
}

impl Rivals {
    pub(super) fn note(&mut self, epoch: u64, encoded: &[u8]) {
        let skipping = Topology::decode(encoded).ok().filter(|rival| rival.epoch() > epoch);
        let new = skipping
            .map(|rival| (epoch, rival))
            .filter(|rival| !self.known.contains(rival));
        self.known.extend(new);
    }
}

impl Cluster {
    /// This node or another voter has accepted `encoded` for `epoch`.
    pub(crate) fn note_rival(&mut self, epoch: u64, encoded: &[u8]) {
        let present = self.epoch();
        self.votes.rivals.known.retain(|(_, rival)| rival.epoch() > present);
        self.votes.rivals.note(epoch, encoded);
    }

    /// The topologies that the next one must outrank if it skips epochs.
    pub(crate) fn rivals(&self) -> Vec<Topology> {
        self.later_rivals().map(|(_, rival)| rival.clone()).collect()
    }

    /// Whether the voters have decided against a topology that has a later epoch than their choice.
    pub(crate) fn is_outranked(&self) -> bool {
        self.later_rivals().any(|(epoch, _)| *epoch <= self.epoch())
    }

    /// Only a restore may begin a generation, so rivals in another one do not count.
    fn later_rivals(&self) -> impl Iterator<Item = &(u64, Topology)> {
        let known = self.votes.rivals.known.iter();
        known.filter(|(_, rival)| rival.epoch() > self.epoch() && rival.generation() == self.generation())
    }
}
