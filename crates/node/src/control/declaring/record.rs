//! Works out the record that a request gives its bucket, and what must hold before that is decided.

use annulus_coordinator::{
    BucketConfig, BucketPatch, BucketSpec, Consistency, Counted, Failure, Level, Patch, SharedSettings,
};
use annulus_protocol::BucketRecord;
use annulus_ring::{Bucket, Regions, Shape};

use crate::catalog::Catalog;
use crate::cluster::Cluster;
use crate::control::Control;
use crate::control::bucket::bucket_view;
use crate::control::bucket_config::{declared_config, declared_shape, has_several_regions, unnamed_w};
use crate::control::declaring::{Asked, Declaring, Reshape};
use crate::control::ring_change::placing::{Needs, Placing, needs_of_removal, place};
use crate::wording::and;

#[derive(Debug)]
pub(super) struct Plan {
    pub(super) record: BucketRecord,
    pub(super) reshape: Reshape,
    pub(super) needs: Needs,
    pub(super) changes_nothing: bool,
    pub(super) changes_placement: bool,
    pub(super) must_be_empty: bool,
    /// What the bucket's keys would lose by its move, unless the client has confirmed that.
    pub(super) unconfirmed_loss: Option<String>,
}

pub(super) fn plan(control: &mut Control<'_>, declaring: &Declaring) -> Result<Plan, Failure> {
    let (cluster, catalog, bucket) = (&*control.cluster, &*control.catalog, &declaring.bucket);
    let (known, authored) = (catalog.buckets().get(bucket), catalog.authored(bucket));
    if declaring
        .copied
        .is_some_and(|copied| authored != copied.replaced && authored != copied.authored)
    {
        let reason = "it was declared here meanwhile".to_owned();
        return Err(Failure::NotReady { reason });
    }
    let present = catalog.bucket_config(cluster, bucket);
    let (mut unconfirmed_loss, mut lacks_keys) = (None, false);
    let (config, reshape, needs) = match &declaring.asked {
        Asked::Removal if catalog.buckets().config(bucket).is_none() => {
            return Err(Failure::NoSuchBucket {
                bucket: bucket.as_str().into(),
            });
        }
        Asked::Removal => (None, Reshape::IfEmpty, needs_of_removal(control, bucket)?),
        Asked::Patch(patch) => {
            let spec = patched(cluster, catalog, bucket, patch.clone())?;
            catalog
                .check_bucket_limits(bucket)
                .map_err(|detail| Failure::LimitReached { detail })?;
            let Placing {
                reshape,
                placement,
                needs,
            } = place(control, bucket, &spec, declaring.must_move)?;
            let config = with_kept_levels(declared_config(cluster, &spec, placement)?, patch, &present);
            let shape = cluster
                .formed()?
                .topology
                .final_ring()
                .shape_of_bucket(bucket, present.placement);
            if let Some(shape) = shape.filter(|_| patch.keeps_copies && reshape == Reshape::Move) {
                unconfirmed_loss = loss(&shape, &declared_shape(cluster, &spec)?);
            }
            lacks_keys = patch
                .lacks_keys
                .unwrap_or_else(|| will_lack_keys(catalog, bucket, &config));
            (Some(config), reshape, needs)
        }
    };
    let changes_placement = changes_placement(cluster, catalog, bucket, config.as_ref());
    let conflicts = config.as_ref().map(|config| config.conflicts);
    // `siblings` and `lww` store the same (ADR 6).
    let changes_type =
        conflicts.is_some_and(|next| next != present.conflicts && (next.is_typed() || present.conflicts.is_typed()));
    let keeps_shared = config
        .as_ref()
        .is_some_and(|config| SharedSettings::from(config) == SharedSettings::from(&present));
    let version = control.store.next_version(cluster, known);
    let record = BucketRecord {
        bucket: bucket.clone(),
        version,
        by: cluster.me(),
        eras: catalog.eras_until(cluster, bucket, version, conflicts),
        placed: if changes_placement {
            version
        } else {
            known.map_or(0, |known| known.placed)
        },
        authored: declaring
            .copied
            .map(|copied| copied.authored)
            .or(keeps_shared.then_some(authored)),
        config,
        lacks_keys,
    };
    Ok(Plan {
        changes_nothing: known.is_some_and(|known| (&known.config, known.lacks_keys) == (&record.config, lacks_keys)),
        must_be_empty: reshape != Reshape::Move || changes_type || unconfirmed_loss.is_some(),
        record,
        reshape,
        needs,
        changes_placement,
        unconfirmed_loss,
    })
}

