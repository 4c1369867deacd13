//! Partitions are divided by position and by bucket, in any order.

use std::collections::{BTreeMap, BTreeSet};

use annulus_ring::{
    Bucket, Capacity, Key, Layout, MAX_SPLITS, Member, Moves, NodeName, PartitionId, Partitions, Placement, Regions,
    Ring, Shape, Topology, plan,
};
use proptest::prelude::*;

const DECLARED: Placement = Placement::anywhere(3);
const BUCKETS: u8 = 6;

fn bucket(number: u8) -> Bucket {
    Bucket::parse(&format!("b{number}")).unwrap()
}

/// Without a bit, the partitions are halved. Otherwise the first bucket whose bit is set leaves, with all such others of its placement.
fn divided(layout: &Layout, bits: u8) -> Layout {
    let mut chosen = (0..BUCKETS)
        .filter(|number| bits & 1 << number != 0)
        .map(bucket)
        .peekable();
    let Some(from) = chosen.peek().map(|first| layout.placement_of(first, DECLARED)) else {
        let halved = layout.partitions().halved_to(2 * layout.partitions().count());
        return layout.with_partitions(halved.unwrap_or(layout.partitions()));
    };
    let buckets = chosen.filter(|bucket| layout.placement_of(bucket, DECLARED) == from);
    layout.split_off(from, buckets.collect()).unwrap().0
}

fn ring() -> Ring {
    let member = |number: u8| Member {
        name: NodeName::parse(&format!("n{number}")).unwrap(),
        region: ["eu", "us"][usize::from(number % 2)].to_owned(),
        zone: String::new(),
        machine: None,
        capacity: Capacity::default(),
    };
    plan(None, (0..6).map(member).collect(), Partitions::new(8).unwrap(), 3).unwrap()
}

fn owners(ring: &Ring, number: u8) -> Vec<annulus_ring::NodeId> {
    let address = ring
        .layout()
        .address(bucket(number), Key::parse("k").unwrap(), DECLARED);
    ring.preference_list(address.partition).owners.to_vec()
}

fn division() -> impl Strategy<Value = u8> {
    prop_oneof![1 => Just(0), 3 => 1..1_u8 << BUCKETS]
}

proptest! {
    #[test]
    fn prop_a_key_is_always_in_a_part_of_its_earlier_partition(steps in prop::collection::vec(division(), 1..8), key in "[a-z]{1,4}") {
        let mut layouts = vec![Layout::from(Partitions::new(4).unwrap())];
        for bits in steps {
            layouts.push(divided(layouts.last().unwrap(), bits));
        }
        let last = layouts.last().unwrap();
        let partition = |layout: &Layout, number| layout.address(bucket(number), Key::parse(key.clone().into_bytes()).unwrap(), DECLARED).partition;
        for (earlier, number) in layouts.iter().flat_map(|layout| (0..BUCKETS).map(move |number| (layout, number))) {
            let (whole, part) = (partition(earlier, number), partition(last, number));
            prop_assert!(last.follows(earlier) && earlier.follows(last) == (earlier == last));
            prop_assert_eq!(last.whole_in(earlier.partitions(), part), whole);
            prop_assert_eq!(PartitionId::numbered(DECLARED, part.number()), Some(part));
            let all = last.branches().chain([DECLARED]).flat_map(|placement| last.partitions().ids(placement));
            let parts: BTreeSet<PartitionId> = all.filter(|other| last.whole_in(earlier.partitions(), *other) == whole).collect();
            prop_assert!(parts.iter().all(|part| last.is_part_of(*part, whole)));
            prop_assert_eq!(last.parts_of(whole).collect::<BTreeSet<_>>(), parts);
        }
    }

    #[test]
    fn prop_a_move_changes_only_the_owners_of_its_buckets(steps in prop::collection::vec((1..1_u8 << BUCKETS, 0..6_u8), 1..5)) {
        let mut topology = Topology::first(ring());
        for (bits, copies) in steps {
            let before = topology.ring().clone();
            let layout = divided(before.layout(), bits);
            let branch = layout.branches().last().unwrap();
            let shape = match copies {
                1..=3 => Shape::Anywhere(copies),
                _ => Shape::InRegions(Regions::new([("eu", 2), ("us", 1 + copies % 3)], None).unwrap()),
            };
            let next = before.divided(&layout).unwrap().with_shapes(BTreeMap::from([(branch, shape.clone())])).unwrap();
            topology = topology.begin(next, BTreeSet::new(), Moves::default()).unwrap();
            while let Some(next) = topology.advance() {
                let mut encoded = Vec::new();
                topology.encode(&mut encoded);
                prop_assert_eq!(&Topology::decode(&encoded).unwrap(), &topology);
                prop_assert!(topology.placements().is_sorted());
                topology = next;
            }
            for number in 0..BUCKETS {
                if layout.placement_of(&bucket(number), DECLARED) == branch {
                    prop_assert_eq!(owners(topology.ring(), number).len(), usize::from(shape.copies()));
                } else {
                    prop_assert_eq!(owners(topology.ring(), number), owners(&before, number));
                }
            }
        }
    }
}

#[test]
fn a_cancelled_move_keeps_the_split_and_restores_the_shape() {
    let (before, layout) = (ring(), divided(ring().layout(), 1));
    let shapes = BTreeMap::from([(layout.placement_of(&bucket(0), DECLARED), Shape::Anywhere(1))]);
    let next = before.divided(&layout).unwrap().with_shapes(shapes).unwrap();
    let begun = Topology::first(before.clone())
        .begin(next, BTreeSet::new(), Moves::default())
        .unwrap();
    assert!(begun.move_of(&bucket(0), DECLARED).is_some() && begun.move_of(&bucket(1), DECLARED).is_none());
    assert_eq!(*begun.cancel().unwrap().ring(), before);

    let mut topology = begun.advance().unwrap().cancel().unwrap();
    while let Some(next) = topology.advance() {
        topology = next;
    }
    assert_eq!(
        (topology.ring().layout(), owners(topology.ring(), 0)),
        (&layout, owners(&before, 0))
    );
}

#[test]
fn splits_are_limited_and_spare_strong_buckets() {
    let mut layout = Layout::default();
    assert!(layout.split_off(DECLARED.strong(), [bucket(0)].into()).is_none());
    for number in 0..MAX_SPLITS {
        (layout, _) = layout.split_off(DECLARED, [bucket(number)].into()).unwrap();
    }
    assert!(layout.split_off(DECLARED, [bucket(MAX_SPLITS)].into()).is_none());
}
