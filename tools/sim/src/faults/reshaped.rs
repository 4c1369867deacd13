//! An operator changes where copies live while some owners are [behind](super::behind). In the end, the operator may cancel the change, or
//! make the opposite one.

use std::collections::BTreeMap;

use annulus_api as api;
use annulus_coordinator::{BucketPatch, Level, Patch, Request};
use annulus_ring::{Member, Topology};
use annulus_sorting::Gather as _;

use super::behind::{self, Behind};
use super::{Dice, Fault};
use crate::plan::regions::{self, PlacedBucket};
use crate::queue::Nanos;
use crate::world::World;

/// The step at which a change may be cancelled. It waits for the nodes that are behind then.
const CANCELS_AT: u32 = 5;

/// A kind of change.
pub(super) struct Reshaped {
    name: &'static str,
    about: &'static str,
    /// The request to this node. With the same dice, the request for the way back undoes it.
    request: fn(&World, usize, &mut Dice, Way) -> Option<Request>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Way {
    There,
    Back,
}

pub(super) const FEWER_COPIES: Reshaped = Reshaped {
    name: "fewer-copies",
    about: "while owners are behind, buckets lose copies or whole regions, and may get copies in another one",
    request: fewer_copies,
};

pub(super) const PIN: Reshaped = Reshaped {
    name: "pin",
    about: "while owners are behind, the ring is pinned to some regions, and later to all",
    request: pin,
};

pub(super) const RENAMED_REGION: Reshaped = Reshaped {
    name: "renamed-region",
    about: "while owners are behind, a region gets another name, and later its old one",
    request: renamed_region,
};

pub(super) const MOVED_NODE: Reshaped = Reshaped {
    name: "moved-node",
    about: "while owners are behind, a node gets another zone or region, or is replaced while it runs",
    request: moved_node,
};

impl Reshaped {
    fn operate(&self, world: &mut World, mut dice: Dice, way: Way) {
        let asked = dice.node(world);
        if let Some(request) = (self.request)(world, asked, &mut dice, way) {
            world.operate(asked, request);
        }
    }
}

impl Fault for Reshaped {
    fn name(&self) -> &'static str {
        self.name
    }

    fn about(&self) -> &'static str {
        self.about
    }

    fn spares_processes(&self) -> bool {
        true
    }

    fn needs_regions(&self) -> bool {
        true
    }

    fn least(&self) -> Nanos {
        behind::LEAST
    }

    fn steps(&self) -> u32 {
        behind::STEPS
    }

    fn begin(&self, world: &mut World, mut dice: Dice) {
        Behind::draw(world, &mut dice).begin(world);
    }

    fn step(&self, world: &mut World, mut dice: Dice, step: u32) {
        Behind::draw(world, &mut dice).step(world, step);
        let (cancels, _) = (dice.chance(15), dice.chance(50));
        match step {
            behind::CHANGES_AT | behind::REPEATS_AT => self.operate(world, dice, Way::There),
            CANCELS_AT if cancels => {
                let asked = dice.node(world);
                if let Some(id) = topology(world, asked)
                    .and_then(Topology::change)
                    .map(|change| change.id)
                {
                    world.operate(asked, Request::CancelRingChange(id.to_string()));
                }
            }
            _ => {}
        }
    }

    fn end(&self, world: &mut World, mut dice: Dice) {
        Behind::draw(world, &mut dice);
        let (_, goes_back) = (dice.chance(15), dice.chance(50));
        if goes_back {
            self.operate(world, dice, Way::Back);
        }
    }
}

fn topology(world: &World, node: usize) -> Option<&Topology> {
    world.processes[node].node.as_ref()?.topology()
}

