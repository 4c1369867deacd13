//! An operator declares a node lost, but the request does not reach the leader. The node returns, and is then cut off and takes writes. The old request
//! must not give it up.

use annulus_api as api;
use annulus_coordinator::Request;
use annulus_protocol::Message;

use super::{Dice, Fault, Weakens, connections_of, cut, mend, put_down, put_up};
use crate::queue::{Nanos, SECOND};
use crate::world::{Death, World};

pub(crate) const NAME: &str = "late-return";
/// By this step, the node counts as down.
const IS_DECLARED_LOST_AT: u32 = 4;
const RETURNS_AT: u32 = 5;
const IS_CUT_OFF_AT: u32 = 6;
const IS_BACK_AT: u32 = 10;

pub(super) struct LateReturn;

impl Fault for LateReturn {
    fn name(&self) -> &'static str {
        NAME
    }

    fn about(&self) -> &'static str {
        "a node returns while the voters have not decided about its loss, and is then cut off"
    }

    /// Another fault may have the same node declared lost.
    fn weakens(&self) -> Weakens {
        Weakens::OneDisk
    }

    fn is_drawn_apart(&self) -> bool {
        true
    }

    /// Three seconds for each step. The fault outlasts a proposal whose node never hears the other one.
    fn least(&self) -> Nanos {
        54 * SECOND
    }

    fn steps(&self) -> u32 {
        17
    }

    fn begin(&self, world: &mut World, mut dice: Dice) {
        let (lost, _) = dice.pair(world);
        put_down(world, lost, Death::Killed);
    }

    fn step(&self, world: &mut World, mut dice: Dice, step: u32) {
        let (lost, asked) = dice.pair(world);
        match step {
            IS_DECLARED_LOST_AT => {
                world.unheard_losses.insert((asked, lost));
                let spec = api::RingChange {
                    lost: vec![world.name_of(lost)],
                    ..api::RingChange::default()
                };
                world.operate(asked, Request::ChangeRing(spec));
            }
            RETURNS_AT if !world.processes[lost].is_declared_lost => put_up(world, lost),
            IS_CUT_OFF_AT => {
                // A proposer that has not heard the node is right to go on.
                if hears(world, asked, lost) {
                    world.unheard_losses.remove(&(asked, lost));
                }
                cut(world, connections_of(world, lost));
            }
            IS_BACK_AT => mend(world, connections_of(world, lost)),
            _ => {}
        }
    }

    fn end(&self, world: &mut World, mut dice: Dice) {
        let (lost, asked) = dice.pair(world);
        world.unheard_losses.remove(&(asked, lost));
    }
}

/// Whether a node runs, and counts another one as alive.
fn hears(world: &World, node: usize, other: usize) -> bool {
    let process = &world.processes[node];
    let node = process.node.as_ref().filter(|_| process.is_running());
    node.is_some_and(|node| node.reaches(world.processes[other].id))
}

/// Whether this fault loses a message from a node.
pub(crate) fn withholds(world: &World, from: usize, message: &Message) -> bool {
    matches!(message, Message::Propose(_)) && world.unheard_losses.iter().any(|(asked, _)| *asked == from)
}
