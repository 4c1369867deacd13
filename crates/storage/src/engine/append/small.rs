//! The small records: those of all spaces except objects. The latest ones are in memory, and the others in a fjall database.
//!
//! The log has all of them, so the database need not be synced for each batch. Records of the replication log are usually deleted
//! before they would move there. The database also says up to which place in the log it has all changes. So a restart does not repeat
//! them.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;

use super::place::Position;
use crate::engine::fjall::FjallEngine;
use crate::engine::{Batch, Engine, EngineError, Fetch, Space, Visit};

/// Changes of this size begin to move to the database.
const MOVE_BYTES: usize = 8 << 20;

/// Where the database keeps the place in the log up to which it has all changes. It has no objects, so this space is free.
const MOVED: (Space, &[u8]) = (Space::Object, b"moved");

/// What a change takes in memory besides its key and value, roughly.
pub(super) const CHANGE_BYTES: usize = 100;

type Changes = BTreeMap<Bytes, Option<Bytes>>;

pub(super) struct Small {
    database: FjallEngine,
    latest: Layer,
    /// Changes that move to the database, once the log up to `moves_after` is synced. Otherwise the database could be ahead of the log
    /// after a power loss.
    moving: Layer,
    moves_after: u64,
    /// When `moving` is empty, the database has all changes up to this place in the log.
    moves_until: Position,
    /// The database has all changes up to this place.
    moved: Position,
    /// How often changes began to move.
    moves: u64,
    /// The greatest key of each space that was ever outside `latest`.
    greatest: [Option<Bytes>; Space::ALL.len()],
}

#[derive(Debug, Default)]
struct Layer {
    spaces: [Changes; Space::ALL.len()],
    bytes: usize,
}

fn at(space: Space) -> usize {
    usize::from(space.tag()) - 1
}

impl Small {
    pub(super) fn new(database: FjallEngine) -> Result<Small, EngineError> {
        let mut greatest = [const { None }; Space::ALL.len()];
        for space in Space::ALL {
            greatest[at(space)] = database.greatest_key(space)?;
        }
        let moved = database.get(MOVED.0, MOVED.1)?;
        Ok(Small {
            moved: moved.and_then(|moved| Position::decode(&moved)).unwrap_or_default(),
            moves_until: Position::default(),
            database,
            latest: Layer::default(),
            moving: Layer::default(),
            moves_after: 0,
            moves: 0,
            greatest,
        })
    }

    pub(super) fn set(&mut self, space: Space, key: Bytes, value: Option<Bytes>) {
        let is_only_here = self.greatest[at(space)].as_ref().is_none_or(|greatest| *greatest < key);
        let key_bytes = key.len() + CHANGE_BYTES;
        let size = |value: &Option<Bytes>| key_bytes + value.as_ref().map_or(0, Bytes::len);
        let changes = &mut self.latest.spaces[at(space)];
        let before = if value.is_none() && is_only_here {
            changes.remove(&key)
        } else {
            self.latest.bytes += size(&value);
            changes.insert(key, value)
        };
        self.latest.bytes -= before.as_ref().map_or(0, size);
    }

