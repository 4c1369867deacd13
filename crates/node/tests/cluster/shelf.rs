//! A node that gets a partition back may use its old clock only if it knows that the cluster has lost nothing since.

use annulus_coordinator::Options;

use crate::ring_changes::{add, await_state, begin, join, remove};
use crate::testbed::{MINUTE, SECOND, World, address, id};

fn keys() -> impl Iterator<Item = String> {
    (0..40).map(|number| format!("k{number}"))
}

/// Fills the clocks, but leaves no objects. A partition that is read again then has an empty clock.
fn write_and_delete(world: &mut World, node: &str) {
    for key in keys() {
        world.put(id(node), &key, "v", None, Options::default()).unwrap();
        world.delete(id(node), &key, Options::default()).unwrap();
    }
}

/// Three nodes that delete leftovers slowly.
fn slow_world() -> World {
    World::with(3, |settings| settings.discard_pause = 60 * MINUTE)
}

fn restart(world: &mut World, node: &str) {
    world.kill(id(node));
    world.start(id(node));
}

fn clocks_return(while_adding: fn(&mut World), afterwards: fn(&mut World)) -> bool {
    clocks_return_in(slow_world(), while_adding, afterwards)
}

/// Adds a node and removes it again. Returns whether n1 then uses the clocks of the partitions that it had handed over.
fn clocks_return_in(mut world: World, while_adding: fn(&mut World), afterwards: fn(&mut World)) -> bool {
    let node = id("n1");
    write_and_delete(&mut world, "n1");
    let has_all_clocks = |world: &World| {
        let replica = world.node(node).replica();
        keys().all(|key| !replica.clock(address(&key).partition).is_empty())
    };
    join(&mut world, &["n4"]);

    world.watch.lose.push("CatchUp");
    begin(&mut world, &add(&["n4"])).unwrap();
    world.advance(SECOND);
    while_adding(&mut world);
    world.advance(5 * SECOND);
    world.watch.lose.clear();
    await_state(&mut world, "settled");
    world.advance(2 * SECOND);
    assert!(!has_all_clocks(&world));

    afterwards(&mut world);
    world.advance(10 * SECOND);
    world.watch.lose.push("CatchUp");
    let recoveries = world.metric(node, "recoveries_total");
    begin(&mut world, &remove(&["n4"])).unwrap();
    world.advance(SECOND);
    assert!(world.metric(node, "recoveries_total") > recoveries);
    has_all_clocks(&world)
}

fn lose_a_disk(world: &mut World) {
    world.replace(id("n3"), |_| {});
}

#[test]
fn clocks_return_if_nothing_was_lost() {
    assert!(clocks_return(|_| {}, |_| {}));
}

#[test]
fn no_clock_returns_after_a_later_loss() {
    assert!(!clocks_return(|_| {}, lose_a_disk));
}

#[test]
fn no_clock_returns_after_a_loss_during_the_change() {
    assert!(!clocks_return(lose_a_disk, |_| {}));
}

#[test]
fn no_clock_returns_after_a_restart_during_the_change() {
    assert!(!clocks_return(|world| restart(world, "n1"), |_| {}));
}

#[test]
fn no_clock_returns_after_a_peer_was_out_of_reach() {
    let interrupt = |world: &mut World| {
        world.cut(id("n1"), id("n3"));
        world.advance(SECOND);
        world.heal();
    };
    assert!(!clocks_return(interrupt, |_| {}));
    assert!(!clocks_return(|_| {}, interrupt));
}

#[test]
fn no_clock_returns_after_one_of_its_incarnations_was_closed() {
    let with_open_incarnation = || {
        let mut world = slow_world();
        write_and_delete(&mut world, "n3");
        world.watch.deaf.push((id("n1"), "Closing"));
        restart(&mut world, "n3");
        world.advance(10 * SECOND);
        world
    };
    let close = |world: &mut World| {
        world.watch.deaf.clear();
        world.advance(MINUTE);
    };
    assert!(clocks_return_in(
        with_open_incarnation(),
        |_| {},
        |world| world.advance(MINUTE)
    ));
    assert!(!clocks_return_in(with_open_incarnation(), |_| {}, close));
}
