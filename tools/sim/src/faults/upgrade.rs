//! Nodes of different versions work together: one of them runs an earlier version for a while.

use annulus_protocol::{PROTOCOL_MAX, PROTOCOL_MIN};

use super::{Dice, Fault, put_down, put_up};
use crate::queue::{Nanos, SECOND};
use crate::world::{Death, World};

pub(super) struct Upgrade;

impl Fault for Upgrade {
    fn name(&self) -> &'static str {
        "upgrade"
    }

    fn about(&self) -> &'static str {
        "one node restarts with an earlier version, and later with the present one"
    }

    fn least(&self) -> Nanos {
        SECOND
    }

    fn begin(&self, world: &mut World, dice: Dice) {
        if world.harm.is_asked || world.watch.moves.is_any_asked || world.machine_of(0).is_some() {
            return;
        }
        // Two thirds of the runs mix with the oldest version, and the others with the last one.
        let is_last = world.seed % 3 == 1;
        restart(world, dice, if is_last { PROTOCOL_MAX - 1 } else { PROTOCOL_MIN });
    }

    fn end(&self, world: &mut World, dice: Dice) {
        restart(world, dice, PROTOCOL_MAX);
    }
}

fn restart(world: &mut World, mut dice: Dice, newest_protocol: u16) {
    let node = dice.node(world);
    put_down(world, node, Death::Killed);
    world.processes[node].settings.newest_protocol = newest_protocol;
    put_up(world, node);
}
