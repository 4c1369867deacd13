//! Which nodes take part in a request for a key whose copies live in given regions.

use annulus_coordinator::{Counted, Failure, FurtherOwners, Mode, Outcome};
use annulus_mutants::{Mutant, planted};
use annulus_ring::{Address, NodeId, PartitionId, PreferenceList, Regions, Ring};
use annulus_sorting::Order as _;

use crate::cluster::Cluster;
use crate::cluster::disk_space::Stores;
use crate::cluster::regions::{counted_owners, majority};
use crate::data::participants::{RequestNodes, can_take_part};
use crate::data::request::options::ResolvedOptions;
use crate::data::store::Store;

/// How many owners a read requires of the group that this one belongs to. The owner counts only if it has caught up with as many.
pub(crate) fn required_near(cluster: &Cluster, owner: NodeId, partition: PartitionId, options: &ResolvedOptions) -> u8 {
    match options.reads {
        // It is asked only for what it may have shown to the session, and it has that without catching up.
        _ if options.reads_both_rings && cluster.ring.owners_of_other_rings(partition).contains(&owner) => 0,
        Counted::EachRegion => majority(counted_owners(cluster, partition, owner, Counted::Region).into()),
        Counted::All | Counted::Region => options.r,
    }
}

/// The nodes that take part in a request for a key whose copies live in given regions, in at least one of the rings. The same as [`participants`](crate::data::participants::participants).
pub(super) fn regional_participants<K: Ord>(
    cluster: &Cluster,
    store: &Store,
    address: &Address,
    options: &ResolvedOptions,
    stores: Stores,
    is_write: bool,
    order: impl Fn(NodeId) -> K,
) -> RequestNodes {
    let Some(topology) = cluster.topology() else {
        return RequestNodes::none(cluster.me());
    };
    let PreferenceList { owners, fallbacks } = topology.preference_list(address.partition);
    let other_ring = topology.other_ring().filter(|_| is_write);
    let others = other_ring.map_or(&[][..], |ring| ring.preference_list(address.partition).owners);
    let (near, here) = (cluster.region_of(options.near), cluster.region_of(cluster.me()));
    let counted = if is_write {
        options.w_level.counted()
    } else {
        options.reads
    };
    let is_near = |owner: &NodeId| cluster.region_of(*owner) == near || planted(Mutant::CrossRegionCountsAsNear);
    let counted_of_others = options.other_w_level.counted();
    let counts = |owner: &NodeId| counted == Counted::All || is_near(owner);
    // Reads of a ring count its owners by the regions that this ring gives them, so writes must do the same.
    let other_region = |node: NodeId| other_ring.and_then(|ring| ring.region_of(node)).unwrap_or_default();
    let other_near = if others.iter().any(|owner| other_region(*owner) == near) {
        near
    } else {
        // The region may be getting another name.
        other_region(options.near)
    };
    let other_counts = |owner: &NodeId| {
        counted_of_others == Counted::All
            || other_region(*owner) == other_near
            || planted(Mutant::CrossRegionCountsAsNear)
    };
    let group = |owners: Vec<NodeId>, required: u8| FurtherOwners {
        reachable: owners
            .iter()
            .map(|owner| can_take_part(cluster, store, address.partition, options.mode, stores, *owner))
            .collect(),
        owners,
        required,
    };
    let mut main: Vec<NodeId> = owners.iter().copied().filter(&counts).collect();
    main.order_by_key(|owner| order(*owner));
    let main = group(main, 0);
    let mut further = Vec::new();
    let mut new: Vec<NodeId> = others.iter().copied().filter(&other_counts).collect();
    if new.is_empty() {
        // The copies move to or from other regions. Without an answer from there, the write could be lost when the ring has changed.
        let distance = |owner: &&NodeId| {
            (
                !cluster.is_reachable(**owner),
                cluster.round_trip_to(cluster.region_of(**owner)),
            )
        };
        let nearest = others.iter().min_by_key(distance).map(|owner| other_region(*owner));
        new.extend(others.iter().filter(|owner| Some(other_region(**owner)) == nearest));
    }
    if !new.is_empty() {
        let required = options.required_of_others(new.len());
        further.push(group(new, required));
    }
    let all = || owners.iter().chain(others).copied();
    let mut regions: Vec<&str> = all().map(|owner| cluster.region_of(owner)).collect();
    regions.extend(others.iter().map(|owner| other_region(*owner)));
    regions.order();
    regions.dedup();
    let in_each = [
        (Some(topology.ring()), counted, near),
        (other_ring, counted_of_others, other_near),
    ];
    for region in &regions {
        for (ring, counted, near) in in_each {
            if let Some(ring) = ring.filter(|_| counted == Counted::EachRegion && *region != near) {
                let there: Vec<NodeId> = ring.owners_in(address.partition, region).collect();
                let required = majority(there.len());
                further.push(group(there, required));
            }
        }
    }
    let mut remote = Vec::new();
    if is_write {
        let rest = owners.iter().filter(|owner| !counts(owner));
        let rest = rest.chain(others.iter().filter(|owner| !other_counts(owner)));
        further.push(group(rest.copied().collect(), 0));
        for owner in all() {
            let region = cluster.region_of(owner);
            if region != here && !remote.iter().any(|(known, _)| *known == owner) {
                let number = regions.iter().position(|other| *other == region).unwrap_or_default();
                remote.push((owner, number as u8));
            }
        }
    }
    debug_assert!(
        remote.iter().all(|(owner, _)| *owner != cluster.me()),
        "no message to oneself crosses regions"
    );
    // Nodes in other regions neither stand in for owners here nor keep hints for them.
    let fallbacks = fallbacks.iter().copied().filter(|node| {
        *node != cluster.me()
            && cluster.is_reachable(*node)
            && cluster.region_of(*node) == here
            && !others.contains(node)
            && cluster.disks.has_room(*node, stores)
    });
    let mut who = RequestNodes {
        me: cluster.me(),
        owners: main.owners.into(),
        reachable: main.reachable.into(),
        fallbacks: fallbacks.collect(),
        is_beside_owner: false,
        further,
        remote,
    };
    who.keep_fallbacks_apart(topology.ring());
    who
}

