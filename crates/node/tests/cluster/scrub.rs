//! How fast and how often a node checks its stored data.

use annulus_coordinator::{Options, Request};

use crate::testbed::{SECOND, World, id};

const MIB: u64 = 1 << 20;

/// One node with 8 MiB, which it can check in eight seconds.
fn filled() -> World {
    let mut world = World::with(1, |settings| settings.scrub_bytes_per_second = MIB);
    world.advance(5 * SECOND);
    let value = "v".repeat(16 << 10);
    for key in 0..512 {
        let key = format!("k{key}");
        world.put(id("n1"), &key, &value, None, Options::default()).unwrap();
    }
    world
}

/// The MiB that the node checks in so many seconds.
fn scrubbed(world: &mut World, seconds: u32) -> u64 {
    let before = world.metric(id("n1"), "scrubbed_bytes_total");
    world.advance(seconds * SECOND);
    (world.metric(id("n1"), "scrubbed_bytes_total") - before) / MIB
}

#[test]
fn a_node_with_little_data_checks_it_slowly() {
    let mut world = filled();
    world.advance(60 * SECOND);
    assert_eq!(scrubbed(&mut world, 330), 20);
}

#[test]
fn one_pass_is_fast_after_a_restart_and_if_an_operator_asks() {
    let mut world = filled();
    world.ask(id("n1"), Request::Repair).unwrap();
    assert_eq!(scrubbed(&mut world, 10), 8);
    assert_eq!(scrubbed(&mut world, 90), 2);
    world.kill(id("n1"));
    world.start(id("n1"));
    assert_eq!(scrubbed(&mut world, 10), 8);
}
