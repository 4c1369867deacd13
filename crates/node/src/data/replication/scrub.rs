//! Checks the stored data in the background. A partition with a damaged record [recovers](crate::data::store::damage).

mod rate;

use std::time::Duration;

use annulus_causality::Instant;
use annulus_ring::PartitionId;
use annulus_storage::{Scrubbed, index_check, scrub};

use self::rate::{LEISURE, daily_rate};
use crate::data::Context;
use crate::data::replication::pace::Pace;
use crate::data::store::Store;
use crate::data::store::fetches::{LOOK_FOR_FETCHES, Readahead, Stage};
use crate::data::store::files::POLL_INTERVAL;

/// Progress of the check of all stored data.
#[derive(Debug)]
pub(crate) struct Scrub {
    /// Where the pass continues. `None` between two passes.
    at: Option<(PartitionId, u8)>,
    next_pass: Instant,
    /// Whether this pass keeps to the highest rate even if it competes with clients.
    is_urgent: bool,
    stored_bytes: u64,
    /// When `stored_bytes` must be looked up again. With sled, that reads a directory.
    size_due: Instant,
    pace: Pace,
    readahead: Readahead,
    last_copies: LastCopyCheck,
}

/// Drives the check that [a change of the ring waits for](crate::data::store::last_copies). The scrub's rate does not apply to it.
#[derive(Debug)]
struct LastCopyCheck {
    pace: Pace,
    readahead: Readahead,
}

/// How much one step reads. With small records, that takes about a millisecond.
const SCRUB_BYTES: usize = 16 << 10;

/// Progress of the search for keys whose objects have vanished.
#[derive(Debug)]
pub(crate) struct IndexCheck {
    pace: Pace,
    readahead: Readahead,
}

/// Keys of the index that one step looks at. That takes about a millisecond.
const CHECKED_KEYS: usize = 1024;

impl Scrub {
    pub(crate) fn starting(at: Instant, is_urgent: bool) -> Scrub {
        Scrub {
            at: None,
            next_pass: at,
            is_urgent,
            stored_bytes: 0,
            size_due: at,
            pace: Pace::starting(at),
            readahead: Readahead::default(),
            last_copies: LastCopyCheck {
                pace: Pace::starting(at),
                readahead: Readahead::default(),
            },
        }
    }

    /// When a pass that has begun continues, or the check of last copies.
    pub(crate) fn next_deadline(&self, store: &Store) -> Option<Instant> {
        if store.unchecked_copies.count() > 0 {
            return self.last_copies.pace.next_deadline(store.failed.is_none());
        }
        self.pace.next_deadline(self.at.is_some() || self.readahead.has_begun())
    }

    /// Checks some of the stored data against its fingerprints.
    pub(crate) fn scrub(&mut self, cx: &mut Context<'_>) {
        // The pass waits, because the replica remembers only one place within a sub-range.
        if cx.store.unchecked_copies.count() > 0 {
            return self.last_copies.check_some(cx);
        }
        let cluster = cx.cluster;
        let now = cluster.now();
        let begins = self.at.is_none();
        if !self.pace.is_due(now, cx.store.clients.is_busy(cluster))
            || cluster.settings().scrub_bytes_per_second == 0
            || (begins && now < self.next_pass)
            || cx.store.failed.is_some()
        {
            return;
        }
        let scrubbed = match step(cx, &mut self.readahead, self.at) {
            Ok(step) => step.scrubbed,
            Err(pause) => return self.pace.rest(now, pause),
        };
        if begins {
            self.next_pass = now + cluster.settings().scrub_interval;
        }
        let rate = self.rate_after(cx, scrubbed.bytes);
        debug_assert!(rate > 0.0, "a scrub that has begun must end");
        self.at = scrubbed.next;
        self.is_urgent &= scrubbed.next.is_some();
        self.pace
            .rest(now, Duration::from_secs_f64(scrubbed.bytes as f64 / rate));
        cx.outbox.counters.scrubs += u64::from(scrubbed.next.is_none());
    }

    /// The bytes per second after a step that has read `bytes`. Each record is a random read, and clients need the processor and the disk too.
    fn rate_after(&mut self, cx: &Context<'_>, bytes: usize) -> f64 {
        let (settings, now) = (cx.cluster.settings(), cx.cluster.now());
        let limit = settings.scrub_bytes_per_second as f64;
        let is_busy = cx.store.clients.is_busy(cx.cluster);
        let reads_wait = cx.store.replica.engine().reads_wait();
        if self.is_urgent || !(is_busy || reads_wait) {
            return limit;
        }
        let mut least = limit / LEISURE;
        if is_busy && reads_wait {
            // One step per second.
            least = least.min(bytes.max(SCRUB_BYTES) as f64);
        }
        if self.size_due <= now {
            (self.stored_bytes, self.size_due) =
                (cx.store.replica.engine().stored().bytes, now + settings.scrub_interval);
        }
        daily_rate(self.stored_bytes, least, limit)
    }
}

