//! Stores the state and the log of each group, and applies its entries to the objects.
//!
//! Entries of all groups are numbered in one sequence, and their keys come after all others. Most are deleted within milliseconds, and the engine
//! `append` forgets such a record without a trace if it has never seen a greater key.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use annulus_causality::{CausalContext, DecodeError, Object, Reader, put_bytes, put_u8, put_varint};
use annulus_ring::{Address, Group, Placement};
use bytes::Bytes;

use super::{ApplyError, Replica, Sender};
use crate::disk::Disk;
use crate::engine::{Engine, EngineError, Space};
use crate::log::Source;
use crate::record;
use crate::transaction::Writes;

/// The key of a state is this, and the group.
const STATE: &[u8] = b"group/";
/// The key of an entry is this, its number in the sequence, and its group.
const ENTRY: &[u8] = b"~entry/";

/// What a node has stored of a group.
#[derive(Clone, Debug, Default)]
pub struct StoredGroup {
    /// `None` if it is missing or damaged.
    pub state: Option<GroupState>,
    /// The entries in order, each with its number in the sequence. `None` for one that is damaged.
    pub entries: Vec<(u64, Option<GroupEntry>)>,
}

/// The state of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupState {
    /// The generation, and the term and index of the last entry. Of several logs, the one with the greatest has all that was committed.
    pub recency: [u64; 3],
    /// The rest, which only the node reads.
    pub rest: Bytes,
}

/// An entry in the log of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupEntry {
    /// Its number in that log.
    pub index: u64,
    /// The term of the leader that has appended it.
    pub term: u64,
    /// Whether it changes the voters. Otherwise `data` is empty, or [`Writes`].
    pub is_config: bool,
    /// Its content.
    pub data: Bytes,
}

impl<E: Engine> Disk<E> {
    /// Reads all groups, without staged changes.
    pub fn groups(&self) -> Result<BTreeMap<Group, StoredGroup>, EngineError> {
        self.check()?;
        let mut groups = BTreeMap::<Group, StoredGroup>::new();
        for prefix in [STATE, ENTRY] {
            self.engine().scan(Space::Meta, prefix, None, &mut |key, frame| {
                let Some(name) = key.strip_prefix(prefix) else {
                    return ControlFlow::Break(());
                };
                if let Some((sequence, &[placement, index])) = name.split_last_chunk()
                    && let Some(placement) = Placement::numbered(placement)
                {
                    let stored = groups.entry(Group { placement, index }).or_default();
                    match sequence.try_into() {
                        Ok(sequence) => stored
                            .entries
                            .push((u64::from_be_bytes(sequence), read(key, frame, decode_entry))),
                        Err(_) => stored.state = read(key, frame, decode_state),
                    }
                }
                ControlFlow::Continue(())
            })?;
        }
        Ok(groups)
    }

    /// Stages the state of a group. `None` deletes it.
    pub fn put_group(&mut self, group: Group, state: Option<&GroupState>) {
        let key = Bytes::from([STATE, &[group.placement.number(), group.index]].concat());
        let Some(state) = state else {
            return self.delete(Space::Meta, key);
        };
        let frame = record::seal_sized(Space::Meta, &key, 32 + state.rest.len(), |out| {
            state.recency.into_iter().for_each(|number| put_varint(out, number));
            put_bytes(out, &state.rest);
        });
        self.put(Space::Meta, key, frame);
    }

    /// Stages an entry under a number that is greater than those of all stored ones.
    pub fn put_entry(&mut self, group: Group, sequence: u64, entry: &GroupEntry) {
        let key = entry_key(group, sequence);
        let frame = record::seal_sized(Space::Meta, &key, 32 + entry.data.len(), |out| {
            put_varint(out, entry.index);
            put_varint(out, entry.term);
            put_u8(out, u8::from(entry.is_config));
            put_bytes(out, &entry.data);
        });
        self.put(Space::Meta, key, frame);
    }

    /// Stages the deletion of an entry.
    pub fn delete_entry(&mut self, group: Group, sequence: u64) {
        self.delete(Space::Meta, entry_key(group, sequence));
    }
}

impl<E: Engine> Replica<E> {
    /// Stages the writes of an entry, except for those that catching up has brought already.
    ///
    /// # Errors
    /// The first failure. The other writes are staged all the same, and the clock lacks the dots of the failed ones.
    pub fn apply_writes(&mut self, group: Group, writes: Writes) -> Result<(), ApplyError> {
        let (after, mut result) = (writes.after.clone(), Ok(()));
        let partition = group.partition(self.layout.partitions());
        for (dot, write) in writes.with_dots(group) {
            let address = Address::new(write.bucket, write.key, group.placement, self.layout.partitions());
            let applied = if address.partition != partition {
                Err(ApplyError::Misplaced { partition })
            } else if self.clock(partition).contains(dot) {
                Ok(())
            } else {
                let versions = write.version.map(|version| (dot, version)).into_iter().collect();
                let delta = Object::new(versions, after.dots_until(group, dot.counter));
                let source = if write.is_expiry {
                    Source::Expiry
                } else {
                    Source::Unknown
                };
                self.apply_delta(
                    &address,
                    delta,
                    &CausalContext::from_iter([dot]),
                    source,
                    Sender::Current,
                )
                .map(drop)
            };
            result = result.and(applied);
        }
        result
    }
}

fn entry_key(group: Group, sequence: u64) -> Bytes {
    [ENTRY, &sequence.to_be_bytes(), &[group.placement.number(), group.index]]
        .concat()
        .into()
}

fn read<T>(key: &[u8], frame: &[u8], decode: fn(&mut Reader) -> Result<T, DecodeError>) -> Option<T> {
    let payload = record::open_slice(Space::Meta, key, frame).ok()?;
    record::decode(Space::Meta, key, Bytes::copy_from_slice(payload), decode).ok()
}

fn decode_state(reader: &mut Reader) -> Result<GroupState, DecodeError> {
    Ok(GroupState {
        recency: [
            reader.varint("generation")?,
            reader.varint("term")?,
            reader.varint("index")?,
        ],
        rest: reader.bytes("state")?,
    })
}

fn decode_entry(reader: &mut Reader) -> Result<GroupEntry, DecodeError> {
    Ok(GroupEntry {
        index: reader.varint("index")?,
        term: reader.varint("term")?,
        is_config: reader.u8("entry")? != 0,
        data: reader.bytes("entry")?,
    })
}
