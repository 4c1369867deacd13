//! A bucket's only new owner loses its disk in the last stage of the move. The other nodes must not delete the last copies.

use annulus_coordinator::{Level, Options};
use annulus_ring::NodeId;

use super::*;
use crate::lost_nodes::{lose, recover};
use crate::restored::{put_back_after, start_restored};
use crate::ring_changes::{await_state, begin, latest, read_all, write_all};
use crate::testbed::{MINUTE, strict, values};

const NODES: [&str; 3] = ["n1", "n2", "n3"];

fn with_copies(copies: u8) -> World {
    with_copies_on(NODES.len(), copies)
}

fn with_copies_on(nodes: usize, copies: u8) -> World {
    let mut world = World::formed(nodes);
    set_copies(&mut world, copies);
    world.advance(5 * SECOND);
    write_all(&mut world, id("n1"), "v");
    world.sync_time = Duration::from_millis(50);
    world
}

fn set_copies(world: &mut World, copies: u8) {
    declare(world, "b", regions(&[("default", copies)], None)).unwrap();
}

/// Returns when the voters have been asked to end the change, and have not stored their votes yet.
fn await_proposal_of_end(world: &mut World) {
    let is_proposed = |world: &World| {
        let proposed = world.watch.last_proposed.as_ref();
        let present = world.node(id("n1")).topology().unwrap();
        proposed.is_some_and(|next| next.epoch() > present.epoch() && next.change().is_none())
    };
    let start = world.now();
    while !is_proposed(world) {
        assert!(world.now() < start + MINUTE, "{:?}", latest(world));
        world.advance(Duration::from_millis(5));
    }
}

/// The others finish their work in the `last` stage, so the change waits only for this node.
fn lose_disk_at_the_end(world: &mut World, node: NodeId, last: Stage) {
    let is_last = |world: &World| {
        world
            .node(node)
            .topology()
            .unwrap()
            .change()
            .is_some_and(|change| change.stage == last)
    };
    let start = world.now();
    while !is_last(world) {
        assert!(world.now() < start + MINUTE, "{:?}", latest(world));
        world.advance(Duration::from_millis(5));
    }
    world.kill(node);
    world.wipe(node);
    world.advance(MINUTE);
}

fn moving_to_one_copy_without(node: &str) -> World {
    let mut world = with_copies(3);
    set_copies(&mut world, 1);
    lose_disk_at_the_end(&mut world, id(node), Stage::ReadingNew);
    world
}

#[test]
fn the_move_ends_only_when_the_owner_has_its_keys_again() {
    for node in NODES {
        let mut world = moving_to_one_copy_without(node);
        assert!(
            latest(&mut world)
                .waiting_for
                .iter()
                .any(|waiting| waiting.node == node)
        );
        world.start(id(node));
        world.advance(MINUTE);
        assert_eq!(stage(&world, node), None);
        read_all(&mut world, "v");
    }
}

#[test]
fn the_keys_of_an_owner_that_is_declared_lost_are_kept() {
    for node in NODES {
        for spec in [lose(&[node]), recover(&[node])] {
            let mut world = moving_to_one_copy_without(node);
            let plan = begin(&mut world, &spec).unwrap();
            let lost = plan.nodes.iter().find(|moves| moves.name == node);
            assert_eq!(lost.map(|moves| moves.copies_after), Some(0), "{plan:?}");
            await_state(&mut world, "settled");
            read_all(&mut world, "v");
        }
    }
}

#[test]
fn a_cancelled_move_waits_for_the_old_owner_in_the_same_way() {
    for node in NODES {
        let mut world = with_copies(1);
        set_copies(&mut world, 3);
        await_stage(&mut world, "n1", Some(Stage::ReadingNew));
        let change = latest(&mut world).id;
        world.send(id("n1"), Request::CancelRingChange(change));
        lose_disk_at_the_end(&mut world, id(node), Stage::WritingBoth);
        world.start(id(node));
        world.advance(MINUTE);
        assert_eq!(
            (latest(&mut world).state.as_str(), stage(&world, node)),
            ("cancelled", None)
        );
        read_all(&mut world, "v");
    }
}

/// n2 misses writes in the last stage. After n1 has lost its disk, only owners that leave have some of them.
#[test]
fn the_move_waits_for_the_owner_even_if_another_one_stays() {
    for is_declared_lost in [false, true] {
        let mut world = with_copies(3);
        set_copies(&mut world, 2);
        await_stage(&mut world, "n2", Some(Stage::ReadingNew));
        world.watch.deaf = vec![(id("n2"), "Write"), (id("n2"), "CaughtUp")];
        let options = Options {
            w: Some(Level::One),
            ..Options::default()
        };
        let keys = || (0..20).map(|key| format!("late{key}"));
        for key in keys() {
            world.put(id("n1"), &key, "v", None, options).unwrap();
        }
        world.advance(SECOND);
        world.kill(id("n1"));
        world.wipe(id("n1"));
        world.advance(20 * SECOND);

        world.advance(MINUTE);
        world.watch.deaf.clear();
        if is_declared_lost {
            begin(&mut world, &lose(&["n1"])).unwrap();
        } else {
            world.start(id("n1"));
        }
        world.advance(MINUTE);
        for key in keys() {
            assert_eq!(values(&world.get(id("n2"), &key, strict()).unwrap()), ["v"], "{key}");
        }

        assert_eq!(stage(&world, "n2"), None);
    }
}

#[test]
fn backups_from_that_moment_can_be_restored() {
    let (mut world, nodes) = (with_copies(3), NODES.map(id));
    set_copies(&mut world, 1);
    await_proposal_of_end(&mut world);
    world.watch.lose = vec!["Log"];
    put_back_after(&mut world, &nodes, |world| world.watch.lose.clear());
    start_restored(&mut world, &nodes);
    world.advance(2 * MINUTE);
    assert_eq!(stage(&world, "n1"), None);
    read_all(&mut world, "v");
}

#[test]
fn the_owner_can_be_declared_lost_with_a_short_timeout() {
    let mut world = with_copies(3);
    set_copies(&mut world, 1);
    lose_disk_at_the_end(&mut world, id("n3"), Stage::ReadingNew);
    world.settings(id("n1")).timeout = SECOND;
    world.kill(id("n1"));
    world.start(id("n1"));
    world.advance(20 * SECOND);
    world.send(id("n1"), Request::ChangeRing(lose(&["n3"])));
    await_state(&mut world, "settled");
    read_all(&mut world, "v");
}
