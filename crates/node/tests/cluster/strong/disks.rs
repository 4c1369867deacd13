//! Disks that are lost, old, damaged or full.

use std::ops::ControlFlow;

use annulus_coordinator::{ConsumerName, ConsumerSpec};
use annulus_ring::Regions;
use annulus_storage::Engine;
use annulus_storage::engine::{Batch, Space};
use annulus_storage::stopped::{JoinedKeys, StoppedNode};
use bytes::Bytes;

use super::*;
use crate::closing::clocks;
use crate::empty_owners::accept_loss;
use crate::recovery::{copy, put_back, start_alone};
use crate::ring_changes::{add, await_state, begin, change, names, remove};

#[test]
fn all_disks_can_be_emptied_one_after_the_other() {
    let mut world = World::strong(3);
    world.write_all(id("n1"), "1");
    world.sync_time = Duration::from_millis(4);
    for node in world.nodes() {
        world.replace(node, |_| {});
        let since = world.now();
        while !world.ready(node) {
            assert!(world.now() - since < 8 * SECOND, "{:?}", world.groups(node));
            world.advance(Duration::from_millis(1));
        }
    }
    world.assert_all(id("n1"), "1");
}

#[test]
fn a_disk_from_before_the_declaration_does_not_list_the_bucket_as_empty() {
    let mut world = World::with(3, |settings| settings.strong_groups = GROUPS);
    let (node, others) = (id("n3"), [id("n1"), id("n2")]);
    let sloppy = annulus_coordinator::BucketSpec {
        mode: Some(annulus_coordinator::Mode::Sloppy),
        ..Default::default()
    };
    world.ask(node, crate::testbed::declaring(bucket(), sloppy)).unwrap();
    let disk = copy(&world, node);
    world
        .ask(others[0], crate::testbed::declaring(bucket(), spec()))
        .unwrap();
    world.advance(4 * SECOND);
    world.write(others[0], put(&key("a"), "1")).unwrap();
    start_alone(&mut world, node, disk, &others);
    world.advance(3 * SECOND);
    let listed = world.list(node, "", 10);
    assert!(matches!(listed, Err(Failure::NotReady { .. })), "{listed:?}");

    world.heal();
    world.advance(10 * SECOND);
    assert_eq!(world.list(node, "", 10).unwrap().keys.len(), 1);
}

#[test]
fn emptied_voter_does_not_elect_a_leader_that_lacks_a_write() {
    let mut world = World::strong(3);
    let (leader, others) = world.roles();
    world.kill(others[0]);
    world.write(leader, put(&key("a"), "1")).unwrap();
    world.kill(leader);
    world.replace(others[1], |_| {});
    world.start(others[0]);
    world.advance(5 * SECOND);
    assert_eq!(outcome(world.read(others[0], &key("a"))), Outcome::None);
    assert_eq!(world.groups(others[0]).closed, 0);
    assert!(accept_loss(&mut world).is_err());
    world.start(leader);
    assert_eq!(world.read(others[0], &key("a")), Ok(Some("1".into())));
}

#[test]
fn restored_voter_does_not_either() {
    let mut world = World::strong(3);
    let (leader, others) = world.roles();
    let backup = copy(&world, others[1]);
    world.kill(others[0]);
    world.write(leader, put(&key("a"), "1")).unwrap();
    world.kill(leader);
    world.kill(others[1]);
    put_back(&world, others[1], backup);
    world.settings(others[1]).is_restored = true;
    others.iter().for_each(|node| world.start(*node));
    world.advance(10 * SECOND);
    assert!(world.read(others[0], &key("a")).is_err());
    world.start(leader);
    world.advance(10 * SECOND);
    assert_eq!(world.read(others[0], &key("a")), Ok(Some("1".into())));
}

#[test]
fn keys_stay_closed_until_the_loss_is_accepted() {
    let mut world = World::strong(3);
    let (leader, others) = world.roles();
    world.write_all(leader, "1");
    // The last copy has this write only in its log.
    let client = world.send(leader, request(vec![put(&key("a"), "2")]));
    let Ok(Answer::Transacted(last)) = world.reply(client).unwrap() else {
        panic!()
    };
    [leader, others[0]].into_iter().for_each(|node| world.kill(node));
    for node in [leader, others[0]] {
        world.wipe(node);
        world.start(node);
    }
    world.advance(15 * SECOND);
    assert_eq!(outcome(world.read(leader, &key("a"))), Outcome::None);
    assert_eq!(world.groups(leader).closed, u64::from(GROUPS));
    // One warning is about the groups, and one about the eventual buckets.
    assert_eq!(accept_loss(&mut world).unwrap().warnings.len(), 2);
    let events = world.node(leader).metadata().events();
    assert_eq!(events.filter(|(_, event)| event.kind == "loss-accepted").count(), 2);
    world.advance(10 * SECOND);
    world.assert_all(leader, "1");
    assert_eq!(world.read(leader, &key("a")), Ok(Some("2".into())));
    world.kill(others[1]);
    assert!(world.write(leader, put(&key("a"), "3")).ok() > last.revision);
    assert_eq!(world.read(leader, &key("a")), Ok(Some("3".into())));
}

