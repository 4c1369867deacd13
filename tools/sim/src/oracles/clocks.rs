//! Checks that clocks stay small: at the end, no stored clock lists single writes of a finished incarnation.

use annulus_causality::CausalContext;
use annulus_storage::Replica;

use crate::disk::Disk;
use crate::world::World;

/// # Errors
/// If a clock still has a finished incarnation open.
pub(crate) fn check(world: &World) -> Result<(), String> {
    let opened = world.processes.iter().enumerate().map(|(index, process)| {
        let replica = Replica::open(process.disk.copy(), world.partitions()).ok();
        (index, process, replica)
    });
    // A node that was declared lost keeps its old data as it is, and its incarnations stay open, in case it is added again.
    let was_lost = |replica: &Replica<Disk>| {
        let record = replica.get_meta("declared-lost").ok().flatten();
        record.is_some_and(|record| record[..] == [1])
    };
    let others: Vec<_> = opened
        .filter(|(_, _, replica)| !replica.as_ref().is_some_and(was_lost))
        .collect();
    let incarnations: Vec<(u64, u64)> = others
        .iter()
        .filter_map(|(_, process, _)| {
            let node = process.node.as_ref()?;
            Some((process.id.0, node.incarnation()))
        })
        .collect();
    for (index, _, replica) in &others {
        let Some(replica) = replica else { continue };
        for partition in replica.clocks().partitions() {
            for &(node, incarnation) in &incarnations {
                let finished = replica.clock(partition).before(node, incarnation);
                let closed = CausalContext::closed_below(node, incarnation);
                // A lost node that returns still delivers its hints, perhaps after the others have closed the incarnation. It stays open until
                // its node restarts again.
                let is_late = || world.losses.are_abandoned(partition, &world.layout, &finished);
                if !finished.is_empty() && finished != closed && !is_late() {
                    return Err(format!(
                        "the clock of partition {partition} on n{} still lists {finished} of finished incarnations",
                        index + 1
                    ));
                }
            }
        }
    }
    Ok(())
}
