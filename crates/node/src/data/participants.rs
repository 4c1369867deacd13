//! Which nodes take part in a request for a key, and in which order they are asked.

pub(crate) mod regional;

use annulus_coordinator::{FurtherOwners, Mode, Participants, PerOwner};
use annulus_mutants::{Mutant, planted};
use annulus_ring::{Address, NodeId, PartitionId, Ring};
use annulus_sorting::Order as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use self::regional::regional_participants;
use crate::cluster::Cluster;
use crate::cluster::disk_space::Stores;
use crate::cluster::distance::Distance;
use crate::data::Context;
use crate::data::request::options::ResolvedOptions;
use crate::data::store::Store;
use crate::data::store::late::Penalty;

/// The nodes that take part in a write. This node counts as reachable only if it may coordinate writes. Nodes without room for what the
/// request stores count as unreachable.
pub(super) fn participants(
    cluster: &Cluster,
    store: &Store,
    address: &Address,
    options: &ResolvedOptions,
    stores: Stores,
) -> RequestNodes {
    // Near owners do not come first: concurrent writes through different coordinators become siblings.
    let order = |owner| store.late.penalty(cluster, owner);
    let placement = address.partition.placement;
    if cluster.ring.is_regional(placement) || cluster.ring.is_regional_in_other_ring(placement) {
        return regional_participants(cluster, store, address, options, stores, true, order);
    }
    let mut who = in_order(cluster, store, address, options.mode, stores, order);
    for group in &mut who.further {
        group.required = options.required_of_others(group.owners.len());
    }
    who
}

/// The same for a read. Near owners come first. If several are equally near, the receiver of the last queued message is preferred: both messages
/// then share one write to a socket.
pub(super) fn readers(cx: &Context<'_>, address: &Address, options: &ResolvedOptions) -> RequestNodes {
    let (cluster, store) = (cx.cluster, &*cx.store);
    let order = |owner| (reading_order(cluster, store, owner), !cx.outbox.is_last_receiver(owner));
    let partition = address.partition;
    let mut who = if cluster.ring.is_regional(partition.placement) {
        regional_participants(cluster, store, address, options, Stores::Nothing, false, order)
    } else {
        let mut who = in_order(cluster, store, address, options.mode, Stores::Nothing, order);
        who.further.clear();
        who
    };
    if options.reads_both_rings {
        for owner in cluster.ring.owners_of_other_rings(partition) {
            debug_assert!(!who.owners.contains(&owner), "no owner counts twice");
            who.owners.push(owner);
            who.reachable.push(can_take_part(
                cluster,
                store,
                partition,
                options.mode,
                Stores::Nothing,
                owner,
            ));
            who.fallbacks.retain(|fallback| *fallback != owner);
        }
    }
    who
}

/// All owners, wherever they are.
pub(super) fn all_owners(cluster: &Cluster, store: &Store, address: &Address) -> RequestNodes {
    in_order(cluster, store, address, Mode::Sloppy, Stores::Nothing, |owner| {
        store.late.penalty(cluster, owner)
    })
}

pub(super) fn reading_order(cluster: &Cluster, store: &Store, owner: NodeId) -> (Penalty, Distance) {
    (store.late.penalty(cluster, owner), cluster.ring.distance_to(owner))
}

/// Whether an owner can take part in a request now.
fn can_take_part(
    cluster: &Cluster,
    store: &Store,
    partition: PartitionId,
    mode: Mode,
    stores: Stores,
    owner: NodeId,
) -> bool {
    let can_answer = || {
        if owner == cluster.me() {
            store.may_coordinate(cluster, partition, mode)
        } else {
            cluster.is_reachable(owner) && !cluster.topology().is_some_and(|topology| topology.is_lost(owner))
        }
    };
    cluster.disks.has_room(owner, stores) && can_answer()
}

fn in_order<K: Ord>(
    cluster: &Cluster,
    store: &Store,
    address: &Address,
    mode: Mode,
    stores: Stores,
    order: impl Fn(NodeId) -> K,
) -> RequestNodes {
    let Ok(formed) = cluster.formed() else {
        return RequestNodes::none(cluster.me());
    };
    let list = formed.topology.preference_list(address.partition);
    let others = formed.topology.other_ring();
    let others = others.map_or(&[][..], |ring| ring.preference_list(address.partition).owners);
    let answers = |owner: &NodeId| can_take_part(cluster, store, address.partition, mode, stores, *owner);
    let mut owners = PerOwner::from(list.owners);
    owners.order_by_key(|owner| order(*owner));
    let reachable = owners.iter().map(answers).collect();
    let fallbacks = list
        .fallbacks
        .iter()
        .copied()
        .filter(|&node| node != cluster.me() && cluster.is_reachable(node) && !others.contains(&node))
        .filter(|&node| cluster.disks.has_room(node, stores));
    let further = (!others.is_empty()).then(|| FurtherOwners {
        owners: others.to_vec(),
        reachable: others.iter().map(answers).collect(),
        required: 0,
    });
    let mut who = RequestNodes {
        me: cluster.me(),
        owners,
        reachable,
        fallbacks: fallbacks.collect(),
        is_beside_owner: false,
        further: further.into_iter().collect(),
        remote: Vec::new(),
    };
    who.keep_fallbacks_apart(formed.topology.ring());
    who
}

