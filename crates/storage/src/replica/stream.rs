//! Streams a whole partition to another owner, except for the sub-ranges that are equal.

use annulus_causality::{CausalContext, Object, Side};
use annulus_ring::PartitionId;
use bytes::Bytes;

use super::catch_up::{Joined, Supplied, brought, incorporate_all, with_known};
use super::fetching::MAX_RANGE_BYTES;
use super::keys::{address_of, bounds_of, partition_end, placement_of, range_of, sub_range_start};
use super::reading::{OBJECT_BYTES, read_object};
use super::recovery::check_sub_range;
use super::{ApplyError, Replica, SCOPE_OFFSET, Sender, check_clock, object_key, position_of};
use crate::engine::{Engine, EngineError, Fetch, Space};
use crate::fingerprint::{SUB_RANGES, sub_range_of, sub_ranges};
use crate::known_ranges::KnownRange;
use crate::{fingerprint, record};

/// If records are in memory, skipping this many bytes costs as much as sending one.
const SKIPPED_PER_BYTE: usize = 8;

/// A skipped sub-range is read in parts of this size.
const SKIPPED_AT_ONCE: usize = 128 << 10;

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

impl<E: Engine> Replica<E> {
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
        sender: Sender,
    ) -> Result<StreamedPart, ApplyError> {
        self.disk.check()?;
        check_clock(&part.clock)?;
        let stream = self.streams.get(&partition);
        if stream.is_some_and(|stream| !stream.clock.is_subset(&part.clock)) {
            abandon(self, partition);
            return Ok(StreamedPart::Stale);
        }
        let start = sub_range_start(&self.layout, partition, 0);
        let cursor = stream.map_or(&start, |stream| &stream.cursor).clone();
        let clock = stream.map_or(&part.clock, |stream| &stream.clock).clone();
        let Streamed { from, until, .. } = &part;
        if *from < cursor || until.as_ref().is_some_and(|until| until < from) {
            return Ok(StreamedPart::Stale);
        }
        let changed = first_changed(self, partition, sent, &cursor, from);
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
        let end = until.clone().unwrap_or_else(|| partition_end(&self.layout, partition));
        let joined = join_piece(self, partition, part, &end, sender)?;
        incorporate_all(self, partition, &joined);
        if !clock.is_subset(self.clocks.get(partition)) {
            let known = KnownRange {
                from: start,
                until: end.clone(),
                clock: clock.clone(),
            };
            self.known_ranges.add(partition, known);
            self.known_ranges.stage(&mut self.disk, partition);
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
                self.log.add_gap(partition);
            }
            self.join_clock(partition, &clock);
            self.known_ranges
                .drop_covered(&mut self.disk, partition, self.clocks.get(partition));
            return Ok(StreamedPart::Done);
        }
        debug_assert!(end >= cursor, "a stream never goes back");
        let cursor = end.clone();
        let stream = Stream {
            clock,
            cursor,
            is_changed,
        };
        self.streams.insert(partition, stream);
        Ok(StreamedPart::Next(end))
    }
}

/// Joins a piece with the stored objects between its beginning and `end`. The result includes objects that only this replica
/// has. Does not stage anything.
fn join_piece(
    replica: &Replica<impl Engine>,
    partition: PartitionId,
    part: Streamed,
    end: &Bytes,
    sender: Sender,
) -> Result<Vec<Joined>, ApplyError> {
    let (mut held, _) = replica.frames(partition, &part.from, end, usize::MAX)?;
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
        let known = known.of(replica, partition, &key);
        let ours = Side {
            object: &before,
            clock: known,
        };
        let theirs = Side {
            object: &object,
            clock: &part.clock,
        };
        let after = replica.join_around_void_write(partition, &key, ours, theirs, sender);
        let after = after.unwrap_or_else(|| before.clone().join_stripped(known, object, &part.clock));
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
        let known = known.of(replica, partition, &key);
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
    replica: &Replica<impl Engine>,
    partition: PartitionId,
    sent: &[u64; SUB_RANGES],
    cursor: &Bytes,
    from: &Bytes,
) -> Option<Bytes> {
    let ours = replica.fingerprints(partition);
    let changed = (0..SUB_RANGES).filter(|&index| ours[index] != sent[index]);
    let mut starts = changed.map(|index| sub_range_start(&replica.layout, partition, index));
    starts.find(|start| cursor <= start && start < from)
}

