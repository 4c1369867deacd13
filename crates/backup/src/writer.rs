//! Collects pages, and stores them as the next file.
//!
//! **A file is created only if it does not exist.** If it does, this writer is void, and a new one continues after that file. This one rule
//! covers restarts, uploads whose outcome is unknown, and a second process.

use std::time::Duration;

use annulus_coordinator::{BackedUp, BackupPage, NoPage};
use annulus_mutants::{Mutant, planted};
use bytes::Bytes;

use crate::body::{put_catalog, put_page};
use crate::error::{Error, Time};
use crate::file::{self, Salt};
use crate::files::{Files, LATEST, Newest, first_lost, name_of, unless_flawed};
use crate::header::{Facts, Generation, Generations, Header, PointTimes, Range};
use crate::place::{Creation, Place};
use crate::shipper::Schedule;
use crate::source::Survey;

/// A file ends when its body has this size.
pub(crate) const FILE_BYTES: usize = 16 << 20;
/// A point's `complete_until` is at most so long before its time. A point that is later by so much begins a new range.
pub(crate) const LATE_MS: u64 = 5000;
/// The clocks of two nodes differ by less. If the time goes back further, the cluster's clock was set back.
const SKEW_MS: u64 = 2000;

/// Why a writer cannot go on.
#[derive(Debug)]
pub(crate) enum Stop {
    /// Another process has created the next file.
    Overtaken,
    /// The cluster runs on older disks. It may be a copy, while another process still backs up the original.
    MayBeCopy,
    Failed(Error),
}

impl<E: Into<Error>> From<E> for Stop {
    fn from(error: E) -> Stop {
        Stop::Failed(error.into())
    }
}

/// One of the generations of a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Which {
    Current,
    Next,
}

/// How far a generation has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reached {
    /// The next page can follow at once.
    More,
    /// The end of the feed, with its `complete_until`.
    End(Option<u64>),
}

pub(crate) struct Writer {
    /// The state after `body`. Its number is that of the newest stored file.
    pub(crate) header: Header,
    /// That of the newest stored file. Empty if there is none.
    checksum: String,
    body: Vec<u8>,
    /// Whether a restore of `header` would differ from one of the newest file, even without `body`.
    pub(crate) is_changed: bool,
    /// The latest time of an answer in this round.
    pub(crate) wall_ms: u64,
    /// The catalog that `header` names, if this writer has seen it.
    catalog: Option<Bytes>,
    /// Whether the file with the catalog may be gone.
    must_store_catalog: bool,
    /// The files that [`Writer::patrol`] looks for before it begins again.
    unpatrolled: std::ops::Range<u64>,
    /// Whether the nodes must be told now to keep their logs, for a new snapshot.
    pub(crate) must_renew_consumer: bool,
    /// Bytes stored in this round. The shipper resets it.
    pub(crate) stored_bytes: u64,
}

impl Writer {
    pub(crate) fn after(Newest { header, checksum, .. }: Newest) -> Writer {
        Writer {
            must_renew_consumer: header.point.is_none(),
            header,
            checksum,
            body: Vec::new(),
            is_changed: false,
            wall_ms: 0,
            catalog: None,
            must_store_catalog: false,
            unpatrolled: 0..0,
            stored_bytes: 0,
        }
    }

    /// For a state that no file has.
    pub(crate) fn on(header: Header) -> Writer {
        Writer::after(Newest {
            header,
            checksum: String::new(),
            damage: None,
            is_cut: false,
        })
    }

    /// For an empty place.
    pub(crate) fn first(survey: &Survey, random: Salt) -> Writer {
        let header = Header {
            cluster: survey.cluster.clone(),
            id: random[..4].iter().map(|byte| format!("{byte:02x}")).collect(),
            floor: 1,
            swept: 1,
            snapshot_ms: survey.wall_ms,
            ..Header::default()
        };
        tracing::info!("beginning a new backup, with the ID {}", header.id);
        Writer::on(header)
    }

    pub(crate) fn check_cluster(&self, running: &str) -> Result<(), Error> {
        if running == self.header.cluster {
            return Ok(());
        }
        Err(Error::OtherCluster {
            stored: self.header.cluster.clone(),
            running: running.to_owned(),
        })
    }

