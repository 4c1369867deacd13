//! Keeps a change from ending before new owners of the last release have the last writes of this node.
//!
//! A new owner must catch up with the owners that leave once more in [`Stage::ReadingNew`] (ADR 22). Nodes of protocol 10 do not know
//! that. They still fetch what they lack sooner or later, so an owner that leaves waits for that.

use std::collections::BTreeMap;

use annulus_causality::CausalContext;
use annulus_ring::{NodeId, PartitionId, Stage, Topology};

use crate::cluster::Cluster;
use crate::data::store::Store;

/// The clocks of the partitions that this node gives up, from a moment when all writes went to the new owners too.
#[derive(Debug, Default)]
pub(crate) struct LastWrites(BTreeMap<PartitionId, CausalContext>);

impl Store {
    /// Call this whenever this node begins to act in an epoch.
    pub(crate) fn note_last_writes(&mut self, cluster: &Cluster) {
        let reads_moved = |topology: &&Topology| {
            let change = topology.change();
            change.is_some_and(|change| change.stage == Stage::ReadingNew) && !topology.is_lost(cluster.me())
        };
        let topology = cluster.topology().filter(reads_moved);
        // The log of a strong bucket brings all its writes.
        let is_given_up = |partition: PartitionId| {
            !partition.placement.is_strong()
                && topology.is_some_and(|topology| topology.leaving_owners(partition).contains(&cluster.me()))
        };
        let given_up = cluster.partitions_where(is_given_up).into_iter();
        let clocks = given_up.map(|partition| (partition, self.replica.clock(partition).clone()));
        self.last_writes = LastWrites(clocks.filter(|(_, clock)| !clock.is_empty()).collect());
    }

    /// The number of partitions in which a new owner of the last release may lack writes of this node.
    pub(super) fn not_handed_over(&self, cluster: &Cluster) -> u64 {
        let is_open = |(partition, ours): &(&PartitionId, &CausalContext)| {
            let has_them = |owner: NodeId| {
                let theirs = self.heard.get(owner, **partition);
                theirs.is_some_and(|theirs| ours.is_subset(theirs))
            };
            !cluster.outdated_new_owners(**partition).all(has_them)
        };
        self.last_writes.0.iter().filter(is_open).count() as u64
    }
}
