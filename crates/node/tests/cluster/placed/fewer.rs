//! Buckets lose copies while the owners that stay are behind, and no acknowledged write is lost.

use annulus_coordinator::Durability;
use annulus_ring::NodeId;

use super::*;
use crate::ring_changes::{begin, cancel, names, remove};
use crate::testbed::DECISIONS;
use crate::testbed::keys_beside;

const KEYS: usize = 40;
/// Without these messages, a node neither catches up nor gets hints.
pub(super) const CATCHING_UP: [&str; 3] = ["CaughtUp", "HintsWait", "Hint"];

/// These nodes miss all keys, and cannot fetch them until `world.watch.deaf` is cleared.
fn write_without(world: &mut World, behind: &[&str], near: &str) {
    world.advance(5 * SECOND);
    for node in behind {
        let kinds = CATCHING_UP.into_iter().chain(["Write", "Relay", "Relayed", "Forward"]);
        world.watch.deaf.extend(kinds.map(|kind| (id(node), kind)));
    }
    for number in 0..KEYS {
        store(world, near, &format!("k{number}"), "apple", Options::default()).unwrap();
    }
    world.watch.deaf.retain(|(_, kind)| CATCHING_UP.contains(kind));
}

fn assert_all_keys(world: &mut World, node: &str) {
    for number in 0..KEYS {
        let found = read(world, node, &format!("k{number}"), strict()).unwrap();
        assert_eq!(values(&found), ["apple"], "k{number}");
    }
}

/// The change waits until the nodes can catch up. `meanwhile` runs while it does.
fn change_to(world: &mut World, copies: &[(&str, u8)], meanwhile: impl FnOnce(&mut World)) {
    declare(world, "carts", regions(copies, None)).unwrap();
    world.advance(15 * SECOND);
    meanwhile(world);
    assert_eq!(stage(world, "n1"), Some(Stage::WritingBoth));
    world.watch.deaf.clear();
    await_stage(world, "n1", None);
    world.advance(5 * SECOND);
}

/// Lets the change end. Then `staying` must be the only owner of the key, and have it.
#[track_caller]
fn assert_kept(world: &mut World, staying: NodeId, key: &str) {
    world.watch.deaf.clear();
    await_stage(world, "n1", None);
    world.advance(15 * SECOND);
    assert_eq!(world.preference(key).0, [staying]);
    assert_eq!(values(&world.get(staying, key, strict()).unwrap()), ["v"]);
}

fn three_copies() -> World {
    let mut world = World::formed(3);
    declare(&mut world, "carts", regions(&[("default", 3)], None)).unwrap();
    write_without(&mut world, &["n3"], "n1");
    world
}

#[test]
fn the_only_owner_that_stays_gets_what_a_majority_has() {
    let mut world = three_copies();
    change_to(&mut world, &[("default", 1)], |world| {
        let listing = Request::List(ListRequest {
            bucket: Bucket::parse("carts").unwrap(),
            prefix: Default::default(),
            start: Default::default(),
            limit: 100,
            options: Options {
                r: Some(Level::All),
                ..strict()
            },
        });
        world.ask(id("n1"), listing).expect("owners that catch up still count");
    });
    assert_all_keys(&mut world, "n3");
}

#[test]
fn what_was_missing_before_the_change_does_not_end_it() {
    let (mut world, [first, staying]) = (World::formed(3), ["n1", "n3"].map(id));
    declare(&mut world, "b", regions(&[("default", 3)], None)).unwrap();
    world.advance(5 * SECOND);
    world.watch.deaf = CATCHING_UP.map(|kind| (staying, kind)).into();
    world.watch.deaf.extend([(staying, "Write"), (staying, "Forward")]);
    // The owner that stays notices that it lacks the first key, and then misses another one of the partition.
    let later = keys_beside("k").next().unwrap();
    for key in ["k", &later] {
        world.put(first, key, "v", None, strict()).unwrap();
        world.advance(3 * SECOND);
    }
    declare(&mut world, "b", regions(&[("default", 1)], None)).unwrap();
    world.advance(15 * SECOND);
    // A read repair brings the first one.
    world.watch.deaf.retain(|(_, kind)| CATCHING_UP.contains(kind));
    world.get(first, "k", level(Level::All)).unwrap();
    world.advance(30 * SECOND);
    assert_kept(&mut world, staying, &later);
}