pub(super) fn shuffled(rng: &mut StdRng, mut nodes: Vec<NodeId>) -> Vec<NodeId> {
    nodes.shuffle(rng);
    nodes
}

/// Who can take part in a request. The same as [`Participants`], but with its own lists.
#[derive(Debug)]
pub(crate) struct RequestNodes {
    pub(crate) me: NodeId,
    pub(crate) owners: PerOwner<NodeId>,
    pub(crate) reachable: PerOwner<bool>,
    pub(crate) fallbacks: Vec<NodeId>,
    /// See [`Participants::is_beside_owner`].
    is_beside_owner: bool,
    /// The owners in the other ring while the ring changes, and those in other regions. Writes reach them too.
    pub(crate) further: Vec<FurtherOwners>,
    /// See [`Participants::remote`].
    pub(crate) remote: Vec<(NodeId, u8)>,
}

impl RequestNodes {
    fn none(me: NodeId) -> RequestNodes {
        RequestNodes {
            me,
            owners: PerOwner::new(),
            reachable: PerOwner::new(),
            fallbacks: Vec::new(),
            is_beside_owner: false,
            further: Vec::new(),
            remote: Vec::new(),
        }
    }

    /// Lets no machine count twice, if there are enough. This node counts too: any node may be asked to coordinate, whatever it can reach.
    fn keep_fallbacks_apart(&mut self, ring: &Ring) {
        if !ring.has_machines() || ring.share_a_machine(&self.owners) || planted(Mutant::FallbackOnSameMachine) {
            return;
        }
        let mut fallbacks = std::mem::take(&mut self.fallbacks);
        ring.keep_apart(self.live_owners().chain([self.me]), &mut fallbacks);
        self.fallbacks = fallbacks;
        self.is_beside_owner = ring.is_beside(self.me, self.live_owners());
    }

    pub(super) fn n(&self) -> u8 {
        u8::try_from(self.owners.len()).expect("a partition has at most 16 owners")
    }

    pub(crate) fn is_owner(&self) -> bool {
        self.owners.contains(&self.me) || self.is_further(self.me)
    }

    /// Whether a node is an owner in another ring or region.
    pub(super) fn is_further(&self, node: NodeId) -> bool {
        self.further.iter().any(|group| group.owners.contains(&node))
    }

    /// Whether an owner can take part now.
    fn is_live(&self, owner: NodeId) -> bool {
        let further = self.further.iter().flat_map(FurtherOwners::iter);
        let mut all = self.owners.iter().zip(&self.reachable).chain(further);
        all.any(|(other, reachable)| *other == owner && *reachable)
    }

    pub(super) fn as_participants(&self) -> Participants<'_> {
        debug_assert_eq!(self.owners.len(), self.reachable.len(), "one flag for each owner");
        debug_assert!(!self.fallbacks.contains(&self.me), "no node counts twice");
        Participants {
            me: self.me,
            owners: &self.owners,
            reachable: &self.reachable,
            fallbacks: &self.fallbacks,
            is_beside_owner: self.is_beside_owner,
            further: &self.further,
            remote: &self.remote,
        }
    }

    /// The reachable owners in the order in which they are to be asked, including this node if it may coordinate.
    pub(super) fn live_owners(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.owners
            .iter()
            .zip(&self.reachable)
            .filter(|&(_, &reachable)| reachable)
            .map(|(&owner, _)| owner)
    }

    /// The nodes that can coordinate a write, in order of preference. These are the reachable owners. If there is none and the write is
    /// sloppy, these are the reachable fallbacks.
    pub(super) fn coordinators(&self, mode: Mode, preference: impl Iterator<Item = NodeId>) -> Vec<NodeId> {
        let owners: Vec<NodeId> = self.live_owners().collect();
        if owners.is_empty() && mode == Mode::Sloppy {
            return preference
                .filter(|node| *node == self.me || self.fallbacks.contains(node))
                .collect();
        }
        owners
    }
}
