//! Checks the settings that a client declares for a bucket, and fills in the defaults.

use annulus_causality::ConflictPolicy;
use annulus_coordinator::{BucketConfig, BucketSpec, Counted, Failure};
use annulus_coordinator::{Consistency, Durability, Level, Mode, Options, refuse_quorums};
use annulus_ring::{Placement, Regions, Shape};

use crate::catalog::default_config;
use crate::cluster::Cluster;

/// The largest `max_siblings` a bucket may declare.
const MAX_SIBLINGS: u16 = 1024;

/// Where a declaration wants the copies to live.
pub(super) fn declared_shape(cluster: &Cluster, spec: &BucketSpec) -> Result<Shape, Failure> {
    match (&spec.regions, spec.n) {
        (Some(regions), Some(n)) if n != regions.copies() => Err(Failure::Invalid {
            parameter: "regions",
            detail: format!(
                "they have {} copies together, and `n` is {n}; leave `n` out, or give up the regions (`--reset regions`)",
                regions.copies()
            ),
        }),
        (Some(regions), _) => Ok(Shape::InRegions(regions.clone())),
        (None, n) => shape_anywhere(cluster, n.unwrap_or(cluster.ring.replicas())),
    }
}

/// The shape with `n` copies and no regions.
pub(super) fn shape_anywhere(cluster: &Cluster, n: u8) -> Result<Shape, Failure> {
    let most = cluster.ring.replicas();
    let advice = match n {
        0 => "",
        _ if n > most => "; for more copies, name how many each region has, in `regions`",
        _ => return Ok(Shape::Anywhere(n)),
    };
    Err(Failure::Invalid {
        parameter: "n",
        detail: format!("{n} is not from 1 to {most}, the cluster's replication factor{advice}"),
    })
}

pub(super) fn has_several_regions(regions: Option<&Regions>) -> bool {
    regions.is_some_and(|regions| regions.iter().nth(1).is_some())
}

/// Across regions, every level has a price, so the user chooses one.
pub(super) fn unnamed_w() -> Failure {
    let detail = "a bucket with several regions must name it: `quorum` makes reads and writes wait for another region, and survives \
        the loss of a minority of the copies; `each_quorum` makes writes wait for all regions and fail while one is away, and reads stay \
        local; `local_quorum` waits for no other region, but reads in another one may be old, and a lost region takes its last writes with it";
    Failure::Invalid {
        parameter: "w",
        detail: detail.to_owned(),
    }
}

/// `chosen` is the bucket's placement, unless its `n` says which.
pub(super) fn declared_config(
    cluster: &Cluster,
    spec: &BucketSpec,
    chosen: Option<Placement>,
) -> Result<BucketConfig, Failure> {
    let n = declared_shape(cluster, spec)?.copies();
    let placement = chosen.unwrap_or_else(|| Placement::anywhere(n));
    let defaults = default_config(placement);
    let invalid = |parameter, detail| Err(Failure::Invalid { parameter, detail });
    for (parameter, level) in [("r", spec.r), ("w", spec.w)] {
        if let Some(level) = level.filter(|level| level.counted() != Counted::All && spec.regions.is_none()) {
            return invalid(
                parameter,
                format!("{level} needs `regions`, which say where the copies live"),
            );
        }
        if level.is_some_and(|level| level.required(n).is_none()) {
            return invalid(
                parameter,
                format!("cannot be met: a key of this bucket has {n} owners, so the value must be from 1 to {n}"),
            );
        }
    }
    let max_siblings = spec.max_siblings.unwrap_or(defaults.max_siblings);
    if !(1..=MAX_SIBLINGS).contains(&max_siblings) {
        return invalid(
            "max_siblings",
            format!("{max_siblings} is not from 1 to {MAX_SIBLINGS}"),
        );
    }
    if spec.ttl.is_some_and(|ttl| ttl.is_zero()) {
        return invalid(
            "ttl",
            "zero would expire every value immediately; omit it to keep values for ever".into(),
        );
    }
    let conflicts = spec.conflicts.unwrap_or(defaults.conflicts);
    if spec.ttl.is_some() && matches!(conflicts, ConflictPolicy::Set | ConflictPolicy::Map) {
        let why = "sets and maps cannot expire, because their parts would expire one by one; omit it";
        return invalid("ttl", why.into());
    }
    if spec.consistency == Some(Consistency::Strong) {
        return strong_config(spec, placement);
    }
    let w = spec.w.unwrap_or(defaults.w);
    let r = if has_several_regions(spec.regions.as_ref()) {
        w.cheapest_read(n)
    } else {
        defaults.r
    };
    Ok(BucketConfig {
        placement: placement.declared(),
        r: spec.r.unwrap_or(r),
        w,
        mode: spec.mode.unwrap_or(defaults.mode),
        durability: spec.durability.unwrap_or(defaults.durability),
        conflicts,
        ttl: spec.ttl,
        max_siblings,
    })
}

/// A strong bucket has no quorums and no siblings. Its configuration has the values that come closest.
fn strong_config(spec: &BucketSpec, placement: Placement) -> Result<BucketConfig, Failure> {
    let BucketSpec {
        r, w, mode, durability, ..
    } = *spec;
    refuse_quorums(&Options {
        r,
        w,
        mode,
        durability,
        ..Options::default()
    })?;
    let invalid = |parameter, detail: &str| {
        Err(Failure::Invalid {
            parameter,
            detail: detail.to_owned(),
        })
    };
    if spec.max_siblings.is_some() {
        return invalid("max_siblings", "a strong bucket has no siblings; leave it out");
    }
    let conflicts = spec.conflicts.unwrap_or_default();
    if !matches!(conflicts, ConflictPolicy::Siblings | ConflictPolicy::Counter) {
        return invalid(
            "conflicts",
            "a strong bucket has no conflicts, and holds values or counters; leave it out, or use `counter`",
        );
    }
    Ok(BucketConfig {
        placement: placement.strong(),
        r: Level::Quorum,
        w: Level::Quorum,
        mode: Mode::Strict,
        durability: Durability::Disk,
        conflicts,
        ttl: spec.ttl,
        max_siblings: 1,
    })
}
