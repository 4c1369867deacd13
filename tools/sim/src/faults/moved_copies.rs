//! An operator declares other regions for the copies of a bucket that is in use.

use super::{Dice, Fault};
use crate::plan::regions::PlacedBucket;
use crate::world::World;

pub(super) struct MovedCopies;

impl Fault for MovedCopies {
    fn name(&self) -> &'static str {
        "moved-copies"
    }

    fn about(&self) -> &'static str {
        "an operator moves the copies of a bucket to other regions, or changes its home"
    }

    fn spares_processes(&self) -> bool {
        true
    }

    fn needs_regions(&self) -> bool {
        true
    }

    fn begin(&self, world: &mut World, mut dice: Dice) {
        let asked = dice.node(world);
        let Some(regions) = world.regions.as_ref().filter(|regions| !regions.buckets.is_empty()) else {
            return;
        };
        let before = &regions.buckets[dice.below(regions.buckets.len() as u64) as usize];
        let mut moved = PlacedBucket::draw(before.workload, (world.founders, regions.count), &mut dice.0);
        if dice.chance(20) {
            // Only the home changes.
            moved.copies.clone_from(&before.copies);
            moved.home = moved.home.filter(|home| moved.copies[*home] > 0);
        }
        let spec = moved.spec_with(&world.region_names(asked));
        world.operate(asked, crate::asks::declare(moved.bucket(), spec));
    }
}
