//! The stages of a run that are about strong buckets. Without them, each does nothing.

use annulus_coordinator::{Answer, Request};

use super::{CONVERGES_WITHIN, FORMS_WITHIN, Run, Stage};
use crate::oracles::{Violation, owners};
use crate::queue::{MILLISECOND, SECOND};
use crate::strong::{COUNTS, Strong, VALUES, wire};
use crate::world::World;

impl Run<'_> {
    pub(super) fn with_strong<T>(&mut self, act: impl FnOnce(&mut Strong, &mut World) -> T) -> Option<T> {
        self.strong.as_mut().map(|strong| act(strong, &mut self.world))
    }

    fn strong_is(&self, test: impl FnOnce(&Strong) -> bool) -> bool {
        self.strong.as_ref().is_none_or(test)
    }

    pub(super) fn declare_strong(&mut self) -> Stage {
        if self.with_strong(Strong::declare_first) != Some(true) {
            return Ok(());
        }
        self.wait_until(FORMS_WITHIN, "strong buckets are declared", |run| {
            run.strong_is(Strong::is_declared)
        })
    }

    /// All groups must get a leader and all their voters. The operator opens closed ones meanwhile.
    pub(super) fn settle_groups(&mut self) -> Stage {
        if self.strong.is_none() {
            return Ok(());
        }
        self.wait_until(CONVERGES_WITHIN, "strong buckets are declared", |run| {
            run.strong_is(Strong::is_declared)
        })?;
        self.wait_until(CONVERGES_WITHIN, "requests to strong buckets end", |run| {
            run.strong_is(Strong::is_idle)
        })?;
        let mut unsettled = None;
        let settled = self.wait_until(CONVERGES_WITHIN, "groups settle", |run| {
            unsettled = (0..run.world.count()).find_map(|node| run.unsettled(node));
            unsettled.is_none() && run.world.all_nodes(|usage| usage.ring_change.is_none())
        });
        settled.map_err(|violation| Violation {
            promise: "groups settle",
            detail: unsettled.unwrap_or(violation.detail),
        })?;
        // Nodes report a group without a leader only after some seconds, and the last voters may not be committed yet.
        self.advance(5 * SECOND);
        self.find_placements()
    }

    /// Reads the placements again: an empty bucket gets new groups when its shape changes.
    fn find_placements(&mut self) -> Stage {
        for name in [VALUES, COUNTS] {
            self.wait_until(CONVERGES_WITHIN, "strong buckets are shown", |run| {
                let Some(Ok(Answer::Bucket(view))) = run.ask(0, Request::GetBucket(wire::bucket(name))) else {
                    return false;
                };
                run.with_strong(|strong, _| strong.set_placement(name, view.config.placement));
                true
            })?;
        }
        Ok(())
    }

    fn unsettled(&mut self, node: usize) -> Option<String> {
        let groups = match self.ask(node, Request::Replication) {
            Some(Ok(Answer::Replication(replication))) => replication.groups,
            _ => None,
        };
        let is_settled = groups.is_some_and(|groups| groups.catching_up + groups.without_leader + groups.closed == 0);
        (!is_settled).then(|| format!("long after the last fault, n{} reports {groups:?}", node + 1))
    }

    /// Each group must take writes and reads through each node but the lost one.
    pub(super) fn probe_groups(&mut self, lost: Option<usize>) -> Stage {
        let known = self.world.watch.violations.len();
        for node in (0..self.world.count()).filter(|node| Some(*node) != lost) {
            for group in 0..self.strong.as_ref().map_or(0, Strong::groups) {
                self.with_strong(|strong, world| strong.probe(world, node, lost, group));
                let until = self.world.now + 20 * SECOND;
                while !self.strong_is(Strong::is_idle) && self.world.now < until {
                    self.advance(10 * MILLISECOND);
                }
                if self.world.watch.violations.len() > known {
                    return Err(self.world.watch.violations.remove(known));
                }
            }
        }
        Ok(())
    }

    /// Reads all tags once more. Then all locks must have ended, and the owners and the readers must agree.
    pub(super) fn finish_strong(&mut self) -> Stage {
        if self.strong.is_none() {
            return Ok(());
        }
        let mut unfinished = None;
        let finished = self.wait_until(CONVERGES_WITHIN, "keys can be read, and locks end", |run| {
            run.with_strong(Strong::read_last);
            unfinished = run.strong.as_ref().and_then(Strong::unfinished);
            unfinished.is_none()
        });
        finished.map_err(|_| Violation {
            promise: "keys can be read, and locks end",
            detail: unfinished.unwrap_or_default(),
        })?;
        let addresses = self
            .with_strong(|strong, world| strong.addresses(world))
            .unwrap_or_default();
        let owned = self.locate(addresses);
        self.check_eventually("owners agree", |world| owners::compare(world, &owned))?;
        let now = self.world.now;
        self.wait_until(CONVERGES_WITHIN, "readers reach a whole end of their feeds", |run| {
            run.strong_is(|strong| strong.readers_are_at_end(now))
        })?;
        self.with_strong(|strong, world| strong.compare_readers(world))
            .unwrap_or(Ok(()))
    }

    /// Judges the history, even if the run has ended early.
    pub(super) fn judge_strong(&mut self) {
        let Some(strong) = &mut self.strong else { return };
        strong.give_up(&mut self.world);
        let (operations, succeeded) = strong.counts();
        self.report.operations += operations;
        self.report.succeeded += succeeded;
        self.report.judged = strong.judged(&self.world);
        let violations = strong.violations(&self.world);
        self.world.watch.violations.splice(0..0, violations);
    }
}
