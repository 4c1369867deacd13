//! Orders of events in which acknowledged writes were lost or counted twice.

use std::num::NonZeroI64;

use annulus_causality::{Change, ConflictPolicy};
use annulus_coordinator::{Answer, BucketSpec, Found, Level, Operation, Options, Request};
use annulus_ring::{Bucket, NodeId};

use crate::testbed::{SECOND, World, address, id, keys_beside, on_key, sloppy, strict};

fn values(found: &Found) -> Vec<String> {
    let text = |version: &annulus_causality::Version| {
        String::from_utf8_lossy(&version.value[..version.value.len().min(8)]).into_owned()
    };
    found.versions.iter().map(text).collect()
}

fn one() -> Options {
    Options {
        r: Some(Level::One),
        w: Some(Level::One),
        timeout: Some(SECOND / 10),
        ..Options::default()
    }
}

fn all() -> Options {
    Options {
        r: Some(Level::All),
        w: Some(Level::All),
        ..Options::default()
    }
}

fn increment(world: &mut World, node: NodeId, by: i64) {
    let change = Change::Increment(NonZeroI64::new(by).unwrap());
    let request = on_key("b", "k", Operation::Change { change, token: None }, sloppy());
    let reply = world.ask(node, request);
    assert!(matches!(reply, Ok(Answer::Written(_))), "{reply:?}");
}

/// The total includes that of a finished incarnation.
#[test]
fn a_damaged_total_that_survives_as_a_hint_counts_once() {
    let mut world = World::formed(5);
    let spec = BucketSpec {
        conflicts: Some(ConflictPolicy::Counter),
        ..BucketSpec::default()
    };
    world
        .ask(id("n1"), crate::testbed::declaring(Bucket::parse("b").unwrap(), spec))
        .unwrap();
    let (owners, fallbacks) = world.preference("k");
    let us = owners[0];
    increment(&mut world, us, 100);
    world.advance(2 * SECOND);
    world.kill(us);
    world.start(us);
    world.advance(30 * SECOND);
    assert_eq!(world.metric(us, "incarnations_open"), 0);
    // Only this owner and the fallbacks' hints get the next increment.
    for &other in &owners[1..] {
        world.cut(us, other);
        fallbacks.iter().for_each(|fallback| world.cut(*fallback, other));
    }
    increment(&mut world, us, 10);
    world.advance(SECOND);
    fallbacks.iter().for_each(|fallback| world.kill(*fallback));
    world.damage(us, "k");
    let beside = keys_beside("k").next().unwrap();
    let _ = world.get(us, &beside, one());
    let _ = world.get(us, "k", one());
    assert_eq!(world.metric(us, "partitions_recovering"), 1);
    world.heal();
    world.advance(10 * SECOND);
    assert_eq!(world.metric(us, "partitions_recovering"), 0);
    increment(&mut world, us, 1);
    fallbacks.iter().for_each(|fallback| world.start(*fallback));
    world.advance(30 * SECOND);
    for owner in owners {
        assert_eq!(values(&world.get(owner, "k", all()).unwrap()), ["111"]);
    }
}

/// The first owner is cut off in the middle of the stream.
#[test]
fn a_stream_that_two_owners_share_does_not_confirm_a_disk() {
    let mut world = World::with(3, |settings| settings.catch_up_bytes_per_second = 128 << 10);
    let mut keys: Vec<String> = keys_beside("k").take(14).collect();
    keys.sort_by_key(|key| address(key).position);
    let first = keys.remove(0);
    let (owners, _) = world.preference("k");
    let (ahead, behind, replaced) = (owners[0], owners[1], owners[2]);
    let large = "v".repeat(60 << 10);
    for key in &keys {
        world.put(ahead, key, &large, None, all()).unwrap();
    }
    world.advance(3 * SECOND);
    world.watch.deaf = vec![(behind, "Write"), (behind, "CaughtUp"), (behind, "Hint")];
    // Acknowledged by `ahead` and `replaced`.
    world.put(ahead, &first, "precious", None, Options::default()).unwrap();
    world.advance(SECOND);
    world.cut(replaced, ahead);
    world.replace(replaced, |_| {});
    let caught = |world: &World| world.metric(replaced, "catch_up_objects_taken_total");
    while caught(&world) == 0 {
        world.advance(SECOND / 100);
    }
    let before = caught(&world);
    assert!(before > 0 && before < keys.len() as u64);
    world.heal();
    world.cut(replaced, behind);
    while caught(&world) == before {
        world.advance(SECOND / 100);
    }
    world.heal();
    while world.metric(replaced, "partitions_recovering") > 0 {
        world.advance(SECOND / 100);
    }
    world.pause(ahead);
    if let Ok(found) = world.get(replaced, &first, strict()) {
        assert_eq!(values(&found), ["precious"]);
    }
}