/// One bucket is patched, or all move in one change of the ring.
fn fewer_copies(world: &World, asked: usize, dice: &mut Dice, way: Way) -> Option<Request> {
    let (planned, names) = (world.regions.as_ref()?, world.region_names(asked));
    // A new owner waits for all old ones, and so the whole change does.
    let also_adds = dice.chance(20);
    let copies_of = |bucket: &PlacedBucket| -> BTreeMap<String, u8> {
        let mut fewer = bucket.copies.clone();
        if way == Way::There {
            fewer
                .iter_mut()
                .for_each(|copies| *copies = dice.below(u64::from(*copies)) as u8);
            let region = dice.below(planned.count as u64) as usize;
            if also_adds {
                let room = (0..world.founders).filter(|node| planned.region_of(*node) == region);
                fewer[region] = 1 + dice.below(room.count().min(3) as u64) as u8;
            } else if fewer.iter().all(|copies| *copies == 0) {
                let mut regions = (0..planned.count).map(|step| (region + step) % planned.count);
                fewer[regions.find(|region| bucket.copies[*region] > 0).unwrap_or(region)] = 1;
            }
        }
        names
            .iter()
            .cloned()
            .zip(fewer)
            .filter(|(_, copies)| *copies > 0)
            .gather()
    };
    let copies: Vec<_> = planned.buckets.iter().map(copies_of).collect();
    let mut moved = planned.buckets.iter().map(PlacedBucket::bucket).zip(copies);
    if world.seed.is_multiple_of(3) {
        let (bucket, copies) = moved.next()?;
        let patch = BucketPatch {
            regions: Patch::Set(copies),
            home: Patch::Reset,
            w: Patch::Set(Level::LocalQuorum),
            ..BucketPatch::default()
        };
        return Some(Request::PatchBucket(bucket, Box::new(patch)));
    }
    let regions: BTreeMap<String, _> = moved.map(|(bucket, copies)| (bucket.to_string(), copies)).gather();
    // Moving them again would change nothing, and still take its time.
    let is_changing = topology(world, asked)?.change().is_some();
    (!regions.is_empty() && !is_changing).then(|| {
        Request::ChangeRing(api::RingChange {
            regions,
            ..api::RingChange::default()
        })
    })
}

/// With few nodes, only all regions but one have room for the copies. A node outside the ring may be added at the same time.
fn pin(world: &World, asked: usize, dice: &mut Dice, way: Way) -> Option<Request> {
    let mut names = world.region_names(asked);
    if names.len() > 1 {
        let last = names.len() - 1;
        names.remove(if dice.chance(70) { last } else { 0 });
    }
    if way == Way::Back {
        names.clear();
    }
    let add = outside(world, asked).filter(|_| dice.chance(50));
    Some(Request::ChangeRing(api::RingChange {
        add: add.into_iter().collect(),
        pin: Some(names),
        ..api::RingChange::default()
    }))
}

fn renamed_region(world: &World, asked: usize, dice: &mut Dice, way: Way) -> Option<Request> {
    let region = dice.below(world.regions.as_ref()?.count as u64) as usize;
    let (mut old, mut new) = (regions::name(region), regions::new_name(region));
    if way == Way::Back {
        std::mem::swap(&mut old, &mut new);
    }
    let settings = api::MemberSettings {
        region: Some(new),
        ..api::MemberSettings::default()
    };
    let members = topology(world, asked)?.ring().members().iter();
    let there = members.filter(|member| member.region == old);
    Some(Request::ChangeRing(api::RingChange {
        set: there.map(|member| (member.name.to_string(), settings.clone())).gather(),
        ..api::RingChange::default()
    }))
}

fn moved_node(world: &World, asked: usize, dice: &mut Dice, way: Way) -> Option<Request> {
    let (node, names) = (dice.node(world), world.region_names(asked));
    let (mut settings, mut spec) = (api::MemberSettings::default(), api::RingChange::default());
    let steps = usize::from(way == Way::There);
    match dice.below(4) {
        0 => {
            // A node that is down would count as lost.
            let is_up = (0..world.count()).all(|other| other == node || world.reach_each_other(node, other));
            spec.replace = [(world.name_of(node), outside(world, asked).filter(|_| is_up)?)].into();
            return Some(Request::ChangeRing(spec));
        }
        1 => settings.zone = Some(format!("z{}", node % 2 + steps)),
        _ => settings.region = Some(names.get((world.region_of(node) + steps) % names.len().max(1))?.clone()),
    }
    spec.set = [(world.name_of(node), settings)].into();
    Some(Request::ChangeRing(spec))
}

/// The name of a node that is not in the ring.
fn outside(world: &World, asked: usize) -> Option<String> {
    let topology = topology(world, asked)?;
    let node = (0..world.count()).find(|node| topology.member(world.processes[*node].id).is_none())?;
    Some(world.name_of(node))
}

impl World {
    /// The name of each region in the ring that a node knows.
    pub(crate) fn region_names(&self, node: usize) -> Vec<String> {
        let members: &[Member] = topology(self, node).map_or(&[], |topology| topology.ring().members());
        let name = |region: usize| {
            let new = regions::new_name(region);
            let is_renamed = members.iter().any(|member| member.region == new);
            if is_renamed { new } else { regions::name(region) }
        };
        (0..self.regions.as_ref().map_or(0, |regions| regions.count))
            .map(name)
            .collect()
    }

    /// The region of `node` in the ring that `viewer` knows. An operator may have moved it there from the one in which its machine is.
    pub(crate) fn region_in_ring(&self, node: usize, viewer: usize) -> usize {
        let name = topology(self, viewer).and_then(|topology| topology.region_of(self.processes[node].id));
        name.and_then(regions::named).unwrap_or(self.region_of(node))
    }
}