/// The nodes that can coordinate a write to a key whose copies live in given regions, the best one first: owners in its home, then those in
/// the region that serves the client, then all others.
pub(crate) fn regional_coordinators(
    cluster: &Cluster,
    store: &Store,
    partition: PartitionId,
    who: &RequestNodes,
    mode: Mode,
) -> Vec<NodeId> {
    let Some(topology) = cluster.topology() else {
        return Vec::new();
    };
    let home = cluster.ring.regions_of(partition.placement).and_then(Regions::home);
    let owners = topology.preference_list(partition).owners.iter().copied();
    let mut all: Vec<NodeId> = owners.filter(|owner| who.is_live(*owner)).collect();
    let serves = |owner: NodeId| who.owners.contains(&owner);
    all.order_by_key(|owner| {
        let region = cluster.region_of(*owner);
        (
            home != Some(region),
            !serves(*owner),
            cluster.round_trip_to(region),
            store.late.penalty(cluster, *owner),
        )
    });
    if all.is_empty() && mode == Mode::Sloppy {
        let preference = topology.preference_list(partition);
        return who.coordinators(mode, preference.nodes());
    }
    all
}

/// The reachable owners outside the region of `near`, the nearest first.
pub(crate) fn owners_elsewhere(cluster: &Cluster, partition: PartitionId, near: NodeId) -> Vec<NodeId> {
    let Some(topology) = cluster.topology() else {
        return Vec::new();
    };
    let mut owners = topology.preference_list(partition).owners.to_vec();
    owners.retain(|owner| {
        cluster.region_of(*owner) != cluster.region_of(near)
            && cluster.is_reachable(*owner)
            && !topology.is_lost(*owner)
    });
    owners.order_by_key(|owner| cluster.round_trip_to(cluster.region_of(*owner)));
    owners
}

/// Fails if a level that counts each region cannot be met in one of them. A region that was added lately may have no copies yet.
pub(crate) fn check_each_region(
    cluster: &Cluster,
    store: &Store,
    partition: PartitionId,
    options: &ResolvedOptions,
    stores: Stores,
    is_write: bool,
) -> Result<(), Failure> {
    let counted = if is_write {
        options.w_level.counted()
    } else {
        options.reads
    };
    let (Some(topology), true) = (cluster.topology(), counted == Counted::EachRegion) else {
        return Ok(());
    };
    let other_ring = topology.other_ring().filter(|_| is_write);
    let regions = topology.regions_of(partition.placement);
    for (region, copies) in regions.into_iter().flat_map(Regions::iter) {
        let can_answer = |ring: &Ring| {
            ring.owners_in(partition, region)
                .filter(|owner| can_take_part(cluster, store, partition, options.mode, stores, *owner))
                .count()
        };
        let answered = [Some(topology.ring()), other_ring]
            .into_iter()
            .flatten()
            .map(can_answer)
            .max();
        let answered = u8::try_from(answered.unwrap_or(0)).unwrap_or(u8::MAX);
        let required = majority(usize::from(copies));
        if answered < required {
            return Err(Failure::RegionUnreachable {
                region: region.to_owned(),
                required,
                answered,
                outcome: Outcome::None,
            });
        }
    }
    Ok(())
}
