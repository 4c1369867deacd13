//! How far the links have come, as the nodes that run them report it, and when to store that.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use annulus_causality::{DecodeError, Instant, Reader, put_bytes};
use annulus_coordinator::LinkName;
use annulus_protocol::{ClusterProgress, LinkProgress};
use annulus_ring::Bucket;
use annulus_sorting::{Gather as _, Order as _};

use crate::stored::{Lookup, Named, OpenError, encoded_all, read_all};

/// While no keys arrive, a link's position is stored and confirmed only this often.
pub(crate) const QUIET_CHECKPOINT: Duration = Duration::from_secs(60);
/// The most buckets that a link for all buckets follows.
pub(crate) const MAX_PARTS: usize = 8192;
/// Number of removed single-bucket links whose progress is remembered, in all buckets together.
const MAX_WITNESSES: usize = 64;
/// The reports of all parts are stored together. The more there are, the less often that happens.
const DELAY_PER_PART: Duration = Duration::from_millis(10);

pub(super) const PROGRESS: &str = "link-progress";
const PARTS: &str = "link-parts";
const CLUSTERS: &str = "link-clusters";

#[derive(Debug, Default)]
pub(crate) struct LinkReports {
    /// Those of each bucket are ordered by [`LinkProgress::created`] and name.
    by_bucket: BTreeMap<Bucket, Vec<LinkProgress>>,
    of_clusters: BTreeMap<LinkName, ClusterProgress>,
    singles: Checkpoint,
    parts: Checkpoint,
    clusters: Checkpoint,
}

/// When some reports are stored.
#[derive(Debug, Default)]
struct Checkpoint {
    last: Instant,
    next: Option<Instant>,
}

impl Checkpoint {
    /// A report has arrived. If a restart would lose much without it, `delay` is the least time between two checkpoints.
    fn note(&mut self, now: Instant, delay: Option<Duration>) {
        let quiet = (self.last + QUIET_CHECKPOINT <= now).then_some(now);
        let needed = delay.map(|delay| self.last + delay);
        self.next = [self.next, quiet, needed].into_iter().flatten().min();
    }

    fn take_if_due(&mut self, now: Instant) -> bool {
        self.next
            .take_if(|next| *next <= now)
            .inspect(|_| self.last = now)
            .is_some()
    }
}

impl LinkReports {
    pub(super) fn load(get: Lookup<'_>) -> Result<LinkReports, OpenError> {
        let mut loaded = LinkReports::default();
        for name in [PROGRESS, PARTS] {
            loaded.merge(read_all(get, name, LinkProgress::decode)?, Instant::ZERO);
        }
        Ok(LinkReports {
            by_bucket: loaded.by_bucket,
            of_clusters: read_all(get, CLUSTERS, decode_named)?.into_iter().gather(),
            ..LinkReports::default()
        })
    }

    pub(crate) fn of_buckets(&self) -> impl Iterator<Item = &LinkProgress> {
        self.by_bucket.values().flatten()
    }

