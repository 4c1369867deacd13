//! Disks are lost with the only copies of some writes, and return after the others have closed those incarnations. The values that these writes had
//! replaced must stay.

use super::{Dice, Fault, Weakens, between, cut, mend};
use crate::disk::Disk;
use crate::queue::{Nanos, SECOND};
use crate::world::{Death, World};

pub(crate) const NAME: &str = "missed-ballot";

/// At this step the nodes get empty disks. The other steps leave time for their recovery and for the ballots.
const EMPTIED: u32 = 1;

pub(super) struct MissedBallot;

impl Fault for MissedBallot {
    fn name(&self) -> &'static str {
        NAME
    }

    fn about(&self) -> &'static str {
        "one or two nodes are cut off, and return with empty disks; later they get their old disks back"
    }

    fn weakens(&self) -> Weakens {
        Weakens::OneDisk
    }

    fn is_drawn_apart(&self) -> bool {
        true
    }

    fn least(&self) -> Nanos {
        21 * SECOND
    }

    fn steps(&self) -> u32 {
        2
    }

    fn begin(&self, world: &mut World, mut dice: Dice) {
        let (lone, rest) = parties(world, &mut dice);
        cut(world, between(&lone, &rest));
    }

    fn step(&self, world: &mut World, mut dice: Dice, step: u32) {
        let (lone, rest) = parties(world, &mut dice);
        if step != EMPTIED {
            return;
        }
        lone.iter().for_each(|&node| world.kill(node, Death::Killed));
        mend(world, between(&lone, &rest));
        for &node in &lone {
            world.processes[node].back_up(world.now);
            world.lose(node, Disk::wipe);
        }
        lone.iter().for_each(|&node| world.start(node));
    }

    fn end(&self, world: &mut World, mut dice: Dice) {
        let (lone, _) = parties(world, &mut dice);
        lone.into_iter().for_each(|node| world.put_back(node));
    }
}

/// The nodes that lose their disks, and the others. Two nodes store hints for each other's writes, but must stay a minority.
fn parties(world: &World, dice: &mut Dice) -> (Vec<usize>, Vec<usize>) {
    let mut nodes = dice.shuffled(world);
    let is_pair = world.founders >= 5 && dice.chance(70);
    let rest = nodes.split_off(if is_pair { 2 } else { 1 });
    (nodes, rest)
}
