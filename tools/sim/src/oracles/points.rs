//! Checks the points of a backup against what the owners really had. It looks into their replicas, and asks the backup nothing but its keys.

use std::collections::BTreeMap;

use annulus_causality::{CausalContext, Dot, Object};
use annulus_checker::strong::Seen;
use annulus_ring::{Address, NodeId, Topology};

use super::{Violation, typed};
use crate::clients::read_value;
use crate::queue::{MICROSECOND, Nanos, SECOND};
use crate::strong::{self, wire};
use crate::world::World;

/// The names of the promises.
pub(crate) const READABLE: &str = "every kept point can be restored";
pub(crate) const EQUAL: &str = "a backup ends like its cluster";
const COMPLETE: &str = "a point has what a majority had";
const NOT_LATER: &str = "a point has no later write";
const WHOLE: &str = "a point splits no batch";

/// A bucket and a key.
pub(crate) type Name = (String, Vec<u8>);

/// A point that was restored. Its times are the simulator's.
#[derive(Debug)]
pub(crate) struct Restored {
    pub(crate) time: Nanos,
    pub(crate) complete_until: Nanos,
    /// Whether the cluster has told the backup of a loss.
    pub(crate) knows_of_loss: bool,
    pub(crate) keys: BTreeMap<Name, Object>,
}

impl Restored {
    fn broken(&self, promise: &'static str, what: &str) -> Violation {
        let [time, until] = [self.time, self.complete_until].map(seconds);
        Violation {
            promise,
            detail: format!("the point at {time:.3}, complete until {until:.3}: {what}"),
        }
    }
}

/// When something was seen about one version. The first two have the number of disks that had been lost by then.
#[derive(Debug, Default)]
struct Fate {
    /// A majority had it on disk, or had replaced it.
    known: Option<(Nanos, usize)>,
    /// A majority had replaced it.
    replaced: Option<(Nanos, usize)>,
    /// The last time that all owners ran, and had not replaced it.
    alive_until: Nanos,
    /// The smallest number of owners that its key has had.
    fewest_owners: Option<usize>,
    /// The number of disks that had been lost when an owner was first seen with it.
    losses_before: usize,
}

/// What a running owner has of a key.
struct Held<'a> {
    object: Object,
    /// The writes that it has of the key's partition.
    clock: &'a CausalContext,
    /// Whether all that it has is on its disk.
    is_durable: bool,
}

/// What the owners had at some moments.
#[derive(Debug, Default)]
pub(crate) struct Facts {
    versions: BTreeMap<Name, BTreeMap<Dot, Fate>>,
    /// At each look, the number of disks that had been lost.
    losses: Vec<(Nanos, usize)>,
}

impl Facts {
    pub(crate) fn look_at(&mut self, world: &World, addresses: Vec<Address>) {
        self.losses.push((world.now, world.losses.count()));
        let topologies = world
            .processes
            .iter()
            .filter_map(|process| process.node.as_ref()?.topology());
        let latest = topologies.max_by_key(|topology| topology.epoch());
        // While the ring changes, a write needs majorities of two sets of owners.
        if let Some(topology) =
            latest.filter(|topology| topology.epoch() == world.epoch.0 && topology.change().is_none())
        {
            addresses
                .into_iter()
                .for_each(|address| self.look_at_key(world, topology, address));
        }
    }

