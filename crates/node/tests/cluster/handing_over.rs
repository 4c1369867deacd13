//! A change does not end before the last writes of an owner that leaves are safe.

use annulus_ring::Stage;

use crate::ring_changes::{await_state, begin, latest, remove};
use crate::testbed::DECISIONS;
use crate::testbed::{SECOND, World, address, id, strict, values};

fn stage(world: &World, node: &str) -> Option<Stage> {
    Some(world.node(id(node)).topology()?.change()?.stage)
}

/// Removes n4 until the stage `ReadingNew`. Only n4 has the returned key, whose new owner is n1.
fn stranded_write(replicas: u8) -> (World, String) {
    let mut world = World::with(4, |settings| settings.replicas = replicas);
    world.advance(5 * SECOND);
    world.depose(id("n2"));
    begin(&mut world, &remove(&["n4"])).unwrap();
    while stage(&world, "n2") != Some(Stage::Copying) {
        if !world.deliver(None) {
            world.advance(SECOND / 1000);
        }
    }
    // This holds the others in the next stage, after they have done its work.
    world.watch.deaf = vec![(id("n2"), DECISIONS)];
    world.advance(10 * SECOND);
    assert_eq!(stage(&world, "n4"), Some(Stage::WritingBoth));
    let topology = world.node(id("n4")).topology().unwrap();
    let moves = |key: &String| {
        let mut address = address(key);
        address.relocate(topology.ring().layout());
        topology.gains(id("n1"), address.partition) && topology.preference_list(address.partition).owners[0] == id("n4")
    };
    let key = (0..1000).map(|number| format!("k{number}")).find(moves).unwrap();
    world.watch.lose = vec!["Write", "HintsWait", "Hint"];
    let behind = ["n1", "n2", "n3"].map(|node| (id(node), "CaughtUp"));
    world.watch.deaf.extend(behind);
    world.put(id("n4"), &key, "v", None, strict()).unwrap_err();
    world.watch.deaf = behind.to_vec();
    (world, key)
}

fn awaited(world: &mut World) -> Vec<String> {
    latest(world)
        .waiting_for
        .into_iter()
        .map(|waiting| waiting.node)
        .collect()
}

#[test]
fn the_only_new_owner_fetches_the_last_write_although_the_leaving_one_restarts() {
    let (mut world, key) = stranded_write(1);
    for _ in 0..2 {
        world.advance(15 * SECOND);
        assert_eq!(stage(&world, "n4"), Some(Stage::ReadingNew));
        assert!(!awaited(&mut world).contains(&"n4".to_owned()));
        world.kill(id("n4"));
        world.start(id("n4"));
    }
    world.watch.deaf.clear();
    await_state(&mut world, "settled");
    assert_eq!(values(&world.get(id("n1"), &key, strict()).unwrap()), ["v"]);
}

#[test]
fn owners_that_stay_get_the_last_write_without_holding_up_the_change() {
    let (mut world, key) = stranded_write(3);
    world.advance(15 * SECOND);
    assert_eq!(stage(&world, "n3"), Some(Stage::ReadingNew));
    assert!(!awaited(&mut world).contains(&"n3".to_owned()));
    world.watch.deaf.clear();
    await_state(&mut world, "settled");
    assert_eq!(values(&world.get(id("n3"), &key, strict()).unwrap()), ["v"]);
}
