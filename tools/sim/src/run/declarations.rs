//! Looks for what the requests of the fault `redeclared` have left.

use annulus_coordinator::Failure;

use super::{CONVERGES_WITHIN, Run, Stage};
use crate::oracles::Violation;
use crate::oracles::declarations::PROMISE;

impl Run<'_> {
    /// Lost disks may have had the only copies.
    pub(super) fn check_declarations(&mut self) -> Stage {
        let confirmed = std::mem::take(&mut self.world.watch.declarations.confirmed);
        let has_lost_disks = self.world.losses.count() > 0;
        for left in confirmed.into_iter().filter(|_| !has_lost_disks) {
            let mut last = None;
            self.wait_until(CONVERGES_WITHIN, "a new bucket answers", |run| {
                last = run.ask(0, left.question());
                matches!(last, Some(Ok(_) | Err(Failure::NoSuchBucket { .. })))
            })?;
            if !matches!(&last, Some(Ok(answer)) if left.is_in(answer)) {
                let detail = format!("{left:?} was acknowledged, but the cluster answers {last:?}");
                return Err(Violation {
                    promise: PROMISE,
                    detail,
                });
            }
        }
        Ok(())
    }
}
