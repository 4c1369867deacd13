//! Checks that at the end all owners of a key store the same versions.

use annulus_causality::Dot;
use annulus_ring::{Address, NodeId, PartitionId};
use annulus_storage::Replica;

use crate::world::World;

/// The versions of a key that one owner stores, by their dots.
pub(crate) type Stored = Vec<Dot>;

/// The stored versions of each key on a node's disk. `None` for a key that cannot be read.
pub(crate) fn stored(world: &World, node: usize, addresses: &[&Address]) -> Vec<Option<Stored>> {
    let disk = world.processes[node].disk.copy();
    let Ok(replica) = Replica::open(disk, world.partitions()) else {
        return vec![None; addresses.len()];
    };
    let read = |address: &&Address| {
        let mut address = (*address).clone();
        address.relocate(replica.layout());
        replica.read(&address).ok().map(|object| object.dots().collect())
    };
    addresses.iter().map(read).collect()
}

/// # Errors
/// If two owners of a key store different versions.
pub(crate) fn compare(world: &World, keys: &[(Address, Vec<NodeId>)]) -> Result<(), String> {
    let mut held: Vec<Vec<(usize, Stored)>> = vec![Vec::new(); keys.len()];
    for node in 0..world.count() {
        let id = world.processes[node].id;
        let owned: Vec<usize> = (0..keys.len()).filter(|&key| keys[key].1.contains(&id)).collect();
        let addresses: Vec<&Address> = owned.iter().map(|&key| &keys[key].0).collect();
        for (key, stored) in owned.iter().zip(stored(world, node, &addresses)) {
            held[*key].extend(stored.map(|stored| (node, stored)));
        }
    }
    for ((address, _), held) in keys.iter().zip(held) {
        let PartitionId { index, .. } = address.partition;
        if let Some(((node, dots), rest)) = held.split_first()
            && let Some((other, others)) = rest.iter().find(|(_, others)| others != dots)
        {
            return Err(format!(
                "{}/{} in partition {index}: n{} holds {dots:?}, n{} holds {others:?}",
                address.bucket,
                String::from_utf8_lossy(address.key.as_bytes()),
                node + 1,
                other + 1,
            ));
        }
    }
    Ok(())
}

/// A readable summary of the hints on a node's disk, by owner.
pub(crate) fn hints(world: &World, node: usize) -> String {
    let counts =
        Replica::open(world.processes[node].disk.copy(), world.partitions()).map(|replica| replica.hints().summary());
    let shown = counts.map(|counts| {
        let shown = counts.iter().map(|(owner, count)| match world.index(*owner) {
            Some(owner) => format!("{} for n{} ({} bytes)", count.hints, owner + 1, count.bytes),
            None => format!("{} for {owner}", count.hints),
        });
        shown.collect::<Vec<_>>().join(", ")
    });
    shown.unwrap_or_else(|error| error.to_string())
}
