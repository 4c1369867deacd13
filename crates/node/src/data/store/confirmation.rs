//! Decides when a restarted node counts in reads again. Its data directory may be an old copy, or may have lost acknowledged
//! writes.
//!
//! **An original directory** is trusted once the node has caught up with one other owner, or while one cannot be reached. It must have
//! [proved](crate::Settings::is_original) that it is no copy, and must have counted when the node stopped. Otherwise this rule applies:
//!
//! **The rule.** A restarted node counts in a read that requires `r` owners once it has *caught up* with `r` other owners of the
//! partition, or with all of them if there are fewer. To have caught up with an owner means to have everything that the owner had
//! at some moment after the restart. Waiting for some time does not replace this.
//!
//! **Proof.** Take a write that `w` owners have acknowledged and a read that `r` of the `n` owners answer, with `r + w > n`. The
//! two share an owner. If its disk has lost the write, `w - 1` of the `n - 1` other owners still have it. The shared owner has
//! caught up with `r` others, and `r + (w - 1) > n - 1`. So it has caught up with an owner that has the write.
//!
//! If only the owners in one region count, the rule and its proof hold for these owners: the others in the region are enough. A recovering
//! or restored node needs one among them that is not recovering itself. If the region has lost all its copies, only other regions have its writes.
//!
//! Until then:
//!
//! - Strict reads ignore the node.
//! - Sloppy reads use its answer, but count it only if too few others answer. The reply reports this.
//! - The node stores the writes that other owners send.
//! - The node does not coordinate writes before it has caught up with one other owner. If none can be reached, it coordinates
//!   sloppy writes.
//! - It does not answer ballots about closing incarnations before all its partitions have caught up with all other owners,
//!   because that needs complete clocks.

use std::collections::{BTreeMap, BTreeSet};

use annulus_coordinator::{Counted, Mode};
use annulus_membership::{Advertised, Directory};
use annulus_mutants::{Mutant, planted};
use annulus_ring::{Layout, NodeId, PartitionId};
use annulus_sorting::Gather as _;

use crate::cluster::Cluster;
use crate::cluster::empty::{directory_of, has_empty_majority};
use crate::cluster::regions::{counted_owners, majority, near_owners};
use crate::data::store::region_lag::RegionLags;
use crate::data::store::{Store, records};
use crate::stored::Replica;

/// Partitions that may lack writes.
#[derive(Debug, Default)]
pub(crate) struct Confirmation {
    unconfirmed: BTreeMap<PartitionId, Unconfirmed>,
    /// What [`Confirmation::store_if_changed`] has stored last.
    noted_whole: Option<bool>,
    /// Whether `unconfirmed` has changed since then.
    has_changed: bool,
    /// Partitions for which catching up has to begin again.
    to_restart: Vec<(PartitionId, Cause)>,
}

/// Why a partition has to catch up again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The data directory may be an old copy, but its data is consistent.
    Restart,
    /// A record is damaged or missing.
    Damage,
}

#[derive(Clone, Debug, Default)]
struct Unconfirmed {
    /// The owners that this node has caught up with.
    caught: BTreeSet<NodeId>,
    /// Whether the node has every write that it ever acknowledged, and lacks only what others took for it. Then it counts in reads all the
    /// same.
    counts: bool,
    /// Whether the node has only restarted, with its original directory.
    is_original: bool,
    /// Whether one of `caught` is in this region, and was not recovering itself.
    has_intact_neighbour: bool,
}

impl Confirmation {
    /// Whether this node has caught up with all other owners of a partition.
    pub(super) fn is_confirmed(&self, partition: PartitionId) -> bool {
        !self.unconfirmed.contains_key(&partition)
    }

    /// Whether a partition is unconfirmed, and this node has not caught up with this peer yet.
    pub(crate) fn awaits(&self, peer: NodeId, partition: PartitionId) -> bool {
        let state = self.unconfirmed.get(&partition);
        state.is_some_and(|state| !state.caught.contains(&peer))
    }

    /// Forgets all other partitions. `shared` is sorted.
    pub(super) fn keep_only(&mut self, shared: &[PartitionId]) {
        debug_assert!(shared.is_sorted(), "the search needs sorted partitions");
        self.has_changed = true;
        self.unconfirmed
            .retain(|partition, _| shared.binary_search(partition).is_ok());
    }

