//! The rounds of `annulus backup run`. Each lists the buckets, reads every feed to its end, and stores a point.
//!
//! After any failure of the storage, the next round begins again with the newest file. So a round may also be dropped at any moment.

use std::collections::BTreeMap;
use std::time::Duration;

use annulus_coordinator::NoPage;
use futures_util::future::join_all;

use crate::error::Error;
use crate::file::Cipher;
use crate::files::{Files, unless_flawed};
use crate::header::PointTimes;
use crate::place::{Creation, Place};
use crate::retention::{sweep, trim};
use crate::source::{Machine, Source, SourceError, Survey};
use crate::writer::{FILE_BYTES, LATE_MS, Reached, Stop, Which, Writer};

/// Buckets that are read at the same time.
const BUCKETS_AT_ONCE: usize = 8;
/// A round that has not reached the present by then ends, so that one large bucket does not hold back the others.
const LONGEST_ROUND: Duration = Duration::from_secs(3);
/// The pause after a round without a point.
const RETRY: Duration = Duration::from_millis(250);
/// How often the consumer is renewed, and `latest` while files are being written.
const RENEWAL: Duration = Duration::from_secs(10);
/// A process that stands by takes over when the other one is so late. The next point then still belongs to the same range.
const TAKEOVER: Duration = Duration::from_secs(2);
/// Old points are looked for at least this often.
const LONGEST_TRIM_PAUSE: Duration = Duration::from_secs(60);

/// A round may always add so much of a snapshot.
const LEAST_SNAPSHOT_BYTES: usize = 256 << 10;
/// A round that takes longer to store its point has had too much to upload.
const SLOW_ROUND: Duration = Duration::from_secs(2);

/// When things are done.
#[derive(Clone, Copy, Debug)]
pub struct Schedule {
    /// The time between two points.
    pub interval: Duration,
    /// The time between two snapshots. There is none while nothing changes.
    pub snapshot_every: Duration,
    /// How long points stay. `None` for what the backup says.
    pub keep: Option<Duration>,
    /// The time between two writes of `latest`, for a place that may keep each version of it.
    pub latest_every: Duration,
}

/// What a shorter [`Schedule::keep`] gives up.
#[derive(Clone, Copy, Debug)]
pub struct Shortening {
    /// How long points have stayed so far.
    pub before: Duration,
    /// The time of the oldest point, if there is one.
    pub oldest_ms: Option<u64>,
}

/// What a round has done.
#[derive(Debug, Default)]
pub struct Round {
    /// The point that it has stored.
    pub point: Option<PointTimes>,
    /// What went wrong, or why there is no point.
    pub trouble: Option<String>,
    /// Whether another process writes the backup.
    pub stands_by: bool,
    /// The size of its new files.
    pub stored_bytes: u64,
    /// The time until the next round.
    pub pause: Duration,
}

/// What a process has last seen of another one that writes the backup.
#[derive(Clone, Copy, Debug)]
struct Watch {
    /// The newest file, and the time in `latest`.
    seen: (u64, u64),
    since: Duration,
}

/// Writes a backup.
pub struct Shipper<S, P, M> {
    source: S,
    files: Files<P>,
    machine: M,
    schedule: Schedule,
    /// `None` if it must be read from the newest file.
    writer: Option<Writer>,
    /// The ID of the backup, once a file has it.
    id: Option<String>,
    watch: Option<Watch>,
    /// Whether this process has waited for another one since it found the cluster on older disks.
    has_waited: bool,
    /// This process has deleted all earlier files. A place that is full cannot store that.
    swept: u64,
    /// How much of the snapshots a round may add to the next point's file. It adapts to the speed of the place.
    snapshot_bytes: usize,
    /// The stored retention when this process began, which is the only one that it may shorten. `None` once that has changed.
    replaceable_keep_ms: Option<Option<u64>>,
    /// When `latest` was last written. `None` if it is due.
    latest_at: Option<Duration>,
    /// When each of these is due next, by [`Machine::elapsed`].
    renew_consumer_at: Duration,
    trim_at: Duration,
}

impl<S: Source, P: Place, M: Machine> Shipper<S, P, M> {
    /// Checks that the place can hold a backup, and that its files can be read. `cipher` is `None` for a backup without a secret.
    pub async fn start(
        source: S,
        place: P,
        cipher: Option<Box<dyn Cipher>>,
        machine: M,
        schedule: Schedule,
    ) -> Result<Self, Error> {
        let mut shipper = Shipper {
            source,
            files: Files { place, cipher },
            machine,
            schedule,
            writer: None,
            id: None,
            watch: None,
            has_waited: false,
            swept: 0,
            snapshot_bytes: 4 * LEAST_SNAPSHOT_BYTES,
            renew_consumer_at: Duration::ZERO,
            replaceable_keep_ms: None,
            latest_at: None,
            trim_at: Duration::ZERO,
        };
        shipper.writer = shipper.load().await?;
        if let Some(writer) = &mut shipper.writer {
            shipper.replaceable_keep_ms = Some(writer.header.keep_ms);
            writer.check_needed_files(&shipper.files).await?;
        }
        let (place, random) = (&shipper.files.place, shipper.machine.random());
        let name = format!("probe-{}", &blake3::Hash::from(random).to_hex()[..16]);
        place.create(&name, "1".into()).await?;
        let second = place.create(&name, "2".into()).await?;
        place.delete(vec![name]).await?;
        if second == Creation::Exists {
            Ok(shipper)
        } else {
            Err(Error::Overwrites)
        }
    }

