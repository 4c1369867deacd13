//! Notes which partitions may be incomplete, and must recover.
//!
//! A node serves no reads from a recovering partition, and coordinates no writes to it, until it has caught up with *every* other
//! owner. One of two other owners is not enough: a write may have been acknowledged only by this node and the second one.

use std::collections::{BTreeMap, BTreeSet};

use annulus_membership::Directory;
use annulus_ring::{Layout, NodeId, PartitionId};
use annulus_sorting::Gather as _;
use annulus_storage::{EngineError, stream};

use crate::cluster::Cluster;
use crate::data::store::confirmation::Cause;
use crate::data::store::losses::Loss;
use crate::data::store::{Store, records};
use crate::io::Severity;
use crate::outbox::Outbox;

/// What this node has lost since it started.
#[derive(Debug, Default)]
pub(crate) struct Recovery {
    /// This outlasts a restart. See [`crate::cluster::empty`].
    directory: Directory,
    /// Whether all partitions have had to recover since this node started.
    has_begun_for_all: bool,
    /// Partitions that have lost a record since this node started, each with this node's last counter at that time.
    damaged: BTreeMap<PartitionId, u64>,
}

impl Recovery {
    pub(super) fn new(directory: Directory) -> Recovery {
        Recovery {
            directory,
            ..Recovery::default()
        }
    }

    pub(crate) fn directory(&self) -> Directory {
        self.directory
    }

    /// Some writes of this incarnation, up to this counter, may be missing here. 0 if there was no damage.
    pub(crate) fn damaged_until(&self, partition: PartitionId) -> u64 {
        self.damaged.get(&partition).copied().unwrap_or(0)
    }

    /// The damage of a partition concerns each part of it.
    pub(super) fn divide(&mut self, layout: &Layout) {
        let damaged = std::mem::take(&mut self.damaged).into_iter();
        let parts = |(whole, last)| layout.parts_of(whole).map(move |part| (part, last));
        self.damaged = damaged.flat_map(parts).gather();
    }

    /// Forgets which counters the damage concerned. A new incarnation starts to count from 1.
    pub(super) fn begin_incarnation(&mut self) {
        self.damaged.clear();
    }

    /// Whether all partitions have had to recover since this node started.
    pub(crate) fn has_recovered_all(&self) -> bool {
        self.has_begun_for_all
    }
}

impl Store {
    /// Drops hints that were found to be damaged. This node does not own their keys, so none of its partitions has to recover.
    pub(crate) fn drop_damaged_hints(&mut self, cluster: &Cluster, outbox: &mut Outbox) {
        let dropped = self.replica.hints_mut().drop_damaged();
        if dropped.is_empty() {
            return;
        }
        outbox.counters.damaged += dropped.len() as u64;
        outbox.counters.hints_lost += dropped.len() as u64;
        let name = |owner: &Option<NodeId>| owner.map_or("an unknown owner".to_owned(), |owner| cluster.name_of(owner));
        let owners: BTreeSet<String> = dropped.iter().map(name).gather();
        let owners = owners.into_iter().collect::<Vec<_>>().join(", ");
        let text = format!(
            "Damaged hints ({}) for {owners} were dropped. If an owner has such a write, the others catch up automatically. A write that \
             no owner has is lost, unless another fallback keeps it. If the disk damages more records, replace it.",
            dropped.len()
        );
        outbox.log(Severity::Warn, text);
    }

    /// Begins to recover a partition that has lost data.
    pub(crate) fn recover(&mut self, cluster: &Cluster, outbox: &mut Outbox, partition: PartitionId) {
        stream::abandon(&mut self.replica, partition);
        self.confirmation.unconfirm(cluster, partition);
        let last = self.replica.clocks().last_counter(partition, cluster.actor());
        self.recovery.damaged.insert(partition, last);
        if let Err(error) = self.replica.recover(partition) {
            self.on_unreadable(outbox, "recover", &error);
            if !self.replica.is_recovering(partition) {
                return;
            }
        }
        debug_assert!(self.replica.is_recovering(partition), "damaged data must not serve");
        outbox.counters.recoveries += 1;
        self.confirmation.restart_catch_up(partition, Cause::Damage);
    }