    /// The parts of a divided partition are unconfirmed if the whole was.
    pub(super) fn divide(&mut self, layout: &Layout) {
        let unconfirmed = std::mem::take(&mut self.unconfirmed).into_iter();
        let parts = |(whole, state): (_, Unconfirmed)| layout.parts_of(whole).map(move |part| (part, state.clone()));
        self.unconfirmed = unconfirmed.flat_map(parts).gather();
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.unconfirmed.is_empty()
    }

    /// `was_whole` is what [`Confirmation::store_if_changed`] had stored when the node stopped.
    pub(super) fn unconfirm_after_start(&mut self, cluster: &Cluster, replica: &Replica, was_whole: bool) {
        self.unconfirm_all(cluster);
        let is_original = cluster.settings().is_original
            && (was_whole || planted(Mutant::DoubtForgottenByRestart))
            && !cluster.vouches.waits_after_restore()
            && !replica.is_any_recovering();
        for (partition, state) in &mut self.unconfirmed {
            // Groups have rules of their own.
            state.is_original = is_original && !partition.placement.is_strong();
        }
        self.has_changed = true;
    }

    /// Stores whether this node may lack acknowledged writes, so that a restart does not end the doubt. Call it before each commit: the
    /// record must be in the same batch as its cause.
    pub(super) fn store_if_changed(&mut self, replica: &mut Replica) {
        if !std::mem::take(&mut self.has_changed) {
            return;
        }
        let mut states = self.unconfirmed.iter();
        let is_whole =
            states.all(|(partition, state)| state.counts || state.is_original || partition.placement.is_strong());
        if self.noted_whole.replace(is_whole) != Some(is_whole) {
            records::put_whole(replica, is_whole);
        }
    }

    /// Marks all partitions as unconfirmed.
    pub(crate) fn unconfirm_all(&mut self, cluster: &Cluster) {
        for partition in cluster.ring.held() {
            self.unconfirm(cluster, partition);
        }
    }

    /// Marks a partition as unconfirmed. This node must catch up with all other owners again. Answers to earlier requests do not
    /// count, because they contain only what was missing at the time of the request. Does nothing if there is no other owner.
    pub(crate) fn unconfirm(&mut self, cluster: &Cluster, partition: PartitionId) {
        self.must_catch_up(cluster, partition, Unconfirmed::default());
    }

    /// As [`Confirmation::unconfirm`], but the partition still counts in reads. Other nodes have writes that this one must get before they delete them.
    pub(super) fn take_back(&mut self, cluster: &Cluster, partition: PartitionId) {
        let before = self.unconfirmed.get(&partition);
        let state = Unconfirmed {
            counts: before.is_none_or(|state| state.counts),
            is_original: before.is_some_and(|state| state.is_original),
            ..Unconfirmed::default()
        };
        self.must_catch_up(cluster, partition, state);
    }

    fn must_catch_up(&mut self, cluster: &Cluster, partition: PartitionId, state: Unconfirmed) {
        if cluster.ring.other_owners(partition).is_empty() {
            return;
        }
        self.has_changed = true;
        self.unconfirmed.insert(partition, state);
        self.restart_catch_up(partition, Cause::Restart);
    }

    /// Answers to the requests that catching up has sent for this partition no longer count.
    pub(super) fn restart_catch_up(&mut self, partition: PartitionId, cause: Cause) {
        self.to_restart.push((partition, cause));
    }

    /// The partitions for which catching up has to begin again. Each is returned once.
    pub(crate) fn take_restarts(&mut self) -> Vec<(PartitionId, Cause)> {
        std::mem::take(&mut self.to_restart)
    }

