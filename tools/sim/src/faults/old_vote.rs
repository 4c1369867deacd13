//! One node misses writes. Another one forgets them, because an operator restores it from a backup. Then these two reach only each other.

use super::{Dice, Fault, Weakens, between, connections_of, cut, mend};
use crate::queue::{Nanos, SECOND};
use crate::world::{Death, World};

pub(super) struct OldVote;

impl Fault for OldVote {
    fn name(&self) -> &'static str {
        "old-vote"
    }

    fn about(&self) -> &'static str {
        "one node is cut off; when it returns, it reaches only a node that was started with --restored on an equally old disk"
    }

    fn weakens(&self) -> Weakens {
        Weakens::OneDisk
    }

    fn needs_strong(&self) -> bool {
        true
    }

    fn least(&self) -> Nanos {
        12 * SECOND
    }

    fn steps(&self) -> u32 {
        1
    }

    fn begin(&self, world: &mut World, mut dice: Dice) {
        let nodes = dice.shuffled(world);
        cut(world, connections_of(world, nodes[0]));
        world.processes[nodes[1]].back_up(world.now);
    }

    fn step(&self, world: &mut World, mut dice: Dice, _: u32) {
        let nodes = dice.shuffled(world);
        cut(world, between(&nodes[..2], &nodes[2..]));
        mend(world, connections_of(world, nodes[0]));
        world.kill(nodes[1], Death::Killed);
        world.processes[nodes[1]].is_told_restored = true;
        world.harm.nodes.insert(world.processes[nodes[1]].id);
        world.put_back(nodes[1]);
        world.start(nodes[1]);
    }

    fn end(&self, world: &mut World, mut dice: Dice) {
        let nodes = dice.shuffled(world);
        world.processes[nodes[1]].is_told_restored = false;
        mend(world, between(&nodes[..2], &nodes[2..]));
    }
}
