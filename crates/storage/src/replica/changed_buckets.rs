//! Remembers which buckets have changed lately. So a cluster that follows all of them need not ask about each one.

use std::collections::BTreeMap;

use annulus_ring::Bucket;

use super::Replica;
use crate::engine::Engine;
use crate::log::{Done, LogWriter};

/// Beyond this number of buckets, all are forgotten.
const MAX_BUCKETS: usize = 16_384;

#[derive(Debug)]
pub(super) struct ChangedBuckets {
    /// Nothing is known of this batch, or of earlier ones.
    known_after: u64,
    /// The last batch that has changed each bucket.
    last: BTreeMap<Box<[u8]>, u64>,
}

impl ChangedBuckets {
    fn after(known_after: u64) -> ChangedBuckets {
        let last = BTreeMap::new();
        ChangedBuckets { known_after, last }
    }

    pub(super) fn note(&mut self, batch: u64, log: &LogWriter) {
        if log.has_unnamed() || self.last.len() > MAX_BUCKETS {
            *self = ChangedBuckets::after(batch);
        }
        for entry in log.entries().iter().filter(|entry| entry.done != Done::Unchanged) {
            let bucket = entry.scope.split(|byte| *byte == 0).next().unwrap_or_default();
            match self.last.get_mut(bucket) {
                Some(last) => *last = batch,
                None => _ = self.last.insert(bucket.into(), batch),
            }
        }
    }
}

impl<E: Engine> Replica<E> {
    /// Begins to remember which buckets change, unless it does so already. Until then, commits do nothing for it.
    pub fn watch_buckets(&mut self) {
        let last_batch = self.last_batch();
        self.changed_buckets
            .get_or_insert_with(|| ChangedBuckets::after(last_batch));
    }

    /// The buckets that committed batches after this one have changed. `None` if any bucket may have changed.
    pub fn buckets_changed_after(&self, batch: u64) -> Option<Vec<Bucket>> {
        let changed = self
            .changed_buckets
            .as_ref()
            .filter(|changed| changed.known_after <= batch)?;
        let later = changed.last.iter().filter(|(_, last)| **last > batch);
        later
            .map(|(name, _)| Bucket::parse(str::from_utf8(name).ok()?).ok())
            .collect()
    }
}
