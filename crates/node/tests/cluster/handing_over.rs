//! A change does not end before the last writes of an owner that leaves are safe, even if the new owner is of the last release.

use annulus_coordinator::Request;
use annulus_ring::Stage;

use crate::explanations::overview;
use crate::ring_changes::{await_state, begin, latest, read_all, remove, write_all};
use crate::testbed::{SECOND, World, address, id, strict, values};

fn stage(world: &World, node: &str) -> Option<Stage> {
    Some(world.node(id(node)).topology()?.change()?.stage)
}

/// Removes n4 until the stage `ReadingNew`. Only n4 has the returned key, whose new owner n1 speaks `protocol`.
fn stranded_write(replicas: u8, protocol: u16) -> (World, String) {
    let mut world = World::with(4, |settings| {
        settings.replicas = replicas;
        if settings.name.as_str() == "n1" {
            settings.newest_protocol = protocol;
        }
    });
    world.advance(5 * SECOND);
    begin(&mut world, &remove(&["n4"])).unwrap();
    while stage(&world, "n2") != Some(Stage::Copying) {
        if !world.deliver(None) {
            world.advance(SECOND / 1000);
        }
    }
    // This holds the others in the next stage, after they have done its work.
    world.watch.deaf = vec![(id("n2"), "Topology"), (id("n2"), "Ballot")];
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
fn an_owner_that_leaves_waits_for_an_outdated_new_owner() {
    for (protocol, waits) in [(10, true), (11, false)] {
        let (mut world, key) = stranded_write(1, protocol);
        for _ in 0..2 {
            world.advance(15 * SECOND);
            assert_eq!(stage(&world, "n4"), Some(Stage::ReadingNew));
            assert_eq!(awaited(&mut world).contains(&"n4".to_owned()), waits);
            world.kill(id("n4"));
            world.start(id("n4"));
        }
        world.watch.deaf.clear();
        await_state(&mut world, "settled");
        assert_eq!(values(&world.get(id("n1"), &key, strict()).unwrap()), ["v"]);
    }
}

/// The owner that leaves could be outdated too.
#[test]
fn owners_that_stay_stand_in_for_an_outdated_new_owner() {
    for (protocol, waits) in [(10, true), (11, false)] {
        let (mut world, key) = stranded_write(3, protocol);
        world.advance(15 * SECOND);
        assert_eq!(stage(&world, "n3"), Some(Stage::ReadingNew));
        assert_eq!(awaited(&mut world).contains(&"n3".to_owned()), waits);
        world.watch.deaf.clear();
        await_state(&mut world, "settled");
        assert_eq!(values(&world.get(id("n3"), &key, strict()).unwrap()), ["v"]);
    }
}

/// n4 is being removed, and only n1 is upgraded.
fn removing_an_outdated_node(replicas: u8) -> World {
    let mut world = World::with(4, |settings| {
        settings.replicas = replicas;
        if settings.name.as_str() != "n1" {
            settings.newest_protocol = 10;
        }
    });
    write_all(&mut world, id("n1"), "v");
    begin(&mut world, &remove(&["n4"])).unwrap();
    world.advance(30 * SECOND);
    world
}

#[test]
fn a_partition_does_not_go_from_an_outdated_owner_to_only_outdated_ones() {
    let mut world = removing_an_outdated_node(1);
    assert_eq!(stage(&world, "n1"), Some(Stage::WritingBoth));
    let waiting = latest(&mut world).waiting_for;
    let why = &waiting.iter().find(|waiting| waiting.node == "n4").unwrap().why;
    assert!(why.contains("upgrade it"), "{why}");
    let attention = &overview(&mut world, "n1").attention;
    assert!(attention.iter().any(|item| item.kind == "ring-change-waits"));
    world.kill(id("n4"));
    world.settings(id("n4")).newest_protocol = 11;
    world.start(id("n4"));
    await_state(&mut world, "settled");
    read_all(&mut world, "v");
}

#[test]
fn a_change_that_waits_for_an_upgrade_can_be_cancelled() {
    let mut world = removing_an_outdated_node(1);
    let change = latest(&mut world).id;
    world.ask(id("n1"), Request::CancelRingChange(change)).unwrap();
    world.advance(30 * SECOND);
    assert_eq!(stage(&world, "n1"), None);
    read_all(&mut world, "v");
}

#[test]
fn one_upgraded_owner_of_each_partition_is_enough() {
    assert_eq!(latest(&mut removing_an_outdated_node(3)).state, "settled");
}
