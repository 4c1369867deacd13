//! A change is cancelled while its new owners copy. They must not delete the last copies, and nobody waits for a node without need.

use annulus_api as api;
use annulus_coordinator::{Answer, Failure, Request};

use crate::empty_owners::refill;
use crate::ring_changes::{KEYS, add, await_state, begin, change, join, latest, names, read_all, remove, write_all};
use crate::testbed::DECISIONS;
use crate::testbed::{MINUTE, SECOND, World, id, strict, values};

/// Each key has one copy. `n4` has copied all keys of `n1`, and the change waits for `n5`, which is down.
fn copied_from_n1() -> World {
    copied_in(World::with(3, |settings| settings.replicas = 1))
}

pub(crate) fn copied_in(mut world: World) -> World {
    write_all(&mut world, id("n1"), "v");
    copy_to_n4(&mut world);
    world
}

fn copy_to_n4(world: &mut World) {
    join(world, &["n4", "n5"]);
    let spec = api::RingChange {
        replace: [("n1".to_owned(), "n4".to_owned()), ("n3".to_owned(), "n5".to_owned())].into(),
        ..api::RingChange::default()
    };
    begin(world, &spec).unwrap();
    world.kill(id("n5"));
    world.advance(20 * SECOND);
    assert_eq!(latest(world).state, "copying");
}

/// The nodes that the cancellation still waits for when it is answered.
pub(crate) fn cancel(world: &mut World) -> Result<Vec<String>, Failure> {
    let change = latest(world).id;
    match world.ask(id("n2"), Request::CancelRingChange(change))? {
        Answer::RingChange(view) => Ok(view.waiting_for.into_iter().map(|waiting| waiting.node).collect()),
        other => panic!("{other:?}"),
    }
}

fn lose(name: &str) -> api::RingChange {
    api::RingChange {
        lost: names(&[name]),
        ..api::RingChange::default()
    }
}

#[test]
fn new_owners_that_are_down_do_not_delay_it() {
    let mut world = copied_from_n1();
    world.kill(id("n4"));
    assert_eq!(cancel(&mut world).unwrap(), names(&[]));
    change(&mut world, &remove(&["n3"]));
    read_all(&mut world, "v");
}

#[test]
fn an_old_owner_that_is_down_does_not_delay_it_while_others_have_its_data() {
    let mut world = World::formed(4);
    write_all(&mut world, id("n1"), "v");
    join(&mut world, &["n5"]);
    world.kill(id("n3"));
    world.advance(20 * SECOND);
    begin(&mut world, &add(&["n5"])).unwrap();
    world.advance(20 * SECOND);
    assert_eq!(cancel(&mut world).unwrap(), names(&[]));
    change(&mut world, &lose("n3"));
    read_all(&mut world, "v");
}

#[test]
fn the_last_copies_return_to_an_old_owner_that_has_lost_its_disk() {
    for is_new_owner_down in [false, true] {
        let mut world = copied_from_n1();
        world.kill(id("n1"));
        world.wipe(id("n1"));
        if is_new_owner_down {
            world.kill(id("n4"));
            world.start(id("n1"));
            world.advance(20 * SECOND);
        }
        let mut awaited = cancel(&mut world).unwrap();
        awaited.sort();
        assert_eq!(awaited, ["n1", "n4"]);
        world.advance(MINUTE);
        world.start(id(if is_new_owner_down { "n4" } else { "n1" }));
        world.advance(MINUTE);
        assert_eq!(world.node(id("n2")).topology().unwrap().change(), None);
        world.kill(id("n4"));
        read_all(&mut world, "v");
    }
}

#[test]
fn a_clock_from_before_the_damage_does_not_end_it() {
    let mut world = copied_from_n1();
    let mut keys = (0..KEYS).map(|number| format!("k{number}"));
    let key = keys.find(|key| world.preference(key).0 == [id("n1")]).unwrap();
    world.watch.deaf = ["Clocks", "ClockHashes", "CatchUp"].map(|kind| (id("n4"), kind)).into();
    world.damage(id("n1"), &key);
    let _ = world.get(id("n1"), &key, strict());
    assert!(cancel(&mut world).unwrap().contains(&"n4".to_owned()));
    world.watch.deaf.clear();
    world.advance(MINUTE);
    assert_eq!(world.node(id("n2")).topology().unwrap().change(), None);
    world.kill(id("n4"));
    read_all(&mut world, "v");
}

