//! Hints are writes that a fallback keeps for an unreachable owner. They are durable, limited in size per owner, and deleted only
//! once an owner or a later hint has the write.
//!
//! Owners keep no hints: other owners catch up from their log. A hint holds the write's delta. Its record's key is the owner's ID
//! and a sequence number, both big-endian. The bucket's policy is not stored, because neither joins nor stored data depend on it.

mod stored;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use annulus_causality::{Actor, CausalContext, DecodeError, Object, Reader, put_bytes, put_u8, put_varint};
use annulus_ring::{Address, Bucket, Key, Layout, NodeId, PartitionId};
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub use self::stored::{Hints, HintsMut};
use crate::clocks::clock_hash;
use crate::engine::EngineError;
use crate::index::Liveness;
use crate::record;
use crate::replica::Sender;

/// Default limit of hints for one owner: 256 MiB.
pub const DEFAULT_HINT_LIMIT_BYTES: u64 = 256 << 20;

/// Memory used per hint in addition to its record. Counts towards the limit.
const HINT_OVERHEAD_BYTES: u64 = 160;

/// Limit of the writes that are folded into one hint. The owner logs them in one step.
const MAX_FOLDED_WRITES: u64 = 256;

/// How many of a key's last hints are searched for one to fold.
const MAX_LOOKED_BACK: usize = 1024;

/// Limit of overdue hints returned by one call.
const OVERDUE_AT_ONCE: usize = 4096;

/// The join of a key's hints is kept in memory if it has at least this many.
const MANY_HINTS: usize = 16;

/// Limit of the keys whose joins are kept.
const MAX_JOINS: usize = 256;

/// A hint to be delivered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hint {
    /// Its sequence number, which increases.
    pub sequence: u64,
    /// The key that was written.
    pub address: Address,
    /// The dots of its writes, which the owner adds to its clock.
    pub dots: CausalContext,
    /// The filled delta, which the owner joins.
    pub object: Object,
    /// The deadline in milliseconds since the Unix epoch. After it, the hint may be delivered to any other owner.
    pub expires_wall_ms: u64,
    /// [`Sender::Outdated`] if it was [marked](HintsMut::mark_outdated).
    pub sender: Sender,
}

/// A hint whose deadline has passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OverdueHint {
    /// The owner it was kept for.
    pub owner: NodeId,
    /// Its sequence number.
    pub sequence: u64,
    /// The partition whose owners should receive it.
    pub partition: PartitionId,
}

/// The number and size of one owner's hints.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HintCount {
    /// Number of hints.
    pub hints: u64,
    /// Their size in bytes, including the memory overhead.
    pub bytes: u64,
}

/// Why a hint was not stored.
#[derive(Debug, thiserror::Error)]
pub enum HintError {
    /// The owner's hints have reached their limit. The owner will get the write from another owner.
    #[error(
        "the hints for node {owner} have reached their limit ({bytes} of {limit_bytes} bytes); this one was not stored"
    )]
    Full {
        /// The owner.
        owner: NodeId,
        /// The size of its hints.
        bytes: u64,
        /// The limit.
        limit_bytes: u64,
    },
    /// The engine failed.
    #[error(transparent)]
    Engine(#[from] EngineError),
}

#[derive(Debug)]
pub(crate) struct StoredHint {
    pub(crate) address: Address,
    pub(crate) dots: CausalContext,
    pub(crate) delta: Object,
    pub(crate) expires_wall_ms: u64,
}

impl StoredHint {
    /// The actor of its writes, if it also carries versions of other writes, as a removal from a set does. Such hints are folded into one,
    /// because each would repeat these versions. Hints of different actors are not folded: if one actor were closed, the owner could not
    /// skip just its writes.
    pub(crate) fn folds_by(&self) -> Option<Actor> {
        let (actor, _) = self.dots.open_ranges().next()?;
        let carries_others = self.delta.dots().any(|dot| !self.dots.contains(dot));
        (carries_others && self.dots.of(actor) == self.dots).then_some(actor)
    }

