//! Stores hints: writes that this node keeps, as a fallback, for unreachable owners.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use annulus_causality::{CausalContext, DecodeError, Object, Reader};
use annulus_ring::{Address, Layout, NodeId};
use bytes::Bytes;

use super::Replica;
use crate::engine::{Engine, EngineError, Space};
use crate::hints::{self, Hint, HintCount, HintError, OverdueHint, StoredHint};
use crate::record;

impl<E: Engine> Replica<E> {
    /// Loads the hints. Damaged ones are remembered and skipped, so that the others can still be delivered.
    pub(super) fn load_hints(&mut self) -> Result<(), EngineError> {
        self.hints.reset();
        let (hints, damaged, layout) = (&mut self.hints, self.damaged_hints.get_mut(), &self.layout);
        damaged.clear();
        self.engine.scan(Space::Hint, &[], None, &mut |key, frame| {
            let place = hints::parse_key(key);
            let hint = read_hint(key, Bytes::copy_from_slice(frame), layout);
            match (place, hint) {
                (Some((owner, sequence)), Ok(hint)) => hints.insert(owner, sequence, &hint, frame.len()),
                (place, _) => {
                    place.into_iter().for_each(|(_, sequence)| hints.skip(sequence));
                    damaged.insert(Bytes::copy_from_slice(key));
                }
            }
            ControlFlow::Continue(())
        })
    }

    /// Stores a hint: `delta`, filled, is what the owner will join. Returns the hint's sequence number. If `delta` has versions of other
    /// writes, the last such hint of this owner, key and actor is folded into it.
    ///
    /// # Errors
    /// [`HintError::Full`] if the owner's hints have reached their limit.
    pub fn hint(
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
        let earlier = self.hints.last_foldable(owner, &hint);
        // If the earlier one cannot be read, it stays by itself.
        let earlier = earlier.and_then(|sequence| Some((sequence, self.stored_hint(owner, sequence).ok()?)));
        let (hint, replaces) = match earlier {
            Some((sequence, earlier)) => (hint.folded_with(earlier), Some(sequence)),
            None => (hint, None),
        };
        let place = (owner, self.hints.next_sequence());
        self.keep_hint(place, &hint, replaces, self.hints.limit_bytes)
    }

    /// Keeps the write of a hint for another owner, too. This may use twice the limit. Otherwise the hints of two owners could wait for ever,
    /// each until there is room among the hints of the other one.
    ///
    /// # Errors
    /// As [`Replica::hint`].
    pub fn copy_hint(&mut self, hint: &Hint, owner: NodeId, expires_wall_ms: u64) -> Result<u64, HintError> {
        let sequence = self.hints.next_sequence();
        let hint = StoredHint {
            address: hint.address.clone(),
            dots: hint.dots.clone(),
            delta: hint.object.clone(),
            expires_wall_ms,
        };
        self.keep_hint((owner, sequence), &hint, None, self.hints.limit_bytes.saturating_mul(2))
    }

    fn keep_hint(
        &mut self,
        (owner, sequence): (NodeId, u64),
        hint: &StoredHint,
        replaces: Option<u64>,
        limit_bytes: u64,
    ) -> Result<u64, HintError> {
        self.check()?;
        let key = hints::key(owner, sequence);
        let frame = record::seal(Space::Hint, &key, |out| hint.encode(out));
        self.hints.check_room(owner, frame.len(), replaces, limit_bytes)?;
        self.hints.insert(owner, sequence, hint, frame.len());
        self.staged.put(Space::Hint, key, frame);
        if let Some(folded) = replaces {
            self.hints.remove_folded(owner, folded);
            self.staged.delete(Space::Hint, hints::key(owner, folded));
        }
        Ok(sequence)
    }

    /// Whether there is already a hint for this owner with this key and these dots.
    pub fn has_hint(&self, owner: NodeId, address: &Address, dots: &CausalContext) -> bool {
        let scope = address.scope();
        let is_same = |hint: StoredHint| hint.dots == *dots && hint.address.scope() == scope;
        let mut candidates = self.hints.of_write(owner, &scope, dots);
        candidates.any(|sequence| self.stored_hint(owner, sequence).is_ok_and(is_same))
    }