    /// Begins a round. Adds new buckets, and begins a snapshot of all if one is due.
    pub(crate) fn add_survey(&mut self, survey: &Survey, snapshot_every: Duration) {
        let header = &mut self.header;
        self.wall_ms = survey.wall_ms;
        let is_complete = survey.complete_until_ms.is_some();
        let age = Duration::from_millis(survey.wall_ms.abs_diff(header.snapshot_ms));
        let is_taking = |bucket: &Generations| bucket.is_due || bucket.next.is_some();
        let is_due =
            is_complete && header.has_changes && age >= snapshot_every && !header.buckets.values().any(is_taking);
        if is_due {
            (header.snapshot_ms, header.has_changes) = (survey.wall_ms, false);
            // A bucket without a declaration ends with its last key.
            header.buckets.retain(|name, _| survey.buckets.contains_key(name));
            header.buckets.values_mut().for_each(|bucket| bucket.is_due = true);
        }
        for name in survey.buckets.keys() {
            header.buckets.entry(name.clone()).or_default();
        }
        for (name, both) in &mut header.buckets {
            let is_gone = !survey.buckets.contains_key(name) && (is_complete || both.is_gone);
            self.is_changed |= std::mem::replace(&mut both.is_gone, is_gone) != is_gone;
        }
        let is_due = is_due || header.catalog.0 == 0 || std::mem::take(&mut self.must_store_catalog);
        // A node without a majority may have an old catalog.
        if is_due || (is_complete && self.catalog.as_ref() != Some(&survey.catalog)) {
            let hash = blake3::hash(&survey.catalog).to_string();
            if is_due || hash != header.catalog.1 {
                // An earlier catalog holds back retention like an earlier value.
                header.has_changes |= header.catalog.0 > 0 && hash != header.catalog.1;
                header.catalog = (header.number + 1, hash);
                put_catalog(&mut self.body, &survey.catalog);
            }
            self.catalog = Some(survey.catalog.clone());
        }
    }

    /// The generation without which there is no point, and where it continues.
    pub(crate) fn needed_for_point(&self, bucket: &str) -> (Which, Option<String>) {
        let token = self.token(bucket, Which::Current);
        match token {
            Some(_) => (Which::Current, token),
            None => (Which::Next, self.token(bucket, Which::Next)),
        }
    }

    pub(crate) fn token(&self, bucket: &str, which: Which) -> Option<String> {
        let both = self.header.buckets.get(bucket)?;
        let generation = if which == Which::Current {
            &both.current
        } else {
            &both.next
        };
        generation.as_ref()?.token.clone()
    }

    /// Adds the answer to a request with [`Writer::token`].
    pub(crate) fn add_page(&mut self, bucket: &str, which: Which, answer: &BackedUp) -> Reached {
        self.wall_ms = self.wall_ms.max(answer.wall_ms);
        let header = &mut self.header;
        let both = header.buckets.entry(bucket.to_owned()).or_default();
        let known = if which == Which::Current {
            &both.current
        } else {
            &both.next
        };
        let facts = known
            .as_ref()
            .map_or(Ok(Facts::of(answer)), |known| known.facts.continued(Facts::of(answer)));
        let (page, facts): (&BackupPage, Facts) = match (&answer.page, facts) {
            (Ok(page), Ok(facts)) => (page, facts),
            (page, facts) => {
                let why = match page {
                    Err(NoPage::Restored) => "the cluster was restored from older disks",
                    _ => facts.err().unwrap_or(match which {
                        Which::Current => "the nodes no longer know all changes since the last point",
                        Which::Next => "the nodes have not kept all changes since the snapshot began; raise their --consumer-history",
                    }),
                };
                tracing::warn!("bucket {bucket} needs a new snapshot: {why}");
                match which {
                    Which::Current => both.current.iter_mut().for_each(|current| current.token = None),
                    Which::Next => (both.next, both.is_due) = (None, true),
                }
                self.must_renew_consumer = true;
                return Reached::More;
            }
        };
        let is_alone = both.current.as_ref().is_none_or(|current| current.token.is_none());
        let (id, start) = match (known, &both.current) {
            (Some(known), _) => (known.id, known.start),
            (None, Some(current)) if planted(Mutant::GenerationsJoined) => (current.id, current.start),
            (None, _) => {
                header.generations += 1;
                (header.generations, header.number + 1)
            }
        };
        debug_assert!(id <= header.generations, "no later generation gets this ID");
        debug_assert!(
            both.current.as_ref().is_none_or(|current| current.id <= id),
            "a later generation has a greater ID"
        );
        if !page.keys.is_empty() {
            put_page(&mut self.body, bucket, id, page);
            header.has_changes |= which == Which::Current;
        }
        self.is_changed |= known.as_ref().is_none_or(|known| known.facts.kind != facts.kind);
        let begun_ms = known.as_ref().map_or(answer.wall_ms, |known| known.begun_ms);
        // The feed of a new generation begins with its snapshot. The current one must have been read until then, or changes are missing.
        let overlaps = header
            .point
            .is_some_and(|point| point.file >= start && point.complete_until_ms >= begun_ms);
        let followed_since_ms = match &both.current {
            Some(current) if which == Which::Current || overlaps => current.followed_since_ms,
            _ => Some(begun_ms),
        };
        let generation = Some(Generation {
            id,
            start,
            token: Some(page.token.clone()),
            followed_since_ms,
            begun_ms,
            facts,
        });
        let is_clock_set_back = begun_ms > answer.wall_ms + SKEW_MS;
        let may_replace = is_alone || (page.complete_until_ms.is_some() && (overlaps || is_clock_set_back));
        if which == Which::Current {
            both.current = generation;
        } else if !page.has_more && may_replace {
            (both.current, both.next, both.is_due, self.is_changed) = (generation, None, false, true);
        } else {
            (both.next, both.is_due) = (generation, false);
        }
        if page.has_more {
            Reached::More
        } else {
            Reached::End(page.complete_until_ms)
        }
    }

