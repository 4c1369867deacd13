//! The replica: a node's objects, clocks, log and hints, which change together in atomic batches.

mod abandoned;
mod applying;
mod catch_up;
mod changed_buckets;
mod changes;
mod commit;
mod contents;
mod deleted;
mod discard;
mod expiry;
mod fetching;
mod groups;
mod hinted;
mod index_check;
mod index_pages;
mod keys;
mod known_ranges;
mod layout;
mod listing;
mod named;
mod reading;
mod recovery;
mod sampling;
mod scrub;
mod shelf;
mod spares;
mod splitting;
mod supply;
mod volume;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use annulus_causality::{Actor, CausalContext, Dot, Object, Span, Timestamp};
use annulus_mutants::{Mutant, planted};
use annulus_ring::{Dividing, Layout, PartitionId, PartitionMap, Partitions};
use bytes::Bytes;

use self::abandoned::Abandoned;
pub use self::applying::{Applied, Brings};
use self::catch_up::Stream;
pub use self::catch_up::{StreamRequest, Streamed, StreamedPart, Supplied, Supply};
pub use self::changes::{LogPosition, LoggedChange, LoggedChanges};
pub use self::expiry::Expiring;
pub use self::groups::{GroupEntry, GroupState, StoredGroup};
use self::index_check::Unchecked;
pub use self::index_pages::IndexPage;
use self::keys::{InlineKey, object_key, parse_scope, position_of};
pub(crate) use self::keys::{SCOPE_OFFSET, parse_listed, placement_of};
pub use self::layout::LayoutError;
use self::recovery::RecoveringPartitions;
pub use self::sampling::Sample;
pub use self::scrub::Scrubbed;
use self::spares::Spares;
pub use self::volume::Volume;
use crate::batch_times::BatchTimes;
use crate::clocks::Clocks;
use crate::digests::Digests;
use crate::engine::{Engine, EngineError, EngineSize, Space, Stored, Syncer};
use crate::fingerprint::{self, Fingerprints};
use crate::hints::Hints;
use crate::history::History;
use crate::index::{self, Liveness};
use crate::known_ranges::KnownRanges;
use crate::log::{self, LogBatch, LogWriter};
use crate::log_index::LogIndex;
use crate::record;
use crate::staged::Staged;

/// The greatest counter that a dot may have. Greater ones are rejected, so that a faulty peer cannot use up an actor's counters.
/// At a million writes a second, an actor reaches it after 146,000 years.
pub const MAX_COUNTER: u64 = 1 << 62;

/// Default limit of log entries kept for owners that are missing them. An entry takes about 60 bytes on disk and 90 in
/// memory. Above the limit the oldest entries are dropped, and owners that need them receive whole partitions.
pub const DEFAULT_LOG_LIMIT: usize = 1_000_000;

const CLOCKS: &[u8] = b"clocks";

/// Why data was not applied. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    /// A dot's counter is above [`MAX_COUNTER`].
    #[error(
        "the dot {dot} is above the greatest valid counter, {MAX_COUNTER}; nothing was applied, and its sender is faulty"
    )]
    ImplausibleDot {
        /// The dot.
        dot: Dot,
    },
    /// An object does not belong to the partition it was sent for. The whole message is rejected: the sender's clock covers this
    /// object, so taking only the others would lose it.
    #[error(
        "an object was sent as part of partition {partition}, but belongs to another one; nothing was \
         applied, and the sender assigns keys to partitions differently"
    )]
    Misplaced {
        /// The partition it was sent for.
        partition: PartitionId,
    },
    /// The engine failed.
    #[error(transparent)]
    Engine(#[from] EngineError),
}

/// The dots that arrived for a key, and its object before and after.
#[derive(Clone, Copy, Debug)]
struct Brought<'a> {
    key: &'a Bytes,
    dots: &'a CausalContext,
    before: &'a Object,
    after: &'a Object,
    source: Source<'a>,
}

/// What is known about the dots that arrive for a key.
#[derive(Clone, Copy, Debug)]
enum Source<'a> {
    /// They may belong to any number of writes.
    Unknown,
    /// These belong to one write, and the others to versions that come with it.
    Write(&'a CausalContext),
    /// A node removes expired versions.
    Expiry,
    /// These merge the key from a linked cluster, and the others belong to versions that come with it.
    Merge {
        dots: &'a CausalContext,
        /// Whether feeds need no event if that changes nothing.
        may_be_quiet: bool,
    },
}

