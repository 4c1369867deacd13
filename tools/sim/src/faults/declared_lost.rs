//! Nodes are down, and an operator declares them lost.
//!
//! The operator follows `docs/ring.md`. The processes have ended before they are declared lost. If most nodes are lost, the remaining ones
//! decide alone, and no other node runs where they cannot reach it. Nodes that were declared lost stay down until all faults have ended.
//! Then they start together.

use annulus_api as api;
use annulus_coordinator::{Failure, Request};
use annulus_ring::Topology;

use super::forked_ring::empty_forked_nodes;
use super::{Dice, Fault, Weakens, put_down, put_up};
use crate::plan::regions;
use crate::queue::{Nanos, SECOND};
use crate::world::{Death, World};

pub(super) struct DeclaredLost;

impl Fault for DeclaredLost {
    fn name(&self) -> &'static str {
        "declared-lost"
    }

    fn about(&self) -> &'static str {
        "an operator declares one node or most nodes lost while they are down; they return with their old disks after all faults"
    }

    fn weakens(&self) -> Weakens {
        Weakens::OneDisk
    }

    /// A node can be declared lost once it has been silent for ten seconds.
    fn least(&self) -> Nanos {
        20 * SECOND
    }

    fn steps(&self) -> u32 {
        6
    }

    fn begin(&self, world: &mut World, mut dice: Dice) {
        for node in parties(world, &mut dice).0 {
            put_down(world, node, Death::Killed);
        }
    }

    /// The operator tries again until it works.
    fn step(&self, world: &mut World, mut dice: Dice, step: u32) {
        let (lost, others) = parties(world, &mut dice);
        let is_survivor = |node: &usize| {
            let process = &world.processes[*node];
            process.is_running() && !process.is_declared_lost && knows_ring(world, *node)
        };
        let survivors: Vec<usize> = others.iter().copied().filter(is_survivor).collect();
        if survivors.is_empty() {
            return;
        }
        let asked = survivors[step as usize % survivors.len()];
        let is_most = lost.len() > 1;
        let is_apart = |node: &usize| world.processes[*node].node.is_some() && !world.reach_each_other(asked, *node);
        if is_most && others.iter().any(is_apart) {
            return;
        }
        let Some(topology) = world.processes[asked].node.as_ref().and_then(|node| node.topology()) else {
            return;
        };
        let is_left = |node: &usize| {
            let id = world.processes[*node].id;
            topology.member(id).is_some() && !topology.is_lost(id)
        };
        let left: Vec<usize> = lost.into_iter().filter(is_left).collect();
        if !left.is_empty() {
            let spec = next_change(world, topology, &left, is_most);
            ask_for(world, asked, spec);
        }
    }

    fn end(&self, world: &mut World, mut dice: Dice) {
        for node in parties(world, &mut dice).0 {
            if !world.processes[node].is_declared_lost {
                put_up(world, node);
            }
        }
    }
}

/// Starts the nodes that are still down, with their old disks, once all running nodes know the ring. Returns whether all nodes have
/// returned. Call it only after all faults have ended.
pub(crate) fn return_lost_nodes(world: &mut World) -> bool {
    if !empty_forked_nodes(world) {
        return false;
    }
    let latest = world.stored_epoch();
    let nodes = world.processes.iter().filter_map(|process| process.node.as_ref());
    let mut epochs = nodes.map(|node| node.topology().map(Topology::epoch));
    if !epochs.all(|epoch| epoch >= latest) {
        return false;
    }
    let down = (0..world.count()).filter(|&node| world.processes[node].kept_down > 0);
    let (lost, others): (Vec<usize>, Vec<usize>) = down.partition(|&node| world.processes[node].is_declared_lost);
    if lost.is_empty() && others.is_empty() {
        return world.is_connected();
    }
    // Lost nodes must reach one that knows of their loss.
    for node in if others.is_empty() { lost } else { others } {
        world.processes[node].kept_down = 0;
        world.start(node);
    }
    false
}

