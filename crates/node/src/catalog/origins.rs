//! The names by which linked clusters know each other: origins, and the consumers that stand for links.

mod names;

use annulus_causality::Origin;
use annulus_coordinator::{Consumer, Failure, LINK_CONSUMER_PREFIX};
use annulus_membership::ClusterId;
use annulus_protocol::{ConsumerRecord, LinkProgress, origin_of};
use annulus_ring::{Bucket, Placement};

use self::names::cluster_prefix;
pub(crate) use self::names::{consumer_name, consumer_prefix, is_part_consumer, part_consumer_name};
use crate::catalog::Catalog;
use crate::cluster::Cluster;

impl Catalog {
    /// The links of other clusters that follow a bucket of this one.
    pub(crate) fn followers<'a>(&'a self, bucket: &'a Bucket) -> impl Iterator<Item = (&'a str, &'a Consumer)> {
        let records = self.follower_records(bucket);
        records.filter_map(|record| Some((record.name.as_str(), record.consumer.as_ref()?)))
    }

    /// The records of [`Catalog::followers`].
    pub(crate) fn follower_records<'a>(&'a self, bucket: &'a Bucket) -> impl Iterator<Item = &'a ConsumerRecord> {
        self.consumers().iter().filter(move |record| {
            let is_of_bucket = record
                .consumer
                .as_ref()
                .is_some_and(|consumer| consumer.bucket == *bucket);
            is_of_bucket && record.name.as_str().starts_with(LINK_CONSUMER_PREFIX)
        })
    }

    /// Whether another cluster follows any bucket of this one, or has done so.
    pub(crate) fn has_had_followers(&self) -> bool {
        let mut consumers = self.consumers().iter();
        consumers.any(|record| record.name.as_str().starts_with(LINK_CONSUMER_PREFIX))
    }

    /// The version until which the cluster with this ID has followed this one. `u64::MAX` if it still has a consumer here.
    pub(crate) fn followed_until(&self, cluster: &str) -> Option<u64> {
        let prefix = cluster_prefix(cluster);
        let records = self
            .consumers()
            .iter()
            .filter(|record| record.name.as_str().starts_with(&prefix));
        records
            .map(|record| {
                if record.consumer.is_some() {
                    u64::MAX
                } else {
                    record.version
                }
            })
            .max()
    }

    /// With another placement, the bucket is another origin. It could not tell a follower any more that the keys of the former one were deleted.
    /// Links for all buckets cannot leave one out, so the change [waits](crate::data::store::Store::unread_by_part) for them instead.
    pub(crate) fn check_origin_may_change(&self, bucket: &Bucket) -> Result<(), Failure> {
        let Some((follower, _)) = self.followers(bucket).find(|(name, _)| !is_part_consumer(name)) else {
            return Ok(());
        };
        let detail = format!(
            "another cluster follows bucket {bucket} (consumer {follower}), and could miss deletes if the bucket began anew; wait until its \
             link has caught up, remove the link, and add it again afterwards"
        );
        Err(Failure::Invalid { parameter: "n", detail })
    }
}

/// This cluster's bucket as the origin of versions.
pub(crate) fn origin(cluster: &Cluster, bucket: &Bucket, placement: Placement) -> Result<Origin, Failure> {
    Ok(origin_of(cluster.formed()?.id, bucket, placement))
}

/// The origins that a link's source may be. The link does not know its placement.
pub(crate) fn source_origins(progress: &LinkProgress) -> impl Iterator<Item = Origin> {
    origins_in(progress.source_cluster.as_deref(), &progress.source_bucket)
}

/// Whether this is the origin of a strong bucket in the cluster with this ID.
pub(crate) fn is_strong_origin(cluster: &str, bucket: &Bucket, origin: Origin) -> bool {
    let mut strong = (0..=u8::MAX)
        .filter_map(Placement::numbered)
        .filter(|placement| placement.is_strong());
    ClusterId::parse(cluster)
        .is_ok_and(|cluster| strong.any(|placement| origin_of(cluster, bucket, placement) == origin))
}

/// The origins that a bucket of the cluster with this ID may be.
pub(crate) fn origins_in<'a>(cluster: Option<&str>, bucket: &'a Bucket) -> impl Iterator<Item = Origin> + use<'a> {
    let cluster = cluster.and_then(|id| ClusterId::parse(id).ok());
    let placements = (0..=u8::MAX).filter_map(Placement::numbered);
    placements.filter_map(move |placement| Some(origin_of(cluster?, bucket, placement)))
}
