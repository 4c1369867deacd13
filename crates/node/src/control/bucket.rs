//! Shows a bucket's declaration to clients.

use annulus_api::Survives;
use annulus_coordinator::{Answer, BucketConfig, BucketView, Counted, Failure, Level, Reply};
use annulus_ring::{Bucket, Shape};

use crate::catalog::Catalog;
use crate::cluster::Cluster;

/// A bucket that is moving shows the shape that it will have.
pub(super) fn bucket_view(
    cluster: &Cluster,
    catalog: &Catalog,
    bucket: Bucket,
    mut config: BucketConfig,
    is_declared: bool,
) -> BucketView {
    let (topology, placement) = (cluster.topology(), config.placement);
    let shape = match topology {
        Some(topology) => topology.final_ring().shape_of_bucket(&bucket, placement),
        None => placement.fixed_copies().map(Shape::Anywhere),
    };
    let regions = shape.as_ref().and_then(Shape::regions);
    if let Some(Shape::Anywhere(_)) = shape {
        (config.r, config.w) = (config.r.without_regions(), config.w.without_regions());
    }
    let n = shape.as_ref().map_or(0, Shape::copies);
    // After a move, a level may name more copies than the bucket has. Requests then wait for all, and no declaration could repeat that level.
    for level in [&mut config.r, &mut config.w] {
        if matches!(*level, Level::Count(count) if shape.is_some() && count > n) {
            *level = Level::All;
        }
    }
    BucketView {
        n,
        survives: survives(cluster, shape.as_ref(), &config),
        regions: regions.cloned(),
        change: topology
            .and_then(|topology| topology.move_of(&bucket, placement))
            .map(|change| change.id),
        lacks_keys: catalog.lacks_keys(&bucket),
        bucket,
        config,
        is_declared,
    }
}

/// What a bucket can lose while requests without options go on, and no acknowledged write is lost.
fn survives(cluster: &Cluster, shape: Option<&Shape>, config: &BucketConfig) -> Survives {
    let levels = [config.r, config.w];
    let bears = |lost: u8, n: u8| {
        let is_met = |level: &Level| level.required(n).is_some_and(|required| required + lost <= n);
        levels.iter().all(is_met) && config.w.required(n) > Some(lost)
    };
    // A small or pinned ring has fewer owners than `n` says.
    let owners = cluster.topology().and_then(|topology| {
        let first = topology
            .ring()
            .partitions()
            .ids(cluster.ring.usual_placement())
            .next()?;
        u8::try_from(topology.preference_list(first).owners.len()).ok()
    });
    let counts_regions = levels.iter().any(|level| level.counted() != Counted::All);
    let bears_node = match shape {
        Some(Shape::InRegions(regions)) if counts_regions => regions.iter().all(|(_, copies)| bears(1, copies)),
        Some(Shape::InRegions(regions)) if regions.iter().all(|(_, copies)| bears(copies, regions.copies())) => {
            return Survives::Region;
        }
        Some(Shape::InRegions(regions)) => bears(1, regions.copies()),
        Some(Shape::Anywhere(copies)) => bears(1, owners.unwrap_or(0).min(*copies)),
        None => false,
    };
    if bears_node { Survives::Node } else { Survives::Nothing }
}

pub(crate) fn read_bucket(cluster: &Cluster, catalog: &Catalog, bucket: Bucket) -> Reply {
    match catalog.buckets().config(&bucket) {
        Some(config) => Ok(Answer::Bucket(bucket_view(
            cluster,
            catalog,
            bucket,
            config.clone(),
            true,
        ))),
        None => Err(Failure::NoSuchBucket {
            bucket: bucket.as_str().into(),
        }),
    }
}
