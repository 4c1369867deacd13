//! Gives a declared bucket its placement, and plans the change of the ring that this needs.
//!
//! An empty bucket takes the *short way*: its declaration names another placement. One that has regions or is strong gets a placement of its own as long as there
//! are numbers left. A bucket that may have keys keeps the number of its placement, and [moves](super::moving).

use std::collections::{BTreeMap, BTreeSet};

use annulus_coordinator::{BucketSpec, Consistency, Failure};
use annulus_ring::{Bucket, MAX_SPLITS, Member, NodeId, Placement, Regions, Ring, Shape, Topology};
use annulus_sorting::Gather as _;

use crate::catalog::Catalog;
use crate::cluster::Cluster;
use crate::control::Control;
use crate::control::bucket_config::{declared_config, declared_shape};
use crate::control::declaring::{Reshape, may_check_emptiness};
use crate::control::ring_change::founding::{plan_reuse, with_new_groups};
use crate::control::ring_change::moving::{Move, Planned, is_alone, plan_moves};
use crate::control::ring_change::plan::{describe_plan, moves};

/// A deleted bucket that has moved with others needs a split to get the default shape again. Once the cluster has split this often, the bucket
/// keeps its shape. The other splits are reserved for buckets with keys.
const NO_SPLIT_TO_DELETE_AFTER: usize = MAX_SPLITS as usize / 4;

/// What a declaration needs of the ring.
#[derive(Debug)]
pub(crate) enum Needs {
    /// Nothing: the ring knows its placement.
    Nothing,
    /// This topology, in the same decision.
    Topology(Box<Topology>),
    /// This topology, and then the end of its change.
    TopologyFirst(Box<Topology>),
    /// The end of a change of the ring.
    EndOfChange,
}

/// How a declaration gets its shape.
#[derive(Debug)]
pub(crate) struct Placing {
    pub(crate) reshape: Reshape,
    /// `None` stands for the placement that its `n` says.
    pub(crate) placement: Option<Placement>,
    pub(crate) needs: Needs,
}

/// With `must_move`, the bucket is moved if it can be, even if it may be empty.
pub(crate) fn place(
    control: &Control<'_>,
    bucket: &Bucket,
    spec: &BucketSpec,
    must_move: bool,
) -> Result<Placing, Failure> {
    let cluster = &*control.cluster;
    let is_strong = spec.consistency == Some(Consistency::Strong);
    if is_strong && control.catalog.links().of_bucket(bucket).any(|link| !link.is_part()) {
        return Err(Failure::StrongFollower {
            bucket: bucket.as_str().to_owned(),
        });
    }
    let mut placing = place_by_shape(control, bucket, spec, must_move)?;
    if !is_strong {
        return Ok(placing);
    }
    let (topology, placement) = (
        &cluster.formed()?.topology,
        declared_config(cluster, spec, placing.placement)?.placement,
    );
    let begins_moving =
        |next: &Topology| next.change().is_some_and(|change| change.id == next.epoch()) && !next.has_taken_effect();
    let found = |next| {
        with_new_groups(cluster, next, placement)
            .map(Box::new)
            .map(Needs::Topology)
    };
    placing.needs = match placing.needs {
        Needs::Nothing if topology.is_founded(placement) => {
            plan_reuse(control, placement).map_or(Needs::Nothing, |next| Needs::Topology(Box::new(next)))
        }
        Needs::Nothing if topology.can_begin_placement() => found(topology.next_epoch())?,
        Needs::Nothing => Needs::EndOfChange,
        Needs::Topology(next) if placing.reshape == Reshape::Move => Needs::Topology(next),
        Needs::Topology(next) if !begins_moving(&next) && !next.is_founded(placement) => found(*next)?,
        Needs::Topology(next) => Needs::TopologyFirst(next),
        needs => needs,
    };
    Ok(placing)
}

