//! An operator moves most voters of some groups at once. The ordinary changes of the ring move only one voter of each.

use annulus_api as api;
use annulus_coordinator::{BucketPatch, Patch, Request};
use annulus_ring::Bucket;
use annulus_sorting::Gather as _;

use super::{Dice, Fault};
use crate::queue::{Nanos, SECOND};
use crate::strong::VALUES;
use crate::world::World;

pub(super) struct MovedVoters;

impl Fault for MovedVoters {
    fn name(&self) -> &'static str {
        "moved-voters"
    }

    fn about(&self) -> &'static str {
        "two nodes leave the ring together and return, or a strong bucket gets other regions or another number of copies; the change may be cancelled"
    }

    fn spares_processes(&self) -> bool {
        true
    }

    fn needs_strong(&self) -> bool {
        true
    }

    fn least(&self) -> Nanos {
        6 * SECOND
    }

    fn begin(&self, world: &mut World, mut dice: Dice) {
        for (from, to) in silenced(world, &mut dice) {
            world.connection_mut(from, to).without_groups += 1;
        }
        let (asked, nodes) = (dice.node(world), dice.shuffled(world));
        let (mut spec, regions) = (api::RingChange::default(), world.region_names(asked));
        let settings = &world.processes[asked].settings;
        if settings.own_groups > 0 && dice.chance(40) {
            let patch = BucketPatch {
                n: Patch::Set(1 + dice.below(settings.replicas.into()) as u8),
                regions: Patch::Reset,
                home: Patch::Reset,
                ..BucketPatch::default()
            };
            let bucket = Bucket::parse(VALUES).expect("it is a valid name");
            world.operate(asked, Request::PatchBucket(bucket, Box::new(patch)));
            return;
        }
        if !regions.is_empty() && dice.chance(70) {
            let first = dice.index(regions.len());
            let chosen = regions.iter().cycle().skip(first).take(1 + dice.index(regions.len()));
            let copies = chosen.map(|region| (region.clone(), 1 + dice.below(2) as u8));
            spec.regions = [(VALUES.to_owned(), copies.gather())].into();
        } else {
            spec.remove = nodes[..2].iter().map(|node| world.name_of(*node)).collect();
        }
        world.operate(asked, Request::ChangeRing(spec));
    }

    fn end(&self, world: &mut World, mut dice: Dice) {
        for (from, to) in silenced(world, &mut dice) {
            world.connection_mut(from, to).without_groups -= 1;
        }
        let (asked, nodes) = (dice.node(world), dice.shuffled(world));
        let Some(topology) = world.processes[asked].node.as_ref().and_then(|node| node.topology()) else {
            return;
        };
        let outside = nodes[..2]
            .iter()
            .filter(|node| topology.member(world.processes[**node].id).is_none());
        let add: Vec<String> = outside.map(|node| world.name_of(*node)).collect();
        let request = match topology.change() {
            Some(change) if dice.chance(50) => Request::CancelRingChange(change.id.to_string()),
            _ if add.is_empty() => return,
            _ => Request::ChangeRing(api::RingChange {
                add,
                ..api::RingChange::default()
            }),
        };
        world.operate(asked, request);
    }
}

/// The connections on which groups can do nothing meanwhile. The change must wait for them.
fn silenced(world: &World, dice: &mut Dice) -> Vec<(usize, usize)> {
    if dice.chance(40) {
        dice.all_or_of_one(world)
    } else {
        Vec::new()
    }
}
