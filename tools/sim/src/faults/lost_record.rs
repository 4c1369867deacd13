//! A stored record vanishes, or contains the value of another record.

use annulus_storage::engine::Space;

use super::{Dice, Fault, Weakens};
use crate::world::World;

pub(super) struct LostRecord;

impl Fault for LostRecord {
    fn name(&self) -> &'static str {
        "lost-record"
    }

    fn about(&self) -> &'static str {
        "a stored object on one disk vanishes, or is overwritten with another one"
    }

    fn weakens(&self) -> Weakens {
        Weakens::OneRecord
    }

    fn begin(&self, world: &mut World, mut dice: Dice) {
        let node = dice.node(world);
        let (place, other) = (dice.below(u64::MAX), dice.below(u64::MAX));
        let vanishes = dice.chance(50);
        world.damage(node, |disk| {
            if vanishes {
                disk.lose(Space::Object, place)
            } else {
                disk.misdirect(Space::Object, place, other)
            }
        });
    }
}
