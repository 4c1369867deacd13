//! Acknowledges a write only after a disk sync that covers it. Many writes share one batch and one sync.

mod batches;

use std::time::Duration;

use annulus_causality::Instant;
use annulus_coordinator::EventKind;

pub(crate) use self::batches::{Completion, Durable};
use crate::cluster::Cluster;
use crate::data::store::Store;
use crate::outbox::Outbox;
use crate::requester::TaskId;

/// A disk is stuck if a sync takes longer than this, or if its fetches stall for so long.
const STUCK: Duration = Duration::from_secs(2);

impl Store {
    /// Whether this batch survives power loss.
    pub(crate) fn has_synced(&self, batch: u64) -> bool {
        self.durable.has_synced(batch)
    }

    /// Whether the disk hangs.
    pub(crate) fn is_disk_stuck(&self, now: Instant) -> bool {
        let sync = self.durable.syncing.then_some(self.durable.sync_began);
        let mut waits = sync.into_iter().chain(self.fetches.stalled_since());
        waits.any(|since| since + STUCK < now)
    }

    /// The running sync has ended.
    pub(crate) fn on_synced(&mut self, now: Instant, batch: u64) {
        let durable = &mut self.durable;
        durable.sync_times = [durable.sync_times[1], now.saturating_duration_since(durable.sync_began)];
        durable.on_synced(batch);
    }

    /// How long a sync takes at present, up to [`STUCK`]. A single slow one does not count.
    pub(crate) fn sync_time(&self) -> Duration {
        self.durable.sync_times.into_iter().fold(STUCK, Duration::min)
    }

    /// Lets a task wait until what is staged is on this node's disk.
    pub(crate) fn await_own_sync(
        &mut self,
        cluster: &Cluster,
        outbox: &mut Outbox,
        id: TaskId,
        then: fn(TaskId) -> Completion,
    ) {
        outbox.record(EventKind::Sent, "sync", id, cluster.me().0);
        self.durable.after_sync(then(id));
    }
}
