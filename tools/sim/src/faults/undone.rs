//! Nodes leave the ring, and are cut off while the new owners take writes for them. Then the change is cancelled. The old owners must get
//! these writes before the new ones delete them.

use annulus_api as api;
use annulus_coordinator::Request;
use annulus_ring::{Stage, Topology};
use annulus_sorting::Order as _;
use rand::RngExt as _;

use super::{Dice, Fault, between, cut, mend};
use crate::queue::{Nanos, SECOND};
use crate::world::World;

/// Often enough to notice when the new owners have everything.
const STEPS: u32 = 60;
const CANCELS_AT: u32 = 30;
/// From now on the nodes reach each other, but the old owners cannot catch up yet. The change must wait for them.
const RETURNS_AT: u32 = 36;

/// As many as there are copies of each key.
const LEAST_LEFT: usize = 3;

pub(super) struct Undone;

impl Fault for Undone {
    fn name(&self) -> &'static str {
        "undone"
    }

    fn about(&self) -> &'static str {
        "nodes leave the ring and are cut off; new owners take writes for them, and then the change is cancelled"
    }

    fn spares_processes(&self) -> bool {
        true
    }

    fn least(&self) -> Nanos {
        30 * SECOND
    }

    fn steps(&self) -> u32 {
        STEPS
    }

    fn begin(&self, world: &mut World, mut dice: Dice) {
        let (leaving, staying) = groups(world, &mut dice);
        let spec = api::RingChange {
            remove: leaving.iter().map(|&node| world.name_of(node)).collect(),
            ..api::RingChange::default()
        };
        world.operate(staying[0], Request::ChangeRing(spec));
    }

    fn step(&self, world: &mut World, mut dice: Dice, step: u32) {
        let (leaving, staying) = groups(world, &mut dice);
        let pairs = between(&leaving, &staying);
        let id = dice.0.random();
        let is_cut = world.cut_off.contains(&id);
        let node = world.processes[staying[0]].node.as_ref();
        let change = node.and_then(|node| node.topology()?.change());
        let change = change.filter(|change| !change.is_cancelled);
        match step {
            CANCELS_AT => {
                if let Some(id) = change.map(|change| change.id.to_string()) {
                    world.operate(staying[0], Request::CancelRingChange(id));
                }
            }
            RETURNS_AT if is_cut => mend(world, pairs),
            ..CANCELS_AT if !is_cut && staying.iter().all(|&node| is_about_to_settle(world, node)) => {
                for &(from, to) in &pairs {
                    world.connection_mut(from, to).without_catch_up += 1;
                }
                cut(world, pairs);
                world.cut_off.push(id);
            }
            _ => {}
        }
    }

    fn end(&self, world: &mut World, mut dice: Dice) {
        let (leaving, staying) = groups(world, &mut dice);
        let id: u64 = dice.0.random();
        if world.cut_off.contains(&id) {
            world.cut_off.retain(|cut| *cut != id);
            for (from, to) in between(&leaving, &staying) {
                world.connection_mut(from, to).without_catch_up -= 1;
            }
        }
    }
}

/// Whether a node reads from the new owners, and has caught up. Before that, a cancellation would wait for this node anyway.
fn is_about_to_settle(world: &World, node: usize) -> bool {
    world.processes[node].node.as_ref().is_some_and(|node| {
        let change = node.topology().and_then(Topology::change);
        change.is_some_and(|change| change.stage == Stage::ReadingNew) && node.usage().partitions_unconfirmed == 0
    })
}

/// The nodes that leave and those that stay. Half of the nodes can be all owners of some keys.
fn groups(world: &World, dice: &mut Dice) -> (Vec<usize>, Vec<usize>) {
    let mut leaving = dice.shuffled(world);
    // Members outside the ring cannot leave it.
    leaving.order_by_key(|node| *node >= world.founders);
    let staying = leaving.split_off((world.founders / 2).min(world.founders - LEAST_LEFT));
    (leaving, staying)
}
