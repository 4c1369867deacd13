//! The state of a link, from the last report of the node that runs it.

use std::time::Duration;

use annulus_causality::{Keep, Origin};
use annulus_coordinator::{Link, LinkRole, LinkState, LinkTask, Pairing, SourceLink};
use annulus_mutants::{Mutant, planted};
use annulus_protocol::{LinkProgress, StandbyLink};
use annulus_ring::Bucket;
use xxhash_rust::xxh3::xxh3_64;

use crate::catalog::origins::source_origins;
use crate::catalog::{BucketLink, Catalog, ClusterLink, wall_ms_of};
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
        let is_copying = current.is_none_or(|progress| self.is_copying(cluster, link, progress));
        state_of(cluster, reported, errors.into_iter().flatten().next(), is_copying)
    }

    /// The worst state of all its buckets.
    pub(crate) fn cluster_link_state(&self, cluster: &Cluster, link: &ClusterLink) -> LinkState {
        let report = self.links().reports().of_cluster(&link.name, link.created);
        let reported = report.map_or(0, |report| report.version).max(link.version);
        let current = report.filter(|report| report.declared == link.declared);
        let error = current.and_then(|report| report.source_error.as_ref().or(report.error.as_ref()));
        state_of(cluster, reported, error, current.is_none_or(|report| report.is_copying))
    }

    /// Also true if the bucket must equal its source, and no check has shown that since the link was declared.
    pub(crate) fn is_copying(&self, cluster: &Cluster, link: &BucketLink, progress: &LinkProgress) -> bool {
        let due = self.equal_as(link, progress);
        progress.is_copying
            || (due.is_some() && due != progress.checks.basis.equal_as && cluster.all_nodes_support_checks())
    }

    /// This cluster's links for all buckets, as another cluster sees them. `leads_back` gets the ID of a link's source.
    pub(crate) fn shown_cluster_links(&self, leads_back: impl Fn(&str) -> bool) -> impl Iterator<Item = SourceLink> {
        self.links().for_all().iter().map(move |link| {
            let report = self.links().reports().of_cluster(&link.name, link.created);
            let current = report.filter(|report| report.declared == link.declared);
            let compared = current.map(|report| Compared {
                differs: report.differs,
                is_copying: report.is_copying,
                order: report.order,
            });
            SourceLink {
                created: link.created,
                is_standby: link.role == LinkRole::Standby,
                leads_back: report
                    .and_then(|report| report.source_cluster.as_deref())
                    .is_some_and(&leads_back),
                knows_source: report.is_some_and(|report| report.source_cluster.is_some()),
                may_differ: may_differ(link, compared),
                pairing: pairing(link, report.and_then(|report| report.standby_link)),
            }
        })
    }

    /// A link for one bucket, as the bucket of this origin sees it.
    pub(crate) fn shown_link(&self, cluster: &Cluster, link: &BucketLink, asker: Origin) -> SourceLink {
        let progress = self.links().progress_of(link);
        let compared = progress.map(|progress| Compared {
            differs: progress.checks.difference.is_some(),
            is_copying: self.is_copying(cluster, link, progress),
            order: progress.checks.order,
        });
        SourceLink {
            created: link.created,
            is_standby: link.role == LinkRole::Standby,
            leads_back: progress.is_some_and(|progress| source_origins(progress).any(|origin| origin == asker)),
            knows_source: progress.is_some_and(|progress| progress.source_cluster.is_some()),
            may_differ: may_differ(link, compared),
            pairing: pairing(link, progress.and_then(|progress| progress.source.standby_link)),
        }
    }

    /// [`Link::declared`], if the bucket must equal the link's source: nothing else writes to it, and the source does not follow it.
    pub(crate) fn equal_as(&self, link: &BucketLink, progress: &LinkProgress) -> Option<u64> {
        (self.is_sole_standby(link) && !progress.source.follows_back).then_some(link.declared)
    }

    pub(crate) fn is_sole_standby(&self, link: &BucketLink) -> bool {
        link.role == LinkRole::Standby
            && self.links().of_bucket(&link.bucket).count() == 1
            && !planted(Mutant::StandbyNotCompared)
    }

    /// The last token that a link of this bucket, present or removed, has got from this origin.
    pub(crate) fn token_read_of<'a>(&'a self, bucket: &'a Bucket, origin: Origin) -> Option<&'a str> {
        let is_of_origin = |progress: &&LinkProgress| source_origins(progress).any(|source| source == origin);
        let progress = self.links().positions_so_far(bucket).find(is_of_origin)?;
        progress.checks.lost_token.as_deref().or(progress.position.token())
    }
}

/// What a link has reported about the comparison with its source.
struct Compared {
    differs: bool,
    is_copying: bool,
    /// The version of the last order that is finished.
    order: u64,
}

/// See [`SourceLink::may_differ`].
fn may_differ(link: &Link, compared: Option<Compared>) -> bool {
    let order = link.order.filter(|order| order.version > link.declared);
    let keeps_both = order.is_some_and(|order| order.task == LinkTask::Repair(Keep::Both));
    // Each new bucket makes a link for all buckets copy again. An order ends only after all buckets were copied.
    let is_equal = |compared: Compared| {
        let has_finished_order = order.is_some_and(|order| order.version <= compared.order);
        !compared.differs && (has_finished_order || !compared.is_copying)
    };
    link.role == LinkRole::Standby && !keeps_both && !compared.is_some_and(is_equal)
}

/// See [`SourceLink::pairing`].
fn pairing(link: &Link, standby_link: Option<StandbyLink>) -> Option<Pairing> {
    let known = standby_link.filter(|_| link.role != LinkRole::Standby);
    known.map(|known| known.pairing)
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
