//! Links to other clusters, and how far each has come.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::Arc;

use annulus_causality::{Instant, Origin, Reach};
use annulus_coordinator::{Covers, Failure, Link, LinkName, LinkRole, LinkTimes};
use annulus_metadata::Table;
use annulus_mutants::{Mutant, planted};
use annulus_protocol::{ClusterProgress, LinkProgress, LinkRecord};
use annulus_ring::Bucket;
use annulus_sorting::Gather as _;

use crate::catalog::Catalog;
use crate::catalog::link_reports::LinkReports;
use crate::stored::{Lookup, Named, OpenError};

/// A link that is not removed. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct DeclaredLink {
    pub(crate) name: LinkName,
    /// See [`LinkRecord::version`].
    pub(crate) version: u64,
    /// See [`LinkRecord::created`].
    pub(crate) created: u64,
    link: Arc<Link>,
}

impl Deref for DeclaredLink {
    type Target = Link;

    fn deref(&self) -> &Link {
        &self.link
    }
}

impl DeclaredLink {
    /// The link as it concerns one of its buckets.
    pub(crate) fn part(&self, bucket: &Bucket) -> BucketLink {
        let (covered, source_bucket) = match &self.covers {
            Covers::Bucket { bucket, source_bucket } => (bucket, source_bucket),
            Covers::Cluster => (bucket, bucket),
        };
        debug_assert_eq!(covered, bucket, "a link writes only to its own bucket");
        BucketLink {
            whole: self.clone(),
            bucket: bucket.clone(),
            source_bucket: source_bucket.clone(),
        }
    }
}

/// A link as it concerns one bucket. That of a link for all buckets is called a *part*. There is one for each [`LinkProgress`].
#[derive(Clone, Debug)]
pub(crate) struct BucketLink {
    whole: DeclaredLink,
    pub(crate) bucket: Bucket,
    pub(crate) source_bucket: Bucket,
}

impl Deref for BucketLink {
    type Target = DeclaredLink;

    fn deref(&self) -> &DeclaredLink {
        &self.whole
    }
}

impl BucketLink {
    pub(crate) fn is_part(&self) -> bool {
        self.covers == Covers::Cluster
    }
}

/// The links of the metadata, arranged for requests, and their reports.
#[derive(Debug, Default)]
pub(crate) struct KnownLinks {
    by_name: BTreeMap<LinkName, DeclaredLink>,
    by_bucket: BTreeMap<Bucket, Vec<BucketLink>>,
    for_all: Vec<DeclaredLink>,
    version: u64,
    reports: LinkReports,
}

impl KnownLinks {
    pub(super) fn load(get: Lookup<'_>, records: &Table<LinkRecord>) -> Result<KnownLinks, OpenError> {
        let mut known = KnownLinks {
            reports: LinkReports::load(get)?,
            ..KnownLinks::default()
        };
        known.set_records(records);
        Ok(known)
    }

    pub(super) fn set_records(&mut self, records: &Table<LinkRecord>) {
        let declared = records.iter().filter_map(|record| {
            Some(DeclaredLink {
                name: record.name.clone(),
                version: record.version,
                created: record.created,
                link: Arc::new(record.link.clone()?),
            })
        });
        self.by_name = declared.map(|link| (link.name.clone(), link)).gather();
        self.for_all = self
            .all()
            .filter(|link| link.covers == Covers::Cluster)
            .cloned()
            .collect();
        self.version = records.iter().map(|record| record.version).max().unwrap_or(0);
        self.arrange_by_bucket();
    }

    /// Call this when a link has changed, or has reported on a further bucket.
    fn arrange_by_bucket(&mut self) {
        self.by_bucket.clear();
        for link in self.by_name.values() {
            let add = |bucket: &Bucket| {
                self.by_bucket
                    .entry(bucket.clone())
                    .or_default()
                    .push(link.part(bucket))
            };
            match &link.covers {
                Covers::Bucket { bucket, .. } => [bucket].into_iter().for_each(add),
                Covers::Cluster => self.reports.buckets_of(&link.name, link.created).for_each(add),
            }
        }
        self.reports
            .forget_oldest(|report| is_of_removed_link(&self.by_name, report));
    }