/// Decides whether the bucket stays as it is, moves, or takes the short way.
fn place_by_shape(
    control: &Control<'_>,
    bucket: &Bucket,
    spec: &BucketSpec,
    must_move: bool,
) -> Result<Placing, Failure> {
    let (cluster, catalog) = (&*control.cluster, &*control.catalog);
    let (wanted, config) = (declared_shape(cluster, spec)?, catalog.bucket_config(cluster, bucket));
    let ring = cluster.formed()?.topology.final_ring();
    let placement = ring.layout().placement_of(bucket, config.placement);
    let present = ring.shape_of(placement);
    let moving = |needs| Placing {
        reshape: Reshape::Move,
        placement: Some(placement),
        needs,
    };
    let is_strong = spec.consistency == Some(Consistency::Strong);
    let is_same_kind = placement.is_strong() == is_strong;
    if is_same_kind && present.as_ref().is_some_and(|present| present.has_same_places(&wanted)) {
        return Ok(moving(Needs::Nothing));
    }
    let has_regions = present.is_none_or(|present| present.regions().is_some());
    let is_alone = is_alone(catalog, ring.layout(), placement, &BTreeSet::from([bucket.clone()]));
    let may_move = is_same_kind && (is_alone || !is_strong);
    let must_move = must_move
        || (is_alone && has_regions && spec.regions.is_some())
        || is_strong
        || placement.branch() > 0
        || (cluster.settings().always_moves && catalog.buckets().config(bucket).is_some())
        || !may_check_emptiness(cluster, &config)
        || catalog.followers(bucket).next().is_some();
    if !(may_move && must_move) {
        match needs_of_short_way(control, bucket, spec, &wanted) {
            Err(Failure::LimitReached { .. }) if may_move => {}
            planned => {
                let (placement, needs) = planned?;
                let reshape = if may_move {
                    Reshape::IfEmptyElseMove
                } else {
                    Reshape::IfEmpty
                };
                return Ok(Placing {
                    reshape,
                    placement,
                    needs,
                });
            }
        }
    }
    needs_of_move(control, bucket.clone(), placement, wanted).map(moving)
}

fn needs_of_short_way(
    control: &Control<'_>,
    bucket: &Bucket,
    spec: &BucketSpec,
    wanted: &Shape,
) -> Result<(Option<Placement>, Needs), Failure> {
    match wanted {
        Shape::InRegions(regions) => {
            needs_of_regions(control, bucket, spec, regions).map(|(placement, needs)| (Some(placement), needs))
        }
        Shape::Anywhere(copies) if spec.consistency == Some(Consistency::Strong) => {
            needs_of_own_groups(control, bucket, *copies)
        }
        Shape::Anywhere(copies) => Ok((None, needs_of_return(control, bucket, *copies)?)),
    }
}

/// A strong bucket cannot be split off, so it can move later only if it gets a placement of its own now. Without one, it shares that of its `n`.
fn needs_of_own_groups(
    control: &Control<'_>,
    bucket: &Bucket,
    copies: u8,
) -> Result<(Option<Placement>, Needs), Failure> {
    let (cluster, shape) = (&*control.cluster, Shape::Anywhere(copies));
    let topology = &cluster.formed()?.topology;
    let ring = topology.final_ring();
    let used: BTreeSet<Placement> = control
        .catalog
        .placements(cluster)
        .map(|(_, used)| used.eventual())
        .gather();
    let is_free = |placement: &Placement| {
        !used.contains(placement) && ring.layout().placement_of(bucket, *placement) == *placement
    };
    let free = || Placement::all_definable().filter(is_free);
    let fits = |placement: &Placement| {
        [topology.ring(), ring]
            .iter()
            .all(|ring| ring.shape_of(*placement).as_ref() == Some(&shape))
    };
    if let Some(fitting) = free().find(fits) {
        return Ok((Some(fitting), Needs::Nothing));
    }
    let strong = control
        .catalog
        .placements(cluster)
        .map(|(_, used)| used)
        .filter(|used| used.is_strong());
    let has_room = strong.gather::<BTreeSet<_>>().len() < cluster.settings().own_groups;
    let Some(new) = free()
        .find(|placement| ring.shape_of(*placement).is_none())
        .filter(|_| has_room)
    else {
        return Ok((None, Needs::Nothing));
    };
    let next = topology.ring().with_shapes(BTreeMap::from([(new, shape.clone())]));
    let next = topology.define(next.map_err(|error| invalid(error.to_string()))?);
    let next = next.or_else(|| topology.define_during_change(new, &shape));
    Ok((
        Some(new),
        next.map_or(Needs::EndOfChange, |next| Needs::Topology(Box::new(next))),
    ))
}

pub(crate) fn needs_of_removal(control: &Control<'_>, bucket: &Bucket) -> Result<Needs, Failure> {
    let (cluster, only_this) = (&*control.cluster, BTreeSet::from([bucket.clone()]));
    let layout = cluster.formed()?.topology.final_ring().layout();
    let branch = layout.placement_of(bucket, cluster.ring.usual_placement());
    let needs_split = !is_alone(control.catalog, layout, branch, &only_this);
    if needs_split && usize::from(layout.partitions().splits()) >= NO_SPLIT_TO_DELETE_AFTER {
        return Ok(Needs::Nothing);
    }
    needs_of_return(control, bucket, cluster.ring.replicas())
}

