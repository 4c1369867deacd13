//! Links to other clusters, and how far each has come. For each name, the record with the greatest version applies.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use annulus_causality::{Instant, Origin, Reach};
use annulus_coordinator::{Failure, Link, LinkName, LinkRole, LinkTimes};
use annulus_mutants::{Mutant, planted};
use annulus_protocol::{LINKS_SINCE, LinkProgress, LinkRecord, Message};
use annulus_ring::{Bucket, NodeId};

use crate::catalog::{Catalog, Kind, Record, Table};
use crate::stored::{Decode, Lookup, Named, OpenError, encoded_all, read_all};

/// While no keys arrive, a link's position is stored and confirmed only this often.
pub(crate) const QUIET_CHECKPOINT: Duration = Duration::from_secs(60);

/// Number of removed links whose progress is remembered.
const MAX_WITNESSES: usize = 64;

// Links and their progress are stored twice. The names without a number have only what protocol 10 knows, so that a node can go back to
// that version. The others are loaded first, because the first of two records with the same version counts.
const LINKS_11: &str = "links-11";
const PROGRESS_11: &str = "link-progress-11";
const PROGRESS: &str = "link-progress";

impl Record for LinkRecord {
    type Name = LinkName;

    const KIND: Kind = Kind::Links;
    const TABLE: fn(&mut Catalog) -> &mut Table<Self> = |catalog| &mut catalog.links.records;
    const STORED_AS: &'static str = "links";
    const ENCODE: fn(&Self, &mut Vec<u8>) = |record, out| record.encode_as(LINKS_SINCE, out);
    const DECODE: Decode<Self> = Self::decode;
    const MESSAGE: fn(Vec<Self>) -> Message = Message::Links;
    const DECLARE: fn(u64, Self) -> Message = |request, record| Message::DeclareLink {
        request,
        record: Box::new(record),
    };
    const SINCE: Option<u16> = Some(LINKS_SINCE);
    const MAX_REMOVED: usize = 1024;

    fn name(&self) -> LinkName {
        self.name.clone()
    }

    fn version(&self) -> (u64, NodeId) {
        (self.version, self.by)
    }

    fn is_removed(&self) -> bool {
        self.link.is_none()
    }

    fn store(table: &Table<Self>) -> Vec<Named> {
        let whole = encoded_all(table.iter(), Self::encode);
        vec![(LINKS_11, whole), (Self::STORED_AS, table.encoded())]
    }

    fn load(get: Lookup<'_>) -> Result<Vec<Self>, OpenError> {
        let read = |name| read_all(get, name, Self::DECODE);
        Ok([read(LINKS_11)?, read(Self::STORED_AS)?].concat())
    }
}

#[derive(Debug, Default)]
pub(crate) struct KnownLinks {
    records: Table<LinkRecord>,
    /// By [`LinkRecord::created`] and name.
    progress: BTreeMap<(u64, LinkName), LinkProgress>,
    /// When `progress` was stored last.
    stored_at: Instant,
}

impl KnownLinks {
    pub(super) fn load(get: Lookup<'_>) -> Result<KnownLinks, OpenError> {
        let mut known = KnownLinks {
            records: Table::load(get)?,
            ..KnownLinks::default()
        };
        for name in [PROGRESS_11, PROGRESS] {
            for report in read_all(get, name, LinkProgress::decode)? {
                known.merge_progress(report);
            }
        }
        Ok(known)
    }

    pub(crate) fn records(&self) -> &Table<LinkRecord> {
        &self.records
    }

    pub(crate) fn reports(&self) -> impl Iterator<Item = &LinkProgress> {
        self.progress.values()
    }

    pub(crate) fn has_had_any(&self) -> bool {
        self.records.names() > 0
    }

    pub(crate) fn link(&self, name: &LinkName) -> Option<(&LinkRecord, &Link)> {
        let record = self.records.get(name)?;
        Some((record, record.link.as_ref()?))
    }

    pub(crate) fn live(&self) -> impl Iterator<Item = (&LinkRecord, &Link)> {
        self.records
            .iter()
            .filter_map(|record| Some((record, record.link.as_ref()?)))
    }