    fn look_at_key(&mut self, world: &World, topology: &Topology, mut address: Address) {
        address.relocate(topology.ring().layout());
        let owners = topology.preference_list(address.partition).owners;
        // A node that was declared lost and is a member again begins to recover as soon as it learns that.
        let is_in_step = |owner: NodeId| {
            let own = world
                .index(owner)
                .and_then(|at| world.processes[at].node.as_ref()?.topology());
            own.is_some_and(|own| Some(own.epoch()) >= topology.member_since(owner))
        };
        let copy = |owner: &NodeId| copy_of(world, *owner, &address).filter(|_| is_in_step(*owner));
        let copies: Vec<Option<Held<'_>>> = owners.iter().map(copy).collect();
        let fates = self.versions.entry(name_of(&address)).or_default();
        // Each owner drops an expired version by itself, at its own time.
        let versions = copies.iter().flatten().flat_map(|held| held.object.versions());
        for (dot, _) in versions.filter(|(_, version)| version.expires.is_none()) {
            fates.entry(*dot).or_insert_with(|| Fate {
                losses_before: world.losses.count(),
                ..Fate::default()
            });
        }
        let region_of = |at: usize| topology.member(owners[at]).map(|member| &member.region);
        let is_majority = |has: &dyn Fn(&Held<'_>) -> bool| {
            let is_most_of = |counts: &dyn Fn(usize) -> bool| {
                let counted = || (0..owners.len()).filter(|at| counts(*at));
                let have = counted().filter(|at| copies[*at].as_ref().is_some_and(|held| held.is_durable && has(held)));
                have.count() > counted().count() / 2
            };
            let in_a_region = || (0..owners.len()).any(|one| is_most_of(&|other| region_of(one) == region_of(other)));
            is_most_of(&|_| true) || (topology.ring().is_regional(address.partition.placement) && in_a_region())
        };
        // A read repair shows an owner what a delete has removed, but does not give it the delete. Only its coordinator may have that.
        let knows_by_hearsay = |held: &Held<'_>| {
            let heard_of = held.object.context().difference(held.clock);
            !heard_of.is_empty() && !is_majority(&|other| heard_of.is_subset(other.clock))
        };
        let now = (world.now, world.losses.count());
        for (dot, fate) in fates {
            fate.fewest_owners = fate.fewest_owners.into_iter().chain([owners.len().max(1)]).min();
            let is_news = |known: Option<(Nanos, usize)>| known.is_none_or(|(_, losses)| losses < now.1);
            if is_news(fate.known) && is_majority(&|held| has_received(&held.object, *dot)) {
                fate.known = Some(now);
            }
            if is_news(fate.replaced)
                && is_majority(&|held| has_replaced(&held.object, *dot) && !knows_by_hearsay(held))
            {
                fate.replaced = Some(now);
            }
            if copies
                .iter()
                .all(|copy| copy.as_ref().is_some_and(|held| is_alive(&held.object, *dot)))
            {
                fate.alive_until = world.now;
            }
        }
    }

    /// The lower bound: what a majority had at `complete_until` is there, and what it had replaced is gone.
    pub(crate) fn check_complete(&self, point: &Restored) -> Result<(), Violation> {
        let lost_by = |time: Nanos| {
            self.losses
                .get(self.losses.partition_point(|(at, _)| *at < time))
                .map(|(_, losses)| *losses)
        };
        // A lost disk may have taken what was known before.
        let binds = |seen: &(Nanos, usize)| seen.0 <= point.complete_until && Some(seen.1) == lost_by(point.time);
        for (name, fates) in &self.versions {
            let object = point.keys.get(name);
            for (dot, fate) in fates {
                let has_it = object.is_some_and(|object| is_alive(object, *dot));
                if let Some((at, _)) = fate.replaced.filter(|seen| has_it && binds(seen)) {
                    return Err(point.broken(
                        COMPLETE,
                        &format!(
                            "{} has {dot:?}, which a majority had replaced at {:.3}",
                            shown(name),
                            seconds(at)
                        ),
                    ));
                }
                // A key that was deleted before a snapshot leaves no record.
                let is_shown_replaced = object.is_none_or(|object| has_replaced(object, *dot));
                // After damage at all owners, none knows any more what their values have replaced.
                let is_forgotten = fate
                    .fewest_owners
                    .is_some_and(|owners| lost_by(point.time) >= Some(owners))
                    && fate.replaced.is_some()
                    && fate.alive_until < point.time;
                // The backup may have read a later write from the only disk that had it, before that disk was lost.
                let may_have_lost_write = lost_by(point.time) > Some(fate.losses_before)
                    && object.is_some_and(|object| has_replaced(object, *dot));
                let may_be_replaced = may_have_lost_write
                    || ((is_shown_replaced || is_forgotten)
                        && (fate.alive_until < point.time || lost_by(fate.alive_until) != lost_by(point.time)));
                if let Some((at, _)) = fate.known.filter(|seen| !has_it && !may_be_replaced && binds(seen)) {
                    return Err(point.broken(
                        COMPLETE,
                        &format!(
                            "{} lacks {dot:?}, which a majority had at {:.3}",
                            shown(name),
                            seconds(at)
                        ),
                    ));
                }
            }
        }
        Ok(())
    }
}