    /// One hint with the writes of both, and the earlier deadline.
    pub(crate) fn folded_with(mut self, earlier: StoredHint) -> StoredHint {
        debug_assert!(self.folds_by().is_some(), "a plain write keeps its own hint");
        self.dots.union(&earlier.dots);
        self.delta = earlier.delta.join(self.delta);
        self.expires_wall_ms = self.expires_wall_ms.min(earlier.expires_wall_ms);
        self
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_u8(out, self.address.partition.placement.number());
        put_bytes(out, self.address.bucket.as_str().as_bytes());
        put_bytes(out, self.address.key.as_bytes());
        put_varint(out, self.expires_wall_ms);
        self.dots.encode(out);
        self.delta.encode(out);
    }

    pub(crate) fn decode(reader: &mut Reader, layout: &Layout) -> Result<StoredHint, DecodeError> {
        let placement = record::read_placement(reader)?;
        let bucket = Bucket::parse(&reader.string("bucket")?).map_err(|_| reader.malformed("bucket"))?;
        let key = Key::parse(reader.bytes("key")?).map_err(|_| reader.malformed("key"))?;
        let expires_wall_ms = reader.varint("deadline")?;
        let dots = CausalContext::decode(reader)?;
        let delta = Object::decode(reader)?;
        Ok(StoredHint {
            address: layout.address(bucket, key, placement),
            dots,
            delta,
            expires_wall_ms,
        })
    }
}

/// How long a key with these hints is listed.
fn longest<'a>(hints: impl Iterator<Item = &'a Liveness>) -> Liveness {
    hints.copied().max().unwrap_or(Liveness::Absent)
}

pub(crate) fn key(owner: NodeId, sequence: u64) -> Bytes {
    let mut key = Vec::with_capacity(16);
    key.extend_from_slice(&owner.0.to_be_bytes());
    key.extend_from_slice(&sequence.to_be_bytes());
    key.into()
}

/// Parses a record's key. `None` if it is invalid.
pub(crate) fn parse_key(key: &[u8]) -> Option<(NodeId, u64)> {
    let (owner, sequence) = key.split_first_chunk::<8>()?;
    let sequence = u64::from_be_bytes(sequence.try_into().ok()?);
    Some((NodeId(u64::from_be_bytes(*owner)), sequence))
}

/// What is kept in memory for each hint.
#[derive(Debug)]
struct Entry {
    bytes: u64,
    expires_wall_ms: u64,
    /// See [`Address::scope`].
    scope: Bytes,
    /// See [`hash_of_write`].
    write: u64,
    /// See [`StoredHint::folds_by`]. `None` too if the hint has too many writes, or was offered.
    folds_by: Option<Actor>,
}

/// Stands for the key and the dots of a hint. Different writes may have the same hash.
fn hash_of_write(scope: &[u8], dots: &CausalContext) -> u64 {
    xxh3_64_with_seed(scope, clock_hash(dots))
}

/// All hints, without their contents.
#[derive(Debug)]
pub(crate) struct HintIndex {
    owners: BTreeMap<NodeId, (HintCount, BTreeMap<u64, Entry>)>,
    deadlines: BTreeSet<(u64, NodeId, u64)>,
    by_scope: BTreeMap<Bytes, BTreeMap<(NodeId, u64), Liveness>>,
    /// The owner, the [`hash_of_write`] and the sequence number of each hint.
    by_write: BTreeSet<(NodeId, u64, u64)>,
    /// The join of all hints of some keys that have [`MANY_HINTS`]. Otherwise each request for a busy key would read them all.
    joins: RefCell<BTreeMap<Bytes, Object>>,
    /// Keys of damaged hints, until they are dropped.
    damaged: RefCell<BTreeSet<Bytes>>,
    next_sequence: u64,
    /// Hints with smaller numbers are *inherited*: they were on the disk when the replica was opened. They keep their numbers, so that they can be
    /// marked as outdated later.
    inherited_below: u64,
    /// Hints with smaller numbers are outdated.
    outdated_below: u64,
    pub(crate) limit_bytes: u64,
}

impl Default for HintIndex {
    fn default() -> HintIndex {
        HintIndex {
            owners: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            by_scope: BTreeMap::new(),
            by_write: BTreeSet::new(),
            joins: RefCell::default(),
            damaged: RefCell::default(),
            next_sequence: 1,
            inherited_below: 0,
            outdated_below: 0,
            limit_bytes: DEFAULT_HINT_LIMIT_BYTES,
        }
    }
}

impl HintIndex {
    /// The next sequence number. None is used twice while the replica is open.
    fn next_sequence(&self) -> u64 {
        self.next_sequence
    }

