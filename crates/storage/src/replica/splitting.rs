//! Prepares a split: finds out how much of each fingerprint belongs to the buckets that leave their placement.
//!
//! That takes one pass over the objects of the placement, in small steps between which writes go on. The pass is not stored. If a split comes
//! before it has ended, as after a restart, the split reads the rest at once.
//!
//! The pass reads the objects of all buckets, and not only of those that leave. Otherwise a record that has vanished would count for the buckets
//! that stay. Its own bucket would look whole, and its next stream would delete the key at other owners.

use annulus_ring::{Layout, PartitionId};
use bytes::Bytes;

use super::keys::{partition_end, placement_of, sub_range_start};
use super::reading::read_object;
use super::{Replica, SCOPE_OFFSET, position_of};
use crate::engine::{Engine, EngineError, Fetch};
use crate::fingerprint::{self, Parting, sub_range_of};

/// What it costs to look at a partition, compared with reading this many bytes.
const LOOK_BYTES: usize = 256;

/// Says which layout will follow, so that [`step`] can work for it. That may be the present one.
pub fn expect(replica: &mut Replica<impl Engine>, next: &Layout) {
    let splits = replica.layout.partitions().splits();
    let next = Some(next).filter(|next| next.partitions().splits() > splits && next.follows(&replica.layout));
    if replica.fingerprints.parting().map(Parting::next) != next {
        let parting = next.map(|next| Parting::new(&replica.layout, next.clone(), replica.clocks.partitions()));
        replica.fingerprints.set_parting(parting);
    }
}

/// The number of partitions that [`step`] must still read.
pub fn unprepared(replica: &Replica<impl Engine>) -> usize {
    replica.fingerprints.parting().map_or(0, Parting::unread)
}

/// Reads objects for the [expected](expect()) split, about `budget` bytes.
pub fn step(replica: &mut Replica<impl Engine>, mut budget: usize) -> Result<(), EngineError> {
    replica.disk.check()?;
    while budget > 0
        && let Some((partition, from)) = next_unprepared(replica)
    {
        let (frames, stopped) = replica.frames(partition, &from, &partition_end(&replica.layout, partition), budget)?;
        let partitions = replica.layout.partitions();
        let parting = replica.fingerprints.parting_mut().expect("it has named the partition");
        for (key, frame) in frames {
            budget = budget.saturating_sub(key.len() + frame.len());
            // A damaged record is missing from the sum, so all parts will differ from their fingerprints, and recover.
            let print = read_object(&key, frame).map(|object| fingerprint::of(&key[SCOPE_OFFSET..], &object));
            if let (Ok(print), Some(to)) = (print, placement_of(&key, parting.next())) {
                parting.add((partition, sub_range_of(position_of(&key), partitions)), to, print);
            }
        }
        // The records of other placements may have used up the budget.
        budget = if stopped.is_some() {
            0
        } else {
            budget.saturating_sub(LOOK_BYTES)
        };
        parting.advance(partition, stopped);
    }
    Ok(())
}

/// Says what [`step`] will read.
pub fn fetch(replica: &Replica<impl Engine>, budget: usize) -> Vec<Fetch> {
    let next = next_unprepared(replica);
    // Twice as much, because engines also count the headers of records.
    next.map_or_default(|(_, from)| replica.disk.fetch_objects(&from, None, 2 * budget))
}

fn next_unprepared(replica: &Replica<impl Engine>) -> Option<(PartitionId, Bytes)> {
    let (partition, from) = replica.fingerprints.parting()?.next_unread()?;
    let start = || sub_range_start(&replica.layout, partition, 0);
    Some((partition, from.unwrap_or_else(start)))
}
