//! Some nodes have begun a new generation, and others have gone on without them.

use annulus_api as api;
use annulus_coordinator::{BucketSpec, Failure, Options, Request};
use annulus_ring::Topology;

use crate::lost_nodes::{lose, recover};
use crate::ring_changes::{add, begin, change, join, latest, read_all, write_all};
use crate::testbed::{MINUTE, SECOND, World, bucket, id, put, values};

fn topology<'a>(world: &'a World, name: &str) -> &'a Topology {
    world.node(id(name)).topology().unwrap()
}

fn kill(world: &mut World, nodes: &[&str]) {
    nodes.iter().for_each(|name| world.kill(id(name)));
    world.advance(20 * SECOND);
}

fn start(world: &mut World, nodes: &[&str]) {
    nodes.iter().for_each(|name| world.start(id(name)));
    world.advance(20 * SECOND);
}

/// Restarts a node with an empty directory.
fn empty(world: &mut World, name: &str) {
    world.replace(id(name), |_| {});
    world.advance(20 * SECOND);
}

/// Why a node refuses a write that it could take by itself.
fn refusal(world: &mut World, name: &str) -> String {
    match world.ask(id(name), put("b", "other", "v", None, Options::default())) {
        Err(Failure::NotReady { reason }) => reason,
        reply => panic!("{name} answers {reply:?}"),
    }
}

const KEPT_OUT: &str = "If two generations meet";

/// n1 recovers alone, and dies. Then n2 gives up n1 with `request`, and its ring takes writes on new members.
fn split(request: &api::RingChange) -> World {
    let mut world = World::formed(5);
    kill(&mut world, &["n2", "n3", "n4", "n5"]);
    change(&mut world, &recover(&["n2", "n3", "n4", "n5"]));
    world.kill(id("n1"));
    let mut staying = vec!["n2", "n3", "n4", "n5"];
    staying.retain(|name| !request.lost.iter().any(|lost| lost == name));
    start(&mut world, &staying);
    change(&mut world, request);
    join(&mut world, &["n6", "n7", "n8"]);
    change(&mut world, &add(&["n6", "n7", "n8"]));
    write_all(&mut world, id("n6"), "v");
    world
}

#[test]
fn a_node_that_was_given_up_does_not_overthrow_the_ring() {
    for request in [recover(&["n1", "n3", "n4", "n5"]), recover(&["n1"]), lose(&["n1"])] {
        let mut world = split(&request);
        let ring = topology(&world, "n2").clone();
        start(&mut world, &["n1"]);
        let reason = refusal(&mut world, "n1");
        assert!(reason.contains(KEPT_OUT), "{reason}");
        assert_eq!(world.metric(id("n2"), "peers_forked"), 1);
        write_all(&mut world, id("n2"), "w");
        empty(&mut world, "n1");
        assert_eq!([topology(&world, "n1"), topology(&world, "n2")], [&ring, &ring]);
        read_all(&mut world, "w");
    }
}

#[test]
fn members_restart_and_change_the_ring_beside_another_generation() {
    let mut world = split(&lose(&["n1"]));
    world.kill(id("n7"));
    start(&mut world, &["n1"]);
    world.kill(id("n8"));
    start(&mut world, &["n7", "n8"]);
    join(&mut world, &["n9"]);
    world.ask(id("n2"), Request::ChangeRing(add(&["n9"]))).unwrap();
    world.advance(MINUTE);
    assert!(topology(&world, "n2").ring().member(id("n9")).is_some());
    let refused = world.ask(id("n2"), Request::ChangeRing(add(&["n1"]))).unwrap_err();
    assert!(refused.to_string().contains("generation"), "{refused}");
    write_all(&mut world, id("n8"), "w");
    world.kill(id("n1"));
    read_all(&mut world, "w");
}

#[test]
fn no_side_serves_if_both_start_together() {
    let mut world = split(&recover(&["n1", "n3", "n4", "n5"]));
    kill(&mut world, &["n2", "n6", "n7", "n8"]);
    start(&mut world, &["n1", "n2", "n6", "n7", "n8"]);
    for name in ["n1", "n2", "n6"] {
        assert!(refusal(&mut world, name).contains(KEPT_OUT));
    }
    kill(&mut world, &["n1"]);
    read_all(&mut world, "v");
}

#[test]
fn a_node_that_has_met_a_serving_generation_stays_out_when_it_is_cut_off() {
    let mut world = split(&recover(&["n1", "n3", "n4", "n5"]));
    start(&mut world, &["n1"]);
    kill(&mut world, &["n2", "n6", "n7", "n8"]);
    world.advance(MINUTE);
    let reason = refusal(&mut world, "n1");
    assert!(reason.contains(KEPT_OUT), "{reason}");
}

