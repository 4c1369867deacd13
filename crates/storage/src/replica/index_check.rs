//! Removes keys from the index whose objects have vanished, so that the index says what the objects say.
//!
//! The index is ordered by name, and objects are ordered by position. So if the record of an object is lost, nothing leads from its
//! partition to its key in the index. The recovery of a partition therefore begins a pass over the whole index, in small steps. Until the
//! pass is over, the objects decide: a key without an object is absent, and is not listed.

use std::collections::BTreeSet;

use annulus_causality::put_varint;
use annulus_ring::{Address, Layout, PartitionId};
use bytes::Bytes;

use super::catch_up::read_object;
use super::{IndexPage, Replica, object_key};
use crate::engine::{Engine, EngineError, Fetch, Space};
use crate::index::{self, Liveness, Page, Query};
use crate::record::{self, put_partition, read_partition};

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
    pub(super) has_changed: bool,
}

impl Unchecked {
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

impl<E: Engine> Replica<E> {
    /// After a restart, the pass begins again.
    pub(super) fn load_unchecked(&mut self) -> Result<(), EngineError> {
        self.unchecked = Unchecked::default();
        let next = self
            .staged
            .read(&self.engine, Space::Meta, UNCHECKED)
            .and_then(|payload| {
                let decode = |payload| {
                    record::decode(Space::Meta, UNCHECKED, payload, |reader| {
                        let count = reader.count(2, "partitions")?;
                        (0..count).map(|_| read_partition(reader)).collect()
                    })
                };
                payload.map(decode).transpose()
            });
        match next {
            Ok(next) => self.unchecked.next = next.unwrap_or_default(),
            // A key without an object is then found when it is read, and its partition recovers once more.
            Err(EngineError::Damaged { .. }) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Stores the set with the next batch: many partitions may begin to recover at once.
    pub(super) fn stage_changed_unchecked(&mut self) {
        if !std::mem::take(&mut self.unchecked.has_changed) {
            return;
        }
        let partitions: BTreeSet<PartitionId> = self.unchecked.now.union(&self.unchecked.next).copied().collect();
        let key = Bytes::from_static(UNCHECKED);
        if partitions.is_empty() {
            return self.staged.delete(Space::Meta, key);
        }
        let frame = record::seal(Space::Meta, UNCHECKED, |out| {
            put_varint(out, partitions.len() as u64);
            partitions.iter().for_each(|partition| put_partition(out, *partition));
        });
        self.staged.put(Space::Meta, key, frame);
    }

    /// Whether [`Replica::check_index`] has nothing to do.
    pub fn is_index_checked(&self) -> bool {
        self.unchecked.is_empty()
    }

    /// Continues the pass over the index by at most `max_keys` keys. Removes those of recovered partitions that have no object.
    pub fn check_index(&mut self, max_keys: usize) -> Result<(), EngineError> {
        let mut page = self.next_to_check(max_keys)?;
        if self.unchecked.now.is_empty() {
            self.unchecked.now = std::mem::take(&mut self.unchecked.next);
        }
        let mut bytes = 0;
        self.unchecked.most_keys = self.unchecked.most_keys.and_then(|most| most.checked_mul(2));
        for (checked, address) in page.addresses.into_iter().enumerate() {
            let key = object_key(&address);
            if bytes >= STEP_BYTES {
                page.next = Some(index::scope_of(&key));
                self.unchecked.most_keys = Some(checked);
                break;
            }
            let frame = self.staged.read_frame(&self.engine, Space::Object, &key)?;
            bytes += frame.as_ref().map_or(0, Bytes::len);
            if liveness_of(&key, frame) == Liveness::Absent {
                self.staged.delete(Space::Index, index::scope_of(&key));
            }
        }
        if page.next.is_none() {
            self.unchecked.now.clear();
            self.unchecked.has_changed = true;
        }
        self.unchecked.from = page.next.unwrap_or_default();
        Ok(())
    }

    /// The records of the index that [`Replica::check_index`] will read.
    pub fn fetch_index_to_check(&self, max_keys: usize) -> Vec<Fetch> {
        self.fetch_index(&self.unchecked.from, max_keys)
    }

    /// The objects that [`Replica::check_index`] will read. This reads the index.
    pub fn fetch_objects_to_check(&self, max_keys: usize) -> Vec<Fetch> {
        self.fetch_keys(
            self.next_to_check(max_keys).unwrap_or_default().addresses,
            FETCHED_BYTES,
        )
    }

    fn next_to_check(&self, max_keys: usize) -> Result<IndexPage, EngineError> {
        let Unchecked { now, next, from, .. } = &self.unchecked;
        let max_keys = self.unchecked.most_keys.map_or(max_keys, |most| most.min(max_keys));
        let partitions = if now.is_empty() { next } else { now };
        let mut page = self.index_page(from, max_keys, |_, _| true)?;
        page.addresses.retain(|address| partitions.contains(&address.partition));
        Ok(page)
    }

    /// Drops listed keys that have neither an object nor a hint.
    pub(super) fn keep_existing(&self, page: &mut Page, query: Query<'_>) -> Result<(), EngineError> {
        if self.unchecked.is_empty() {
            return Ok(());
        }
        let mut kept = Vec::with_capacity(page.keys.len());
        for key in page.keys.drain(..) {
            let address = self.layout.address(query.bucket.clone(), key, query.placement);
            let exists = !self.unchecked.contains(address.partition)
                || query.lists.includes(self.liveness(&address)?)
                || query
                    .lists
                    .includes(self.hints.liveness(&index::scope_of(&object_key(&address))));
            kept.extend(exists.then_some(address.key));
        }
        page.keys = kept;
        Ok(())
    }

    /// What the object says, whatever the index says.
    fn liveness(&self, address: &Address) -> Result<Liveness, EngineError> {
        let key = object_key(address);
        let frame = self.staged.read_frame(&self.engine, Space::Object, &key)?;
        Ok(liveness_of(&key, frame))
    }
}

/// A damaged object counts as live: whoever reads it finds the damage.
fn liveness_of(key: &Bytes, frame: Option<Bytes>) -> Liveness {
    frame.map_or(Liveness::Absent, |frame| {
        read_object(key, frame).map_or(Liveness::Forever, |object| Liveness::of(&object))
    })
}