/// The size of a replica's data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicaSize {
    /// The engine's size.
    pub engine: EngineSize,
    /// Size of the staged changes, in bytes.
    pub staged_bytes: usize,
    /// Size of the hints, including their memory overhead.
    pub hint_bytes: u64,
    /// Number of partitions with data.
    pub partitions: usize,
}

/// A node's durable state. See the module.
///
/// Changes are staged until [`Replica::commit`] writes them as one batch. Reads see staged changes.
///
/// After a failed commit the clocks contain dots that are not stored, so every call returns [`EngineError::Failed`]. If
/// [`EngineError::usable`] is true, call [`Replica::reload`] to continue. Otherwise reopen the engine and the replica.
///
/// ```
/// use annulus_causality::{Actor, CausalContext, ConflictPolicy, Timestamp, Version};
/// use annulus_ring::{Address, Bucket, Key, Partitions, Placement};
/// use annulus_storage::engine::memory::MemoryEngine;
/// use annulus_storage::Replica;
///
/// let partitions = Partitions::default();
/// let mut replica = Replica::open(MemoryEngine::new(), partitions)?;
/// let (bucket, key) = (Bucket::parse("photos")?, Key::parse("cat.jpg")?);
/// let address = Address::new(bucket, key, Placement::anywhere(3), partitions);
///
/// let dot = replica.next_dot(address.partition, Actor { node: 1, incarnation: 1 });
/// let version = Version::new("meow".into(), None, Vec::new(), Timestamp::default(), None);
/// let delta = replica.read(&address)?.write(dot, Some(version), None, ConflictPolicy::Siblings);
/// replica.apply(&address, delta, &CausalContext::from_iter([dot]))?;
/// assert_eq!(replica.commit()?, Some(1));
/// replica.syncer().sync()?;
/// assert_eq!(replica.read(&address)?.versions()[0].1.value, "meow");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Replica<E> {
    engine: E,
    layout: Layout,
    dividing: Option<Dividing>,
    clocks: Clocks,
    hints: Hints,
    staged: Staged,
    log: LogWriter,
    log_index: LogIndex,
    log_limit: usize,
    batch_times: BatchTimes,
    /// `None` until [`Replica::watch_buckets`].
    changed_buckets: Option<changed_buckets::ChangedBuckets>,
    history: History,
    /// See [`Replica::set_time`].
    wall_ms: u64,
    fingerprints: Fingerprints,
    known_ranges: KnownRanges,
    /// Progress of the partition streams to this replica. A restart begins them again, but keeps the data received.
    streams: BTreeMap<PartitionId, Stream>,
    recovering: RecoveringPartitions,
    /// Whether `recovering` differs from what is stored or staged.
    has_recovering_changed: bool,
    unchecked: Unchecked,
    abandoned: Abandoned,
    shelf: PartitionMap<shelf::Shelved>,
    spares: Spares,
    next_batch: u64,
    /// See [`Replica::set_last_stamp`].
    last_stamp: Option<Timestamp>,
    layout_known: bool,
    /// The next commit writes a checkpoint, even if none is due.
    checkpoint_wanted: bool,
    /// Whether the next batch may take longer than usual.
    is_idle: bool,
    failed: Option<EngineError>,
    /// Keys whose object and index record contradict each other, or whose index record is unreadable. Cleared when their
    /// partition is recovered.
    lost: RefCell<BTreeSet<Bytes>>,
    /// Keys of damaged hints, until they are dropped.
    damaged_hints: RefCell<BTreeSet<Bytes>>,
    /// What [`Replica::read_to_write`] has read last, as it is stored.
    recent: RefCell<Option<(InlineKey, Object)>>,
    /// Every change of an object must go through [`Replica::stage_record`], which forgets its digest.
    digests: Digests,
}

