//! This cluster's links, as a cluster that follows it sees them.
//!
//! A follower begins to take the deletes of its own standby only once that [cannot differ](SourceLink::may_differ). So whatever keeps a standby from
//! being compared must show here, or else a difference that nobody has looked for would pass for none.

use annulus_causality::{Keep, Origin};
use annulus_coordinator::{Covers, Link, LinkName, LinkRole, LinkTask, Pairing, SourceLink};
use annulus_protocol::StandbyLink;
use annulus_ring::Bucket;

use crate::catalog::origins::{origins_in, source_origins};
use crate::catalog::{BucketLink, Catalog, ClusterLink};
use crate::cluster::Cluster;

/// What a link has reported about the comparison with its source.
struct Compared<'a> {
    source_cluster: Option<&'a str>,
    differs: bool,
    is_copying: bool,
    /// The version of the last order that is finished.
    order: u64,
}

impl Catalog {
    /// The links for all buckets. `leads_back` gets the ID of a link's source.
    pub(crate) fn shown_cluster_links(&self, leads_back: impl Fn(&str) -> bool) -> impl Iterator<Item = SourceLink> {
        let for_all = self.links().for_all().iter();
        for_all.map(move |link| self.shown_cluster_link(link, &leads_back))
    }

    /// The links that concern a bucket, as the bucket of this origin sees them.
    pub(crate) fn shown_links(&self, cluster: &Cluster, bucket: &Bucket, asker: Origin) -> Vec<SourceLink> {
        let single = self.links().of_bucket(bucket).filter(|link| !link.is_part());
        let single = single.map(|link| self.shown_link(cluster, link, asker));
        let parts = self.links().for_all().iter();
        single
            .chain(parts.map(|link| self.shown_part(link, bucket, asker)))
            .collect()
    }

    fn shown_cluster_link(&self, link: &ClusterLink, leads_back: impl Fn(&str) -> bool) -> SourceLink {
        let report = self.links().reports().of_cluster(&link.name, link.created);
        let source_cluster = report.and_then(|report| report.source_cluster.as_deref());
        let current =
            report.filter(|report| report.declared == link.declared && report.links_version >= self.links().version());
        let compared = current.map(|report| Compared {
            source_cluster,
            differs: report.differs,
            is_copying: report.is_copying,
            order: report.order,
        });
        SourceLink {
            created: link.created,
            is_standby: link.role == LinkRole::Standby,
            leads_back: source_cluster.is_some_and(leads_back),
            knows_source: source_cluster.is_some(),
            may_differ: self.may_differ((&link.name, link), compared),
            pairing: pairing(link, report.and_then(|report| report.standby_link)),
        }
    }

    /// A part can wait for the standby link of its bucket while the whole link runs.
    fn shown_part(&self, link: &ClusterLink, bucket: &Bucket, asker: Origin) -> SourceLink {
        let is_asker = |source: &str| origins_in(Some(source), bucket).any(|origin| origin == asker);
        let whole = self.shown_cluster_link(link, is_asker);
        if whole.is_standby || whole.pairing.is_some() {
            return whole;
        }
        let part = self.links().progress_of(&link.part(bucket));
        let begun = part.filter(|part| part.source_cluster.is_some());
        SourceLink {
            leads_back: whole.leads_back && begun.is_some(),
            pairing: pairing(link, begun.and_then(|part| part.source.standby_link)),
            ..whole
        }
    }

    fn shown_link(&self, cluster: &Cluster, link: &BucketLink, asker: Origin) -> SourceLink {
        let progress = self.links().progress_of(link);
        let compared = progress.map(|progress| Compared {
            source_cluster: progress.source_cluster.as_deref(),
            differs: progress.checks.difference.is_some(),
            is_copying: self.is_copying(cluster, link, progress),
            order: progress.checks.order,
        });
        SourceLink {
            created: link.created,
            is_standby: link.role == LinkRole::Standby,
            leads_back: progress.is_some_and(|progress| source_origins(progress).any(|origin| origin == asker)),
            knows_source: progress.is_some_and(|progress| progress.source_cluster.is_some()),
            may_differ: self.may_differ((&link.name, link), compared),
            pairing: pairing(link, progress.and_then(|progress| progress.source.standby_link)),
        }
    }

    /// See [`SourceLink::may_differ`].
    fn may_differ(&self, (name, link): (&LinkName, &Link), compared: Option<Compared<'_>>) -> bool {
        let order = link.order.filter(|order| order.version > link.declared);
        let keeps_both = order.is_some_and(|order| order.task == LinkTask::Repair(Keep::Both));
        let is_equal = |compared: Compared<'_>| {
            // Each new bucket makes a link for all buckets copy again. An order ends only after all buckets were copied.
            let has_finished_order =
                order.is_some_and(|order| (self.links().version()..=compared.order).contains(&order.version));
            let has_compared = has_finished_order || !compared.is_copying;
            has_compared && !compared.differs && !self.has_twin(name, &link.covers, compared.source_cluster)
        };
        link.role == LinkRole::Standby && !keeps_both && !compared.is_some_and(is_equal)
    }

    /// Whether another link may bring a bucket from the same source. Then neither of them [requires](Catalog::equal_as) it to be equal.
    fn has_twin(&self, name: &LinkName, covers: &Covers, source_cluster: Option<&str>) -> bool {
        let links = self.links();
        let single = links.single().map(|link| {
            let source = links
                .progress_of(link)
                .and_then(|progress| progress.source_cluster.as_deref());
            (&link.name, &link.covers, source)
        });
        let for_all = links.for_all().iter().map(|link| {
            let report = links.reports().of_cluster(&link.name, link.created);
            (
                &link.name,
                &link.covers,
                report.and_then(|report| report.source_cluster.as_deref()),
            )
        });
        let mut others = single.chain(for_all).filter(|(other, ..)| *other != name);
        others.any(|(_, other, source)| overlap(covers, other) && (source.is_none() || source == source_cluster))
    }
}

/// Whether both bring the same bucket of their sources into the same bucket.
fn overlap(one: &Covers, other: &Covers) -> bool {
    match (one, other) {
        (Covers::Bucket { bucket, source_bucket }, Covers::Cluster)
        | (Covers::Cluster, Covers::Bucket { bucket, source_bucket }) => bucket == source_bucket,
        _ => one == other,
    }
}

/// See [`SourceLink::pairing`].
fn pairing(link: &Link, standby_link: Option<StandbyLink>) -> Option<Pairing> {
    let known = standby_link.filter(|_| link.role != LinkRole::Standby);
    known.map(|known| known.pairing)
}
