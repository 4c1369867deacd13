//! Requests without options: reads see acknowledged writes, writes replace them, and a condition has at most one winner.

use annulus_causality::{Change, ConflictPolicy, Element, Field};
use annulus_coordinator::{BucketSpec, Condition, Failure, Level, Operation, Options, Outcome, Reply};
use annulus_ring::NodeId;

use crate::testbed::{SECOND, World, address, bucket, on_key, put, sloppy, values, write};

fn read(world: &mut World, node: NodeId) -> Vec<String> {
    values(&world.get(node, "k", Options::default()).unwrap())
}

fn with_original_directories(count: usize) -> World {
    World::with(count, |settings| settings.is_original = true)
}

#[test]
fn a_fallback_gets_a_hint_that_does_not_count() {
    let mut world = World::formed(5);
    let (owners, fallbacks) = world.preference("k");
    world.kill(owners[0]);
    let written = world.put(owners[1], "k", "v", None, Options::default()).unwrap();
    assert_eq!((written.answered, written.fallbacks), (2, 0));
    assert_eq!(world.metric(fallbacks[0], "hints_stored_total"), 1);

    world.kill(owners[1]);
    let refused = world.put(owners[2], "k", "w", None, Options::default()).unwrap_err();
    assert_eq!(refused.outcome(), Outcome::None);
    assert!(world.get(owners[2], "k", Options::default()).is_err());
    assert!(world.list(owners[2], "", 10).is_err());
    assert_eq!(world.put(owners[2], "k", "w", None, sloppy()).unwrap().fallbacks, 1);
}

#[test]
fn requests_succeed_with_one_node_dead_and_another_restarted() {
    let mut world = with_original_directories(3);
    let (owners, _) = world.preference("k");
    world.put(owners[0], "k", "old", None, Options::default()).unwrap();
    world.kill(owners[0]);
    for restarted in [owners[1], owners[2], owners[1]] {
        world.kill(restarted);
        world.start(restarted);
        world.advance(3 * SECOND);
        for node in [owners[1], owners[2]] {
            world.put(node, "k", "new", None, Options::default()).unwrap();
            assert_eq!(read(&mut world, node), ["new"]);
            assert_eq!(world.list(node, "", 10).unwrap().keys.len(), 1);
            world.delete(node, "k", Options::default()).unwrap();
        }
    }
}

#[test]
fn a_restart_does_not_end_the_doubt_about_a_directory() {
    let mut world = with_original_directories(3);
    let (owners, _) = world.preference("k");
    world.put(owners[0], "k", "v", None, Options::default()).unwrap();
    world.kill(owners[0]);
    for is_original in [false, true] {
        world.kill(owners[1]);
        world.settings(owners[1]).is_original = is_original;
        world.start(owners[1]);
        world.advance(3 * SECOND);
        assert!(world.get(owners[2], "k", Options::default()).is_err());
    }
    world.start(owners[0]);
    world.advance(3 * SECOND);
    assert_eq!(read(&mut world, owners[2]), ["v"]);
}

/// The first owner misses what `meanwhile` writes through the second, and then coordinates again.
fn with_coordinator_behind(world: &mut World, meanwhile: impl FnOnce(&mut World, NodeId)) -> Vec<NodeId> {
    let (owners, _) = world.preference("k");
    world.watch.lose.extend(["Clocks", "ClockHashes", "CatchUp"]);
    world.watch.deaf = vec![(owners[0], "Forward"), (owners[0], "Write")];
    meanwhile(world, owners[1]);
    world.watch.deaf.clear();
    owners
}

#[test]
fn a_write_replaces_what_its_coordinator_has_missed() {
    for is_forwarded in [false, true] {
        let mut world = World::formed(4);
        let (_, fallbacks) = world.preference("k");
        let owners = with_coordinator_behind(&mut world, |world, node| {
            world.put(node, "k", "first", None, Options::default()).unwrap();
        });
        let node = if is_forwarded { fallbacks[0] } else { owners[0] };
        world.put(node, "k", "second", None, Options::default()).unwrap();
        assert_eq!(world.metric(owners[0], "writes_contended_total"), 1);
        for owner in owners {
            assert_eq!(read(&mut world, owner), ["second"]);
        }
    }
}

