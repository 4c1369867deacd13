//! Prepares a split: finds out how much of each fingerprint belongs to the buckets that leave their placement.
//!
//! That takes one pass over the objects of the placement, in small steps between which writes go on. The pass is not stored. If a split comes
//! before it has ended, as after a restart, the split reads the rest at once.
//!
//! The pass reads the objects of all buckets, and not only of those that leave. Otherwise a record that has vanished would count for the buckets
//! that stay. Its own bucket would look whole, and its next stream would delete the key at other owners.

use std::collections::BTreeSet;

use annulus_ring::{Bucket, Layout, PartitionId};
use bytes::Bytes;

use super::catch_up::read_object;
use super::keys::{address_of, placement_of};
use super::{Replica, SCOPE_OFFSET, position_of};
use crate::engine::{Engine, EngineError, Fetch, Space};
use crate::fingerprint::{self, Parting, sub_range_of};

/// What it costs to look at a partition, compared with reading this many bytes.
const LOOK_BYTES: usize = 256;

impl<E: Engine> Replica<E> {
    /// Says which layout will follow, so that [`Replica::prepare_split`] can work for it. That may be the present one.
    pub fn expect_layout(&mut self, next: &Layout) {
        let splits = self.layout.partitions().splits();
        let next = Some(next).filter(|next| next.partitions().splits() > splits && next.follows(&self.layout));
        if self.fingerprints.parting().map(Parting::next) != next {
            let parting = next.map(|next| Parting::new(&self.layout, next.clone(), self.clocks.partitions()));
            self.fingerprints.set_parting(parting);
        }
    }

    /// The number of partitions that [`Replica::prepare_split`] must still read.
    pub fn unprepared_partitions(&self) -> usize {
        self.fingerprints.parting().map_or(0, Parting::unread)
    }

    /// Reads objects for the [expected](Replica::expect_layout) split, about `budget` bytes.
    pub fn prepare_split(&mut self, mut budget: usize) -> Result<(), EngineError> {
        self.check()?;
        while budget > 0
            && let Some((partition, from)) = self.next_unprepared()
        {
            let (frames, stopped) = self.frames(partition, &from, &self.partition_end(partition), budget)?;
            let partitions = self.layout.partitions();
            let parting = self.fingerprints.parting_mut().expect("it has named the partition");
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

    /// Says what [`Replica::prepare_split`] will read.
    pub fn fetch_for_split(&self, budget: usize) -> Vec<Fetch> {
        let Some((_, from)) = self.next_unprepared() else {
            return Vec::new();
        };
        // Twice as much, because engines also count the headers of records.
        self.engine.fetch_range(Space::Object, &from, None, 2 * budget)
    }

    /// Estimates how many bytes these buckets have in a partition, from a sample of about `budget` bytes. `None` without any `partitions`.
    pub fn bytes_in_partition(
        &self,
        partitions: impl Iterator<Item = PartitionId>,
        buckets: &BTreeSet<Bucket>,
        mut budget: usize,
    ) -> Result<Option<u64>, EngineError> {
        let (mut found, mut covered) = (0, 0.0);
        for partition in partitions {
            let (from, until) = (self.sub_range_start(partition, 0), self.partition_end(partition));
            let (frames, stopped) = self.frames_of(&|_| true, &from, &until, budget)?;
            for (key, frame) in frames {
                budget = budget.saturating_sub(key.len() + frame.len());
                if address_of(&key, &self.layout).is_some_and(|address| buckets.contains(&address.bucket)) {
                    found += key.len() + frame.len();
                }
            }
            let (first, last) = self.layout.partitions().range(partition.index);
            let reached = stopped.as_ref().map_or(last, |key| position_of(key));
            covered += ((reached.0 - first.0) as f64 + 1.0) / ((last.0 - first.0) as f64 + 1.0);
            budget = budget.saturating_sub(LOOK_BYTES);
            if stopped.is_some() || budget == 0 {
                break;
            }
        }
        Ok((covered > 0.0).then(|| (found as f64 / covered) as u64))
    }

    fn next_unprepared(&self) -> Option<(PartitionId, Bytes)> {
        let (partition, from) = self.fingerprints.parting()?.next_unread()?;
        Some((partition, from.unwrap_or_else(|| self.sub_range_start(partition, 0))))
    }
}
