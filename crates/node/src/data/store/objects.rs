//! Reads and changes the objects and hints in the replica.

use annulus_api as api;
use annulus_causality::{CausalContext, Object};
use annulus_protocol::{Delta, DeltaKind, WireKey};
use annulus_ring::{Address, NodeId, Topology};
use annulus_storage::{EngineError, HintError};

use crate::cluster::Cluster;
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
    pub(crate) fn with_own_hints(&self, address: &Address, object: Object) -> Result<Object, EngineError> {
        if self.has_own_hints {
            Ok(object.join(self.replica.hints().joined(address)?))
        } else {
            Ok(object)
        }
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
