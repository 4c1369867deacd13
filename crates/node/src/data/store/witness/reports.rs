//! What peers have reported about their disks, and what this node reports about its own.

use std::collections::BTreeMap;

use annulus_membership::Witnessed;
use annulus_mutants::{Mutant, planted};
use annulus_ring::NodeId;

/// Number of earlier incarnations to remember. Each peer reports only the last one that it saw.
const MAX_INCARNATIONS: usize = 64;

/// What peers reported about their disks, and where this node's earlier incarnations ended.
#[derive(Debug)]
pub(crate) struct Witness {
    /// The last report of each peer about its own disk.
    peers: BTreeMap<NodeId, Witnessed>,
    /// For each earlier incarnation, the last batch that this directory or a peer has seen.
    last_batches: BTreeMap<u64, u64>,
    /// This node reports nothing until this batch is durable. The batch records that all partitions are recovering.
    silent_until: u64,
    /// Change feeds cannot continue at places that earlier incarnations have named: this may be another directory.
    pub(super) history_from: u64,
}

impl Witness {
    pub(crate) fn new(peers: BTreeMap<NodeId, Witnessed>, last_batches: BTreeMap<u64, u64>) -> Witness {
        Witness {
            peers,
            last_batches,
            silent_until: 0,
            history_from: 0,
        }
    }

    pub(crate) fn end_incarnation(&mut self, incarnation: u64, batch: u64) {
        if incarnation > 0 {
            self.last_batches.insert(incarnation, batch);
        }
        while self.last_batches.len() > MAX_INCARNATIONS {
            self.last_batches.pop_first();
        }
    }

    pub(crate) fn last_batches(&self) -> &BTreeMap<u64, u64> {
        &self.last_batches
    }

    pub(super) fn peers(&self) -> &BTreeMap<NodeId, Witnessed> {
        &self.peers
    }

    /// Takes a peer's report about its disk. Returns whether it is new and must be stored. Batch 0 is ignored: an incarnation
    /// that has not written yet must not replace the report of the one before it.
    pub(super) fn update_peer(&mut self, peer: NodeId, said: Witnessed) -> bool {
        said.batch > 0 && self.peers.insert(peer, said) != Some(said)
    }

    pub(crate) fn of_peer(&self, peer: NodeId) -> Option<Witnessed> {
        self.peers.get(&peer).copied()
    }

    /// This node's report to its peers. `durable` is the last durable batch with writes or votes.
    pub(crate) fn to_tell(&self, incarnation: u64, durable: u64) -> Witnessed {
        let batch = if durable < self.silent_until { 0 } else { durable };
        Witnessed { incarnation, batch }
    }

    /// Whether `said` proves that this directory is outdated. `said` is an earlier report of this node, repeated by a peer.
    /// `incarnation` is the current one.
    pub(crate) fn contradicts(&self, incarnation: u64, said: Witnessed) -> bool {
        let is_forgotten =
            self.last_batches.len() == MAX_INCARNATIONS && self.last_batches.keys().next() > Some(&said.incarnation);
        let ended = self.last_batches.get(&said.incarnation);
        said.incarnation != incarnation
            && !is_forgotten
            && ended.is_none_or(|batch| *batch < said.batch)
            && !planted(Mutant::OldDiskTrusted)
    }

    /// The node now recovers what the directory lacks, so `said` no longer contradicts it. Batch `from_batch` records that all
    /// partitions are recovering.
    pub(crate) fn accept(&mut self, said: Witnessed, from_batch: u64) {
        debug_assert!(from_batch >= self.silent_until.max(1), "batches only increase");
        self.silent_until = from_batch;
        self.end_incarnation(said.incarnation, said.batch);
    }

    /// The log of earlier incarnations may be that of another directory.
    pub(crate) fn begin_history(&mut self, incarnation: u64) {
        self.history_from = incarnation;
    }

    /// Whether a peer has shown since the start that this directory is outdated.
    pub(super) fn was_contradicted(&self) -> bool {
        self.silent_until > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn said(incarnation: u64, batch: u64) -> Witnessed {
        Witnessed { incarnation, batch }
    }

    #[test]
    fn an_old_directory_is_detected_even_after_it_has_written_more() {
        let mut witness = Witness::new(BTreeMap::new(), BTreeMap::new());
        witness.end_incarnation(5, 500);
        witness.end_incarnation(9, 2_000);
        assert!(!witness.contradicts(10, said(5, 500)));
        assert!(
            witness.contradicts(10, said(5, 1_000)),
            "incarnation 5 wrote more after the copy"
        );
        assert!(
            witness.contradicts(10, said(7, 1)),
            "incarnation 7 started after the copy"
        );
        assert!(!witness.contradicts(10, said(10, 9_999)), "the current incarnation");
        witness.accept(said(5, 1_000), 2_001);
        assert!(!witness.contradicts(10, said(5, 1_000)), "already accepted");
        assert_eq!(
            witness.to_tell(10, 2_000),
            said(10, 0),
            "the recovery is not durable yet"
        );
        assert_eq!(witness.to_tell(10, 2_001), said(10, 2_001));
    }

    #[test]
    fn a_new_incarnation_without_writes_does_not_replace_the_last_report() {
        let mut witness = Witness::new(BTreeMap::new(), BTreeMap::new());
        assert!(witness.update_peer(NodeId(1), said(5, 1_000)));
        assert!(!witness.update_peer(NodeId(1), said(9, 0)));
        assert_eq!(witness.of_peer(NodeId(1)), Some(said(5, 1_000)));
    }
}