    /// Ask this before the first round. `None` if the schedule keeps all points for as long as before.
    pub fn shortening(&self) -> Option<Shortening> {
        let (header, keep) = (&self.writer.as_ref()?.header, self.schedule.keep?);
        let is_shorter = header.is_shortened_by(millis(keep), millis(self.schedule.snapshot_every));
        is_shorter.then(|| Shortening {
            before: Duration::from_millis(header.keep_ms()),
            oldest_ms: header.ranges.first().map(|range| range.from_ms),
        })
    }

    /// Makes the next round record its point, even if nothing has changed.
    pub fn prepare_to_stop(&mut self) {
        self.latest_at = None;
    }

    /// Runs one round.
    ///
    /// # Errors
    /// Only if further rounds are of no use.
    pub async fn round(&mut self) -> Result<Round, Error> {
        let mut round = Round {
            pause: RETRY.min(self.schedule.interval),
            ..Round::default()
        };
        match self.try_round(&mut round).await {
            Ok(()) => {}
            Err(stop @ (Stop::Overtaken | Stop::MayBeCopy)) => {
                self.has_waited |= matches!(stop, Stop::MayBeCopy);
                let since = self.machine.elapsed();
                self.watch = Some(Watch { seen: (0, 0), since });
            }
            Err(Stop::Failed(error @ (Error::Place(_) | Error::Vanished | Error::Missing(_)))) => {
                (round.trouble, round.pause) = (Some(error.to_string()), Duration::from_secs(1));
            }
            Err(Stop::Failed(error)) => return Err(error),
        }
        round.stands_by = self.watch.is_some();
        Ok(round)
    }

    async fn try_round(&mut self, round: &mut Round) -> Result<(), Stop> {
        debug_assert!(
            self.watch.is_none() || self.writer.is_none(),
            "a process that stands by has no writer"
        );
        if self.stands_by().await? {
            round.pause = self.schedule.interval.min(TAKEOVER / 4);
            return Ok(());
        }
        let began = self.machine.elapsed();
        let writer = match self.writer.take() {
            Some(writer) => Some(writer),
            None => self.load().await?,
        };
        let Some(survey) = answered(self.source.survey().await, round)? else {
            self.writer = writer;
            return Ok(());
        };
        let mut writer = writer.unwrap_or_else(|| Writer::first(&survey, self.machine.random()));
        writer.check_cluster(&survey.cluster)?;
        writer.add_survey(&survey, self.schedule.snapshot_every);
        self.update_keep(&mut writer);
        self.make_room(&mut writer, round).await?;
        let newest = writer.header.number;
        let has_snapshot = writer.unstored_bytes() >= self.snapshot_bytes;
        match self.read_to_present(&mut writer, &survey, round).await? {
            Some(until_ms) => {
                let salt = self.machine.random();
                round.point = Some(writer.store_point(&self.files, until_ms, &self.schedule, salt).await?);
                self.has_waited = false;
            }
            None if writer.has_news() => writer.store_file(&self.files, None, self.machine.random()).await?,
            None => {}
        }
        if has_snapshot {
            self.adapt_snapshot_bytes(self.machine.elapsed().saturating_sub(began));
        }
        self.id = Some(writer.header.id.clone());
        debug_assert!(writer.header.number >= newest, "no file is written twice");
        let is_quiet = round.point.is_some() && writer.header.number == newest;
        self.renew_latest(&mut writer, is_quiet, round).await;
        self.renew_consumer(&mut writer, round).await?;
        if round.point.is_some() {
            let next = began + self.schedule.interval;
            writer.patrol(&self.files).await?;
            self.take_snapshots(&mut writer, next, round).await?;
            round.pause = next.saturating_sub(self.machine.elapsed());
        }
        round.stored_bytes = std::mem::take(&mut writer.stored_bytes);
        self.writer = Some(writer);
        Ok(())
    }

