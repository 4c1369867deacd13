//! An operator gives a bucket that is in use another `n` or other regions. The operator may cancel that, or move the bucket again.
//!
//! Meanwhile, programs start and repeat their declarations.

use std::collections::BTreeMap;

use annulus_api as api;
use annulus_coordinator::{BucketPatch, Level, Patch, Request};
use annulus_ring::{Bucket, Topology};
use annulus_sorting::Gather as _;

use super::{Dice, Fault};
use crate::queue::{Nanos, SECOND};
use crate::world::World;

pub(crate) const NAME: &str = "moved-bucket";
const STEPS: u32 = 6;

pub(super) struct MovedBucket;

impl Fault for MovedBucket {
    fn name(&self) -> &'static str {
        NAME
    }

    fn about(&self) -> &'static str {
        "an operator gives one or all buckets another number of copies or other regions, and may cancel that or do it again"
    }

    fn spares_processes(&self) -> bool {
        true
    }

    fn is_drawn_apart(&self) -> bool {
        true
    }

    /// Long enough for all stages.
    fn least(&self) -> Nanos {
        12 * SECOND
    }

    fn steps(&self) -> u32 {
        STEPS
    }

    fn begin(&self, world: &mut World, mut dice: Dice) {
        ask_to_move(world, &mut dice);
    }

    fn step(&self, world: &mut World, mut dice: Dice, step: u32) {
        let (cancels_at, asked) = (dice.below(4 * u64::from(STEPS)), dice.node(world));
        let change = topology(world, asked).and_then(Topology::change);
        if let Some(change) = change.filter(|_| cancels_at == u64::from(step)) {
            world.operate(asked, Request::CancelRingChange(change.id.to_string()));
        }
        let bucket = world.movable.iter().cycle().nth(step as usize);
        let declaration = bucket.and_then(|bucket| world.watch.moves.declaration_of(bucket));
        if let Some(declaration) = declaration.filter(|_| dice.chance(50)) {
            world.operate(asked, declaration);
        }
    }

    fn end(&self, world: &mut World, mut dice: Dice) {
        if dice.chance(60) {
            ask_to_move(world, &mut dice);
        }
    }
}

pub(super) fn topology(world: &World, node: usize) -> Option<&Topology> {
    world.processes[node].node.as_ref()?.topology()
}

fn ask_to_move(world: &mut World, dice: &mut Dice) {
    let asked = dice.node(world);
    if let Some(request) = topology(world, asked).and_then(|topology| request(world, topology, dice)) {
        world.watch.moves.note_move(&request);
        world.operate(asked, request);
    }
}

pub(super) fn any_movable(world: &World, dice: &mut Dice) -> Option<Bucket> {
    world
        .movable
        .get(dice.below(world.movable.len() as u64) as usize)
        .cloned()
}

fn request(world: &World, topology: &Topology, dice: &mut Dice) -> Option<Request> {
    let bucket = any_movable(world, dice)?;
    let mut patch = BucketPatch {
        regions: Patch::Reset,
        home: Patch::Reset,
        ..BucketPatch::default()
    };
    if dice.chance(if world.regions.is_some() { 35 } else { 75 }) {
        patch.n = Patch::Set(copies(topology, dice));
    } else if dice.chance(60) {
        patch.regions = Patch::Set(regions(topology, dice));
        patch.w = Patch::Set(Level::LocalQuorum);
    } else {
        // They get one branch together, which a later move splits again.
        let (regions, mut change) = (regions(topology, dice), api::RingChange::default());
        let buckets = world.movable.iter().map(ToString::to_string);
        if dice.chance(30) {
            let n = copies(topology, dice);
            change.n = buckets.map(|bucket| (bucket, n)).gather();
        } else {
            change.regions = buckets.map(|bucket| (bucket, regions.clone())).gather();
        }
        return Some(Request::ChangeRing(change));
    }
    Some(Request::PatchBucket(bucket, Box::new(patch)))
}

fn copies(topology: &Topology, dice: &mut Dice) -> u8 {
    1 + dice.below(u64::from(topology.ring().replicas())) as u8
}

/// Up to three copies in each of some regions.
fn regions(topology: &Topology, dice: &mut Dice) -> BTreeMap<String, u8> {
    let mut regions = BTreeMap::<String, u8>::new();
    for member in topology.ring().members() {
        *regions.entry(member.region.clone()).or_default() += 1;
    }
    for nodes in regions.values_mut() {
        *nodes = (1 + dice.below(4) as u8).min(3).min(*nodes);
    }
    if regions.len() > 1 && dice.chance(40) {
        if dice.chance(50) {
            regions.pop_first()
        } else {
            regions.pop_last()
        };
    }
    regions
}
