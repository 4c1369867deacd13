//! No declaration hides keys that were acknowledged.

use annulus_coordinator::{KeyRequest, Options};

use super::*;
use crate::recovery::{copy, put_back};
use crate::ring_changes::{await_state, begin, join, names};
use crate::testbed::DECISIONS;

/// `declarer` begins to delete the bucket, and is gone after each number of milliseconds. In some runs it has stored the record, and in some of these no
/// other node has. It returns after `meanwhile` and a write in each group. Returns whether some of these writes were acknowledged in the run
/// in which only the declarer has the record.
fn interrupt_deletion(members: usize, declarer: &str, meanwhile: impl Fn(&mut World)) -> bool {
    let run = |millis: u64, is_heard: bool| {
        let (mut world, declarer, other) = (World::strong(members), id(declarer), id("n2"));
        join(&mut world, &["n9"]);
        world.sync_time = Duration::from_millis(4);
        if !is_heard {
            let others = world.nodes().into_iter();
            world.watch.deaf = others.map(|node| (node, DECISIONS)).collect();
        }
        world.send(declarer, Request::DropBucket(bucket()));
        world.advance(Duration::from_millis(millis));
        world.isolate(declarer);
        world.advance(SECOND / 10);
        world.kill(declarer);
        world.watch.deaf.clear();
        world.heal();
        world.advance(15 * SECOND);
        meanwhile(&mut world);
        world.advance(15 * SECOND);
        let written: Vec<String> = tags()
            .into_iter()
            .filter(|tag| world.write(other, put(tag, "1")).is_ok())
            .collect();
        world.start(declarer);
        world.advance(15 * SECOND);
        for tag in &written {
            assert_eq!(world.read(other, tag), Ok(Some("1".into())), "{millis} ms");
        }
        world.put(other, &key("b"), "2", None, Options::default()).unwrap();
        !written.is_empty()
    };
    for millis in [2, 5, 9] {
        run(millis, true);
    }
    run(20, false)
}

#[test]
fn interrupted_deletion_loses_no_write_through_restarts_and_lost_disks() {
    let restart = |world: &mut World| {
        world.kill(id("n2"));
        world.start(id("n2"));
        world.replace(id("n3"), |_| {});
    };
    assert!(interrupt_deletion(4, "n4", restart));
}

#[test]
fn deletion_by_a_spare_that_has_died_is_beaten() {
    assert!(interrupt_deletion(3, "n9", |_| {}));
}

#[test]
fn deletion_by_a_member_that_is_lost_is_beaten() {
    let declare_lost = |world: &mut World| {
        begin(
            world,
            &api::RingChange {
                lost: names(&["n4"]),
                ..api::RingChange::default()
            },
        )
        .unwrap();
        await_state(world, "settled");
    };
    assert!(interrupt_deletion(4, "n4", declare_lost));
}

#[test]
fn node_that_has_missed_the_declaration_cannot_undo_it() {
    let mut world = World::with(3, |settings| {
        settings.strong_groups = GROUPS;
        settings.region = settings.name.as_str().to_owned();
    });
    let (node, old, spare) = (id("n1"), id("n3"), id("n4"));
    join(&mut world, &["n4"]);
    world.kill(spare);
    world.advance(5 * SECOND);
    let backup = copy(&world, old);
    world.ask(node, crate::testbed::declaring(bucket(), spec())).unwrap();
    world.write_all(node, "1");
    world.kill(old);
    put_back(&world, old, backup);
    [old, spare].into_iter().for_each(|node| world.isolate(node));
    [old, spare].into_iter().for_each(|node| world.start(node));
    world.advance(15 * SECOND);
    let eventual = || crate::testbed::declaring(bucket(), BucketSpec::default());
    assert!(world.ask(spare, eventual()).is_err());
    assert!(world.ask(old, eventual()).is_err());
    world.heal();
    world.advance(10 * SECOND);
    world.kill(node);
    world.start(node);
    world.advance(5 * SECOND);
    world.nodes().into_iter().for_each(|node| world.assert_all(node, "1"));
}

/// The spare is connected, but has not heard of the declaration.
fn world_with_unaware_spare() -> (World, NodeId) {
    let (mut world, spare) = (World::with(3, |settings| settings.strong_groups = GROUPS), id("n4"));
    join(&mut world, &["n4"]);
    world.isolate(spare);
    world.advance(5 * SECOND);
    world
        .ask(id("n1"), crate::testbed::declaring(bucket(), spec()))
        .unwrap();
    world.watch.deaf = vec![(spare, DECISIONS)];
    world.heal();
    world.advance(4 * SECOND);
    (world, spare)
}

#[test]
fn node_that_has_missed_the_declaration_does_not_read_the_eventual_copies() {
    let (mut world, spare) = world_with_unaware_spare();
    world.write(id("n1"), put(&key("a"), "1")).unwrap();
    assert!(world.get(spare, &key("a"), Options::default()).is_err());
    assert!(world.list(spare, "", 10).is_err());
}

#[test]
fn node_that_learns_of_the_declaration_during_a_retry_keeps_its_idempotency_key() {
    let (mut world, spare) = world_with_unaware_spare();
    let Request::Key(write) = crate::testbed::put("b", &key("a"), "1", None, Options::default()) else {
        panic!()
    };
    let idempotency = Some(Box::new(Idempotency {
        key: 1,
        request: 1,
        lifetime: 60 * SECOND,
    }));
    let write = || {
        Request::Key(KeyRequest {
            idempotency: idempotency.clone(),
            ..write.clone()
        })
    };
    world.ask(id("n1"), write()).unwrap();
    world.write(id("n1"), put(&key("a"), "2")).unwrap();
    world.stop_telling(spare);
    world.ask(spare, write()).unwrap();
    assert_eq!(world.read(id("n1"), &key("a")), Ok(Some("2".into())));
}

#[test]
fn declaration_needs_most_members_also_while_regions_are_dark() {
    let mut world = World::with(3, |settings| {
        settings.strong_groups = GROUPS;
        settings.region = settings.name.as_str().to_owned();
    });
    let (node, declare) = (id("n1"), || crate::testbed::declaring(bucket(), spec()));
    world.ask(node, declare()).unwrap();
    world.kill(id("n2"));
    world.advance(15 * SECOND);
    world.ask(node, declare()).unwrap();
    world.kill(id("n3"));
    world.advance(15 * SECOND);
    world.ask(node, declare()).unwrap_err();
}

#[test]
fn restored_node_does_not_answer_for_a_bucket_that_it_takes_for_eventual() {
    let (mut world, old, spare) = (
        World::with(3, |settings| settings.strong_groups = GROUPS),
        id("n3"),
        id("n4"),
    );
    join(&mut world, &["n4"]);
    world.kill(spare);
    world.advance(5 * SECOND);
    let backup = copy(&world, old);
    world
        .ask(id("n1"), crate::testbed::declaring(bucket(), spec()))
        .unwrap();
    world.write_all(id("n1"), "1");
    ["n1", "n2", "n3"].into_iter().for_each(|node| world.kill(id(node)));
    put_back(&world, old, backup);
    world.settings(old).is_restored = true;
    [old, spare].into_iter().for_each(|node| world.start(node));
    world.advance(15 * SECOND);
    let one = Options {
        r: Some(annulus_coordinator::Level::One),
        ..Options::default()
    };
    world.get(spare, &key("a"), one).unwrap_err();
    world.list(spare, "", 10).unwrap_err();
}
