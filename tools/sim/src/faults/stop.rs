//! A node stops gracefully: it hands its work over first.

use super::{Dice, Fault, put_up};
use crate::queue::{Nanos, SECOND};
use crate::world::{Death, World};

pub(super) struct Stop;

impl Fault for Stop {
    fn name(&self) -> &'static str {
        "stop"
    }

    fn about(&self) -> &'static str {
        "one node hands its groups and requests over, stops, and starts again"
    }

    fn needs_strong(&self) -> bool {
        true
    }

    fn least(&self) -> Nanos {
        SECOND
    }

    fn begin(&self, world: &mut World, mut dice: Dice) {
        let node = dice.node(world);
        world.processes[node].kept_down += 1;
        world.leave(node);
    }

    fn end(&self, world: &mut World, mut dice: Dice) {
        let node = dice.node(world);
        world.kill(node, Death::Killed);
        put_up(world, node);
    }
}
