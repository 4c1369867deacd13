//! How fast and how often a node checks its stored data.

use annulus_coordinator::{Options, Request};

use crate::testbed::{SECOND, World, id};

const MIB: u64 = 1 << 20;

/// One node with 8 MiB on its disk, which it can check in eight seconds.
fn filled() -> World {
    let mut world = World::on_slow_disks(1, |settings| settings.scrub_bytes_per_second = MIB);
    world.advance(5 * SECOND);
    let value = "v".repeat(16 << 10);
    for key in 0..512 {
        let key = format!("k{key}");
        world.put(id("n1"), &key, &value, None, Options::default()).unwrap();
    }
    world
}

/// The MiB that the node checks in so many seconds, if none of them is in memory. Passes begin a minute apart.
fn scrubbed(world: &mut World, seconds: u32) -> u64 {
    let before = world.metric(id("n1"), "scrubbed_bytes_total");
    world.evict(id("n1"));
    world.advance(seconds * SECOND);
    (world.metric(id("n1"), "scrubbed_bytes_total") - before) / MIB
}

#[test]
fn little_data_on_a_disk_is_checked_slowly() {
    let mut world = filled();
    assert_eq!(scrubbed(&mut world, 160), 6);
}

#[test]
fn one_pass_is_fast_after_a_restart_and_if_an_operator_asks() {
    let mut world = filled();
    world.send(id("n1"), Request::Repair);
    assert_eq!(scrubbed(&mut world, 10), 8);
    assert_eq!(scrubbed(&mut world, 90), 2);
    world.kill(id("n1"));
    world.start(id("n1"));
    assert_eq!(scrubbed(&mut world, 10), 8);
}

#[test]
fn data_in_memory_is_checked_every_minute() {
    let mut world = filled();
    let before = world.metric(id("n1"), "scrubs_total");
    world.advance(190 * SECOND);
    assert_eq!(world.metric(id("n1"), "scrubs_total"), before + 3);
}
