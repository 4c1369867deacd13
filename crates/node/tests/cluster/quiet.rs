//! Idle nodes of a large cluster send little, and their peers still hear of every change.

use annulus_coordinator::{BucketSpec, Consistency, Options};
use annulus_node::Settings;
use annulus_ring::NodeId;

use crate::ring_changes::{read_all, write_all};
use crate::testbed::{MINUTE, SECOND, World, bucket, id, strict, values};

/// A cluster with data, in which most pairs of nodes have become quiet.
fn idle(nodes: usize, consistency: Consistency, adjust: impl Fn(&mut Settings)) -> World {
    let mut world = World::with(nodes, |settings| {
        settings.watches = 1;
        adjust(settings);
    });
    let spec = BucketSpec {
        consistency: Some(consistency),
        ..BucketSpec::default()
    };
    world.ask(id("n1"), crate::testbed::declaring(bucket(), spec)).unwrap();
    world.advance(5 * SECOND);
    for key in 0..20 {
        world
            .put(id("n1"), &format!("k{key}"), "v", None, Options::default())
            .unwrap();
    }
    world.advance(MINUTE);
    world
}

fn messages_of_each_node(world: &mut World) -> usize {
    world.watch.sent.clear();
    world.advance(MINUTE);
    world.watch.sent.values().sum::<usize>() / world.nodes().len()
}

fn are_all_quiet(world: &World) -> bool {
    let running = world.nodes().into_iter().filter(|node| world.is_running(*node));
    running
        .map(|node| world.metric(node, "peers_quiet"))
        .all(|peers| peers >= 2)
}

#[test]
fn what_an_idle_node_sends_does_not_grow_with_the_cluster() {
    let in_two_regions: fn(&mut Settings) =
        |settings| settings.region = format!("r{}", NodeId::of(&settings.name).0 % 2);
    for (consistency, adjust) in [(Consistency::Eventual, in_two_regions), (Consistency::Strong, |_| {})] {
        let [small, large] = [8, 24].map(|nodes| messages_of_each_node(&mut idle(nodes, consistency, adjust)));
        assert!(
            large <= small * 11 / 10,
            "{consistency:?}: {small} and {large} messages"
        );
    }
}

#[test]
fn a_write_that_no_owner_was_sent_reaches_quiet_ones() {
    let mut world = idle(10, Consistency::Eventual, |_| {});
    assert!(are_all_quiet(&world));
    let (owners, _) = world.preference("lone");
    world.watch.lose = vec!["Write"];
    let alone = Options {
        w: Some(annulus_coordinator::Level::One),
        ..strict()
    };
    world.put(owners[0], "lone", "v", None, alone).unwrap();
    world.advance(4 * SECOND);
    world.kill(owners[0]);
    assert_eq!(values(&world.get(owners[1], "lone", strict()).unwrap()), ["v"]);
}

#[test]
fn quiet_peers_hear_of_a_full_disk() {
    let mut world = idle(10, Consistency::Eventual, |_| {});
    let (owners, _) = world.preference("k");
    world.free_space(owners[0], 0);
    world.advance(SECOND);
    assert_eq!(world.metric(owners[0], "peers_quiet"), 0);
    world.advance(20 * SECOND);
    assert!(are_all_quiet(&world));
}

#[test]
fn quiet_leaders_stay_and_a_frozen_one_is_replaced() {
    let mut world = idle(10, Consistency::Strong, |_| {});
    let elections = |world: &World| -> u64 {
        let nodes = world.nodes().into_iter();
        nodes.map(|node| world.metric(node, "group_elections_won_total")).sum()
    };
    let before = elections(&world);
    world.advance(3 * MINUTE);
    assert!(are_all_quiet(&world));
    assert_eq!(elections(&world), before);
    world.pause(id("n5"));
    world.advance(3 * SECOND);
    let begun = world.now();
    for key in 0..20 {
        let found = world.get(id("n1"), &format!("k{key}"), Options::default()).unwrap();
        assert_eq!(values(&found), ["v"]);
    }
    assert_eq!(world.now(), begun, "no read has waited");
}

#[test]
fn a_wiped_node_recovers_from_quiet_ones() {
    let mut world = World::with(10, |settings| settings.watches = 1);
    write_all(&mut world, id("n1"), "v");
    world.advance(MINUTE);
    assert!(are_all_quiet(&world));
    world.replace(id("n4"), |_| {});
    world.advance(5 * SECOND);
    assert!(world.ready(id("n4")));
    read_all(&mut world, "v");
    world.advance(MINUTE);
    assert!(are_all_quiet(&world));
}
