//! Keeps a second copy of the record of a delete, until the clock covers the deleted writes.
//!
//! Until then, only this record keeps a deleted value out if that arrives late. It has no versions, so no index or fingerprint would show that it
//! has vanished. Other owners would then learn the delete's dot from this replica, and keep the value. So reads use the *spare* if the record is missing.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};

use annulus_causality::{CausalContext, Object};
use bytes::Bytes;

use super::reading::read_object;
use crate::disk::Disk;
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
        let earlier = self.by_key.insert(key, spare);
        debug_assert!(earlier.is_none(), "the bytes of a spare are counted once");
    }

    /// Loads as many spares as fit into memory.
    pub(super) fn load(disk: &mut Disk<impl Engine>) -> Result<Spares, EngineError> {
        let mut spares = Spares {
            unloaded_from: Some(Bytes::new()),
            ..Spares::default()
        };
        spares.load_more(disk, usize::MAX).map(|()| spares)
    }

    /// Loads some spares if there is room again. Call it just after a commit, when the engine has all of them.
    pub(super) fn refill(&mut self, disk: &mut Disk<impl Engine>) -> Result<(), EngineError> {
        debug_assert!(disk.has_nothing_staged(), "the scan sees only committed spares");
        self.load_more(disk, LOOKED_AT)
    }

    /// Looks at the next spares on the disk. Loads the intact ones, and drops the others.
    fn load_more(&mut self, disk: &mut Disk<impl Engine>, mut most: usize) -> Result<(), EngineError> {
        let Some(from) = self.unloaded_from.as_ref().filter(|_| !self.is_full()) else {
            return Ok(());
        };
        let (mut stopped, mut damaged) = (None, Vec::new());
        disk.engine()
            .scan(Space::Meta, &name_of(from), Some(AFTER_PREFIX), &mut |name, sealed| {
                let key = Bytes::copy_from_slice(&name[PREFIX.len()..]);
                if most == 0 || self.is_full() {
                    stopped = Some(key);
                    return ControlFlow::Break(());
                }
                most -= 1;
                if !self.by_key.contains_key(&key) {
                    match Spare::open(name, Bytes::copy_from_slice(sealed)) {
                        Some(spare) => self.insert(key, spare),
                        None => damaged.push(Bytes::copy_from_slice(name)),
                    }
                }
                ControlFlow::Continue(())
            })?;
        damaged.into_iter().for_each(|name| disk.delete(Space::Meta, name));
        self.unloaded_from = stopped;
        Ok(())
    }

    /// The spare of a key's record.
    pub(super) fn get(&self, disk: &Disk<impl Engine>, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        if !self.may_be_unloaded(key) {
            return Ok(self.by_key.get(key).map(|spare| spare.frame.clone()));
        }
        let name = name_of(key);
        let sealed = disk.read_frame(Space::Meta, &name)?;
        Ok(sealed.and_then(|sealed| Some(Spare::open(&name, sealed)?.frame)))
    }

    /// The spares of the records in `from <= key < until`.
    pub(super) fn range(
        &self,
        disk: &Disk<impl Engine>,
        from: &[u8],
        until: &[u8],
    ) -> Result<BTreeMap<Bytes, Bytes>, EngineError> {
        let until = until.max(from);
        let loaded = self
            .by_key
            .range::<[u8], _>((Bound::Included(from), Bound::Excluded(until)));
        let mut frames: BTreeMap<_, _> = loaded.map(|(key, spare)| (key.clone(), spare.frame.clone())).collect();
        let Some(first) = self.unloaded_from.as_deref().filter(|first| *first < until) else {
            return Ok(frames);
        };
        let (from, until) = (name_of(from.max(first)), name_of(until));
        disk.engine()
            .scan(Space::Meta, &from, Some(&until), &mut |name, sealed| {
                // A staged spare can be left out, because its record is staged too.
                if !disk.is_staged(Space::Meta, name)
                    && let Some(spare) = Spare::open(name, Bytes::copy_from_slice(sealed))
                {
                    frames.insert(Bytes::copy_from_slice(&name[PREFIX.len()..]), spare.frame);
                }
                ControlFlow::Continue(())
            })?;
        Ok(frames)
    }

    /// Call this when `frame` becomes the record of `object`.
    pub(super) fn stage(&mut self, disk: &mut Disk<impl Engine>, key: &[u8], object: &Object, frame: &Bytes) {
        self.remove(disk, key);
        if !object.versions().is_empty() || object.context().is_empty() {
            return;
        }
        disk.store(name_of(key), |out| out.extend_from_slice(frame));
        self.added += 1;
        // Copies, because key and frame may be parts of larger buffers.
        let key = Bytes::copy_from_slice(key);
        if self.is_full() {
            let earlier = self.unloaded_from.take().filter(|from| *from < key);
            self.unloaded_from = earlier.or(Some(key));
        } else {
            let (frame, context) = (Bytes::copy_from_slice(frame), object.context().clone());
            self.insert(key, Spare { frame, context });
        }
    }

    pub(super) fn remove(&mut self, disk: &mut Disk<impl Engine>, key: &[u8]) {
        let is_stored = match self.by_key.remove(key) {
            Some(spare) => {
                self.bytes -= spare.bytes(key);
                debug_assert_eq!(self.bytes == 0, self.by_key.is_empty(), "only spares use memory");
                true
            }
            None => self.may_be_unloaded(key) && self.get(disk, key) != Ok(None),
        };
        if is_stored {
            disk.delete(Space::Meta, name_of(key));
        }
    }

    /// Drops some of the spares that are no longer needed. The next call goes on after them. `is_needed` gets a key, and the writes that its record deletes.
    pub(super) fn drop_unneeded(
        &mut self,
        disk: &mut Disk<impl Engine>,
        is_needed: impl Fn(&[u8], &CausalContext) -> bool,
    ) {
        if self.by_key.is_empty() {
            return;
        }
        let most = LOOKED_AT + 2 * std::mem::take(&mut self.added);
        let after = (Bound::Excluded(std::mem::take(&mut self.looked_at)), Bound::Unbounded);
        let next: Vec<_> = self.by_key.range(after).take(most).collect();
        let unneeded = next.iter().filter(|(key, spare)| !is_needed(key, &spare.context));
        let unneeded: Vec<Bytes> = unneeded.map(|(key, _)| Bytes::clone(key)).collect();
        // With fewer, this was the end, and the next call begins again.
        if let Some((last, _)) = next.get(most - 1) {
            self.looked_at = Bytes::clone(last);
        }
        unneeded.iter().for_each(|key| self.remove(disk, key));
    }
}

fn name_of(key: &[u8]) -> Bytes {
    [PREFIX, key].concat().into()
}