    pub(super) fn of_bucket(&self, bucket: &Bucket) -> impl DoubleEndedIterator<Item = &LinkProgress> + use<'_> {
        self.by_bucket.get(bucket).into_iter().flatten()
    }

    pub(super) fn buckets_of(&self, link: &LinkName, created: u64) -> impl Iterator<Item = &Bucket> {
        let own = self
            .of_buckets()
            .filter(move |report| report.created == created && report.name == *link);
        own.map(|report| &report.bucket)
    }

    pub(crate) fn of_clusters(&self) -> impl Iterator<Item = (&LinkName, &ClusterProgress)> {
        self.of_clusters.iter()
    }

    pub(crate) fn of_cluster(&self, link: &LinkName, created: u64) -> Option<&ClusterProgress> {
        self.of_clusters.get(link).filter(|report| report.created == created)
    }

    /// Returns whether some report is the first one of its link and bucket.
    pub(super) fn merge(&mut self, reports: Vec<LinkProgress>, now: Instant) -> bool {
        let mut has_first = false;
        for report in reports {
            let parts_delay = DELAY_PER_PART * self.by_bucket.len() as u32;
            let (checkpoint, delay) = if report.is_part {
                (&mut self.parts, parts_delay)
            } else {
                (&mut self.singles, Duration::ZERO)
            };
            let known = self.by_bucket.entry(report.bucket.clone()).or_default();
            match known.binary_search_by_key(&(report.created, &report.name), |known| (known.created, &known.name)) {
                Ok(at) if (known[at].version, known[at].by) >= (report.version, report.by) => {}
                Ok(at) => {
                    checkpoint.note(now, has_moved(&known[at], &report).then_some(delay));
                    known[at] = report;
                }
                Err(at) => {
                    checkpoint.note(now, Some(Duration::ZERO));
                    known.insert(at, report);
                    has_first = true;
                }
            }
            debug_assert!(
                known.is_sorted_by(|one, next| (one.created, &one.name) < (next.created, &next.name)),
                "a link has one report for each bucket"
            );
        }
        has_first
    }

    pub(super) fn merge_of_cluster(&mut self, link: LinkName, report: ClusterProgress, now: Instant) {
        let known = self.of_clusters.get(&link);
        if known.is_some_and(|known| (known.created, known.version) >= (report.created, report.version)) {
            return;
        }
        let stage = |report: &ClusterProgress| {
            let source = (report.source_cluster.is_some(), report.standby_link);
            (report.created, report.order, report.counts, source, report.handovers)
        };
        let has_moved = known.is_none_or(|known| stage(known) != stage(&report));
        self.clusters.note(now, has_moved.then_some(Duration::ZERO));
        self.of_clusters.insert(link, report);
    }

    pub(super) fn take_due(&mut self, now: Instant) -> Vec<Named> {
        let [singles, parts, clusters] =
            [&mut self.singles, &mut self.parts, &mut self.clusters].map(|kind| kind.take_if_due(now));
        let of_kind = |is_part| self.of_buckets().filter(move |report| report.is_part == is_part);
        let mut due = Vec::new();
        due.extend(singles.then(|| (PROGRESS, encoded_all(of_kind(false), LinkProgress::encode))));
        due.extend(parts.then(|| (PARTS, encoded_all(of_kind(true), LinkProgress::encode))));
        due.extend(clusters.then(|| (CLUSTERS, encoded_all(self.of_clusters(), encode_named))));
        due
    }

    /// Limits the reports of links that were removed.
    pub(super) fn forget_oldest(&mut self, is_of_removed_link: impl Fn(&LinkProgress) -> bool) {
        let witnesses = self.of_buckets().filter(|report| is_of_removed_link(report));
        let (parts, singles): (Vec<_>, Vec<_>) = witnesses.partition(|report| report.is_part);
        let beyond = |mut reports: Vec<&LinkProgress>, most: usize| {
            reports.order_by_key(|report| Reverse(report.created));
            let oldest = reports.into_iter().skip(most);
            oldest
                .map(|report| (report.bucket.clone(), report.created))
                .collect::<Vec<_>>()
        };
        for (bucket, created) in [beyond(parts, MAX_PARTS), beyond(singles, MAX_WITNESSES)].concat() {
            if let Some(reports) = self.by_bucket.get_mut(&bucket) {
                reports.retain(|report| report.created != created);
            }
        }
        self.by_bucket.retain(|_, reports| !reports.is_empty());
    }
}

/// Whether a restart would lose much if the later report were not stored.
fn has_moved(earlier: &LinkProgress, later: &LinkProgress) -> bool {
    let stage = |report: &LinkProgress| {
        let position = std::mem::discriminant(&report.position);
        (
            report.counts,
            position,
            report.is_source_restored,
            report.source.standby_link,
            report.handovers,
        )
    };
    stage(earlier) != stage(later) || earlier.checks != later.checks || earlier.passed != later.passed
}

fn encode_named((link, report): (&LinkName, &ClusterProgress), out: &mut Vec<u8>) {
    put_bytes(out, link.as_str().as_bytes());
    report.encode(out);
}

fn decode_named(reader: &mut Reader) -> Result<(LinkName, ClusterProgress), DecodeError> {
    let link = reader.parse_string("link", |name| LinkName::parse(name).ok())?;
    Ok((link, ClusterProgress::decode(reader)?))
}
