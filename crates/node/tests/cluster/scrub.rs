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
fn scrubbed(world: &mut World, seconds: u32, has_clients: bool) -> u64 {
    let before = world.metric(id("n1"), "scrubbed_bytes_total");
    for _ in 0..20 * seconds {
        if has_clients {
            world.get(id("n1"), "k0", Options::default()).unwrap();
        }
        world.advance(SECOND / 20);
    }
    (world.metric(id("n1"), "scrubbed_bytes_total") - before) / MIB
}

#[test]
fn a_node_with_little_data_rests_between_passes() {
    let mut world = filled();
    assert_eq!(scrubbed(&mut world, 70, false), 8);
    assert_eq!(scrubbed(&mut world, 90, false), 0);
    assert_eq!(scrubbed(&mut world, 50, false), 8);
}

#[test]
fn clients_slow_a_pass_down_unless_an_operator_has_asked_for_it() {
    let mut world = filled();
    assert_eq!(scrubbed(&mut world, 90, true), 2);
    world.ask(id("n1"), Request::Repair).unwrap();
    assert_eq!(scrubbed(&mut world, 10, true), 8);
}
