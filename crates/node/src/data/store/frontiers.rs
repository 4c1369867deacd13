//! Whether this node's copy of a group has the writes that its log says, and no others.
//!
//! Catching up treats strong partitions like all others. It repairs damage and fills new copies, and brings only what some owner has applied. But it may
//! bring a part of a transaction, and before the log does.
//!
//! **The rule.** A leader serves, and a change feed shows a group, only while the copy is [exact](Store::is_exact).

use std::collections::BTreeMap;

use annulus_causality::CausalContext;
use annulus_ring::Group;
use annulus_storage::{Frontier, Writes};

use super::Store;
use crate::cluster::Cluster;
use crate::outbox::Outbox;

#[derive(Debug, Default)]
pub(crate) struct Frontiers {
    /// Each group as of its last applied entry. A new replica has none before its first snapshot.
    pub(crate) applied: BTreeMap<Group, Frontier>,
    /// An epoch, and how many groups its change of the ring must wait for at this node.
    pub(crate) unmoved: (u64, u64),
}

impl Store {
    pub(crate) fn frontier(&self, group: Group) -> Option<&Frontier> {
        self.frontiers.applied.get(&group)
    }

    pub(crate) fn clock_of(&self, group: Group) -> &CausalContext {
        self.replica.clock(group.partition(self.replica.layout().partitions()))
    }

    /// Whether the copy has all writes up to this frontier.
    pub(crate) fn has_reached(&self, group: Group, frontier: &Frontier) -> bool {
        frontier.dots(group).is_subset(self.clock_of(group))
    }

    /// Whether the copy has the writes of all applied entries.
    pub(crate) fn is_complete(&self, group: Group) -> bool {
        self.frontier(group)
            .is_some_and(|frontier| self.has_reached(group, frontier))
    }

    /// Whether it has these, and no others.
    pub(crate) fn is_exact(&self, group: Group) -> bool {
        self.frontier(group).is_some_and(|frontier| {
            !frontier.is_inheriting && Frontier::dots_in(group, self.clock_of(group)) == frontier.dots(group)
        })
    }

    /// Whether the copy has writes that this frontier lacks: later ones, or those of another history.
    pub(crate) fn has_unlogged_writes(&self, group: Group, frontier: &Frontier) -> bool {
        !frontier.is_inheriting && !Frontier::dots_in(group, self.clock_of(group)).is_subset(&frontier.dots(group))
    }

    /// The frontier with the earlier reigns closed, which keeps clocks small. `None` if they are closed already, or if a holder's dots of
    /// them may differ from the log's: closing would make its extra writes look deleted.
    pub(crate) fn with_reigns_closed(&self, cluster: &Cluster, group: Group, frontier: &Frontier) -> Option<Frontier> {
        if frontier.has_closed_reigns(group) {
            return None;
        }
        let (partition, actor) = (
            group.partition(self.replica.layout().partitions()),
            frontier.actor(group),
        );
        // A dot of the present reign shows that the clock is not an old one.
        let agrees = |clock: &CausalContext| {
            clock.max_counter(actor) > 0 && clock.before(actor.node, actor.incarnation) == frontier.earlier_dots
        };
        let mut holders = cluster.other_holders(partition).into_iter();
        let all_agree =
            agrees(self.clock_of(group)) && holders.all(|holder| self.heard.get(holder, partition).is_some_and(agrees));
        all_agree.then(|| {
            let mut after = frontier.clone();
            after.earlier_dots.union(&frontier.closable_reigns(group));
            after
        })
    }

    /// Applies the writes of an entry. If a record is damaged, the copy is incomplete until it has caught up.
    pub(crate) fn apply_writes(&mut self, cluster: &Cluster, outbox: &mut Outbox, group: Group, writes: Writes) {
        if writes.writes.is_empty() && writes.after.has_closed_reigns(group) && self.is_complete(group) {
            let closed = writes.after.closable_reigns(group);
            self.replica
                .close(group.partition(self.replica.layout().partitions()), &closed);
        }
        self.frontiers.applied.insert(group, writes.after.clone());
        if let Err(error) = self.replica.apply_writes(group, writes) {
            self.on_damaged_record(
                cluster,
                outbox,
                group.partition(self.replica.layout().partitions()),
                &error,
            );
        }
    }

    /// Makes this node catch up with all other owners of a group.
    pub(crate) fn unconfirm_group(&mut self, cluster: &Cluster, group: Group) {
        self.unconfirm(cluster, group.partition(self.replica.layout().partitions()));
    }

    /// Whether it has done so since it started or lost data. What it lacks then, nobody has applied.
    pub(crate) fn has_caught_up_in(&self, cluster: &Cluster, group: Group) -> bool {
        cluster.is_epoch_confirmed()
            && self
                .confirmation
                .is_confirmed(group.partition(self.replica.layout().partitions()))
    }

    /// How many groups the change of the ring must wait for at this node.
    pub(super) fn unmoved_groups(&self, cluster: &Cluster) -> u64 {
        match self.frontiers.unmoved {
            (epoch, count) if epoch == cluster.epoch() => count,
            _ => u64::from(cluster.has_groups()),
        }
    }
}