/// The upper bound. `begun` says when each write began, in microseconds.
pub(crate) fn check_not_later(point: &Restored, begun: &BTreeMap<u64, u64>) -> Result<(), Violation> {
    let is_plain = |bucket: &str| {
        crate::workloads::ALL.iter().any(|workload| workload.name() == bucket) && typed::policy(bucket).is_none()
    };
    for (name, object) in point.keys.iter().filter(|((bucket, _), _)| is_plain(bucket)) {
        let mut writes = object.versions().iter().map(|(_, version)| read_value(&version.value));
        if let Some(write) = writes.find(|write| {
            begun
                .get(write)
                .is_some_and(|begun_us| begun_us * MICROSECOND > point.time)
        }) {
            return Err(point.broken(
                NOT_LATER,
                &format!("{} has write {write}, which began later", shown(name)),
            ));
        }
    }
    Ok(())
}

/// The values of each of these tags must add up to 0.
pub(crate) fn check_whole(point: &Restored, accounts: &[&str]) -> Result<(), Violation> {
    for tag in accounts {
        let keys = point
            .keys
            .iter()
            .filter(|((bucket, key), _)| bucket == strong::VALUES && key.starts_with(tag.as_bytes()));
        let values = keys.filter_map(|(_, object)| match wire::seen(object.latest()?)? {
            Seen::Value { value, .. } => Some(value),
            _ => None,
        });
        let sum: i64 = values.sum();
        if sum != 0 {
            return Err(point.broken(WHOLE, &format!("the accounts of {tag} add up to {sum}")));
        }
    }
    Ok(())
}

/// Compares a point with what the owners have now, if they agree. Versions that expire are left out.
pub(crate) fn check_equal(point: &Restored, world: &World, keys: &[(Address, Vec<NodeId>)]) -> Result<(), String> {
    let lasting = |object: Option<&Object>| -> Vec<Dot> {
        let versions = object.into_iter().flat_map(Object::versions);
        versions
            .filter(|(_, version)| version.expires.is_none())
            .map(|(dot, _)| *dot)
            .collect()
    };
    for (address, owners) in keys {
        let Some(Held { object: stored, .. }) = owners.iter().find_map(|owner| copy_of(world, *owner, address)) else {
            continue;
        };
        let stored = if address.partition.placement.is_strong() {
            stored.with_latest_only()
        } else {
            stored
        };
        let name = name_of(address);
        let (restored, stored) = (lasting(point.keys.get(&name)), lasting(Some(&stored)));
        // Nobody notices the loss of a write that no peer has heard of. A backup that has read it keeps it.
        let has_lost_write = || {
            let node = world.processes.iter().find_map(|process| process.node.as_ref());
            node.is_some_and(|node| {
                world
                    .losses
                    .has_lost_any(address, node.replica().layout(), restored.iter().copied())
            })
        };
        if restored != stored && (point.knows_of_loss || !has_lost_write()) {
            return Err(format!(
                "{}: the backup has {restored:?}, and the owners have {stored:?}",
                shown(&name)
            ));
        }
    }
    Ok(())
}

fn copy_of<'a>(world: &'a World, owner: NodeId, address: &Address) -> Option<Held<'a>> {
    let process = &world.processes[world.index(owner)?];
    let replica = process.node.as_ref().filter(|_| !process.is_declared_lost)?.replica();
    let mut address = address.clone();
    address.relocate(replica.layout());
    let is_durable = replica.staged_bytes() == 0 && replica.log().last_batch() <= process.synced;
    let object = replica
        .read(&address)
        .ok()
        .filter(|_| !replica.is_recovering(address.partition))?;
    let clock = replica.clock(address.partition);
    Some(Held {
        object,
        clock,
        is_durable,
    })
}

fn is_alive(object: &Object, dot: Dot) -> bool {
    object.dots().any(|alive| alive == dot)
}

/// A closed actor proves nothing: it also covers a write that a power loss took before any disk had it.
fn has_received(object: &Object, dot: Dot) -> bool {
    let context = object.context();
    is_alive(object, dot) || (context.contains(dot) && !context.is_closed(dot.actor))
}

fn has_replaced(object: &Object, dot: Dot) -> bool {
    object.context().contains(dot) && !is_alive(object, dot)
}

fn name_of(address: &Address) -> Name {
    (address.bucket.as_str().to_owned(), address.key.as_bytes().to_vec())
}

pub(super) fn shown((bucket, key): &Name) -> String {
    format!("{bucket}/{}", key.escape_ascii())
}

pub(super) fn seconds(time: Nanos) -> f64 {
    time as f64 / SECOND as f64
}
