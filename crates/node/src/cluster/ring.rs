//! The ring that this node uses, and which partitions it gives to whom.

use std::collections::BTreeSet;

use annulus_causality::{Actor, TokenKey};
use annulus_coordinator::Failure;
use annulus_membership::{ClusterId, Secret};
use annulus_mutants::{Mutant, planted};
use annulus_protocol::{Message, Refusal};
use annulus_ring::{Address, Bucket, Key, NodeId, PartitionId, Placement, Ring, Topology};
use annulus_sorting::Gather as _;

use crate::cluster::distance::Distances;
use crate::cluster::{Cluster, records};
use crate::outbox::Outbox;
use crate::stored::{Records, encoded};

/// A cluster that has formed, and its present ring.
#[derive(Debug)]
pub(crate) struct Formed {
    pub(crate) id: ClusterId,
    pub(crate) key: TokenKey,
    pub(crate) topology: Topology,
    /// See [`Topology::fingerprint`].
    pub(super) fingerprint: u64,
    pub(super) distances: Distances,
}

impl Formed {
    pub(super) fn identity(&self) -> DurableTopology {
        DurableTopology {
            epoch: self.topology.epoch(),
            fingerprint: self.fingerprint,
        }
    }

    pub(super) fn new(me: NodeId, id: ClusterId, key: &Secret, topology: Topology) -> Formed {
        Formed {
            id,
            key: TokenKey::new(*key.bytes()),
            fingerprint: topology.fingerprint(),
            distances: Distances::from(me, &topology),
            topology,
        }
    }
}

/// Identifies a topology.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DurableTopology {
    pub(crate) epoch: u64,
    pub(crate) fingerprint: u64,
}

impl Cluster {
    pub(crate) fn formed(&self) -> Result<&Formed, Failure> {
        let reason = || {
            self.membership
                .formation_status()
                .unwrap_or_else(|| "waiting for a member to send the ring".into())
        };
        self.formed
            .as_ref()
            .ok_or_else(|| Failure::NotReady { reason: reason() })
    }

    pub(crate) fn topology(&self) -> Option<&Topology> {
        self.formed.as_ref().map(|formed| &formed.topology)
    }

    /// 0 if there is no cluster yet.
    pub(crate) fn epoch(&self) -> u64 {
        self.topology().map_or(0, Topology::epoch)
    }

    pub(crate) fn actor(&self) -> Actor {
        Actor {
            node: self.me.0,
            incarnation: self.incarnation,
        }
    }

    pub(crate) fn replicas(&self) -> u8 {
        self.topology()
            .map_or(self.settings.replicas, |topology| topology.ring().replicas())
    }

    /// The placement of buckets that declare nothing.
    pub(crate) fn usual_placement(&self) -> Placement {
        Placement::anywhere(self.replicas())
    }

    /// How many copies of each key a placement has if the cluster has enough nodes.
    pub(crate) fn copies_of(&self, placement: Placement) -> u8 {
        let ring = self.topology().map(Topology::ring);
        ring.map_or(placement.fixed_copies().unwrap_or(0), |ring| ring.copies_of(placement))
    }

    /// The placement that a bucket has now. Only the number of `declared` counts.
    pub(crate) fn placement_of(&self, bucket: &Bucket, declared: Placement) -> Placement {
        let layout = self.topology().map(Topology::ring).map(Ring::layout);
        layout.map_or(declared, |layout| layout.placement_of(bucket, declared))
    }

    /// Only the number of `declared` counts.
    pub(crate) fn address(&self, bucket: &Bucket, key: &Key, declared: Placement) -> Result<Address, Failure> {
        let layout = self.formed()?.topology.ring().layout();
        Ok(layout.address(bucket.clone(), key.clone(), declared))
    }

    /// Refuses a peer's request from an epoch in which the key may have had other owners.
    pub(crate) fn check_epoch(&self, epoch: u64) -> Result<(), Refusal> {
        let is_old = self.topology().is_some_and(|topology| epoch < topology.known_by_all());
        if is_old && !planted(Mutant::OldEpochAccepted) {
            Err(Refusal::OldEpoch)
        } else {
            Ok(())
        }
    }

    /// Whether this node is one of the owners that answer reads of a partition.
    pub(crate) fn owns(&self, partition: PartitionId) -> bool {
        self.topology()
            .is_some_and(|topology| topology.preference_list(partition).is_owner(self.me))
    }

    /// The number of owners that answer reads of a partition.
    pub(crate) fn owner_count(&self, partition: PartitionId) -> usize {
        self.topology()
            .map_or(0, |topology| topology.preference_list(partition).owners.len())
    }

    /// The [sources](Topology::sources) of a partition that do not answer its reads. They may do so at other nodes, or may have done so before.
    pub(crate) fn owners_of_other_rings(&self, partition: PartitionId) -> BTreeSet<NodeId> {
        let others = self.topology().into_iter().flat_map(|topology| {
            let list = topology.preference_list(partition);
            topology.sources(partition).filter(move |node| !list.is_owner(*node))
        });
        others.gather()
    }

