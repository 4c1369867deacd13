//! Deleted keys that remember versions of linked clusters. Their records stay until the node says that no cluster needs them any more.

use annulus_causality::Replaced;
use annulus_ring::Address;

use super::index_pages::index_page;
use super::{IndexPage, Replica, object_key};
use crate::engine::{Engine, EngineError, Space};
use crate::index::{self, Deletion};

/// Reads `max_keys` keys of the index, and returns the deleted ones.
pub fn keys(replica: &Replica<impl Engine>, from: &[u8], max_keys: usize) -> Result<IndexPage, EngineError> {
    index_page(replica, from, max_keys, |scope, frame| {
        matches!(index::open(scope, frame), Ok((_, Some(_))))
    })
}

/// Removes the record of a deleted key, unless it is needed. Returns whether it was removed.
pub fn forget(
    replica: &mut Replica<impl Engine>,
    address: &Address,
    is_needed: impl FnOnce(Deletion, &Replaced) -> bool,
) -> Result<bool, EngineError> {
    replica.disk.check()?;
    let key = object_key(address);
    let scope = index::scope_of(&key);
    // The key may have a staged change. Damaged records are left to reads and to the scrub.
    let frame = replica.disk.read_frame(Space::Index, &scope)?;
    let Some(Ok((_, Some(deletion)))) = frame.map(|frame| index::open(&scope, &frame)) else {
        return Ok(false);
    };
    let Ok(before) = replica.stored(&key) else {
        return Ok(false);
    };
    let may_go =
        before.versions().is_empty() && before.replaced().is_some_and(|replaced| !is_needed(deletion, replaced));
    if may_go {
        let after = before.clone().without_replaced();
        replica.stage_object(address.partition, &key, before, after);
    }
    Ok(may_go)
}
