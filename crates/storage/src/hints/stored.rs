//! Stores hints: writes that this node keeps, as a fallback, for unreachable owners.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use annulus_causality::{CausalContext, Object, put_varint};
use annulus_ring::{Address, Layout, NodeId};
use bytes::Bytes;

use super::{HintIndex, OVERDUE_AT_ONCE};
use crate::disk::Disk;
use crate::engine::{Engine, EngineError, Space};
use crate::hints::{self, Hint, HintCount, HintError, OverdueHint, StoredHint};
use crate::record;
use crate::replica::{Sender, object_key, parse_listed};

/// The hints with smaller sequence numbers than this record's are outdated. New hints get larger numbers, so the record can stay.
const OUTDATED: &[u8] = b"outdated-hints";

/// Reads the hints of a [`Replica`](crate::Replica).
#[derive(Debug)]
pub struct Hints<'a, E> {
    pub(crate) index: &'a HintIndex,
    pub(crate) disk: &'a Disk<E>,
    pub(crate) layout: &'a Layout,
}

impl<E: Engine> Hints<'_, E> {
    /// Whether there is already a hint for this owner with this key and these dots.
    pub fn contains(&self, owner: NodeId, address: &Address, dots: &CausalContext) -> bool {
        let scope = address.scope();
        let is_same = |hint: StoredHint| hint.dots == *dots && hint.address.scope() == scope;
        let mut candidates = self.index.of_write(owner, &scope, dots);
        candidates.any(|sequence| self.read(owner, sequence).is_ok_and(is_same))
    }

    /// Returns an owner's hints after a sequence number (0 for the first), in order. Stops at about `max_bytes` of values, but
    /// returns at least one hint if there is any.
    pub fn after(&self, owner: NodeId, after_sequence: u64, max_bytes: usize) -> Result<Vec<Hint>, EngineError> {
        self.disk.check()?;
        let mut found = Vec::new();
        let mut bytes = 0;
        for sequence in self.index.after(owner, after_sequence) {
            let hint = match self.read(owner, sequence) {
                // Skip it: the hints after it can still be delivered.
                Err(EngineError::Damaged { .. }) => continue,
                hint => hint?,
            };
            let StoredHint {
                address,
                dots,
                delta: object,
                expires_wall_ms,
            } = hint;
            bytes += object.value_bytes() + 256;
            if bytes > max_bytes && !found.is_empty() {
                break;
            }
            found.push(Hint {
                sequence,
                address,
                dots,
                object,
                expires_wall_ms,
                sender: if self.index.is_outdated(sequence) {
                    Sender::Outdated
                } else {
                    Sender::Current
                },
            });
        }
        Ok(found)
    }

    fn read(&self, owner: NodeId, sequence: u64) -> Result<StoredHint, EngineError> {
        let key = hints::key(owner, sequence);
        let payload = self.disk.read(Space::Hint, &key);
        let hint = payload.and_then(|payload| {
            let payload = payload.ok_or_else(|| record::damaged(Space::Hint, &key, "it is missing"))?;
            record::decode(Space::Hint, &key, payload, |reader| {
                StoredHint::decode(reader, self.layout)
            })
        });
        if matches!(hint, Err(EngineError::Damaged { .. })) {
            self.index.damaged.borrow_mut().insert(key);
        }
        hint
    }

    /// Returns hints that have passed their deadline, oldest first, at most 4096.
    pub fn overdue(&self, wall_ms: u64) -> Vec<OverdueHint> {
        let overdue = self
            .index
            .deadlines
            .iter()
            .take_while(|(deadline, ..)| *deadline <= wall_ms);
        let overdue = overdue.take(OVERDUE_AT_ONCE).filter_map(|&(_, owner, sequence)| {
            let (_, entries) = self.index.owners.get(&owner)?;
            let entry = entries.get(&sequence)?;
            Some(OverdueHint {
                owner,
                sequence,
                partition: parse_listed(&entry.scope, self.layout)?.partition,
            })
        });
        overdue.collect()
    }

    /// Number and size of the hints for each owner.
    pub fn summary(&self) -> BTreeMap<NodeId, HintCount> {
        self.index
            .owners
            .iter()
            .map(|(owner, (count, _))| (*owner, *count))
            .collect()
    }

    /// Whether there are no hints at all.
    pub fn is_empty(&self) -> bool {
        self.index.owners.is_empty()
    }

    /// The owners for which there are hints of this key.
    pub fn owners_of(&self, address: &Address) -> BTreeSet<NodeId> {
        self.index.of_scope(&address.scope()).map(|(owner, _)| owner).collect()
    }

    /// Joins all hints for a key, also outdated ones.
    pub fn all_joined(&self, address: &Address) -> Result<Object, EngineError> {
        self.disk.check()?;
        let scope = address.scope();
        let mut hints = self.index.of_scope(&scope);
        hints.try_fold(Object::default(), |joined, (owner, sequence)| {
            Ok(joined.join(self.read(owner, sequence)?.delta))
        })
    }

    /// Joins the hints for a key that are not [outdated](HintsMut::mark_outdated). Without any, returns an empty object.
    pub fn joined(&self, address: &Address) -> Result<Object, EngineError> {
        self.disk.check()?;
        self.index.joined(&address.scope(), |owner, sequence| {
            Ok(self.read(owner, sequence)?.delta)
        })
    }

    /// The keys that this replica has hints for, in the order of objects.
    pub(crate) fn keys(&self) -> BTreeMap<Bytes, Address> {
        let scopes = self.index.scopes(&[], &[u8::MAX]);
        let addresses = scopes.filter_map(|(scope, _)| parse_listed(scope, self.layout));
        addresses.map(|address| (object_key(&address), address)).collect()
    }

    /// The number of hints that cannot be read.
    pub(crate) fn count_damaged(&self) -> usize {
        self.index.damaged.borrow().len()
    }
}