/// A bucket that was once split off from the placement with so many copies returns to its branch. That must then have the same shape.
fn needs_of_return(control: &Control<'_>, bucket: &Bucket, copies: u8) -> Result<Needs, Failure> {
    let (declared, wanted) = (Placement::anywhere(copies), Shape::Anywhere(copies));
    let ring = control.cluster.formed()?.topology.final_ring();
    if ring.shape_of_bucket(bucket, declared).as_ref() == Some(&wanted) {
        return Ok(Needs::Nothing);
    }
    needs_of_move(control, bucket.clone(), declared, wanted)
}

fn needs_of_move(control: &Control<'_>, bucket: Bucket, declared: Placement, to: Shape) -> Result<Needs, Failure> {
    let topology = &control.cluster.formed()?.topology;
    if topology.change().is_some() && !topology.has_taken_effect() {
        to.regions()
            .map_or(Ok(()), |regions| check_regions(topology.final_ring(), regions))?;
        return Ok(Needs::EndOfChange);
    }
    let Planned { next, view } = plan_moves(control, topology, vec![Move { bucket, declared, to }])?;
    let next = topology
        .define(next.clone())
        .or_else(|| topology.begin(next, BTreeSet::new(), moves(&view)));
    Ok(next.map_or(Needs::EndOfChange, |next| Needs::Topology(Box::new(next))))
}

/// The placement that a declaration with these regions gets on the short way, and what that needs.
fn needs_of_regions(
    control: &Control<'_>,
    bucket: &Bucket,
    spec: &BucketSpec,
    regions: &Regions,
) -> Result<(Placement, Needs), Failure> {
    let cluster = &*control.cluster;
    let topology = &cluster.formed()?.topology;
    let placement = placement_for(cluster, control.catalog, topology, bucket, regions)?;
    let defined = topology
        .regions_of(placement)
        .filter(|_| topology.ring().regions_of(placement).is_some());
    let is_in_use = control
        .catalog
        .placements(cluster)
        .any(|(_, used)| used.eventual() == placement);
    if defined.is_some_and(|defined| {
        defined.has_same_places(regions) && (is_in_use || defined.reserved_for() == Some(bucket))
    }) {
        // Nodes may leave a region, or be leaving it, as long as no bucket uses the placement.
        if !is_in_use {
            check_regions(
                topology.change().map_or(topology.ring(), |change| &change.next),
                regions,
            )?;
        }
        return Ok((placement, Needs::Nothing));
    }
    check_regions(topology.ring(), regions)?;
    declared_config(cluster, spec, Some(placement))?;
    let reserved = Shape::InRegions(regions.clone().reserve(bucket.clone()));
    let next = if let Some(change) = topology.change().filter(|_| !topology.has_taken_effect()) {
        check_regions(topology.final_ring(), regions)?;
        // Writes may need the owners of both rings.
        let fits = [topology.old_ring(), &change.next]
            .iter()
            .all(|ring| check_regions(ring, regions).is_ok());
        fits.then(|| topology.define_during_change(placement, &reserved))
            .flatten()
    } else {
        let next = topology.ring().with_shapes(BTreeMap::from([(placement, reserved)]));
        let next = next.map_err(|error| invalid(error.to_string()))?;
        topology.define(next.clone()).or_else(|| {
            let moves = moves(&describe_plan(cluster, control.store, topology, &next, Vec::new()));
            topology.begin(next, BTreeSet::new(), moves)
        })
    };
    let needs = next.map_or(Needs::EndOfChange, |next| Needs::Topology(Box::new(next)));
    Ok((placement, needs))
}

