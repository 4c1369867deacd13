//! Deleted keys that remember versions of linked clusters. Their records stay until the node says that no cluster needs them any more.

use std::ops::ControlFlow;

use annulus_causality::Replaced;
use annulus_ring::Bucket;
use bytes::Bytes;

use super::keys::parse_listed;
use super::{Replica, object_key};
use crate::engine::{Engine, EngineError, Space};
use crate::index::{self, Deletion};

/// The result of [`Replica::forget_deleted`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Forgotten {
    /// The number of keys that were forgotten.
    pub keys: u64,
    /// Where to go on. `None` at the end of the index.
    pub next: Option<Bytes>,
}

impl<E: Engine> Replica<E> {
    /// Looks at `max_keys` keys of the index, and removes the records of the deleted ones that are not needed.
    pub fn forget_deleted(
        &mut self,
        from: &[u8],
        max_keys: usize,
        mut is_needed: impl FnMut(&Bucket, Deletion, &Replaced) -> bool,
    ) -> Result<Forgotten, EngineError> {
        self.check()?;
        let (mut looked, mut deleted, mut forgotten) = (0, Vec::new(), Forgotten::default());
        self.engine.scan(Space::Index, from, None, &mut |scope, frame| {
            if looked == max_keys {
                forgotten.next = Some(Bytes::copy_from_slice(scope));
                return ControlFlow::Break(());
            }
            looked += 1;
            if let Ok((_, Some(_))) = index::open(scope, frame) {
                deleted.push(Bytes::copy_from_slice(scope));
            }
            ControlFlow::Continue(())
        })?;
        for scope in deleted {
            // The key may have a staged change. Damaged records are left to reads and to the scrub.
            let frame = self.staged.read_frame(&self.engine, Space::Index, &scope)?;
            let Some(Ok((_, Some(deletion)))) = frame.map(|frame| index::open(&scope, &frame)) else {
                continue;
            };
            let Some(address) = parse_listed(&scope, &self.layout) else {
                continue;
            };
            let key = object_key(&address);
            let Ok(before) = self.stored(&key) else { continue };
            let may_go = |replaced| before.versions().is_empty() && !is_needed(&address.bucket, deletion, replaced);
            if before.replaced().is_some_and(may_go) {
                let after = before.clone().without_replaced();
                self.stage_object(address.partition, &key, before, after);
                forgotten.keys += 1;
            }
        }
        Ok(forgotten)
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
