//! The first stage of a run: the nodes form a cluster.

use annulus_coordinator::Request;

use super::{FORMS_WITHIN, Run, Stage};
use crate::queue::MILLISECOND;

impl Run<'_> {
    pub(super) fn form(&mut self) -> Stage {
        self.wait_until(FORMS_WITHIN, "the cluster forms", |run| {
            if run.plan.has_init {
                // The operator may reach another node with each attempt.
                let (founders, attempt) = (run.world.founders, run.world.now / (100 * MILLISECOND));
                run.world.operate(attempt as usize % founders, Request::Init(founders));
            }
            run.are_ready(run.world.founders)
        })?;
        for node in self.world.founders..self.world.count() {
            self.world.start(node);
        }
        self.wait_until(FORMS_WITHIN, "the other nodes join", |run| {
            run.are_ready(run.world.count())
        })
    }

    /// Whether the first `count` nodes are ready to serve requests.
    fn are_ready(&mut self, count: usize) -> bool {
        (0..count).all(|node| matches!(self.ask(node, Request::Ready), Some(Ok(_))))
    }
}
