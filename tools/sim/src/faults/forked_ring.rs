//! A member is cut off, gives up all others in a recovery, and dies. An operator declares it lost. After all faults, it returns with its own generation.
//!
//! The others must keep their ring. The operator then follows `docs/ring.md`, and empties the directory of that node.

use std::collections::BTreeSet;

use annulus_api as api;
use annulus_coordinator::Request;
use annulus_metadata::{Lineage, Metadata};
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

/// Tells the metadata that the operator has chosen from that of other generations.
#[derive(Debug, Default)]
pub(crate) struct Forks {
    /// The latest lineage that the operator has chosen.
    pub(crate) chosen: Lineage,
    /// The node that is asked to recover alone.
    deciding: Option<usize>,
    /// The generations that such nodes have begun.
    generations: BTreeSet<u64>,
    deciders: BTreeSet<usize>,
    /// The deciders that have died before their step.
    dead: BTreeSet<usize>,
}

impl Forks {
    pub(crate) fn contains(&self, metadata: &Metadata) -> bool {
        self.generations.contains(&metadata.edition().generation) || self.chosen.is_foreign(metadata.edition())
    }

    /// A node has other metadata. Returns whether the operator's choice is now another generation. `is_gone` says that no node has the former one.
    pub(crate) fn choose(&mut self, node: usize, lineage: &Lineage, is_gone: impl FnOnce() -> bool) -> bool {
        let (edition, chosen) = (lineage.edition(), self.chosen.edition());
        if self.deciding == Some(node) && self.chosen.is_foreign(edition) && lineage.has_ended(chosen.generation) {
            self.generations.insert(edition.generation);
            self.deciders.insert(node);
        }
        let is_later = lineage.includes(chosen) || lineage.has_ended(chosen.generation);
        let is_chosen = !self.generations.contains(&edition.generation)
            && edition.index > 0
            && (is_later || (chosen.generation != edition.generation && is_gone()));
        if is_chosen {
            self.chosen = lineage.clone();
        }
        is_chosen && chosen.index > 0 && chosen.generation != edition.generation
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
            RECOVERS_AT => recover_alone(world, decider),
            DIES_AT => {
                world.watch.forks.deciding.take_if(|node| *node == decider);
                if !world.watch.forks.dead.remove(&decider) {
                    put_down(world, decider, Death::Killed);
                }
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

fn recover_alone(world: &mut World, decider: usize) {
    world.watch.forks.deciding = Some(decider);
    let process = &world.processes[decider];
    let members = topology_of(world, decider).map(Topology::members).unwrap_or_default();
    if !process.is_running() || !knows_ring(world, decider) || !members.contains(&process.id) || members.len() < 3 {
        return;
    }
    let others = (0..world.count()).filter(|node| *node != decider && members.contains(&world.processes[*node].id));
    let spec = api::RingChange {
        recover: true,
        lost: others.map(|node| world.name_of(node)).collect(),
        ..api::RingChange::default()
    };
    world.operate(decider, Request::ChangeRing(spec));
}

/// The decider dies once its generation is on its disk, before it can serve alone.
pub(crate) fn on_decision(world: &mut World, node: usize) {
    let forks = &mut world.watch.forks;
    let edition = world.processes[node]
        .node
        .as_ref()
        .map(|node| node.metadata().edition());
    let has_gone_on =
        edition.is_some_and(|edition| forks.generations.contains(&edition.generation) && edition.index > 1);
    if forks
        .deciding
        .take_if(|decider| *decider == node && has_gone_on)
        .is_some()
    {
        forks.dead.insert(node);
        put_down(world, node, Death::Killed);
    }
}

fn topology_of(world: &World, node: usize) -> Option<&Topology> {
    world.processes[node].node.as_ref().and_then(Node::topology)
}

/// Empties the lost nodes of other generations than the chosen one. Returns whether no node of these is left.
pub(crate) fn empty_forked_nodes(world: &mut World) -> bool {
    let is_forked = |node: &usize| {
        world.processes[*node]
            .node
            .as_ref()
            .is_some_and(|node| world.watch.forks.contains(node.metadata()))
    };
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
