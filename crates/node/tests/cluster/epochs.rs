//! Restarted nodes whose disks know an old ring, and what they accept before others have confirmed it.

use std::time::Duration;

use annulus_api as api;
use annulus_coordinator::{Failure, Level, Options, Request};
use annulus_ring::NodeId;

use crate::recovery::{copy, from_one, put_back, start_alone};
use crate::ring_changes::{add, change, join, remove};
use crate::testbed::{SECOND, World, id, sloppy, strict, values};

fn others(world: &World, nodes: &[NodeId]) -> Vec<NodeId> {
    let mut others = world.nodes();
    others.retain(|node| !nodes.contains(node));
    others
}

#[test]
fn a_node_that_restarts_alone_keeps_writes_as_hints() {
    let mut world = World::formed(3);
    let (owners, _) = world.preference("k");
    let (node, others) = (owners[1], others(&world, &[owners[1]]));
    world.put(node, "k", "before", None, sloppy()).unwrap();
    world.advance(2 * SECOND);
    let disk = copy(&world, node);
    start_alone(&mut world, node, disk, &others);
    world.advance(3 * SECOND);

    let written = world.put(node, "k", "alone", None, from_one()).unwrap();
    assert_eq!((written.answered, written.fallbacks), (1, 1));
    let found = world.get(node, "k", from_one()).unwrap();
    assert_eq!((values(&found), found.unconfirmed), (vec!["alone".to_owned()], 1));
    assert_eq!(world.list_with(node, "", 10, sloppy()).unwrap().keys.len(), 1);
    let strictly = Options {
        w: Some(Level::One),
        ..strict()
    };
    let refused = world.put(node, "k", "never", None, strictly);
    assert!(matches!(refused, Err(Failure::QuorumUnreachable { .. })), "{refused:?}");

    world.heal();
    world.advance(5 * SECOND);
    for node in world.nodes() {
        assert_eq!(values(&world.get(node, "k", strict()).unwrap()), ["alone"], "at {node}");
        assert_eq!(world.node(node).usage().hints, 0);
    }
}

#[test]
fn a_directory_from_before_the_removal_of_its_node_is_given_up() {
    let mut world = World::formed(4);
    let (owners, _) = world.preference("k");
    let node = owners[0];
    world.put(node, "k", "before", None, sloppy()).unwrap();
    world.advance(2 * SECOND);
    let disk = copy(&world, node);
    let name = world.settings(node).name.as_str().to_owned();
    change(&mut world, &remove(&[&name]));
    let others = others(&world, &[node]);
    start_alone(&mut world, node, disk, &others);
    world.advance(3 * SECOND);
    world.heal();
    world.advance(10 * SECOND);
    for other in others {
        assert_eq!(
            values(&world.get(other, "k", strict()).unwrap()),
            ["before"],
            "at {other}"
        );
    }
    assert!(world.node(node).is_given_up());
}

#[test]
fn a_restarted_minority_accepts_sloppy_writes_together() {
    let mut world = World::formed(5);
    let nodes = world.nodes();
    nodes.iter().for_each(|&node| world.kill(node));
    nodes[..2].iter().for_each(|&node| world.start(node));
    world.advance(5 * SECOND);
    let keys: Vec<String> = (0..20).map(|key| format!("k{key}")).collect();
    for (number, key) in keys.iter().enumerate() {
        let written = world.put(nodes[number % 2], key, "v", None, sloppy()).unwrap();
        assert_eq!((written.answered, written.fallbacks), (2, 2), "{key}");
        let (owners, _) = world.preference(key);
        if owners.iter().any(|owner| world.is_running(*owner)) {
            let found = world.get(nodes[(number + 1) % 2], key, from_one()).unwrap();
            assert_eq!(values(&found), ["v"], "{key}");
        }
    }
    nodes[2..].iter().for_each(|&node| world.start(node));
    world.advance(10 * SECOND);
    for key in &keys {
        assert_eq!(values(&world.get(nodes[4], key, strict()).unwrap()), ["v"], "{key}");
    }
}

#[test]
fn a_restarted_node_serves_as_soon_as_it_hears_a_member() {
    let mut world = World::formed(3);
    let node = id("n2");
    world.kill(node);
    world.start(node);
    while !world.ready(node) {
        world.advance(Duration::from_millis(1));
    }
    for key in 0..20 {
        let written = world
            .put(node, &format!("k{key}"), "v", None, Options::default())
            .unwrap();
        assert_eq!(written.fallbacks, 0);
    }
}

#[test]
fn peers_notice_a_disk_that_has_lost_only_its_votes() {
    let mut world = World::formed(3);
    world.advance(2 * SECOND);
    let node = id("n2");
    let disk = copy(&world, node);
    change(&mut world, &capacity_of_n1(2.0));
    world.advance(2 * SECOND);
    world.kill(node);
    put_back(&world, node, disk);
    world.start(node);
    world.advance(SECOND);
    let has_noticed = |line: &String| line.contains("has seen a later state of this node's data directory");
    assert!(world.watch.log.iter().any(has_noticed), "{:#?}", world.watch.log);
}

/// n1 is the only member. It decides `first`, forgets that with its disk, and decides a capacity for the same epoch while n2 cannot hear it.
fn decide_twice(first: &api::RingChange) -> World {
    let mut world = World::formed(1);
    join(&mut world, &["n2"]);
    let disk = copy(&world, id("n1"));
    change(&mut world, first);
    world.advance(2 * SECOND);
    start_alone(&mut world, id("n1"), disk, &[id("n2")]);
    world.advance(20 * SECOND);
    world.ask(id("n1"), Request::ChangeRing(capacity_of_n1(3.0))).unwrap();
    world.advance(20 * SECOND);
    assert_eq!(epoch_at(&world, "n1"), epoch_at(&world, "n2"));
    world
}

pub(crate) fn capacity_of_n1(capacity: f64) -> api::RingChange {
    let settings = api::MemberSettings {
        capacity: Some(capacity),
        ..api::MemberSettings::default()
    };
    api::RingChange {
        set: [("n1".to_owned(), settings)].into(),
        ..api::RingChange::default()
    }
}

fn epoch_at(world: &World, name: &str) -> u64 {
    world.node(id(name)).topology().unwrap().epoch()
}

#[test]
fn a_node_outside_the_ring_gives_up_a_forgotten_decision() {
    let mut world = decide_twice(&capacity_of_n1(2.0));
    let epoch = epoch_at(&world, "n1");
    world.heal();
    world.advance(20 * SECOND);
    assert_eq!(world.node(id("n2")).topology(), world.node(id("n1")).topology());
    assert_eq!(epoch_at(&world, "n1"), epoch + 1);
}

/// n2 may have the only copies of some writes, so an operator must choose.
#[test]
fn a_member_of_a_forgotten_ring_keeps_it() {
    let mut world = decide_twice(&add(&["n2"]));
    world.heal();
    world.advance(20 * SECOND);
    assert!(world.node(id("n2")).topology().unwrap().members().contains(&id("n2")));
}
