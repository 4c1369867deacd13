//! Operators declare and delete new buckets at different nodes, while a client writes the first key.

use annulus_coordinator::{BucketPatch, Consistency, Patch, Request};

use super::{Dice, Fault};
use crate::oracles::declarations::patch_twice;
use crate::queue::{Nanos, SECOND};
use crate::world::World;

pub(crate) const NAME: &str = "redeclared";

pub(super) struct Redeclared;

impl Fault for Redeclared {
    fn name(&self) -> &'static str {
        NAME
    }

    fn about(&self) -> &'static str {
        "empty buckets get another placement or are deleted while their first key is written, and two nodes change one declaration"
    }

    fn is_drawn_apart(&self) -> bool {
        true
    }

    fn least(&self) -> Nanos {
        8 * SECOND
    }

    fn steps(&self) -> u32 {
        8
    }

    fn begin(&self, world: &mut World, mut dice: Dice) {
        let nodes = dice.pair(world);
        patch_twice(world, nodes);
    }

    fn step(&self, world: &mut World, mut dice: Dice, step: u32) {
        let mut dice = Dice::of(dice.below(u64::MAX / 2) + u64::from(step));
        let nodes @ (one, _) = dice.pair(world);
        patch_twice(world, nodes);
        // Strong buckets need an operator who accepts losses.
        let has_groups = world.processes[one]
            .node
            .as_ref()
            .and_then(|node| node.topology())
            .is_some_and(|ring| !ring.groups().is_empty());
        let declarations = &mut world.watch.declarations;
        let (bucket, request) = if let Some(bucket) = declarations.last_declared.take() {
            (bucket.clone(), Request::DropBucket(bucket))
        } else {
            let mut patch = BucketPatch::default();
            if has_groups {
                patch.consistency = Patch::Set(Consistency::Strong);
            } else {
                patch.n = Patch::Set(2);
            }
            let bucket = declarations.new_bucket();
            declarations.last_declared = Some(bucket.clone());
            (bucket.clone(), Request::PatchBucket(bucket, Box::new(patch)))
        };
        if dice.chance(60) {
            declarations.write_during_next_decisions(bucket, dice);
        }
        world.operate(one, request);
    }
}