/// Changes the hints of a [`Replica`](crate::Replica).
#[derive(Debug)]
pub struct HintsMut<'a, E> {
    pub(crate) index: &'a mut HintIndex,
    pub(crate) disk: &'a mut Disk<E>,
    pub(crate) layout: &'a Layout,
}

impl<E: Engine> HintsMut<'_, E> {
    fn reader(&self) -> Hints<'_, E> {
        let (index, disk, layout) = (&*self.index, &*self.disk, self.layout);
        Hints { index, disk, layout }
    }

    /// Loads the hints. Damaged ones are remembered and skipped, so that the others can still be delivered.
    pub(crate) fn load(&mut self) -> Result<(), EngineError> {
        let (hints, layout) = (&mut *self.index, self.layout);
        self.disk.engine().scan(Space::Hint, &[], None, &mut |key, frame| {
            let id = hints::parse_key(key);
            let hint = read_hint(key, Bytes::copy_from_slice(frame), layout);
            match (id, hint) {
                (Some((owner, sequence)), Ok(hint)) => hints.insert(owner, sequence, &hint, frame.len()),
                (id, _) => {
                    id.into_iter().for_each(|(_, sequence)| hints.skip(sequence));
                    hints.damaged.get_mut().insert(Bytes::copy_from_slice(key));
                }
            }
            ControlFlow::Continue(())
        })?;
        match self.disk.load(OUTDATED, |reader| reader.varint("sequence")) {
            Ok(below) => self.index.mark_outdated(below.unwrap_or(0)),
            // Any of them may be outdated.
            Err(EngineError::Damaged { .. }) => self.stage_outdated(self.index.next_sequence()),
            Err(error) => return Err(error),
        }
        self.index.mark_inherited();
        Ok(())
    }

    /// Marks the hints that were on the disk when the replica was opened. Call it if the cluster may have gone on without this disk: the hints may then
    /// have [void writes](annulus_causality::Side::may_have_void_write). They are still delivered, but [`Hints::joined`] leaves them out.
    pub fn mark_outdated(&mut self) {
        if let Some(below) = self.index.end_of_inherited() {
            self.stage_outdated(below);
        }
    }

    fn stage_outdated(&mut self, below: u64) {
        self.index.mark_outdated(below);
        self.disk.store(OUTDATED, |out| put_varint(out, below));
    }

    /// Stores a hint: `delta`, filled, is what the owner will join. Returns the hint's sequence number. If `delta` has versions of other
    /// writes, the last such hint of this owner, key and actor is folded into it.
    ///
    /// # Errors
    /// [`HintError::Full`] if the owner's hints have reached their limit.
    pub fn add(
        &mut self,
        owner: NodeId,
        address: &Address,
        dots: &CausalContext,
        delta: Object,
        expires_wall_ms: u64,
    ) -> Result<u64, HintError> {
        let hint = StoredHint {
            address: address.clone(),
            dots: dots.clone(),
            delta,
            expires_wall_ms,
        };
        let earlier = self.index.last_foldable(owner, &hint);
        // If the earlier one cannot be read, it stays by itself.
        let earlier = earlier.and_then(|sequence| Some((sequence, self.reader().read(owner, sequence).ok()?)));
        let (hint, replaces) = match earlier {
            Some((sequence, earlier)) => (hint.folded_with(earlier), Some(sequence)),
            None => (hint, None),
        };
        let id = (owner, self.index.next_sequence());
        self.keep(id, &hint, replaces, self.index.limit_bytes)
    }

    /// Keeps the write of a hint for another owner, too. This may use twice the limit. Otherwise the hints of two owners could wait for ever,
    /// each until there is room among the hints of the other one.
    ///
    /// # Errors
    /// As [`HintsMut::add`].
    pub fn copy(&mut self, hint: &Hint, owner: NodeId, expires_wall_ms: u64) -> Result<u64, HintError> {
        let sequence = if self.index.is_inherited(hint.sequence) {
            // This takes the place of an earlier copy that is damaged.
            self.index.damaged.get_mut().remove(&hints::key(owner, hint.sequence));
            self.forget(owner, hint.sequence);
            hint.sequence
        } else {
            self.index.next_sequence()
        };
        let hint = StoredHint {
            address: hint.address.clone(),
            dots: hint.dots.clone(),
            delta: hint.object.clone(),
            expires_wall_ms,
        };
        self.keep((owner, sequence), &hint, None, self.index.limit_bytes.saturating_mul(2))
    }

    fn keep(
        &mut self,
        (owner, sequence): (NodeId, u64),
        hint: &StoredHint,
        replaces: Option<u64>,
        limit_bytes: u64,
    ) -> Result<u64, HintError> {
        self.disk.check()?;
        let key = hints::key(owner, sequence);
        let frame = record::seal(Space::Hint, &key, |out| hint.encode(out));
        debug_assert!(replaces.is_none_or(|folded| folded < sequence), "folds go forward");
        self.index.check_room(owner, frame.len(), replaces, limit_bytes)?;
        self.index.insert(owner, sequence, hint, frame.len());
        self.disk.put(Space::Hint, key, frame);
        if let Some(folded) = replaces {
            self.index.remove_folded(owner, folded);
            self.disk.delete(Space::Hint, hints::key(owner, folded));
        }
        Ok(sequence)
    }

    /// Drops the damaged hints found so far. Returns the owner of each, or `None` if even its key is damaged.
    pub fn drop_damaged(&mut self) -> Vec<Option<NodeId>> {
        let damaged = self.index.damaged.take().into_iter();
        let dropped = damaged.map(|key| {
            let id = hints::parse_key(&key);
            if let Some((owner, sequence)) = id {
                self.forget(owner, sequence);
            }
            self.disk.delete(Space::Hint, key);
            id.map(|(owner, _)| owner)
        });
        dropped.collect()
    }

    /// Keeps a hint under its sequence number, so that its owner can ask for it. A fold would give it another one.
    pub fn stop_folding(&mut self, owner: NodeId, sequence: u64) {
        if let Some(entry) = self.index.entry_mut(owner, sequence) {
            entry.folds_by = None;
        }
    }

    /// Drops a delivered hint. Does nothing if it is gone already.
    pub fn forget(&mut self, owner: NodeId, sequence: u64) {
        if self.index.remove(owner, sequence) {
            self.disk.delete(Space::Hint, hints::key(owner, sequence));
        }
    }

    /// Sets a new deadline for a hint. A restart restores the original one.
    pub fn postpone(&mut self, hint: OverdueHint, until_wall_ms: u64) {
        let OverdueHint { owner, sequence, .. } = hint;
        if let Some(entry) = self.index.entry_mut(owner, sequence) {
            let before = std::mem::replace(&mut entry.expires_wall_ms, until_wall_ms);
            self.index.deadlines.remove(&(before, owner, sequence));
            self.index.deadlines.insert((until_wall_ms, owner, sequence));
        }
    }
}

fn read_hint(key: &[u8], frame: Bytes, layout: &Layout) -> Result<StoredHint, EngineError> {
    let payload = record::open(Space::Hint, key, frame)?;
    record::decode(Space::Hint, key, payload, |reader| StoredHint::decode(reader, layout))
}
