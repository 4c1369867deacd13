//! The engine, and the changes that are not committed to it yet. Reads see these changes, and a commit turns them into
//! one batch.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use annulus_causality::{DecodeError, Reader};
use annulus_ring::PartitionId;
use bytes::Bytes;

use crate::engine::{Batch, Engine, EngineError, Space};
use crate::record;

/// The records of a [`Replica`](crate::Replica). It lends them to its other parts.
#[derive(Debug)]
pub struct Disk<E> {
    engine: E,
    /// Staged changes by space and key; `None` deletes. Only the last change to a record is kept.
    spaces: [BTreeMap<Bytes, Option<Bytes>>; Space::ALL.len()],
    /// Includes changes that were replaced by later ones. Kept as a sum because the node asks for it in every round.
    bytes: usize,
    failed: Option<EngineError>,
}

impl<E: Engine> Disk<E> {
    pub(crate) fn new(engine: E) -> Disk<E> {
        let (spaces, bytes, failed) = Default::default();
        Disk {
            engine,
            spaces,
            bytes,
            failed,
        }
    }

    /// The committed records.
    pub(crate) fn engine(&self) -> &E {
        &self.engine
    }

    /// See [`Engine::take_endangered`].
    pub(crate) fn take_endangered(&mut self) -> Vec<(Bytes, Bytes)> {
        self.engine.take_endangered()
    }

    /// Remembers how a commit has ended. After a failure, the replica's memory does not match the records.
    pub(crate) fn note_result(&mut self, result: Result<(), EngineError>) -> Result<(), EngineError> {
        self.failed = result.as_ref().err().cloned();
        result
    }

    /// Fails if a commit has failed.
    pub(crate) fn check(&self) -> Result<(), EngineError> {
        match &self.failed {
            None => Ok(()),
            Some(error) => Err(EngineError::Failed {
                detail: error.to_string(),
            }),
        }
    }

    /// Checks that the disk has room for another batch, before a request is accepted.
    pub fn room(&self) -> Result<(), EngineError> {
        self.check()?;
        self.engine.room()
    }

    pub(crate) fn put(&mut self, space: Space, key: Bytes, frame: Bytes) {
        self.bytes += key.len() + frame.len();
        self.space_mut(space).insert(key, Some(frame));
    }

    pub(crate) fn delete(&mut self, space: Space, key: Bytes) {
        self.bytes += key.len();
        self.space_mut(space).insert(key, None);
    }

    pub(crate) fn is_staged(&self, space: Space, key: &[u8]) -> bool {
        self.space(space).contains_key(key)
    }

    pub(crate) fn has_nothing_staged(&self) -> bool {
        self.spaces.iter().all(BTreeMap::is_empty)
    }

    pub(crate) fn staged_bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn commit(&mut self) -> Result<(), EngineError> {
        debug_assert!(self.failed.is_none(), "no batch follows a failed one");
        self.bytes = 0;
        let mut batch = Batch::with_capacity(self.spaces.iter().map(BTreeMap::len).sum());
        for space in Space::ALL {
            if self.space(space).is_empty() {
                continue;
            }
            for (key, value) in std::mem::take(self.space_mut(space)) {
                match value {
                    Some(value) => batch.put(space, key, value),
                    None => batch.delete(space, key),
                }
            }
        }
        self.engine.apply(batch)
    }

    /// Reads a record's payload as it will be after the commit.
    pub(crate) fn read(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        match self.space(space).get(key) {
            Some(staged) => staged.clone().map(|frame| record::open(space, key, frame)).transpose(),
            None => record::read(&self.engine, space, key),
        }
    }

    /// As [`Disk::read`], but does not check the record.
    pub(crate) fn read_frame(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        match self.space(space).get(key) {
            Some(staged) => Ok(staged.clone()),
            None => self.engine.get(space, key),
        }
    }

    /// Reads and decodes one of the replica's own records.
    pub(crate) fn load<T>(
        &self,
        name: &[u8],
        decode: impl FnOnce(&mut Reader) -> Result<T, DecodeError>,
    ) -> Result<Option<T>, EngineError> {
        let payload = self.read(Space::Meta, name)?;
        payload
            .map(|payload| record::decode(Space::Meta, name, payload, decode))
            .transpose()
    }

    /// Stages one of the replica's own records.
    pub(crate) fn store(&mut self, name: impl Into<Bytes>, encode: impl FnOnce(&mut Vec<u8>)) {
        let name = name.into();
        let frame = record::seal(Space::Meta, &name, encode);
        self.put(Space::Meta, name, frame);
    }

    /// Stages a set of partitions. An empty one has no record.
    pub(crate) fn store_partitions(&mut self, name: &'static [u8], partitions: &BTreeSet<PartitionId>) {
        if partitions.is_empty() {
            self.delete(Space::Meta, name.into());
        } else {
            self.store(name, |out| record::put_partitions(out, partitions));
        }
    }

    pub(crate) fn staged_range<'a>(
        &'a self,
        space: Space,
        from: &[u8],
        until: &[u8],
    ) -> impl Iterator<Item = (&'a Bytes, &'a Option<Bytes>)> {
        let until = until.max(from);
        self.space(space)
            .range::<[u8], _>((Bound::Included(from), Bound::Excluded(until)))
    }

    fn space(&self, space: Space) -> &BTreeMap<Bytes, Option<Bytes>> {
        &self.spaces[usize::from(space.tag()) - 1]
    }

    fn space_mut(&mut self, space: Space) -> &mut BTreeMap<Bytes, Option<Bytes>> {
        &mut self.spaces[usize::from(space.tag()) - 1]
    }
}