    /// Call this when the replica is opened.
    fn mark_inherited(&mut self) {
        self.inherited_below = self.next_sequence;
    }

    fn is_inherited(&self, sequence: u64) -> bool {
        sequence < self.inherited_below
    }

    /// The limit for [`HintIndex::mark_outdated`] that covers all inherited hints. `None` if it would mark no further hint.
    fn end_of_inherited(&self) -> Option<u64> {
        let sequences = self.outdated_below..self.inherited_below;
        let mut owners = self.owners.values();
        let has_any =
            !sequences.is_empty() && owners.any(|(_, entries)| entries.range(sequences.clone()).next().is_some());
        has_any.then_some(self.inherited_below)
    }

    /// Marks the hints with smaller numbers than `below`.
    fn mark_outdated(&mut self, below: u64) {
        self.outdated_below = below;
        self.next_sequence = self.next_sequence.max(below);
        self.joins.get_mut().clear();
    }

    fn is_outdated(&self, sequence: u64) -> bool {
        sequence < self.outdated_below
    }

    /// Marks a sequence number as used by a damaged record.
    fn skip(&mut self, sequence: u64) {
        self.next_sequence = self.next_sequence.max(sequence.saturating_add(1));
    }

    fn entry(&self, owner: NodeId, sequence: u64) -> Option<&Entry> {
        self.owners.get(&owner)?.1.get(&sequence)
    }

    fn entry_mut(&mut self, owner: NodeId, sequence: u64) -> Option<&mut Entry> {
        self.owners.get_mut(&owner)?.1.get_mut(&sequence)
    }

    /// Checks that there is room for a record, once the hint that it `replaces` is gone.
    fn check_room(
        &self,
        owner: NodeId,
        record_bytes: usize,
        replaces: Option<u64>,
        limit_bytes: u64,
    ) -> Result<(), HintError> {
        let bytes = self.owners.get(&owner).map_or(0, |(count, _)| count.bytes);
        let replaced = replaces.and_then(|sequence| self.entry(owner, sequence));
        let freed = replaced.map_or(0, |entry| entry.bytes);
        if bytes - freed + record_bytes as u64 + HINT_OVERHEAD_BYTES > limit_bytes {
            return Err(HintError::Full {
                owner,
                bytes,
                limit_bytes,
            });
        }
        Ok(())
    }

    fn insert(&mut self, owner: NodeId, sequence: u64, hint: &StoredHint, record_bytes: usize) {
        let scope = Bytes::from(hint.address.scope());
        let of_scope = self.by_scope.entry(scope.clone()).or_default();
        let earlier = of_scope.insert((owner, sequence), Liveness::of(&hint.delta));
        debug_assert!(earlier.is_none(), "a number names one hint of its owner");
        if !self.is_outdated(sequence)
            && let Some(joined) = self.joins.get_mut().get_mut(&scope)
        {
            *joined = std::mem::take(joined).join(hint.delta.clone());
        }
        let write = hash_of_write(&scope, &hint.dots);
        self.by_write.insert((owner, write, sequence));
        let bytes = record_bytes as u64 + HINT_OVERHEAD_BYTES;
        let has_few_writes = hint.dots.count() < MAX_FOLDED_WRITES;
        let (count, entries) = self.owners.entry(owner).or_default();
        count.hints += 1;
        count.bytes += bytes;
        entries.insert(
            sequence,
            Entry {
                bytes,
                expires_wall_ms: hint.expires_wall_ms,
                scope,
                write,
                folds_by: hint.folds_by().filter(|_| has_few_writes),
            },
        );
        self.deadlines.insert((hint.expires_wall_ms, owner, sequence));
        self.next_sequence = self.next_sequence.max(sequence + 1);
    }

    /// Removes a hint. Returns whether there was one.
    fn remove(&mut self, owner: NodeId, sequence: u64) -> bool {
        let Some((count, entries)) = self.owners.get_mut(&owner) else {
            return false;
        };
        let Some(entry) = entries.remove(&sequence) else {
            return false;
        };
        count.hints -= 1;
        count.bytes -= entry.bytes;
        debug_assert_eq!(count.hints, entries.len() as u64, "each hint is counted once");
        debug_assert_eq!(count.bytes == 0, entries.is_empty(), "only hints use up the limit");
        if entries.is_empty() {
            self.owners.remove(&owner);
        }
        let had_deadline = self.deadlines.remove(&(entry.expires_wall_ms, owner, sequence));
        debug_assert!(had_deadline, "each hint becomes overdue at some time");
        self.by_write.remove(&(owner, entry.write, sequence));
        self.joins.get_mut().remove(&entry.scope);
        if let Some(hints) = self.by_scope.get_mut(&entry.scope) {
            hints.remove(&(owner, sequence));
            if hints.is_empty() {
                self.by_scope.remove(&entry.scope);
            }
        }
        true
    }