#[test]
fn a_write_replaces_a_missed_value_that_an_unfinished_delete_hides() {
    let mut world = World::formed(3);
    let owners = with_coordinator_behind(&mut world, |world, node| {
        world.put(node, "k", "first", None, Options::default()).unwrap();
        let third = world.preference("k").0[2];
        assert_eq!(
            world
                .node(third)
                .replica()
                .read(&address("k"))
                .unwrap()
                .versions()
                .len(),
            1
        );
        world.watch.deaf.extend([(third, "Forward"), (third, "Write")]);
        assert_eq!(
            world.delete(node, "k", Options::default()).unwrap_err().outcome(),
            Outcome::Unknown
        );
    });
    world.watch.deaf = vec![(owners[2], "Write")];
    world.put(owners[0], "k", "second", None, Options::default()).unwrap();
    world.kill(owners[1]);
    assert_eq!(read(&mut world, owners[2]), ["second"]);
}

#[test]
fn an_empty_directory_acknowledges_no_write_that_its_original_would_hide() {
    let mut world = with_original_directories(3);
    let (owners, _) = world.preference("k");
    let token = world
        .put(owners[0], "k", "old", None, Options::default())
        .unwrap()
        .token;
    [owners[1], owners[2]].into_iter().for_each(|owner| world.kill(owner));
    world.wipe(owners[1]);
    world.start(owners[1]);
    world.advance(5 * SECOND);
    assert!(
        world
            .put(owners[0], "k", "new", Some(&token), Options::default())
            .is_err()
    );
}

#[test]
fn an_operation_replaces_what_its_coordinator_has_missed() {
    let admin = || Element::parse("admin".into()).unwrap();
    let set = |value: &'static str| Change::Set {
        field: Field::parse("role".into()).unwrap(),
        content_type: None,
        value: value.into(),
    };
    for (conflicts, first, second, expected) in [
        (
            ConflictPolicy::Set,
            Change::Add(admin()),
            Change::Remove(admin()),
            &[][..],
        ),
        (
            ConflictPolicy::Map,
            set("admin"),
            set("guest"),
            &[r#"{"role":"guest"}"#],
        ),
    ] {
        let mut world = World::formed(3);
        let (owners, _) = world.preference("k");
        let spec = BucketSpec {
            conflicts: Some(conflicts),
            ..BucketSpec::default()
        };
        world.ask(owners[0], crate::testbed::declaring(bucket(), spec)).unwrap();
        let change = |world: &mut World, node, change| {
            let operation = Operation::Change { change, token: None };
            world
                .ask(node, on_key("b", "k", operation, Options::default()))
                .unwrap();
        };
        world.ahead.insert(owners[0], -1500);
        world.watch.lose.extend(["Clocks", "ClockHashes", "CatchUp"]);
        world.cut(owners[0], owners[1]);
        world.advance(10 * SECOND);
        change(&mut world, owners[1], first);
        change(&mut world, owners[0], second);
        assert_eq!(read(&mut world, owners[2]), expected);
    }
}

#[test]
fn a_write_takes_one_round_while_all_is_well() {
    let mut world = World::formed(3);
    world.watch.sent.clear();
    for node in world.nodes() {
        world.put(node, "k", "v", None, Options::default()).unwrap();
    }
    assert_eq!((world.watch.sent["Write"], world.watch.sent.get("Read")), (6, None));
}

/// Two owners coordinate one write each. Both have read before either writes, because they read only themselves.
fn race(world: &mut World, first: Operation, second: Operation) -> [Reply; 2] {
    let (owners, _) = world.preference("k");
    world.watch.lose.extend(["Clocks", "ClockHashes", "CatchUp"]);
    world.watch.deaf = vec![(owners[0], "Forward"), (owners[0], "Write")];
    let options = Options {
        r: Some(Level::One),
        ..Options::default()
    };
    let first = world.ask(owners[1], on_key("b", "k", first, options));
    world.watch.deaf.clear();
    [first, world.ask(owners[0], on_key("b", "k", second, options))]
}

fn with_value() -> (World, u128) {
    let mut world = World::formed(3);
    let node = world.nodes()[0];
    world.ask(node, put("b", "k", "v", None, Options::default())).unwrap();
    let etag = world.get(node, "k", Options::default()).unwrap().etag;
    (world, etag)
}

#[test]
fn only_one_write_replaces_an_absence() {
    let create = |value| write(Some(value), None, Some(Condition::Absent));
    let [first, second] = race(&mut World::formed(3), create("eve"), create("bob"));
    assert!(first.is_ok());
    assert!(matches!(second, Err(Failure::Contended { .. })), "{second:?}");
}

#[test]
fn only_one_write_or_delete_replaces_a_value() {
    for (one, other) in [
        (Some("a"), Some("b")),
        (None, Some("b")),
        (Some("a"), None),
        (None, None),
        (Some("v"), Some("v")),
    ] {
        let (mut world, etag) = with_value();
        let replace = |value| write(value, None, Some(Condition::Match(vec![etag])));
        let [first, second] = race(&mut world, replace(one), replace(other));
        assert!(first.is_ok());
        assert_eq!(second.unwrap_err().outcome(), Outcome::Unknown, "{one:?} and {other:?}");
    }
}

