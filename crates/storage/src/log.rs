//! The replication log names the dots that each batch added, and the keys that they belong to. It has only one record for each
//! batch, so it costs little per write.
//!
//! A record's key is the batch's number, so that a scan reads the log in order. Its payload holds:
//! - the actors of the batch, each up to three times. An entry names the first, second or third copy, depending on its [`Cause`]. So the
//!   cause takes no byte of its own in an entry;
//! - its entries: the partition, an index into the actors, a range of counters, and `bucket ‖ 0 ‖ key`;
//! - dots that were added without keys;
//! - the changes of the fingerprints;
//! - the latest timestamp of the node's clock, or the time of the last entry if that is later. A record may lack it;
//! - what change feeds must know: the entries that removed a key's last value, and partitions that changed in ways that the log does not
//!   name. Most records do not have this part.
//!
//! A record is deleted once every owner has all writes that it names ([`crate::log_index`]), and change feeds no longer need it
//! ([`crate::history`]).

mod changed_buckets;
mod changes;
mod entries;
mod state;

use std::ops::{ControlFlow, RangeInclusive};

use annulus_causality::{Actor, CausalContext, DecodeError, Reader, Timestamp, put_bytes, put_varint};
use annulus_ring::PartitionId;
use bytes::Bytes;

pub use self::changes::{Changes, LogPosition, LoggedChange, LoggedChanges};
pub(crate) use self::entries::{Brought, Source};
pub use self::state::{DEFAULT_LOG_LIMIT, Log};
use crate::engine::{Engine, EngineError, Space};
use crate::fingerprint::{SubRange, decode_changes};
use crate::record::{self, put_partition, read_partition};

/// What a batch did to a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Done {
    /// It added a version.
    #[default]
    Written,
    /// It removed versions, or came too late to have an effect.
    Removed,
    /// It removed all versions, and all of them had expired.
    Expired,
    /// It merged the key from a linked cluster, and changed nothing that feeds show.
    Unchanged,
}

impl Done {
    const fn tag(self) -> u8 {
        match self {
            Done::Written => 0,
            Done::Removed => 1,
            Done::Expired => 2,
            Done::Unchanged => 3,
        }
    }
}

/// Why the dots of an entry were written, as far as this replica knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Cause {
    /// Anything, such as a client's change.
    #[default]
    Any,
    /// No change of a client: a node has removed expired versions, or they are further dots of a write that has added a version.
    Incidental,
    /// The key was merged from a linked cluster.
    Merge,
}

impl Cause {
    /// A record's list of actors may have up to three copies of one. An entry names the first, second or third copy, and so gives its cause.
    const BY_COPY: [Cause; 3] = [Cause::Any, Cause::Incidental, Cause::Merge];
}

/// Dots of one actor that one batch added for one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    /// The partition to whose clock the dots were added. Usually it contains the key. If partitions have been divided, it may also be:
    ///
    /// - the whole partition. The dots then count in the clocks of all its parts.
    /// - another part of the whole partition. Its clock lacked dots from the time when the parts shared one clock.
    pub partition: PartitionId,
    /// The actor of the writes.
    pub actor: Actor,
    /// Their counters; usually a single one.
    pub counters: RangeInclusive<u64>,
    /// `bucket ‖ 0 ‖ key`.
    pub scope: Bytes,
    /// What the batch did to the key.
    pub done: Done,
    /// Why it did that.
    pub cause: Cause,
}

/// A committed batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogBatch {
    /// The batch's number. Numbers increase.
    pub number: u64,
    /// Its entries. Empty if the batch contains only hints or metadata.
    pub entries: Vec<LogEntry>,
    /// Dots that were added without their keys, because a stream was completed or an actor was closed.
    pub joined: Vec<(PartitionId, CausalContext)>,
    /// The log does not name everything that happened to these partitions before the end of the batch. They were lost or not owned, or a
    /// stream has brought them up to date, whose sender did not name the deleted keys.
    pub unnamed: Vec<PartitionId>,
    /// By how much the fingerprints of sub-ranges changed.
    pub(crate) fingerprint_changes: Vec<(SubRange, u64)>,
    /// No earlier than its entries, and than any timestamp that the node's clock had issued or observed.
    pub(crate) last_stamp: Option<Timestamp>,
}

/// Collects the log record of the next batch.
#[derive(Debug, Default)]
pub(crate) struct LogWriter {
    entries: Vec<LogEntry>,
    joined: Vec<(PartitionId, CausalContext)>,
    unnamed: Vec<PartitionId>,
    bytes: usize,
    /// The time of the last entry.
    stamp: Option<Timestamp>,
}

