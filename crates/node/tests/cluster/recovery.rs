//! Restarted nodes, old disks, damaged records, and writes through members outside the ring.

use std::ops::ControlFlow;
use std::time::Duration;

use annulus_coordinator::{Failure, Level, Options, Outcome};
use annulus_ring::NodeId;
use annulus_storage::Engine;
use annulus_storage::engine::{Batch, Space};
use bytes::Bytes;

use crate::testbed::{SECOND, World, id, keys_beside, sloppy, strict};

pub(crate) fn from_one() -> Options {
    Options {
        r: Some(Level::One),
        w: Some(Level::One),
        ..sloppy()
    }
}

fn values(found: &annulus_coordinator::Found) -> Vec<&[u8]> {
    found.versions.iter().map(|version| &version.value[..]).collect()
}

pub(crate) fn copy(world: &World, node: NodeId) -> Vec<(Space, Bytes, Bytes)> {
    let mut records = Vec::new();
    for space in Space::ALL {
        let visit = &mut |key: &[u8], value: &[u8]| {
            records.push((space, Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            ControlFlow::Continue(())
        };
        world.engine(node).scan(space, &[], None, visit).unwrap();
    }
    records
}

/// Restores an old copy of a node's disk. The node must be down.
pub(crate) fn put_back(world: &World, node: NodeId, records: Vec<(Space, Bytes, Bytes)>) {
    let mut batch = Batch::new();
    for (space, key, _) in copy(world, node) {
        batch.delete(space, key);
    }
    for (space, key, value) in records {
        batch.put(space, key, value);
    }
    let mut engine = world.engine(node);
    engine.apply(batch).unwrap();
    engine.syncer().sync().unwrap();
}

fn isolate(world: &mut World, node: NodeId, others: &[NodeId]) {
    others.iter().for_each(|other| world.cut(node, *other));
}

/// Restarts a node on an old copy of its disk, without connections to the others.
pub(crate) fn start_alone(world: &mut World, node: NodeId, disk: Vec<(Space, Bytes, Bytes)>, others: &[NodeId]) {
    world.kill(node);
    put_back(world, node, disk);
    isolate(world, node, others);
    world.start(node);
}

#[test]
fn an_isolated_node_with_an_old_disk_does_not_count_in_strict_reads() {
    let mut world = World::formed(3);
    let (owners, _) = world.preference("k");
    let (node, others) = (owners[2], [owners[0], owners[1]]);
    world.put(node, "k", "old", None, sloppy()).unwrap();
    world.advance(2 * SECOND);
    let disk = copy(&world, node);
    let all = Options {
        w: Some(Level::All),
        ..sloppy()
    };
    world.put(node, "k", "new", None, all).unwrap();
    world.advance(2 * SECOND);
    start_alone(&mut world, node, disk, &others);
    world.advance(10 * SECOND);

    let refused = world.get(
        node,
        "k",
        Options {
            r: Some(Level::One),
            ..strict()
        },
    );
    assert!(
        matches!(
            refused,
            Err(Failure::QuorumUnreachable {
                outcome: Outcome::None,
                ..
            })
        ),
        "{refused:?}"
    );
    let sloppy = world.get(node, "k", from_one()).unwrap();
    assert_eq!(values(&sloppy), [b"old"], "a sloppy read returns the old value");
    assert_eq!(
        (sloppy.answered, sloppy.unconfirmed),
        (1, 1),
        "the reply reports an unconfirmed owner"
    );

    world.heal();
    world.advance(5 * SECOND);
    let found = world
        .get(
            node,
            "k",
            Options {
                r: Some(Level::One),
                ..strict()
            },
        )
        .unwrap();
    assert_eq!((values(&found), found.unconfirmed), (vec![&b"new"[..]], 0));
    assert_eq!(world.metric(node, "partitions_unconfirmed"), 0);
}

#[test]
fn a_cluster_that_was_restarted_accepts_writes_as_soon_as_it_is_ready() {
    let mut world = World::formed(3);
    let nodes = world.nodes();
    nodes.iter().for_each(|&node| world.kill(node));
    nodes.iter().for_each(|&node| world.start(node));
    while !nodes.iter().all(|&node| world.ready(node)) {
        world.advance(Duration::from_millis(1));
    }
    for (number, &node) in nodes.iter().cycle().take(30).enumerate() {
        world
            .put(node, &format!("k{number}"), "v", None, Options::default())
            .unwrap();
    }
}

#[test]
fn a_strict_read_fails_until_a_restarted_owner_has_caught_up_with_all_others() {
    let mut world = World::formed(3);
    let (owners, _) = world.preference("k");
    world.put(owners[0], "k", "v", None, sloppy()).unwrap();
    world.kill(owners[2]);
    world.kill(owners[1]);
    world.start(owners[1]);
    world.advance(10 * SECOND);
    // The owner that is down may be the only other one with a write that the restarted owner has acknowledged and lost.
    let refused = world.get(owners[0], "k", strict());
    assert!(matches!(refused, Err(Failure::QuorumUnreachable { .. })), "{refused:?}");
    let found = world.get(owners[0], "k", sloppy()).unwrap();
    assert_eq!(
        (values(&found), found.answered, found.unconfirmed),
        (vec![&b"v"[..]], 2, 1)
    );
    let nothing = world.get(owners[0], "none", sloppy()).unwrap();
    assert_eq!(
        (nothing.versions.len(), nothing.answered),
        (0, 2),
        "a missing key is reported as missing"
    );
    world.put(owners[1], "k", "w", Some(&found.token), sloppy()).unwrap();
    world.start(owners[2]);
    world.advance(5 * SECOND);
    assert_eq!(values(&world.get(owners[1], "k", strict()).unwrap()), [b"w"]);
}

#[test]
fn a_node_restored_from_an_old_disk_forwards_writes_again() {
    let mut world = World::formed(4);
    let (owners, fallbacks) = world.preference("k");
    let node = fallbacks[0];
    let disk = copy(&world, node);
    for _ in 0..3 {
        world.kill(node);
        world.start(node);
        world.advance(2 * SECOND);
    }
    start_alone(&mut world, node, disk, &owners);
    world.advance(3 * SECOND);
    for _ in 0..3 {
        let failed = world.put(node, "k", "never", None, strict());
        assert!(failed.is_err_and(|failure| failure.outcome() == Outcome::None));
    }
    world.heal();
    world.advance(5 * SECOND);
    world.put(node, "k", "v", None, Options::default()).unwrap();
}

/// Four founders, and `n5`, which has joined and owns no partition.
fn with_member_outside_the_ring() -> (World, NodeId) {
    let mut world = World::formed(4);
    let outside = id("n5");
    world.join("n5");
    world.advance(5 * SECOND);
    assert!(world.ready(outside));
    (world, outside)
}

#[test]
fn incarnations_of_a_member_outside_the_ring_are_closed() {
    let (mut world, outside) = with_member_outside_the_ring();
    world.put(outside, "k", "v", None, Options::default()).unwrap();
    for _ in 0..3 {
        world.kill(outside);
        world.start(outside);
        world.advance(2 * SECOND);
        world.put(outside, "k", "v", None, Options::default()).unwrap();
    }
    world.advance(20 * SECOND);
    assert_eq!(world.metric(outside, "incarnations_open"), 0);
}

#[test]
fn a_hint_survives_the_restart_of_a_member_outside_the_ring() {
    let (mut world, outside) = with_member_outside_the_ring();
    let (owners, fallbacks) = world.preference("k");
    let keeper = fallbacks[0];
    isolate(&mut world, outside, &owners);
    isolate(&mut world, keeper, &owners);
    world.put(outside, "k", "v", None, from_one()).unwrap();
    world.kill(keeper);
    world.kill(outside);
    world.heal();
    world.start(outside);
    world.advance(100 * SECOND);
    assert_eq!(world.metric(outside, "incarnations_open"), 1, "a member is still down");
    world.start(keeper);
    world.advance(10 * SECOND);
    let found = world.get(owners[0], "k", sloppy()).unwrap();
    assert_eq!(values(&found), [b"v"]);
}

/// Two of three owners have acknowledged `k`, and one of them loses it. It had sent a catch-up request to the other before the
/// damage. The answer to that request does not contain `k`, so it must not end the recovery.
#[test]
fn an_answer_to_a_request_from_before_the_damage_does_not_end_the_recovery() {
    let mut tried = 0;
    for tenths in 0..24 {
        let mut world = World::formed(3);
        let (owners, _) = world.preference("k");
        let (healthy, damaged, late) = (owners[0], owners[1], owners[2]);
        let beside: Vec<String> = keys_beside("k").take(2).collect();
        let all = Options {
            w: Some(Level::All),
            ..Options::default()
        };
        world.put(healthy, &beside[0], "v", None, all).unwrap();
        world.advance(3 * SECOND);
        world.watch.deaf = vec![(late, "Write"), (late, "CaughtUp")];
        world.put(healthy, "k", "v", None, Options::default()).unwrap();
        world.watch.deaf.push((damaged, "Write"));
        let from_one = Options {
            w: Some(Level::One),
            ..Options::default()
        };
        world.put(healthy, &beside[1], "v", None, from_one).unwrap();
        world.watch.deaf.pop();
        // In some of these runs, the damaged owner has already sent its catch-up request.
        world.advance(tenths * SECOND / 10);
        world.pause(healthy);
        world.advance(SECOND / 2);
        world.damage(damaged, "k");
        let alone = Options {
            r: Some(Level::One),
            timeout: Some(SECOND / 10),
            ..Options::default()
        };
        // The second read finds the damage.
        let _ = world.get(damaged, &beside[0], alone);
        let _ = world.get(damaged, "k", alone);
        if world.metric(damaged, "partitions_recovering") == 0 {
            continue;
        }
        tried += 1;
        world.resume(healthy);
        for _ in 0..200 {
            if world.metric(damaged, "partitions_recovering") == 0 {
                break;
            }
            world.advance(SECOND / 100);
        }
        world.kill(healthy);
        if let Ok(found) = world.get(damaged, "k", strict()) {
            assert_eq!(values(&found), [b"v"], "paused after {tenths} tenths of a second");
        }
    }
    assert!(tried > 0, "the damage was never detected");
}

#[test]
fn a_node_with_a_slow_clock_numbers_its_loss_after_the_earlier_ones() {
    let mut world = World::formed(3);
    let millisecond_of_loss = |world: &mut World, node| {
        world.replace(id(node), |_| {});
        world.advance(3 * SECOND);
        world.watch.last_loss >> 16
    };
    let first = millisecond_of_loss(&mut world, "n3");
    world.ahead.insert(id("n2"), -20_000);
    assert!(
        millisecond_of_loss(&mut world, "n2") > first,
        "followers would not check it"
    );
}
