//! How fast and how often a node checks its stored data.

use annulus_coordinator::{Operation, Options, Request};

use crate::testbed::{SECOND, World, id, on_key};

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

/// The KiB per second that the node checks in its next pass, while a client sends requests.
fn rate_under_load(world: &mut World) -> u64 {
    let mut scrubbed_after = |seconds: u32| {
        for _ in 0..seconds * 20 {
            world.send(id("n1"), on_key("b", "k0", Operation::Get, Options::default()));
            world.advance(SECOND / 20);
        }
        world.metric(id("n1"), "scrubbed_bytes_total")
    };
    let before = scrubbed_after(60);
    (scrubbed_after(30) - before) / 30 / 1024
}

#[test]
fn clients_slow_the_scrub_down() {
    let rate = rate_under_load(&mut filled());
    assert!((55..=65).contains(&rate), "{rate}");
}

#[test]
fn with_clients_and_a_slow_disk_the_scrub_takes_one_step_per_second() {
    let mut world = filled();
    world.evict(id("n1"));
    let rate = rate_under_load(&mut world);
    assert!((14..=17).contains(&rate), "{rate}");
}
