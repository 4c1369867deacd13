//! Whether this node's copy of a group has the writes that its log says, and no others.
//!
//! Catching up treats strong partitions like all others. It repairs damage and fills new copies, and brings only what some owner has applied. But it may
//! bring a part of a transaction, and before the log does.
//!
//! **The rule.** A leader serves, and a change feed shows a group, only while the copy is [exact](GroupCopy::is_exact).

use std::collections::BTreeMap;

use annulus_causality::CausalContext;
use annulus_ring::{Group, PartitionId};
use annulus_storage::Frontier;

use super::Store;
use crate::cluster::Cluster;

#[derive(Debug, Default)]
pub(crate) struct Frontiers {
    /// Each group as of its last applied entry. A new replica has none before its first snapshot.
    applied: BTreeMap<Group, Frontier>,
    /// An epoch, and how many groups its change of the ring must wait for at this node.
    unmoved: (u64, u64),
}

impl Frontiers {
    pub(crate) fn get(&self, group: Group) -> Option<&Frontier> {
        self.applied.get(&group)
    }

    pub(crate) fn set(&mut self, group: Group, frontier: Frontier) {
        self.applied.insert(group, frontier);
    }

    pub(crate) fn remove(&mut self, group: Group) {
        self.applied.remove(&group);
    }

    pub(crate) fn set_unmoved(&mut self, cluster: &Cluster, groups: u64) {
        self.unmoved = (cluster.epoch(), groups);
    }

    /// How many groups the change of the ring must wait for at this node.
    pub(super) fn unmoved(&self, cluster: &Cluster) -> u64 {
        match self.unmoved {
            (epoch, count) if epoch == cluster.epoch() => count,
            _ => u64::from(cluster.ring.has_groups()),
        }
    }
}

/// The writes that this node has stored of a group, and those that it has applied from the group's log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GroupCopy<'a> {
    group: Group,
    pub(crate) clock: &'a CausalContext,
    frontier: Option<&'a Frontier>,
}

impl GroupCopy<'_> {
    /// Whether the copy has all writes up to this frontier.
    pub(crate) fn has_reached(self, frontier: &Frontier) -> bool {
        frontier.dots(self.group).is_subset(self.clock)
    }

    /// Whether the copy has the writes of all applied entries.
    pub(crate) fn is_complete(self) -> bool {
        self.frontier.is_some_and(|frontier| self.has_reached(frontier))
    }

    /// Whether it has these, and no others.
    pub(crate) fn is_exact(self) -> bool {
        self.frontier.is_some_and(|frontier| {
            !frontier.is_inheriting && Frontier::dots_in(self.group, self.clock) == frontier.dots(self.group)
        })
    }

    /// Whether the copy has writes that this frontier lacks: later ones, or those of another history.
    pub(crate) fn has_unlogged_writes(self, frontier: &Frontier) -> bool {
        !frontier.is_inheriting && !Frontier::dots_in(self.group, self.clock).is_subset(&frontier.dots(self.group))
    }
}

impl Store {
    pub(crate) fn partition_of(&self, group: Group) -> PartitionId {
        group.partition(self.replica.layout().partitions())
    }

    pub(crate) fn copy_of(&self, group: Group) -> GroupCopy<'_> {
        GroupCopy {
            group,
            clock: self.replica.clock(self.partition_of(group)),
            frontier: self.frontiers.get(group),
        }
    }

    /// The frontier with the earlier reigns closed, which keeps clocks small. `None` if they are closed already, or if a holder's dots of
    /// them may differ from the log's: closing would make its extra writes look deleted.
    pub(crate) fn with_reigns_closed(&self, cluster: &Cluster, group: Group, frontier: &Frontier) -> Option<Frontier> {
        if frontier.has_closed_reigns(group) {
            return None;
        }
        let (partition, actor) = (self.partition_of(group), frontier.actor(group));
        // A dot of the present reign shows that the clock is not an old one.
        let agrees = |clock: &CausalContext| {
            clock.max_counter(actor) > 0 && clock.before(actor.node, actor.incarnation) == frontier.earlier_dots
        };
        let mut holders = cluster.ring.other_holders(partition).into_iter();
        let all_agree = agrees(self.replica.clock(partition))
            && holders.all(|holder| self.heard.get(holder, partition).is_some_and(agrees));
        all_agree.then(|| {
            let mut after = frontier.clone();
            after.earlier_dots.union(&frontier.closable_reigns(group));
            after
        })
    }

    /// Whether this node has caught up with all other owners of a group since it started or lost data. What it lacks then, nobody has applied.
    pub(crate) fn has_caught_up_in(&self, cluster: &Cluster, group: Group) -> bool {
        cluster.is_epoch_confirmed() && self.confirmation.is_confirmed(self.partition_of(group))
    }
}