#[test]
fn a_request_that_has_waited_does_not_show_what_its_sender_has() {
    let mut world = World::with(3, |settings| settings.catch_up_bytes_per_second = 24 << 10);
    let [first, staying] = ["n1", "n3"].map(id);
    declare(&mut world, "b", regions(&[("default", 3)], None)).unwrap();
    world.advance(5 * SECOND);
    // The others fetch these keys from the owner that stays. Their requests wait there for seconds.
    world.watch.lose = vec!["Write", "Forward", "HintsWait", "Hint", "Clocks"];
    for key in keys_beside("k").take(12) {
        world
            .put(staying, &key, &"v".repeat(60 << 10), None, level(Level::One))
            .unwrap();
    }
    world.watch.lose.pop();
    while world.metric(staying, "catch_up_objects_sent_total") == 0 {
        world.advance(SECOND / 10);
    }
    world.advance(SECOND / 2);
    world.watch.deaf = vec![(staying, "CaughtUp")];
    world.put(first, "k", "v", None, level(Level::One)).unwrap();
    declare(&mut world, "b", regions(&[("default", 1)], None)).unwrap();
    world.advance(90 * SECOND);
    assert_kept(&mut world, staying, "k");
}

/// Of three owners of the key `k`, only n3 will stay. n2 is the last that knows only the stage `Copying`. It coordinates the writes that it
/// gets, and n3 misses them.
fn with_straggler() -> World {
    let mut world = World::formed(3);
    let [first, late, staying] = ["n1", "n2", "n3"].map(id);
    declare(&mut world, "b", regions(&[("default", 3)], None)).unwrap();
    world.advance(5 * SECOND);
    world.depose(late);
    let one_copy = regions(&[("default", 1)], None);
    // Without gossip, the leader does not learn that all have stored the stage.
    world.watch.lose = vec!["Gossip"];
    world.send(first, crate::testbed::declaring(Bucket::parse("b").unwrap(), one_copy));
    world.advance(SECOND / 10);
    world.watch.lose.clear();
    world.watch.deaf = vec![(late, DECISIONS)];
    world.advance(5 * SECOND);
    let stages = ["n2", "n3"].map(|node| stage(&world, node));
    assert_eq!(stages, [Stage::Copying, Stage::WritingBoth].map(Some));
    world.watch.lose = vec!["Forward", "HintsWait", "Hint", "CaughtUp"];
    world.watch.deaf.push((staying, "Write"));
    world
}

/// The coordinator loses its own copy, so only n1 has the write.
#[test]
fn reads_move_only_after_a_write_of_the_stage_before() {
    for restarts in [false, true] {
        let mut world = with_straggler();
        let [leaving, late, staying] = ["n1", "n2", "n3"].map(id);
        let in_memory = Options {
            durability: Some(Durability::Memory),
            ..strict()
        };
        let sync_time = std::mem::replace(&mut world.sync_time, 5 * SECOND);
        world.put(late, "k", "v", None, in_memory).unwrap();
        world.kill(late);
        (world.sync_time, world.watch.deaf) = (sync_time, vec![(staying, "CaughtUp")]);
        world.start(late);
        world.advance(15 * SECOND);
        if restarts {
            world.kill(leaving);
            world.start(leaving);
        }
        world.watch.lose.clear();
        world.advance(45 * SECOND);
        world.watch.lose = vec!["Write"];
        assert_eq!(values(&world.get(staying, "k", strict()).unwrap()), ["v"]);
        world.watch.lose.clear();
        assert_kept(&mut world, staying, "k");
    }
}