    /// `None` if the place is empty.
    async fn load(&mut self) -> Result<Option<Writer>, Error> {
        let mut newest = match self.files.newest().await {
            Err(Error::Empty) if self.id.is_none() => return Ok(None),
            Err(Error::Empty) => return Err(Error::Vanished),
            newest => newest?,
        };
        if self.id.replace(newest.header.id.clone()).is_none() {
            tracing::info!("continuing the backup with the ID {}", newest.header.id);
        }
        newest.damage.take().map_or(Ok(Some(Writer::after(newest))), Err)
    }

    /// Whether the other process is still at work.
    async fn stands_by(&mut self) -> Result<bool, Error> {
        let Some(Watch { seen, mut since }) = self.watch else {
            return Ok(false);
        };
        let latest = unless_flawed(self.files.latest().await)?.map(|head| head.header);
        let (named, time_ms) = latest.map_or((0, 0), |latest| (latest.number, latest.time_ms));
        let mut number = named.max(seen.0);
        while self.files.exists(number + 1).await? {
            number += 1;
        }
        let now = self.machine.elapsed();
        if (number, time_ms) != seen {
            since = now;
        }
        let seen = (number, time_ms);
        self.watch = (now < since + self.schedule.interval + TAKEOVER).then_some(Watch { seen, since });
        Ok(self.watch.is_some())
    }

    /// Reads every bucket to the end of its feed. Returns the `complete_until` of the point, if that makes one.
    async fn read_to_present(
        &self,
        writer: &mut Writer,
        survey: &Survey,
        round: &mut Round,
    ) -> Result<Option<u64>, Stop> {
        let give_up = self.machine.elapsed() + LONGEST_ROUND;
        let mut complete_until_ms = survey.complete_until_ms;
        let mut unfinished: Vec<String> = writer.header.buckets.keys().cloned().collect();
        while !unfinished.is_empty() {
            if self.machine.elapsed() > give_up {
                round
                    .trouble
                    .get_or_insert_with(|| format!("bucket {} is still being copied", unfinished[0]));
                round.pause = Duration::ZERO;
                return Ok(None);
            }
            for buckets in std::mem::take(&mut unfinished).chunks(BUCKETS_AT_ONCE) {
                let asked: Vec<_> = buckets
                    .iter()
                    .map(|bucket| (bucket, writer.needed_for_point(bucket)))
                    .collect();
                let pages = asked
                    .iter()
                    .map(|(bucket, (_, token))| self.source.page(bucket, token.as_deref()));
                for ((bucket, (which, _)), answer) in asked.iter().zip(join_all(pages).await) {
                    let Some(answer) = answered(answer, round)? else {
                        complete_until_ms = None;
                        continue;
                    };
                    writer.check_cluster(&answer.cluster)?;
                    if matches!(answer.page, Err(NoPage::Restored)) && !self.has_waited {
                        return Err(Stop::MayBeCopy);
                    }
                    match writer.add_page(bucket, *which, &answer) {
                        Reached::More => unfinished.push((*bucket).clone()),
                        Reached::End(until_ms) => {
                            // Otherwise the catalog has the declaration from before a change.
                            let kind = survey.buckets.get(*bucket).copied().unwrap_or_default();
                            let fits = (kind.conflicts, kind.is_strong) == (answer.conflicts, answer.is_strong);
                            complete_until_ms = complete_until_ms.min(until_ms.filter(|_| fits));
                        }
                    }
                }
                if writer.is_full() {
                    writer.store_file(&self.files, None, self.machine.random()).await?;
                }
            }
        }
        let recent = complete_until_ms.filter(|until_ms| until_ms + LATE_MS >= writer.time_ms());
        if recent.is_none() {
            let why = "the nodes cannot confirm that they have what a majority has, in each region";
            round.trouble.get_or_insert_with(|| why.to_owned());
        }
        Ok(recent.map(|until_ms| until_ms.min(writer.time_ms())))
    }

    fn update_keep(&mut self, writer: &mut Writer) {
        let stored = writer.header.keep_ms;
        // Another process may have been told to keep more since this one began.
        let wanted = self.schedule.keep.map(millis);
        self.replaceable_keep_ms.take_if(|first| *first != stored);
        let wanted = wanted.filter(|wanted| self.replaceable_keep_ms.is_some() || stored <= Some(*wanted));
        writer.header.keep_ms = wanted.or(Some(writer.header.keep_ms()));
        writer.is_changed |= writer.header.keep_ms != stored;
    }

