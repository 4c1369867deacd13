//! The clocks of all partitions, stored as a checkpoint plus the log since then. Also allocates dots, and none of them twice.

use std::cell::Cell;

use annulus_causality::{Actor, CausalContext, DecodeError, Dot, Reader, put_varint};
use annulus_mutants::{Mutant, planted};
use annulus_ring::{Layout, PartitionId, PartitionMap};
use xxhash_rust::xxh3::xxh3_64;

use crate::log::LogBatch;
use crate::record::{put_partition, read_partition};

/// A checkpoint is due after this many log entries, or after sixteen times the number of clocks and fingerprints if that is more. So a
/// restart replays only a limited part of the log, and checkpoints cost little compared to the entries.
const CHECKPOINT_ENTRIES: u64 = 16 * 1024;

static EMPTY: CausalContext = CausalContext::new();

/// A number of writes, and the size of their buckets, keys and values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Volume {
    /// The number of writes.
    pub writes: u64,
    /// Their size in bytes.
    pub bytes: u64,
}

impl Volume {
    pub(crate) fn add(&mut self, more: Volume) {
        self.writes = self.writes.saturating_add(more.writes);
        self.bytes = self.bytes.saturating_add(more.bytes);
    }
}

/// The dots that each partition has incorporated, and those that this node has allocated.
#[derive(Debug, Default)]
pub struct Clocks {
    clocks: PartitionMap<Clock>,
    /// The last counter allocated in each partition, and its actor. Not stored, because the node has a new actor after each start.
    allocated: PartitionMap<(Actor, u64)>,
    entries_since_checkpoint: u64,
    /// The next commit writes a checkpoint, even if none is due.
    is_checkpoint_wanted: bool,
}

#[derive(Debug, Default)]
struct Clock {
    dots: CausalContext,
    /// The [`clock_hash`], if it was computed since the last change.
    hash: Cell<Option<u64>>,
    /// See [`Clocks::received`].
    received: Volume,
}

impl Clock {
    fn of(dots: CausalContext) -> Clock {
        Clock {
            dots,
            hash: Cell::new(None),
            received: Volume::default(),
        }
    }

    fn hash(&self) -> u64 {
        let hash = self.hash.get().unwrap_or_else(|| clock_hash(&self.dots));
        self.hash.set(Some(hash));
        hash
    }

    fn dots_mut(&mut self) -> &mut CausalContext {
        self.hash.set(None);
        &mut self.dots
    }
}

impl Clocks {
    pub(crate) fn get(&self, partition: PartitionId) -> &CausalContext {
        self.clocks.get(partition).map_or(&EMPTY, |clock| &clock.dots)
    }

    pub(crate) fn len(&self) -> usize {
        self.clocks.len()
    }

    pub(crate) fn add(&mut self, partition: PartitionId, dots: &CausalContext) {
        debug_assert!(!dots.is_empty(), "a partition with a clock counts as one with data");
        self.clocks.get_or_default(partition).dots_mut().union(dots);
    }

    /// Adds the dots of writes that have arrived.
    pub(crate) fn receive(&mut self, partition: PartitionId, dots: &CausalContext, volume: Volume) {
        let clock = self.clocks.get_or_default(partition);
        clock.dots_mut().union(dots);
        clock.received.add(volume);
    }

    /// What a partition has received since the replica was opened, or since the partition was halved.
    pub fn received(&self, partition: PartitionId) -> Volume {
        self.clocks
            .get(partition)
            .map(|clock| clock.received)
            .unwrap_or_default()
    }

    /// Replaces a partition's clock. The log cannot express that, so the next batch has a checkpoint.
    pub(crate) fn set(&mut self, partition: PartitionId, dots: CausalContext) {
        self.clocks.insert(partition, Clock::of(dots));
        self.want_checkpoint();
    }

    /// Removes a partition's clock, with a checkpoint in the next batch. Returns whether it had one. Allocated dots stay used.
    pub(crate) fn forget(&mut self, partition: PartitionId) -> bool {
        let had_one = self.clocks.remove(partition).is_some();
        self.is_checkpoint_wanted |= had_one;
        had_one
    }

    pub(crate) fn want_checkpoint(&mut self) {
        self.is_checkpoint_wanted = true;
    }

    pub(crate) fn is_checkpoint_wanted(&self) -> bool {
        self.is_checkpoint_wanted
    }

