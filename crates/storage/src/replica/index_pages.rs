//! Pages of the whole index, for the background work that passes over it.

use std::ops::ControlFlow;

use annulus_ring::Address;
use bytes::Bytes;

use super::Replica;
use super::keys::parse_listed;
use crate::engine::{Engine, EngineError, Space};

/// The wanted keys in a part of the index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IndexPage {
    /// In the order of the index.
    pub addresses: Vec<Address>,
    /// Where the next page begins. `None` at the end of the index.
    pub next: Option<Bytes>,
}

/// Looks at `max_keys` committed records. `is_wanted` gets the key and the frame of each.
pub(super) fn index_page(
    replica: &Replica<impl Engine>,
    from: &[u8],
    max_keys: usize,
    is_wanted: impl Fn(&[u8], &[u8]) -> bool,
) -> Result<IndexPage, EngineError> {
    debug_assert!(max_keys > 0, "a pass over the index must advance");
    replica.disk.check()?;
    let (mut looked, mut page) = (0, IndexPage::default());
    replica.engine().scan(Space::Index, from, None, &mut |scope, frame| {
        if looked == max_keys {
            page.next = Some(Bytes::copy_from_slice(scope));
            return ControlFlow::Break(());
        }
        looked += 1;
        if is_wanted(scope, frame) {
            let address = parse_listed(&Bytes::copy_from_slice(scope), &replica.layout);
            page.addresses.extend(address);
        }
        ControlFlow::Continue(())
    })?;
    Ok(page)
}
