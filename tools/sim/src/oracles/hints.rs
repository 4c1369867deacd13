//! Checks that a node keeps a hint until the owner has stored it, and keeps none for owners in other regions.

use std::collections::BTreeMap;

use annulus_node::Usage;
use annulus_protocol::{Message, PeerWrite};
use annulus_ring::{Bucket, NodeId, Placement};
use annulus_storage::{Hint, Replica};

use crate::world::World;

/// Checks a message that a node sends.
///
/// # Errors
/// If it is a hint, but the node no longer stores any hint.
pub(crate) fn sent(message: &Message, usage: impl FnOnce() -> Usage) -> Result<(), String> {
    match message {
        Message::Hint { sequence, .. } if usage().hints == 0 => {
            Err(format!("hint {sequence} was deleted before the owner stored it"))
        }
        _ => Ok(()),
    }
}

/// The owner whose hint a node is asked to keep, if the bucket says in which regions its copies live.
pub(crate) fn asked_for(world: &World, message: &Message) -> Option<NodeId> {
    match message {
        Message::Write(PeerWrite { hint_for, delta, .. })
            if stays_regional(world, &delta.at.bucket, delta.at.placement) =>
        {
            *hint_for
        }
        _ => None,
    }
}

/// A bucket that may give up its regions may have hints anywhere.
fn stays_regional(world: &World, bucket: &Bucket, placement: Placement) -> bool {
    placement.is_definable() && !world.movable.contains(bucket)
}

/// The last hint that a node keeps for each owner in a dark region, by node and owner.
pub(crate) type Noted = BTreeMap<(usize, NodeId), u64>;

/// Notes the hints that some nodes keep for the owners in a dark region.
pub(crate) fn note(world: &mut World, keepers: &[usize], dark: &[NodeId]) {
    for (keeper, owner, hints) in kept(world, keepers, dark) {
        let last = hints.last().map_or(0, |hint| hint.sequence);
        world.watch.noted_hints.insert((keeper, owner), last);
    }
}

/// # Errors
/// If one of the nodes has stored another hint since [`note`], for a bucket whose copies live in given regions.
pub(crate) fn compare(world: &World, keepers: &[usize], dark: &[NodeId]) -> Result<(), String> {
    for (keeper, owner, hints) in kept(world, keepers, dark) {
        let last = world.watch.noted_hints.get(&(keeper, owner));
        let is_new = |hint: &&Hint| last.is_some_and(|last| hint.sequence > *last);
        let mut new = hints.iter().filter(is_new);
        if let Some(hint) =
            new.find(|hint| stays_regional(world, &hint.address.bucket, hint.address.partition.placement))
        {
            return Err(format!(
                "n{} has stored a hint for {}/{}, whose owner {owner} is in a dark region",
                keeper + 1,
                hint.address.bucket,
                String::from_utf8_lossy(hint.address.key.as_bytes()),
            ));
        }
    }
    Ok(())
}

fn kept(world: &World, keepers: &[usize], dark: &[NodeId]) -> Vec<(usize, NodeId, Vec<Hint>)> {
    let mut all = Vec::new();
    for &keeper in keepers {
        let disk = world.disk_of(world.processes[keeper].id);
        // Disks that cannot be opened are reported by another check.
        let Ok(replica) = Replica::open(disk.copy(), world.partitions()) else {
            continue;
        };
        let hints = |owner: &NodeId| {
            (
                keeper,
                *owner,
                replica.hints().after(*owner, 0, usize::MAX).unwrap_or_default(),
            )
        };
        all.extend(dark.iter().map(hints));
    }
    all
}
