//! A member is cut off, decides a recovery alone, and dies. An operator declares it lost. After all faults, it returns with the later epoch.
//!
//! The others must keep their ring. The operator then follows `docs/ring.md`, and empties the directory of that node.

use std::collections::BTreeSet;

use annulus_api as api;
use annulus_coordinator::Request;
use annulus_node::Node;
use annulus_ring::Topology;

use super::declared_lost::knows_ring;
use super::{Dice, Fault, Weakens, connections_of, cut, mend, put_down, put_up};
use crate::disk::Disk;
use crate::queue::{Nanos, SECOND};
use crate::world::{Death, World};

pub(crate) const NAME: &str = "forked-ring";
/// By this step, the two sides count each other as down.
const RECOVERS_AT: u32 = 4;
const DIES_AT: u32 = 5;
/// How long a node with a conflicting ring runs before the operator empties it.
const NOTICED_AFTER: Nanos = 15 * SECOND;

/// The rings that the operator has not chosen.
#[derive(Debug, Default)]
pub(crate) struct Forks {
    /// Whether a node is deciding one right now.
    is_deciding: bool,
    epochs: BTreeSet<u64>,
    deciders: BTreeSet<usize>,
}

impl Forks {
    pub(crate) fn contains(&self, topology: &Topology) -> bool {
        self.epochs.contains(&topology.epoch())
    }
}

pub(super) struct ForkedRing;

impl Fault for ForkedRing {
    fn name(&self) -> &'static str {
        NAME
    }

    fn about(&self) -> &'static str {
        "a member decides a recovery that nobody hears of, and is declared lost; it returns with its ring after all faults"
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
        let (decider, _) = dice.pair(world);
        cut(world, connections_of(world, decider));
    }

    fn step(&self, world: &mut World, mut dice: Dice, step: u32) {
        let (decider, other) = dice.pair(world);
        match step {
            ..RECOVERS_AT => {}
            RECOVERS_AT => recover_alone(world, decider, other),
            DIES_AT => {
                put_down(world, decider, Death::Killed);
                mend(world, connections_of(world, decider));
            }
            // The operator tries again until it works.
            _ if world.processes[decider].is_declared_lost => {}
            _ => {
                world.operate(other, Request::ChangeRing(losing(world, decider)));
            }
        }
    }

    fn end(&self, world: &mut World, mut dice: Dice) {
        let (decider, _) = dice.pair(world);
        if world.processes[decider].is_declared_lost {
            return;
        }
        // The others have not given it up, so they would rightly take its ring.
        if world.watch.forks.deciders.remove(&decider) {
            world.lose(decider, Disk::wipe);
        }
        put_up(world, decider);
    }
}

fn losing(world: &World, node: usize) -> api::RingChange {
    api::RingChange {
        lost: vec![world.name_of(node)],
        ..api::RingChange::default()
    }
}

fn recover_alone(world: &mut World, decider: usize, lost: usize) {
    let process = &world.processes[decider];
    let members = topology_of(world, decider).map(Topology::members).unwrap_or_default();
    // The decider alone must be no majority of what remains.
    if !process.is_running() || !knows_ring(world, decider) || !members.contains(&process.id) || members.len() < 3 {
        return;
    }
    let spec = api::RingChange {
        recover: true,
        ..losing(world, lost)
    };
    world.watch.forks.is_deciding = true;
    world.operate(decider, Request::ChangeRing(spec));
    world.watch.forks.is_deciding = false;
}

fn topology_of(world: &World, node: usize) -> Option<&Topology> {
    world.processes[node].node.as_ref().and_then(Node::topology)
}

/// Whether a node uses a ring that the operator has not chosen. Only nodes that were given up may do so.
pub(crate) fn note_fork(world: &mut World, node: usize) -> bool {
    let Some(epoch) = topology_of(world, node).map(Topology::epoch) else {
        return false;
    };
    if world.watch.forks.is_deciding && epoch > world.epoch.0 {
        world.watch.forks.epochs.insert(epoch);
        world.watch.forks.deciders.insert(node);
    }
    let is_fork = world.watch.forks.epochs.contains(&epoch);
    if is_fork && !world.watch.forks.deciders.contains(&node) && !world.processes[node].is_declared_lost {
        world.violated("one ring", format!("n{} has taken the ring of a lost node", node + 1));
    }
    is_fork
}

/// Empties the lost nodes whose rings conflict with the chosen one. Returns whether no such ring is left.
pub(crate) fn empty_forked_nodes(world: &mut World) -> bool {
    let Some(chosen) = world.stored_topology() else {
        return true;
    };
    // After a restore, such a node is kept out instead. It then tells the operator the same.
    let is_kept_out = |own: &Topology| world.watch.forks.contains(own) && own.generation() < chosen.generation();
    let is_forked =
        |node: &usize| topology_of(world, *node).is_some_and(|own| own.conflicts_with(&chosen) || is_kept_out(own));
    let forked: Vec<usize> = (0..world.count()).filter(is_forked).collect();
    for &node in &forked {
        let process = &world.processes[node];
        let was_given_up = process.is_declared_lost || world.watch.forks.deciders.contains(&node);
        if was_given_up && process.started + NOTICED_AFTER <= world.now {
            world.kill(node, Death::Killed);
            world.lose(node, Disk::wipe);
            world.start(node);
        }
    }
    forked.is_empty()
}