    /// Returns an owner's hints after a sequence number (0 for the first), in order. Stops at about `max_bytes` of values, but
    /// returns at least one hint if there is any.
    pub fn hints(&self, owner: NodeId, after_sequence: u64, max_bytes: usize) -> Result<Vec<Hint>, EngineError> {
        self.check()?;
        let mut found = Vec::new();
        let mut bytes = 0;
        for sequence in self.hints.after(owner, after_sequence) {
            let hint = match self.stored_hint(owner, sequence) {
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
            bytes += object
                .versions()
                .iter()
                .map(|(_, version)| version.value.len())
                .sum::<usize>()
                + 256;
            if bytes > max_bytes && !found.is_empty() {
                break;
            }
            found.push(Hint {
                sequence,
                address,
                dots,
                object,
                expires_wall_ms,
            });
        }
        Ok(found)
    }

    fn stored_hint(&self, owner: NodeId, sequence: u64) -> Result<StoredHint, EngineError> {
        let key = hints::key(owner, sequence);
        let payload = self.staged.read(&self.engine, Space::Hint, &key);
        let hint = payload.and_then(|payload| {
            let payload = payload.ok_or_else(|| record::damaged(Space::Hint, &key, "it is missing"))?;
            record::decode(Space::Hint, &key, payload, |reader| {
                StoredHint::decode(reader, &self.layout)
            })
        });
        if matches!(hint, Err(EngineError::Damaged { .. })) {
            self.damaged_hints.borrow_mut().insert(key);
        }
        hint
    }

    /// Drops the damaged hints found so far. Returns the owner of each, or `None` if even its key is damaged.
    pub fn drop_damaged_hints(&mut self) -> Vec<Option<NodeId>> {
        let damaged = self.damaged_hints.take().into_iter();
        let dropped = damaged.map(|key| {
            let place = hints::parse_key(&key);
            if let Some((owner, sequence)) = place {
                self.forget_hint(owner, sequence);
            }
            self.staged.delete(Space::Hint, key);
            place.map(|(owner, _)| owner)
        });
        dropped.collect()
    }

    /// Keeps a hint under its sequence number, so that its owner can ask for it. A fold would give it another one.
    pub fn stop_folding_hint(&mut self, owner: NodeId, sequence: u64) {
        self.hints.stop_folding(owner, sequence);
    }

    /// Drops a delivered hint. Does nothing if it is gone already.
    pub fn forget_hint(&mut self, owner: NodeId, sequence: u64) {
        if self.hints.remove(owner, sequence) {
            self.staged.delete(Space::Hint, hints::key(owner, sequence));
        }
    }

    /// Returns hints that have passed their deadline, oldest first, at most 4096.
    pub fn overdue_hints(&self, wall_ms: u64) -> Vec<OverdueHint> {
        self.hints.overdue(wall_ms, &self.layout)
    }

    /// Sets a new deadline for a hint. A restart restores the original one.
    pub fn postpone_hint(&mut self, hint: OverdueHint, until_wall_ms: u64) {
        self.hints.postpone(hint.owner, hint.sequence, until_wall_ms);
    }

    /// Number and size of the hints for each owner.
    pub fn hint_summary(&self) -> BTreeMap<NodeId, HintCount> {
        self.hints.summary()
    }

    /// The owners for which there are hints of this key.
    pub fn hinted_owners(&self, address: &Address) -> BTreeSet<NodeId> {
        self.hints.of_scope(&address.scope()).map(|(owner, _)| owner).collect()
    }

    /// Joins the hints for a key. Without any, returns an empty object.
    pub fn hinted(&self, address: &Address) -> Result<Object, EngineError> {
        self.check()?;
        self.hints.joined(&address.scope(), |owner, sequence| {
            Ok(self.stored_hint(owner, sequence)?.delta)
        })
    }
}

fn read_hint(key: &[u8], frame: Bytes, layout: &Layout) -> Result<StoredHint, EngineError> {
    let payload = record::open(Space::Hint, key, frame)?;
    let decode = |reader: &mut Reader| -> Result<StoredHint, DecodeError> { StoredHint::decode(reader, layout) };
    record::decode(Space::Hint, key, payload, decode)
}
