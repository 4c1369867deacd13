//! The replica: a node's objects, clocks, log and hints, which change together in atomic batches.
//!
//! [`Replica`] itself reads and joins objects, and keeps their clocks true. Its other parts own their state, and borrow the [`Disk`] to store it.
//! Work that passes over many records, such as a [`scrub`] or a [`stream`], is a module of functions.

mod abandoned;
mod applying;
mod catch_up;
mod commit;
pub(crate) mod contents;
pub mod deleted;
pub mod discard;
pub mod expiry;
mod fetching;
mod groups;
pub mod index_check;
mod index_pages;
mod keys;
mod layout;
mod listing;
mod named;
mod reading;
mod recovering;
mod recovery;
pub mod sampling;
pub mod scrub;
mod shelf;
mod spares;
pub mod splitting;
pub mod stream;
pub mod supply;
mod voided;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use annulus_causality::{Actor, CausalContext, Dot, Object, Span};
use annulus_mutants::{Mutant, planted};
use annulus_ring::{Dividing, Layout, PartitionId, Partitions};
use bytes::Bytes;

use self::abandoned::Abandoned;
pub use self::applying::{Applied, Brings};
pub use self::catch_up::Supplied;
pub use self::groups::{GroupEntry, GroupState, StoredGroup};
use self::index_check::Unchecked;
pub use self::index_pages::IndexPage;
use self::keys::{InlineKey, position_of};
pub(crate) use self::keys::{SCOPE_OFFSET, address_of, object_key, parse_listed, parse_scope, placement_of};
pub use self::layout::LayoutError;
use self::recovering::Recovering;
pub use self::shelf::Shelf;
use self::spares::Spares;
use self::stream::Stream;
pub use self::voided::Sender;
use crate::clocks::Clocks;
use crate::digests::Digests;
use crate::disk::Disk;
use crate::engine::{Engine, EngineError, EngineSize, Space};
use crate::fingerprint::{self, Fingerprints, SUB_RANGES};
use crate::hints::{HintIndex, Hints, HintsMut};
use crate::index::{self, Liveness};
use crate::known_ranges::KnownRanges;
use crate::log::{Changes, Log};
use crate::record;