/// Refuses a change that leaves fewer nodes in a region than a bucket needs there, unless these nodes are lost anyway. Returns warnings.
pub(super) fn check_regions_left(
    cluster: &Cluster,
    catalog: &Catalog,
    before: &BTreeMap<String, Member>,
    next: &BTreeMap<String, Member>,
    lost: &BTreeSet<NodeId>,
) -> Result<Vec<String>, Failure> {
    let count = |members: &BTreeMap<String, Member>, region: &str| {
        let here = members.values().filter(|member| member.region == region);
        here.count()
    };
    let mut warnings = Vec::new();
    for (bucket, placement) in catalog.placements(cluster) {
        let regions = cluster.topology().and_then(|topology| topology.regions_of(placement));
        for (region, copies) in regions.into_iter().flat_map(Regions::iter) {
            let (nodes_before, nodes) = (count(before, region), count(next, region));
            if nodes >= usize::from(copies) || nodes >= nodes_before {
                continue;
            }
            let detail = format!(
                "bucket {bucket} has {copies} copies of each key in region {region}, and only {nodes} nodes would remain there"
            );
            let is_left = |member: &&Member| member.region == region && !lost.contains(&member.id());
            if nodes < before.values().filter(is_left).count() {
                let detail = format!("{detail}; add other nodes there first, or change the regions of the bucket");
                return Err(Failure::Invalid {
                    parameter: "remove",
                    detail,
                });
            }
            warnings.push(format!("{detail}; give it other regions afterwards"));
        }
    }
    let regions = |members: &BTreeMap<String, Member>| -> BTreeSet<String> {
        members.values().map(|member| member.region.clone()).gather()
    };
    let known = regions(before);
    let are_several = regions(next).len() > 1;
    for region in regions(next).difference(&known).filter(|_| are_several) {
        let nodes = next.values().filter(|member| member.region == *region);
        let nodes: Vec<&str> = nodes.map(|member| member.name.as_str()).collect();
        let known: Vec<&str> = known.iter().map(String::as_str).collect();
        warnings.push(format!(
            "region {region:?} is new, and will have {}; the regions until now are {known:?}; if this is a mistake, correct --region",
            nodes.join(" and ")
        ));
    }
    Ok(warnings)
}

/// The placement that a bucket gets: its own one, or one that no other bucket uses. If all are in use, it shares one.
fn placement_for(
    cluster: &Cluster,
    catalog: &Catalog,
    topology: &Topology,
    bucket: &Bucket,
    regions: &Regions,
) -> Result<Placement, Failure> {
    let others = catalog.placements(cluster).filter(|(other, _)| *other != bucket);
    let used: BTreeSet<Placement> = others.map(|(_, placement)| placement.eventual()).gather();
    // Under a number from which the bucket was split off, it would get its branch.
    let layout = topology.final_ring().layout();
    let is_open =
        |placement: &Placement| placement.branch() == 0 && layout.placement_of(bucket, *placement) == *placement;
    let present = catalog.bucket_config(cluster, bucket).placement.eventual();
    let present = Some(present).filter(|placement| placement.is_definable() && is_open(placement));
    let means_this = |placement: &Placement| {
        topology
            .regions_of(*placement)
            .is_some_and(|defined| defined.has_same_places(regions))
    };
    if let Some(present) = present.filter(|present| !used.contains(present) || means_this(present)) {
        return Ok(present);
    }
    let free = || Placement::all_definable().filter(|placement| !used.contains(placement) && is_open(placement));
    let undefined = |placement: &Placement| topology.final_ring().shape_of(*placement).is_none();
    let reserved_for = |placement: &Placement| topology.regions_of(*placement)?.reserved_for();
    let best = free()
        .find(|placement| reserved_for(placement) == Some(bucket))
        .or_else(|| free().find(undefined))
        .or_else(|| free().min_by_key(|placement| !means_this(placement)));
    let shared = || used.iter().copied().filter(is_open).find(means_this);
    best.or_else(shared).ok_or_else(|| Failure::LimitReached {
        detail: format!(
            "{} buckets have regions of their own, and that is the limit; use the same regions as one of them",
            Placement::all_definable().count()
        ),
    })
}

/// Refuses regions that do not have enough nodes.
pub(super) fn check_regions(ring: &Ring, regions: &Regions) -> Result<(), Failure> {
    let mut nodes: BTreeMap<&str, u8> = BTreeMap::new();
    for Member { region, .. } in ring.members() {
        let count = nodes.entry(region).or_default();
        *count = count.saturating_add(1);
    }
    for (region, copies) in regions.iter() {
        let detail = match nodes.get(region) {
            Some(nodes) if *nodes >= copies => continue,
            Some(1) => format!("region {region} has 1 node in the ring, and so cannot have {copies} copies"),
            Some(nodes) => format!("region {region} has {nodes} nodes in the ring, and so cannot have {copies} copies"),
            None => {
                let known: Vec<&str> = nodes.keys().copied().collect();
                if known == ["default"] {
                    format!(
                        "no node of the ring is in region {region}, because all are in `default`; if that is no typo, put nodes there with `annulus ring set \
                         NODE… --region {region}` or `ring add`"
                    )
                } else {
                    format!(
                        "no node of the ring is in region {region}; the regions are {}",
                        known.join(", ")
                    )
                }
            }
        };
        return Err(invalid(detail));
    }
    Ok(())
}

pub(super) fn invalid(detail: String) -> Failure {
    Failure::Invalid {
        parameter: "regions",
        detail,
    }
}