/// Where the stream of a partition begins or continues, and what the sender may skip.
pub fn request(replica: &Replica<impl Engine>, partition: PartitionId) -> StreamRequest {
    let mut fingerprints = replica.fingerprints(partition);
    let stream = replica.streams.get(&partition);
    if let Some(stream) = stream.filter(|stream| stream.is_changed) {
        let index = sub_range_of(position_of(&stream.cursor), replica.layout.partitions());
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
pub fn abandon(replica: &mut Replica<impl Engine>, partition: PartitionId) {
    replica.streams.remove(&partition);
}

/// Reads a piece of a partition, beginning at `from` or at the partition's start. Skips sub-ranges whose fingerprints in `theirs` equal
/// this replica's.
///
/// Subtracts the cost of skipping from `room`. If nothing is left, the piece is empty, and only moves the stream on. Otherwise objects fill
/// the rest, and the caller subtracts their size.
///
/// # Errors
/// If a record in the piece is damaged or missing. This replica cannot supply the partition then.
pub fn read(
    replica: &Replica<impl Engine>,
    partition: PartitionId,
    from: Option<&Bytes>,
    theirs: &[u64; SUB_RANGES],
    room: &mut usize,
) -> Result<Streamed, EngineError> {
    replica.disk.check()?;
    let ours = replica.fingerprints(partition);
    let starts: Vec<Bytes> = (0..sub_ranges(replica.layout.partitions()))
        .map(|index| sub_range_start(&replica.layout, partition, index))
        .collect();
    let end = partition_end(&replica.layout, partition);
    let mut from = from.filter(|from| **from > starts[0]).unwrap_or(&starts[0]).clone();
    let is_equal = |index: usize| ours[index] == theirs[index];
    while let Ok(index) = starts.binary_search(&from)
        && is_equal(index)
        && let Some(cost) = cost_of_skipping(replica, partition, index)?
    {
        from = starts.get(index + 1).unwrap_or(&end).clone();
        *room = room.saturating_sub(cost);
        if *room == 0 {
            return Ok(Streamed {
                clock: replica.clocks.get(partition).clone(),
                until: (from < end).then(|| from.clone()),
                from,
                objects: Vec::new(),
            });
        }
    }
    // End the piece where the next equal sub-range begins. On a slow disk, a piece that begins inside a sub-range also ends
    // there, because only that sub-range was fetched.
    let stays = replica.engine().reads_wait() && starts.binary_search(&from).is_err();
    let next = starts
        .iter()
        .enumerate()
        .find(|(index, start)| **start > from && (stays || is_equal(*index)));
    let limit = next.map_or(&end, |(_, start)| start);
    let (frames, stopped) = replica.frames(partition, &from, limit, *room)?;
    if stopped.is_some() {
        // Records of other placements may have used it up.
        *room = 0;
    }
    let until = stopped.unwrap_or_else(|| limit.clone());
    let mut objects = Vec::new();
    let mut sums = [0_u64; SUB_RANGES];
    for (key, frame) in frames {
        let object = read_object(&key, frame)?;
        let sum = &mut sums[usize::from(sub_range_of(position_of(&key), replica.layout.partitions()))];
        *sum = sum.wrapping_add(fingerprint::of(&key[SCOPE_OFFSET..], &object));
        let address =
            address_of(&key, &replica.layout).ok_or_else(|| record::damaged(Space::Object, &key, "it names no key"))?;
        objects.push(Supplied {
            address,
            dots: CausalContext::new(),
            object: with_known(replica, partition, &key, object),
        });
    }
    // Check for lost records, which the receiver would take for deletes. If a sub-range is sent in several pieces, the first
    // one checks all of it.
    let first = starts.partition_point(|start| *start < from);
    for index in (first..starts.len()).take_while(|index| starts[*index] < until) {
        let is_whole = *starts.get(index + 1).unwrap_or(&end) <= until;
        if !is_whole || sums[index] != ours[index] {
            check_sub_range(replica, partition, index)?;
        }
    }
    Ok(Streamed {
        clock: replica.clocks.get(partition).clone(),
        from,
        until: (until < end).then_some(until),
        objects,
    })
}

/// Reads an equal sub-range. Returns the cost in bytes of a page.
///
/// `None` if it must be sent, because an object has replaced a version that the partition's clock does not cover yet, or one of a linked
/// cluster. Fingerprints do not show that, and the receiver would accept the replaced version when it arrives later.
fn cost_of_skipping(
    replica: &Replica<impl Engine>,
    partition: PartitionId,
    index: usize,
) -> Result<Option<usize>, EngineError> {
    let clock = replica.clocks.get(partition);
    let [start, until] = bounds_of(&replica.layout, partition, index);
    let (mut next, mut read) = (Some(start), 0);
    while let Some(from) = next {
        // The records of other placements take as long to read.
        let (frames, stopped) = replica.frames_of(&|_| true, &from, &until, SKIPPED_AT_ONCE)?;
        for (key, frame) in frames {
            read += key.len() + frame.len() + OBJECT_BYTES;
            if placement_of(&key, &replica.layout).is_none_or(|placement| placement == partition.placement) {
                let object = read_object(&key, frame)?;
                if !object.context().is_subset(clock) || object.replaced().is_some() {
                    return Ok(None);
                }
            }
        }
        next = stopped;
    }
    let is_in_memory = !replica.engine().reads_wait();
    Ok(Some(if is_in_memory { read / SKIPPED_PER_BYTE } else { read }))
}

/// For [`read`], which reads a whole sub-range when it enters or skips it.
pub fn fetch(
    replica: &Replica<impl Engine>,
    partition: PartitionId,
    from: Option<&Bytes>,
    max_bytes: usize,
) -> Vec<Fetch> {
    let start_of = |index| sub_range_start(&replica.layout, partition, index);
    let ahead = (0..sub_ranges(replica.layout.partitions()))
        .filter(|index| from.is_none_or(|from| *from < start_of(index + 1)));
    if let (Some(from), Some(index)) = (from, ahead.clone().next())
        && start_of(index) < *from
    {
        // Twice as much, because engines also count the headers of records.
        let (until, bytes) = (start_of(index + 1), max_bytes.saturating_mul(2));
        return replica.disk.fetch_objects(from, Some(&until), bytes);
    }
    let ours = replica.fingerprints(partition);
    let (mut fetches, mut bytes) = (Vec::new(), 0);
    let is_shared = replica.layout.has_branches(partition.placement);
    for index in ahead.filter(|index| ours[*index] != 0 || is_shared) {
        let [from, until] = [index, index + 1].map(start_of);
        let more = fetch_piece(replica, partition, &from, Some(&until));
        bytes += more.iter().map(Fetch::bytes).sum::<usize>();
        fetches.extend(more);
        if bytes >= max_bytes {
            break;
        }
    }
    fetches
}

/// For [`Replica::apply_streamed`].
pub fn fetch_piece(
    replica: &Replica<impl Engine>,
    partition: PartitionId,
    from: &[u8],
    until: Option<&[u8]>,
) -> Vec<Fetch> {
    let end = partition_end(&replica.layout, partition);
    replica.disk.fetch_objects(from, until.or(Some(&end)), MAX_RANGE_BYTES)
}

/// Caches what has been incorporated for a key, which is the same for most keys of a partition.
#[derive(Default)]
struct KnownCache(Option<(Bytes, Bytes, CausalContext)>);

impl KnownCache {
    fn of<E: Engine>(&mut self, replica: &Replica<E>, partition: PartitionId, key: &Bytes) -> &CausalContext {
        let is_same = |(from, until, _): &(Bytes, Bytes, _)| from <= key && key < until;
        let known = self.0.take().filter(is_same).unwrap_or_else(|| {
            let whole = range_of(&replica.layout, partition);
            let (from, until) = replica.known_ranges.around(partition, key, whole);
            (from, until, replica.known(partition, key).into_owned())
        });
        &self.0.insert(known).2
    }
}
