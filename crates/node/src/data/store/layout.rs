//! Follows the ring: which partitions this node stores, and which of them it must copy first.

use std::collections::BTreeSet;

use annulus_mutants::{Mutant, planted};
use annulus_ring::{Bucket, Dividing, NodeId, PartitionId, Placement, Stage, Topology};
use annulus_storage::{LayoutError, discard, sampling, splitting};

use crate::cluster::{Cluster, records};
use crate::data::store::Store;
use crate::outbox::Outbox;
use crate::stored::Replica;

/// How much a node reads to estimate the size of buckets. Its requests wait meanwhile.
const SAMPLE_BYTES: usize = 256 << 10;

impl Store {
    /// Divides the data into the partitions of this topology.
    pub(crate) fn set_layout(&mut self, topology: &Topology) -> Result<(), LayoutError> {
        let layout = topology.ring().layout();
        self.replica.set_layout(layout)?;
        self.replica.set_dividing(dividing_of(topology));
        splitting::expect(&mut self.replica, topology.final_ring().layout());
        self.confirmation.divide(layout);
        self.recovery.divide(layout);
        Ok(())
    }

    /// Estimates how many bytes some buckets have in each partition of their placement. `None` if this node cannot tell.
    pub(crate) fn bytes_in_partition(
        &self,
        cluster: &Cluster,
        placement: Placement,
        buckets: &BTreeSet<Bucket>,
    ) -> Option<u64> {
        let partitions = self.replica.layout().partitions().ids(placement);
        let whole =
            partitions.filter(|partition| cluster.ring.owns(*partition) && !self.replica.is_recovering(*partition));
        sampling::bytes_in_partition(&self.replica, whole, buckets, SAMPLE_BYTES).ok()?
    }

    /// Begins to copy the partitions that this node did not store in the topology that it knew before, whatever is on its disk.
    pub(crate) fn gain_partitions(&mut self, cluster: &Cluster, outbox: &mut Outbox, before: &Topology) {
        let Some(topology) = cluster.topology() else { return };
        // An empty directory may have joined while its node was lost.
        let is_new = topology
            .member_since(cluster.me())
            .is_some_and(|since| since > before.epoch());
        let stage = |topology: &Topology| topology.change().map(|change| change.stage);
        let writes_begin = stage(topology) == Some(Stage::WritingBoth) && stage(before) == Some(Stage::Copying);
        let reads_move = stage(topology) == Some(Stage::ReadingNew) && stage(before) != Some(Stage::ReadingNew);
        // An heir makes up for an owner that leaves. The change must not wait for other owners, because their disks may be full.
        // Strong buckets need no heirs: their logs bring all writes.
        let inherits = |partition: PartitionId| {
            let is_heir = || cluster.ring.gains(partition) || before.takes_over(cluster.me(), partition);
            let has_leaver = || {
                topology
                    .leaving_owners(partition)
                    .iter()
                    .any(|owner| !topology.is_lost(*owner))
            };
            reads_move && !partition.placement.is_strong() && is_heir() && has_leaver()
        };
        // A cancelled change may have left writes on nodes that this one has never asked.
        let change = topology.change();
        let has_new_sources = change.is_some_and(|change| !change.cancelled.is_empty() && before.epoch() < change.id);
        // While the change was in progress, new owners may have taken writes for old ones that were away.
        let is_undone = |topology: &Topology| {
            let change = topology.change().filter(|change| change.is_cancelled);
            change.is_some_and(|change| change.stage == Stage::WritingBoth)
        };
        // Nobody has written to them yet.
        let defined = topology.defined_since(before);
        let takes_back = is_undone(topology) && !is_undone(before) && !planted(Mutant::NothingTakenBack);
        if is_left_behind(before, topology, cluster.me()) {
            records::put_given_up(&mut self.replica);
            self.is_given_up = true;
            return;
        }
        let held = cluster.ring.held();
        let takes_over = |partition: &PartitionId| {
            let is_due = |topology: &Topology| topology.takes_over(cluster.me(), *partition);
            cluster.topology().is_some_and(is_due) && !is_due(before)
        };
        let taken_over: Vec<PartitionId> = held.iter().copied().filter(takes_over).collect();
        // If this node is now the only owner, there is nobody left to catch up with.
        let has_others = |partition: &PartitionId| !cluster.ring.other_owners(*partition).is_empty();
        let shared: Vec<PartitionId> = held.iter().copied().filter(has_others).collect();
        self.confirmation.keep_only(&shared);
        let whole = |part| topology.ring().layout().whole_in(before.ring().partitions(), part);
        for partition in held
            .into_iter()
            .filter(|partition| !defined.contains(&partition.placement.eventual()))
        {
            if is_new || !before.is_holder(cluster.me(), whole(partition)) {
                self.drop_given_up_writes(topology, outbox, partition);
                self.recover(cluster, outbox, partition);
            } else if writes_begin && !cluster.ring.owns(partition) {
                // Old owners may have acknowledged writes among themselves until they knew this epoch.
                self.confirmation.unconfirm(cluster, partition);
            } else if has_new_sources && is_intact_owner(&self.replica, cluster, partition) {
                self.confirmation.take_back(cluster, partition);
            } else if has_new_sources {
                self.confirmation.unconfirm(cluster, partition);
            } else if takes_back && cluster.ring.owns(partition) {
                self.confirmation.take_back(cluster, partition);
            } else if self.replica.is_recovering(partition) && self.confirmation.is_confirmed(partition) {
                // There was no other owner to catch up with before. Now there may be one.
                self.confirmation.unconfirm(cluster, partition);
            } else if taken_over.binary_search(&partition).is_ok() || inherits(partition) {
                // Owners that leave may have acknowledged writes without this one until they knew this epoch.
                self.confirmation.take_back(cluster, partition);
            }
        }
    }

