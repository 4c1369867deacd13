//! Tests of placements in regions.

use std::collections::{BTreeMap, BTreeSet};

use annulus_ring::{Member, Moves, NodeId, Pin, Placement, Regions, Ring, Shape, Stage, Topology, plan, plan_with_pin};
use proptest::prelude::*;

use crate::common::*;

fn in_region(region: &str, name: &str) -> Member {
    Member {
        region: region.to_owned(),
        ..member(&format!("{region}-{name}"), name, 1.0)
    }
}

fn members(regions: &[(&str, usize)]) -> Vec<Member> {
    let named = |&(region, count): &(&str, usize)| {
        (0..count)
            .map(|index| in_region(region, &index.to_string()))
            .collect::<Vec<_>>()
    };
    regions.iter().flat_map(named).collect()
}

fn regional(number: usize) -> Placement {
    Placement::all_definable().nth(number).unwrap()
}

fn defined(ring: &Ring, placement: Placement, copies: &[(&str, u8)]) -> Ring {
    let regions = Regions::new(copies.iter().copied(), None).unwrap();
    ring.with_shapes(BTreeMap::from([(placement, Shape::InRegions(regions))]))
        .unwrap()
}

/// How many owners a partition has in each region.
fn owners_by_region(ring: &Ring, placement: Placement, index: u32) -> BTreeMap<String, u8> {
    let mut found = BTreeMap::new();
    for owner in ring.preference_list(ring.partitions().id(placement, index)).owners {
        *found.entry(ring.member(*owner).unwrap().region.clone()).or_default() += 1;
    }
    found
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    #[test]
    fn prop_each_region_has_the_copies_that_its_placement_asks_for(
        eu in 1..6usize, us in 1..6usize, joiners in 0..3usize, copies in (0..5u8, 1..5u8), replicas in 1..4u8,
    ) {
        let first = plan(None, members(&[("eu", eu), ("us", us)]), partitions(16), replicas).unwrap();
        let asked: Vec<(&str, u8)> = [("eu", copies.0), ("us", copies.1)].into_iter().filter(|(_, copies)| *copies > 0).collect();
        let ring = defined(&first, regional(0), &asked);
        let later = plan(Some(&ring), members(&[("eu", eu + joiners), ("us", us)]), ring.partitions(), replicas).unwrap();
        let halved = later.halved(later.partitions().halved_to(32).unwrap()).unwrap();
        for (ring, eu) in [(&ring, eu), (&later, eu + joiners), (&halved, eu + joiners)] {
            for index in 0..ring.partitions().count() {
                let expected = asked.iter().map(|(region, copies)| {
                    let members = if *region == "eu" { eu } else { us };
                    ((*region).to_owned(), (*copies).min(members as u8))
                });
                prop_assert_eq!(owners_by_region(ring, regional(0), index), expected.collect());
                let list = ring.preference_list(ring.partitions().id(regional(0), index));
                let nodes: BTreeSet<NodeId> = list.nodes().collect();
                prop_assert_eq!(nodes.len(), list.nodes().count());
            }
            let mut bytes = Vec::new();
            ring.encode(&mut bytes);
            prop_assert_eq!(&Ring::decode(&bytes).unwrap(), ring);
        }
        // Nodes that join one region move no data in another one.
        let gained = later.gained_since(&ring, regional(0));
        prop_assert!(gained.keys().all(|node| later.member(*node).unwrap().region == "eu"));
        // Buckets without regions do not notice.
        for placement in first.placements() {
            prop_assert!(ring.gained_since(&first, placement).is_empty());
        }
    }
}

#[test]
fn an_undefined_placement_has_no_owners() {
    let ring = plan(None, members(&[("eu", 3)]), partitions(16), 3).unwrap();
    let list = ring.preference_list(ring.partitions().id(regional(0), 0));
    assert!(list.owners.is_empty() && list.fallbacks.is_empty());
    assert_eq!((ring.copies_of(regional(0)), ring.regions_of(regional(0))), (0, None));
}

