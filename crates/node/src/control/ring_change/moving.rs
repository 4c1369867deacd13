//! Plans the change that gives buckets another shape while they have keys ([ADR 44](../../../../../docs/adr/0044-a-bucket-is-split-off-to-move.md)).
//!
//! **The rule.** If these buckets are the only ones in a placement that the ring defines, the ring redefines it. Otherwise they are split off
//! first, and the ring redefines their branch.

use std::collections::{BTreeMap, BTreeSet};

use annulus_api as api;
use annulus_coordinator::{Failure, Level};
use annulus_ring::{Bucket, Layout, MAX_SPLITS, Placement, Regions, Ring, Shape, Topology};

use crate::catalog::Catalog;
use crate::control::Control;
use crate::control::bucket_config::has_several_regions;
use crate::control::bucket_config::shape_anywhere;
use crate::control::ring_change::placing::{check_regions, invalid};
use crate::control::ring_change::plan::{describe_moves, moves, with_absent};
use crate::control::ring_change::{busy, machines};

/// A bucket, and where its copies are to live.
#[derive(Debug)]
pub(super) struct Move {
    pub(super) bucket: Bucket,
    /// Only its number counts.
    pub(super) declared: Placement,
    pub(super) to: Shape,
}

/// A move, before its change has begun.
#[derive(Debug)]
pub(super) struct Planned {
    pub(super) next: Ring,
    pub(super) view: api::RingPlan,
}

/// Plans the change that `n` and `regions` of a request to change the ring ask for.
pub(super) fn plan_buckets(
    control: &Control<'_>,
    topology: &Topology,
    spec: &api::RingChange,
) -> Result<(Topology, api::RingPlan), Failure> {
    let only_buckets = api::RingChange {
        n: spec.n.clone(),
        regions: spec.regions.clone(),
        if_epoch: spec.if_epoch,
        ..api::RingChange::default()
    };
    if *spec != only_buckets {
        return Err(invalid(
            "move buckets and change the nodes of the ring one after the other".to_owned(),
        ));
    }
    if let Some(name) = spec.n.keys().find(|name| spec.regions.contains_key(*name)) {
        return Err(invalid(format!(
            "bucket {name} is named in `n` too; give it only one shape"
        )));
    }
    let anywhere = spec.n.iter().map(|(name, n)| move_anywhere(control, name, *n));
    let in_regions = spec
        .regions
        .iter()
        .map(|(name, copies)| move_to_regions(control, topology.ring(), name, copies));
    let asked = anywhere.chain(in_regions);
    let Planned { next, view } = plan_moves(control, topology, asked.collect::<Result<_, _>>()?)?;
    let begun = topology.begin(next, BTreeSet::new(), moves(&view));
    let begun = begun.ok_or_else(|| busy("a change is in progress"))?;
    Ok(with_absent(control.cluster, control.catalog, begun, view))
}

fn move_anywhere(control: &Control<'_>, name: &str, n: u8) -> Result<Move, Failure> {
    let bucket = Bucket::parse(name).map_err(|error| Failure::Invalid {
        parameter: "n",
        detail: error.to_string(),
    })?;
    Ok(Move {
        to: shape_anywhere(control.cluster, n)?,
        declared: control.catalog.bucket_config(control.cluster, &bucket).placement,
        bucket,
    })
}

/// The bucket keeps its home if that keeps copies.
fn move_to_regions(
    control: &Control<'_>,
    ring: &Ring,
    name: &str,
    copies: &BTreeMap<String, u8>,
) -> Result<Move, Failure> {
    let bucket = Bucket::parse(name).map_err(|error| invalid(error.to_string()))?;
    let config = control.catalog.bucket_config(control.cluster, &bucket);
    let (placement, present) = (config.placement, ring.regions_of(config.placement));
    // In one region, this level is a majority of all copies. In several, it is less, and only the user may choose that.
    let is_local = !placement.is_strong() && config.w == Level::LocalQuorum;
    if is_local && copies.len() > 1 && !has_several_regions(present) {
        return Err(invalid(format!(
            "bucket {name} would get w=local_quorum across regions; declare it with `regions` and the `w` that you want"
        )));
    }
    let home = present
        .and_then(Regions::home)
        .filter(|home| copies.contains_key(*home));
    let copies = copies.iter().map(|(region, copies)| (region.as_str(), *copies));
    Ok(Move {
        to: Shape::InRegions(Regions::new(copies, home).map_err(|error| invalid(error.to_string()))?),
        declared: placement,
        bucket,
    })
}

