//! Acknowledges a write only after a disk sync that covers it. Many writes share one batch and one sync.

mod batches;

use std::time::Duration;

use annulus_causality::Instant;

pub(crate) use self::batches::{Completion, Durable};
use crate::data::store::Store;

/// A disk is stuck if a sync takes longer than this, or if its fetches stall for so long.
const STUCK: Duration = Duration::from_secs(2);

impl Store {
    /// Whether the disk hangs.
    pub(crate) fn is_disk_stuck(&self, now: Instant) -> bool {
        let mut waits = self
            .durable
            .syncing_since()
            .into_iter()
            .chain(self.fetches.stalled_since());
        waits.any(|since| since + STUCK < now)
    }
}
