//! A bucket moves to one copy. The voters store the end of the move, but their answers are lost until an owner has lost its disk. Only the keys that were
//! handed over to that owner may be lost, whatever the operator asks for then.

use annulus_api as api;
use annulus_consensus::log::Step;
use annulus_coordinator::{BucketPatch, Patch, Request};
use annulus_metadata::Command;
use annulus_protocol::Message;
use annulus_ring::Topology;

use super::moved_bucket::{any_movable, topology};
use super::{Dice, Fault, Weakens, put_down, put_up};
use crate::disk::Disk;
use crate::queue::{Nanos, SECOND};
use crate::world::{Death, World};

pub(crate) const NAME: &str = "late-end";
const LOSES_DISK_AT: u32 = 4;
/// By this step, all nodes have noticed that the owner is down. Earlier, they would still count it as finished, and end the move.
const ANSWERS_ARRIVE_AT: u32 = 8;

pub(super) struct LateEnd;

impl Fault for LateEnd {
    fn name(&self) -> &'static str {
        NAME
    }

    fn about(&self) -> &'static str {
        "an owner loses its disk while the end of a move to one copy is undecided; an operator cancels the move, or declares the owner lost"
    }

    fn weakens(&self) -> Weakens {
        Weakens::OneDisk
    }

    fn is_drawn_apart(&self) -> bool {
        true
    }

    /// Three seconds for each step.
    fn least(&self) -> Nanos {
        33 * SECOND
    }

    fn steps(&self) -> u32 {
        10
    }

    fn begin(&self, world: &mut World, mut dice: Dice) {
        let (_, asked) = dice.pair(world);
        world.delayed_ends += 1;
        move_to_one_copy(world, asked, &mut dice);
    }

    fn step(&self, world: &mut World, mut dice: Dice, step: u32) {
        let (owner, asked) = dice.pair(world);
        if step == LOSES_DISK_AT {
            put_down(world, owner, Death::Killed);
            world.lose(owner, Disk::wipe);
        } else if step == ANSWERS_ARRIVE_AT {
            world.delayed_ends -= 1;
            if let Some(request) = wish(world, owner, asked, &mut dice) {
                world.operate(asked, request);
            }
        }
    }

    fn end(&self, world: &mut World, mut dice: Dice) {
        let (owner, _) = dice.pair(world);
        if !world.processes[owner].is_declared_lost {
            put_up(world, owner);
        }
    }
}

/// An operator asks this node to give some bucket one copy.
pub(super) fn move_to_one_copy(world: &mut World, asked: usize, dice: &mut Dice) {
    let patch = BucketPatch {
        n: Patch::Set(1),
        regions: Patch::Reset,
        home: Patch::Reset,
        ..BucketPatch::default()
    };
    if let Some(bucket) = any_movable(world, dice) {
        let request = Request::PatchBucket(bucket, Box::new(patch));
        world.watch.moves.note_move(&request);
        world.operate(asked, request);
    }
}

fn wish(world: &World, owner: usize, asked: usize, dice: &mut Dice) -> Option<Request> {
    let change = topology(world, asked)?.change()?;
    Some(if dice.chance(40) {
        Request::CancelRingChange(change.id.to_string())
    } else {
        Request::ChangeRing(api::RingChange {
            lost: vec![world.name_of(owner)],
            ..api::RingChange::default()
        })
    })
}

/// Whether this fault loses a message to a node.
pub(crate) fn withholds(world: &World, to: usize, message: &Message) -> bool {
    let is_acceptance = matches!(message, Message::Log { envelope, .. } if matches!(envelope.step, Step::Appended(_)));
    let would_end = |topology: &Topology| topology.advance().is_some_and(|next| next.change().is_none());
    world.delayed_ends > 0 && is_acceptance && topology(world, to).is_some_and(would_end)
}

/// The epoch of the end of a change, if this message proposes one.
pub(crate) fn end_in(message: &Message) -> Option<u64> {
    let Message::Log { envelope, .. } = message else {
        return None;
    };
    let Step::Append { entries, .. } = &envelope.step else {
        return None;
    };
    let mut commands = entries
        .iter()
        .filter_map(|entry| Command::decode(entry.data.clone()).ok());
    commands.find_map(|command| {
        command
            .ring()
            .filter(|next| command.by.is_none() && next.change().is_none())
            .map(Topology::epoch)
    })
}
