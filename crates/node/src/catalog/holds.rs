//! Refuses writes to a bucket while its placement changes.
//!
//! A key is stored by its bucket's placement, and can be found only with the same one. So a placement can change only while the bucket is
//! empty, and a write that arrives between the check and the declaration would be lost from view.
//!
//! **The rule.** Before the check, every node promises to store nothing more in the bucket under the present placement. It takes such
//! writes again if the declaration fails, or if a later declaration brings the placement back. Otherwise it refuses them until no write
//! from before the promise can still be on its way.

use annulus_ring::NodeId;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::time::Duration;

use annulus_causality::Instant;
use annulus_coordinator::Failure;
use annulus_ring::{Bucket, Placement};

use crate::catalog::Catalog;
use crate::cluster::Cluster;

/// How long a node waits for the declaration. Longer than one may take.
const PENDING: Duration = Duration::from_secs(10);
/// How long a write from before the promise may still be on its way.
const IN_FLIGHT: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct Holds(BTreeMap<Bucket, Hold>);

#[derive(Debug)]
struct Hold {
    placement: Placement,
    /// The version of the bucket's declaration when the promise was given.
    declared: u64,
    since: Instant,
    /// The nodes that have asked for it.
    by: BTreeSet<NodeId>,
}

impl Catalog {
    /// Promises to store nothing more in this bucket until it is declared.
    pub(crate) fn hold_writes(&mut self, cluster: &Cluster, bucket: Bucket, by: NodeId) {
        let now = cluster.now();
        self.holds.0.retain(|_, hold| hold.since + IN_FLIGHT > now);
        let others = self
            .pending_hold(cluster, &bucket)
            .into_iter()
            .flat_map(|hold| &hold.by);
        let hold = Hold {
            by: others.copied().chain([by]).collect(),
            placement: self.bucket_config(cluster, &bucket).placement,
            declared: self.declared_version(&bucket),
            since: now,
        };
        self.holds.0.insert(bucket, hold);
    }

    /// The declaration has failed.
    pub(crate) fn release_writes(&mut self, bucket: &Bucket, by: NodeId) {
        if let Some(hold) = self.holds.0.get_mut(bucket)
            && hold.by.remove(&by)
            && hold.by.is_empty()
        {
            self.holds.0.remove(bucket);
        }
    }

    fn pending_hold(&self, cluster: &Cluster, bucket: &Bucket) -> Option<&Hold> {
        let hold = self.holds.0.get(bucket)?;
        (hold.declared == self.declared_version(bucket) && cluster.now() < hold.since + PENDING).then_some(hold)
    }

    /// Whether another node is about to give the bucket another placement, and goes first. A declaration that this node stored now could replace
    /// that one after writes were acknowledged under it.
    pub(crate) fn must_yield(&self, cluster: &Cluster, bucket: &Bucket) -> bool {
        let hold = self.pending_hold(cluster, bucket);
        hold.is_some_and(|hold| hold.by.first() != Some(&cluster.me()))
    }

    /// Whether a write under this placement would be lost from view.
    pub(crate) fn refuses_write(&self, cluster: &Cluster, bucket: &Bucket, placement: Placement) -> bool {
        let Some(hold) = self.holds.0.get(bucket) else {
            return false;
        };
        let is_pending = self.declared_version(bucket) == hold.declared;
        let lasts = if is_pending { PENDING } else { IN_FLIGHT };
        hold.placement == placement
            && cluster.now() < hold.since + lasts
            && (is_pending || self.bucket_config(cluster, bucket).placement != hold.placement)
    }

    /// # Errors
    /// [`Failure::NotReady`] if the bucket's placement changes at this moment.
    pub(crate) fn check_not_held(
        &self,
        cluster: &Cluster,
        bucket: &Bucket,
        placement: Placement,
    ) -> Result<(), Failure> {
        if self.refuses_write(cluster, bucket, placement) {
            return Err(Failure::NotReady {
                reason: format!(
                    "bucket {} is just being declared or deleted; try again",
                    bucket.as_str()
                ),
            });
        }
        Ok(())
    }
}
