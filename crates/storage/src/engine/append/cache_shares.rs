//! Divides the limit of the engine's caches between small records and objects.
//!
//! The database of small records fills its cache only when many keys or a long log are read, and never gives memory back. So the cache of
//! objects begins with nearly all, and shrinks as the other one fills.

use std::cell::Cell;

/// The cache of objects shrinks in steps of this part of the limit.
const STEP_SHARE: u64 = 256;

/// The largest step. Requests wait while it drops its records.
const MAX_STEP_BYTES: u64 = 1 << 20;

pub(super) struct CacheShares {
    limit: u64,
    /// Bytes read from the database since its cache was last measured.
    unmeasured: Cell<u64>,
}

impl CacheShares {
    pub(super) fn of(limit: u64) -> CacheShares {
        let unmeasured = Cell::new(0);
        CacheShares { limit, unmeasured }
    }

    pub(super) fn small_limit(&self) -> u64 {
        self.limit / 4
    }

    /// What is left for objects if the database's cache holds so many bytes, and grows by another step.
    pub(super) fn object_limit(&self, small_bytes: u64) -> u64 {
        let reserved = small_bytes.next_multiple_of(self.step()) + self.step();
        self.limit - reserved.min(self.small_limit())
    }

    /// Counts a read of small records. Returns whether to measure the database's cache, which would cost too much each time.
    pub(super) fn is_due_after(&self, read_bytes: usize) -> bool {
        let unmeasured = self.unmeasured.get() + read_bytes as u64;
        let is_due = unmeasured >= self.step();
        self.unmeasured.set(if is_due { 0 } else { unmeasured });
        is_due
    }

    fn step(&self) -> u64 {
        (self.limit / STEP_SHARE).clamp(1, MAX_STEP_BYTES)
    }
}
