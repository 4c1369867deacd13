//! Spreads the comparison of clocks over a second while clients are active. Comparing a thousand partitions in one step takes milliseconds.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use annulus_causality::Instant;
use annulus_ring::{NodeId, Partitions};

/// About how many shared partitions are compared in one step.
const PARTITIONS_PER_SLICE: usize = 64;
/// More messages would cost more than they save.
const MAX_SLICES: usize = 32;
const SECOND: Duration = Duration::from_secs(1);

/// The ranges of partitions whose hashes are still to be sent in this second, by time and peer.
#[derive(Debug, Default)]
pub(super) struct Slices(BTreeMap<(Instant, NodeId), Range<u32>>);

impl Slices {
    /// Plans the comparison with a peer that shares so many partitions. `turn` is from 0 to 1, and keeps the steps of different peers apart.
    /// Returns false if one step is enough.
    pub(super) fn plan(&mut self, now: Instant, peer: NodeId, turn: f64, shared: usize, all: Partitions) -> bool {
        debug_assert!((0.0..1.0).contains(&turn), "all slices lie within the second");
        let count = (shared / PARTITIONS_PER_SLICE).min(MAX_SLICES) as u32;
        if count < 2 {
            return false;
        }
        let start = |slice: u32| all.count() * slice / count;
        for slice in 0..count {
            let at = now + SECOND * slice / count + (SECOND / count).mul_f64(turn);
            self.0.insert((at, peer), start(slice)..start(slice + 1));
        }
        true
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.0.first_key_value().map(|((at, _), _)| *at)
    }

    pub(super) fn take_due(&mut self, now: Instant) -> Option<(NodeId, Range<u32>)> {
        let ((_, peer), range) = self
            .0
            .first_entry()
            .filter(|first| first.key().0 <= now)?
            .remove_entry();
        Some((peer, range))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slices_cover_all_partitions_once_within_a_second() {
        for (shared, all) in [(128, 16), (1365, 1024), (200_000, 65_536)] {
            let (mut slices, all) = (Slices::default(), Partitions::new(all).expect("a power of two"));
            assert!(slices.plan(Instant::ZERO, NodeId(1), 0.99, shared, all));
            let due = std::iter::from_fn(|| slices.take_due(Instant::ZERO + SECOND));
            assert!(due.flat_map(|(_, range)| range).eq(0..all.count()));
        }
    }
}
