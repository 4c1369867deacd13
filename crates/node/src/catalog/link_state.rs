//! The state of a link, from the last report of the node that runs it.

use std::time::Duration;

use annulus_causality::Origin;
use annulus_coordinator::{Covers, Link, LinkRole, LinkState};
use annulus_protocol::LinkProgress;
use annulus_ring::Bucket;
use xxhash_rust::xxh3::xxh3_64;

use crate::catalog::origins::source_origins;
use crate::catalog::{BucketLink, Catalog, DeclaredLink, wall_ms_of};
use crate::cluster::Cluster;

/// Runners report every few seconds. After this time without a report, no node runs the link.
const ABANDONED: Duration = Duration::from_secs(15);

impl Catalog {
    pub(crate) fn link_state(&self, cluster: &Cluster, link: &BucketLink) -> LinkState {
        let progress = self.links().progress_of(link);
        // A part reports only when it has news.
        let whole = self.links().reports().of_cluster(&link.name, link.created);
        let reports = [
            progress.map(|progress| progress.version),
            whole.map(|whole| whole.version),
        ];
        let reported = reports.into_iter().flatten().fold(link.version, u64::max);
        // A report about other addresses says nothing about these.
        let current = progress.filter(|progress| progress.access_hash == access_hash(link));
        let errors = [
            whole.and_then(|whole| whole.source_error.as_ref()),
            current.and_then(|progress| progress.error.as_ref()),
            progress.and_then(|progress| progress.checks.difference.as_ref()),
        ];
        let is_copying = current.is_none_or(|progress| self.is_copying(link, progress));
        state_of(cluster, reported, errors.into_iter().flatten().next(), is_copying)
    }

    /// The worst state of all its buckets.
    pub(crate) fn state_of_whole(&self, cluster: &Cluster, link: &DeclaredLink) -> LinkState {
        if let Covers::Bucket { bucket, .. } = &link.covers {
            return self.link_state(cluster, &link.part(bucket));
        }
        let report = self.links().reports().of_cluster(&link.name, link.created);
        let reported = report.map_or(0, |report| report.version).max(link.version);
        let current = report.filter(|report| report.declared == link.declared);
        let error = current.and_then(|report| report.source_error.as_ref().or(report.error.as_ref()));
        // A standby must be compared once another link is gone.
        let removals = self.metadata().links().iter().filter(|record| record.link.is_none());
        let due_since = removals
            .map(|record| record.version)
            .max()
            .filter(|_| link.role == LinkRole::Standby);
        let is_copying = current.is_none_or(|report| report.is_copying || due_since > Some(report.links_version));
        state_of(cluster, reported, error, is_copying)
    }

    /// Also true if the bucket must equal its source, and no check has shown that since the link was declared.
    pub(crate) fn is_copying(&self, link: &BucketLink, progress: &LinkProgress) -> bool {
        let due = self.equal_as(link, progress);
        progress.is_copying || (due.is_some() && due != progress.checks.basis.equal_as)
    }

    /// The version since which the bucket must equal the link's source: that of the link's declaration, or of the last removal of another link.
    /// `None` if something else writes to the bucket, or the source follows it.
    pub(crate) fn equal_as(&self, link: &BucketLink, progress: &LinkProgress) -> Option<u64> {
        let others = self.links().removed_from(&link.bucket);
        let records = others.filter_map(|other| self.metadata().links().get(&other.name));
        // A name that is in use again was free before that.
        let removals = records.map(|record| record.link.as_ref().map_or(record.version, |_| record.created));
        (self.is_sole_standby(link) && !progress.source.follows_back).then(|| removals.fold(link.declared, u64::max))
    }

    pub(crate) fn is_sole_standby(&self, link: &BucketLink) -> bool {
        link.role == LinkRole::Standby && self.links().of_bucket(&link.bucket).count() == 1
    }

    /// The last token that a link of this bucket, present or removed, has got from this origin.
    pub(crate) fn token_read_of<'a>(&'a self, bucket: &'a Bucket, origin: Origin) -> Option<&'a str> {
        let is_of_origin = |progress: &&LinkProgress| source_origins(progress).any(|source| source == origin);
        let progress = self.links().positions_so_far(bucket).find(is_of_origin)?;
        progress.checks.lost_token.as_deref().or(progress.position.token())
    }
}

/// `reported` is the version of the last report or declaration.
fn state_of(cluster: &Cluster, reported: u64, error: Option<&String>, is_copying: bool) -> LinkState {
    let silence = age_of(cluster, wall_ms_of(reported));
    match error {
        _ if silence >= ABANDONED => LinkState::Failing(format!(
            "no node has reported on the link for {} seconds; check that a majority of this cluster's nodes is running",
            silence.as_secs()
        )),
        Some(error) => LinkState::Failing(error.clone()),
        None if is_copying => LinkState::Copying,
        None => LinkState::Following,
    }
}

pub(crate) fn age_of(cluster: &Cluster, wall_ms: u64) -> Duration {
    Duration::from_millis(cluster.wall_millis().saturating_sub(wall_ms))
}

/// See [`LinkProgress::access_hash`].
pub(crate) fn access_hash(link: &Link) -> u64 {
    let parts = link
        .from
        .iter()
        .chain(&link.credentials.token)
        .chain(&link.credentials.authority);
    xxh3_64(parts.map(String::as_str).collect::<Vec<_>>().join("\n").as_bytes())
}