impl LogWriter {
    pub(crate) fn push(&mut self, entry: LogEntry, wall_ms: u64) {
        debug_assert!(!entry.counters.is_empty(), "an entry names at least one dot");
        let stamp = Timestamp {
            millis: wall_ms,
            logical: 0,
        };
        self.stamp = (wall_ms > 0).then_some(stamp);
        self.bytes += entry.scope.len() + ENTRY_BYTES;
        self.entries.push(entry);
    }

    pub(crate) fn join(&mut self, partition: PartitionId, dots: CausalContext) {
        debug_assert!(!dots.is_empty(), "a replay would give the partition a clock");
        self.bytes += ENTRY_BYTES;
        self.joined.push((partition, dots));
    }

    /// Notes that the log does not name everything that happened to this partition before the end of the batch.
    pub(crate) fn note_unnamed(&mut self, partition: PartitionId) {
        self.bytes += ENTRY_BYTES;
        self.unnamed.push(partition);
    }

    pub(crate) fn entries(&self) -> &[LogEntry] {
        &self.entries
    }

    pub(crate) fn has_unnamed(&self) -> bool {
        !self.unnamed.is_empty()
    }

    pub(crate) fn stamp(&self) -> Option<Timestamp> {
        self.stamp
    }

    /// Number of entries and of added clocks.
    pub(crate) fn additions(&self) -> usize {
        self.entries.len() + self.joined.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.additions() == 0 && self.unnamed.is_empty()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Encodes the entries and the added clocks.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let mut actors = Vec::new();
        for entry in &self.entries {
            while index_of(&actors, entry).is_none() {
                actors.push(entry.actor);
            }
        }
        put_varint(out, actors.len() as u64);
        actors.iter().for_each(|actor| actor.encode(out));
        put_varint(out, self.entries.len() as u64);
        for entry in &self.entries {
            put_partition(out, entry.partition);
            put_varint(out, index_of(&actors, entry).unwrap_or_default() as u64);
            put_varint(out, *entry.counters.start());
            put_varint(out, entry.counters.end() - entry.counters.start());
            put_bytes(out, &entry.scope);
        }
        put_varint(out, self.joined.len() as u64);
        for (partition, dots) in &self.joined {
            put_partition(out, *partition);
            dots.encode(out);
        }
    }

    /// Whether the record needs the part for change feeds.
    pub(crate) fn has_details(&self) -> bool {
        !self.unnamed.is_empty() || self.entries.iter().any(|entry| entry.done != Done::Written)
    }

    /// Encodes the part for change feeds.
    pub(crate) fn encode_details(&self, out: &mut Vec<u8>) {
        put_varint(out, self.unnamed.len() as u64);
        self.unnamed.iter().for_each(|partition| put_partition(out, *partition));
        out.extend(self.entries.iter().map(|entry| entry.done.tag()));
    }

    /// Begins the next record.
    pub(crate) fn clear(&mut self) {
        self.entries.clear();
        self.joined.clear();
        self.unnamed.clear();
        self.bytes = 0;
        self.stamp = None;
    }
}

/// Where the copy of the entry's actor is that stands for its cause.
fn index_of(actors: &[Actor], entry: &LogEntry) -> Option<usize> {
    let copies = (0..actors.len()).filter(|index| actors[*index] == entry.actor);
    let (index, _) = copies.zip(Cause::BY_COPY).find(|(_, cause)| *cause == entry.cause)?;
    Some(index)
}

/// Estimated size of an entry without its key.
const ENTRY_BYTES: usize = 12;

pub(crate) fn key(number: u64) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

pub(crate) fn read_since(
    engine: &impl Engine,
    number: u64,
    visit: &mut dyn FnMut(LogBatch) -> ControlFlow<()>,
) -> Result<(), EngineError> {
    let Some(first) = number.checked_add(1) else {
        return Ok(());
    };
    let mut failed = None;
    engine.scan(
        Space::Log,
        &first.to_be_bytes(),
        None,
        &mut |key, frame| match read(key, frame) {
            Ok(batch) => visit(batch),
            Err(error) => {
                failed = Some(error);
                ControlFlow::Break(())
            }
        },
    )?;
    failed.map_or(Ok(()), Err)
}

