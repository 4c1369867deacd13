//! The operator of strong buckets declares them, watches their groups, and opens those that are closed.

use annulus_api as api;
use annulus_causality::ConflictPolicy;
use annulus_coordinator::{Answer, BucketSpec, Consistency, Reply, Request};
use annulus_ring::Placement;
use rand::RngExt;

use super::{COUNTS, Due, Strong, VALUES, harm, wire};
use crate::queue::{MILLISECOND, SECOND};
use crate::world::World;

impl Strong {
    pub(crate) fn is_declared(&self) -> bool {
        self.placements.len() == 2
    }

    pub(crate) fn set_placement(&mut self, name: &'static str, placement: Placement) {
        self.placements.insert(name, placement);
    }

    pub(super) fn declare(&mut self, world: &mut World, name: &'static str) {
        let node = self.rng.random_range(0..world.count());
        let names = world.region_names(node);
        // The regions may have lost the nodes for these copies.
        let is_placed = name == VALUES && self.healed_at.is_none_or(|at| world.now < at + 60 * SECOND);
        let placed = self.plan.placed(names.len()).filter(|_| is_placed);
        let spec = BucketSpec {
            consistency: Some(Consistency::Strong),
            conflicts: (name == COUNTS).then_some(ConflictPolicy::Counter),
            regions: placed.and_then(|placed| placed.regions(&names)),
            ..BucketSpec::default()
        };
        self.ask(
            world,
            node,
            crate::asks::declare(wire::bucket(name), spec),
            Due::Declare(name),
        );
    }

    pub(super) fn on_declared(&mut self, world: &mut World, name: &'static str, reply: Option<Reply>) {
        let Some(Ok(Answer::Bucket(view))) = reply else {
            return self.plan_at(world, world.now + SECOND, Due::Declare(name));
        };
        if !view.config.placement.is_strong() {
            return world.violated("answers", format!("{name} was declared strong, and is not: {view:?}"));
        }
        self.set_placement(name, view.config.placement);
        if name == VALUES {
            self.plan_at(world, world.now, Due::Declare(COUNTS));
            for reader in 0..self.readers.len() {
                self.plan_at(world, world.now, Due::Feed(reader));
            }
        }
    }

    /// Asks one node about its groups now and then.
    pub(super) fn look(&mut self, world: &mut World) {
        self.plan_at(world, world.now + 100 * MILLISECOND, Due::Look);
        world.watch_old_disks();
        if self.rng.random_bool(0.1) {
            let node = self.rng.random_range(0..world.count());
            // A node that has given up all others in a generation of its own rightly closes its groups.
            let running = world.processes[node].node.as_ref();
            if !running.is_some_and(|node| world.watch.forks.contains(node.metadata())) {
                self.ask(world, node, Request::Replication, Due::Look);
            }
        }
    }

    pub(super) fn on_looked(&mut self, world: &mut World, reply: Option<Reply>) {
        let Some(Ok(Answer::Replication(api::Replication {
            groups: Some(groups), ..
        }))) = reply
        else {
            return;
        };
        if groups.closed > 0 && !world.harm.may_close_any() && !std::mem::replace(&mut self.has_seen_closed, true) {
            world.violated(
                harm::PROMISE,
                format!("most voters have their disks, but a node reports {groups:?}"),
            );
        }
        // A nervous operator must do no harm.
        let wants =
            groups.closed > 0 || (groups.without_leader > 0 && self.healed_at.is_none() && self.rng.random_bool(0.1));
        if wants && (self.plan.accepts_early || self.healed_at.is_some()) {
            let node = self.rng.random_range(0..world.count());
            world.accept_loss(node);
        }
    }
}
