//! Owners catch up with each other from the log if it names all missing writes. Otherwise the partition is streamed, except for
//! sub-ranges that are equal.
//!
//! The supplying replica keeps no state between requests: each request says what the asker has. If an answer is lost, the asker
//! asks again.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use annulus_causality::{CausalContext, Object};
use annulus_mutants::{Mutant, planted};
use annulus_ring::{Address, PartitionId, Placement};
use bytes::Bytes;

use super::keys::{address_of, first_key, placement_of};
use super::{
    ApplyError, Brought, Replica, SCOPE_OFFSET, Source, check_clock, check_plausible, object_key, position_of,
};
use crate::engine::{Engine, EngineError, Space};
use crate::fingerprint::{self, SUB_RANGES, first_position, sub_range_of, sub_ranges};
use crate::known_ranges::KnownRange;
use crate::log;
use crate::record;

/// Estimated size of an object without its values.
pub(super) const OBJECT_BYTES: usize = 64;

/// If records are in memory, skipping this many bytes costs as much as sending one.
const SKIPPED_PER_BYTE: usize = 8;

/// A skipped sub-range is read in parts of this size.
const SKIPPED_AT_ONCE: usize = 128 << 10;

/// An object sent to an owner that is missing some of its dots.
///
/// After partitions were divided, its key may lie in another part of the whole. Then the object is empty, and only the dots count.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Supplied {
    /// The key.
    pub address: Address,
    /// The missing dots of this key. Those of its live versions may be left out. Empty in a stream.
    pub dots: CausalContext,
    /// The current object, to be filled with the clock sent along with it.
    pub object: Object,
}

/// The answer to an owner that is missing dots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Supply {
    /// Objects of the missing dots, as many as fit.
    Objects {
        /// What the sender has incorporated, without the missing dots that come with later answers.
        clock: CausalContext,
        /// The objects.
        objects: Vec<Supplied>,
        /// Whether more are missing: the asker must ask again.
        more: bool,
    },
    /// The log no longer names all missing dots. The partition must be streamed.
    LogShort,
}

/// A piece of a partition stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Streamed {
    /// The sender's clock when it read the piece.
    pub clock: CausalContext,
    /// Where the piece begins. If this is after the requested start, the keys between are equal on both sides.
    pub from: Bytes,
    /// Where the next piece begins. `None` if this is the last one.
    pub until: Option<Bytes>,
    /// All objects in the piece.
    pub objects: Vec<Supplied>,
}

/// The result of applying a piece.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StreamedPart {
    /// The next piece begins here.
    Next(Bytes),
    /// The stream is complete.
    Done,
    /// The piece does not fit: it is an old one, or the sender's clock became smaller. Nothing was changed.
    Stale,
}

/// The progress of a partition stream to this replica.
#[derive(Debug)]
pub(super) struct Stream {
    /// The sender's clock when the stream began. Everything it covers has arrived when the stream ends.
    clock: CausalContext,
    /// The next piece begins here.
    cursor: Bytes,
    /// The sender must send the sub-range at the cursor. It has skipped it as equal, but the sub-range changed meanwhile.
    is_changed: bool,
}

/// What a replica needs of a partition that is streamed to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamRequest {
    /// Where the next piece begins. `None` if the stream has not begun.
    pub from: Option<Bytes>,
    /// The sender skips the sub-ranges that have the same fingerprints there.
    pub fingerprints: [u64; SUB_RANGES],
}

/// A received object: its dots, and the stored object before and after the join.
struct Joined {
    key: Bytes,
    dots: CausalContext,
    before: Object,
    after: Object,
}

/// Object records in key order, and where the scan stopped if it reached its limit.
pub(super) type Frames = (BTreeMap<Bytes, Bytes>, Option<Bytes>);