/// Reads one batch. `None` if its record is gone.
pub(crate) fn read_batch(engine: &impl Engine, number: u64) -> Result<Option<LogBatch>, EngineError> {
    let key = key(number);
    let frame = engine.get(Space::Log, &key)?;
    frame.map(|frame| read(&key, &frame)).transpose()
}

/// Reads the entries of one batch whose partition is wanted, without [`LogEntry::done`]. `None` if its record is gone.
pub(crate) fn read_entries(
    engine: &impl Engine,
    number: u64,
    is_wanted: impl Fn(PartitionId) -> bool,
) -> Result<Option<Vec<LogEntry>>, EngineError> {
    let key = key(number);
    let Some(frame) = engine.get(Space::Log, &key)? else {
        return Ok(None);
    };
    let mut reader = Reader::new(record::open(Space::Log, &key, frame)?);
    let entries = decode_entries(&mut reader, is_wanted);
    entries
        .map(Some)
        .map_err(|error| record::damaged(Space::Log, &key, error.to_string()))
}

fn read(key: &[u8], frame: &[u8]) -> Result<LogBatch, EngineError> {
    let payload = record::open(Space::Log, key, Bytes::copy_from_slice(frame))?;
    let number = key
        .try_into()
        .map_err(|_| record::damaged(Space::Log, key, "its key is not a number"))?;
    record::decode(Space::Log, key, payload, |reader| {
        let mut batch = LogBatch {
            number: u64::from_be_bytes(number),
            entries: decode_entries(reader, |_| true)?,
            joined: decode_joined(reader)?,
            unnamed: Vec::new(),
            fingerprint_changes: decode_changes(reader)?,
            last_stamp: decode_last_stamp(reader)?,
        };
        if !reader.is_empty() {
            decode_details(reader, &mut batch)?;
        }
        Ok(batch)
    })
}

fn decode_details(reader: &mut Reader, batch: &mut LogBatch) -> Result<(), DecodeError> {
    batch.unnamed = record::read_partitions(reader)?;
    for entry in &mut batch.entries {
        entry.done = match reader.u8("log entry")? {
            0 => Done::Written,
            1 => Done::Removed,
            2 => Done::Expired,
            3 => Done::Unchanged,
            _ => return Err(reader.malformed("log entry")),
        };
    }
    Ok(())
}

/// Reads the timestamp at the end of a record, if it has one.
pub(crate) fn decode_last_stamp(reader: &mut Reader) -> Result<Option<Timestamp>, DecodeError> {
    if reader.is_empty() {
        Ok(None)
    } else {
        Timestamp::decode(reader).map(Some)
    }
}

fn decode_joined(reader: &mut Reader) -> Result<Vec<(PartitionId, CausalContext)>, DecodeError> {
    let count = reader.count(3, "joined clocks")?;
    let joined = (0..count).map(|_| Ok((read_partition(reader)?, CausalContext::decode(reader)?)));
    joined.collect()
}

fn decode_entries(reader: &mut Reader, is_wanted: impl Fn(PartitionId) -> bool) -> Result<Vec<LogEntry>, DecodeError> {
    let count = reader.count(2, "actors")?;
    let actors = (0..count)
        .map(|_| Actor::decode(reader))
        .collect::<Result<Vec<_>, _>>()?;
    let count = reader.count(6, "log entries")?;
    let mut entries = Vec::new();
    for _ in 0..count {
        let partition = read_partition(reader)?;
        if is_wanted(partition) {
            entries.push(decode_entry(reader, partition, &actors)?);
        } else {
            skip_entry(reader)?;
        }
    }
    Ok(entries)
}

fn skip_entry(reader: &mut Reader) -> Result<(), DecodeError> {
    for what in ["actor", "counter", "counter"] {
        reader.varint(what)?;
    }
    reader.skip_bytes("key")
}

fn decode_entry(reader: &mut Reader, partition: PartitionId, actors: &[Actor]) -> Result<LogEntry, DecodeError> {
    let index = usize::try_from(reader.varint("actor")?).unwrap_or(usize::MAX);
    let actor = *actors.get(index).ok_or_else(|| reader.malformed("actor"))?;
    let start = reader.varint("counter")?;
    let end = start
        .checked_add(reader.varint("counter")?)
        .ok_or_else(|| reader.malformed("counter"))?;
    let copy = actors[..index].iter().filter(|other| **other == actor).count();
    Ok(LogEntry {
        partition,
        actor,
        counters: start..=end,
        scope: reader.bytes("key")?,
        done: Done::Written,
        cause: Cause::BY_COPY.get(copy).copied().unwrap_or_default(),
    })
}
