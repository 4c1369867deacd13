//! Remembers when buckets have changed from `siblings` to `lww`.
//!
//! In an `lww` bucket, an expired winner is removed together with the versions that it hides. But a sibling that had expired before the change
//! has never won. The value that readers saw must stay.

use std::collections::BTreeMap;

use annulus_causality::{ConflictPolicy, Object};
use annulus_protocol::BucketRecord;
use annulus_ring::Bucket;

use crate::core::{Core, records};
use crate::request::registry::wall_ms_of;

/// For each `lww` bucket, when it was declared as one, in milliseconds since the Unix epoch.
pub(crate) type LwwSince = BTreeMap<Bucket, u64>;

impl Core {
    /// Takes a declaration that has just replaced one with these `conflicts`.
    pub(crate) fn note_conflicts(&mut self, record: &BucketRecord, before: ConflictPolicy) {
        let now = record.config.as_ref().map(|config| config.conflicts);
        match (
            before == ConflictPolicy::LastWriteWins,
            now == Some(ConflictPolicy::LastWriteWins),
        ) {
            (false, true) => self.lww_since.insert(record.bucket.clone(), wall_ms_of(record.version)),
            (true, false) => self.lww_since.remove(&record.bucket),
            _ => return,
        };
        records::put_lww_since(&mut self.replica, &self.lww_since);
    }

    /// The policy by which the expired versions of a key are removed, and the latest time for that.
    pub(crate) fn expiry_policy(&self, bucket: &Bucket, object: &Object) -> (ConflictPolicy, u64) {
        match self.lww_since.get(bucket) {
            Some(&since) if object.first_expiry().is_some_and(|expiry| expiry <= since) => {
                (ConflictPolicy::Siblings, since)
            }
            _ => (self.bucket_config(bucket).conflicts, u64::MAX),
        }
    }
}
