//! Refuses requests that would use another placement than their bucket has.
//!
//! A key is stored by its bucket's placement, and can be found only with the same one. So a placement changes only while the bucket is empty.
//!
//! **The rule.** A decision first [seals](annulus_metadata::Seal) the bucket. Then a majority of each partition's owners must say that they know the seal, and have
//! no key. The next decision gives the bucket its placement, or only ends the seal. An owner serves neither a sealed bucket nor a former placement, so a node that
//! has missed both decisions finds no quorum.

use annulus_coordinator::Failure;
use annulus_mutants::{Mutant, planted};
use annulus_ring::{Bucket, Placement};

use crate::catalog::Catalog;
use crate::cluster::Cluster;

impl Catalog {
    /// The [index](annulus_metadata::Seal::index) of a bucket's seal.
    pub(crate) fn seal_of(&self, bucket: &Bucket) -> Option<u64> {
        let mut seals = self.metadata.seals().iter();
        seals.find(|seal| seal.bucket == *bucket).map(|seal| seal.index)
    }

    /// Whether a request may use this placement of a bucket.
    pub(crate) fn serves(&self, cluster: &Cluster, bucket: &Bucket, placement: Placement) -> bool {
        let declared = self.buckets().config(bucket).map(|config| config.placement);
        declared.unwrap_or_else(|| cluster.ring.usual_placement()).number() == placement.number()
            && (self.seal_of(bucket).is_none() || planted(Mutant::SealIgnored))
    }

    /// # Errors
    /// [`Failure::NotReady`] if the bucket is sealed.
    pub(crate) fn check_not_sealed(&self, cluster: &Cluster, bucket: &Bucket) -> Result<(), Failure> {
        self.seal_of(bucket)
            .filter(|_| !planted(Mutant::SealIgnored))
            .map_or(Ok(()), |_| Err(why_sealed(cluster, bucket)))
    }
}

pub(crate) fn why_sealed(cluster: &Cluster, bucket: &Bucket) -> Failure {
    let reason = if cluster.may_decide() {
        format!("bucket {bucket} is just being declared or deleted; try again")
    } else {
        format!(
            "a declaration or deletion of bucket {bucket} was interrupted; {}",
            cluster.why_undecided()
        )
    };
    Failure::NotReady { reason }
}
