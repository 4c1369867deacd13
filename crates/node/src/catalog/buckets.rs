//! What the declarations say about each bucket.

use annulus_causality::ConflictPolicy;
use annulus_coordinator::{BucketConfig, Durability, Failure, Level, Mode};
use annulus_mutants::{Mutant, planted};
use annulus_ring::{Bucket, Placement};

use crate::catalog::Catalog;
use crate::cluster::Cluster;

/// Maximum number of declared buckets in a cluster. Every node keeps all declarations in memory, and sends all of them to a node that
/// lacks some.
const MAX_BUCKETS: usize = 4096;
/// Maximum number of bucket names that a cluster remembers. Dropped buckets count, because their records are never deleted. Otherwise a
/// linked cluster would bring the old declaration back.
const MAX_NAMES: usize = 65_536;

/// The configuration of buckets that are not declared.
pub(crate) fn default_config(placement: Placement) -> BucketConfig {
    BucketConfig {
        placement,
        r: Level::Quorum,
        w: Level::Quorum,
        mode: if planted(Mutant::SloppyByDefault) {
            Mode::Sloppy
        } else {
            Mode::Strict
        },
        durability: Durability::Disk,
        conflicts: ConflictPolicy::Siblings,
        ttl: None,
        max_siblings: 64,
    }
}

impl Catalog {
    /// Checks whether this bucket can be declared. A declared bucket can always be changed.
    ///
    /// # Errors
    /// A sentence for the client that names the limit.
    pub(crate) fn check_bucket_limits(&self, bucket: &Bucket) -> Result<(), String> {
        let known = self.buckets().get(bucket);
        let (declared, names) = (self.buckets().live(), self.buckets().names());
        if known.is_some_and(|known| known.config.is_some()) {
            return Ok(());
        }
        if declared >= MAX_BUCKETS {
            return Err(format!(
                "{declared} buckets are declared, and the limit is {MAX_BUCKETS}; delete one that is not needed, or use this bucket \
                 without a declaration"
            ));
        }
        if known.is_none() && names >= MAX_NAMES {
            return Err(format!(
                "the cluster remembers the names of {names} buckets, dropped ones included, and the limit is {MAX_NAMES}; declare a name \
                 that was used before, or use this bucket without a declaration"
            ));
        }
        Ok(())
    }

    /// The configuration of a bucket, with the placement that it has now.
    pub(crate) fn bucket_config(&self, cluster: &Cluster, bucket: &Bucket) -> BucketConfig {
        let declared = self.buckets().config(bucket).cloned();
        let mut config = declared.unwrap_or_else(|| default_config(cluster.ring.usual_placement()));
        config.placement = cluster.ring.placement_of(bucket, config.placement);
        config
    }

    /// The declared buckets, each with the placement that it has now.
    pub(crate) fn placements<'a>(&'a self, cluster: &'a Cluster) -> impl Iterator<Item = (&'a Bucket, Placement)> {
        let declared = self.buckets().declared();
        declared.map(|(bucket, config)| (bucket, cluster.ring.placement_of(bucket, config.placement)))
    }

    /// The version of a bucket's declaration. 0 if this node knows none.
    pub(crate) fn declared_version(&self, bucket: &Bucket) -> u64 {
        self.buckets().get(bucket).map_or(0, |record| record.version)
    }

    /// See [`annulus_protocol::BucketRecord::authored`].
    pub(crate) fn authored(&self, bucket: &Bucket) -> u64 {
        self.buckets()
            .get(bucket)
            .map_or(0, |record| record.authored.unwrap_or(record.version))
    }

    pub(crate) fn is_declared_strong(&self, bucket: &Bucket) -> bool {
        let config = self.buckets().config(bucket);
        config.is_some_and(|config| config.placement.is_strong())
    }

    /// See [`annulus_protocol::BucketRecord::lacks_keys`].
    pub(crate) fn lacks_keys(&self, bucket: &Bucket) -> bool {
        self.buckets().get(bucket).is_some_and(|record| record.lacks_keys)
    }

    /// Refuses a bucket whose keys a link has left out, unless this cluster is still a standby. A standby may be a former primary, with the
    /// only copy of these keys.
    ///
    /// # Errors
    /// [`Failure::KeysLeftOut`] if clients must not use the bucket.
    pub(crate) fn check_has_keys(&self, bucket: &Bucket) -> Result<(), Failure> {
        // Most clusters have never had a link, and are spared the search.
        let was_linked = self.links().has_had_any();
        if was_linked && self.lacks_keys(bucket) && self.links().check_no_standby(bucket).is_ok() {
            let bucket = bucket.to_string();
            return Err(Failure::KeysLeftOut { bucket });
        }
        Ok(())
    }

    /// Refuses to say that a key of a strong bucket is absent while the cluster is a standby. Otherwise a program would find a lock free that
    /// somebody holds at the source.
    ///
    /// # Errors
    /// [`Failure::StrongFollower`] if only the source knows.
    pub(crate) fn check_knows_absent_keys(&self, bucket: &Bucket) -> Result<(), Failure> {
        if self.is_declared_strong(bucket) && self.links().check_no_standby(bucket).is_err() {
            let bucket = bucket.to_string();
            return Err(Failure::StrongFollower { bucket });
        }
        Ok(())
    }

    /// The placement with the fewest copies that a bucket has.
    pub(crate) fn least_copied(&self, cluster: &Cluster) -> Placement {
        let declared = self.placements(cluster).map(|(_, placement)| placement);
        let all = declared.filter(|placement| cluster.ring.copies_of(*placement) > 0);
        all.chain([cluster.ring.usual_placement()])
            .min_by_key(|placement| cluster.ring.copies_of(*placement))
            .expect("the usual placement is one of them")
    }
}