    pub(crate) fn reports(&self) -> &LinkReports {
        &self.reports
    }

    /// The version of the last change of any link.
    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    pub(crate) fn has_had_any(&self) -> bool {
        self.version > 0
    }

    pub(crate) fn link(&self, name: &LinkName) -> Option<&DeclaredLink> {
        self.by_name.get(name)
    }

    /// In the order of their names.
    pub(crate) fn all(&self) -> impl Iterator<Item = &DeclaredLink> {
        self.by_name.values()
    }

    /// Every link for one bucket, and every part.
    pub(crate) fn of_buckets(&self) -> impl Iterator<Item = &BucketLink> {
        self.by_bucket.values().flatten()
    }

    pub(crate) fn of_bucket(&self, bucket: &Bucket) -> impl Iterator<Item = &BucketLink> + use<'_> {
        self.by_bucket.get(bucket).into_iter().flatten()
    }

    /// The links for one bucket each.
    pub(crate) fn single(&self) -> impl Iterator<Item = &BucketLink> {
        self.of_buckets().filter(|link| !link.is_part())
    }

    pub(crate) fn for_all(&self) -> &[DeclaredLink] {
        &self.for_all
    }

    /// The role of each link that concerns a bucket. A link for all buckets does so before it has a part for it.
    fn roles_for(&self, bucket: &Bucket) -> impl Iterator<Item = (&LinkName, LinkRole)> {
        let single = self.of_bucket(bucket).filter(|link| !link.is_part());
        let for_all = self.for_all.iter().map(|link| (&link.name, link.role));
        single.map(|link| (&link.name, link.role)).chain(for_all)
    }

    /// The origins whose writes the present links of a bucket bring.
    pub(crate) fn origins_of(&self, bucket: &Bucket) -> BTreeSet<Origin> {
        let sources = self
            .of_bucket(bucket)
            .filter_map(|link| Some(&self.progress_of(link)?.source));
        let origins = sources.flat_map(|source| source.reach.0.iter().map(|(origin, _)| *origin).chain(source.origin));
        origins.gather()
    }

    pub(crate) fn progress_of(&self, link: &BucketLink) -> Option<&LinkProgress> {
        let mut reports = self.reports.of_bucket(&link.bucket);
        reports.find(|report| report.created == link.created && report.name == link.name)
    }

    /// See [`LinkProgress::handovers`].
    pub(crate) fn handovers(&self, link: &DeclaredLink) -> u64 {
        match &link.covers {
            Covers::Bucket { bucket, .. } => self
                .progress_of(&link.part(bucket))
                .map_or(0, |report| report.handovers),
            Covers::Cluster => self
                .reports
                .of_cluster(&link.name, link.created)
                .map_or(0, |report| report.handovers),
        }
    }

    /// The progress of all links that a bucket has had and whose source has answered, the latest link first.
    pub(crate) fn positions_so_far<'a>(&'a self, bucket: &'a Bucket) -> impl Iterator<Item = &'a LinkProgress> {
        let all = self.reports.of_bucket(bucket).rev();
        all.filter(|progress| progress.position.token().is_some())
    }

    /// The last progress of each link that a bucket no longer has.
    pub(crate) fn removed_from<'a>(&'a self, bucket: &'a Bucket) -> impl Iterator<Item = &'a LinkProgress> {
        self.positions_so_far(bucket)
            .filter(|progress| is_of_removed_link(&self.by_name, progress))
    }

    /// For each other origin, the time up to which the bucket has got all of its writes and deletes, by any link that it has had.
    pub(crate) fn reach_of(&self, bucket: &Bucket) -> Reach {
        let mut reach = BTreeMap::<Origin, u64>::new();
        let links = self.reports.of_bucket(bucket);
        for (origin, until_ms) in links.flat_map(|progress| &progress.source.reach.0) {
            let known = reach.entry(*origin).or_default();
            *known = (*known).max(*until_ms);
        }
        Reach(reach.into_iter().collect())
    }

    /// How far each promoted link has brought the writes of its source itself.
    pub(crate) fn reach_of_promoted(&self, bucket: &Bucket) -> impl Iterator<Item = (Origin, u64)> {
        let promoted = self.of_bucket(bucket).filter(|link| link.role == LinkRole::Promoted);
        let sources = promoted.filter_map(|link| Some(&self.progress_of(link)?.source));
        sources.filter_map(|source| Some((source.origin?, source.reach.of(source.origin?)?)))
    }

    /// The latest time that a source of the bucket has reported. `None` if it has no links but promoted ones, whose sources may be lost for good.
    pub(crate) fn time_of_sources(&self, bucket: &Bucket) -> Option<u64> {
        let links = self.of_bucket(bucket).filter(|link| link.role != LinkRole::Promoted);
        let reports = links.map(|link| self.progress_of(link));
        reports
            .map(|progress| progress.map_or(0, |progress| progress.source_wall_ms))
            .max()
    }

    pub(crate) fn times_of(&self, bucket: &Bucket) -> LinkTimes {
        let present = || {
            let links = self.of_bucket(bucket).filter(|link| link.role != LinkRole::Promoted);
            links.map(|link| self.progress_of(link))
        };
        let current_at = |progress: &LinkProgress| progress.current_at_ms.filter(|_| !progress.is_source_behind);
        let direct = present().map(|progress| progress.and_then(current_at).unwrap_or(0));
        // A source says whether it is behind, but knows nothing of the sources of its own sources.
        let is_brought = |origin: Origin| {
            let mut reaches = present().flatten().flat_map(|progress| &progress.source.reach.0);
            reaches.any(|(brought, _)| *brought == origin)
        };
        let reach = self
            .reach_of(bucket)
            .0
            .into_iter()
            .filter(|(origin, _)| is_brought(*origin));
        let so_far = self
            .positions_so_far(bucket)
            .filter_map(|progress| progress.current_at_ms);
        LinkTimes {
            earliest_ms: direct
                .chain(reach.map(|(_, until_ms)| until_ms))
                .min()
                .unwrap_or(u64::MAX),
            latest_ms: so_far.max().unwrap_or(0),
        }
    }

    /// Whether the bucket was a standby, and takes writes now.
    pub(crate) fn is_promoted(&self, bucket: &Bucket) -> bool {
        let has = |role| self.roles_for(bucket).any(|(_, other)| other == role);
        has(LinkRole::Promoted) && !has(LinkRole::Standby)
    }

    /// Refuses a client's write to the bucket of a standby.
    pub(crate) fn check_no_standby(&self, bucket: &Bucket) -> Result<(), Failure> {
        match self.roles_for(bucket).find(|(_, role)| *role == LinkRole::Standby) {
            Some((name, _)) if !planted(Mutant::StandbyTakesWrites) => Err(Failure::Standby {
                bucket: bucket.as_str().to_owned(),
                link: name.to_string(),
            }),
            _ => Ok(()),
        }
    }
}

fn is_of_removed_link(links: &BTreeMap<LinkName, DeclaredLink>, report: &LinkProgress) -> bool {
    links
        .get(&report.name)
        .is_none_or(|link| link.created != report.created)
}

impl Catalog {
    /// Keeps the later report of each link and bucket.
    pub(crate) fn merge_link_progress(&mut self, reports: Vec<LinkProgress>, now: Instant) {
        if self.links.reports.merge(reports, now) {
            self.links.arrange_by_bucket();
        }
    }

    /// The same for a link for all buckets.
    pub(crate) fn merge_cluster_progress(&mut self, link: LinkName, report: ClusterProgress, now: Instant) {
        self.links.reports.merge_of_cluster(link, report, now);
    }

    /// The reports that must be stored now.
    pub(crate) fn take_due_reports(&mut self, now: Instant) -> Vec<Named> {
        self.links.reports.take_due(now)
    }
}