    /// Begins to recover all partitions, because the data directory may be an old copy. The data in it stays.
    pub(crate) fn recover_all(&mut self, cluster: &Cluster, outbox: &mut Outbox) {
        self.confirmation.unconfirm_all(cluster);
        self.replica.recover_all();
        self.set_directory(self.recovery.directory.max(Directory::Outdated));
        self.replica.hints_mut().mark_outdated();
        self.recovery.has_begun_for_all = true;
        self.losses_mut().note(Loss::Certain);
        self.doubt_data(cluster);
        self.witness.begin_history(cluster.incarnation());
        records::put_history_from(&mut self.replica, cluster.incarnation());
        outbox.counters.recoveries += 1;
        self.end_lone_recoveries(cluster);
    }

    pub(crate) fn set_directory(&mut self, directory: Directory) {
        if std::mem::replace(&mut self.recovery.directory, directory) != directory {
            records::put_directory(&mut self.replica, directory);
        }
    }

    /// A directory is refilled once it has a leader's decisions, and all that the other owners of its partitions have. A new node owns none.
    pub(crate) fn end_refill_if_done(&mut self, cluster: &Cluster) {
        if self.recovery.directory == Directory::Filled || !cluster.is_current() {
            return;
        }
        let is_whole = |partition| self.confirmation.is_confirmed(partition) && !self.replica.is_recovering(partition);
        let lacking = cluster
            .ring
            .partitions_where(|partition| cluster.ring.owns(partition) && !is_whole(partition));
        if lacking.is_empty() {
            self.set_directory(Directory::Filled);
        }
    }

    /// Ends the recovery of partitions that have no other owner: there is nobody to catch up with.
    pub(crate) fn end_lone_recoveries(&mut self, cluster: &Cluster) {
        if !self.replica.is_any_recovering() || !cluster.is_epoch_confirmed() {
            return;
        }
        let mut recovering = cluster.ring.held();
        recovering.retain(|partition| self.replica.is_recovering(*partition));
        for partition in &recovering {
            if cluster.ring.other_owners(*partition).is_empty() {
                self.replica.finish_recovery(*partition);
            }
        }
        if recovering.is_empty() {
            self.replica.finish_all_recoveries();
        }
    }

    /// The partitions that this node should answer for and that are recovering.
    pub(crate) fn recovering(&self, cluster: &Cluster) -> Vec<PartitionId> {
        if !self.replica.is_any_recovering() {
            return Vec::new();
        }
        let is_recovering = |partition| cluster.ring.owns(partition) && self.replica.is_recovering(partition);
        cluster.ring.partitions_where(is_recovering)
    }

    /// A read failed, and not just for one record. Logs a warning if the engine is still usable. Otherwise the node stops using
    /// it.
    pub(crate) fn on_unreadable(&mut self, outbox: &mut Outbox, kind: &'static str, error: &EngineError) {
        if error.usable() || self.failed.is_some() {
            outbox.warn_once(kind, format!("Stored data cannot be read: {error}."))
        } else {
            self.on_engine_failed(outbox, error)
        }
    }

    pub(super) fn on_engine_failed(&mut self, outbox: &mut Outbox, error: &EngineError) {
        self.engine_damaged |= error.is_damage() && !error.usable();
        self.on_storage_failed(outbox, error.to_string());
    }

    pub(crate) fn on_storage_failed(&mut self, outbox: &mut Outbox, reason: String) {
        let text = format!(
            "The disk failed: {reason}. The node keeps running and answers 503. It reopens its data directory as soon \
             as it can."
        );
        outbox.log(Severity::Error, text);
        self.failed = Some(reason);
    }
}