    /// Whether this node stores a partition. While the ring changes, old and new owners do.
    pub(crate) fn holds(&self, partition: PartitionId) -> bool {
        self.topology()
            .is_some_and(|topology| topology.is_holder(self.me, partition))
    }

    /// Whether this node gets a partition in the change in progress.
    pub(crate) fn gains(&self, partition: PartitionId) -> bool {
        self.topology()
            .is_some_and(|topology| topology.gains(self.me, partition))
    }

    /// The other nodes that this one must catch up with if it may lack writes of a partition. See [`Topology::sources`].
    pub(crate) fn other_owners(&self, partition: PartitionId) -> Vec<NodeId> {
        let is_asked = |topology: &Topology, owner| !planted(Mutant::LeavingNotAsked) || topology.will_remain(owner);
        let owners = self
            .topology()
            .into_iter()
            .flat_map(|topology| topology.sources(partition).filter(|owner| is_asked(topology, *owner)));
        owners.filter(|owner| *owner != self.me).collect()
    }

    /// The other nodes that store a partition.
    pub(crate) fn other_holders(&self, partition: PartitionId) -> Vec<NodeId> {
        let mut holders = self
            .topology()
            .map(|topology| topology.holders(partition))
            .unwrap_or_default();
        holders.retain(|holder| *holder != self.me);
        holders
    }

    pub(crate) fn reaches_majority_of_voters(&self) -> bool {
        let voters = self.voters();
        voters.iter().filter(|voter| self.is_reachable(**voter)).count() > voters.len() / 2
    }

    /// The nodes that decide the next topology.
    pub(crate) fn voters(&self) -> BTreeSet<NodeId> {
        self.topology().map(Topology::voters).unwrap_or_default()
    }

    pub(crate) fn is_ring_changing(&self) -> bool {
        self.topology().is_some_and(|topology| topology.change().is_some())
    }

    /// The partitions that this node stores. See [`Cluster::holds`].
    pub(crate) fn held(&self) -> Vec<PartitionId> {
        self.partitions_where(|partition| self.holds(partition))
    }

    pub(crate) fn partitions_where(&self, wanted: impl Fn(PartitionId) -> bool) -> Vec<PartitionId> {
        let Some(topology) = self.topology() else {
            return Vec::new();
        };
        let ring = topology.ring();
        let all = topology
            .placements()
            .flat_map(|placement| ring.partitions().ids(placement));
        all.filter(|partition| wanted(*partition)).collect()
    }

    /// The nodes that own some partition of a placement, and were not declared lost.
    pub(crate) fn owners_of(&self, placement: Placement) -> BTreeSet<NodeId> {
        let Some(topology) = self.topology() else {
            return BTreeSet::new();
        };
        let partitions = topology.ring().partitions().ids(placement);
        let owners = partitions.flat_map(|partition| topology.preference_list(partition).owners);
        owners.copied().filter(|owner| !topology.is_lost(*owner)).gather()
    }

    pub(crate) fn takes_hints(&self, owner: NodeId, partition: PartitionId) -> bool {
        self.topology()
            .is_some_and(|topology| topology.takes_hints(owner, partition))
    }

    pub(crate) fn topology_fingerprint(&self) -> u64 {
        self.formed.as_ref().map_or(0, |formed| formed.fingerprint)
    }

    /// Tells membership which nodes have a place in the ring, so that it keeps dialling them.
    pub(crate) fn note_ring(&mut self) {
        let members = self.topology().map(Topology::members).unwrap_or_default();
        self.membership.set_ring(members);
    }

    /// Sends this node's ring to a peer that may lack it, unless this node [yields](Cluster::yields_to_fork).
    pub(crate) fn send_topology(&self, outbox: &mut Outbox, to: NodeId) {
        if !self.yields_to_fork() {
            self.send_topology_even_if_yielding(outbox, to);
        }
    }

    pub(super) fn send_topology_even_if_yielding(&self, outbox: &mut Outbox, to: NodeId) {
        if to == self.me || self.is_kept_out() {
            return;
        }
        let Some(topology) = self.topology() else { return };
        let bytes = encoded(|out| topology.encode(out));
        outbox.send(to, Message::Topology(bytes.into()));
    }

    /// Makes this topology the current one, and stores it. Returns the one before.
    pub(crate) fn set_topology(
        &mut self,
        records: &mut impl Records,
        (id, key): (ClusterId, Secret),
        topology: Topology,
    ) -> Option<Topology> {
        assert!(
            self.epoch() < topology.epoch(),
            "a node never goes back to an earlier ring"
        );
        records::put_topology(records, &topology);
        self.time.on_new_members();
        let formed = Formed::new(self.me, id, &key, topology);
        self.formed.replace(formed).map(|before| before.topology)
    }

    /// The topology that is durable here. Peers are told only of this one.
    pub(crate) fn durable_topology(&self) -> DurableTopology {
        self.durable_topology
    }

    pub(crate) fn on_topology_durable(&mut self, durable: DurableTopology) {
        assert!(
            durable.epoch <= self.epoch(),
            "a ring is stored only after it was adopted"
        );
        self.durable_topology = durable;
    }
}