impl LastCopyCheck {
    fn check_some(&mut self, cx: &mut Context<'_>) {
        let now = cx.cluster.now();
        if !self.pace.is_due(now, cx.store.clients.is_busy(cx.cluster)) || cx.store.failed.is_some() {
            return;
        }
        let Some(from) = cx.store.next_unchecked(cx.cluster) else {
            return;
        };
        if !cx.store.advance_file_check(cx.cluster, cx.outbox) {
            return self.pace.rest(now, POLL_INTERVAL);
        }
        let pause = match step(cx, &mut self.readahead, Some(from)) {
            Ok(step) if !step.is_mended => {
                scrub::restart_sub_range(&mut cx.store.replica);
                Duration::from_secs(1)
            }
            Ok(step) => {
                cx.store.unchecked_copies.note_checked(step.scrubbed.next);
                Duration::from_millis(1)
            }
            Err(pause) => pause,
        };
        self.pace.rest(now, pause);
    }
}

/// The result of [`step`].
struct Step {
    scrubbed: Scrubbed,
    /// Whether all damage that it has found is being repaired. A full or failing disk can prevent that.
    is_mended: bool,
}

/// Checks some records. Their partitions recover if they are damaged. The error says when to try again.
fn step(cx: &mut Context<'_>, readahead: &mut Readahead, at: Option<(PartitionId, u8)>) -> Result<Step, Duration> {
    let cluster = cx.cluster;
    let needed = |store: &Store, stage| match stage {
        Stage::Names => Vec::new(),
        Stage::Objects => scrub::fetch(&store.replica, at, SCRUB_BYTES),
    };
    if !readahead.is_done(cluster, cx.store, cx.outbox, needed) {
        return Err(LOOK_FOR_FETCHES);
    }
    let scrubbed = scrub::step(&cx.store.replica, at, SCRUB_BYTES).map_err(|error| {
        cx.store.on_unreadable(cx.outbox, "scrub", &error);
        Duration::from_secs(1)
    })?;
    cx.outbox.counters.scrubbed_bytes += scrubbed.bytes as u64;
    let mut is_mended = rewrite_endangered(cx);
    // A node may still have data of partitions that now belong to others. These cannot recover.
    for partition in scrubbed
        .damaged
        .iter()
        .filter(|partition| cluster.ring.holds(**partition))
    {
        let error = "the stored data does not match its fingerprints";
        cx.on_damaged_record(*partition, &error);
        is_mended &= cx.store.replica.is_recovering(*partition);
    }
    Ok(Step { scrubbed, is_mended })
}

/// Repairs the records that are damaged on the disk, but whole in the engine's cache. Returns whether the disk had room for that.
fn rewrite_endangered(cx: &mut Context<'_>) -> bool {
    let Ok(count) = scrub::rewrite_endangered(&mut cx.store.replica) else {
        return false;
    };
    if count > 0 {
        cx.outbox.counters.damaged += count as u64;
        let text = "A record is damaged on the disk. The cache still had it, so it is written again. If this repeats, replace the disk.";
        cx.outbox.warn_once("endangered", text.to_owned());
    }
    true
}

impl IndexCheck {
    pub(crate) fn starting(now: Instant) -> IndexCheck {
        IndexCheck {
            pace: Pace::starting(now),
            readahead: Readahead::default(),
        }
    }

    pub(crate) fn next_deadline(&self, store: &Store) -> Option<Instant> {
        self.pace
            .next_deadline(!index_check::is_done(&store.replica) && store.failed.is_none())
    }

    /// After records were lost, removes their keys from the index, a few at a time.
    pub(crate) fn check_some(&mut self, cx: &mut Context<'_>) {
        let now = cx.cluster.now();
        if !self.pace.is_due(now, cx.store.clients.is_busy(cx.cluster))
            || index_check::is_done(&cx.store.replica)
            || cx.store.failed.is_some()
        {
            return;
        }
        let needed = |store: &Store, stage| match stage {
            Stage::Names => index_check::fetch_names(&store.replica, CHECKED_KEYS),
            Stage::Objects => index_check::fetch_objects(&store.replica, CHECKED_KEYS),
        };
        if !self.readahead.is_done(cx.cluster, cx.store, cx.outbox, needed) {
            return self.pace.rest(now, LOOK_FOR_FETCHES);
        }
        let checked = index_check::step(&mut cx.store.replica, CHECKED_KEYS);
        let pause = match &checked {
            Ok(()) => Duration::from_millis(1),
            Err(_) => Duration::from_secs(1),
        };
        self.pace.rest(now, pause);
        if let Err(error) = checked {
            cx.store.on_unreadable(cx.outbox, "index", &error);
        }
    }
}
