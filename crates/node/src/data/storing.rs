//! Reads and changes the store on behalf of requests and peers, and starts a recovery when a record turns out to be damaged.

use std::fmt::Display;

use annulus_causality::{CausalContext, Instant, Object};
use annulus_coordinator::Failure;
use annulus_protocol::{Delta, DeltaKind};
use annulus_ring::{Address, Bucket, Group, Key, NodeId, PartitionId};
use annulus_storage::{Applied, ApplyError, HintError, Sender, Writes};
use bytes::Bytes;

use crate::cluster::Cluster;
use crate::data::Context;
use crate::data::store::losses::Loss;
use crate::data::store::objects::hint_deadline;

impl Context<'_> {
    /// [`Store::read_stored`](super::store::Store::read_stored) for a key that is written next. If the record is damaged, the partition starts to recover.
    pub(crate) fn read_to_write(&mut self, address: &Address) -> Result<Object, Failure> {
        let stored = self.store.replica.read_to_write(address);
        let stored = stored.and_then(|object| self.store.with_own_hints(address, object));
        stored.map_err(|error| self.on_damaged_record(address.partition, &error))
    }

    /// Joins a delta into this replica. If the record is damaged, the partition starts to recover.
    ///
    /// Fails if this node no longer stores the partition. Its former data may not be deleted yet, and must not be mixed with new data. Also
    /// fails while its epoch is unconfirmed.
    pub(crate) fn apply(
        &mut self,
        address: &Address,
        delta: Object,
        dots: &CausalContext,
        sender: Sender,
    ) -> Result<(), Failure> {
        check_may_apply(self.cluster, address)?;
        let applied = self.store.replica.apply_from(sender, address, delta, dots);
        self.check_applied(address, applied).map(drop)
    }

    /// [`Context::apply`] for a delta that comes straight from its coordinator.
    pub(crate) fn apply_delta(&mut self, address: &Address, delta: Delta) -> Result<Applied, Failure> {
        check_may_apply(self.cluster, address)?;
        let applied = match delta.kind {
            DeltaKind::Write => self.store.replica.apply_write(address, delta.object, &delta.dots),
            DeltaKind::Merge => self.store.replica.apply_merge(address, delta.object, &delta.dots),
            DeltaKind::Expiry => self.store.replica.apply_expiry(address, delta.object, &delta.dots),
        };
        self.check_applied(address, applied)
    }

    fn check_applied(&mut self, address: &Address, applied: Result<Applied, ApplyError>) -> Result<Applied, Failure> {
        match applied {
            Ok(applied) => Ok(applied),
            Err(error @ ApplyError::ImplausibleDot { .. }) => Err(Failure::Damaged {
                detail: error.to_string(),
            }),
            Err(error) => Err(self.on_damaged_record(address.partition, &error)),
        }
    }

    pub(crate) fn store_hint(
        &mut self,
        owner: NodeId,
        address: &Address,
        dots: &CausalContext,
        object: Object,
    ) -> Result<(), HintError> {
        debug_assert!(!address.partition.placement.is_strong(), "groups have no hints");
        let mut hints = self.store.replica.hints_mut();
        hints.add(owner, address, dots, object, hint_deadline(self.cluster))?;
        self.store.has_own_hints |= owner == self.cluster.me();
        self.outbox.counters.hints_stored += 1;
        self.store.hint_timer.schedule(self.cluster.now());
        Ok(())
    }

    /// Applies the writes of an entry. If a record is damaged, the copy is incomplete until it has caught up.
    pub(crate) fn apply_writes(&mut self, group: Group, writes: Writes) {
        let partition = self.store.partition_of(group);
        let only_closes = writes.writes.is_empty() && writes.after.has_closed_reigns(group);
        if only_closes && self.store.copy_of(group).is_complete() {
            let closed = writes.after.closable_reigns(group);
            self.store.replica.close(partition, &closed);
        }
        self.store.frontiers.set(group, writes.after.clone());
        if let Err(error) = self.store.replica.apply_writes(group, writes) {
            self.on_damaged_record(partition, &error);
        }
    }

    /// A record cannot be read, so its partition begins to recover.
    pub(crate) fn on_damaged_record(&mut self, partition: PartitionId, error: &dyn Display) -> Failure {
        self.outbox.counters.damaged += 1;
        let text = format!(
            "A stored record is damaged: {error}. This node serves no reads from partition {partition}, and coordinates no writes to it, until it has \
             caught up with all other owners. That happens automatically."
        );
        self.outbox.warn_once("damaged", text);
        self.store.losses_mut().note(Loss::Certain);
        self.store.doubt_data(self.cluster);
        self.store.recover(self.cluster, self.outbox, partition);
        Failure::Damaged {
            detail: error.to_string(),
        }
    }

    /// A key's record in the index cannot be read. Recovering the partition writes it again.
    pub(crate) fn on_damaged_index(&mut self, bucket: &Bucket, scope: &Bytes, error: &dyn Display) {
        let placement = self.catalog.bucket_config(self.cluster, bucket).placement;
        let before_key = annulus_ring::scope(placement, bucket, b"").len();
        let key = scope.slice(scope.len().min(before_key)..);
        let Ok(key) = Key::parse(key) else { return };
        if let Ok(address) = self.cluster.address(bucket, &key, placement) {
            self.store.replica.mark_index_damaged(&address);
            self.on_damaged_record(address.partition, error);
        }
    }

    /// What the hints say of a key. Those that cannot be read are dropped.
    pub(crate) fn read_hints(&mut self, address: &Address) -> Result<Object, Failure> {
        self.store.replica.hints().joined(address).map_err(|error| {
            self.store.drop_damaged_hints(self.cluster, self.outbox);
            let detail = error.to_string();
            Failure::Damaged { detail }
        })
    }

    /// Whether this node may answer a peer's request with this deadline. Otherwise the caller refuses it. Also notes that clients are active.
    pub(crate) fn admit_peer_request(&mut self, deadline: Instant) -> bool {
        self.store.clients.note_request(self.cluster);
        let in_time = self.cluster.now() <= deadline;
        self.outbox.counters.expired += u64::from(!in_time);
        in_time && !self.cluster.vouches.waits_after_restore()
    }
}

fn check_may_apply(cluster: &Cluster, address: &Address) -> Result<(), Failure> {
    if address.partition.placement.is_strong() {
        let reason = format!("bucket {} has just become strong; try again", address.bucket);
        return Err(Failure::NotReady { reason });
    }
    if !cluster.is_epoch_confirmed() {
        return Err(Failure::NotReady {
            reason: "it has restarted, and other members must confirm that its ring is the present one".into(),
        });
    }
    if !cluster.ring.holds(address.partition) {
        return Err(Failure::NotReady {
            reason: "the ring has changed, and this node does not store the key any more".into(),
        });
    }
    Ok(())
}
