//! An operator changes the ring. That is no fault, but it happens together with all of them.

use annulus_api as api;
use annulus_coordinator::Request;

use super::{Dice, Fault};
use crate::queue::{Nanos, SECOND};
use crate::world::World;

pub(super) struct RingChange;

pub(super) struct Halving;

impl Fault for RingChange {
    fn name(&self) -> &'static str {
        "ring-change"
    }

    fn about(&self) -> &'static str {
        "an operator adds, removes or resizes nodes or machines, and sometimes cancels that"
    }

    fn spares_processes(&self) -> bool {
        true
    }

    fn least(&self) -> Nanos {
        SECOND / 10
    }

    fn begin(&self, world: &mut World, mut dice: Dice) {
        let asked = dice.node(world);
        let nodes = dice.shuffled(world);
        let is_by_machine = world.machine_of(0).is_some() && dice.chance(50);
        let name = |index: usize| match world.machine_of(nodes[index]).filter(|_| is_by_machine) {
            Some(machine) => format!("machine:{machine}"),
            None => world.name_of(nodes[index]),
        };
        let mut spec = api::RingChange::default();
        match dice.below(8) {
            0..3 => spec.add = vec![name(0)],
            3..5 => spec.remove = vec![name(0)],
            5 | 6 => {
                spec.add = vec![name(0)];
                spec.remove = vec![name(1)];
            }
            _ => {
                let capacity = Some(1.0 + dice.below(3) as f64);
                let machine = world.machine_of(nodes[1]).map(ToString::to_string);
                spec.set = [(
                    name(0),
                    api::MemberSettings {
                        capacity,
                        machine,
                        ..api::MemberSettings::default()
                    },
                )]
                .into();
            }
        }
        world.operate(asked, Request::ChangeRing(spec));
    }

    fn end(&self, world: &mut World, mut dice: Dice) {
        let asked = dice.node(world);
        let node = world.processes[asked].node.as_ref();
        if let Some(id) = node.and_then(|node| node.usage().ring_change)
            && dice.chance(25)
        {
            world.operate(asked, Request::CancelRingChange(id.to_string()));
        }
    }
}

impl Fault for Halving {
    fn name(&self) -> &'static str {
        "halving"
    }

    fn about(&self) -> &'static str {
        "an operator halves the partitions, once or several times"
    }

    fn spares_processes(&self) -> bool {
        true
    }

    fn begin(&self, world: &mut World, mut dice: Dice) {
        let spec = api::RingChange {
            partitions: Some((world.partitions().count() as usize) << (1 + dice.below(3))),
            ..api::RingChange::default()
        };
        let asked = dice.node(world);
        world.operate(asked, Request::ChangeRing(spec));
    }
}