    /// The sequence number of an owner's hint that can be folded into `hint`.
    fn last_foldable(&self, owner: NodeId, hint: &StoredHint) -> Option<u64> {
        let actor = hint.folds_by()?;
        let of_scope = self.by_scope.get(hint.address.scope().as_slice())?;
        let of_owner = of_scope.range((owner, 0)..=(owner, u64::MAX)).rev();
        let mut sequences = of_owner.map(|((_, sequence), _)| *sequence).take(MAX_LOOKED_BACK);
        sequences.find(|sequence| {
            let entry = self.entry(owner, *sequence).filter(|_| !self.is_inherited(*sequence));
            entry.is_some_and(|entry| entry.folds_by == Some(actor))
        })
    }

    /// Removes a hint that is part of a later one. Keeps the cached join, because the later hint contains this one.
    fn remove_folded(&mut self, owner: NodeId, sequence: u64) {
        let joins = self.joins.take();
        let was_stored = self.remove(owner, sequence);
        debug_assert!(was_stored, "only a stored hint is folded");
        self.joins.replace(joins);
    }

    /// The sequence numbers of an owner's hints after `sequence`, in order.
    fn after(&self, owner: NodeId, sequence: u64) -> impl Iterator<Item = u64> + '_ {
        let entries = self.owners.get(&owner).map(|(_, entries)| entries);
        let range = (Bound::Excluded(sequence), Bound::Unbounded);
        entries
            .into_iter()
            .flat_map(move |entries| entries.range(range))
            .map(|(sequence, _)| *sequence)
    }

    fn of_scope(&self, scope: &[u8]) -> impl Iterator<Item = (NodeId, u64)> + '_ {
        self.by_scope.get(scope).into_iter().flat_map(BTreeMap::keys).copied()
    }

    /// The sequence numbers of an owner's hints that may have this key and these dots.
    fn of_write(&self, owner: NodeId, scope: &[u8], dots: &CausalContext) -> impl Iterator<Item = u64> + '_ {
        let write = hash_of_write(scope, dots);
        let hints = self.by_write.range((owner, write, 0)..=(owner, write, u64::MAX));
        hints.map(|(.., sequence)| *sequence)
    }

    /// The join of all hints for a key that are not outdated. `read` returns the delta of an owner's hint.
    fn joined(
        &self,
        scope: &[u8],
        read: impl Fn(NodeId, u64) -> Result<Object, EngineError>,
    ) -> Result<Object, EngineError> {
        if let Some(joined) = self.joins.borrow().get(scope) {
            return Ok(joined.clone());
        }
        let mut joined = Object::default();
        for (owner, sequence) in self
            .of_scope(scope)
            .filter(|(_, sequence)| !self.is_outdated(*sequence))
        {
            joined = joined.join(read(owner, sequence)?);
        }
        if self.by_scope.get(scope).is_some_and(|hints| hints.len() >= MANY_HINTS) {
            let mut joins = self.joins.borrow_mut();
            if joins.len() == MAX_JOINS {
                joins.clear();
            }
            joins.insert(Bytes::copy_from_slice(scope), joined.clone());
        }
        Ok(joined)
    }

    /// Keys with hints in `from <= scope < until`, in order, and their liveness.
    pub(crate) fn scopes<'a>(&'a self, from: &[u8], until: &[u8]) -> impl Iterator<Item = (&'a Bytes, Liveness)> {
        let range = (Bound::Included(from), Bound::Excluded(until.max(from)));
        let scopes = self.by_scope.range::<[u8], _>(range);
        scopes.map(|(scope, hints)| (scope, longest(hints.values())))
    }

    /// How long the hints for a key are listed.
    pub(crate) fn liveness(&self, scope: &[u8]) -> Liveness {
        let hints = self.by_scope.get(scope).into_iter();
        longest(hints.flat_map(BTreeMap::values))
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.owners.values().map(|(count, _)| count.bytes).sum()
    }
}
