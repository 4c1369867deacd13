//! Removes keys from the index whose objects have vanished, so that the index says what the objects say.
//!
//! The index is ordered by name, and objects are ordered by position. So if the record of an object is lost, nothing leads from its
//! partition to its key in the index. The recovery of a partition therefore begins a pass over the whole index, in small steps. Until the
//! pass is over, the objects decide: a key without an object is absent, and is not listed.

use std::collections::BTreeSet;

use annulus_ring::{Layout, PartitionId};
use bytes::Bytes;

use super::index_pages::index_page;
use super::reading::read_object;
use super::{IndexPage, Replica, object_key};
use crate::disk::Disk;
use crate::engine::{Engine, EngineError, Fetch, Space};
use crate::index::{self, Liveness, Page, Query};
use crate::record;

const UNCHECKED: &[u8] = b"unchecked-index";

/// A step of the pass ends once it has read this many bytes of objects.
const STEP_BYTES: usize = 1 << 20;
/// More is fetched, because some engines count a whole block for each small object.
const FETCHED_BYTES: usize = 4 * STEP_BYTES;

/// Partitions whose keys in the index may have no object.
#[derive(Debug, Default)]
pub(super) struct Unchecked {
    /// The present pass checks these.
    now: BTreeSet<PartitionId>,
    /// The next pass checks these: their recovery began during the present one.
    next: BTreeSet<PartitionId>,
    /// Where the present pass goes on. Empty between two passes.
    from: Bytes,
    /// Limits the keys of the next step while objects are large. Otherwise each step would fetch many objects that it does not reach.
    most_keys: Option<usize>,
    /// Whether the partitions differ from what is stored or staged.
    has_changed: bool,
}

impl Unchecked {
    /// After a restart, the pass begins again.
    pub(super) fn load(disk: &Disk<impl Engine>) -> Result<Unchecked, EngineError> {
        let next = match disk.load(UNCHECKED, record::read_partitions) {
            // A key without an object is then found when it is read, and its partition recovers once more.
            Err(EngineError::Damaged { .. }) => BTreeSet::new(),
            next => next?.unwrap_or_default(),
        };
        Ok(Unchecked {
            next,
            ..Unchecked::default()
        })
    }

    pub(super) fn has_changed(&self) -> bool {
        self.has_changed
    }

    /// Call this once for each batch: many partitions may begin to recover at once.
    pub(super) fn stage_if_changed(&mut self, disk: &mut Disk<impl Engine>) {
        if std::mem::take(&mut self.has_changed) {
            disk.store_partitions(UNCHECKED, &(&self.now | &self.next));
        }
    }

    pub(super) fn add(&mut self, partition: PartitionId) {
        self.has_changed |= self.next.insert(partition);
    }

    pub(super) fn contains(&self, partition: PartitionId) -> bool {
        self.now.contains(&partition) || self.next.contains(&partition)
    }

    fn is_empty(&self) -> bool {
        self.now.is_empty() && self.next.is_empty()
    }

    pub(super) fn divide(&mut self, layout: &Layout) {
        for wholes in [&mut self.now, &mut self.next] {
            let parts = std::mem::take(wholes).into_iter();
            *wholes = parts.flat_map(|whole| layout.parts_of(whole)).collect();
        }
        self.has_changed |= !self.is_empty();
    }
}

/// Whether [`step`] has nothing to do.
pub fn is_done(replica: &Replica<impl Engine>) -> bool {
    replica.unchecked.is_empty()
}

/// Continues the pass over the index by at most `max_keys` keys. Removes those of recovered partitions that have no object.
pub fn step(replica: &mut Replica<impl Engine>, max_keys: usize) -> Result<(), EngineError> {
    let mut page = next_to_check(replica, max_keys)?;
    if replica.unchecked.now.is_empty() {
        replica.unchecked.now = std::mem::take(&mut replica.unchecked.next);
    }
    let mut bytes = 0;
    replica.unchecked.most_keys = replica.unchecked.most_keys.and_then(|most| most.checked_mul(2));
    for (checked, address) in page.addresses.into_iter().enumerate() {
        let key = object_key(&address);
        if bytes >= STEP_BYTES {
            page.next = Some(index::scope_of(&key));
            debug_assert!(checked > 0, "each step checks at least one key");
            replica.unchecked.most_keys = Some(checked);
            break;
        }
        let frame = replica.disk.read_frame(Space::Object, &key)?;
        bytes += frame.as_ref().map_or(0, Bytes::len);
        if liveness_of(&key, frame) == Liveness::Absent {
            replica.disk.delete(Space::Index, index::scope_of(&key));
        }
    }
    if page.next.is_none() {
        replica.unchecked.now.clear();
        replica.unchecked.has_changed = true;
    }
    replica.unchecked.from = page.next.unwrap_or_default();
    Ok(())
}

/// The records of the index that [`step`] will read.
pub fn fetch_names(replica: &Replica<impl Engine>, max_keys: usize) -> Vec<Fetch> {
    replica.disk.fetch_index(&replica.unchecked.from, max_keys)
}

/// The objects that [`step`] will read. This reads the index.
pub fn fetch_objects(replica: &Replica<impl Engine>, max_keys: usize) -> Vec<Fetch> {
    let page = next_to_check(replica, max_keys).unwrap_or_default();
    replica.disk.fetch_keys(page.addresses, FETCHED_BYTES)
}

fn next_to_check(replica: &Replica<impl Engine>, max_keys: usize) -> Result<IndexPage, EngineError> {
    let Unchecked { now, next, from, .. } = &replica.unchecked;
    let max_keys = replica.unchecked.most_keys.map_or(max_keys, |most| most.min(max_keys));
    let partitions = if now.is_empty() { next } else { now };
    let mut page = index_page(replica, from, max_keys, |_, _| true)?;
    page.addresses.retain(|address| partitions.contains(&address.partition));
    Ok(page)
}

/// Drops listed keys that have neither an object nor a hint.
pub(super) fn keep_existing(
    replica: &Replica<impl Engine>,
    page: &mut Page,
    query: Query<'_>,
) -> Result<(), EngineError> {
    if replica.unchecked.is_empty() {
        return Ok(());
    }
    let mut kept = Vec::with_capacity(page.keys.len());
    for key in page.keys.drain(..) {
        let address = replica.layout.address(query.bucket.clone(), key, query.placement);
        let key = object_key(&address);
        let stored = || replica.disk.read_frame(Space::Object, &key);
        let exists = !replica.unchecked.contains(address.partition)
            || query.lists.includes(liveness_of(&key, stored()?))
            || query.lists.includes(replica.hints.liveness(&index::scope_of(&key)));
        kept.extend(exists.then_some(address.key));
    }
    page.keys = kept;
    Ok(())
}

/// What the object says, whatever the index says. A damaged one counts as live: whoever reads it finds the damage.
fn liveness_of(key: &Bytes, frame: Option<Bytes>) -> Liveness {
    frame.map_or(Liveness::Absent, |frame| {
        read_object(key, frame).map_or(Liveness::Forever, |object| Liveness::of(&object))
    })
}