/// The whole declaration that a patch makes of the present one.
fn patched(
    cluster: &Cluster,
    catalog: &Catalog,
    bucket: &Bucket,
    mut patch: BucketPatch,
) -> Result<BucketSpec, Failure> {
    let present = bucket_view(
        cluster,
        catalog,
        bucket.clone(),
        catalog.bucket_config(cluster, bucket),
        true,
    );
    if present.n == 0 {
        return Err(cluster.ring.no_owners(present.config.placement));
    }
    let has_several = has_several_regions(present.regions.as_ref()) && !present.config.placement.is_strong();
    let spec = patch.applied_to(&present)?;
    let gets_several =
        !has_several && has_several_regions(spec.regions.as_ref()) && spec.consistency != Some(Consistency::Strong);
    if gets_several && !matches!(patch.w, Patch::Set(_)) {
        return Err(unnamed_w());
    }
    // Earlier writes may not have reached all owners yet, so the default `r` of another `w` could miss them.
    let is_too_weak = |w: Level| {
        let rank = |r: Level| {
            r.required(present.n)
                .filter(|_| r.counted() == Counted::All)
                .unwrap_or(1)
        };
        w != Level::LocalQuorum && rank(w.cheapest_read(present.n)) < rank(present.config.r)
    };
    // A default `r` follows `w`.
    let (r, w) = (present.config.r, present.config.w);
    let follows_to = |next| next != w && r == w.cheapest_read(present.n) && !is_too_weak(next);
    let follows = match patch.w {
        Patch::Keep => false,
        Patch::Set(next) if has_several => follows_to(next),
        Patch::Reset if has_several => follows_to(Level::Quorum),
        Patch::Set(Level::Quorum) | Patch::Reset => matches!(r, Level::Quorum | Level::LocalQuorum),
        Patch::Set(_) => gets_several && matches!(r, Level::Quorum | Level::LocalQuorum),
    };
    if follows && patch.r == Patch::Keep {
        patch.r = Patch::Reset;
    }
    patch.applied_to(&present)
}

/// A patch that leaves the shape and the levels alone keeps these as they are stored, and not as they are shown. A bucket that is moving shows them
/// for its next shape, which it does not get if the move is cancelled.
fn with_kept_levels(mut next: BucketConfig, patch: &BucketPatch, stored: &BucketConfig) -> BucketConfig {
    if let (Patch::Keep, Patch::Keep, Patch::Keep, Patch::Keep) =
        (&patch.n, &patch.regions, &patch.consistency, &patch.w)
    {
        next.w = stored.w;
        if patch.r == Patch::Keep {
            next.r = stored.r;
        }
    }
    next
}

/// See [`BucketRecord::lacks_keys`]. A declaration that keeps the bucket strong does not end that, because programs repeat theirs at each start.
fn will_lack_keys(catalog: &Catalog, bucket: &Bucket, next: &BucketConfig) -> bool {
    if next.placement.is_strong() {
        return catalog.lacks_keys(bucket) || catalog.links().check_no_standby(bucket).is_err();
    }
    catalog.lacks_keys(bucket) && !catalog.is_declared_strong(bucket)
}

/// `config` is `None` if the bucket is dropped.
fn changes_placement(cluster: &Cluster, catalog: &Catalog, bucket: &Bucket, config: Option<&BucketConfig>) -> bool {
    let present = catalog.bucket_config(cluster, bucket);
    let next = config.map_or(cluster.ring.usual_placement(), |config| config.placement);
    // In a strong bucket, no value may be left behind as a counter either.
    next != present.placement.declared()
        || (next.is_strong() && config.is_some_and(|config| config.conflicts != present.conflicts))
}

/// What each key loses by this move, if it loses copies or a region.
fn loss(present: &Shape, wanted: &Shape) -> Option<String> {
    let is_kept =
        |region: &str| (wanted.regions()).is_some_and(|regions| regions.iter().any(|(kept, _)| kept == region));
    let regions = present.regions().into_iter().flat_map(Regions::iter);
    let regions: Vec<&str> = regions
        .map(|(region, _)| region)
        .filter(|region| !is_kept(region))
        .collect();
    let (now, then) = (present.copies(), wanted.copies());
    let copies = (then < now).then(|| format!("{} of the {now} copies of each key", now - then));
    let regions = (!regions.is_empty()).then(|| format!("its place in {}", and(regions)));
    let lost: Vec<String> = copies.into_iter().chain(regions).collect();
    (!lost.is_empty()).then(|| lost.join(", and "))
}
