//! Acknowledges a write only after a disk sync that covers it. Many writes share one batch and one sync.

mod batches;

use annulus_causality::Instant;
use annulus_coordinator::EventKind;

use self::batches::STUCK;
pub(crate) use self::batches::{Completion, Durable};
use crate::cluster::Cluster;
use crate::data::store::Store;
use crate::outbox::Outbox;
use crate::requester::TaskId;

impl Durable {
    /// Lets a task wait until what is staged is on this node's disk.
    pub(crate) fn await_own_sync(
        &mut self,
        cluster: &Cluster,
        outbox: &mut Outbox,
        id: TaskId,
        then: fn(TaskId) -> Completion,
    ) {
        outbox.record(EventKind::Sent, "sync", id, cluster.me().0);
        self.after_sync(then(id));
    }
}

impl Store {
    /// Whether the disk hangs.
    pub(crate) fn is_disk_stuck(&self, now: Instant) -> bool {
        let waits = [self.durable.syncing_since(), self.fetches.stalled_since()];
        waits.into_iter().flatten().any(|since| since + STUCK < now)
    }
}
