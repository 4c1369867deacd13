//! Tests of look-ups in a ring, of preference lists, and of decoding untrusted bytes.

use annulus_ring::{NodeId, Placement, Ring, RingError, plan};
use proptest::prelude::*;

use crate::common::*;

/// All nodes in the order in which they first own a partition, starting from this one. Nodes that own nothing come last.
fn naive_walk(ring: &Ring, partition: u32) -> Vec<NodeId> {
    let count = ring.partitions().count();
    let around = (0..count).flat_map(|step| ring.owners((partition + step) % count).to_vec());
    let mut walk = Vec::new();
    for node in around.chain(ring.members().iter().map(|member| member.id())) {
        if !walk.contains(&node) {
            walk.push(node);
        }
    }
    walk
}

fn naive_fallbacks(ring: &Ring, partition: u32, n: usize) -> Vec<NodeId> {
    let walk = naive_walk(ring, partition);
    let (owners, others) = walk.split_at(ring.copies());
    let nearest = others
        .iter()
        .copied()
        .take(2 * usize::from(ring.replicas()) + 2 + usize::from(ring.replicas()) - ring.copies());
    let (same, other): (Vec<_>, Vec<_>) =
        nearest.partition(|&node| owners.iter().any(|&owner| zone_of(ring, owner) == zone_of(ring, node)));
    [&owners[n..], &other, &same].concat()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn prop_preference_lists_follow_ring_order_and_prefer_other_zones(
        members in any_members(), bits in 0..=6u32, replicas in 1..=5u8, n in 1..=6u8,
    ) {
        let ring = plan(None, members, partitions(1 << bits), replicas).unwrap();
        for index in 0..ring.partitions().count() {
            let list = ring.preference_list(ring.partitions().id(Placement::anywhere(n), index));
            let n = usize::from(n).min(ring.copies());
            prop_assert_eq!(list.owners, &ring.owners(index)[..n]);
            prop_assert_eq!(list.fallbacks, naive_fallbacks(&ring, index, n));
            prop_assert_eq!(distinct(list.nodes()), list.nodes().count());
            if ring.members().len() <= 3 * usize::from(replicas) + 2 {
                prop_assert_eq!(list.nodes().count(), ring.members().len());
            }
        }
    }

    #[test]
    fn prop_decoding_an_encoded_ring_gives_the_same_ring(members in any_members(), bits in 0..=6u32, replicas in 1..=16u8) {
        let ring = plan(None, members, partitions(1 << bits), replicas).unwrap();
        let mut bytes = Vec::new();
        ring.encode(&mut bytes);
        let decoded = Ring::decode(&bytes).unwrap();
        prop_assert_eq!(decoded.fingerprint(), ring.fingerprint());
        prop_assert_eq!(decoded, ring);
    }

    #[test]
    fn prop_decoding_corrupted_bytes_fails_or_gives_a_valid_ring(
        members in any_members(), flips in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..4),
        cut in any::<prop::sample::Index>(), noise in prop::collection::vec(any::<u8>(), 0..64),
    ) {
        let mut bytes = Vec::new();
        plan(None, members, partitions(8), 3).unwrap().encode(&mut bytes);
        for length in [cut.index(bytes.len()), bytes.len()] {
            let mut bytes = bytes[..length].to_vec();
            flips.iter().filter(|_| length > 0).for_each(|(at, value)| bytes[at.index(length)] = *value);
            if let Ok(ring) = Ring::decode(&bytes) {
                prop_assert_eq!(ring.validate(), Ok(()));
            }
        }
        prop_assert!(Ring::decode(&noise).is_err());
        prop_assert!(Ring::decode(&[&[3], noise.as_slice()].concat()).is_err());
    }
}

#[test]
fn a_member_count_larger_than_the_input_is_rejected() {
    let mut bytes = vec![3, 1, 0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 1, 0, 0, 0, 1, 0, 0xFF, 0xFF];
    assert_eq!(
        Ring::decode(&bytes),
        Err(RingError::Length {
            expected: 65535 * 7,
            got: 0
        })
    );
    bytes[0] = 9;
    assert_eq!(Ring::decode(&bytes), Err(RingError::Format { got: 9 }));
}

#[test]
fn a_stored_ring_with_an_empty_pin_keeps_its_bytes() {
    let encoded = |ring: &Ring| {
        let mut bytes = Vec::new();
        ring.encode(&mut bytes);
        bytes
    };
    let plain = encoded(&plan(None, members(3, 1), partitions(1), 3).unwrap());
    let (head, table) = plain.split_at(plain.len() - 6);
    let stored = [&[5], &head[1..], &[0, 0, 0], table].concat();
    let ring = Ring::decode(&stored).unwrap();
    assert!(ring.pin().is_empty());
    assert_eq!(encoded(&ring), stored);
    let next = plan(Some(&ring), members(4, 1), partitions(1), 3).unwrap();
    assert_eq!(encoded(&next)[0], plain[0]);
}

#[test]
fn duplicate_owners_are_rejected() {
    let mut bytes = Vec::new();
    plan(None, members(3, 1), partitions(1), 3).unwrap().encode(&mut bytes);
    let end = bytes.len();
    bytes[end - 2] = bytes[end - 4];
    assert_eq!(Ring::decode(&bytes), Err(RingError::Owners { partition: 0 }));
}

#[test]
fn trailing_bytes_are_rejected() {
    let mut bytes = Vec::new();
    plan(None, members(3, 1), partitions(1), 3).unwrap().encode(&mut bytes);
    bytes.push(0);
    assert_eq!(Ring::decode(&bytes), Err(RingError::Length { expected: 6, got: 7 }));
}

#[test]
fn unknown_partitions_have_no_owners() {
    let ring = ring(3, 1);
    assert_eq!(ring.owners(1024), []);
    let list = ring.preference_list(ring.partitions().id(Placement::anywhere(3), u32::MAX));
    assert_eq!(list.nodes().count(), 0);
}

#[test]
fn members_are_found_by_id() {
    let ring = ring(20, 3);
    for member in ring.members() {
        assert_eq!(ring.member(member.id()), Some(member));
    }
    assert_eq!(ring.member(NodeId(1)), None);
    assert_eq!(ring.load(NodeId(1)), 0);
}

#[test]
fn a_bucket_with_smaller_n_falls_back_to_the_remaining_owners_first() {
    let ring = ring(200, 4);
    let list = ring.preference_list(ring.partitions().id(Placement::anywhere(1), 7));
    assert_eq!((list.owners.len(), list.fallbacks.len()), (1, 10));
    assert_eq!(list.fallbacks[..2], ring.owners(7)[1..]);
    assert!(list.is_owner(ring.owners(7)[0]) && !list.is_owner(ring.owners(7)[1]));
}

#[test]
fn regions_are_decoded_only_in_the_order_in_which_they_are_encoded() {
    let with = |first: &[u8], second: &[u8]| {
        let head = b"\x04\x01\0\0\0\0\0\0\0\x01\x01\0\0\0\x01\0\0\0\x01\0\x02n0\x02eu\x01e\x64\0\0\0";
        let placement = b"\x01\x3a\0\x02";
        Ring::decode(&[head, &placement[..], first, second, b"\0\0\0"].concat())
    };
    let (asia, us) = (b"\x04asia\x02", b"\x02us\x02");
    assert!(with(asia, us).is_ok());
    assert_eq!(with(us, asia).unwrap_err(), RingError::Regions);
}
