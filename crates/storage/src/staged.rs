//! Changes that are not committed yet. Reads see them, and a commit turns them into one batch.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use crate::engine::{Batch, Engine, EngineError, Space};
use crate::record;

/// Staged changes by space and key; `None` deletes. Only the last change to a record is kept.
#[derive(Debug, Default)]
pub(crate) struct Staged {
    spaces: [BTreeMap<Bytes, Option<Bytes>>; Space::ALL.len()],
    /// Includes changes that were replaced by later ones. Kept as a sum because the node asks for it in every round.
    bytes: usize,
}

impl Staged {
    pub(crate) fn put(&mut self, space: Space, key: Bytes, frame: Bytes) {
        self.bytes += key.len() + frame.len();
        self.space_mut(space).insert(key, Some(frame));
    }

    pub(crate) fn delete(&mut self, space: Space, key: Bytes) {
        self.bytes += key.len();
        self.space_mut(space).insert(key, None);
    }

    pub(crate) fn changes(&self, space: Space, key: &[u8]) -> bool {
        self.space(space).contains_key(key)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.spaces.iter().all(BTreeMap::is_empty)
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn take(&mut self) -> Batch {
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
        batch
    }

    pub(crate) fn clear(&mut self) {
        *self = Staged::default();
    }

    /// Reads a record's payload as it will be after the commit.
    pub(crate) fn read(&self, engine: &impl Engine, space: Space, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        match self.space(space).get(key) {
            Some(staged) => staged.clone().map(|frame| record::open(space, key, frame)).transpose(),
            None => record::read(engine, space, key),
        }
    }

    /// As [`Staged::read`], but does not check the record.
    pub(crate) fn read_frame(
        &self,
        engine: &impl Engine,
        space: Space,
        key: &[u8],
    ) -> Result<Option<Bytes>, EngineError> {
        match self.space(space).get(key) {
            Some(staged) => Ok(staged.clone()),
            None => engine.get(space, key),
        }
    }

    pub(crate) fn range<'a>(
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