/// The ring after these moves. Buckets that have one placement and get one shape stay together.
pub(super) fn plan_moves(control: &Control<'_>, topology: &Topology, asked: Vec<Move>) -> Result<Planned, Failure> {
    let ring = topology.ring();
    let mut together = BTreeMap::<(Placement, Shape), BTreeSet<Bucket>>::new();
    for Move { bucket, declared, to } in asked {
        if let Some(regions) = to.regions() {
            check_regions(ring, regions)?;
        }
        let from = ring.layout().placement_of(&bucket, declared).eventual();
        if !ring.shape_of(from).is_some_and(|present| present.has_same_places(&to)) {
            together.entry((from, to)).or_default().insert(bucket);
        }
    }
    let (mut layout, mut shapes, mut bytes) = (ring.layout().clone(), BTreeMap::new(), BTreeMap::new());
    for ((from, to), buckets) in together {
        let size_in = |placement| control.store.bytes_in_partition(control.cluster, placement, &buckets);
        let size = size_in(from).map(|eventual| eventual + size_in(from.strong()).unwrap_or(0));
        let placement = if is_alone(control.catalog, &layout, from, &buckets) {
            from
        } else {
            check_not_strong(control.catalog, &layout, from, &buckets)?;
            let branch;
            (layout, branch) = layout.split_off(from, buckets.clone()).ok_or_else(no_splits_left)?;
            branch
        };
        let to = match (to, buckets.first()) {
            (Shape::InRegions(regions), Some(first)) if placement.branch() == 0 => {
                Shape::InRegions(regions.reserve(first.clone()))
            }
            (to, _) => to,
        };
        shapes.insert(placement, to);
        bytes.extend(size.map(|size| (placement, size)));
    }
    let divided = (layout != *ring.layout()).then(|| ring.divided(&layout));
    let divided = divided
        .map(|divided| divided.ok_or_else(|| busy("the ring cannot change again")))
        .transpose()?;
    let before = divided.as_ref().unwrap_or(ring);
    let next = before.with_shapes(shapes).map_err(|error| invalid(error.to_string()))?;
    let mut view = describe_moves(
        control.cluster,
        control.store,
        topology.epoch(),
        (before, &next),
        &bytes,
    );
    view.warnings.extend(machines::warnings(control.cluster, &next));
    Ok(Planned { next, view })
}

/// Whether the ring can redefine a placement without moving any other buckets than these.
pub(super) fn is_alone(catalog: &Catalog, layout: &Layout, placement: Placement, buckets: &BTreeSet<Bucket>) -> bool {
    if placement.branch() > 0 {
        return layout.buckets_in(placement).all(|bucket| buckets.contains(bucket));
    }
    let mut others = catalog
        .buckets()
        .declared()
        .filter(|(bucket, _)| !buckets.contains(bucket));
    placement.is_definable()
        && others
            .all(|(bucket, config)| layout.placement_of(bucket, config.placement).eventual() != placement.eventual())
}

/// The keys of a strong bucket share the logs of their groups with those of other buckets. So it cannot be split off, except from a
/// branch that it used before it became strong.
fn check_not_strong(
    catalog: &Catalog,
    layout: &Layout,
    from: Placement,
    buckets: &BTreeSet<Bucket>,
) -> Result<(), Failure> {
    let is_strong = |bucket: &&Bucket| {
        let declared = catalog.buckets().config(bucket).map(|config| config.placement);
        declared
            .is_some_and(|declared| declared.is_strong() && layout.placement_of(bucket, declared).eventual() == from)
    };
    match buckets.iter().find(is_strong) {
        None => Ok(()),
        Some(bucket) => Err(invalid(format!(
            "bucket {bucket} is strong, and shares its placement; if it has regions, give all buckets with these the same new ones in one change; \
             otherwise declare another bucket, and copy the keys with `annulus bucket copy`"
        ))),
    }
}

fn no_splits_left() -> Failure {
    Failure::LimitReached {
        detail: format!(
            "buckets have left a shared placement {MAX_SPLITS} times, and that is the limit; those that have moved alone before can move again; for this \
             one, declare another bucket while all nodes are up, and copy any keys with `annulus bucket copy`; a new bucket with `regions` \
             needs a free placement, so you may first have to delete a bucket with `regions`, and any others with the same `regions` and `home`"
        ),
    }
}
