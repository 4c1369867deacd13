//! The clocks of co-owners, as last heard. They say how many owners have what a client has seen.

mod count;

use std::collections::BTreeMap;

use annulus_causality::CausalContext;
use annulus_coordinator::Spread;
use annulus_ring::{NodeId, PartitionId};

pub(crate) use self::count::count_writes;
use crate::cluster::Cluster;
use crate::data::store::Store;

type Clocks = BTreeMap<NodeId, BTreeMap<PartitionId, Heard>>;

/// A co-owner's clock of a partition.
#[derive(Debug)]
pub(crate) struct Heard {
    pub(crate) clock: CausalContext,
    /// The co-owner's epoch when it sent the clock, or an earlier one.
    pub(crate) epoch: u64,
}

/// The clocks of co-owners.
#[derive(Debug, Default)]
pub(crate) struct HeardClocks {
    /// For each co-owner whose connection is up. They are about a second old.
    present: Clocks,
    /// What owners had when their connections broke. Only for reports: nothing may rely on them.
    past: Clocks,
}

impl HeardClocks {
    pub(crate) fn get(&self, peer: NodeId, partition: PartitionId) -> Option<&CausalContext> {
        Some(&self.present.get(&peer)?.get(&partition)?.clock)
    }

    /// Whether a peer knew this node's epoch when it last showed its clock of a partition.
    pub(crate) fn is_fresh(&self, cluster: &Cluster, peer: NodeId, partition: PartitionId) -> bool {
        let heard = self.present.get(&peer).and_then(|clocks| clocks.get(&partition));
        heard.is_some_and(|heard| heard.epoch >= cluster.epoch())
    }

    /// A peer has just shown its clock of a partition. Returns what was heard before.
    pub(crate) fn replace(&mut self, peer: NodeId, partition: PartitionId, heard: Heard) -> Option<Heard> {
        if let Some(past) = self.past.get_mut(&peer) {
            past.remove(&partition);
        }
        self.present.entry(peer).or_default().insert(partition, heard)
    }

    /// [`HeardClocks::replace`] for a clock that is usually known already. Returns whether it has changed.
    pub(crate) fn update(&mut self, peer: NodeId, partition: PartitionId, clock: &CausalContext, epoch: u64) -> bool {
        let heard = self
            .present
            .get_mut(&peer)
            .and_then(|clocks| clocks.get_mut(&partition));
        if let Some(heard) = heard.filter(|heard| heard.clock == *clock) {
            heard.epoch = epoch;
            return false;
        }
        let clock = clock.clone();
        self.replace(peer, partition, Heard { clock, epoch });
        true
    }

    /// Whether the connection to a peer is up, and it has sent clocks.
    pub(super) fn has_any_of(&self, peer: NodeId) -> bool {
        self.present.contains_key(&peer)
    }

    pub(crate) fn of(&self, peer: NodeId) -> impl Iterator<Item = (PartitionId, &CausalContext)> {
        let clocks = self.present.get(&peer).into_iter().flatten();
        clocks.map(|(partition, heard)| (*partition, &heard.clock))
    }

    /// The peer's clock of a partition, if it has dots that `ours` lacks.
    pub(crate) fn beyond(&self, peer: NodeId, partition: PartitionId, ours: &CausalContext) -> Option<CausalContext> {
        let clock = self.get(peer, partition)?;
        (!clock.is_subset(ours)).then(|| clock.clone())
    }

    /// The dots of `ours` that none of these owners has. If all of them are away, this depends on what they had before. `None` if that is
    /// unknown, too.
    pub(super) fn lacking(
        &self,
        owners: &[NodeId],
        partition: PartitionId,
        ours: &CausalContext,
    ) -> Option<CausalContext> {
        debug_assert!(!owners.is_empty(), "a region is listed only if it has owners");
        let in_none = |clocks: &Clocks| {
            let mut theirs = owners.iter().filter_map(|owner| clocks.get(owner)?.get(&partition));
            let mut lacking = ours.difference(&theirs.next()?.clock);
            while !lacking.is_empty()
                && let Some(theirs) = theirs.next()
            {
                lacking = lacking.difference(&theirs.clock);
            }
            Some(lacking)
        };
        in_none(&self.present).or_else(|| in_none(&self.past))
    }

    /// Sets what an owner that is away probably had.
    pub(super) fn assume(&mut self, peer: NodeId, partition: PartitionId, clock: CausalContext) {
        self.past
            .entry(peer)
            .or_default()
            .insert(partition, Heard { clock, epoch: 0 });
    }

    /// The connection to a peer is down.
    pub(crate) fn forget(&mut self, peer: NodeId) {
        if let Some(clocks) = self.present.remove(&peer) {
            self.past.entry(peer).or_default().extend(clocks);
        }
    }

    /// Forgets the partitions that this node and the peer no longer share.
    pub(crate) fn keep_only(&mut self, is_shared: impl Fn(NodeId, PartitionId) -> bool) {
        for (peer, clocks) in self.present.iter_mut().chain(&mut self.past) {
            clocks.retain(|partition, _| is_shared(*peer, *partition));
        }
        self.past.retain(|_, clocks| !clocks.is_empty());
    }
}

impl Store {
    /// How many owners of a partition this node knows to have these dots. The partition may have been divided since.
    pub(crate) fn spread_of(&self, cluster: &Cluster, partition: PartitionId, dots: &CausalContext) -> Spread {
        let is_present = partition.is_one_of(self.replica.layout().partitions());
        if !is_present || !cluster.ring.holds(partition) || !dots.is_subset(self.replica.clock(partition)) {
            return Spread::Nowhere;
        }
        let has = |peer: NodeId| {
            self.heard
                .get(peer, partition)
                .is_some_and(|clock| dots.is_subset(clock))
        };
        let mut lacking = cluster.ring.other_holders(partition);
        lacking.retain(|peer| !has(*peer));
        match cluster.topology() {
            _ if lacking.is_empty() => Spread::Everywhere,
            Some(topology) if topology.has_majority_without(&lacking, partition) => Spread::Majority,
            _ => Spread::Somewhere,
        }
    }
}