    /// Takes the pages that are not stored, for a reader that stores nothing.
    pub(crate) fn take_body(&mut self) -> Bytes {
        std::mem::take(&mut self.body).into()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.body.len() >= FILE_BYTES
    }

    pub(crate) fn unstored_bytes(&self) -> usize {
        self.body.len()
    }

    pub(crate) fn has_news(&self) -> bool {
        self.is_changed || !self.body.is_empty()
    }

    /// The time of the next file or point. No write that began later can be in an answer so far.
    pub(crate) fn time_ms(&self) -> u64 {
        let (now, last) = (self.wall_ms + 1, self.header.time_ms);
        if now + SKEW_MS < last { now } else { now.max(last + 1) }
    }

    /// Stores a point. If nothing has changed, it needs no new file, and only [`Writer::store_latest`] records it.
    pub(crate) async fn store_point<P: Place>(
        &mut self,
        files: &Files<P>,
        complete_until_ms: u64,
        schedule: &Schedule,
        salt: Salt,
    ) -> Result<PointTimes, Stop> {
        // An earlier process may have had points that it has not recorded. They were equal to this one.
        let unrecorded = if self.has_news() {
            Duration::ZERO
        } else {
            schedule.latest_every
        };
        let (time_ms, interval_ms) = (self.time_ms(), (schedule.interval + unrecorded).as_millis() as u64);
        debug_assert!(complete_until_ms <= time_ms, "a point is not complete beyond its time");
        debug_assert!(
            self.header.current().count() == self.header.buckets.len(),
            "a point has a snapshot of each bucket"
        );
        let is_in_time = |range: &Range| (range.to_ms..=range.to_ms + interval_ms + LATE_MS).contains(&time_ms);
        let is_whole = |range: &Range| self.header.point.is_some_and(|point| point.file == range.files.1);
        let continues = self
            .header
            .ranges
            .last()
            .is_some_and(|range| is_in_time(range) && is_whole(range));
        let gap_from_ms = self.header.ranges.last().filter(|_| !continues).map(|last| last.to_ms);
        let is_quiet = continues && !self.has_news() && self.header.own_point().is_some();
        let file = self.header.number + u64::from(!is_quiet);
        let mark = PointTimes {
            file,
            time_ms,
            complete_until_ms,
        };
        debug_assert!(
            self.header.ranges.last().is_none_or(|last| last.files.1 <= file),
            "ranges are in the order of their files"
        );
        match self.header.ranges.last_mut().filter(|_| continues) {
            Some(range) => (range.to_ms, range.files.1) = (time_ms, file),
            None => self.header.ranges.push(Range {
                from_ms: time_ms,
                to_ms: time_ms,
                files: (file, file),
            }),
        }
        if !is_quiet {
            self.store_file(files, Some(mark), salt).await?;
            if let Some(from_ms) = gap_from_ms {
                tracing::warn!("there is no point between {} and {}", Time(from_ms), Time(time_ms));
            }
            return Ok(mark);
        }
        (self.header.time_ms, self.header.point) = (time_ms, Some(mark));
        self.check_newest_exists(files).await?;
        if files.exists(file + 1).await? {
            return Err(Stop::Overtaken);
        }
        Ok(mark)
    }

