//! Protects what a removed link has brought, if this link's source relays the same origin.
//!
//! The origin may have lost a write that only this bucket has got. It then closes its incarnations once its other followers have checked, and the
//! source passes that on. After a link was removed, the origin closes nothing for `link_delete_lifetime`. So this link checks within that time that
//! the source has all writes of the origin that the bucket has. If it is too late for that, it doubts the origin until it has checked.

use annulus_causality::Origin;
use annulus_protocol::LinkProgress;

use crate::catalog::{Catalog, wall_ms_of};
use crate::cluster::Cluster;
use crate::control::links::runner::Runner;

/// A removed link whose keys have not been compared with this link's source.
pub(super) struct RemovedLink {
    pub(super) origin: Origin,
    /// The version of its last report.
    pub(super) version: u64,
    /// The source has all writes of the origin up to this time. `None` while that is less than what the removed link had.
    pub(super) relayed_until_ms: Option<u64>,
}

impl RemovedLink {
    /// Whether the origin may soon close its incarnations, which would hide a loss.
    pub(super) fn is_overdue(&self, cluster: &Cluster) -> bool {
        let age_ms = cluster.wall_millis().saturating_sub(wall_ms_of(self.version));
        u128::from(age_ms) > cluster.settings().link_delete_lifetime.as_millis() / 2
    }
}

impl Runner {
    pub(super) fn removed_links<'a>(&'a self, catalog: &'a Catalog) -> impl Iterator<Item = RemovedLink> + 'a {
        let source = &self.progress.source;
        let is_followed = |origin| {
            let links = catalog.links().of_bucket(&self.link.bucket);
            let mut reports = links.filter_map(|link| catalog.links().progress_of(link));
            source.origin == Some(origin) || reports.any(|report| report.source.origin == Some(origin))
        };
        let is_unchecked = |removed: &&LinkProgress| removed.version > self.progress.checks.basis.removed_link;
        let removed = catalog.links().removed_from(&self.link.bucket).filter(is_unchecked);
        removed.filter_map(move |removed| {
            let origin = removed.source.origin.filter(|origin| !is_followed(*origin))?;
            let relayed = source.reach.of(origin)?;
            let had = removed.source_wall_ms.max(wall_ms_of(removed.version));
            Some(RemovedLink {
                origin,
                version: removed.version,
                relayed_until_ms: (relayed > had).then_some(relayed),
            })
        })
    }
}
