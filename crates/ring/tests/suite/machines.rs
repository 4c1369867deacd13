//! Tests of rings in which several nodes share a machine.

use std::collections::{BTreeMap, BTreeSet};

use annulus_ring::{
    MachineName, Member, NodeId, Pin, Placement, PlanError, Regions, Ring, RingError, Shape, Topology, movement, plan,
    plan_with_pin,
};
use proptest::prelude::*;

use crate::common::*;

fn on(machine: &str, member: Member) -> Member {
    let machine = Some(MachineName::parse(machine).unwrap());
    Member { machine, ..member }
}

/// Equal machines, which take turns in `zones`.
fn machines(count: usize, nodes: usize, zones: usize) -> Vec<Member> {
    let node = |at: usize| {
        let (machine, zone) = (format!("m{:02}", at / nodes), format!("z{}", at / nodes % zones));
        on(&machine, member(&format!("{machine}-{:02}", at % nodes), &zone, 1.0))
    };
    (0..count * nodes).map(node).collect()
}

/// Some nodes name no machine.
fn any_machines() -> impl Strategy<Value = Vec<Member>> {
    (any_members(), prop::collection::vec(0..4u8, 12), 1..=5u8).prop_map(|(members, machines, zones)| {
        let placed = |(mut member, machine): (Member, u8)| {
            member.zone = format!("z{}", member.zone.as_bytes()[1] % zones);
            let name = format!("{}-{machine}", member.zone);
            if machine < 3 { on(&name, member) } else { member }
        };
        members.into_iter().zip(machines).map(placed).collect()
    })
}

fn machine_of(ring: &Ring, node: NodeId) -> &str {
    let member = ring.member(node).unwrap();
    member
        .machine
        .as_ref()
        .map_or(member.name.as_str(), MachineName::as_str)
}

