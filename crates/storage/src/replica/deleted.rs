//! Deleted keys that remember versions of linked clusters. Their records stay until the node says that no cluster needs them any more.

use annulus_causality::Replaced;
use annulus_ring::Address;

use super::{IndexPage, Replica, object_key};
use crate::engine::{Engine, EngineError, Space};
use crate::index::{self, Deletion};

impl<E: Engine> Replica<E> {
    /// Reads `max_keys` keys of the index, and returns the deleted ones.
    pub fn deleted_keys(&self, from: &[u8], max_keys: usize) -> Result<IndexPage, EngineError> {
        self.index_page(from, max_keys, |scope, frame| {
            matches!(index::open(scope, frame), Ok((_, Some(_))))
        })
    }

    /// Removes the record of a deleted key, unless it is needed. Returns whether it was removed.
    pub fn forget_deleted(
        &mut self,
        address: &Address,
        is_needed: impl FnOnce(Deletion, &Replaced) -> bool,
    ) -> Result<bool, EngineError> {
        self.check()?;
        let key = object_key(address);
        let scope = index::scope_of(&key);
        // The key may have a staged change. Damaged records are left to reads and to the scrub.
        let frame = self.staged.read_frame(&self.engine, Space::Index, &scope)?;
        let Some(Ok((_, Some(deletion)))) = frame.map(|frame| index::open(&scope, &frame)) else {
            return Ok(false);
        };
        let Ok(before) = self.stored(&key) else {
            return Ok(false);
        };
        let may_go =
            before.versions().is_empty() && before.replaced().is_some_and(|replaced| !is_needed(deletion, replaced));
        if may_go {
            let after = before.clone().without_replaced();
            self.stage_object(address.partition, &key, before, after);
        }
        Ok(may_go)
    }

    /// Notes in the index that the record of a deleted key changes with the next batch.
    pub(super) fn stage_deleted(&mut self, object_key: &[u8]) {
        let deletion = Deletion {
            batch: self.next_batch,
            wall_ms: self.wall_ms,
        };
        let scope = index::scope_of(object_key);
        let frame = deletion.seal(&scope);
        self.staged.put(Space::Index, scope, frame);
    }
}
