//! Records that every node stores, such as bucket declarations. For each name, the record with the greatest version applies.

use std::collections::BTreeMap;
use std::fmt::Debug;

use annulus_ring::NodeId;
use xxhash_rust::xxh3::xxh3_64;

use crate::core::Core;

/// What one name stands for, or that the name was removed. Removals are stored too, because they replace earlier records.
pub(crate) trait Record {
    type Name: Ord + Clone + Debug;

    /// Number of removed names to remember. Beyond it, the record that was removed first is forgotten. A node that was away since before
    /// then brings the name back.
    const MAX_REMOVED: usize;

    fn name(&self) -> &Self::Name;

    /// The version, and the node that has created it.
    fn version(&self) -> (u64, NodeId);

    fn is_removed(&self) -> bool;

    fn encode(&self, out: &mut Vec<u8>);
}

/// All records of one kind that this node knows.
#[derive(Debug)]
pub(crate) struct Registry<R: Record> {
    records: BTreeMap<R::Name, R>,
    /// The number of records that are not removed.
    live: usize,
    fingerprint: u64,
}

impl<R: Record> Default for Registry<R> {
    fn default() -> Registry<R> {
        Registry {
            records: BTreeMap::new(),
            live: 0,
            fingerprint: 0,
        }
    }
}

impl<R: Record + Clone> Registry<R> {
    /// The record of this name, even if it is removed.
    pub(crate) fn get(&self, name: &R::Name) -> Option<&R> {
        self.records.get(name)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &R> {
        self.records.values()
    }

    pub(crate) fn records(&self) -> Vec<R> {
        self.records.values().cloned().collect()
    }

    /// The number of names, including removed ones.
    pub(crate) fn names(&self) -> usize {
        self.records.len()
    }

    /// The number of names that are not removed.
    pub(crate) fn live(&self) -> usize {
        self.live
    }

    /// Two nodes with the same records have the same fingerprint. It is 0 if there are no records.
    pub(crate) fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    /// Stores the record if it is newer than the known one. Returns whether it was.
    ///
    /// This ignores the limits for new names, because nodes that refused some records would never agree. So nodes that cannot reach each
    /// other may exceed them together.
    pub(crate) fn merge(&mut self, record: R) -> bool {
        let known = self.records.get(record.name());
        if known.is_some_and(|known| known.version() >= record.version()) {
            return false;
        }
        let name = record.name().clone();
        self.forget(&name);
        self.live += usize::from(!record.is_removed());
        // The fingerprint is a sum, so it does not depend on the order of the records.
        self.fingerprint = self.fingerprint.wrapping_add(fingerprint(&record));
        self.records.insert(name, record);
        if self.records.len() - self.live > R::MAX_REMOVED {
            let removed = self.records.values().filter(|record| record.is_removed());
            let first = removed.min_by_key(|record| record.version());
            if let Some(name) = first.map(|record| record.name().clone()) {
                self.forget(&name);
            }
        }
        true
    }

    fn forget(&mut self, name: &R::Name) {
        if let Some(record) = self.records.remove(name) {
            self.live -= usize::from(!record.is_removed());
            self.fingerprint = self.fingerprint.wrapping_sub(fingerprint(&record));
        }
    }
}

fn fingerprint(record: &impl Record) -> u64 {
    let mut bytes = Vec::new();
    record.encode(&mut bytes);
    xxh3_64(&bytes)
}

/// When a record of this version was made, in milliseconds since the Unix epoch.
pub(crate) fn wall_ms_of(version: u64) -> u64 {
    version >> 16
}

impl Core {
    /// A version for a new record of a name whose present record is `known`.
    pub(crate) fn next_version<R: Record>(&mut self, known: Option<&R>) -> u64 {
        self.version_after(known.map_or(0, |record| record.version().0))
    }

    /// The present time as a version, unless `known` is as great.
    pub(crate) fn version_after(&mut self, known: u64) -> u64 {
        let stamp = self.clock.now(self.now.wall_millis);
        ((stamp.millis << 16) | u64::from(stamp.logical)).max(known + 1)
    }
}
