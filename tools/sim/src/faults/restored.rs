//! An operator restores a machine from a backup while it is cut off, and says so with `--restored`. Its clock is set right only later.

use super::{Dice, Fault, Weakens, connections_of, cut, mend};
use crate::queue::{Nanos, SECOND};
use crate::world::{Death, World};

/// At this step the backup replaces the disk. By then, the peers have closed the incarnation that follows the backup's.
const PUT_BACK: u32 = 2;

pub(super) struct Restored;

impl Fault for Restored {
    fn name(&self) -> &'static str {
        "restored"
    }

    fn about(&self) -> &'static str {
        "one node is started with --restored on an old copy of its disk, cut off, and with a clock that is years behind; the others may restart"
    }

    fn weakens(&self) -> Weakens {
        Weakens::OneDisk
    }

    fn least(&self) -> Nanos {
        24 * SECOND
    }

    fn steps(&self) -> u32 {
        PUT_BACK
    }

    fn begin(&self, world: &mut World, mut dice: Dice) {
        let node = dice.node(world);
        world.processes[node].back_up(world.now);
    }

    fn step(&self, world: &mut World, mut dice: Dice, step: u32) {
        let node = dice.node(world);
        world.kill(node, Death::Killed);
        if step == PUT_BACK {
            cut(world, connections_of(world, node));
            world.processes[node].restores += 1;
            world.harm.nodes.insert(world.processes[node].id);
            world.put_back(node);
        }
        world.start(node);
    }

    fn end(&self, world: &mut World, mut dice: Dice) {
        let node = dice.node(world);
        if dice.chance(50) {
            // Then nobody vouches for the node, and the ring begins a new generation.
            for other in (0..world.count()).filter(|other| *other != node) {
                world.kill(other, Death::PowerLoss { kept: 0 });
                world.start(other);
            }
        }
        world.processes[node].restores -= 1;
        mend(world, connections_of(world, node));
    }
}