    /// Gives up old points, and deletes their files. That comes first in a round, because the place may be too full for the rest.
    async fn make_room(&mut self, writer: &mut Writer, round: &mut Round) -> Result<(), Stop> {
        let (snapshot_every, now) = (self.schedule.snapshot_every, self.machine.elapsed());
        if now >= self.trim_at
            && let Some(newest) = writer.header.point
        {
            self.trim_at = now + (snapshot_every / 4).min(LONGEST_TRIM_PAUSE);
            // One wrong clock must not delete a backup.
            let now_ms = writer.wall_ms.min(self.machine.wall_ms());
            let cutoff_ms = now_ms.saturating_sub(writer.header.keep_ms()).min(newest.time_ms);
            match trim(&self.files, &mut writer.header, cutoff_ms, millis(snapshot_every)).await {
                Ok(true) => writer.store_file(&self.files, None, self.machine.random()).await?,
                Ok(false) => {}
                Err(error) => round.trouble = Some(format!("cannot give up old points: {error}")),
            }
        }
        writer.header.swept = writer.header.swept.max(self.swept);
        if let Err(error) = sweep(&self.files, &mut writer.header).await {
            round.trouble = Some(format!("cannot delete old files: {error}"));
        }
        self.swept = writer.header.swept;
        Ok(())
    }

    /// A snapshot must not make the points late. `took` is the time of a round that had a full share of it to store.
    fn adapt_snapshot_bytes(&mut self, took: Duration) {
        if took > SLOW_ROUND {
            self.snapshot_bytes = (self.snapshot_bytes / 2).max(LEAST_SNAPSHOT_BYTES);
        } else if took < SLOW_ROUND / 2 {
            self.snapshot_bytes = (self.snapshot_bytes * 2).min(2 * FILE_BYTES);
        }
    }

    /// Everything must be stored. A backup is whole without `latest`, so a failure here holds nothing else back.
    async fn renew_latest(&mut self, writer: &mut Writer, is_quiet: bool, round: &mut Round) {
        let now = self.machine.elapsed();
        let least = if is_quiet { Duration::ZERO } else { RENEWAL };
        // The pauses grow at first, because somebody may be watching a new process.
        let pause = |last: Duration| least.max(self.schedule.latest_every.min(last / 2));
        if self.latest_at.is_some_and(|last| now < last + pause(last)) {
            return;
        }
        self.latest_at = Some(now);
        if let Err(error) = writer.store_latest(&self.files, self.machine.random()).await {
            round.trouble.get_or_insert_with(|| error.to_string());
            if is_quiet {
                // The next point gets a file instead.
                (round.point, writer.is_changed) = (None, true);
            }
        }
    }

    /// The consumer's age says how long there has been no point. Without a point, it is renewed only for a snapshot that needs it.
    async fn renew_consumer(&mut self, writer: &mut Writer, round: &mut Round) -> Result<(), Stop> {
        let now = self.machine.elapsed();
        if writer.must_renew_consumer || (round.point.is_some() && now >= self.renew_consumer_at) {
            // A snapshot's token stays where the snapshot began.
            let earliest = |bucket: &String| {
                writer
                    .token(bucket, Which::Next)
                    .or_else(|| writer.token(bucket, Which::Current))
            };
            let tokens = writer
                .header
                .buckets
                .keys()
                .filter_map(|bucket| Some((bucket.clone(), earliest(bucket)?)));
            let tokens: BTreeMap<String, String> = tokens.collect();
            if answered(self.source.keep_log(&writer.header.id, tokens).await, round)?.is_some() {
                (writer.must_renew_consumer, self.renew_consumer_at) = (false, now + RENEWAL);
            }
        }
        Ok(())
    }

    /// Goes on with the snapshots that are due, for half of the time until the next round. The other half is left to the clients.
    async fn take_snapshots(&self, writer: &mut Writer, next_round: Duration, round: &mut Round) -> Result<(), Stop> {
        let now = self.machine.elapsed();
        let end = now + next_round.saturating_sub(now) / 2;
        let due = writer
            .header
            .buckets
            .iter()
            .filter(|(_, both)| both.is_due || both.next.is_some());
        for bucket in due.map(|(bucket, _)| bucket.clone()).collect::<Vec<_>>() {
            let mut reached = Reached::More;
            while reached == Reached::More {
                let token = writer.token(&bucket, Which::Next);
                let Some(answer) = answered(self.source.page(&bucket, token.as_deref()).await, round)? else {
                    return Ok(());
                };
                writer.check_cluster(&answer.cluster)?;
                reached = writer.add_page(&bucket, Which::Next, &answer);
                if writer.is_full() {
                    writer.store_file(&self.files, None, self.machine.random()).await?;
                }
                if self.machine.elapsed() >= end || writer.unstored_bytes() >= self.snapshot_bytes {
                    return Ok(());
                }
            }
        }
        Ok(())
    }
}

/// `None` if the cluster is away. The round then says so.
fn answered<T>(result: Result<T, SourceError>, round: &mut Round) -> Result<Option<T>, Error> {
    match result {
        Ok(answer) => Ok(Some(answer)),
        Err(SourceError::Away(why)) => {
            round.trouble.get_or_insert(why);
            Ok(None)
        }
        Err(SourceError::Refused(why)) => Err(Error::Refused(why)),
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
