//! This cluster's links, as a cluster that follows it sees them.
//!
//! **The rule.** A standby with one source [may differ](SourceLink::may_differ) from it, unless a comparison has shown that it does not, and
//! nothing else has written to it since. Otherwise a difference that nobody has looked for would pass for none.

use annulus_causality::{Keep, Origin};
use annulus_coordinator::{Link, LinkRole, LinkTask, Pairing, SourceLink};
use annulus_protocol::StandbyLink;
use annulus_ring::Bucket;

use crate::catalog::origins::{origins_in, source_origins};
use crate::catalog::{BucketLink, Catalog, ClusterLink};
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
        link: &ClusterLink,
        leads_back: impl Fn(&str) -> bool,
    ) -> SourceLink {
        let report = self.links().reports().of_cluster(&link.name, link.created);
        let source_cluster = report.and_then(|report| report.source_cluster.as_deref());
        let current =
            report.filter(|report| report.declared == link.declared && report.links_version >= self.links().version());
        let is_equal = current.is_some_and(|report| !(report.differs || report.is_copying || report.is_unchecked));
        SourceLink {
            created: link.created,
            is_standby: link.role == LinkRole::Standby,
            leads_back: source_cluster.is_some_and(leads_back),
            knows_source: source_cluster.is_some(),
            may_differ: self.may_differ(cluster, link, is_equal),
            pairing: pairing(link, report.and_then(|report| report.standby_link)),
        }
    }

    /// A part is compared by itself, and can wait for the standby link of its bucket while the whole link runs.
    fn shown_part(&self, cluster: &Cluster, link: &ClusterLink, bucket: &Bucket, asker: Origin) -> SourceLink {
        let is_asker = |source: &str| origins_in(Some(source), bucket).any(|origin| origin == asker);
        let (whole, part) = (self.shown_cluster_link(cluster, link, is_asker), link.part(bucket));
        let progress = self.links().progress_of(&part);
        let has_begun = progress.is_some_and(|progress| progress.source_cluster.is_some());
        let pairing = pairing(link, progress.and_then(|progress| progress.source.standby_link)).or(whole.pairing);
        SourceLink {
            leads_back: whole.leads_back && (whole.is_standby || has_begun || pairing.is_some()),
            may_differ: progress.map_or(whole.may_differ, |_| self.may_bucket_differ(cluster, &part)),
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
            may_differ: self.may_bucket_differ(cluster, link),
            pairing: pairing(link, progress.and_then(|progress| progress.source.standby_link)),
        }
    }

    fn may_bucket_differ(&self, cluster: &Cluster, link: &BucketLink) -> bool {
        let is_equal = self.links().progress_of(link).is_some_and(|progress| {
            let differs = progress.checks.difference.is_some();
            !(differs || self.is_copying(cluster, link, progress) || self.is_unchecked(link, progress))
        });
        self.may_differ(cluster, link, is_equal)
    }

    /// See [`SourceLink::may_differ`].
    fn may_differ(&self, cluster: &Cluster, link: &Link, is_equal: bool) -> bool {
        let order = link.order.filter(|order| order.version > link.declared);
        let keeps_both = order.is_some_and(|order| order.task == LinkTask::Repair(Keep::Both));
        (link.role == LinkRole::Standby && !keeps_both && !is_equal) || self.may_lack_link_changes(cluster)
    }

    /// Whether this node may have missed a change of a link. A majority stores each one, so it must know all that a majority knows.
    fn may_lack_link_changes(&self, cluster: &Cluster) -> bool {
        let records = self.links().records();
        let is_known = |node| node == cluster.me() || (cluster.is_reachable(node) && records.has_all_of(node));
        cluster.count_members(is_known) < cluster.majority_to_declare()
    }
}

/// See [`SourceLink::pairing`].
fn pairing(link: &Link, standby_link: Option<StandbyLink>) -> Option<Pairing> {
    let known = standby_link.filter(|_| link.role != LinkRole::Standby);
    known.map(|known| known.pairing)
}
