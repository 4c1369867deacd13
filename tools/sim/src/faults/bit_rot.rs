//! Flips bits in stored records. The node must detect the damage and not use these records.

use annulus_storage::engine::Space;

use super::{Dice, Fault, Weakens};
use crate::world::World;

pub(super) struct BitRot;

impl Fault for BitRot {
    fn name(&self) -> &'static str {
        "bit-rot"
    }

    fn about(&self) -> &'static str {
        "single bits flip in stored objects of one disk, and sometimes in a hint"
    }

    fn weakens(&self) -> Weakens {
        Weakens::OneRecord
    }

    fn begin(&self, world: &mut World, mut dice: Dice) {
        let node = dice.node(world);
        world.damage(node, |disk| {
            for _ in 0..1 + dice.below(3) {
                disk.rot(Space::Object, dice.below(u64::MAX));
            }
            if dice.chance(30) {
                disk.rot(Space::Hint, dice.below(u64::MAX));
            }
        });
    }
}