    /// A node that returns with old data may have writes that a group has given up when it was founded again. They must not come back.
    fn drop_given_up_writes(&mut self, topology: &Topology, outbox: &mut Outbox, partition: PartitionId) {
        let mut groups = topology.groups().iter().filter(|(_, founding)| founding.is_repeated);
        let has_given_up = groups.any(|(group, _)| group.partition(topology.ring().partitions()) == partition);
        if has_given_up && let Err(error) = discard::erase(&mut self.replica, partition) {
            self.on_unreadable(outbox, "erase", &error);
        }
    }

    /// How many partitions this node must still read, check or copy, and how many hints it must deliver, before the change can enter its next stage.
    pub(crate) fn unfinished(&self, cluster: &Cluster) -> u64 {
        let Some(topology) = cluster.topology().filter(|topology| topology.change().is_some()) else {
            return 0;
        };
        if topology.gives_back() {
            return self.doubt.not_given_back(cluster, topology, &self.replica, &self.heard)
                + self.unchecked_copies.count();
        }
        let is_open = |partition| {
            let is_open = self.replica.is_recovering(partition) || !self.confirmation.is_confirmed(partition);
            cluster.ring.holds(partition)
                && is_open
                && !self.confirmation.has_caught_up_without_absent(cluster, partition)
        };
        let mut unfinished = cluster.ring.partitions_where(is_open).len() as u64 + self.frontiers.unmoved(cluster);
        unfinished += splitting::unprepared(&self.replica) as u64;
        unfinished += self.stragglers.left(cluster, topology, &self.replica, &self.heard);
        unfinished += self.unchecked_copies.count();
        // The hints for a lost node go to the new owners. Before the stage `ReadingNew`, there may be none to take them.
        let has_taker = |owner| {
            !topology.is_lost(owner)
                || topology
                    .change()
                    .is_some_and(|change| change.stage == Stage::ReadingNew)
        };
        let hints = || {
            let waiting = self.replica.hints().summary().into_iter();
            let waiting = waiting.filter(|(owner, _)| has_taker(*owner));
            waiting.map(|(_, waiting)| waiting.hints).sum::<u64>()
        };
        if topology.dividing().is_some_and(|dividing| dividing.shares_clocks) {
            // Their dots must reach all parts, because sessions that have seen them expect them in all.
            unfinished += hints();
        }
        if topology.leaves_next(cluster.me()) {
            let knows_epoch = |node: &NodeId| *node == cluster.me() || cluster.advertised_now(*node).is_some();
            unfinished += u64::from(!topology.members().iter().all(knows_epoch));
            unfinished += hints();
        }
        unfinished
    }
}

/// Whether this node owns a partition whose lost owners were too few to form a quorum. Reads then need nothing from other rings.
fn is_intact_owner(replica: &Replica, cluster: &Cluster, partition: PartitionId) -> bool {
    let Some(topology) = cluster.topology() else {
        return false;
    };
    let owners = topology.preference_list(partition).owners;
    let lost = owners.iter().filter(|owner| topology.is_lost(**owner)).count();
    let most = if cluster.ring.is_regional(partition.placement) {
        0
    } else {
        owners.len().saturating_sub(1) / 2
    };
    owners.contains(&cluster.me()) && lost <= most && !replica.is_recovering(partition)
}

/// Whether the ring has gone on without a node's data: it was declared lost, or has missed its own removal. That data could bring back what was
/// deleted or replaced since.
fn is_left_behind(before: &Topology, now: &Topology, node: NodeId) -> bool {
    let had_data = match before.change().map(|change| change.stage) {
        // The lost directory has stopped at that point, so this one is its empty successor.
        _ if before.is_lost(node) => return false,
        // A new owner that was still copying had nothing that others lack.
        Some(Stage::Copying) => before.ring().member(node).is_some(),
        _ => before.member(node).is_some(),
    };
    let has_missed_epochs = before.epoch() < now.known_by_all();
    let was_out = match now.member_since(node) {
        // A recovery may add a new owner for the second time.
        Some(_) if before.ring().member(node).is_none() => false,
        Some(since) => since > before.epoch(),
        None => has_missed_epochs,
    };
    had_data && (now.is_lost(node) || (was_out && !has_handed_over(before, now, node)))
}

/// Whether a node was leaving when it knew `before`, and the new owners already answered reads. If that change settled, they have all data
/// of the node.
fn has_handed_over(before: &Topology, now: &Topology, node: NodeId) -> bool {
    let leaving = before.change().filter(|change| {
        let is_leaving = !before.will_remain(node) && !before.is_lost(node);
        change.stage == Stage::ReadingNew && is_leaving
    });
    leaving.is_some_and(|change| {
        let mut past = now.past().iter();
        past.any(|past| past.id == change.id && !past.is_cancelled)
    })
}

fn dividing_of(topology: &Topology) -> Option<Dividing> {
    topology.dividing().filter(|_| !planted(Mutant::UnsplitPeerForgotten))
}