    /// Stores the next file. It is a point if there is a mark.
    pub(crate) async fn store_file<P: Place>(
        &mut self,
        files: &Files<P>,
        mark: Option<PointTimes>,
        salt: Salt,
    ) -> Result<(), Stop> {
        self.check_newest_exists(files).await?;
        let (time_ms, header) = (self.time_ms(), &mut self.header);
        header.number += 1;
        debug_assert!(
            mark.is_none_or(|mark| mark.file == header.number),
            "a point ends with its own file"
        );
        debug_assert!(
            header.catalog.0 <= header.number && header.current().all(|(_, current)| current.start <= header.number),
            "a file needs no later one"
        );
        header.previous = std::mem::take(&mut self.checksum);
        (header.time_ms, header.point_before, header.point) = (time_ms, header.point, mark.or(header.point));
        let (content, checksum) = file::encode(header, &self.body, files.cipher.as_deref(), salt);
        let size = content.len() as u64;
        // The storage's client may have repeated a request that had succeeded.
        if files.place.create(&name_of(header.number), content).await? == Creation::Exists
            && unless_flawed(files.head(header.number).await)?.is_none_or(|head| head.checksum != checksum)
        {
            return Err(Stop::Overtaken);
        }
        (self.checksum, self.is_changed) = (checksum, false);
        self.stored_bytes += size;
        self.body.clear();
        Ok(())
    }

    /// Looks for one of the files that the newest state needs, each in turn. Listing all would make a point late.
    pub(crate) async fn patrol<P: Place>(&mut self, files: &Files<P>) -> Result<(), Error> {
        let first = self.header.first_needed();
        let number = self.unpatrolled.find(|number| *number >= first).unwrap_or_else(|| {
            self.unpatrolled = first + 1..self.header.number + 1;
            first
        });
        match files.place.read(&name_of(number), Some(1)).await? {
            Some(start) if !start.is_empty() => Ok(()),
            _ => self.on_lost(files, number).await,
        }
    }

    /// Looks for all files that the newest state needs. Fails if the newest one is damaged.
    pub(crate) async fn check_needed_files<P: Place>(&mut self, files: &Files<P>) -> Result<(), Error> {
        let (first, last) = (self.header.first_needed(), self.header.number);
        match files.whole(last).await {
            // Another process may have gone on.
            Ok(_) | Err(Error::Missing(_)) => {}
            Err(error) => return Err(error),
        }
        match first_lost(first..=last, &files.list(first).await?) {
            Some(number) => self.on_lost(files, number).await,
            None => Ok(()),
        }
    }

    /// The points from this file on are lost. There is no further one until all buckets have new snapshots.
    async fn on_lost<P: Place>(&mut self, files: &Files<P>, number: u64) -> Result<(), Error> {
        // Another process may have gone on, and its retention may have deleted the file.
        self.check_newest_exists(files).await?;
        if files.exists(self.header.number + 1).await? {
            return Ok(());
        }
        let name = name_of(number);
        tracing::warn!("file {name} is missing or empty, so the points that need it are lost; taking a new snapshot");
        let before = unless_flawed(files.head(number - 1).await)?.and_then(|head| head.header.point);
        self.header.ranges.retain_mut(|range| {
            if let Some(last) = before.filter(|last| (range.files.0..range.files.1).contains(&last.file)) {
                (range.to_ms, range.files.1) = (last.time_ms.max(range.from_ms), last.file);
            }
            range.files.1 < number
        });
        for both in self.header.buckets.values_mut() {
            both.next = None;
            both.current.iter_mut().for_each(|current| current.token = None);
        }
        (self.must_store_catalog, self.must_renew_consumer) = (true, true);
        Ok(())
    }

    /// Replaces `latest`. The body must be empty.
    pub(crate) async fn store_latest<P: Place>(&self, files: &Files<P>, salt: Salt) -> Result<(), Error> {
        debug_assert!(!self.has_news(), "`latest` may name only what is stored");
        let header = Header {
            previous: self.checksum.clone(),
            ..self.header.clone()
        };
        let (content, _) = file::encode(&header, &[], files.cipher.as_deref(), salt);
        Ok(files.place.replace(LATEST, content).await?)
    }

    /// Fails if the newest file is gone. Either the place was emptied, or another process deleted old files while this one was frozen. The next
    /// number may then be free although it was used.
    async fn check_newest_exists<P: Place>(&self, files: &Files<P>) -> Result<(), Error> {
        if self.header.number == 0 || files.exists(self.header.number).await? {
            Ok(())
        } else {
            Err(Error::Vanished)
        }
    }
}