    /// The partitions with data.
    pub fn partitions(&self) -> impl Iterator<Item = PartitionId> + '_ {
        self.clocks.iter().map(|(partition, _)| partition)
    }

    /// The [`clock_hash`] of a partition's clock.
    pub fn hash(&self, partition: PartitionId) -> u64 {
        self.clocks.get(partition).map_or(0, Clock::hash)
    }

    /// Allocates a dot that was never used. It stays allocated even if its write is never stored. `sharing` are the partitions that take
    /// their dots from the same counter, including this one. None of them will get this dot again.
    pub(crate) fn next_dot(
        &mut self,
        partition: PartitionId,
        actor: Actor,
        sharing: impl Iterator<Item = PartitionId>,
    ) -> Dot {
        let counter = self
            .last_counter(partition, actor)
            .checked_add(1)
            .expect("an actor that is still writing is not closed");
        self.allocated.extend(sharing.map(|part| (part, (actor, counter))));
        debug_assert_eq!(self.last_counter(partition, actor), counter, "the dot stays used");
        Dot::new(actor, counter)
    }

    /// Gives each part of a divided partition the clock and the last counter of the whole one.
    pub(crate) fn divide(&mut self, layout: &Layout) {
        for (whole, clock) in self.clocks.take_all() {
            for part in layout.parts_of(whole) {
                self.clocks.insert(part, Clock::of(clock.dots.clone()));
            }
        }
        for (whole, last) in self.allocated.take_all() {
            let parts = layout.parts_of(whole).map(|part| (part, last));
            if !planted(Mutant::CountersLostInHalves) {
                self.allocated.extend(parts);
            }
        }
    }

    /// The counter of the actor's last dot, stored or allocated; 0 if there is none.
    pub fn last_counter(&self, partition: PartitionId, actor: Actor) -> u64 {
        let stored = self.get(partition).max_counter(actor);
        match self.allocated.get(partition) {
            Some((holder, counter)) if *holder == actor => stored.max(*counter),
            _ => stored,
        }
    }

    /// Counts a batch's log entries. Returns whether a checkpoint is due.
    pub(crate) fn count_entries(&mut self, entries: usize, records: usize) -> bool {
        self.entries_since_checkpoint += entries as u64;
        self.is_checkpoint_wanted || self.entries_since_checkpoint >= CHECKPOINT_ENTRIES.max(16 * records as u64)
    }

    pub(crate) fn entries_since_checkpoint(&self) -> u64 {
        self.entries_since_checkpoint
    }

    pub(crate) fn checkpoint(&mut self, number: u64, out: &mut Vec<u8>) {
        (self.entries_since_checkpoint, self.is_checkpoint_wanted) = (0, false);
        put_varint(out, number);
        put_varint(out, self.clocks.len() as u64);
        for (partition, clock) in self.clocks.iter() {
            put_partition(out, partition);
            clock.dots.encode(out);
        }
    }

    /// Reads the clocks of a checkpoint, and returns its batch number.
    pub(crate) fn restore(&mut self, reader: &mut Reader) -> Result<u64, DecodeError> {
        let number = reader.varint("checkpoint")?;
        for _ in 0..reader.count(3, "checkpoint")? {
            let partition = read_partition(reader)?;
            self.clocks.insert(partition, Clock::of(CausalContext::decode(reader)?));
        }
        Ok(number)
    }

    pub(crate) fn replay(&mut self, batch: &LogBatch, layout: &Layout) {
        self.entries_since_checkpoint += (batch.entries.len() + batch.joined.len()) as u64;
        for entry in &batch.entries {
            for partition in layout.parts_of(entry.partition) {
                let clock = self.clocks.get_or_default(partition).dots_mut();
                clock.insert_range(entry.actor, entry.counters.clone());
            }
        }
        for (partition, dots) in &batch.joined {
            self.clocks.get_or_default(*partition).dots_mut().union(dots);
        }
    }
}

/// The `xxh3_64` hash of a clock's encoding, or 0 for an empty clock. Equal clocks have equal hashes; different ones have the
/// same hash with a probability of 2⁻⁶⁴.
pub fn clock_hash(clock: &CausalContext) -> u64 {
    if clock.is_empty() {
        return 0;
    }
    let mut encoding = Vec::with_capacity(128);
    clock.encode(&mut encoding);
    xxh3_64(&encoding)
}
