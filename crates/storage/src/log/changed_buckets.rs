//! Remembers which buckets have changed lately. So a cluster that follows all of them need not ask about each one.

use std::collections::BTreeMap;

use annulus_ring::Bucket;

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
    pub(super) fn after(known_after: u64) -> ChangedBuckets {
        let last = BTreeMap::new();
        ChangedBuckets { known_after, last }
    }

    pub(super) fn note(&mut self, batch: u64, log: &LogWriter) {
        debug_assert!(batch > self.known_after, "batches are noted in order");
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

    /// `None` if any bucket may have changed.
    pub(super) fn changed_after(&self, batch: u64) -> Option<Vec<Bucket>> {
        if batch < self.known_after {
            return None;
        }
        let later = self.last.iter().filter(|(_, last)| **last > batch);
        later
            .map(|(name, _)| Bucket::parse(str::from_utf8(name).ok()?).ok())
            .collect()
    }
}
