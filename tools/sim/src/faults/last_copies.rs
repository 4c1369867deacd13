//! One node is cut off and serves requests alone. The ring changes, and one new owner copies its writes. Then the node loses its
//! disk, and the change is cancelled. The new owner must not delete the last copies.

use annulus_api as api;
use annulus_coordinator::Request;
use annulus_sorting::Order as _;

use super::{Dice, Fault, Weakens, between, cut, mend, put_down, put_up};
use crate::disk::Disk;
use crate::queue::{Nanos, SECOND};
use crate::world::{Death, World};

const CHANGES_AT: u32 = 2;
const LOSES_DISK_AT: u32 = 4;
const CANCELS_AT: u32 = 5;

pub(super) struct LastCopies;

/// Who does what.
struct Cast {
    alone: usize,
    /// The only node that can copy from it.
    copying: usize,
    /// The first one leaves the ring.
    others: Vec<usize>,
    /// Whether the node that has lost its disk is down when the change is cancelled.
    stays_down: bool,
}

impl Cast {
    fn draw(world: &World, dice: &mut Dice) -> Cast {
        let mut nodes = dice.shuffled(world);
        nodes.order_by_key(|node| *node >= world.founders);
        Cast {
            alone: nodes[0],
            copying: nodes[1],
            others: nodes.split_off(2),
            stays_down: dice.chance(50),
        }
    }

    fn pair(&self) -> Vec<(usize, usize)> {
        between(&[self.alone], &[self.copying])
    }

    /// The connections between these two and all other nodes.
    fn to_others(&self) -> Vec<(usize, usize)> {
        between(&[self.alone, self.copying], &self.others)
    }
}

impl Fault for LastCopies {
    fn name(&self) -> &'static str {
        "last-copies"
    }

    fn about(&self) -> &'static str {
        "a new owner copies writes that only one node has; that node loses its disk, and the change is cancelled"
    }

    fn weakens(&self) -> Weakens {
        Weakens::OneDisk
    }

    fn least(&self) -> Nanos {
        20 * SECOND
    }

    fn steps(&self) -> u32 {
        7
    }

    fn begin(&self, world: &mut World, mut dice: Dice) {
        let cast = Cast::draw(world, &mut dice);
        for (from, to) in cast.to_others() {
            world.connection_mut(from, to).without_catch_up += 1;
        }
        cut(world, cast.pair());
        cut(world, between(&[cast.alone], &cast.others));
    }

    fn step(&self, world: &mut World, mut dice: Dice, step: u32) {
        let cast = Cast::draw(world, &mut dice);
        match step {
            CHANGES_AT => {
                // Reads would spread its writes if it reached the others, too.
                mend(world, cast.pair());
                let spec = api::RingChange {
                    remove: vec![world.name_of(cast.others[0])],
                    ..api::RingChange::default()
                };
                world.operate(cast.copying, Request::ChangeRing(spec));
            }
            LOSES_DISK_AT => {
                for (from, to) in cast.pair() {
                    world.connection_mut(from, to).without_catch_up += 1;
                }
                put_down(world, cast.alone, Death::Killed);
                world.lose(cast.alone, Disk::wipe);
                mend(world, between(&[cast.alone], &cast.others));
                if !cast.stays_down {
                    put_up(world, cast.alone);
                }
            }
            CANCELS_AT => {
                let node = world.processes[cast.copying].node.as_ref();
                if let Some(id) = node.and_then(|node| Some(node.topology()?.change()?.id)) {
                    world.operate(cast.copying, Request::CancelRingChange(id.to_string()));
                }
            }
            _ => {}
        }
    }

    fn end(&self, world: &mut World, mut dice: Dice) {
        let cast = Cast::draw(world, &mut dice);
        if cast.stays_down {
            put_up(world, cast.alone);
        }
        for (from, to) in cast.to_others().into_iter().chain(cast.pair()) {
            world.connection_mut(from, to).without_catch_up -= 1;
        }
    }
}
