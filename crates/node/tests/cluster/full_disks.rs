//! Nodes whose disks are full: they serve reads and deletes, and others store new values.

use annulus_coordinator::{Failure, Level, Options, Outcome};
use annulus_ring::NodeId;

use crate::testbed::{SECOND, World, sloppy, strict, values};

const FULL: u64 = 1;

fn fill(world: &mut World, nodes: &[NodeId]) {
    nodes.iter().for_each(|&node| world.free_space(node, FULL));
    // The other nodes learn it from heartbeats.
    world.advance(SECOND);
}

fn only(count: u8) -> Options {
    Options {
        r: Some(Level::Count(count)),
        w: Some(Level::Count(count)),
        ..Options::default()
    }
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, Failure>) {
    assert!(
        matches!(&result, Err(failure @ Failure::StorageUnavailable { .. }) if failure.outcome() == Outcome::None),
        "{result:?}"
    );
}

#[test]
fn other_owners_store_what_clients_write_through_a_full_node() {
    // Until the others hear that a node is full, it refuses each write, which then goes to the next owner.
    for is_known in [false, true] {
        let mut world = World::formed(3);
        let (owners, _) = world.preference("k");
        let full = owners[0];
        world.put(full, "deleted", "v", None, Options::default()).unwrap();
        world.free_space(full, FULL);
        if is_known {
            world.advance(SECOND);
        }
        for via in &owners {
            for key in ["k", "l", "m"] {
                world.put(*via, key, "new", None, strict()).unwrap();
                assert_eq!(values(&world.get(full, key, strict()).unwrap()), ["new"]);
            }
        }
        world.delete(full, "deleted", strict()).unwrap();
        assert!(world.get(full, "deleted", only(1)).unwrap().versions.is_empty());
        assert!(
            world.get(full, "k", only(1)).unwrap().versions.is_empty(),
            "it stores no new value"
        );
        world.free_space(full, u64::MAX);
        world.advance(5 * SECOND);
        assert_eq!(values(&world.get(full, "k", only(1)).unwrap()), ["new"]);
    }
}

#[test]
fn a_write_that_no_owner_can_store_fails_at_once() {
    let mut world = World::formed(5);
    let (owners, fallbacks) = world.preference("k");
    world.put(owners[0], "k", "old", None, Options::default()).unwrap();
    owners.iter().for_each(|&owner| world.free_space(owner, FULL));
    // First without the heartbeats that tell it, and then with them.
    for _ in 0..2 {
        for via in owners.iter().chain(&fallbacks) {
            let before = world.now();
            assert_refused(world.put(*via, "k", "new", None, Options::default()));
            assert!(world.now() - before < SECOND / 10);
            assert_eq!(values(&world.get(*via, "k", Options::default()).unwrap()), ["old"]);
        }
        world.advance(SECOND);
    }
    world.delete(fallbacks[0], "k", Options::default()).unwrap();
    assert!(
        world
            .get(owners[1], "k", Options::default())
            .unwrap()
            .versions
            .is_empty()
    );
    world.free_space(owners[1], u64::MAX);
    world.free_space(owners[2], u64::MAX);
    world.advance(SECOND);
    world.put(owners[0], "k", "new", None, strict()).unwrap();
}

#[test]
fn fallbacks_keep_hints_for_full_owners() {
    let mut world = World::formed(5);
    let (owners, fallbacks) = world.preference("k");
    fill(&mut world, &owners[..2]);
    assert_refused(world.put(owners[0], "k", "v", None, strict()));
    let written = world.put(owners[0], "k", "v", None, sloppy()).unwrap();
    assert_eq!((written.answered, written.fallbacks), (2, 1));
    for via in owners.iter().chain(&fallbacks) {
        let found = world.get(*via, "k", sloppy()).unwrap();
        assert_eq!(values(&found), ["v"], "reads prefer owners that have room");
    }
    owners.iter().for_each(|&owner| world.free_space(owner, u64::MAX));
    world.advance(5 * SECOND);
    assert_eq!(values(&world.get(owners[0], "k", only(1)).unwrap()), ["v"]);
}

#[test]
fn a_full_fallback_gets_no_hints() {
    let mut world = World::formed(5);
    let (owners, fallbacks) = world.preference("k");
    world.kill(owners[1]);
    world.kill(owners[2]);
    fill(&mut world, &fallbacks[..1]);
    let written = world.put(owners[0], "k", "v", None, sloppy()).unwrap();
    assert_eq!((written.answered, written.fallbacks), (2, 1));
    assert_eq!(world.metric(fallbacks[0], "hints_waiting"), 0);
    assert_eq!(world.metric(fallbacks[0], "hints_refused_total"), 0);
}