#[test]
fn an_old_owner_that_has_restarted_need_not_meet_the_new_ones_twice() {
    let mut world = copied_from_n1();
    world.kill(id("n1"));
    world.start(id("n1"));
    world.advance(20 * SECOND);
    world.kill(id("n4"));
    assert_eq!(cancel(&mut world).unwrap(), names(&[]));
}

#[test]
fn the_last_copies_go_to_the_other_nodes_if_the_old_owner_is_lost() {
    for is_cancelled_first in [false, true] {
        let mut world = copied_from_n1();
        if is_cancelled_first {
            world.start(id("n5"));
        }
        world.kill(id("n1"));
        world.watch.lose.push("CaughtUp");
        world.advance(20 * SECOND);
        if is_cancelled_first {
            assert!(cancel(&mut world).unwrap().contains(&"n1".to_owned()));
        }
        begin(&mut world, &lose("n1")).unwrap();
        if !is_cancelled_first {
            let refusal = cancel(&mut world).unwrap_err().to_string();
            assert!(refusal.contains("the only copies of writes for n1"), "{refusal}");
            world.start(id("n5"));
        }
        world.watch.lose.clear();
        await_state(&mut world, "settled");
        read_all(&mut world, "v");
    }
}

#[test]
fn a_replaced_node_that_has_returned_stays_if_its_successor_is_lost() {
    let mut world = World::formed(3);
    write_all(&mut world, id("n1"), "v");
    join(&mut world, &["n4"]);
    world.kill(id("n3"));
    world.advance(20 * SECOND);
    let spec = api::RingChange {
        replace: [("n3".to_owned(), "n4".to_owned())].into(),
        ..api::RingChange::default()
    };
    begin(&mut world, &spec).unwrap();
    world.kill(id("n4"));
    world.kill(id("n2"));
    world.start(id("n2"));
    world.start(id("n3"));
    world.advance(20 * SECOND);
    world.empty_given_up(id("n3"));
    assert!(cancel(&mut world).unwrap().contains(&"n4".to_owned()));
    begin(&mut world, &lose("n4")).unwrap();
    world.advance(MINUTE);
    let view = latest(&mut world);
    assert_eq!((view.state.as_str(), view.waiting_for.len()), ("cancelled", 0));
    assert!(world.preference("k0").0.contains(&id("n3")));
    read_all(&mut world, "v");
}

#[test]
fn a_lost_new_owner_ends_the_wait_for_an_old_one() {
    let mut world = copied_from_n1();
    world.kill(id("n3"));
    world.advance(20 * SECOND);
    assert!(cancel(&mut world).unwrap().contains(&"n5".to_owned()));
    begin(&mut world, &lose("n5")).unwrap();
    while !latest(&mut world).waiting_for.is_empty() {
        assert!(world.now() < 2 * MINUTE);
        world.advance(SECOND / 10);
    }
    assert_eq!(world.node(id("n1")).topology().unwrap().change(), None);
}

/// In buckets with fewer copies, members of the old ring are new owners too.
#[test]
fn members_that_have_restarted_do_not_wait_for_a_lost_new_owner() {
    let mut world = World::formed(3);
    write_all(&mut world, id("n1"), "v");
    join(&mut world, &["n4"]);
    begin(&mut world, &add(&["n4"])).unwrap();
    world.kill(id("n4"));
    for name in ["n1", "n2", "n3"] {
        world.kill(id(name));
        world.start(id(name));
        world.advance(10 * SECOND);
    }
    assert!(cancel(&mut world).unwrap().contains(&"n4".to_owned()));
    begin(&mut world, &lose("n4")).unwrap();
    world.advance(MINUTE);
    assert_eq!(world.node(id("n1")).topology().unwrap().change(), None);
    read_all(&mut world, "v");
}