impl<E: Engine> Replica<E> {
    /// Opens the replica that the engine holds. Clocks are restored from their checkpoint and the log since then.
    ///
    /// `new_partitions` applies only to an empty engine. Existing data keeps its number of partitions.
    ///
    /// # Errors
    /// If the engine fails. Damaged clocks or a damaged log are no error: they are rebuilt from the objects, and all partitions
    /// are marked as recovering.
    pub fn open(engine: E, new_partitions: Partitions) -> Result<Replica<E>, EngineError> {
        let mut replica = Replica {
            engine,
            layout: Layout::from(new_partitions),
            dividing: None,
            clocks: Clocks::default(),
            hints: Hints::default(),
            staged: Staged::default(),
            log: LogWriter::default(),
            log_index: LogIndex::default(),
            log_limit: DEFAULT_LOG_LIMIT,
            batch_times: BatchTimes::default(),
            changed_buckets: None,
            history: History::default(),
            wall_ms: 0,
            fingerprints: Fingerprints::default(),
            known_ranges: KnownRanges::default(),
            streams: BTreeMap::new(),
            recovering: RecoveringPartitions::default(),
            has_recovering_changed: false,
            unchecked: Unchecked::default(),
            abandoned: Abandoned::default(),
            shelf: PartitionMap::default(),
            spares: Spares::default(),
            next_batch: 1,
            last_stamp: None,
            layout_known: false,
            checkpoint_wanted: false,
            is_idle: false,
            failed: None,
            lost: RefCell::default(),
            damaged_hints: RefCell::default(),
            recent: RefCell::new(None),
            digests: Digests::default(),
        };
        replica.reload()?;
        Ok(replica)
    }

    /// Sets the limit of hints for one owner, in bytes; see [`crate::DEFAULT_HINT_LIMIT_BYTES`]. Existing hints stay.
    pub fn set_hint_limit_bytes(&mut self, limit: u64) {
        self.hints.limit_bytes = limit;
    }

    /// Discards staged changes and loads the stored state again. Call it after a failed commit if the engine is still usable.
    /// Dots and batch numbers are not reused.
    pub fn reload(&mut self) -> Result<(), EngineError> {
        self.staged.clear();
        self.has_recovering_changed = false;
        self.recent.take();
        self.digests = Digests::default();
        self.log = LogWriter::default();
        self.streams.clear();
        self.clear_shelf();
        let loaded = self
            .load_layout()
            .and_then(|()| self.load_recovering())
            .and_then(|()| self.load_unchecked())
            .and_then(|()| self.load_abandoned())
            .and_then(|()| self.load_known_ranges())
            .and_then(|()| self.load_spares())
            .and_then(|()| self.load_history())
            .and_then(|()| self.load_hints());
        self.failed = loaded.clone().err();
        loaded
    }

    /// Loads clocks, fingerprints and log. If they are damaged, rebuilds them from the objects.
    fn load_history(&mut self) -> Result<(), EngineError> {
        match self.load_clocks().and_then(|()| self.check_layout_of_clocks()) {
            Err(EngineError::Damaged { .. }) => self.rebuild(),
            loaded => loaded,
        }
    }

    fn load_clocks(&mut self) -> Result<(), EngineError> {
        self.log_index.reset();
        self.changed_buckets = None;
        self.fingerprints.reset();
        let (checkpoint, mut last_stamp) = match self.staged.read(&self.engine, Space::Meta, CLOCKS)? {
            Some(payload) => {
                let (clocks, fingerprints) = (&mut self.clocks, &mut self.fingerprints);
                record::decode(Space::Meta, CLOCKS, payload, |reader| {
                    let number = clocks.restore(reader)?;
                    fingerprints.restore(reader)?;
                    Ok((number, log::decode_last_stamp(reader)?))
                })?
            }
            None => {
                self.clocks.reset();
                (0, None)
            }
        };
        let first = self.load_history_start(checkpoint)?;
        let (clocks, fingerprints, log_index) = (&mut self.clocks, &mut self.fingerprints, &mut self.log_index);
        let (history, layout, mut last) = (&mut self.history, &self.layout, checkpoint);
        let batch_times = &mut self.batch_times;
        *batch_times = BatchTimes::default();
        log::read_since(&self.engine, first.saturating_sub(1), &mut |batch| {
            for (at, entry) in batch.entries.iter().enumerate() {
                let is_further = at > 0 && batch.entries[at - 1].scope == entry.scope;
                for partition in layout.parts_of(entry.partition) {
                    // A partition without a clock was forgotten. No owner would release its entries.
                    if batch.number > checkpoint || !clocks.get(partition).is_empty() {
                        log_index.insert(partition, entry, batch.number, is_further);
                    }
                }
            }
            log_index.close_batch(batch.number);
            if let Some(stamp) = batch.last_stamp {
                batch_times.note(batch.number, stamp.millis);
            }
            let gaps = batch.unnamed.iter();
            gaps.flat_map(|whole| layout.parts_of(*whole))
                .for_each(|partition| history.add_gap(partition, batch.number));
            if batch.number > checkpoint {
                clocks.replay(&batch, layout);
                fingerprints.replay(&batch.fingerprint_changes);
                last = batch.number;
                last_stamp = batch.last_stamp.or(last_stamp);
            }
            ControlFlow::Continue(())
        })?;
        self.next_batch = self.next_batch.max(last + 1);
        self.fill_gap(last);
        self.last_stamp = last_stamp;
        Ok(())
    }

