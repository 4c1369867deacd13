//! Computes the next ring from the previous one and the new members, and moves as little data as possible.
//! Planning is deterministic: every machine computes the same ring.
//!
//! Each partition has a slot for each of its owners. Planning has five steps:
//! 1. [`targets`] computes how many slots each node should get for its capacity.
//! 2. [`draft`] starts from the previous owners.
//! 3. [`queue`] gives free slots, and slots of nodes above their target, to nodes below their target.
//! 4. This greedy step can get stuck. [`paths`] places the remaining slots along augmenting paths (Ford and Fulkerson 1956).
//!    This always succeeds, because [`targets`] returns only targets that can be met.
//! 5. [`order`] sorts the owners of each partition.

mod draft;
mod order;
mod paths;
mod queue;
mod targets;

use crate::domains::Domains;
use crate::layout::Layout;
use crate::member::{Member, NodeId};
use crate::pin::{NO_PIN, Pin};
use crate::position::Partitions;
use crate::regional::Regional;
use crate::ring::{Parts, Ring, RingError, check_members, copies};
use annulus_sorting::Order as _;
use draft::{Draft, Slots};

/// Why planning failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlanError {
    /// The members or the replication factor are invalid.
    #[error(transparent)]
    Ring(#[from] RingError),
    /// The previous version was the largest possible number.
    #[error("the ring cannot change again: version {} is the last", u64::MAX)]
    VersionsExhausted,
}

/// Plans the ring that follows `previous`, or the first ring.
///
/// - Every partition gets N distinct owners, or all members if there are fewer than N.
/// - The owners of a partition are spread over as many zones and machines as possible. This has priority over balance.
/// - Every member owns partitions in proportion to its capacity, rounded up or down.
/// - A replica moves only if its node left, or owns more than its new share.
/// - The copies of buckets with regions stay in these regions, where the same rules hold.
/// - The other buckets stay in the regions of the previous ring's [`Pin`]. A region without members is dropped from it.
///
/// `members` can be in any order. `partitions` and `replicas` may differ from those of the previous ring.
///
/// # Errors
/// If there are no members or too many, if a name occurs twice, or if a value is out of range.
pub fn plan(
    previous: Option<&Ring>,
    members: Vec<Member>,
    partitions: Partitions,
    replicas: u8,
) -> Result<Ring, PlanError> {
    let pin = previous.map_or(&NO_PIN, Ring::pin);
    plan_with_pin(previous, members, partitions, replicas, pin)
}

/// The same as [`plan`], with another pin.
///
/// # Errors
/// See [`plan`].
pub fn plan_with_pin(
    previous: Option<&Ring>,
    mut members: Vec<Member>,
    partitions: Partitions,
    replicas: u8,
    pin: &Pin,
) -> Result<Ring, PlanError> {
    let version = match previous {
        Some(ring) => ring.version().checked_add(1).ok_or(PlanError::VersionsExhausted)?,
        None => 1,
    };
    let layout = previous.map_or_else(
        || Layout::from(partitions),
        |ring| ring.layout().with_partitions(partitions),
    );
    let partitions = layout.partitions();
    members.order_by(|a, b| a.name.cmp(&b.name));
    check_members(replicas, &members)?;
    let pin = pin.among(&members);
    let (allowed, indexes) = (pin.select(&members), pin.indexes_in(&members));
    let copies = copies(replicas, allowed.len());
    // Members outside the pin come and go without any effect on the others, not even on the order of owners.
    let unchanged = previous.filter(|ring| {
        !(pin.is_empty() && ring.pin().is_empty())
            && (ring.partitions(), ring.copies()) == (partitions, copies)
            && ring.pin().select(ring.members()) == allowed
    });
    let table = match unchanged {
        Some(ring) => {
            let before = ring.pin().indexes_in(ring.members());
            let among_allowed = |owner: &u16| before.partition_point(|index| index < owner) as u16;
            ring.table().iter().map(among_allowed).collect()
        }
        None => place(previous, &allowed, partitions, copies, version),
    };
    let table = table.into_iter().map(|owner| indexes[usize::from(owner)]).collect();
    let regional = match previous.map(Ring::regional).filter(|regional| !regional.is_empty()) {
        Some(regional) => Regional::plan(regional, regional.definitions().clone(), &members, partitions, replicas)?,
        None => Regional::default(),
    };
    Ok(Ring::build(Parts {
        version,
        replicas,
        layout,
        members,
        table,
        regional,
        anywhere: previous.map(Ring::anywhere).cloned().unwrap_or_default(),
        pin: (!pin.is_empty()).then_some(pin),
    })?)
}

/// The table of owners for the same members, once these have their shares and are spread again.
pub(crate) fn rebalanced(ring: &Ring) -> Vec<u16> {
    let (allowed, indexes) = (ring.pin().select(ring.members()), ring.pin().indexes_in(ring.members()));
    let table = place(Some(ring), &allowed, ring.partitions(), ring.copies(), ring.version());
    table.into_iter().map(|owner| indexes[usize::from(owner)]).collect()
}

fn place(previous: Option<&Ring>, members: &[Member], partitions: Partitions, copies: usize, version: u64) -> Vec<u16> {
    let before = previous.map_or_else(
        || Slots::new(partitions, 0),
        |ring| surviving_owners(ring, members, partitions),
    );
    let domains = Domains::of(members);
    let held = before.loads(members.len());
    let capacities: Vec<u32> = members.iter().map(|member| member.capacity.hundredths()).collect();
    let targets = targets::targets(&capacities, &domains, partitions.count(), copies, &held);
    let mut draft = Draft::adopt(before, domains, targets, copies);
    queue::hand_out(&mut draft, version);
    paths::balance(&mut draft);
    debug_assert!(draft.loads == draft.targets, "the targets can always be met");
    order::ordered_table(&draft)
}

/// The previous owners of each new partition that are still members, as indexes into `members`, in their previous order.
fn surviving_owners(previous: &Ring, members: &[Member], partitions: Partitions) -> Slots {
    let index_now: Vec<Option<u16>> = previous
        .members()
        .iter()
        .map(|member| {
            members
                .binary_search_by(|now| now.name.cmp(&member.name))
                .ok()
                .map(|index| index as u16)
        })
        .collect();
    let mut slots = Slots::new(partitions, previous.copies());
    for partition in 0..partitions.count() {
        let then = rescale(partition, partitions, previous.partitions()) as usize * previous.copies();
        let owners = &previous.table()[then..then + previous.copies()];
        for owner in owners.iter().filter_map(|&owner| index_now[usize::from(owner)]) {
            slots.push(partition, owner);
        }
    }
    slots
}

/// Converts a partition's index from one number of partitions to another. The result contains the partition's first position.
fn rescale(partition: u32, from: Partitions, to: Partitions) -> u32 {
    (u64::from(partition) * u64::from(to.count()) / u64::from(from.count())) as u32
}

/// The number of replicas that must be copied to change from one ring to another. Each new owner of a partition counts as
/// one. If the rings have different numbers of partitions, the larger number is the unit.
pub fn movement(before: &Ring, after: &Ring) -> usize {
    let finer = before.partitions().max(after.partitions());
    let owners =
        |ring: &Ring, partition| -> Vec<NodeId> { ring.owners(rescale(partition, finer, ring.partitions())).to_vec() };
    (0..finer.count())
        .map(|partition| {
            let then = owners(before, partition);
            owners(after, partition)
                .iter()
                .filter(|owner| !then.contains(owner))
                .count()
        })
        .sum()
}