/// The greatest counter that a dot may have. Greater ones are rejected, so that a faulty peer cannot use up an actor's counters.
/// At a million writes a second, an actor reaches it after 146,000 years.
pub const MAX_COUNTER: u64 = 1 << 62;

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
/// After a failed commit the clocks contain dots that are not stored, so every call returns [`EngineError::Failed`]. Open the replica again
/// to continue.
///
/// ```
/// use annulus_causality::{Actor, CausalContext, ConflictPolicy, Timestamp, Version};
/// use annulus_ring::{Address, Bucket, Key, Partitions, Placement};
/// use annulus_storage::engine::memory::MemoryEngine;
/// use annulus_storage::{Engine, Replica};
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
/// replica.engine().syncer().sync()?;
/// assert_eq!(replica.read(&address)?.versions()[0].1.value, "meow");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Replica<E> {
    disk: Disk<E>,
    layout: Layout,
    is_layout_stored: bool,
    dividing: Option<Dividing>,
    clocks: Clocks,
    fingerprints: Fingerprints,
    known_ranges: KnownRanges,
    log: Log,
    hints: HintIndex,
    /// Progress of the partition streams to this replica. A restart begins them again, but keeps the data received.
    streams: BTreeMap<PartitionId, Stream>,
    recovering: Recovering,
    unchecked: Unchecked,
    abandoned: Abandoned,
    shelf: Shelf,
    spares: Spares,
    /// See [`Replica::note_real_removals`]. They are rare, and kept only in memory.
    real_removals: BTreeMap<Bytes, CausalContext>,
    /// Keys whose object and index record contradict each other, or whose index record is unreadable. Cleared when their
    /// partition is recovered.
    lost: RefCell<BTreeSet<Bytes>>,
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
        let mut disk = Disk::new(engine);
        let stored = disk.load(layout::LAYOUT, layout::decode)?;
        let is_layout_stored = stored.is_some();
        let layout = stored.unwrap_or_else(|| Layout::from(new_partitions));
        let mut replica = Replica {
            recovering: Recovering::load(&disk)?,
            unchecked: Unchecked::load(&disk)?,
            abandoned: Abandoned::load(&disk, &layout)?,
            known_ranges: KnownRanges::load(&mut disk)?,
            spares: Spares::load(&mut disk)?,
            disk,
            layout,
            is_layout_stored,
            dividing: None,
            clocks: Clocks::default(),
            fingerprints: Fingerprints::default(),
            log: Log::new(),
            hints: HintIndex::default(),
            streams: BTreeMap::new(),
            shelf: Shelf::default(),
            real_removals: BTreeMap::new(),
            lost: RefCell::default(),
            recent: RefCell::new(None),
            digests: Digests::default(),
        };
        match replica.load_clocks() {
            Err(EngineError::Damaged { .. }) => recovery::rebuild(&mut replica)?,
            loaded => loaded?,
        }
        replica.hints_mut().load()?;
        Ok(replica)
    }

    /// Sets the limit of hints for one owner, in bytes; see [`crate::DEFAULT_HINT_LIMIT_BYTES`]. Existing hints stay.
    pub fn set_hint_limit_bytes(&mut self, limit: u64) {
        self.hints.limit_bytes = limit;
    }

    /// Sets the limit of log records that are kept for change feeds; see [`crate::DEFAULT_HISTORY_BYTES`].
    pub fn set_history_limit_bytes(&mut self, limit: u64) {
        self.log.set_history_limit_bytes(limit);
    }

    /// The engine. It has only the committed changes.
    pub fn engine(&self) -> &E {
        self.disk.engine()
    }

    /// The records, with the staged changes.
    pub fn disk(&self) -> &Disk<E> {
        &self.disk
    }

    /// The same, to store the logs of groups.
    pub fn disk_mut(&mut self) -> &mut Disk<E> {
        &mut self.disk
    }

    /// The clocks of all partitions.
    pub fn clocks(&self) -> &Clocks {
        &self.clocks
    }

    /// The log.
    pub fn log(&self) -> &Log {
        &self.log
    }

    /// The same, to set its limits and to release entries.
    pub fn log_mut(&mut self) -> &mut Log {
        &mut self.log
    }

    /// The changes that the log names.
    pub fn changes(&self) -> Changes<'_, E> {
        let (log, disk, layout) = (&self.log, &self.disk, &self.layout);
        Changes { log, disk, layout }
    }

    /// The writes that this replica keeps for other owners.
    pub fn hints(&self) -> Hints<'_, E> {
        let (index, disk, layout) = (&self.hints, &self.disk, &self.layout);
        Hints { index, disk, layout }
    }

    /// The same, to add and forget them.
    pub fn hints_mut(&mut self) -> HintsMut<'_, E> {
        let (index, disk, layout) = (&mut self.hints, &mut self.disk, &self.layout);
        HintsMut { index, disk, layout }
    }

    /// The clocks of partitions that this replica has handed over.
    pub fn shelf_mut(&mut self) -> &mut Shelf {
        &mut self.shelf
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
            self.spares.stage(&mut self.disk, key, &after, &frame);
            self.stage_record(key.clone(), Some(frame));
            self.remember_digest(key, &after);
        }
        let range = (
            partition,
            fingerprint::sub_range_of(position_of(key), self.layout.partitions()),
        );
        self.fingerprints.change(range, key, prints.0, prints.1);
        match Liveness::of(&after) {
            Liveness::Deleted if changed => index::stage_deleted(&mut self.disk, key, self.log.next_deletion()),
            liveness => index::stage(&mut self.disk, key, Liveness::of(&before), liveness),
        }
        expiry::stage(&mut self.disk, key, first_expiry, &after);
        changed
    }

    /// Stages the record of an object; `None` deletes it. Forgets what was remembered of the object.
    fn stage_record(&mut self, key: Bytes, frame: Option<Bytes>) {
        *self.recent.get_mut() = None;
        self.shelf.on_changed(&self.layout, &key);
        // The key of a damaged record may be too short.
        if key.len() >= SCOPE_OFFSET {
            self.digests.forget(position_of(&key));
        }
        match frame {
            Some(frame) => self.disk.put(Space::Object, key, frame),
            None => {
                self.spares.remove(&mut self.disk, &key);
                self.disk.delete(Space::Object, key);
            }
        }
    }

    /// Allocates a dot for a new write. No dot is allocated twice, even if its write was never stored.
    pub fn next_dot(&mut self, partition: PartitionId, actor: Actor) -> Dot {
        debug_assert!(
            partition.is_one_of(self.layout.partitions()),
            "divided ones get no dots"
        );
        let whole = self
            .dividing
            .map_or(partition, |dividing| self.layout.whole_in(dividing.from, partition));
        self.clocks.next_dot(partition, actor, self.layout.parts_of(whole))
    }

    /// The dots that a partition has incorporated, including staged ones.
    pub fn clock(&self, partition: PartitionId) -> &CausalContext {
        self.clocks.get(partition)
    }

    /// The size of the replica's data. Asks the file system, so do not call it while serving requests.
    pub fn size(&self) -> ReplicaSize {
        ReplicaSize {
            engine: self.engine().size(),
            staged_bytes: self.staged_bytes(),
            hint_bytes: self.hints.bytes(),
            partitions: self.clocks.len(),
        }
    }

    /// The fingerprints of a partition's sub-ranges.
    pub fn fingerprints(&self, partition: PartitionId) -> [u64; SUB_RANGES] {
        self.fingerprints.get(partition)
    }

    /// The sum of a partition's fingerprints. It is usually equal for owners with equal clocks. It differs while writes are on
    /// their way, and if a write ran at two coordinators that replaced different versions.
    pub fn contents_hash(&self, partition: PartitionId) -> u64 {
        self.fingerprints(partition).into_iter().fold(0, u64::wrapping_add)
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
