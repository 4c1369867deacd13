//! A node that gets a partition back may use its old clock only if it knows that the cluster has lost nothing since.

use annulus_coordinator::Options;

use crate::ring_changes::{add, await_state, begin, join, remove};
use crate::testbed::{MINUTE, SECOND, World, address, id};

/// Adds a node and removes it again. Returns whether n1 then uses the clocks of the partitions that it had handed over.
fn clocks_return(while_adding: fn(&mut World), afterwards: fn(&mut World)) -> bool {
    let mut world = World::with(3, |settings| settings.discard_pause = 60 * MINUTE);
    let (node, keys) = (id("n1"), Vec::from_iter((0..40).map(|number| format!("k{number}"))));
    // Without objects, a partition that is read again has an empty clock.
    for key in &keys {
        world.put(node, key, "v", None, Options::default()).unwrap();
        world.delete(node, key, Options::default()).unwrap();
    }
    let has_all_clocks = |world: &World| {
        let replica = world.node(node).replica();
        keys.iter().all(|key| !replica.clock(address(key).partition).is_empty())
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
    let restart = |world: &mut World| {
        world.kill(id("n1"));
        world.start(id("n1"));
    };
    assert!(!clocks_return(restart, |_| {}));
}