impl<E: Engine> Replica<E> {
    /// The partitions with data.
    pub fn partitions(&self) -> impl Iterator<Item = PartitionId> + '_ {
        self.clocks.partitions()
    }

    /// The [`crate::clock_hash`] of a partition's clock.
    pub fn clock_hash(&self, partition: PartitionId) -> u64 {
        self.clocks.hash(partition)
    }

    /// The sum of a partition's fingerprints. It is usually equal for owners with equal clocks. It differs while writes are on
    /// their way, and if a write ran at two coordinators that replaced different versions.
    pub fn contents_hash(&self, partition: PartitionId) -> u64 {
        self.fingerprints(partition).into_iter().fold(0, u64::wrapping_add)
    }

    /// The fingerprints of a partition's sub-ranges.
    pub fn fingerprints(&self, partition: PartitionId) -> [u64; SUB_RANGES] {
        self.fingerprints.get(partition)
    }

    /// Sets the limit of log entries; see [`super::DEFAULT_LOG_LIMIT`].
    pub fn set_log_limit(&mut self, entries: usize) {
        self.log_limit = entries;
    }

    /// Number of log entries that some owner may be missing.
    pub fn log_entries(&self) -> usize {
        self.log_index.len()
    }

    /// The partitions with log entries that some owner may be missing.
    pub fn logged_partitions(&self) -> impl Iterator<Item = PartitionId> + '_ {
        self.log_index.partitions()
    }

    /// Number of log entries of one partition that some owner may be missing.
    pub fn log_length(&self, partition: PartitionId) -> usize {
        self.log_index.length(partition)
    }

    /// About how many writes so many of a partition's recent dots, or log entries, are. Some writes have two.
    pub fn writes_among(&self, partition: PartitionId, dots: u64) -> u64 {
        self.log_index.writes_among(partition, dots)
    }

    /// Releases log entries for these dots, which every owner has incorporated.
    pub fn release_log(&mut self, partition: PartitionId, everywhere: &CausalContext) {
        self.log_index.release(partition, everywhere);
    }

    /// Lets the next commit delete unneeded log records, although no checkpoint is due. Call it while the node is idle.
    pub fn trim_log(&mut self) {
        self.checkpoint_wanted |=
            self.log_index.free_batches(self.history.trimmed_to()) > 1 || self.clocks.entries_since_checkpoint() > 0;
        self.is_idle = true;
    }

    /// Drops the oldest entries of a log that is above its limit.
    pub(super) fn bound_log(&mut self) -> Result<(), EngineError> {
        while self.log_index.len() > self.log_limit {
            let Some(oldest) = self.log_index.oldest_batch().filter(|batch| *batch < self.next_batch) else {
                return Ok(());
            };
            let Some(batch) = log::read_batch(&self.engine, oldest)? else {
                return Ok(());
            };
            for entry in batch.entries {
                let start = *entry.counters.start();
                for partition in self.layout.parts_of(entry.partition) {
                    self.log_index.forget_entry(partition, entry.actor, start, oldest);
                }
            }
        }
        Ok(())
    }

    /// Adds what the known ranges say to an object's context. The stored object may lack it.
    pub(super) fn with_known(&self, partition: PartitionId, key: &[u8], object: Object) -> Object {
        self.known_ranges.of(partition, key).fold(object, Object::fill)
    }

    /// Applies an answer to [`Replica::supply`], all of it in one batch.
    ///
    /// # Errors
    /// [`ApplyError::ImplausibleDot`] for invalid dots, [`ApplyError::Misplaced`] for objects of other partitions. Nothing was
    /// changed.
    pub fn apply_supply(
        &mut self,
        partition: PartitionId,
        clock: &CausalContext,
        objects: Vec<Supplied>,
    ) -> Result<(), ApplyError> {
        self.check()?;
        let is_here = |supplied: &Supplied| supplied.address.partition == partition;
        let (here, elsewhere): (Vec<Supplied>, Vec<Supplied>) = objects.into_iter().partition(is_here);
        let elsewhere = elsewhere
            .into_iter()
            .map(|supplied| self.dots_elsewhere(partition, supplied))
            .collect::<Result<Vec<_>, _>>()?;
        let joined = here
            .into_iter()
            .map(|supplied| self.join_supplied(partition, supplied, clock));
        let joined = joined.collect::<Result<Vec<_>, _>>()?;
        self.incorporate_all(partition, &joined);
        for Joined { key, before, after, .. } in joined {
            self.stage_object(partition, &key, before, after);
        }
        let nothing = Object::default();
        let elsewhere = elsewhere.iter().map(|(key, dots)| Brought {
            key,
            dots,
            before: &nothing,
            after: &nothing,
            source: Source::Unknown,
        });
        self.log_dots(partition, partition, elsewhere);
        Ok(())
    }

    /// The dots of a key in another part of the partition that was divided.
    fn dots_elsewhere(&self, partition: PartitionId, supplied: Supplied) -> Result<(Bytes, CausalContext), ApplyError> {
        let original = self.layout.partitions().original();
        let was_here =
            self.layout.whole_in(original, supplied.address.partition) == self.layout.whole_in(original, partition);
        if !was_here || !supplied.object.versions().is_empty() {
            return Err(ApplyError::Misplaced { partition });
        }
        check_plausible(&supplied.dots)?;
        Ok((object_key(&supplied.address), supplied.dots))
    }

    fn join_supplied(
        &self,
        partition: PartitionId,
        supplied: Supplied,
        clock: &CausalContext,
    ) -> Result<Joined, ApplyError> {
        let dots = brought(supplied.dots, &supplied.object)?;
        let key = object_key(&supplied.address);
        let (before, after) = self.joined(partition, &key, supplied.object.fill(clock))?;
        Ok(Joined {
            key,
            dots,
            before,
            after,
        })
    }

    /// Adds the dots of all objects to the clock before any object is stored, so that none has to keep a context that the clock
    /// covers.
    fn incorporate_all(&mut self, partition: PartitionId, joined: &[Joined]) {
        let brought = joined.iter().map(|joined| Brought {
            key: &joined.key,
            dots: &joined.dots,
            before: &joined.before,
            after: &joined.after,
            source: Source::Unknown,
        });
        self.incorporate(partition, brought);
    }

    /// Reads a piece of a partition, beginning at `from` or at the partition's start. Skips sub-ranges whose fingerprints in `theirs` equal
    /// this replica's.
    ///
    /// Subtracts the cost of skipping from `room`. If nothing is left, the piece is empty, and only moves the stream on. Otherwise objects fill
    /// the rest, and the caller subtracts their size.
    ///
    /// # Errors
    /// If a record in the piece is damaged or missing. This replica cannot supply the partition then.
    pub fn stream(
        &self,
        partition: PartitionId,
        from: Option<&Bytes>,
        theirs: &[u64; SUB_RANGES],
        room: &mut usize,
    ) -> Result<Streamed, EngineError> {
        self.check()?;
        let ours = self.fingerprints(partition);
        let starts: Vec<Bytes> = (0..sub_ranges(self.layout.partitions()))
            .map(|index| self.sub_range_start(partition, index))
            .collect();
        let end = self.partition_end(partition);
        let mut from = from.filter(|from| **from > starts[0]).unwrap_or(&starts[0]).clone();
        let is_equal = |index: usize| ours[index] == theirs[index];
        while let Ok(index) = starts.binary_search(&from)
            && is_equal(index)
            && let Some(cost) = self.cost_of_skipping(partition, index)?
        {
            from = starts.get(index + 1).unwrap_or(&end).clone();
            *room = room.saturating_sub(cost);
            if *room == 0 {
                return Ok(Streamed {
                    clock: self.clocks.get(partition).clone(),
                    until: (from < end).then(|| from.clone()),
                    from,
                    objects: Vec::new(),
                });
            }
        }
        // End the piece where the next equal sub-range begins. On a slow disk, a piece that begins inside a sub-range also ends
        // there, because only that sub-range was fetched.
        let stays = self.reads_wait() && starts.binary_search(&from).is_err();
        let next = starts
            .iter()
            .enumerate()
            .find(|(index, start)| **start > from && (stays || is_equal(*index)));
        let limit = next.map_or(&end, |(_, start)| start);
        let (frames, stopped) = self.frames(partition, &from, limit, *room)?;
        if stopped.is_some() {
            // Records of other placements may have used it up.
            *room = 0;
        }
        let until = stopped.unwrap_or_else(|| limit.clone());
        let mut objects = Vec::new();
        let mut sums = [0_u64; SUB_RANGES];
        for (key, frame) in frames {
            let object = read_object(&key, frame)?;
            let sum = &mut sums[usize::from(sub_range_of(position_of(&key), self.layout.partitions()))];
            *sum = sum.wrapping_add(fingerprint::of(&key[SCOPE_OFFSET..], &object));
            let address = address_of(&key, &self.layout)
                .ok_or_else(|| record::damaged(Space::Object, &key, "it names no key"))?;
            objects.push(Supplied {
                address,
                dots: CausalContext::new(),
                object: self.with_known(partition, &key, object),
            });
        }
        // Check for lost records, which the receiver would take for deletes. If a sub-range is sent in several pieces, the first
        // one checks all of it.
        let first = starts.partition_point(|start| *start < from);
        for index in (first..starts.len()).take_while(|index| starts[*index] < until) {
            let is_whole = *starts.get(index + 1).unwrap_or(&end) <= until;
            if !is_whole || sums[index] != ours[index] {
                self.check_sub_range(partition, index)?;
            }
        }
        Ok(Streamed {
            clock: self.clocks.get(partition).clone(),
            from,
            until: (until < end).then_some(until),
            objects,
        })
    }

    /// Reads an equal sub-range. Returns the cost in bytes of a page.
    ///
    /// `None` if it must be sent, because an object has replaced a version that the partition's clock does not cover yet, or one of a linked
    /// cluster. Fingerprints do not show that, and the receiver would accept the replaced version when it arrives later.
    fn cost_of_skipping(&self, partition: PartitionId, index: usize) -> Result<Option<usize>, EngineError> {
        let clock = self.clocks.get(partition);
        let until = self.sub_range_start(partition, index + 1);
        let (mut next, mut read) = (Some(self.sub_range_start(partition, index)), 0);
        while let Some(from) = next {
            // The records of other placements take as long to read.
            let (frames, stopped) = self.frames_of(&|_| true, &from, &until, SKIPPED_AT_ONCE)?;
            for (key, frame) in frames {
                read += key.len() + frame.len() + OBJECT_BYTES;
                if placement_of(&key, &self.layout).is_none_or(|placement| placement == partition.placement) {
                    let object = read_object(&key, frame)?;
                    if !object.context().is_subset(clock) || object.replaced().is_some() {
                        return Ok(None);
                    }
                }
            }
            next = stopped;
        }
        Ok(Some(if self.reads_wait() {
            read
        } else {
            read / SKIPPED_PER_BYTE
        }))
    }

    /// Applies the next piece of a partition stream. `sent` are the fingerprints sent with the request.
    ///
    /// Each piece is joined with the sender's clock at the time it was read. After the last piece, the clock of the *first* piece is
    /// added to the partition's clock. The sender goes on writing during the stream, so only what that clock covers has certainly
    /// arrived. Until the last piece is stored, it is kept as a known range for the keys received so far. Otherwise a late message
    /// could restore versions that the stream has replaced.
    ///
    /// # Errors
    /// [`ApplyError::ImplausibleDot`] for invalid dots, [`ApplyError::Misplaced`] for objects outside the piece. Nothing was
    /// changed.
    pub fn apply_streamed(
        &mut self,
        partition: PartitionId,
        sent: &[u64; SUB_RANGES],
        mut part: Streamed,
    ) -> Result<StreamedPart, ApplyError> {
        self.check()?;
        check_clock(&part.clock)?;
        let stream = self.streams.get(&partition);
        if stream.is_some_and(|stream| !stream.clock.is_subset(&part.clock)) {
            self.abandon_stream(partition);
            return Ok(StreamedPart::Stale);
        }
        let start = self.sub_range_start(partition, 0);
        let cursor = stream.map_or(&start, |stream| &stream.cursor).clone();
        let clock = stream.map_or(&part.clock, |stream| &stream.clock).clone();
        let Streamed { from, until, .. } = &part;
        if *from < cursor || until.as_ref().is_some_and(|until| until < from) {
            return Ok(StreamedPart::Stale);
        }
        let changed = self.first_changed(partition, sent, &cursor, from);
        let is_changed = changed.is_some();
        if let Some(changed) = changed {
            // Only the sub-ranges before the changed one are still equal. The sender must send the changed one: if it skipped that
            // again, it might change again.
            part.until = Some(changed.clone());
            part.from = changed;
            part.objects.clear();
        }
        let until = &part.until;
        let is_last = until.is_none();
        let end = until.clone().unwrap_or_else(|| self.partition_end(partition));
        let joined = self.join_piece(partition, part, &end)?;
        self.incorporate_all(partition, &joined);
        if !clock.is_subset(self.clocks.get(partition)) {
            let known = KnownRange {
                from: start,
                until: end.clone(),
                clock: clock.clone(),
            };
            self.known_ranges.add(partition, known);
            self.stage_known_ranges(partition);
        }
        let mut known = KnownCache::default();
        for Joined { key, before, after, .. } in joined {
            let known = known.of(self, partition, &key);
            // Keep the context that the object had beyond the clock, for the same reason as in `stage_object`.
            let unchanged = before.context().difference(self.clocks.get(partition));
            let stripped = (after.strip(known).covering(&unchanged), unchanged);
            self.stage_stripped(partition, &key, before, stripped);
        }
        if is_last {
            self.streams.remove(&partition);
            if !clock.is_subset(self.clocks.get(partition)) {
                self.add_gap(partition);
            }
            self.join_clock(partition, &clock);
            self.drop_covered_ranges(partition);
            return Ok(StreamedPart::Done);
        }
        let cursor = end.clone();
        let stream = Stream {
            clock,
            cursor,
            is_changed,
        };
        self.streams.insert(partition, stream);
        Ok(StreamedPart::Next(end))
    }

    /// Joins a piece with the stored objects between its beginning and `end`. The result includes objects that only this replica
    /// has. Does not stage anything.
    fn join_piece(&self, partition: PartitionId, part: Streamed, end: &Bytes) -> Result<Vec<Joined>, ApplyError> {
        let (mut held, _) = self.frames(partition, &part.from, end, usize::MAX)?;
        let mut known = KnownCache::default();
        let mut joined = Vec::with_capacity(part.objects.len());
        for Supplied { address, dots, object } in part.objects {
            let key = object_key(&address);
            if address.partition != partition || key < part.from || key >= *end {
                return Err(ApplyError::Misplaced { partition });
            }
            let dots = brought(dots, &object)?;
            let before = held
                .remove(&key)
                .map_or(Ok(Object::default()), |frame| read_object(&key, frame))?;
            let known = known.of(self, partition, &key);
            let after = before.clone().join_stripped(known, object, &part.clock);
            // Keep the piece's clock as context of live versions: the clock added at the end of the stream may not cover
            // everything they replaced.
            let after = if after.versions().is_empty() {
                after
            } else {
                after.fill(&part.clock)
            };
            joined.push(Joined {
                key,
                dots,
                before,
                after,
            });
        }
        for (key, frame) in held {
            let before = read_object(&key, frame)?;
            let known = known.of(self, partition, &key);
            let after = before.clone().join_stripped(known, Object::default(), &part.clock);
            joined.push(Joined {
                key,
                dots: CausalContext::new(),
                before,
                after,
            });
        }
        Ok(joined)
    }

    /// The start of the first sub-range that the sender has skipped as equal, but that no longer has the fingerprint in `sent`.
    fn first_changed(
        &self,
        partition: PartitionId,
        sent: &[u64; SUB_RANGES],
        cursor: &Bytes,
        from: &Bytes,
    ) -> Option<Bytes> {
        let ours = self.fingerprints(partition);
        let changed = (0..SUB_RANGES).filter(|&index| ours[index] != sent[index]);
        let mut starts = changed.map(|index| self.sub_range_start(partition, index));
        starts.find(|start| cursor <= start && start < from)
    }

    /// Where the stream of a partition begins or continues, and what the sender may skip.
    pub fn stream_request(&self, partition: PartitionId) -> StreamRequest {
        let mut fingerprints = self.fingerprints(partition);
        let stream = self.streams.get(&partition);
        if let Some(stream) = stream.filter(|stream| stream.is_changed) {
            let index = sub_range_of(position_of(&stream.cursor), self.layout.partitions());
            let fingerprint = &mut fingerprints[usize::from(index)];
            // The sender's fingerprint is probably the same, so send a different one.
            *fingerprint = !*fingerprint;
        }
        StreamRequest {
            from: stream.map(|stream| stream.cursor.clone()),
            fingerprints,
        }
    }

    /// Forgets the progress of a stream, so that the next one starts at the beginning. Received data is kept.
    pub fn abandon_stream(&mut self, partition: PartitionId) {
        self.streams.remove(&partition);
    }

    /// Closes actors: all of their writes are incorporated, and there will be no new ones.
    pub fn close(&mut self, partition: PartitionId, closed: &CausalContext) {
        debug_assert!(
            closed.spans().all(|span| span.is_closed()),
            "only whole actors can be closed"
        );
        self.join_clock(partition, closed);
    }

    /// Adds dots without keys. Everything that belongs to them must be stored.
    pub(super) fn join_clock(&mut self, partition: PartitionId, clock: &CausalContext) {
        let new = clock.difference(self.clocks.get(partition));
        if !new.is_empty() {
            self.clocks.add(partition, &new);
            self.log.join(partition, new);
        }
    }

    /// Reads a partition's object records in `from <= key < until`, including staged ones. Stops after looking at about `max_bytes`, and at
    /// least one record. Records of other placements count towards that, so it may stop before it has found any.
    pub(super) fn frames(
        &self,
        partition: PartitionId,
        from: &Bytes,
        until: &Bytes,
        max_bytes: usize,
    ) -> Result<Frames, EngineError> {
        let is_wanted = |placement| placement == partition.placement || planted(Mutant::BranchesMixed);
        self.frames_of(&is_wanted, from, until, max_bytes)
    }

    /// The same for all partitions in this range whose placement is wanted.
    pub(super) fn frames_of(
        &self,
        is_wanted: &dyn Fn(Placement) -> bool,
        from: &Bytes,
        until: &Bytes,
        max_bytes: usize,
    ) -> Result<Frames, EngineError> {
        let is_wanted = |key: &[u8]| placement_of(key, &self.layout).is_none_or(is_wanted);
        let mut frames = BTreeMap::new();
        let mut stopped = None;
        let mut bytes = 0;
        self.engine.scan(Space::Object, from, Some(until), &mut |key, frame| {
            if bytes >= max_bytes {
                stopped = Some(Bytes::copy_from_slice(key));
                return ControlFlow::Break(());
            }
            bytes += frame.len() + OBJECT_BYTES;
            if is_wanted(key) {
                frames.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(frame));
            }
            ControlFlow::Continue(())
        })?;
        let until = stopped.as_ref().unwrap_or(until);
        for (key, frame) in self
            .spares_in(from, until)?
            .into_iter()
            .filter(|(key, _)| is_wanted(key))
        {
            frames.entry(key).or_insert(frame);
        }
        let staged = self.staged.range(Space::Object, from, until);
        for (key, frame) in staged.filter(|(key, _)| is_wanted(key)) {
            match frame {
                Some(frame) => _ = frames.insert(key.clone(), frame.clone()),
                None => _ = frames.remove(key),
            }
        }
        Ok((frames, stopped))
    }

    /// The smallest key of a sub-range. After the last one, the partition's end.
    pub(super) fn sub_range_start(&self, partition: PartitionId, index: usize) -> Bytes {
        if index >= sub_ranges(self.layout.partitions()) {
            return self.partition_end(partition);
        }
        let position = first_position(partition.index, index as u8, self.layout.partitions());
        first_key(partition.placement, position.0)
    }

    /// The smallest key after the partition.
    pub(super) fn partition_end(&self, partition: PartitionId) -> Bytes {
        let (_, last) = self.layout.partitions().range(partition.index);
        let mut key = vec![partition.placement.number()];
        match last.0.checked_add(1) {
            Some(next) => key.extend_from_slice(&next.to_be_bytes()),
            None => key[0] = partition.placement.number() + 1,
        }
        key.into()
    }
}

/// Caches what has been incorporated for a key, which is the same for most keys of a partition.
#[derive(Default)]
struct KnownCache(Option<(Bytes, Bytes, CausalContext)>);

impl KnownCache {
    fn of<E: Engine>(&mut self, replica: &Replica<E>, partition: PartitionId, key: &Bytes) -> &CausalContext {
        let is_same = |(from, until, _): &(Bytes, Bytes, _)| from <= key && key < until;
        let known = self.0.take().filter(is_same).unwrap_or_else(|| {
            let whole = (replica.sub_range_start(partition, 0), replica.partition_end(partition));
            let (from, until) = replica.known_ranges.around(partition, key, whole);
            (from, until, replica.known(partition, key).into_owned())
        });
        &self.0.insert(known).2
    }
}

/// Returns all dots of a supplied object, including those of its versions.
fn brought(mut dots: CausalContext, object: &Object) -> Result<CausalContext, ApplyError> {
    dots.extend(object.dots());
    check_plausible(&dots)?;
    Ok(dots)
}

pub(super) fn read_object(key: &[u8], frame: Bytes) -> Result<Object, EngineError> {
    let payload = record::open(Space::Object, key, frame)?;
    record::decode(Space::Object, key, payload, Object::decode)
}