#[test]
fn an_owner_that_has_stopped_waiting_for_a_node_refuses_its_writes_of_the_stage_before() {
    let mut world = with_straggler();
    let [leaving, late] = ["n1", "n2"].map(id);
    world.put(late, "k", "v", None, strict()).unwrap();
    world.cut(leaving, late);
    world.advance(5 * SECOND);
    world.heal();
    world.advance(10 * SECOND);
    assert_eq!(stage(&world, "n2"), Some(Stage::Copying));
    world.put(late, "k", "w", None, strict()).unwrap_err();
}

#[test]
fn an_owner_that_restarts_during_the_change_still_catches_up() {
    let mut world = three_copies();
    change_to(&mut world, &[("default", 1)], |world| {
        world.kill(id("n3"));
        world.start(id("n3"));
        world.advance(15 * SECOND);
    });
    assert_all_keys(&mut world, "n3");
}

/// If one node gets all writes, its hashes arrive after them, and are equal. Those of a distant owner are always outdated, and tell it nothing.
#[test]
fn an_owner_that_gets_no_equal_hash_asks_for_clocks() {
    let mut world = World::formed(3);
    declare(&mut world, "carts", regions(&[("default", 3)], None)).unwrap();
    write_without(&mut world, &[], "n1");
    world.watch.deaf = vec![(id("n1"), "ClockHashes")];
    declare(&mut world, "carts", regions(&[("default", 2)], None)).unwrap();
    await_stage(&mut world, "n1", Some(Stage::WritingBoth));
    await_stage(&mut world, "n1", None);
    assert_all_keys(&mut world, "n1");
}

#[test]
fn a_change_that_waits_can_be_cancelled() {
    let mut world = three_copies();
    declare(&mut world, "carts", regions(&[("default", 1)], None)).unwrap();
    world.advance(15 * SECOND);
    cancel(&mut world);
    world.watch.deaf.clear();
    await_stage(&mut world, "n1", None);
    assert_eq!(read(&mut world, "n1", "k0", strict()).unwrap().n, 3);
    assert_all_keys(&mut world, "n3");
}

#[test]
fn a_region_is_dropped_only_when_the_other_one_has_its_writes() {
    let mut world = with_carts();
    write_without(&mut world, &EU, "n2");
    change_to(&mut world, &[("eu", 3)], |_| {});
    assert_all_keys(&mut world, "n1");
}

#[test]
fn more_copies_elsewhere_do_not_make_up_for_fewer_in_a_region() {
    let mut world = two_regions();
    declare(&mut world, "carts", regions(&[("eu", 3), ("us", 1)], None)).unwrap();
    write_without(&mut world, &["n5"], "n1");
    change_to(&mut world, &[("eu", 1), ("us", 3)], |_| {});
    assert_all_keys(&mut world, "n5");
}

#[test]
fn a_lost_node_does_not_let_the_others_of_its_region_leave() {
    let mut world = two_regions();
    declare(&mut world, "carts", regions(&[("us", 3)], None)).unwrap();
    await_stage(&mut world, "n1", None);
    world.kill(id("n6"));
    world.advance(15 * SECOND);
    let spec = api::RingChange {
        lost: names(&["n6"]),
        ..remove(&["n2", "n4"])
    };
    let refused = begin(&mut world, &spec);
    assert!(matches!(refused, Err(Failure::Invalid { .. })), "{refused:?}");
}

#[test]
fn a_bucket_cannot_return_to_a_region_whose_nodes_are_leaving() {
    let mut world = two_regions();
    declare(&mut world, "carts", regions(&[("us", 3)], None)).unwrap();
    await_stage(&mut world, "n1", None);
    let dropped = Request::DropBucket(Bucket::parse("carts").unwrap());
    world.ask(id("n1"), dropped).unwrap();
    begin(&mut world, &remove(&US)).unwrap();
    let refused = declare(&mut world, "carts", regions(&[("us", 3)], None));
    assert!(matches!(refused, Err(Failure::Invalid { .. })), "{refused:?}");
}