#[test]
fn recovery_of_the_ring_alone_opens_nothing() {
    for accepts_at_once in [false, true] {
        let (mut world, node) = (World::strong(3), id("n1"));
        world.write_all(node, "1");
        ["n2", "n3"].into_iter().for_each(|name| world.kill(id(name)));
        world.advance(15 * SECOND);
        let recover = api::RingChange {
            lost: names(&["n2", "n3"]),
            recover: true,
            accept_loss: accepts_at_once,
            ..api::RingChange::default()
        };
        begin(&mut world, &recover).unwrap();
        await_state(&mut world, "settled");
        if !accepts_at_once {
            assert_eq!(outcome(world.read(node, &key("a"))), Outcome::None);
            accept_loss(&mut world).unwrap();
        }
        world.assert_all(node, "1");
    }
}

/// nats-io/nats-server #7549.
#[test]
fn damaged_log_on_a_minority_loses_nothing() {
    let mut world = World::strong(3);
    let (leader, others) = world.roles();
    world.kill(others[0]);
    world.write(leader, put(&key("a"), "1")).unwrap();
    [leader, others[1]].into_iter().for_each(|node| world.kill(node));
    let (mut engine, mut batch) = (world.engine(others[1]), Batch::new());
    let damage = &mut |key: &[u8], _: &[u8]| {
        batch.put(Space::Meta, Bytes::copy_from_slice(key), "damaged");
        ControlFlow::Continue(())
    };
    engine.scan(Space::Meta, b"~entry/", None, damage).unwrap();
    assert!(!batch.is_empty());
    engine.apply(batch).unwrap();
    others.iter().for_each(|node| world.start(*node));
    world.advance(5 * SECOND);
    assert_eq!(outcome(world.read(others[0], &key("a"))), Outcome::None);
    world.start(leader);
    assert_eq!(world.read(others[0], &key("a")), Ok(Some("1".into())));
}

#[test]
fn leader_with_a_damaged_value_hands_over() {
    let mut world = World::strong(3);
    let (leader, _) = world.roles();
    world.write(leader, put(&key("a"), "1")).unwrap();
    world.advance(SECOND);
    world.damage(leader, &key("a"));
    assert_eq!(world.read(leader, &key("a")), Ok(Some("1".into())));
    world.advance(10 * SECOND);
    assert_eq!(world.roles().0, leader);
    assert_eq!(world.read(leader, &key("a")), Ok(Some("1".into())));
}

#[test]
fn damage_to_the_only_copy_is_never_taken_for_a_delete() {
    let (mut world, node) = (World::strong_as(1, BucketSpec { n: Some(3), ..spec() }), id("n1"));
    world.write_all(node, "1");
    world.write(node, put(&key("a"), "1")).unwrap();
    world.advance(SECOND);
    world.damage(node, &key("a"));
    assert_eq!(outcome(world.read(node, &key("a"))), Outcome::None);
    assert_eq!(world.groups(node).closed, 1);
    accept_loss(&mut world).unwrap();
    assert_eq!(world.read(node, &key("a")), Ok(None));
    world.assert_all(node, "1");
}

#[test]
fn full_disks_take_deletes_and_a_majority_with_space_takes_values() {
    let mut world = World::strong(3);
    let (leader, others) = world.roles();
    world.free_space(leader, 0);
    world.advance(2 * SECOND);
    world.write_all(leader, "1");
    others.iter().for_each(|node| world.free_space(*node, 0));
    world.advance(2 * SECOND);
    assert!(matches!(
        world.write(leader, put(&key("a"), "1")),
        Err(Failure::StorageUnavailable { .. })
    ));
    world.write(leader, line(&tags()[0], Action::Delete)).unwrap();
}

#[test]
fn full_follower_is_not_sent_the_same_entries_again_and_again() {
    let mut world = World::strong(3);
    let (leader, others) = world.roles();
    world.free_space(others[0], 0);
    world.advance(2 * SECOND);
    world.write_all(leader, "1");
    world.advance(2 * SECOND);
    world.watch.sent.clear();
    world.advance(5 * SECOND);
    assert_eq!(world.watch.sent.get("Groups"), None);
    world.free_space(others[0], u64::MAX);
    world.advance(5 * SECOND);
    world.kill(others[1]);
    world.write_all(leader, "2");
}

