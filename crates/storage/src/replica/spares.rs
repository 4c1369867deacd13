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

/// Prefix of the keys of spares, followed by the key of the object.
const PREFIX: &[u8] = b"spare/";
const AFTER_PREFIX: &[u8] = b"spare0";

/// Limit of the memory for spares, roughly. It is enough for about 50,000 deletes. Further spares are read from the disk.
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
    /// `None` if it is damaged.
    fn open(name: &[u8], sealed: Bytes) -> Option<Spare> {
        let frame = record::open(Space::Meta, name, sealed).ok()?;
        let context = read_object(&name[PREFIX.len()..], frame.clone())
            .ok()?
            .context()
            .clone();
        Some(Spare { frame, context })
    }

    fn bytes(&self, key: &[u8]) -> usize {
        key.len() + self.frame.len() + ENTRY_BYTES
    }
}

/// The spares in memory, by the keys of their objects.
#[derive(Debug, Default)]
pub(super) struct Spares {
    by_key: BTreeMap<Bytes, Spare>,
    bytes: usize,
    /// From this key on, the disk may have further spares.
    unloaded_from: Option<Bytes>,
    /// The last key that a batch has looked at.
    looked_at: Bytes,
    /// How many were added since the last batch.
    added: usize,
}

impl Spares {
    fn is_full(&self) -> bool {
        self.bytes >= MAX_BYTES
    }

    /// Whether this key may have a spare that is not in memory.
    fn may_be_unloaded(&self, key: &[u8]) -> bool {
        self.unloaded_from.as_ref().is_some_and(|from| **from <= *key) && !self.by_key.contains_key(key)
    }

    fn insert(&mut self, key: Bytes, spare: Spare) {
        self.bytes += spare.bytes(&key);
        self.by_key.insert(key, spare);
    }
}

impl<E: Engine> Replica<E> {
    /// Loads as many spares as fit into memory.
    pub(super) fn load_spares(&mut self) -> Result<(), EngineError> {
        self.spares = Spares {
            unloaded_from: Some(Bytes::new()),
            ..Spares::default()
        };
        self.load_more_spares(usize::MAX)
    }

    /// Loads some spares if there is room again. Call it just after a commit, when the engine has all of them.
    pub(super) fn refill_spares(&mut self) -> Result<(), EngineError> {
        self.load_more_spares(LOOKED_AT)
    }

    /// Looks at the next spares on the disk. Loads the intact ones, and drops the others.
    fn load_more_spares(&mut self, mut most: usize) -> Result<(), EngineError> {
        let (spares, staged) = (&mut self.spares, &mut self.staged);
        let Some(from) = spares.unloaded_from.as_ref().filter(|_| !spares.is_full()) else {
            return Ok(());
        };
        let mut stopped = None;
        self.engine
            .scan(Space::Meta, &name_of(from), Some(AFTER_PREFIX), &mut |name, sealed| {
                let key = Bytes::copy_from_slice(&name[PREFIX.len()..]);
                if most == 0 || spares.is_full() {
                    stopped = Some(key);
                    return ControlFlow::Break(());
                }
                most -= 1;
                if !spares.by_key.contains_key(&key) {
                    match Spare::open(name, Bytes::copy_from_slice(sealed)) {
                        Some(spare) => spares.insert(key, spare),
                        None => staged.delete(Space::Meta, Bytes::copy_from_slice(name)),
                    }
                }
                ControlFlow::Continue(())
            })?;
        spares.unloaded_from = stopped;
        Ok(())
    }

    /// The spare of a key's record.
    pub(super) fn spare(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        if !self.spares.may_be_unloaded(key) {
            return Ok(self.spares.by_key.get(key).map(|spare| spare.frame.clone()));
        }
        let name = name_of(key);
        let sealed = self.staged.read_frame(&self.engine, Space::Meta, &name)?;
        Ok(sealed.and_then(|sealed| Some(Spare::open(&name, sealed)?.frame)))
    }

    /// The spares of the records in `from <= key < until`.
    pub(super) fn spares_in(&self, from: &[u8], until: &[u8]) -> Result<BTreeMap<Bytes, Bytes>, EngineError> {
        let until = until.max(from);
        let loaded = self
            .spares
            .by_key
            .range::<[u8], _>((Bound::Included(from), Bound::Excluded(until)));
        let mut frames: BTreeMap<_, _> = loaded.map(|(key, spare)| (key.clone(), spare.frame.clone())).collect();
        let Some(first) = self.spares.unloaded_from.as_deref().filter(|first| *first < until) else {
            return Ok(frames);
        };
        let (from, until) = (name_of(from.max(first)), name_of(until));
        self.engine
            .scan(Space::Meta, &from, Some(&until), &mut |name, sealed| {
                // A staged spare can be left out, because its record is staged too.
                if !self.staged.changes(Space::Meta, name)
                    && let Some(spare) = Spare::open(name, Bytes::copy_from_slice(sealed))
                {
                    frames.insert(Bytes::copy_from_slice(&name[PREFIX.len()..]), spare.frame);
                }
                ControlFlow::Continue(())
            })?;
        Ok(frames)
    }

    /// Call this when `frame` becomes the record of `object`.
    pub(super) fn stage_spare(&mut self, key: &[u8], object: &Object, frame: &Bytes) {
        self.drop_spare(key);
        if !object.versions().is_empty() || object.context().is_empty() {
            return;
        }
        let name = name_of(key);
        let sealed = record::seal(Space::Meta, &name, |out| out.extend_from_slice(frame));
        self.staged.put(Space::Meta, name, sealed);
        self.spares.added += 1;
        // Copies, because key and frame may be parts of larger buffers.
        let key = Bytes::copy_from_slice(key);
        if self.spares.is_full() {
            let earlier = self.spares.unloaded_from.take().filter(|from| *from < key);
            self.spares.unloaded_from = earlier.or(Some(key));
        } else {
            let (frame, context) = (Bytes::copy_from_slice(frame), object.context().clone());
            self.spares.insert(key, Spare { frame, context });
        }
    }

    pub(super) fn drop_spare(&mut self, key: &[u8]) {
        let is_stored = match self.spares.by_key.remove(key) {
            Some(spare) => {
                self.spares.bytes -= spare.bytes(key);
                true
            }
            None => self.spares.may_be_unloaded(key) && self.spare(key) != Ok(None),
        };
        if is_stored {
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