fn assert_spread(ring: &Ring, placement: Placement) {
    let all = || ring.members().iter().map(Member::id);
    for partition in ring.partitions().ids(placement) {
        let owners = ring.preference_list(partition).owners;
        assert_eq!(owners.len(), usize::from(ring.copies_of(placement)).min(all().count()));
        for domain_of in [zone_of, machine_of] {
            let possible = distinct(all().map(|node| domain_of(ring, node))).min(owners.len());
            assert_eq!(distinct(owners.iter().map(|&owner| domain_of(ring, owner))), possible);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn prop_owners_are_spread_over_zones_and_machines_after_any_change(
        steps in prop::collection::vec((any_machines(), 0..=6u32, 1..=6u8), 1..4),
    ) {
        let mut previous: Option<Ring> = None;
        for (members, bits, replicas) in steps {
            let ring = plan(previous.as_ref(), members, partitions(1 << bits), replicas).unwrap();
            ring.placements().for_each(|placement| assert_spread(&ring, placement));
            let again = plan(Some(&ring), ring.members().to_vec(), ring.partitions(), replicas).unwrap();
            prop_assert_eq!(movement(&ring, &again), 0);
            previous = Some(ring);
        }
    }

    #[test]
    fn prop_a_machine_for_each_node_changes_no_list(members in any_members(), bits in 0..=6u32, replicas in 1..=5u8) {
        let alone = members.iter().map(|member| on(member.name.as_str(), member.clone())).collect();
        let named = plan(None, alone, partitions(1 << bits), replicas).unwrap();
        let unnamed = plan(None, members, partitions(1 << bits), replicas).unwrap();
        for partition in named.partitions().ids(named.usual_placement()) {
            prop_assert_eq!(named.preference_list(partition), unnamed.preference_list(partition));
        }
    }

    #[test]
    fn prop_fallbacks_on_further_machines_come_first(members in any_machines(), bits in 0..=6u32, replicas in 1..=3u8) {
        let ring = plan(None, members, partitions(1 << bits), replicas).unwrap();
        let all = distinct(ring.members().iter().map(|member| machine_of(&ring, member.id())));
        for partition in ring.partitions().ids(ring.usual_placement()) {
            let nodes: Vec<NodeId> = ring.preference_list(partition).nodes().collect();
            prop_assert_eq!(distinct(&nodes), ring.members().len().min(3 * usize::from(replicas) + 2));
            let first = &nodes[..all.min(nodes.len())];
            prop_assert_eq!(distinct(first.iter().map(|&node| machine_of(&ring, node))), first.len());
        }
    }

    #[test]
    fn prop_with_three_machines_the_voters_survive_the_loss_of_any(members in any_machines()) {
        let ring = plan(None, members, partitions(4), 3).unwrap();
        let voters: BTreeSet<NodeId> = Topology::first(ring.clone()).voters();
        let all: BTreeSet<&str> = ring.members().iter().map(|member| machine_of(&ring, member.id())).collect();
        for lost in all.iter().filter(|_| all.len() >= 3) {
            let left = voters.iter().filter(|voter| machine_of(&ring, **voter) != *lost);
            prop_assert!(2 * left.count() > voters.len());
        }
    }

    /// Also in the rings of regions and in pinned ones, which are not planned again while their members stay.
    #[test]
    fn prop_a_successor_on_another_machine_keeps_owners_spread(
        mut members in any_machines(), replaced: prop::sample::Index, replicas in 1..=4u8,
    ) {
        let successor = members.pop().unwrap();
        prop_assume!(!members.is_empty());
        let ring = plan_with_pin(None, members, partitions(16), replicas, &Pin::new(["r"])).unwrap();
        let regions = Regions::new([("r", replicas)], None).unwrap();
        let regional = Placement::all_definable().next().unwrap();
        let ring = ring.with_shapes([(regional, Shape::InRegions(regions))].into()).unwrap();
        let next = ring.with_successors(&[(replaced.get(ring.members()).id(), successor)].into()).unwrap();
        next.placements().for_each(|placement| assert_spread(&next, placement));

        let mut bytes = Vec::new();
        next.encode(&mut bytes);
        prop_assert_eq!(Ring::decode(&bytes), Ok(next));
    }
}

#[test]
fn a_new_machine_gets_its_share_and_nothing_else_moves() {
    for (count, nodes, zones) in [(3, 4, 1), (4, 8, 1), (11, 2, 1), (6, 4, 3), (24, 16, 3)] {
        let before = plan(None, machines(count, nodes, zones), partitions(1024), 3).unwrap();
        let after = plan(Some(&before), machines(count + 1, nodes, zones), before.partitions(), 3).unwrap();
        assert_spread(&after, after.usual_placement());
        let loads = loads(&after);
        assert_eq!(movement(&before, &after), loads[count * nodes..].iter().sum::<usize>());
        if zones == 1 {
            assert!(
                loads.iter().max().unwrap() - loads.iter().min().unwrap() <= 1,
                "{loads:?}"
            );
        }
    }
}

#[test]
fn a_machine_that_replaces_another_gets_exactly_its_partitions() {
    let all = machines(5, 3, 1);
    let before = plan(None, all[..12].to_vec(), partitions(1024), 3).unwrap();
    let successors: BTreeMap<_, _> = all[..3].iter().map(Member::id).zip(all[12..].to_vec()).collect();
    let after = before.with_successors(&successors).unwrap();
    assert_eq!(movement(&before, &after), 1024 * 3 / 4);
}

#[test]
fn a_machine_takes_one_fallback_unless_it_has_a_copy() {
    let ring = plan(None, machines(4, 4, 1), partitions(64), 3).unwrap();
    for partition in ring.partitions().ids(ring.usual_placement()) {
        let list = ring.preference_list(partition);
        let mut fallbacks = list.fallbacks.to_vec();
        ring.keep_apart(list.owners[1..].iter().copied(), &mut fallbacks);
        let copies = [&list.owners[1..], &fallbacks].concat();
        assert!(!ring.share_a_machine(&copies) && fallbacks.first() == list.fallbacks.first());
    }
}

#[test]
fn a_machine_in_two_zones_is_rejected() {
    let members = vec![on("m", member("a", "z1", 1.0)), on("m", member("b", "z2", 1.0))];
    let error = plan(None, members, partitions(8), 3).unwrap_err();
    assert!(matches!(error, PlanError::Ring(RingError::Machine(_))), "{error}");
}
