//! Configuration mistakes are reported to the operator, each of them once.

use std::time::Duration;

use annulus_causality::Instant;
use annulus_membership::{Action, ClusterId, Contact, Hello, HelloError, Known, Membership, Secret, Settings};
use annulus_ring::{MachineName, Partitions};

use crate::world::{HEARTBEAT, World, record, start};

const SECOND: Duration = Duration::from_secs(1);

fn said_by(world: &World, node: usize) -> Vec<&str> {
    world
        .problems
        .iter()
        .filter(|(by, _)| *by == node)
        .map(|(_, text)| text.as_str())
        .collect()
}

#[test]
fn different_bootstrap_expect_is_reported() {
    let mut world = World::new(1, (0..3).map(|i| start(i, vec![0, 1, 2], Some(3))).collect());
    world.start_mut(2).expect = Some(5);
    (0..3).for_each(|node| world.boot(node));
    world.run(10 * SECOND);
    assert_eq!(
        said_by(&world, 0),
        ["n2 was started with --bootstrap-expect 5, but this node with 3: give all founders the same value"]
    );
    assert_eq!(world.at(0).cluster(), None);
    world.kill(2);
    world.start_mut(2).expect = Some(3);
    world.boot(2);
    world.run_until(5 * SECOND, World::is_settled);
}

#[test]
fn founders_do_not_vote_for_machines_that_the_ring_cannot_have() {
    let says = "n1 and n0 are both on machine m, but not in the same region and zone";
    let mut world = World::new(1, (0..2).map(|i| start(i, vec![0, 1], Some(2))).collect());
    world.start_mut(0).machine = MachineName::parse("m").ok();
    world.start_mut(1).machine = MachineName::parse("m").ok();
    (0..2).for_each(|node| world.boot(node));
    world.run(5 * SECOND);
    assert!(said_by(&world, 0)[0].starts_with(says), "{:?}", world.problems);
    assert!(!world.has_voted(0) && !world.has_voted(1));
}

#[test]
fn different_replicas_and_partitions_are_reported() {
    let mut world = World::new(2, (0..2).map(|i| start(i, vec![0, 1], Some(2))).collect());
    world.start_mut(1).partitions = 128;
    (0..2).for_each(|node| world.boot(node));
    world.run(5 * SECOND);
    assert_eq!(
        said_by(&world, 0),
        ["n1 was started with --partitions 128, but this node with 64: give all founders the same value"]
    );
    world.kill(1);
    world.start_mut(1).partitions = 64;
    world.start_mut(1).replicas = 2;
    world.boot(1);
    world.run(5 * SECOND);
    assert_eq!(
        said_by(&world, 0)[1],
        "n1 was started with --replicas 2, but this node with 3: give all founders the same value"
    );
}

#[test]
fn founders_form_after_an_extra_one_stops() {
    let mut world = World::new(3, (0..4).map(|i| start(i, vec![0, 1, 2, 3], Some(3))).collect());
    // Two separate halves at first, so that no three founders agree before they see the fourth.
    world.cut = (0..2)
        .flat_map(|a| (2..4).flat_map(move |b| [(a, b), (b, a)]))
        .collect();
    (0..4).for_each(|node| world.boot(node));
    world.run(2 * SECOND);
    world.cut.clear();
    world.run(5 * SECOND);
    let text = "4 founders are in sight (n0, n1, n2 and n3), but 3 are expected: stop the extra ones until \
                the cluster has formed";
    assert!((0..4).all(|node| world.at(node).formation_status().as_deref() == Some(text)));
    assert_eq!(said_by(&world, 0), [text]);
    world.kill(3);
    world.run_until(15 * SECOND, World::is_settled);
}

#[test]
fn join_list_without_other_nodes_is_reported() {
    let mut world = World::new(4, vec![start(0, vec![0], Some(3))]);
    world.boot(0);
    world.run(10 * SECOND);
    assert_eq!(
        said_by(&world, 0),
        [
            "3 founders are expected, but --join names no other node, so this node can only wait until another one contacts \
             it: start each founder with --join and the addresses of all"
        ]
    );
}

#[test]
fn second_node_with_the_same_name_is_refused() {
    let mut world = World::founders(5, 3);
    world.run_until(3 * SECOND, World::is_settled);
    let cluster = world.at(0).cluster();
    let mut second = start(9, vec![0, 1], None);
    second.name = "n1".into();
    let second = world.add(second);
    world.boot(second);
    world.run(10 * SECOND);
    assert_eq!(
        said_by(&world, 0),
        ["two nodes are called n1: the one at 127.0.0.1:7101 is alive, so the one at 127.0.0.1:7109 is refused"]
    );
    assert_eq!(
        said_by(&world, 1),
        ["the node at 127.0.0.1:7109 has the same name as this node, n1: give each node its own name"]
    );
    assert_eq!(world.at(second).cluster(), None);
    assert!((0..3).all(|node| world.at(node).cluster() == cluster));
    assert!(world.at(0).is_reachable(world.id(1)));
}

