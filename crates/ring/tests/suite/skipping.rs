//! Tests of the epochs that recoveries skip.

use std::collections::BTreeSet;

use annulus_ring::{Moves, Topology, plan};
use proptest::prelude::*;

use crate::common::*;

const NODES: usize = 9;

/// A change in epoch 2 that gives up these members, if any.
fn losing(lost: &BTreeSet<usize>) -> Topology {
    let members = members(NODES, 1);
    let ring = plan(None, members.clone(), partitions(64), 3).unwrap();
    let lost: BTreeSet<_> = lost.iter().map(|index| members[*index].id()).collect();
    let left = members.into_iter().filter(|member| !lost.contains(&member.id()));
    let next = plan(Some(&ring), left.collect(), ring.partitions(), 3).unwrap();
    let first = Topology::first(ring);
    if lost.is_empty() {
        first.next_epoch()
    } else {
        first.begin(next, lost, Moves::default()).unwrap()
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    /// Each recovery knows all earlier ones. The last one knows none, but names all their nodes and one more.
    #[test]
    fn a_recovery_outranks_the_rivals_that_it_knows_or_names(
        tries in prop::collection::vec((prop::collection::btree_set(2..NODES, 0..4), any::<u64>()), 1..8),
        random: u64,
    ) {
        let mut rivals: Vec<Topology> = Vec::new();
        for (lost, random) in &tries {
            let next = losing(lost).skipping(1, &Vec::from_iter(&rivals), *random);
            let lost_in = |topology: &Topology| topology.change().map(|change| change.lost.clone());
            let is_outranked = |rival: &Topology| {
                let room = if lost_in(rival) == lost_in(&next) { 0 } else { 100 };
                rival.epoch() + room <= next.epoch()
            };
            prop_assert!(rivals.iter().all(is_outranked));
            prop_assert!(next.change().is_none_or(|change| change.id == next.epoch()));
            rivals.push(next.clone());
            prop_assert_eq!(next.clone().skipping(1, &Vec::from_iter(&rivals), !*random), next, "a repeated try keeps its epoch");
        }
        let named = tries.iter().flat_map(|(lost, _)| lost.iter().copied()).chain([1]);
        let last = losing(&named.collect()).skipping(1, &[], random);
        prop_assert!(rivals.iter().all(|rival| rival.epoch() + 100 <= last.epoch()));
    }
}