    /// Records that this node has caught up with `peer`: it has everything that the peer had at some moment after the partition
    /// became unconfirmed. After the last owner, the partition is confirmed and its recovery ends.
    ///
    /// While the peer does not know this node's epoch, it may still acknowledge writes that this node will not get. So it does not
    /// count yet. No peer counts while [most owners are empty](has_empty_majority). This function is called again in the next round.
    fn record_caught_up(
        &mut self,
        cluster: &Cluster,
        replica: &mut Replica,
        regions: &RegionLags,
        peer: NodeId,
        partition: PartitionId,
    ) {
        let knows_epoch = |known: Advertised| known.epoch >= cluster.epoch();
        if self.is_confirmed(partition) || !cluster.membership().advertised_by(peer).is_some_and(knows_epoch) {
            return;
        }
        debug_assert_ne!(peer, cluster.me(), "a node catches up only with others");
        let others = cluster.ring.other_owners(partition);
        if !others.contains(&peer) || has_empty_majority(cluster, partition) {
            return;
        }
        let is_intact_neighbour =
            cluster.ring.is_regional(partition.placement) && regions.is_intact_neighbour(cluster, peer);
        let Some(state) = self.unconfirmed.get_mut(&partition) else {
            return;
        };
        self.has_changed = true;
        state.caught.insert(peer);
        state.has_intact_neighbour |= is_intact_neighbour;
        let has_intact_neighbour = state.has_intact_neighbour;
        let has_all = others.iter().all(|owner| state.caught.contains(owner));
        let is_too_early = planted(Mutant::GainedAfterOne) && !cluster.ring.owns(partition);
        if has_all || planted(Mutant::TrustedAfterOne) || is_too_early {
            self.unconfirmed.remove(&partition);
            replica.finish_recovery(partition);
        } else if cluster.ring.gains(partition) && self.has_caught_up_without_absent(cluster, partition) {
            // It has all that the owners had whose place it takes, so it counts as they would. It stays unconfirmed until it has caught up with the
            // absent ones too.
            let leaving = cluster
                .topology()
                .map(|topology| topology.leaving_owners(partition))
                .unwrap_or_default();
            if let Some(state) = self.unconfirmed.get_mut(&partition) {
                state.counts |= !leaving.is_empty() && leaving.iter().all(|owner| state.caught.contains(owner));
            }
            replica.finish_recovery(partition);
        } else if has_intact_neighbour
            && replica.is_recovering(partition)
            && self.has_caught_up_with(cluster, partition, u8::MAX, Counted::Region)
        {
            // It has all that its region has. For reads that count all owners, it stays unconfirmed.
            replica.finish_recovery(partition);
        }
    }

    /// Whether this node has caught up with all other owners of a partition, except for absent ones. See [`Cluster::note_absent`].
    /// An owner that awaits its own refill is not enough: an absent one may have the only other copy of a write that it has lost.
    pub(super) fn has_caught_up_without_absent(&self, cluster: &Cluster, partition: PartitionId) -> bool {
        let Some(state) = self.unconfirmed.get(&partition) else {
            return true;
        };
        let others = cluster.ring.other_owners(partition).into_iter();
        let mut needed = others.filter(|owner| !cluster.silence.absent().contains(owner));
        !cluster.silence.absent().is_empty()
            && needed.all(|owner| state.caught.contains(&owner) && directory_of(cluster, owner) == Directory::Filled)
    }

    /// Whether this node counts in a read that requires this many owners.
    pub(crate) fn counts_in_read(&self, cluster: &Cluster, partition: PartitionId, r: u8, counted: Counted) -> bool {
        self.has_caught_up_with(cluster, partition, r, counted) || self.is_trusted(cluster, partition)
    }

    /// Whether this node has every write of a partition that it has ever acknowledged.
    pub(crate) fn has_all_acknowledged(&self, cluster: &Cluster, partition: PartitionId) -> bool {
        let state = self.unconfirmed.get(&partition);
        state.is_none_or(|state| state.counts) || self.is_trusted(cluster, partition)
    }

    /// Whether this node counts because its directory is the original. While all owners can be reached, reads do not need it, so it first catches
    /// up with one. That brings back most of what it had acknowledged only from memory.
    fn is_trusted(&self, cluster: &Cluster, partition: PartitionId) -> bool {
        let state = self.unconfirmed.get(&partition);
        state.is_some_and(|state| {
            state.is_original && (!state.caught.is_empty() || !reaches_all_owners(cluster, partition))
        }) && cluster.is_epoch_confirmed()
    }

    /// The number of partitions that have yet to catch up. While an owner is away, trusted partitions and groups are left out: they serve without it.
    pub(crate) fn count_unconfirmed(&self, cluster: &Cluster) -> usize {
        let counts = |partition: PartitionId| partition.placement.is_strong() || self.is_trusted(cluster, partition);
        let partitions = self.unconfirmed.keys();
        partitions
            .filter(|partition| !counts(**partition) || reaches_all_owners(cluster, **partition))
            .count()
    }