#[test]
fn a_touch_brings_back_no_value_that_was_replaced_meanwhile() {
    for (other, left) in [(None, &[][..]), (Some("new"), &["new"])] {
        let (mut world, etag) = with_value();
        let touch = write(Some("v"), None, Some(Condition::Touched(etag)));
        let [first, second] = race(&mut world, write(other, None, None), touch);
        assert!(first.is_ok() && second.is_err());
        for node in world.nodes() {
            assert_eq!(read(&mut world, node), left);
        }
    }
}

#[test]
fn an_owner_withdraws_a_touch_of_a_deleted_value_without_its_coordinator() {
    let (mut world, etag) = with_value();
    let (owners, _) = world.preference("k");
    with_coordinator_behind(&mut world, |world, node| {
        world.delete(node, "k", Options::default()).unwrap();
    });
    world.watch.deaf = vec![(owners[0], "WriteDone"), (owners[0], "Write")];
    let alone = Options {
        r: Some(Level::One),
        ..Options::default()
    };
    let touch = write(Some("v"), None, Some(Condition::Touched(etag)));
    world.send(owners[0], on_key("b", "k", touch, alone));
    assert_eq!(
        world
            .node(owners[0])
            .replica()
            .read(&address("k"))
            .unwrap()
            .versions()
            .len(),
        1
    );
    world.kill(owners[0]);
    assert_eq!(read(&mut world, owners[1]), [""; 0]);
}

#[test]
fn touches_do_not_compete() {
    let (mut world, etag) = with_value();
    let touch = || write(Some("v"), None, Some(Condition::Touched(etag)));
    assert!(race(&mut world, touch(), touch()).iter().all(Result::is_ok));
    let node = world.nodes()[0];
    assert_eq!(read(&mut world, node), ["v"]);
}

#[test]
fn a_condition_needs_a_majority_unless_it_has_a_context() {
    let (mut world, etag) = with_value();
    let (owners, _) = world.preference("k");
    let token = world.get(owners[0], "k", Options::default()).unwrap().token;
    owners[1..].iter().for_each(|owner| world.kill(*owner));
    let options = Options {
        r: Some(Level::One),
        w: Some(Level::One),
        ..sloppy()
    };
    let mut replace = |token| {
        let operation = write(Some("w"), token, Some(Condition::Match(vec![etag])));
        world.ask(owners[0], on_key("b", "k", operation, options))
    };
    assert_eq!(replace(None).unwrap_err().outcome(), Outcome::None);
    assert!(replace(Some(&token)).is_ok());
}

#[test]
fn a_context_covers_later_touches_of_its_value() {
    for (is_behind, is_forwarded) in [(false, false), (true, false), (true, true)] {
        for (other, left) in [(None, &[][..]), (Some("new"), &["new"])] {
            let mut world = World::formed(4);
            let (owners, fallbacks) = world.preference("k");
            world.put(owners[0], "k", "v", None, Options::default()).unwrap();
            let found = world.get(owners[0], "k", Options::default()).unwrap();
            let touch_twice = |world: &mut World, node| {
                for _ in 0..2 {
                    let touch = write(Some("v"), None, Some(Condition::Touched(found.etag)));
                    world.ask(node, on_key("b", "k", touch, Options::default())).unwrap();
                }
            };
            if is_behind {
                with_coordinator_behind(&mut world, touch_twice);
            } else {
                touch_twice(&mut world, owners[1]);
            }
            let node = if is_forwarded { fallbacks[0] } else { owners[0] };
            let replace = on_key("b", "k", write(other, Some(&found.token), None), Options::default());
            world.ask(node, replace).unwrap();
            assert_eq!(read(&mut world, owners[1]), left);
        }
    }
}

#[test]
fn a_context_leaves_the_touch_of_another_value() {
    let mut world = World::formed(4);
    let (owners, _) = world.preference("k");
    let old = world.put(owners[0], "k", "v", None, Options::default()).unwrap();
    with_coordinator_behind(&mut world, |world, node| {
        world.put(node, "k", "v", None, Options::default()).unwrap();
        let etag = world.get(node, "k", Options::default()).unwrap().etag;
        let touch = write(Some("v"), None, Some(Condition::Touched(etag)));
        world.ask(node, on_key("b", "k", touch, Options::default())).unwrap();
    });
    let delete = on_key("b", "k", write(None, Some(&old.token), None), Options::default());
    world.ask(owners[0], delete).unwrap();
    assert_eq!(read(&mut world, owners[1]), ["v"]);
}