    fn check(&self) -> Result<(), EngineError> {
        match &self.failed {
            None => Ok(()),
            Some(error) => Err(EngineError::Failed {
                detail: error.to_string(),
            }),
        }
    }

    /// Adds the dots of each key to the clock and the log. Returns whether any was new.
    ///
    /// While the parts of a divided partition share a clock, the dots are added to all of them.
    fn incorporate<'a>(&mut self, partition: PartitionId, brought: impl IntoIterator<Item = Brought<'a>>) -> bool {
        let sharing = self.dividing.filter(|dividing| dividing.shares_clocks);
        let whole = sharing.map_or(partition, |dividing| self.layout.whole_in(dividing.from, partition));
        self.log_dots(partition, whole, brought)
    }

    /// Stages the new state of an object. Returns whether it changed.
    fn stage_object(&mut self, partition: PartitionId, key: &Bytes, before: Object, joined: Object) -> bool {
        // Strip only what the clock covers, not what known ranges cover. Otherwise the record of a delete could disappear, and a
        // peer that streams from this replica would not learn of it.
        let clock = self.clocks.get(partition);
        let stripped = (joined.strip(clock), before.context().difference(clock));
        self.stage_stripped(partition, key, before, stripped)
    }

    /// [`Replica::stage_object`] for an object that is stripped already. `unchanged` is what the current clock leaves of the context of
    /// `before`.
    fn stage_stripped(
        &mut self,
        partition: PartitionId,
        key: &Bytes,
        before: Object,
        (after, unchanged): (Object, CausalContext),
    ) -> bool {
        let first_expiry = before.first_expiry();
        let scope = &key[SCOPE_OFFSET..];
        let prints = (fingerprint::of(scope, &before), fingerprint::of(scope, &after));
        // The clock may cover more of the context by now, and that alone is no change.
        let was_record = !before.is_absent();
        let changed =
            !before.dots().eq(after.dots()) || unchanged != *after.context() || before.replaced() != after.replaced();
        if after.is_absent() || (planted(Mutant::DeleteDroppedEarly) && after.versions().is_empty()) {
            if was_record {
                self.stage_record(key.clone(), None);
            }
        } else if changed {
            let sizes = after.versions().iter().map(|(_, version)| version.value.len() + 64);
            let frame = record::seal_sized(Space::Object, key, 64 + sizes.sum::<usize>(), |out| after.encode(out));
            self.stage_spare(key, &after, &frame);
            self.stage_record(key.clone(), Some(frame));
            if !planted(Mutant::DigestOutlivesWrite) {
                self.remember_digest(key, &after);
            }
        }
        let range = (
            partition,
            fingerprint::sub_range_of(position_of(key), self.layout.partitions()),
        );
        self.fingerprints.change(range, key, prints.0, prints.1);
        match Liveness::of(&after) {
            Liveness::Deleted if changed => self.stage_deleted(key),
            liveness => index::stage(&mut self.staged, key, Liveness::of(&before), liveness),
        }
        expiry::stage(&mut self.staged, key, first_expiry, &after);
        changed
    }

    /// Stages the record of an object; `None` deletes it. Forgets what was remembered of the object.
    fn stage_record(&mut self, key: Bytes, frame: Option<Bytes>) {
        *self.recent.get_mut() = None;
        self.drop_from_shelf(&key);
        // The key of a damaged record may be too short.
        if key.len() >= SCOPE_OFFSET && !planted(Mutant::DigestOutlivesWrite) {
            self.digests.forget(position_of(&key));
        }
        match frame {
            Some(frame) => self.staged.put(Space::Object, key, frame),
            None => {
                self.drop_spare(&key);
                self.staged.delete(Space::Object, key);
            }
        }
    }

    /// Allocates a dot for a new write. No dot is allocated twice, even if its write was never stored.
    pub fn next_dot(&mut self, partition: PartitionId, actor: Actor) -> Dot {
        let whole = self
            .dividing
            .map_or(partition, |dividing| self.layout.whole_in(dividing.from, partition));
        self.clocks.next_dot(partition, actor, self.layout.parts_of(whole))
    }

    /// The counter of this actor's last dot, stored or allocated; 0 if there is none.
    pub fn last_counter(&self, partition: PartitionId, actor: Actor) -> u64 {
        self.clocks.last_counter(partition, actor)
    }

    /// The dots that a partition has incorporated, including staged ones.
    pub fn clock(&self, partition: PartitionId) -> &CausalContext {
        self.clocks.get(partition)
    }

    /// Visits the committed batches after `batch` in order, until `visit` breaks.
    pub fn log_since(&self, batch: u64, visit: &mut dyn FnMut(LogBatch) -> ControlFlow<()>) -> Result<(), EngineError> {
        log::read_since(&self.engine, batch, visit)
    }

    /// Sets the latest timestamp that the node's clock has issued or observed. It is stored with the next batch, but does not
    /// cause one.
    pub fn set_last_stamp(&mut self, stamp: Option<Timestamp>) {
        self.last_stamp = stamp;
    }

    /// The timestamp last set with [`Replica::set_last_stamp`]. After a restart, the stored one.
    pub fn last_stamp(&self) -> Option<Timestamp> {
        self.last_stamp
    }

    /// Whether the next batch adds dots, and not only metadata.
    pub fn has_writes(&self) -> bool {
        self.log.additions() > 0
    }

    /// The number of the last committed batch; 0 if there is none.
    pub fn last_batch(&self) -> u64 {
        self.next_batch - 1
    }

    /// Checks that the disk has room for another batch, before a request is accepted.
    pub fn room(&self) -> Result<(), EngineError> {
        self.check()?;
        self.engine.room()
    }

    /// See [`Engine::is_behind`].
    pub fn is_engine_behind(&self) -> bool {
        self.engine.is_behind()
    }

    /// A handle that makes committed batches durable. It may be used on another thread.
    pub fn syncer(&self) -> Box<dyn Syncer> {
        self.engine.syncer()
    }

    /// Approximate size of the next batch, in bytes.
    pub fn staged_bytes(&self) -> usize {
        let others = [
            self.checkpoint_wanted,
            self.has_recovering_changed,
            self.unchecked.has_changed,
            self.abandoned.has_changed,
        ];
        self.staged.bytes() + self.log.bytes() + others.into_iter().map(usize::from).sum::<usize>()
    }

    /// See [`Engine::stored`].
    pub fn stored_size(&self) -> Stored {
        self.engine.stored()
    }

    /// The size of the replica's data. Asks the file system, so do not call it while serving requests.
    pub fn size(&self) -> ReplicaSize {
        ReplicaSize {
            engine: self.engine.size(),
            staged_bytes: self.staged_bytes(),
            hint_bytes: self.hints.bytes(),
            partitions: self.clocks.len(),
        }
    }
}

fn check_plausible(dots: &CausalContext) -> Result<(), ApplyError> {
    check_spans(dots.spans())
}

/// [`check_plausible`] for clocks, which may contain closed actors.
fn check_clock(clock: &CausalContext) -> Result<(), ApplyError> {
    check_spans(clock.spans().filter(|span| !span.is_closed()))
}

fn check_spans(spans: impl Iterator<Item = Span>) -> Result<(), ApplyError> {
    let mut greatest = spans.map(|span| *span.dots().end());
    match greatest.find(|dot| dot.counter > MAX_COUNTER) {
        None => Ok(()),
        Some(dot) => Err(ApplyError::ImplausibleDot { dot }),
    }
}
