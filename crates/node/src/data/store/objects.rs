//! Reads and changes the objects and hints in the replica.

use annulus_api as api;
use annulus_causality::{CausalContext, Object};
use annulus_coordinator::Failure;
use annulus_protocol::{Delta, DeltaKind, WireKey};
use annulus_ring::{Address, NodeId, Topology};
use annulus_storage::{Applied, ApplyError, EngineError, HintError, Sender};

use crate::cluster::Cluster;
use crate::data::Context;
use crate::data::store::Store;
use crate::outbox::Outbox;
use crate::stored::Replica;

impl Store {
    /// `None` if this node does not know the present ring. Also for a strong key: no write, hint or repair of a peer may reach it, only the log of its group.
    pub(crate) fn address_of(&self, cluster: &Cluster, at: &WireKey) -> Option<Address> {
        self.address_to_inspect(cluster, at)
            .filter(|_| !at.placement.is_strong())
    }

    /// Like [`Store::address_of`], but also for a strong key.
    pub(crate) fn address_to_inspect(&self, cluster: &Cluster, at: &WireKey) -> Option<Address> {
        let address = cluster.address(&at.bucket, &at.key, at.placement).ok()?;
        self.has_partitions_for(at.divisions).then_some(address)
    }

    pub(crate) fn wire(&self, cluster: &Cluster, address: &Address) -> WireKey {
        WireKey {
            placement: address.partition.placement,
            divisions: self.divisions(cluster),
            bucket: address.bucket.clone(),
            key: address.key.clone(),
        }
    }

    /// The delta of a write, as it is sent to peers.
    pub(crate) fn delta(&self, cluster: &Cluster, address: &Address, dots: CausalContext, object: Object) -> Delta {
        let (at, kind) = (self.wire(cluster, address), DeltaKind::Write);
        Delta { at, dots, object, kind }
    }

    /// See [`WireKey::divisions`].
    pub(crate) fn divisions(&self, cluster: &Cluster) -> u8 {
        // Once all nodes have divided their partitions, some may already count alone, and this node may pass on their writes.
        let dividing = cluster.topology().and_then(Topology::dividing);
        let sharing = dividing.filter(|dividing| dividing.shares_clocks);
        sharing
            .map_or(self.replica.layout().partitions(), |dividing| dividing.from)
            .divisions()
    }

    /// Whether this node can tell a peer's writes apart. See [`WireKey::divisions`].
    pub(crate) fn has_partitions_for(&self, divisions: u8) -> bool {
        self.replica.layout().partitions().divisions() >= divisions
    }

    /// What this node has stored of a key: its object, and hints for itself.
    pub(crate) fn read_stored(&self, address: &Address) -> Result<Object, EngineError> {
        self.with_own_hints(address, self.replica.read(address)?)
    }

    /// See [`read_to_compare`](annulus_storage::Replica::read_to_compare).
    pub(crate) fn read_to_compare(&mut self, address: &Address) -> Result<Object, EngineError> {
        let object = self.replica.read_to_compare(address)?;
        self.with_own_hints(address, object)
    }

    /// Whether [`Store::read_stored`] is known to return an object with this digest.
    pub(crate) fn remembers_digest(&self, address: &Address, digest: u64) -> bool {
        !self.has_own_hints && self.replica.remembers_digest(address, digest)
    }

    #[inline]
    fn with_own_hints(&self, address: &Address, object: Object) -> Result<Object, EngineError> {
        if self.has_own_hints {
            Ok(object.join(self.replica.hints().joined(address)?))
        } else {
            Ok(object)
        }
    }
}

impl Context<'_> {
    /// [`Store::read_stored`] for a key that is written next. If the record is damaged, the partition starts to recover.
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
}

pub(crate) fn storage_view(replica: &Replica, cluster: &Cluster) -> api::Storage {
    let stored = replica.engine().stored();
    api::Storage {
        keys: stored.objects,
        bytes: stored.bytes,
        free_bytes: cluster.disks.free_bytes(),
        min_free_bytes: cluster.settings().min_free_bytes,
        is_full: cluster.disks.is_full(),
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

pub(crate) fn hint_deadline(cluster: &Cluster) -> u64 {
    let lifetime = u64::try_from(cluster.settings().hint_lifetime.as_millis()).unwrap_or(u64::MAX);
    cluster.wall_millis().saturating_add(lifetime)
}

pub(crate) fn hint_refused(cluster: &Cluster, outbox: &mut Outbox, owner: NodeId, error: &HintError) {
    outbox.counters.hints_refused += 1;
    let owner = cluster.name_of(owner);
    let text = format!(
        "No hint could be stored for {owner}: {error}. When {owner} is back, it gets the write from another owner that has it."
    );
    outbox.warn_once("hint", text);
}
