//! A bit flips in the vote or the log of a group. The node must notice that, and give up its vote.

use super::{Dice, Fault, Weakens};
use crate::world::{Death, World};

pub(super) struct GroupRot;

impl Fault for GroupRot {
    fn name(&self) -> &'static str {
        "group-rot"
    }

    fn about(&self) -> &'static str {
        "a bit flips in the vote or the log of a group on one disk, and its node restarts later"
    }

    fn weakens(&self) -> Weakens {
        Weakens::OneRecord
    }

    fn needs_strong(&self) -> bool {
        true
    }

    fn begin(&self, world: &mut World, mut dice: Dice) {
        let node = dice.node(world);
        let prefix: &[u8] = if dice.chance(50) { b"group/" } else { b"~entry/" };
        if dice.chance(50) {
            world.kill(node, Death::Killed);
        }
        world.lose(node, |disk| disk.rot_meta(prefix, dice.below(u64::MAX)));
    }

    fn end(&self, world: &mut World, mut dice: Dice) {
        let node = dice.node(world);
        world.kill(node, Death::Killed);
        world.start(node);
    }
}
