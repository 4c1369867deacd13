//! Reads objects, and remembers what the next write or comparison needs of them.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

use annulus_causality::{CausalContext, Object};
use annulus_mutants::{Mutant, planted};
use annulus_ring::{Address, PartitionId, Placement};
use bytes::Bytes;

use super::Replica;

use super::keys::{inline_object_key, partition_of, placement_of, position_of};
use crate::digests::tag_of;
use crate::engine::{Engine, EngineError, Space};
use crate::{index, record};

/// Estimated size of an object without its values.
pub(super) const OBJECT_BYTES: usize = 64;

/// Object records in key order, and where the scan stopped if it reached its limit.
pub(super) type Frames = (BTreeMap<Bytes, Bytes>, Option<Bytes>);

impl<E: Engine> Replica<E> {
    /// Reads an object, filled with its partition's clock. For a missing key, returns an object without versions and with that
    /// clock.
    pub fn read(&self, address: &Address) -> Result<Object, EngineError> {
        self.disk.check()?;
        let key = inline_object_key(address);
        Ok(self.fill(address.partition, &key, self.stored(&key)?))
    }

    /// [`Replica::read`] for a key that is written next. Then the write need not read it again.
    pub fn read_to_write(&self, address: &Address) -> Result<Object, EngineError> {
        self.disk.check()?;
        let key = inline_object_key(address);
        let object = self.stored(&key)?;
        let filled = self.fill(address.partition, &key, object.clone());
        self.recent.replace(Some((key, object)));
        Ok(filled)
    }

    fn fill(&self, partition: PartitionId, key: &[u8], stored: Object) -> Object {
        if planted(Mutant::NotFilled) {
            stored.fill(&CausalContext::new())
        } else {
            stored.fill(&self.known(partition, key))
        }
    }

    /// Whether the key's object is known to have this [digest](Object::digest). Never reads the record, so `false` proves nothing.
    pub fn remembers_digest(&self, address: &Address, digest: u64) -> bool {
        let key = inline_object_key(address);
        self.disk.check().is_ok() && tag_of(&key, digest).is_some_and(|tag| self.digests.has(address.position, tag))
    }

    /// [`Replica::read`], after which the replica [remembers](Replica::remembers_digest) the object's digest for a while.
    pub fn read_to_compare(&mut self, address: &Address) -> Result<Object, EngineError> {
        let object = self.read(address)?;
        self.remember_digest(&inline_object_key(address), &object);
        Ok(object)
    }

    pub(super) fn remember_digest(&mut self, key: &[u8], object: &Object) {
        if let Some(tag) = tag_of(key, object.digest()) {
            self.digests.remember(position_of(key), tag);
        }
    }

    /// The dots incorporated for this key: the partition's clock, and what [known ranges](crate::known_ranges) add to it.
    pub(super) fn known(&self, partition: PartitionId, key: &[u8]) -> Cow<'_, CausalContext> {
        let mut known = Cow::Borrowed(self.clocks.get(partition));
        for clock in self.known_ranges.of(partition, key) {
            known.to_mut().union(clock);
        }
        known
    }

    /// The object as it is stored, without the context that the clock covers.
    pub(super) fn stored(&self, key: &[u8]) -> Result<Object, EngineError> {
        if let Some((of, object)) = self.recent.take()
            && *of == *key
        {
            return Ok(object);
        }
        match self.disk.read(Space::Object, key)? {
            Some(payload) => record::decode(Space::Object, key, payload, Object::decode),
            None => self.absent(key),
        }
    }

    /// Returns the [spare](super::spares) of a key without a record, or else an empty object. But if the index lists the key, the record was
    /// lost, and must not read as a delete. Exception: the index of a recovered partition may still list keys that were lost before.
    pub(super) fn absent(&self, key: &[u8]) -> Result<Object, EngineError> {
        let spare = self.spares.get(&self.disk, key)?.map(|frame| read_object(key, frame));
        if partition_of(key, &self.layout).is_some_and(|partition| self.unchecked.contains(partition)) {
            return spare.unwrap_or_else(|| Ok(Object::default()));
        }
        let scope = index::scope_of(key);
        let indexed = self.disk.read_frame(Space::Index, &scope);
        let known = indexed.and_then(|indexed| match (indexed, spare) {
            (None, None) => Ok(Object::default()),
            (None, Some(spare)) => spare,
            // Only if the key is listed as deleted. Otherwise a value came after the spare, and its record is lost.
            (Some(frame), Some(spare)) if matches!(index::open(&scope, &frame), Ok((_, Some(_)))) => spare,
            (Some(_), _) => Err(record::damaged(
                Space::Object,
                key,
                "it is missing, although the index lists the key",
            )),
        });
        if matches!(known, Err(EngineError::Damaged { .. })) {
            self.lost.borrow_mut().insert(Bytes::copy_from_slice(key));
        }
        known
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
        let is_wanted = |placement| placement == partition.placement;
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
        self.engine()
            .scan(Space::Object, from, Some(until), &mut |key, frame| {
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
            .spares
            .range(&self.disk, from, until)?
            .into_iter()
            .filter(|(key, _)| is_wanted(key))
        {
            frames.entry(key).or_insert(frame);
        }
        let staged = self.disk.staged_range(Space::Object, from, until);
        for (key, frame) in staged.filter(|(key, _)| is_wanted(key)) {
            match frame {
                Some(frame) => _ = frames.insert(key.clone(), frame.clone()),
                None => _ = frames.remove(key),
            }
        }
        Ok((frames, stopped))
    }
}

pub(super) fn read_object(key: &[u8], frame: Bytes) -> Result<Object, EngineError> {
    let payload = record::open(Space::Object, key, frame)?;
    record::decode(Space::Object, key, payload, Object::decode)
}
