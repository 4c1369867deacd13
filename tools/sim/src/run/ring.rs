//! Checks that changes of the ring end, and that the former owners delete what they have handed over.

use annulus_storage::engine::Space;

use super::{CONVERGES_WITHIN, Run, Stage};
use crate::queue::Nanos;

impl Run<'_> {
    pub(super) fn end_ring_changes(&mut self) -> Stage {
        self.wait_until(CONVERGES_WITHIN, "ring changes end", |run| {
            run.world.all_nodes(|usage| usage.ring_change.is_none())
        })?;
        let within = CONVERGES_WITHIN.max(self.longest_deletion());
        self.wait_until(within, "leftovers are deleted", |run| {
            run.world
                .all_nodes(|usage| usage.ring_change.is_none() && !usage.has_leftovers)
        })
    }

    /// Simulated nodes are set to pause after each record, so a full disk takes minutes. This allows them twice the time of these pauses.
    fn longest_deletion(&self) -> Nanos {
        let times = self.world.processes.iter().map(|process| {
            let records = process.disk.records(Space::Object).len() as u64;
            2 * records * process.settings.discard_pause.as_nanos() as Nanos
        });
        times.max().unwrap_or(0)
    }
}