/// The old disk is not announced, and reaches only the node that has missed its writes.
#[test]
fn copies_with_two_histories_close_and_keep_the_writes_of_both() {
    // If the leader is away first, both histories have the same term. A long one is dropped from the log before the other returns.
    for (is_leader_away, length) in [(false, 1), (false, 10_000), (true, 1), (true, 10_000)] {
        let mut world = World::strong(3);
        let (leader, others) = world.roles();
        let old = others[0];
        let (behind, first) = if is_leader_away {
            (leader, others[1])
        } else {
            (others[1], leader)
        };
        let keys: Vec<String> = (0..20).map(|number| format!("{}{number}", key("a"))).collect();
        let write = |world: &mut World, node, keys: &[String], value: &str| {
            keys.iter()
                .for_each(|key| _ = world.write(node, put(key, value)).unwrap());
        };
        let later: &'static str = "3".repeat(length).leak();
        write(&mut world, first, &keys, "1");
        world.advance(3 * SECOND);
        world.kill(behind);
        let backup = copy(&world, old);
        write(&mut world, first, &keys[..9], "2");
        [first, old].into_iter().for_each(|node| world.kill(node));
        put_back(&world, old, backup);
        [old, behind].into_iter().for_each(|node| world.start(node));
        world.advance(10 * SECOND);
        write(&mut world, behind, &keys[6..15], later);
        world.advance(5 * SECOND);
        world.start(first);
        world.advance(15 * SECOND);
        assert_eq!(world.groups(behind).closed, 1);
        assert_eq!(outcome(world.read(behind, &keys[0])), Outcome::None);

        accept_loss(&mut world).unwrap();
        world.advance(15 * SECOND);
        let expected = [["2"; 6].as_slice(), &[later; 9], &["1"; 5]].concat();
        for (away, asked) in [(first, old), (old, behind), (behind, first)] {
            world.kill(away);
            world.advance(5 * SECOND);
            let values: Vec<_> = keys
                .iter()
                .map(|key| world.read(asked, key).unwrap().unwrap())
                .collect();
            assert!(values == expected, "{is_leader_away} {length}");
            world.start(away);
            world.advance(10 * SECOND);
        }
        let mut exported = JoinedKeys::new(vec![StoppedNode::open(Box::new(world.engine(first))).unwrap()]);
        for _ in &keys {
            assert_eq!(exported.next_key().unwrap().unwrap().object.versions().len(), 1);
        }
    }
}

#[test]
fn clocks_do_not_grow_with_the_number_of_leaders() {
    let mut world = World::strong(3);
    let (leader, others) = world.roles();
    let write = |world: &mut World| _ = world.write(others[0], put(&key("a"), "1")).unwrap();
    let spans = |world: &World, node| clocks(world, node)[0].spans().count();
    for _ in 0..5 {
        write(&mut world);
        world.kill(leader);
        write(&mut world);
        world.start(leader);
        world.advance(5 * SECOND);
    }
    write(&mut world);
    world.replace(others[1], |_| {});
    world.advance(10 * SECOND);
    for node in world.nodes() {
        assert_eq!(spans(&world, node), 2, "the earlier reigns, and the present one");
    }

    // A node that is away may have writes of another history.
    world.kill(leader);
    write(&mut world);
    world.advance(10 * SECOND);
    assert_eq!(spans(&world, others[0]), 3);
}

/// The link's cluster may have the last copy of a lost write, and would take it for deleted.
#[test]
fn reigns_stay_open_until_each_link_has_checked_a_loss() {
    let mut world = World::strong(3);
    let (leader, others) = world.roles();
    let link = ConsumerSpec {
        bucket: bucket(),
        prefix: None,
        part: None,
        token: None,
    };
    world
        .ask(
            leader,
            Request::PutConsumer(ConsumerName::parse("link-dr").unwrap(), link),
        )
        .unwrap();
    world.write(leader, put(&key("a"), "1")).unwrap();
    world.replace(leader, |_| {});
    world.advance(10 * SECOND);
    world.write(leader, put(&key("a"), "2")).unwrap();
    world.advance(10 * SECOND);
    assert!(clocks(&world, others[0])[0].spans().all(|span| !span.is_closed()));
}

/// They may be the last copies, so only the operator decides.
#[test]
fn writes_of_former_groups_do_not_reach_the_new_ones() {
    let mut world = World::with(5, |settings| {
        settings.strong_groups = GROUPS;
        settings.region = if settings.name.as_str() == "n4" { "us" } else { "eu" }.to_owned();
    });
    let node = id("n1");
    let declare = |world: &mut World| {
        let regions = Some(Regions::new([("us", 1)], None).unwrap());
        world
            .ask(
                node,
                crate::testbed::declaring(bucket(), BucketSpec { regions, ..spec() }),
            )
            .unwrap();
        world.advance(5 * SECOND);
    };
    declare(&mut world);
    world.write(node, line(&key("a"), Action::Delete)).unwrap();
    world.ask(node, Request::DropBucket(bucket())).unwrap();
    world.kill(id("n4"));
    world.advance(15 * SECOND);
    change(
        &mut world,
        &api::RingChange {
            lost: names(&["n4"]),
            ..api::RingChange::default()
        },
    );
    change(&mut world, &remove(&["n3"]));
    world.start(id("n4"));
    world.advance(5 * SECOND);
    world.empty_given_up(id("n4"));
    change(&mut world, &add(&["n4"]));
    declare(&mut world);
    world.write_all(node, "1");
}
