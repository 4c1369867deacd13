//! This cluster's links, as a cluster that follows it sees them.
//!
//! **The rule.** A standby [may differ](SourceLink::may_differ) from its source unless a comparison has shown that it does not, and nothing else
//! has written to it since. Otherwise a standby that was never compared would count as equal. A standby with several sources cannot be compared,
//! so it may differ if it has taken writes since its first link.

use annulus_causality::Origin;
use annulus_coordinator::Keep;
use annulus_coordinator::{Link, LinkRole, LinkTask, Pairing, SourceLink};
use annulus_mutants::{Mutant, planted};
use annulus_protocol::{LinkProgress, StandbyLink};
use annulus_ring::Bucket;

use crate::catalog::origins::{origins_in, source_origins};
use crate::catalog::{BucketLink, Catalog, DeclaredLink};
use crate::cluster::Cluster;

impl Catalog {
    /// The links for all buckets. `leads_back` gets the ID of a link's source.
    pub(crate) fn shown_cluster_links(
        &self,
        cluster: &Cluster,
        leads_back: impl Fn(&str) -> bool,
    ) -> impl Iterator<Item = SourceLink> {
        let for_all = self.links().for_all().iter();
        for_all.map(move |link| self.shown_cluster_link(cluster, link, &leads_back))
    }

    /// The links that concern a bucket, as the bucket of this origin sees them.
    pub(crate) fn shown_links(&self, cluster: &Cluster, bucket: &Bucket, asker: Origin) -> Vec<SourceLink> {
        let single = self.links().of_bucket(bucket).filter(|link| !link.is_part());
        let single = single.map(|link| self.shown_link(cluster, link, asker));
        let for_all = self.links().for_all().iter();
        let parts = for_all.map(|link| self.shown_part(cluster, link, bucket, asker));
        single.chain(parts).collect()
    }

    fn shown_cluster_link(
        &self,
        cluster: &Cluster,
        link: &DeclaredLink,
        leads_back: impl Fn(&str) -> bool,
    ) -> SourceLink {
        let report = self.links().reports().of_cluster(&link.name, link.created);
        let source_cluster = report.and_then(|report| report.source_cluster.as_deref());
        let current =
            report.filter(|report| report.declared == link.declared && report.links_version >= self.links().version());
        let is_equal = current.is_some_and(|report| !(report.differs || report.is_copying || report.unchecked));
        SourceLink {
            created: link.created,
            is_standby: link.role == LinkRole::Standby,
            leads_back: source_cluster.is_some_and(leads_back),
            knows_source: source_cluster.is_some(),
            may_differ: may_differ(cluster, link, is_equal),
            pairing: pairing(link, report.and_then(|report| report.standby_link)),
        }
    }

    /// A part is compared by itself, and can wait for the standby link of its bucket while the whole link runs.
    fn shown_part(&self, cluster: &Cluster, link: &DeclaredLink, bucket: &Bucket, asker: Origin) -> SourceLink {
        let is_asker = |source: &str| origins_in(Some(source), bucket).any(|origin| origin == asker);
        let (whole, part) = (self.shown_cluster_link(cluster, link, is_asker), link.part(bucket));
        let progress = self.links().progress_of(&part);
        let has_begun = progress.is_some_and(|progress| progress.source_cluster.is_some());
        let pairing = pairing(link, progress.and_then(|progress| progress.source.standby_link)).or(whole.pairing);
        SourceLink {
            leads_back: whole.leads_back && (whole.is_standby || has_begun || pairing.is_some()),
            may_differ: progress.map_or(whole.may_differ, |_| may_differ(cluster, link, self.is_equal(&part))),
            pairing,
            ..whole
        }
    }

    fn shown_link(&self, cluster: &Cluster, link: &BucketLink, asker: Origin) -> SourceLink {
        let progress = self.links().progress_of(link);
        SourceLink {
            created: link.created,
            is_standby: link.role == LinkRole::Standby,
            leads_back: progress.is_some_and(|progress| source_origins(progress).any(|origin| origin == asker)),
            knows_source: progress.is_some_and(|progress| progress.source_cluster.is_some()),
            may_differ: may_differ(cluster, link, self.is_equal(link)),
            pairing: pairing(link, progress.and_then(|progress| progress.source.standby_link)),
        }
    }

    fn is_equal(&self, link: &BucketLink) -> bool {
        self.links().progress_of(link).is_some_and(|progress| {
            progress.checks.difference.is_none()
                && !self.is_copying(link, progress)
                && !self.is_unchecked(link, progress)
        })
    }

    /// Whether a standby may differ from its source without its link noticing that.
    pub(crate) fn is_unchecked(&self, link: &BucketLink, progress: &LinkProgress) -> bool {
        let is_compared = self.equal_as(link, progress).is_some();
        let is_unwritten_hub = || {
            self.has_other_source(progress)
                && (self.is_standby_since_first_link(&link.bucket) || planted(Mutant::HubBelieved))
        };
        link.role == LinkRole::Standby && !is_compared && !is_unwritten_hub()
    }

    fn has_other_source(&self, progress: &LinkProgress) -> bool {
        let links = self.links().of_bucket(&progress.bucket);
        links.filter_map(|link| self.links().progress_of(link)).any(|other| {
            other.source_cluster.is_some()
                && (&other.source_cluster, &other.source_bucket) != (&progress.source_cluster, &progress.source_bucket)
        })
    }

    fn is_standby_since_first_link(&self, bucket: &Bucket) -> bool {
        let since = self
            .links()
            .of_bucket(bucket)
            .filter_map(|link| link.standby_since)
            .min();
        let reports = self.links().reports().of_bucket(bucket);
        let mut answered = reports.filter(|link| link.source_cluster.is_some());
        since.is_some_and(|since| answered.all(|link| link.created >= since))
    }
}

/// `is_equal` is what the link's reports show.
fn may_differ(cluster: &Cluster, link: &Link, is_equal: bool) -> bool {
    let order = link.order.filter(|order| order.version > link.declared);
    let keeps_both = order.is_some_and(|order| order.task == LinkTask::Repair(Keep::Both));
    link.role == LinkRole::Standby && !(cluster.is_current() && (is_equal || keeps_both))
}

/// See [`SourceLink::pairing`].
fn pairing(link: &Link, standby_link: Option<StandbyLink>) -> Option<Pairing> {
    let known = standby_link.filter(|_| link.role != LinkRole::Standby);
    known.map(|known| known.pairing)
}
