//! A node is killed and starts again at once, twice. Its peers have no time to take it for dead.

use super::{Dice, Fault, put_down, put_up};
use crate::queue::{Nanos, SECOND};
use crate::world::{Death, World};

pub(super) struct Restarts;

impl Fault for Restarts {
    fn name(&self) -> &'static str {
        "restarts"
    }

    fn about(&self) -> &'static str {
        "one node is killed and starts again at once, at the beginning and at the end"
    }

    fn least(&self) -> Nanos {
        SECOND
    }

    fn begin(&self, world: &mut World, mut dice: Dice) {
        let node = dice.node(world);
        put_down(world, node, Death::Killed);
        put_up(world, node);
    }

    fn end(&self, world: &mut World, dice: Dice) {
        self.begin(world, dice);
    }
}