/// n1, n2 and n3 give up the others, and die. The others recover.
fn given_up_by_each_other(also: impl FnOnce(&mut World)) -> World {
    let mut world = World::formed(5);
    kill(&mut world, &["n4", "n5"]);
    change(&mut world, &lose(&["n4", "n5"]));
    also(&mut world);
    kill(&mut world, &["n1", "n2", "n3"]);
    start(&mut world, &["n4", "n5"]);
    change(&mut world, &recover(&["n1", "n2", "n3"]));
    write_all(&mut world, id("n4"), "v");
    world
}

#[test]
fn nodes_that_return_together_do_not_stop_the_serving_side() {
    let mut world = given_up_by_each_other(|_| {});
    // They hear each other first.
    ["n4", "n5"].into_iter().for_each(|name| world.pause(id(name)));
    ["n1", "n2", "n3"].into_iter().for_each(|name| world.start(id(name)));
    world.advance(SECOND);
    ["n4", "n5"].into_iter().for_each(|name| world.resume(id(name)));
    world.advance(20 * SECOND);
    assert!(refusal(&mut world, "n3").contains(KEPT_OUT));
    write_all(&mut world, id("n4"), "w");
}

#[test]
fn declarations_do_not_cross_generations() {
    let mut world = given_up_by_each_other(|world| {
        let one_copy = BucketSpec {
            n: Some(1),
            ..BucketSpec::default()
        };
        world
            .ask(id("n1"), crate::testbed::declaring(bucket(), one_copy))
            .unwrap();
    });
    start(&mut world, &["n1"]);
    assert!(refusal(&mut world, "n1").contains(KEPT_OUT));
    // A node without a ring meets n1 first.
    ["n4", "n5"].into_iter().for_each(|name| world.pause(id(name)));
    join(&mut world, &["n6"]);
    ["n4", "n5"].into_iter().for_each(|name| world.resume(id(name)));
    world.advance(20 * SECOND);
    world.kill(id("n1"));
    read_all(&mut world, "v");
}

#[test]
fn a_successor_of_a_lost_node_does_not_overthrow_the_ring() {
    let mut world = World::formed(3);
    kill(&mut world, &["n2", "n3"]);
    change(&mut world, &recover(&["n2", "n3"]));
    join(&mut world, &["n6"]);
    change(&mut world, &replace("n1", "n6"));
    kill(&mut world, &["n1", "n6"]);
    start(&mut world, &["n2", "n3"]);
    change(&mut world, &recover(&["n1"]));
    write_all(&mut world, id("n2"), "v");
    start(&mut world, &["n6"]);
    assert!(refusal(&mut world, "n6").contains(KEPT_OUT));
    world.kill(id("n6"));
    read_all(&mut world, "v");
}

fn replace(old: &str, new: &str) -> api::RingChange {
    api::RingChange {
        replace: [(old.to_owned(), new.to_owned())].into(),
        ..api::RingChange::default()
    }
}

#[test]
fn only_one_of_two_sides_that_have_served_goes_on_when_they_meet() {
    let mut world = World::formed(3);
    kill(&mut world, &["n2", "n3"]);
    change(&mut world, &recover(&["n2", "n3"]));
    world.pause(id("n1"));
    start(&mut world, &["n2", "n3"]);
    world.ask(id("n2"), Request::ChangeRing(lose(&["n1"]))).unwrap();
    world.advance(20 * SECOND);
    world.put(id("n2"), "k0", "v", None, Options::default()).unwrap();
    world.resume(id("n1"));
    world.advance(20 * SECOND);
    for name in ["n2", "n3"] {
        assert!(refusal(&mut world, name).contains(KEPT_OUT));
    }
    empty(&mut world, "n1");
    let found = world.get(id("n1"), "k0", Options::default()).unwrap();
    assert_eq!(values(&found), ["v"]);
}

/// n4 may have decisions that n3 has missed.
#[test]
fn a_recovery_waits_for_all_members_that_remain() {
    let mut world = World::formed(5);
    kill(&mut world, &["n3", "n5"]);
    world.ask(id("n1"), Request::ChangeRing(lose(&["n5"]))).unwrap();
    world.advance(SECOND);
    kill(&mut world, &["n1", "n2", "n4"]);
    start(&mut world, &["n3"]);
    let refused = begin(&mut world, &recover(&["n1", "n2"])).unwrap_err().to_string();
    assert!(refused.contains("n4 and n5"), "{refused}");
    start(&mut world, &["n4"]);
    change(&mut world, &recover(&["n1", "n2"]));
    assert_eq!(topology(&world, "n4").members(), ["n3", "n4"].map(id).into());
    assert_eq!(latest(&mut world).state, "settled");
}

#[test]
fn a_lost_node_that_has_decided_nothing_since_learns_that_it_is_lost() {
    let mut world = World::formed(3);
    kill(&mut world, &["n2", "n3"]);
    change(&mut world, &recover(&["n2", "n3"]));
    start(&mut world, &["n2"]);
    assert_eq!(topology(&world, "n2"), topology(&world, "n1"));
    assert_eq!(world.metric(id("n1"), "peers_forked"), 0);
}
