//! Whether this node's copy of a group has the writes that its log says, and no others.
//!
//! Catching up repairs damage and fills new copies, as in all partitions, and brings only what some owner has applied. But it may bring a part of a
//! transaction, and before the log does.
//!
//! **The rules.** A leader serves, and a change feed shows a group, only while the copy is [exact](Store::is_exact). A copy that can follow its log
//! [takes nothing else](Store::follows_log).

use std::collections::{BTreeMap, BTreeSet};

use annulus_causality::CausalContext;
use annulus_ring::{Group, PartitionId};
use annulus_storage::{Frontier, Writes};

use super::Store;
use crate::cluster::Cluster;
use crate::outbox::Outbox;

#[derive(Debug, Default)]
pub(crate) struct Frontiers {
    /// Each group as of its last applied entry. A new replica has none before its first snapshot.
    pub(crate) applied: BTreeMap<Group, Frontier>,
    /// The groups whose replicas have a snapshot, and wait for its writes.
    awaited: BTreeSet<Group>,
    /// An epoch, and how many groups its change of the ring must wait for at this node.
    pub(crate) unmoved: (u64, u64),
}

impl Store {
    pub(crate) fn frontier(&self, group: Group) -> Option<&Frontier> {
        self.frontiers.applied.get(&group)
    }

    pub(crate) fn clock_of(&self, group: Group) -> &CausalContext {
        self.replica.clock(group.partition(self.replica.layout()))
    }

    /// Whether the copy has all writes up to this frontier.
    pub(crate) fn has_reached(&self, group: Group, frontier: &Frontier) -> bool {
        let clock = self.clock_of(group);
        let first = clock.ranges_of(frontier.actor(group)).next();
        let without_gap = first
            .filter(|range| *range.start() == 1)
            .map_or(0, |range| *range.end());
        without_gap >= frontier.last_dot && frontier.inherited.is_subset(clock)
    }

    /// Whether the copy has the writes of all applied entries.
    pub(crate) fn is_complete(&self, group: Group) -> bool {
        self.frontier(group)
            .is_some_and(|frontier| self.has_reached(group, frontier))
    }

    /// Whether it has these, and no later ones.
    pub(crate) fn is_exact(&self, group: Group) -> bool {
        self.frontier(group).is_some_and(|frontier| {
            !frontier.is_inheriting && !self.is_ahead(group, frontier) && self.has_reached(group, frontier)
        })
    }

    /// Whether the copy has writes after this frontier.
    pub(crate) fn is_ahead(&self, group: Group, frontier: &Frontier) -> bool {
        self.clock_of(group).max_counter(frontier.actor(group)) > frontier.last_dot
    }

    /// Applies the writes of an entry. If a record is damaged, the copy is incomplete until it has caught up.
    pub(crate) fn apply_writes(&mut self, cluster: &Cluster, outbox: &mut Outbox, group: Group, writes: Writes) {
        self.frontiers.applied.insert(group, writes.after.clone());
        if let Err(error) = self.replica.apply_writes(group, writes) {
            self.on_damaged_record(cluster, outbox, group.partition(self.replica.layout()), &error);
        }
    }

    /// The writes that the copy has of the histories before this one.
    pub(crate) fn earlier_dots(&self, group: Group, generation: u64) -> CausalContext {
        self.clock_of(group).before(Frontier::node_of(group), generation)
    }

    /// Whether a partition has groups, and their logs will bring all that it lacks. Then it must not catch up: if two copies have diverged, they use
    /// the same dots for different writes, and each would take the other's for deleted.
    pub(crate) fn follows_log(&self, cluster: &Cluster, partition: PartitionId) -> bool {
        let placement = partition.placement;
        let Some(topology) = cluster.topology().filter(|_| placement.is_strong()) else {
            return false;
        };
        let (first, last) = self.replica.layout().range(partition.index);
        let groups = topology
            .groups()
            .range(Group::at(placement, first)..=Group::at(placement, last));
        groups.map(|(group, _)| *group).all(|group| {
            let is_complete = |frontier: &Frontier| !frontier.is_inheriting && self.has_reached(group, frontier);
            !self.frontiers.awaited.contains(&group) && self.frontier(group).is_some_and(is_complete)
        })
    }

    pub(crate) fn note_snapshot(&mut self, group: Group, is_awaited: bool) {
        if is_awaited {
            self.frontiers.awaited.insert(group);
        } else {
            self.frontiers.awaited.remove(&group);
        }
    }

    /// Deletes this node's copy of a group, and gets another one.
    pub(crate) fn start_group_over(&mut self, cluster: &Cluster, outbox: &mut Outbox, group: Group) {
        match self.replica.erase_group(group) {
            Ok(()) => self.unconfirm_group(cluster, group),
            Err(error) => self.on_unreadable(outbox, "erase", &error),
        }
    }

    /// Makes this node catch up with all other owners of a group.
    pub(crate) fn unconfirm_group(&mut self, cluster: &Cluster, group: Group) {
        self.unconfirm(cluster, group.partition(self.replica.layout()));
    }

    /// Whether it has done so since it started or lost data. What it lacks then, nobody has applied.
    pub(crate) fn has_caught_up_in(&self, cluster: &Cluster, group: Group) -> bool {
        cluster.is_epoch_confirmed() && self.confirmation.is_confirmed(group.partition(self.replica.layout()))
    }

    /// How many groups the change of the ring must wait for at this node.
    pub(super) fn unmoved_groups(&self, cluster: &Cluster) -> u64 {
        match self.frontiers.unmoved {
            (epoch, count) if epoch == cluster.epoch() => count,
            _ => u64::from(cluster.has_groups()),
        }
    }
}
