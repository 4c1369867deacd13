//! A node has decided a recovery that the others never heard of, and was given up. It returns with a later epoch than theirs.

use annulus_api as api;
use annulus_coordinator::Request;
use annulus_ring::Topology;

use crate::lost_nodes::{lose, recover};
use crate::ring_changes::{add, change, join, read_all, write_all};
use crate::testbed::{MINUTE, SECOND, World, id};

fn topology<'a>(world: &'a World, name: &str) -> &'a Topology {
    world.node(id(name)).topology().unwrap()
}

/// n1 recovers twice while n2 is down. Then n2 gives up n1 with `request`, and the ring takes writes on new members.
fn forked(request: &api::RingChange) -> World {
    let mut world = World::formed(5);
    for name in ["n2", "n3", "n4", "n5"] {
        world.kill(id(name));
    }
    world.advance(20 * SECOND);
    for lost in [&["n4", "n5"][..], &["n3"]] {
        world.ask(id("n1"), Request::ChangeRing(recover(lost))).unwrap();
    }
    world.advance(SECOND);
    let unannounced = topology(&world, "n1").epoch();
    world.kill(id("n1"));
    for name in ["n2", "n3", "n4", "n5"] {
        if !request.lost.contains(&name.to_owned()) {
            world.start(id(name));
        }
    }
    world.advance(20 * SECOND);
    change(&mut world, request);
    join(&mut world, &["n6", "n7", "n8"]);
    change(&mut world, &add(&["n6", "n7", "n8"]));
    write_all(&mut world, id("n6"), "v");
    assert!(topology(&world, "n2").epoch() < unannounced);
    world
}

fn assert_n1_has_given_way(world: &mut World) {
    world.advance(20 * SECOND);
    let members = topology(world, "n2").members();
    assert!(members.contains(&id("n6")) && !members.contains(&id("n1")));
    assert_eq!(topology(world, "n1"), topology(world, "n2"));
    read_all(world, "v");
}

#[test]
fn a_node_that_was_given_up_does_not_overthrow_the_ring() {
    for request in [recover(&["n1", "n3", "n4", "n5"]), recover(&["n1"]), lose(&["n1"])] {
        let mut world = forked(&request);
        world.start(id("n1"));
        assert_n1_has_given_way(&mut world);
    }
}

#[test]
fn the_ring_serves_until_it_can_skip_past_the_fork() {
    for away in ["n2", "n7"] {
        let mut world = forked(&lose(&["n1"]));
        world.kill(id(away));
        world.start(id("n1"));
        world.kill(id("n8"));
        world.start(id("n8"));
        world.advance(MINUTE);
        let says_why = |line: &String| line.contains("ignores a later ring that still has n1");
        assert!(world.watch.log.iter().any(says_why), "{:#?}", world.watch.log);
        write_all(&mut world, id("n8"), "v");
        world.start(id(away));
        assert_n1_has_given_way(&mut world);
    }
}
