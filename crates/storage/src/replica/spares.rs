//! Keeps a second copy of the record of a delete, until the clock covers the deleted writes.
//!
//! Until then, only this record keeps a deleted value out if that arrives late. It has no versions, so no index or fingerprint would show that it
//! has vanished. Other owners would then learn the delete's dot from this replica, and keep the value. So reads use the *spare* if the record is missing.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};

use annulus_causality::{CausalContext, Object};
use bytes::Bytes;

use super::Replica;
use super::catch_up::read_object;
use super::keys::partition_of;
use crate::engine::{Engine, EngineError, Space};
use crate::record;

/// Prefix of the keys of spares, followed by the key of the object. Earlier versions ignore these records.
const PREFIX: &[u8] = b"spare/";
const AFTER_PREFIX: &[u8] = b"spare0";

/// Limit of the memory for all spares, roughly. It is enough for about 50,000 deletes. Further ones get no spare.
const MAX_BYTES: usize = 32 << 20;

/// What a spare takes in memory besides its key and its frame, roughly.
const ENTRY_BYTES: usize = 512;

/// Each batch looks at this many spares to drop those that are no longer needed, and at two more for each one that it adds.
const LOOKED_AT: usize = 16;

#[derive(Debug)]
struct Spare {
    /// The record of the object.
    frame: Bytes,
    context: CausalContext,
}

impl Spare {
    fn bytes(&self, key: &[u8]) -> usize {
        key.len() + self.frame.len() + ENTRY_BYTES
    }
}

/// All spares, by the keys of their objects.
#[derive(Debug, Default)]
pub(super) struct Spares {
    by_key: BTreeMap<Bytes, Spare>,
    bytes: usize,
    /// The last key that a batch has looked at.
    looked_at: Bytes,
    /// How many were added since the last batch.
    added: usize,
}

impl Spares {
    pub(super) fn frame(&self, key: &[u8]) -> Option<&Bytes> {
        self.by_key.get(key).map(|spare| &spare.frame)
    }

    /// The frames in `from <= key < until`.
    pub(super) fn range(&self, from: &[u8], until: &[u8]) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        let range = (Bound::Included(from), Bound::Excluded(until.max(from)));
        let spares = self.by_key.range::<[u8], _>(range);
        spares.map(|(key, spare)| (key, &spare.frame))
    }

    fn insert(&mut self, key: Bytes, spare: Spare) {
        self.bytes += spare.bytes(&key);
        self.by_key.insert(key, spare);
    }
}

impl<E: Engine> Replica<E> {
    /// Loads the spares, and drops damaged ones.
    pub(super) fn load_spares(&mut self) -> Result<(), EngineError> {
        self.spares = Spares::default();
        let (spares, staged) = (&mut self.spares, &mut self.staged);
        self.engine
            .scan(Space::Meta, PREFIX, Some(AFTER_PREFIX), &mut |name, frame| {
                let key = Bytes::copy_from_slice(&name[PREFIX.len()..]);
                let spare = record::open(Space::Meta, name, Bytes::copy_from_slice(frame)).and_then(|frame| {
                    let context = read_object(&key, frame.clone())?.context().clone();
                    Ok(Spare { frame, context })
                });
                match spare {
                    Ok(spare) => spares.insert(key, spare),
                    Err(_) => staged.delete(Space::Meta, Bytes::copy_from_slice(name)),
                }
                ControlFlow::Continue(())
            })
    }

    /// Call this when `frame` becomes the record of `object`.
    pub(super) fn stage_spare(&mut self, key: &[u8], object: &Object, frame: &Bytes) {
        self.drop_spare(key);
        if !object.versions().is_empty() || object.context().is_empty() || self.spares.bytes >= MAX_BYTES {
            return;
        }
        let name = name_of(key);
        let sealed = record::seal(Space::Meta, &name, |out| out.extend_from_slice(frame));
        self.staged.put(Space::Meta, name, sealed);
        self.spares.added += 1;
        // A copy, because the frame may be a part of a larger buffer.
        let (frame, context) = (Bytes::copy_from_slice(frame), object.context().clone());
        self.spares
            .insert(Bytes::copy_from_slice(key), Spare { frame, context });
    }

    pub(super) fn drop_spare(&mut self, key: &[u8]) {
        if let Some(spare) = self.spares.by_key.remove(key) {
            self.spares.bytes -= spare.bytes(key);
            self.staged.delete(Space::Meta, name_of(key));
        }
    }

    /// Drops some of the spares that are no longer needed. The next call goes on after them.
    pub(super) fn drop_unneeded_spares(&mut self) {
        if self.spares.by_key.is_empty() {
            return;
        }
        let most = LOOKED_AT + 2 * std::mem::take(&mut self.spares.added);
        let after = (
            Bound::Excluded(std::mem::take(&mut self.spares.looked_at)),
            Bound::Unbounded,
        );
        let next: Vec<_> = self.spares.by_key.range(after).take(most).collect();
        let unneeded = next.iter().filter(|(key, spare)| !self.needs_spare(key, spare));
        let unneeded: Vec<Bytes> = unneeded.map(|(key, _)| Bytes::clone(key)).collect();
        // With fewer, this was the end, and the next call begins again.
        if let Some((last, _)) = next.get(most - 1) {
            self.spares.looked_at = Bytes::clone(last);
        }
        unneeded.iter().for_each(|key| self.drop_spare(key));
    }

    fn needs_spare(&self, key: &[u8], spare: &Spare) -> bool {
        partition_of(key, &self.layout).is_some_and(|partition| {
            let clock = self.clocks.get(partition);
            let is_handed_over = clock.is_empty() && !self.is_recovering(partition);
            !is_handed_over && !spare.context.is_subset(clock)
        })
    }
}

fn name_of(key: &[u8]) -> Bytes {
    [PREFIX, key].concat().into()
}