#[test]
fn a_recovery_does_not_take_back_a_replaced_node_that_is_dead() {
    for lost in [&["n2", "n3", "n4"][..], &["n2", "n4"]] {
        let mut world = World::formed(3);
        write_all(&mut world, id("n1"), "v");
        join(&mut world, &["n4"]);
        world.kill(id("n3"));
        world.advance(20 * SECOND);
        let spec = api::RingChange {
            replace: [("n3".to_owned(), "n4".to_owned())].into(),
            ..api::RingChange::default()
        };
        begin(&mut world, &spec).unwrap();
        world.kill(id("n4"));
        world.kill(id("n2"));
        world.start(id("n2"));
        world.advance(20 * SECOND);
        assert!(!cancel(&mut world).unwrap().is_empty());
        world.kill(id("n2"));
        world.advance(20 * SECOND);
        let recover = api::RingChange {
            lost: names(lost),
            recover: true,
            ..api::RingChange::default()
        };
        change(&mut world, &recover);
        assert_eq!(world.preference("k0").0, [id("n1")]);
        read_all(&mut world, "v");
    }
}

/// `n4` has copied all keys of `n1`, and their incarnation is closed. Then `n1` and `n2` lose their disks, while `n4` is down. Returns the keys
/// of `n4`.
fn last_copies_of_closed_writes(replicas: u8) -> (World, Vec<String>) {
    let mut world = World::with(3, |settings| settings.replicas = replicas);
    write_all(&mut world, id("n1"), "v");
    let mut keys: Vec<String> = (0..KEYS).map(|number| format!("k{number}")).collect();
    keys.retain(|key| world.preference(key).0.contains(&id("n1")));
    world.kill(id("n1"));
    world.start(id("n1"));
    world.advance(20 * SECOND);
    assert_eq!(world.metric(id("n1"), "incarnations_open"), 0);
    copy_to_n4(&mut world);
    world.kill(id("n4"));
    for old in [id("n1"), id("n2")] {
        world.kill(old);
        world.wipe(old);
    }
    world.start(id("n1"));
    world.start(id("n2"));
    world.advance(20 * SECOND);
    (world, keys)
}

#[test]
fn old_owners_that_have_lost_their_disks_take_no_closed_write_for_deleted() {
    for (replicas, is_cancelled) in [(1, false), (1, true), (2, false), (2, true)] {
        let (mut world, keys) = last_copies_of_closed_writes(replicas);
        // So `n2` gets the keys only after the stage has ended.
        world.watch.deaf = vec![(id("n2"), "CaughtUp")];
        world.start(id("n4"));
        world.start(id("n5"));
        // Most voters have lost their disks, so all members must first begin a new generation.
        world.watch.lose = vec!["CaughtUp"];
        world.advance(3 * SECOND);
        refill(&mut world);
        if is_cancelled {
            cancel(&mut world).unwrap();
        }
        world.watch.lose.clear();
        world.advance(30 * SECOND);
        world.watch.deaf.clear();
        world.advance(2 * MINUTE);
        assert_eq!(world.node(id("n2")).topology().unwrap().change(), None);
        for key in keys {
            let found = world.get(id("n2"), &key, strict()).unwrap();
            assert_eq!(
                values(&found),
                ["v"],
                "{key} with n={replicas}, cancelled: {is_cancelled}"
            );
        }
    }
}

#[test]
fn the_last_copies_return_to_an_old_owner_that_has_lost_the_change_with_its_disk() {
    let mut world = World::with(3, |settings| settings.replicas = 1);
    write_all(&mut world, id("n1"), "v");
    world.watch.deaf = vec![(id("n3"), DECISIONS)];
    copy_to_n4(&mut world);
    ["n1", "n2", "n4"].into_iter().for_each(|node| world.kill(id(node)));
    world.wipe(id("n1"));
    world.kill(id("n3"));
    world.start(id("n3"));
    world.start(id("n1"));
    world.advance(20 * SECOND);
    assert!(world.ready(id("n1")) && world.node(id("n1")).topology().unwrap().change().is_none());
    world.watch.deaf.clear();
    world.start(id("n2"));
    world.start(id("n5"));
    world.advance(20 * SECOND);
    assert!(cancel(&mut world).unwrap().contains(&"n4".to_owned()));
    world.start(id("n4"));
    world.advance(MINUTE);
    world.kill(id("n4"));
    read_all(&mut world, "v");
}