    pub(crate) fn of_bucket<'a>(&'a self, bucket: &'a Bucket) -> impl Iterator<Item = (&'a LinkRecord, &'a Link)> {
        self.live().filter(move |(_, link)| link.bucket == *bucket)
    }

    /// The origins whose writes the present links of a bucket bring.
    pub(crate) fn origins_of(&self, bucket: &Bucket) -> BTreeSet<Origin> {
        let reports = self
            .of_bucket(bucket)
            .filter_map(|(record, _)| self.progress_of(record));
        let sources = reports.map(|report| &report.source);
        sources
            .flat_map(|source| source.reach.0.iter().map(|(origin, _)| *origin).chain(source.origin))
            .collect()
    }

    pub(crate) fn progress_of(&self, record: &LinkRecord) -> Option<&LinkProgress> {
        self.progress.get(&(record.created, record.name.clone()))
    }

    /// The progress of all links that a bucket has had and whose source has answered, the latest link first.
    pub(crate) fn positions_so_far<'a>(&'a self, bucket: &'a Bucket) -> impl Iterator<Item = &'a LinkProgress> {
        let all = self.progress.values().rev();
        all.filter(move |progress| progress.bucket == *bucket && progress.position.token().is_some())
    }

    /// The last progress of each link that a bucket no longer has.
    pub(crate) fn removed_from<'a>(&'a self, bucket: &'a Bucket) -> impl Iterator<Item = &'a LinkProgress> {
        self.positions_so_far(bucket).filter(|progress| {
            let link = self.link(&progress.name);
            link.is_none_or(|(record, _)| record.created != progress.created)
        })
    }

    /// For each other origin, the time up to which the bucket has got all of its writes and deletes, by any link that it has had.
    pub(crate) fn reach_of(&self, bucket: &Bucket) -> Reach {
        let mut reach = BTreeMap::<Origin, u64>::new();
        let links = self.progress.values().filter(|progress| progress.bucket == *bucket);
        for (origin, until_ms) in links.flat_map(|progress| &progress.source.reach.0) {
            let known = reach.entry(*origin).or_default();
            *known = (*known).max(*until_ms);
        }
        Reach(reach.into_iter().collect())
    }

    /// The latest time that a source of the bucket has reported. `None` if it has no links but promoted ones, whose sources may be lost for good.
    pub(crate) fn time_of_sources(&self, bucket: &Bucket) -> Option<u64> {
        let links = self
            .of_bucket(bucket)
            .filter(|(_, link)| link.role != LinkRole::Promoted);
        let reports = links.map(|(record, _)| self.progress_of(record));
        reports
            .map(|progress| progress.map_or(0, |progress| progress.source_wall_ms))
            .max()
    }

    pub(crate) fn times_of(&self, bucket: &Bucket) -> LinkTimes {
        let present = || {
            let links = self
                .of_bucket(bucket)
                .filter(|(_, link)| link.role != LinkRole::Promoted);
            links.map(|(record, _)| self.progress_of(record))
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
        let has = |role| self.of_bucket(bucket).any(|(_, link)| link.role == role);
        has(LinkRole::Promoted) && !has(LinkRole::Standby)
    }

    /// Refuses a client's write to the bucket of a standby.
    pub(crate) fn check_no_standby(&self, bucket: &Bucket) -> Result<(), Failure> {
        match self.of_bucket(bucket).find(|(_, link)| link.role == LinkRole::Standby) {
            Some((record, _)) if !planted(Mutant::StandbyTakesWrites) => Err(Failure::Standby {
                bucket: bucket.as_str().to_owned(),
                link: record.name.to_string(),
            }),
            _ => Ok(()),
        }
    }

    /// Returns whether a restart would lose much if the report were not stored.
    fn merge_progress(&mut self, progress: LinkProgress) -> bool {
        let key = (progress.created, progress.name.clone());
        let known = self.progress.get(&key);
        if known.is_some_and(|known| (known.version, known.by) >= (progress.version, progress.by)) {
            return false;
        }
        let stage = |progress: &LinkProgress| {
            let position = std::mem::discriminant(&progress.position);
            let safeguards = (progress.checks.clone(), progress.source.standby_link);
            (progress.counts, position, progress.is_source_restored, safeguards)
        };
        let has_moved = known.is_none_or(|known| stage(known) != stage(&progress));
        self.progress.insert(key, progress);
        if self.progress.len() > self.records.live() + MAX_WITNESSES {
            let is_live = |(created, name): &&(u64, LinkName)| {
                self.link(name).is_some_and(|(record, _)| record.created == *created)
            };
            if let Some(oldest) = self.progress.keys().find(|key| !is_live(key)).cloned() {
                self.progress.remove(&oldest);
            }
        }
        has_moved
    }
}

impl Catalog {
    /// Keeps the later report of each link. Returns what to store, if that is due.
    pub(crate) fn merge_link_progress(&mut self, reports: Vec<LinkProgress>, now: Instant) -> Option<[Named; 2]> {
        let links = &mut self.links;
        let has_moved = reports
            .into_iter()
            .fold(false, |any, report| links.merge_progress(report) | any);
        (has_moved || links.stored_at + QUIET_CHECKPOINT <= now).then(|| {
            links.stored_at = now;
            let whole = encoded_all(links.reports(), LinkProgress::encode);
            let first = encoded_all(links.reports(), |report, out| report.encode_as(LINKS_SINCE, out));
            [(PROGRESS_11, whole), (PROGRESS, first)]
        })
    }
}
