//! Checks that idle nodes become quiet, and still notice a failure in time.

use annulus_api::Liveness;
use annulus_coordinator::{Answer, Request};

use super::{CONVERGES_WITHIN, Run, Stage};
use crate::oracles::Violation;
use crate::queue::{MILLISECOND, Nanos};

/// After this silence a node is suspect, if its heartbeats were regular.
const SUSPECT_AFTER: Nanos = 1500 * MILLISECOND;
/// For so long, a failure detector remembers that heartbeats were late, and is more patient.
const DETECTOR_MEMORY: Nanos = 32_000 * MILLISECOND;

impl Run<'_> {
    /// This is the last stage, because it leaves a node frozen.
    pub(super) fn check_quiet_nodes(&mut self) -> Stage {
        // Readers of feeds and backups never stop asking. With fewer nodes, visits leave no pair quiet for long.
        let is_idle = self.plan.readers == 0 && self.plan.backup.is_none();
        let are_all_near = self.plan.regions.is_none() && self.plan.network.delay.1 < 20 * MILLISECOND;
        if !(self.plan.has_quiet_nodes && is_idle && are_all_near && self.world.count() > 6) {
            return Ok(());
        }
        self.with_strong(|strong, _| strong.have_readers_stopped = true);
        for pause in [0, DETECTOR_MEMORY] {
            self.advance(pause);
            self.wait_until(CONVERGES_WITHIN, "idle nodes become quiet", |run| {
                run.world.all_nodes(|usage| usage.quiet_peers > 0)
            })?;
        }
        let frozen = self.plan.seed as usize % self.world.count();
        self.world.pause(frozen);
        self.advance(SUSPECT_AFTER + 2 * self.plan.network.delay.1 + MILLISECOND);
        let name = self.world.name_of(frozen);
        for node in (0..self.world.count()).filter(|node| *node != frozen) {
            let Some(Ok(Answer::Cluster(seen))) = self.ask(node, Request::Cluster) else {
                continue;
            };
            if (seen.nodes.iter()).any(|member| member.name == name && member.state == Liveness::Alive) {
                return Err(Violation {
                    promise: "failures are noticed in time",
                    detail: format!("n{} takes the frozen {name} for alive", node + 1),
                });
            }
        }
        Ok(())
    }
}
