//! Checks this node's records before other owners delete their copies.
//!
//! **The rule.** Before a change ends, an owner that stays checks [its engine's files](super::files), and reads each partition with writes that no other
//! staying owner has. If it finds damage, the owners that leave still have the data.

use std::collections::BTreeMap;

use annulus_causality::CausalContext;
use annulus_mutants::{Mutant, planted};
use annulus_ring::{NodeId, PartitionId, Topology};
use annulus_sorting::Gather as _;
use annulus_storage::scrub;

use crate::cluster::Cluster;
use crate::data::store::Store;
use crate::data::store::files::FileCheckState;

/// What may still need the check in the present stage.
#[derive(Debug, Default)]
pub(crate) struct UncheckedCopies {
    /// The partitions, with their clocks from the start of the stage.
    clocks: BTreeMap<PartitionId, CausalContext>,
    /// The sub-range in which the last step has ended.
    at: Option<(PartitionId, u8)>,
    pub(super) files: FileCheckState,
    /// Why the last check of the files has failed. It stays while the next one runs.
    pub(super) warning: Option<String>,
}

impl UncheckedCopies {
    pub(crate) fn count(&self) -> u64 {
        self.clocks.len() as u64
    }

    /// Whether to hide a partition's clock from a peer. If the peer saw it, the peer would report that its own copy can be deleted.
    pub(crate) fn is_withheld(&self, cluster: &Cluster, peer: NodeId, partition: PartitionId) -> bool {
        let gives_back = |topology: &Topology| topology.gives_back() && topology.gains(peer, partition);
        self.clocks.contains_key(&partition) && cluster.topology().is_some_and(gives_back)
    }

    /// The scrub has checked everything from [`Store::next_unchecked`] up to, but not including, `next`.
    pub(crate) fn note_checked(&mut self, next: Option<(PartitionId, u8)>) {
        self.at = next;
        self.clocks
            .retain(|partition, _| next.is_some_and(|(until, _)| until <= *partition));
    }
}

impl Store {
    /// Call this whenever this node begins to act in an epoch.
    pub(crate) fn note_last_copies(&mut self, cluster: &Cluster) {
        self.unchecked_copies = UncheckedCopies::default();
        let Some(topology) = cluster.topology().filter(|_| !planted(Mutant::LastCopyTrusted)) else {
            return;
        };
        let may_be_last = |partition| topology.may_keep_last_copies(cluster.me(), partition);
        let partitions = cluster.ring.partitions_where(may_be_last).into_iter();
        let clocks = partitions.map(|partition| (partition, self.replica.clock(partition).clone()));
        self.unchecked_copies.clocks = clocks.filter(|(_, clock)| !clock.is_empty()).gather();
        if !self.unchecked_copies.clocks.is_empty() {
            scrub::restart_sub_range(&mut self.replica);
        }
    }

    /// The sub-range to check next. The partitions before it have turned out not to need the check.
    pub(crate) fn next_unchecked(&mut self, cluster: &Cluster) -> Option<(PartitionId, u8)> {
        while let Some((&partition, clock)) = self.unchecked_copies.clocks.first_key_value() {
            if self.keeps_last_copies(cluster, partition, clock) {
                let begun = self.unchecked_copies.at.filter(|(at, _)| *at == partition);
                return begun.or(Some((partition, 0)));
            }
            self.unchecked_copies.clocks.pop_first();
        }
        // No partition is left. Dropping the state also cancels the check of the files.
        self.unchecked_copies = UncheckedCopies::default();
        None
    }

    /// Whether an owner that leaves may have some of these writes, while no other one that stays is known to.
    fn keeps_last_copies(&self, cluster: &Cluster, partition: PartitionId, clock: &CausalContext) -> bool {
        let Some(topology) = cluster.topology() else {
            return false;
        };
        // An earlier clock may be from before a loss of data.
        let fresh = |peer: NodeId| {
            let heard = self.heard.get(peer, partition);
            heard.filter(|_| self.heard.is_fresh(cluster, peer, partition))
        };
        let staying = topology.lasting_owners(partition);
        let others = staying.iter().filter_map(|owner| fresh(*owner));
        let alone = others.fold(clock.clone(), |ours, theirs| ours.difference(theirs));
        let may_have_some = |leaving: NodeId| fresh(leaving).is_none_or(|theirs| alone.difference(theirs) != alone);
        let mut leaving = topology
            .holders(partition)
            .into_iter()
            .filter(|holder| !staying.contains(holder));
        !alone.is_empty() && leaving.any(may_have_some)
    }
}