#[test]
fn what_was_missing_before_the_damage_does_not_end_the_recovery() {
    // A read finds the damage, or the scrub does, in the round in which the want is due.
    for is_scrubbed in [false, true] {
        let mut world = World::with(3, |settings| settings.scrub_interval = SECOND / 2);
        let (owners, _) = world.preference("k");
        let (healthy, damaged, late) = (owners[0], owners[1], owners[2]);
        let beside: Vec<String> = keys_beside("k").take(2).collect();
        world.put(healthy, &beside[0], "v", None, all()).unwrap();
        world.advance(3 * SECOND);
        world.watch.deaf = vec![(damaged, "Write")];
        world.put(healthy, &beside[1], "v", None, Options::default()).unwrap();
        // The damaged owner notices that it lacks this write. A read repair brings it before it is requested.
        let sent = world.watch.sent.get("Clocks").copied();
        while world.watch.sent.get("Clocks").copied() == sent {
            world.advance(SECOND / 100);
        }
        world.watch.deaf.clear();
        world.get(healthy, &beside[1], all()).unwrap();
        // Acknowledged by `healthy` and `damaged`, which loses it.
        world.watch.deaf = vec![(late, "Write"), (late, "CaughtUp")];
        world.put(healthy, "k", "v", None, Options::default()).unwrap();
        let before = world.metric(damaged, "recoveries_total");
        world.damage(damaged, "k");
        if !is_scrubbed {
            let _ = world.get(damaged, &beside[0], one());
            let _ = world.get(damaged, "k", one());
        }
        while world.metric(damaged, "recoveries_total") == before {
            world.advance(SECOND / 100);
        }
        for _ in 0..400 {
            if world.metric(damaged, "partitions_recovering") == 0 {
                break;
            }
            world.advance(SECOND / 100);
        }
        world.kill(healthy);
        if let Ok(found) = world.get(damaged, "k", strict()) {
            assert_eq!(values(&found), ["v"], "by the scrub: {is_scrubbed}");
        }
    }
}

#[test]
fn a_sole_owner_serves_again_after_damage() {
    let mut world = World::with(2, |settings| settings.replicas = 1);
    let (owners, fallbacks) = world.preference("k");
    let beside = keys_beside("k").next().unwrap();
    for key in ["k", &beside] {
        world.put(owners[0], key, "v", None, strict()).unwrap();
    }
    world.advance(3 * SECOND);
    world.damage(owners[0], "k");
    let _ = world.get(owners[0], &beside, one());
    let _ = world.get(owners[0], "k", one());
    world.advance(600 * SECOND);
    let read = world.get(owners[0], &beside, strict());
    let written = world.put(owners[0], &beside, "w", None, strict());
    assert!(read.is_ok() && written.is_ok(), "{read:?}\n{written:?}");
    // The other node's finished incarnation can be closed, too.
    world.kill(fallbacks[0]);
    world.start(fallbacks[0]);
    world.put(fallbacks[0], &beside, "z", None, Options::default()).unwrap();
    world.kill(fallbacks[0]);
    world.start(fallbacks[0]);
    world.advance(600 * SECOND);
    assert_eq!(world.metric(fallbacks[0], "incarnations_open"), 0);
}

/// Otherwise an older, concurrent write would win against it.
#[test]
fn lww_a_write_in_a_session_is_later_than_what_it_replaces() {
    for in_session in [false, true] {
        let mut world = World::formed(5);
        let spec = BucketSpec {
            conflicts: Some(ConflictPolicy::LastWriteWins),
            ..BucketSpec::default()
        };
        world
            .ask(id("n1"), crate::testbed::declaring(Bucket::parse("b").unwrap(), spec))
            .unwrap();
        world.advance(2 * SECOND);
        let (owners, fallbacks) = world.preference("k");
        let (first, apart) = (owners[0], owners[2]);
        let others: Vec<NodeId> = owners[..2].iter().chain(&fallbacks).copied().collect();
        others.iter().for_each(|other| world.cut(apart, *other));
        world.ahead.insert(apart, 800);
        world.put(apart, "k", "oldest", None, one()).unwrap();
        world.ahead.insert(fallbacks[0], 1600);
        world.put(fallbacks[0], "k", "older", None, Options::default()).unwrap();
        let key = |request| match request {
            Request::Key(request) => request,
            _ => unreachable!(),
        };
        let get = key(on_key("b", "k", Operation::Get, Options::default()));
        let read = world.ask(
            first,
            Request::InSession {
                token: None,
                request: get,
            },
        );
        let Ok(Answer::InSession { token, .. }) = read else {
            panic!("{read:?}")
        };
        let put = crate::testbed::put("b", "k", "last", None, Options::default());
        let put = if in_session {
            Request::InSession {
                token: Some(token),
                request: key(put),
            }
        } else {
            put
        };
        world.ask(fallbacks[1], put).unwrap();
        world.heal();
        world.advance(10 * SECOND);
        assert_eq!(
            values(&world.get(first, "k", all()).unwrap()),
            ["last"],
            "in a session: {in_session}"
        );
    }
}
