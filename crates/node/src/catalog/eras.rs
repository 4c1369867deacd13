//! A declaration remembers when its bucket has changed between `siblings` and `lww`.
//!
//! Under `lww`, an expired winner takes the versions that it hides along. Under `siblings`, it goes alone. Expired versions stay on disk for a
//! while, so each is judged by the policy that its bucket had when it expired.

use std::borrow::Cow;

use annulus_causality::{CausalContext, ConflictPolicy, Era, Object};
use annulus_ring::Bucket;

use crate::catalog::{Catalog, wall_ms_of};
use crate::cluster::Cluster;

/// Changes of `conflicts` that a declaration remembers.
const MAX_ERAS: usize = 16;

impl Catalog {
    /// The eras for a bucket's next declaration, which has these `conflicts`. `now` is the present time as a version.
    pub(crate) fn eras_until(
        &self,
        cluster: &Cluster,
        bucket: &Bucket,
        now: u64,
        next: Option<ConflictPolicy>,
    ) -> Vec<Era> {
        let policy = self.bucket_config(cluster, bucket).conflicts;
        let mut eras = self.eras_of(bucket).to_vec();
        // Only an empty bucket is deleted, or gets another type.
        if policy.is_typed() || next.is_none_or(ConflictPolicy::is_typed) {
            eras.clear();
        } else if next != Some(policy) {
            eras.drain(..eras.len().saturating_sub(MAX_ERAS - 1));
            let until_ms = wall_ms_of(now);
            eras.push(Era { policy, until_ms });
        }
        eras
    }

    /// The earliest `conflicts` that a bucket remembers, if it has changed them.
    pub(crate) fn first_conflicts(&self, bucket: &Bucket) -> Option<ConflictPolicy> {
        self.eras_of(bucket).first().map(|era| era.policy)
    }

    fn eras_of(&self, bucket: &Bucket) -> &[Era] {
        self.buckets().get(bucket).map_or(&[], |record| &record.eras)
    }

    /// A key without what has expired under former policies.
    pub(crate) fn without_expired<'a>(
        &self,
        cluster: &Cluster,
        bucket: &Bucket,
        object: &'a Object,
    ) -> Cow<'a, Object> {
        match self.eras_of(bucket) {
            [] => Cow::Borrowed(object),
            eras => object.without_expired_in(eras, cluster.time.wall_millis_for(object)),
        }
    }

    /// The same, with each expiry as a time of the present clock. This is what clients see.
    pub(crate) fn as_read<'a>(&self, cluster: &Cluster, bucket: &Bucket, object: &'a Object) -> Cow<'a, Object> {
        let live = self.without_expired(cluster, bucket, object);
        live.postponed(|stamp| cluster.time.jump_since(stamp))
            .map_or(live, Cow::Owned)
    }

    /// [`Catalog::without_expired`] without a copy. A linked cluster must get a key like this, because it does not know the eras.
    pub(crate) fn without_expired_owned(&self, cluster: &Cluster, bucket: &Bucket, object: Object) -> Object {
        match self.without_expired(cluster, bucket, &object) {
            Cow::Owned(smaller) => smaller,
            Cow::Borrowed(_) => object,
        }
    }

    /// The dots of the versions of a key that have expired by this time.
    pub(crate) fn expired(&self, cluster: &Cluster, bucket: &Bucket, object: &Object, wall_ms: u64) -> CausalContext {
        let eras = self.eras_of(bucket);
        let mut expired = object.expired_in(eras, wall_ms);
        if eras.last().is_none_or(|era| era.until_ms < wall_ms) {
            let policy = self.bucket_config(cluster, bucket).conflicts;
            expired.union(&object.without_expired_in(eras, wall_ms).expired(wall_ms, policy));
        }
        expired
    }
}