/// Buckets need nodes in the regions of their copies. If a region has lost all of its nodes, an operator adds them to the ring again. Returns
/// whether there is no such region. Call it only after all nodes have returned.
pub(crate) fn add_lost_regions(world: &mut World) -> bool {
    // Nodes may have used a later ring for a moment, and lost power before they stored it.
    let rings = (0..world.count()).filter_map(|node| Some((node, world.processes[node].node.as_ref()?.topology()?)));
    let Some((asked, topology)) = rings.rev().max_by_key(|(_, topology)| topology.epoch()) else {
        return false;
    };
    // A recovery may still be removing the last nodes of a region.
    let after_removal = topology.ring_after_removal();
    let ring = after_removal.as_ref().unwrap_or(topology.final_ring());
    let needed = ring.placements().filter_map(|placement| ring.regions_of(placement));
    let needed: Vec<&str> = needed
        .flat_map(|regions| regions.iter().map(|(region, _)| region))
        .collect();
    let is_lost = |region: &&str| ring.members().iter().all(|member| member.region != *region);
    let mut spec = api::RingChange::default();
    for region in needed.into_iter().filter(is_lost) {
        // The region may have been renamed, or its nodes may have been moved to other ones.
        for node in (0..world.count()).filter(|&node| regions::named(region) == Some(world.region_of(node))) {
            let settings = api::MemberSettings {
                region: Some(region.to_owned()),
                ..api::MemberSettings::default()
            };
            let is_new = spec.set.insert(world.name_of(node), settings).is_none();
            if is_new && ring.member(world.processes[node].id).is_none() {
                spec.add.push(world.name_of(node));
            }
        }
    }
    if spec.add.is_empty() {
        return true;
    }
    if topology.change().is_none() {
        world.operate(asked, Request::ChangeRing(spec));
    }
    false
}

/// A recovery that can be planned must not wait for an earlier proposal of its node, because only the lost nodes could decide that.
fn ask_for(world: &mut World, node: usize, spec: api::RingChange) {
    let mut answer_at_once = |request| {
        let number = world.operate(node, request);
        let answer = world.answers.iter().rfind(|answer| answer.client == number)?;
        answer.reply.clone()
    };
    let is_planned = spec.recover && matches!(answer_at_once(Request::PlanRing(spec.clone())), Some(Ok(_)));
    if let (Some(Err(Failure::RingConflict { detail })), true) = (answer_at_once(Request::ChangeRing(spec)), is_planned)
    {
        world.violated("progress", format!("a recovery is put off: {detail}"));
    }
}

/// Whether a node has the latest ring.
pub(super) fn knows_ring(world: &World, node: usize) -> bool {
    let topology = world.processes[node].node.as_ref().and_then(|node| node.topology());
    topology.is_some_and(|topology| topology.epoch() == world.epoch.0)
}

/// What the operator asks for next.
fn next_change(world: &World, topology: &Topology, lost: &[usize], is_most: bool) -> api::RingChange {
    let mut spec = api::RingChange {
        recover: is_most,
        ..api::RingChange::default()
    };
    let is_outside = |node: &usize| {
        let process = &world.processes[*node];
        process.is_running() && topology.member(process.id).is_none()
    };
    let outside = (0..world.count()).find(is_outside);
    match outside.filter(|_| !is_most && topology.change().is_none()) {
        Some(new) => spec.replace = [(world.name_of(lost[0]), world.name_of(new))].into(),
        None => spec.lost = lost.iter().map(|&node| world.name_of(node)).collect(),
    }
    spec
}

/// The lost nodes and the others.
fn parties(world: &World, dice: &mut Dice) -> (Vec<usize>, Vec<usize>) {
    let mut nodes = dice.shuffled(world);
    let lost = if dice.chance(70) {
        1
    } else {
        world.count() / 2 + 1 + dice.below(world.count().div_ceil(2) as u64 - 1) as usize
    };
    let others = nodes.split_off(lost);
    (nodes, others)
}