#[test]
fn members_of_different_clusters_refuse_each_other() {
    let mut starts: Vec<_> = (0..4)
        .map(|i| start(i, vec![i / 2 * 2, i / 2 * 2 + 1], Some(2)))
        .collect();
    starts.push(start(4, vec![], None));
    let mut world = World::new(6, starts);
    (0..4).for_each(|node| world.boot(node));
    world.run(3 * SECOND);
    let (a, b) = (world.at(0).cluster().unwrap(), world.at(2).cluster().unwrap());
    assert_ne!(a, b);
    world.kill(0);
    world.start_mut(0).join = vec![1, 2];
    world.boot(0);
    world.run(5 * SECOND);
    let text = format!("n2 at 127.0.0.1:7102 belongs to cluster {b}, but this node to cluster {a}: they do not mix");
    assert_eq!(said_by(&world, 0), [text]);
    assert_eq!((world.at(0).members().len(), world.at(2).members().len()), (2, 2));
}

fn settings(name: &str, address: &str) -> Settings {
    Settings {
        machine: None,
        watches: 4,
        me: record(name, address, 1 << 20),
        join: vec!["b:1".into()],
        bootstrap_expect: Some(2),
        cluster: None,
        heartbeat: HEARTBEAT,
        replicas: 3,
        partitions: Partitions::default(),
    }
}

/// The hello of a node that dials an address of its join list.
fn call(membership: &Membership) -> Hello {
    let contact = Contact {
        address: "any:1".to_owned(),
        node: None,
    };
    membership.call(Instant::ZERO, &contact).unwrap()
}

fn alone() -> Membership {
    Membership::new(settings("n1", "a:1"), None, Secret::new([1; 32]), None)
}

#[test]
fn hello_is_refused_for_a_duplicate_name() {
    let membership = alone();
    let mut hello = call(&membership);
    assert_eq!(membership.check_call(&hello), Err(HelloError::Myself));
    hello.record.peer = "c:1".into();
    assert!(matches!(membership.check_call(&hello), Err(HelloError::MyName { .. })));
    hello.record = record("n2", "b:1", 1 << 20);
    assert_eq!(membership.check_call(&hello), Ok(()));
}

#[test]
fn later_incarnation_seen_by_a_peer_is_reported_once() {
    let mut membership = alone();
    let mut hello = call(&membership);
    hello.record = record("n2", "b:1", 1 << 20);
    hello.seen = Some(5 << 20);
    let mut out = Vec::new();
    membership.on_connection_up(Default::default(), &hello, &mut out);
    membership.on_connection_up(Default::default(), &hello, &mut out);
    let outlived: Vec<_> = out
        .iter()
        .filter(|action| matches!(action, Action::Outlived { .. }))
        .collect();
    assert_eq!(outlived, [&Action::Outlived { seen: 5 << 20 }]);
}

#[test]
fn stored_vote_of_another_node_is_ignored() {
    let mut world = World::founders(8, 2);
    world.run_until(3 * SECOND, World::is_settled);
    world.kill(0);
    world.disk_mut(0).known = None;
    world.start_mut(0).name = "n7".into();
    world.boot(0);
    world.run(Duration::from_millis(20));
    assert_eq!(
        said_by(&world, 0),
        ["the data directory holds the vote of another node, not of n7: start the node with its earlier name"]
    );
}

#[test]
fn founder_with_a_directory_lost_after_voting_is_reported() {
    let mut world = World::founders(9, 3);
    world.run_until(3 * SECOND, |world| world.has_voted(0));
    (0..3).for_each(|node| world.kill(node));
    world.wipe(2);
    (0..3).for_each(|node| world.boot(node));
    world.run(5 * SECOND);
    assert_eq!(
        said_by(&world, 0).last().copied(),
        Some(
            "n2 was started with an empty data directory after this node had voted to found a cluster with it: if no \
             founder serves requests yet, empty the data directories of n0, n1 and n2 and restart them"
        )
    );
    (0..3).for_each(|node| world.kill(node));
    (0..3).for_each(|node| world.wipe(node));
    (0..3).for_each(|node| world.boot(node));
    world.run_until(10 * SECOND, World::is_settled);
}

#[test]
fn members_ignore_tables_from_nodes_outside_the_cluster() {
    let known = Known {
        cluster: ClusterId([1; 16]),
        key: Secret::new([2; 32]),
        members: Vec::new(),
    };
    let mut stranger = Membership::new(settings("n2", "b:1"), None, Secret::new([3; 32]), None);
    let mut member = Membership::new(settings("n1", "a:1"), Some(known), Secret::new([1; 32]), None);
    let (now, mut out) = (Instant::ZERO, Vec::new());
    stranger.on_connection_up(now, &call(&member), &mut out);
    member.on_connection_up(now, &call(&stranger), &mut out);
    let mut gossip = out
        .drain(..)
        .find_map(|action| match action {
            Action::Send { to, gossip } if to == member.me().id() => Some(gossip),
            _ => None,
        })
        .unwrap();
    gossip.members = Some(vec![record("n3", "c:1", 1 << 20)]);
    member.on_gossip(now, stranger.me().id(), gossip, &mut out);
    assert_eq!(member.record(record("n3", "c:1", 1).id()), None);
    assert_eq!(member.members().len(), 1, "a node without a cluster is not a member");
}
