//! The ring that this node uses, and which partitions it gives to whom.

use std::collections::BTreeSet;
use std::sync::Arc;

use annulus_causality::{Actor, TokenKey};
use annulus_coordinator::Failure;
use annulus_membership::{ClusterId, Secret};
use annulus_mutants::{Mutant, planted};
use annulus_protocol::Refusal;
use annulus_ring::{Address, Bucket, Key, NodeId, PartitionId, Placement, Regions, Ring, Topology};
use annulus_sorting::Gather as _;

use crate::cluster::Cluster;
use crate::cluster::distance::{Distance, Distances};
use crate::settings::Settings;

/// A cluster that has formed, and its present ring.
#[derive(Debug)]
pub(crate) struct Formed {
    pub(crate) id: ClusterId,
    pub(crate) key: TokenKey,
    pub(crate) topology: Arc<Topology>,
    /// See [`Topology::voters`].
    voters: Vec<NodeId>,
    distances: Distances,
}

impl Formed {
    pub(super) fn new(me: NodeId, id: ClusterId, key: &Secret, topology: Arc<Topology>) -> Formed {
        Formed {
            id,
            key: TokenKey::new(*key.bytes()),
            voters: topology.voters().into_iter().collect(),
            distances: Distances::from(me, &topology),
            topology,
        }
    }
}

/// The ring from this node's point of view. Until the cluster has formed, nobody owns anything.
#[derive(Debug)]
pub(crate) struct OwnRing {
    pub(super) me: NodeId,
    replicas_at_founding: u8,
    formed: Option<Formed>,
}

impl OwnRing {
    pub(super) fn new(me: NodeId, settings: &Settings, formed: Option<Formed>) -> OwnRing {
        OwnRing {
            me,
            replicas_at_founding: settings.replicas,
            formed,
        }
    }

    pub(super) fn formed(&self) -> Option<&Formed> {
        self.formed.as_ref()
    }

    #[inline]
    pub(super) fn topology(&self) -> Option<&Topology> {
        self.formed.as_ref().map(|formed| &*formed.topology)
    }

    /// See [`Topology::members`].
    pub(crate) fn members(&self) -> BTreeSet<NodeId> {
        self.topology().map(Topology::members).unwrap_or_default()
    }

    pub(crate) fn member_count(&self) -> usize {
        self.topology().map_or(0, |topology| topology.ring().members().len())
    }

    pub(crate) fn majority(&self) -> usize {
        self.member_count() / 2 + 1
    }

    pub(crate) fn count_members(&self, counts: impl Fn(NodeId) -> bool) -> usize {
        self.members().into_iter().filter(|&member| counts(member)).count()
    }

    /// The members that should vote. The log's own configuration follows this within moments.
    pub(crate) fn voters(&self) -> &[NodeId] {
        self.formed.as_ref().map_or(&[], |formed| &formed.voters)
    }

    pub(crate) fn distance_to(&self, node: NodeId) -> Distance {
        let formed = self.formed.as_ref();
        formed.map_or(Distance::SameZone, |formed| formed.distances.to(node))
    }

    pub(crate) fn replicas(&self) -> u8 {
        self.topology()
            .map_or(self.replicas_at_founding, |topology| topology.ring().replicas())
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

    pub(crate) fn is_changing(&self) -> bool {
        self.topology().is_some_and(|topology| topology.change().is_some())
    }

    /// The partitions that this node stores. See [`OwnRing::holds`].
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

    /// Whether the owners that answer reads of a placement live in given regions.
    pub(crate) fn is_regional(&self, placement: Placement) -> bool {
        placement.is_definable()
            && self
                .topology()
                .is_none_or(|topology| topology.ring().is_regional(placement))
    }

    /// The same for the owners that writes need in addition, while the ring changes.
    pub(crate) fn is_regional_in_other_ring(&self, placement: Placement) -> bool {
        let other = || self.topology().and_then(Topology::other_ring);
        placement.is_definable() && other().is_some_and(|ring| ring.is_regional(placement))
    }

    /// In which regions the copies of a bucket live now, if it says so.
    pub(crate) fn regions_of(&self, placement: Placement) -> Option<&Regions> {
        self.topology()?.ring().regions_of(placement)
    }

    /// Why a key has no owners.
    pub(crate) fn no_owners(&self, placement: Placement) -> Failure {
        let reason = match self.regions_of(placement) {
            None => "this node does not know yet in which regions the bucket's copies live; try again".to_owned(),
            Some(regions) => {
                let names: Vec<&str> = regions.iter().map(|(region, _)| region).collect();
                format!(
                    "no node of the ring is in region {}, where the bucket's copies live; add nodes there, or declare other regions",
                    names.join(" or ")
                )
            }
        };
        Failure::NotReady { reason }
    }
}

impl Cluster {
    pub(crate) fn formed(&self) -> Result<&Formed, Failure> {
        let reason = || {
            self.membership
                .formation_status()
                .unwrap_or_else(|| "waiting for a member to send the ring".into())
        };
        self.ring.formed().ok_or_else(|| Failure::NotReady { reason: reason() })
    }

    #[inline]
    pub(crate) fn topology(&self) -> Option<&Topology> {
        self.ring.topology()
    }

    /// 0 if there is no cluster yet.
    #[inline]
    pub(crate) fn epoch(&self) -> u64 {
        self.topology().map_or(0, Topology::epoch)
    }

    pub(crate) fn actor(&self) -> Actor {
        Actor {
            node: self.me.0,
            incarnation: self.incarnation,
        }
    }

    /// Only the number of `declared` counts.
    pub(crate) fn address(&self, bucket: &Bucket, key: &Key, declared: Placement) -> Result<Address, Failure> {
        let layout = self.formed()?.topology.ring().layout();
        Ok(layout.address(bucket.clone(), key.clone(), declared))
    }

    /// Tells membership which nodes have a place in the ring, so that it keeps dialling them.
    pub(crate) fn note_ring(&mut self) {
        let members = self.ring.members();
        self.membership.set_ring(members);
    }

    /// Makes this topology the current one. Returns the one before.
    pub(crate) fn set_topology(
        &mut self,
        (id, key): (ClusterId, Secret),
        topology: Arc<Topology>,
    ) -> Option<Arc<Topology>> {
        assert!(
            self.epoch() < topology.epoch(),
            "a node never goes back to an earlier ring"
        );
        self.time.on_new_members();
        debug_assert!(
            self.formed().is_ok_and(|formed| formed.id == id) || self.epoch() == 0,
            "a node stays in its cluster"
        );
        let formed = Formed::new(self.me, id, &key, topology);
        self.ring.formed.replace(formed).map(|before| before.topology)
    }
}