#[test]
fn a_new_placement_is_used_at_once_and_other_changes_move_data() {
    let first = Topology::first(plan(None, members(&[("eu", 3), ("us", 3)]), partitions(16), 3).unwrap());
    let defined_ring = defined(first.ring(), regional(0), &[("eu", 3)]);
    let defining = first.define(defined_ring).unwrap();
    assert_eq!(defining.ring().copies_of(regional(0)), 3);
    assert_eq!(defining.change().unwrap().stage, Stage::ReadingNew);
    let settled = defining.advance().unwrap();
    assert!(settled.change().is_none());
    // A second region needs data first.
    let wider = defined(settled.ring(), regional(0), &[("eu", 3), ("us", 2)]);
    assert_eq!(settled.define(wider.clone()), None);
    let copying = settled.begin(wider, BTreeSet::new(), Moves::default()).unwrap();
    assert_eq!(copying.ring().copies_of(regional(0)), 3);
    assert_eq!(copying.regions_of(regional(0)).unwrap().copies(), 5);
    let mut bytes = Vec::new();
    copying.encode(&mut bytes);
    assert_eq!(Topology::decode(&bytes).unwrap(), copying);
}

/// A region that has lost its last node still has its place in the definition.
#[test]
fn a_region_without_members_has_no_owners_until_it_has_some() {
    let ring = plan(None, members(&[("eu", 2), ("us", 1)]), partitions(16), 2).unwrap();
    let ring = defined(&ring, regional(0), &[("eu", 2), ("us", 1)]);
    let alone = plan(Some(&ring), members(&[("eu", 2)]), partitions(16), 2).unwrap();
    assert_eq!(
        owners_by_region(&alone, regional(0), 3),
        BTreeMap::from([("eu".to_owned(), 2)])
    );
    let back = plan(Some(&alone), members(&[("eu", 2), ("us", 2)]), partitions(16), 2).unwrap();
    assert_eq!(owners_by_region(&back, regional(0), 3).len(), 2);
}

#[test]
fn a_successor_gets_exactly_the_partitions_of_its_predecessor() {
    let ring = plan(None, members(&[("eu", 4), ("us", 3)]), partitions(64), 3).unwrap();
    let ring = defined(&ring, regional(0), &[("eu", 3), ("us", 2)]);
    let (old, new) = (in_region("eu", "1"), in_region("eu", "9"));
    let next = ring
        .with_successors(&BTreeMap::from([(old.id(), new.clone())]))
        .unwrap();
    for placement in ring.placements() {
        let gained = next.gained_since(&ring, placement);
        assert!(gained.keys().all(|node| *node == new.id()));
        assert_eq!(next.load_of(new.id(), placement), ring.load_of(old.id(), placement));
    }
    assert!(next.member(old.id()).is_none());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn members_outside_the_pin_change_no_preference_list(eu in 1..6usize, us in 1..6usize, has_regions: bool) {
        let mut before = plan(None, members(&[("us", us)]), partitions(32), 3).unwrap();
        if has_regions {
            before = defined(&before, regional(0), &[("us", 1)]);
        }
        let all = members(&[("eu", eu), ("us", us)]);
        let pinned = plan_with_pin(Some(&before), all.clone(), partitions(32), 3, &Pin::new(["us"])).unwrap();
        let renamed = pinned.renamed(&[("us".to_owned(), "ap".to_owned())].into()).unwrap();
        prop_assert_eq!(renamed.pin(), &Pin::new(["ap"]));
        for ring in [&pinned, &renamed] {
            for partition in before.placements().flat_map(|placement| before.partitions().ids(placement)) {
                prop_assert_eq!(ring.preference_list(partition), before.preference_list(partition));
            }
            let mut bytes = Vec::new();
            ring.encode(&mut bytes);
            prop_assert_eq!(&Ring::decode(&bytes).unwrap(), ring);
            for place in 0..bytes.len() {
                // Damage may go unnoticed, but must cause no panic.
                bytes[place] ^= 1;
                let _ = Ring::decode(&bytes);
                bytes[place] ^= 1;
            }
        }
        let without = plan(Some(&pinned), all[..eu].to_vec(), partitions(32), 3).unwrap();
        prop_assert!(without.pin().is_empty());
    }
}
