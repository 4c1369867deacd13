//! Records of one node are damaged, and a bucket moves to one copy before the node has noticed. The other nodes must not delete the good copies.
//!
//! The node's first checks of its engine's files may fail too.

use annulus_storage::engine::Space;

use super::late_end::move_to_one_copy;
use super::{Dice, Fault, Weakens};
use crate::world::World;

pub(crate) const NAME: &str = "damaged-move";
/// With fewer, none would be in the bucket that moves.
const RECORDS: usize = 8;

pub(super) struct DamagedMove;

impl Fault for DamagedMove {
    fn name(&self) -> &'static str {
        NAME
    }

    fn about(&self) -> &'static str {
        "several stored objects on one disk vanish, and a bucket moves to one copy at once"
    }

    fn weakens(&self) -> Weakens {
        Weakens::OneRecord
    }

    fn is_drawn_apart(&self) -> bool {
        true
    }

    fn begin(&self, world: &mut World, mut dice: Dice) {
        let (owner, asked) = dice.pair(world);
        let places = [(); RECORDS].map(|()| dice.below(u64::MAX));
        world.damage(owner, |disk| {
            places.into_iter().for_each(|place| disk.lose(Space::Object, place))
        });
        move_to_one_copy(world, asked, &mut dice);
        world.processes[owner].disk.fail_checks(dice.below(4));
    }
}