    /// Whether this node has caught up with this many of the other owners that count, or with all sources.
    pub(crate) fn has_caught_up_with(
        &self,
        cluster: &Cluster,
        partition: PartitionId,
        owners: u8,
        counted: Counted,
    ) -> bool {
        if !cluster.is_epoch_confirmed() {
            return false;
        }
        let (Some(state), Some(topology)) = (self.unconfirmed.get(&partition), cluster.topology()) else {
            return true;
        };
        if counted != Counted::All && cluster.ring.is_regional(partition.placement) {
            let near = near_owners(cluster, partition);
            let caught = near.iter().filter(|owner| state.caught.contains(owner)).count();
            let is_witnessed = state.has_intact_neighbour || !cluster.settings().is_restored;
            return state.counts || (is_witnessed && caught >= near.len().min(usize::from(owners)));
        }
        let list = topology.preference_list(partition);
        let caught = state.caught.iter().filter(|owner| list.is_owner(**owner)).count();
        state.counts || caught >= usize::from(owners)
    }
}

impl Store {
    /// This node has everything that `peer` had of a partition a moment ago.
    pub(crate) fn record_caught_up(&mut self, cluster: &Cluster, peer: NodeId, partition: PartitionId) {
        self.gaps.narrow(cluster, peer, partition);
        self.doubt.narrow(cluster, peer, partition);
        self.confirmation
            .record_caught_up(cluster, &mut self.replica, &self.region_lags, peer, partition);
    }

    /// Whether this node's clock of a partition provably covers every write that the node ever acknowledged there.
    pub(crate) fn has_complete_clock(&self, cluster: &Cluster, partition: PartitionId) -> bool {
        cluster.is_epoch_confirmed()
            && cluster.ring.owns(partition)
            && !self.replica.is_recovering(partition)
            && self.confirmation.is_confirmed(partition)
    }

    /// Whether this node may coordinate writes to a partition. It must have caught up with another owner to know what a write
    /// replaces. Exception: it coordinates sloppy writes if no other owner can be reached, or as long as its epoch is unconfirmed. An owner in
    /// another region is enough for them if none in this region can be reached.
    pub(crate) fn may_coordinate(&self, cluster: &Cluster, partition: PartitionId, mode: Mode) -> bool {
        let has_one = |counted| self.confirmation.has_caught_up_with(cluster, partition, 1, counted);
        let reaches_none = |owners: Vec<NodeId>| !owners.iter().any(|owner| cluster.is_reachable(*owner));
        let neighbours = || {
            let mut near = near_owners(cluster, partition);
            near.retain(|owner| cluster.region_of(*owner) == cluster.region_of(cluster.me()));
            near
        };
        let is_alone = || {
            !cluster.is_epoch_confirmed()
                || reaches_none(cluster.ring.other_owners(partition))
                || (has_one(Counted::All) && reaches_none(neighbours()))
        };
        !self.replica.is_recovering(partition) && (has_one(Counted::Region) || (mode == Mode::Sloppy && is_alone()))
    }

    /// The number of its partitions that this node does not serve yet, because it has restarted or the ring has changed. It refuses even sloppy
    /// writes for them, or it reaches all their owners and does not count in reads yet.
    pub(super) fn count_not_serving(&self, cluster: &Cluster) -> usize {
        let does_not_count_yet = |partition: PartitionId| {
            let r = majority(counted_owners(cluster, partition, cluster.me(), Counted::All).into());
            !partition.placement.is_strong()
                && !cluster.ring.is_regional(partition.placement)
                && !self.confirmation.counts_in_read(cluster, partition, r, Counted::All)
                && reaches_all_owners(cluster, partition)
        };
        let refuses = |partition| {
            cluster.ring.owns(partition)
                && (!self.may_coordinate(cluster, partition, Mode::Sloppy) || does_not_count_yet(partition))
        };
        let unconfirmed = self.confirmation.unconfirmed.keys();
        unconfirmed.filter(|&&partition| refuses(partition)).count()
    }
}

fn reaches_all_owners(cluster: &Cluster, partition: PartitionId) -> bool {
    cluster
        .ring
        .other_owners(partition)
        .iter()
        .all(|owner| cluster.is_reachable(*owner))
}
