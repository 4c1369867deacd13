//! Checks that changes of the ring end, and that the former owners delete what they have handed over.

use annulus_node::Node;
use annulus_storage::engine::Space;

use super::{CONVERGES_WITHIN, Run, Stage};
use crate::oracles::Violation;
use crate::process::Process;
use crate::queue::{MILLISECOND, Nanos, SECOND};

impl Run<'_> {
    pub(super) fn end_ring_changes(&mut self) -> Stage {
        let began = self.world.now;
        let deletes_within: Vec<Nanos> = self.world.processes.iter().map(time_to_delete).collect();
        loop {
            let waits = self.world.processes.iter().enumerate().filter_map(|(node, process)| {
                match process.node.as_ref().map(Node::usage) {
                    Some(usage) if usage.ring_change.is_none() => {
                        let wait = (deletes_within[node], "deletes its leftovers", node);
                        usage.has_leftovers.then_some(wait)
                    }
                    _ => Some((CONVERGES_WITHIN, "ends the change of the ring", node)),
                }
            });
            let Some((within, what, node)) = waits.min() else {
                return Ok(());
            };
            if self.world.now > began + within {
                let name = self.world.name_of(node);
                return Err(Violation {
                    promise: "progress",
                    detail: format!("{name} {what}: not done after {} s", within / SECOND),
                });
            }
            self.advance(100 * MILLISECOND);
        }
    }
}

/// A simulated node is set to pause after each record. If it has many, it gets twice the time of these pauses.
fn time_to_delete(process: &Process) -> Nanos {
    let records = process.disk.records(Space::Object).len() as u64;
    CONVERGES_WITHIN.max(2 * records * process.settings.discard_pause.as_nanos() as Nanos)
}