    pub(super) fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let changed = |layer: &Layer| layer.spaces[at(space)].get(key).cloned();
        match changed(&self.latest).or_else(|| changed(&self.moving)) {
            Some(value) => Ok(value),
            None => self.database.get(space, key),
        }
    }

    pub(super) fn fetch(&self, space: Space, key: &[u8]) -> Option<Fetch> {
        let is_here = |layer: &Layer| layer.spaces[at(space)].contains_key(key);
        let is_needed = self.database.lookups_wait() && !is_here(&self.latest) && !is_here(&self.moving);
        is_needed.then(|| self.database.fetch(space, key))?
    }

    pub(super) fn scan(
        &self,
        space: Space,
        from: &[u8],
        until: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), EngineError> {
        let mut changes = self.changes(space, from, until).peekable();
        let mut flow = ControlFlow::Continue(());
        self.database.scan(space, from, until, &mut |key, value| {
            while let Some((changed, new)) = changes.next_if(|(changed, _)| changed[..] <= *key) {
                let is_replaced = changed[..] == *key;
                if let Some(new) = new {
                    flow = visit(changed, new);
                }
                if flow.is_break() || is_replaced {
                    return flow;
                }
            }
            flow = visit(key, value);
            flow
        })?;
        for (key, value) in changes {
            if flow.is_break() {
                break;
            }
            if let Some(value) = value {
                flow = visit(key, value);
            }
        }
        Ok(())
    }

    /// The changes that are not in the database yet, in key order.
    fn changes(
        &self,
        space: Space,
        from: &[u8],
        until: Option<&[u8]>,
    ) -> impl Iterator<Item = (&Bytes, &Option<Bytes>)> {
        let range = (Bound::Included(from), until.map_or(Bound::Unbounded, Bound::Excluded));
        let mut latest = self.latest.spaces[at(space)].range::<[u8], _>(range).peekable();
        let mut moving = self.moving.spaces[at(space)].range::<[u8], _>(range).peekable();
        std::iter::from_fn(move || match (latest.peek(), moving.peek()) {
            (Some((new, _)), Some((old, _))) if old < new => moving.next(),
            (Some((new, _)), Some((old, _))) => {
                if old == new {
                    moving.next();
                }
                latest.next()
            }
            (None, _) => moving.next(),
            _ => latest.next(),
        })
    }

    /// Whether so many changes are waiting that they should move.
    pub(super) fn is_large(&self) -> bool {
        self.latest.bytes > MOVE_BYTES
    }

    /// Whether changes are being moved to the database.
    pub(super) fn is_moving(&self) -> bool {
        !self.moving.spaces.iter().all(Changes::is_empty)
    }

    /// How often changes began to move.
    pub(super) fn moves(&self) -> u64 {
        self.moves
    }

    /// Up to this place in the log, the database has all changes.
    pub(super) fn moved(&self) -> Position {
        self.moved
    }

    /// Lets the latest changes move once the log up to `written` is synced. The earlier ones must have moved. `end` is the present end of the
    /// log.
    pub(super) fn begin_to_move(&mut self, written: u64, end: Position) {
        self.moving = std::mem::take(&mut self.latest);
        (self.moves_after, self.moves_until) = (written, end);
        self.moves += 1;
        for (greatest, changes) in self.greatest.iter_mut().zip(&self.moving.spaces) {
            let last = changes.last_key_value().map(|(key, _)| key.clone());
            *greatest = greatest.take().max(last);
        }
    }

    /// Moves all changes now. The log must be synced up to its present end.
    pub(super) fn move_all(&mut self, end: Position) -> Result<(), EngineError> {
        while self.is_moving() {
            self.move_some(MOVE_BYTES / 8)?;
        }
        self.begin_to_move(0, end);
        while self.is_moving() {
            self.move_some(MOVE_BYTES / 8)?;
        }
        Ok(())
    }

    pub(super) fn moves_after(&self) -> u64 {
        self.moves_after
    }

    /// Moves changes of about so many bytes to the database.
    pub(super) fn move_some(&mut self, mut bytes: usize) -> Result<(), EngineError> {
        let mut batch = Batch::new();
        for space in Space::ALL {
            while bytes > 0
                && let Some((key, value)) = self.moving.spaces[at(space)].pop_first()
            {
                bytes = bytes.saturating_sub(key.len() + value.as_ref().map_or(0, Bytes::len) + CHANGE_BYTES);
                match value {
                    Some(value) => batch.put(space, key, value),
                    None => batch.delete(space, key),
                }
            }
        }
        if !self.is_moving() && self.moved.is_before(&self.moves_until) {
            self.moved = self.moves_until;
            batch.put(MOVED.0, MOVED.1, self.moved.encode());
        }
        if batch.is_empty() {
            Ok(())
        } else {
            self.database.apply(batch)?;
            // Without the mark, an emptied journal could get a later `MOVED`, and a restart would skip the lost changes.
            self.database.mark_journal()
        }
    }

    pub(super) fn database(&self) -> &FjallEngine {
        &self.database
    }
}
