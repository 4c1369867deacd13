//! A forwarded write keeps its identity (dot, timestamp and expiry), even if several coordinators begin it.

use std::time::Duration;

use annulus_causality::{Actor, CausalContext, ConflictPolicy, Dot, Instant, Timestamp};
use annulus_coordinator::{BucketSpec, Failure, Level, Mode, Options, Request};
use annulus_protocol::{Message, PeerForward, RequestId, WriteIdentity};
use annulus_ring::{NodeId, Partitions, Placement};

use crate::testbed::DECISIONS;
use crate::testbed::{SECOND, World, bucket, id, keys_beside, put, values, within};

const MS: Duration = Duration::from_millis(1);

/// For a moment, the node that forwards the write and its coordinator use different values of `n` for the bucket.
#[test]
fn a_write_is_refused_if_its_dot_belongs_to_another_partition() {
    let mut world = World::formed(5);
    let (owners, others) = world.preference("k");
    let (first, origin) = (owners[0], others[0]);
    world.depose(origin);
    // The forwarding node does not receive the declaration yet.
    world.watch.deaf = vec![(origin, DECISIONS)];
    let spec = BucketSpec {
        n: Some(2),
        ..BucketSpec::default()
    };
    let declaring = world.send(first, crate::testbed::declaring(bucket(), spec));
    world.advance(SECOND);
    let refused = world.put(origin, "k", "first", None, Options::default());
    assert!(matches!(refused, Err(Failure::NotReady { .. })), "{refused:?}");
    world.watch.deaf.clear();
    world.advance(6 * SECOND);
    assert!(world.reply(declaring).is_some());
    assert!(
        world.ask(origin, Request::GetBucket(bucket())).is_ok(),
        "the origin knows the declaration now"
    );
    let written = world.put(origin, "k", "second", None, Options::default());
    assert!(written.is_ok(), "{written:?}");
    let found = world.get(first, "k", Options::default()).unwrap();
    assert_eq!(values(&found), ["second"], "the acknowledged write can be read");
}

/// The first attempt of a write to a bucket with one copy.
fn forward_of(origin: NodeId, number: u64, key: &str) -> Message {
    let Request::Key(request) = put("b", key, "x", None, Options::default()) else {
        unreachable!()
    };
    let actor = Actor {
        node: origin.0,
        incarnation: 1,
    };
    let identity = Some(Box::new(WriteIdentity {
        placement: Placement::anywhere(1),
        divisions: 0,
        dot: Dot::new(actor, number + 1),
        modified: Timestamp {
            millis: 1_800_000_000_000,
            logical: 0,
        },
        expires: None,
        unused: CausalContext::new(),
    }));
    Message::Forward(Box::new(PeerForward {
        id: RequestId {
            origin,
            incarnation: 1,
            number,
        },
        attempt: 1,
        start_by: Instant::FAR_FUTURE,
        deadline: Instant::from_nanos(60_000_000_000),
        identity,
        request,
        declared: 0,
        is_explained: false,
    }))
}

#[test]
fn a_duplicate_of_a_refused_forward_writes_nothing() {
    let mut world = World::with(3, |settings| {
        settings.max_tasks = 8;
        settings.replicas = 1;
    });
    let (owners, others) = world.preference("k");
    let (owner, origin) = (owners[0], others[0]);
    world.advance(3 * SECOND);
    world.sync_time = SECOND;
    for key in keys_beside("k").filter(|key| key != "k").take(8) {
        world.send(owner, put("b", &key, "v", None, Options::default()));
    }
    let mut forward = forward_of(origin, 0, "k");
    if let Message::Forward(forward) = &mut forward {
        // The owner accepts no writes of incarnations that are finished.
        let identity = forward.identity.as_mut().unwrap();
        identity.dot.actor.incarnation = u64::MAX >> 8;
    }
    world.inject(origin, owner, forward.clone());
    world.sync_time = Duration::ZERO;
    world.advance(3 * SECOND);
    world.inject(origin, owner, forward.clone());
    world.advance(SECOND);
    assert!(world.get(owner, "k", Options::default()).unwrap().versions.is_empty());

    if let Message::Forward(forward) = &mut forward {
        forward.attempt += 1;
    }
    world.inject(origin, owner, forward);
    world.advance(SECOND);
    assert_eq!(values(&world.get(owner, "k", Options::default()).unwrap()), ["x"]);
}

/// Many refused forwards must not push a running one out of `RecentForwards`.
#[test]
fn an_overloaded_node_remembers_running_forwards() {
    let mut world = World::with(3, |settings| {
        settings.max_tasks = 8;
        settings.replicas = 1;
    });
    let (owners, others) = world.preference("k");
    let (owner, origin, other) = (owners[0], others[0], others[1]);
    world.advance(3 * SECOND);
    world.sync_time = 4 * SECOND;
    let client = world.send(origin, put("b", "k", "v", None, Options::default()));
    // The owner's disk is slow. So its requests soon reach the limit, and all further ones are refused.
    for number in 0..66_000 {
        world.inject(other, owner, forward_of(other, number, "k2"));
    }
    world.advance(2 * SECOND);
    let reply = world.reply(client);
    world.sync_time = Duration::ZERO;
    world.advance(6 * SECOND);
    let found = world.get(owner, "k", Options::default()).unwrap();
    assert!(
        !(matches!(reply, Some(Err(Failure::Overloaded { .. }))) && values(&found) == ["v"]),
        "the client was told that nothing was written, but the value exists"
    );
}

fn last_write_wins(last_write_through_origin: bool) -> Vec<String> {
    let mut world = World::with(5, |settings| settings.partitions = Partitions::new(64).unwrap());
    let strict = Options {
        mode: Some(Mode::Strict),
        ..Options::default()
    };
    let spec = BucketSpec {
        conflicts: Some(ConflictPolicy::LastWriteWins),
        ..BucketSpec::default()
    };
    world.ask(id("n1"), crate::testbed::declaring(bucket(), spec)).unwrap();
    let (owners, others) = world.preference("k");
    let (one, two, three, origin) = (owners[0], owners[1], owners[2], others[0]);
    world.ahead.insert(origin, -500);
    for node in [one, two, origin, others[1]] {
        world.cut(node, three);
    }
    let single = Options {
        w: Some(Level::One),
        mode: Some(Mode::Strict),
        ..Options::default()
    };
    world.put(three, "k", "v0", None, single).unwrap();
    world.advance(100 * MS);
    world.put(one, "k", "v1", None, strict).unwrap();
    let found = world.get(origin, "k", Options::default()).unwrap();
    assert_eq!(values(&found), ["v1"]);
    let through = if last_write_through_origin { origin } else { one };
    world.put(through, "k", "w", Some(&found.token), strict).unwrap();
    world.heal();
    world.advance(20 * SECOND);
    values(
        &world
            .get(
                one,
                "k",
                Options {
                    r: Some(Level::All),
                    ..Options::default()
                },
            )
            .unwrap(),
    )
}

#[test]
fn lww_a_write_that_was_not_forwarded_is_later_than_what_it_replaces() {
    assert_eq!(last_write_wins(false), ["w"]);
}

/// v1 is later than v0, and the client that wrote w had read v1. So w must win.
#[test]
fn lww_a_forwarded_write_is_later_than_what_it_replaces() {
    assert_eq!(last_write_wins(true), ["w"]);
}

/// Otherwise three writes could replace each other in a circle.
#[test]
fn a_write_is_later_than_what_its_token_covers_although_its_coordinator_lacks_that() {
    let mut world = World::formed(5);
    let (owners, others) = world.preference("k");
    world.ahead.insert(others[0], -5000);
    world.advance(5 * SECOND);
    world.watch.deaf = vec![(owners[0], "Write"), (owners[0], "CaughtUp")];
    world.cut(owners[0], owners[1]);
    world.put(owners[1], "k", "seen", None, Options::default()).unwrap();
    let seen = world.get(owners[1], "k", Options::default()).unwrap();
    world
        .put(others[0], "k", "new", Some(&seen.token), Options::default())
        .unwrap();
    let new = world.get(owners[2], "k", Options::default()).unwrap();
    assert_eq!(values(&new), ["new"]);
    assert!(new.versions[0].modified > seen.versions[0].modified);
}

/// The coordinator is paused until the client's deadline has passed. Then it refuses the forward without having begun it.
#[test]
fn a_forward_that_was_never_begun_leaves_no_gap_in_the_clocks() {
    let mut world = World::formed(5);
    let (owners, others) = world.preference("k");
    let origin = others[0];
    let mut lengths = Vec::new();
    for round in 0..40 {
        let written = world
            .put(origin, "k", &round.to_string(), None, Options::default())
            .unwrap();
        lengths.push(written.token.len());
        owners.iter().for_each(|&owner| world.pause(owner));
        let late = world.send(origin, put("b", "k", "late", None, within(300 * MS)));
        world.advance(600 * MS);
        assert!(matches!(world.reply(late), Some(Err(Failure::TimedOut { .. }))));
        owners.iter().for_each(|&owner| world.resume(owner));
        world.advance(2 * SECOND);
    }
    // The second write is the first one that replaces another. That adds its coordinator to the token.
    assert!(lengths[39] < lengths[1] + 20, "{} to {}", lengths[1], lengths[39]);
}

/// The second owner stores the write, but finds no quorum. Only after that does the first one say that it has not begun it.
#[test]
fn a_late_refusal_does_not_free_the_dot_of_a_write_that_another_owner_has_stored() {
    let mut world = World::formed(5);
    let (owners, others) = world.preference("k");
    let origin = others[0];
    let strict = Options {
        mode: Some(Mode::Strict),
        ..Options::default()
    };
    world.pause(owners[0]);
    world.watch.deaf = vec![(owners[2], "Write")];
    let client = world.send(origin, put("b", "k", "v", None, strict));
    world.advance(400 * MS);
    world.cut(owners[1], owners[0]);
    world.cut(owners[1], owners[2]);
    world.advance(100 * MS);
    assert!(matches!(world.reply(client), Some(Err(_))));
    world.watch.deaf.clear();
    world.resume(owners[0]);
    world.advance(100 * MS);
    let beside = keys_beside("k").next().unwrap();
    world.put(origin, &beside, "w", None, Options::default()).unwrap();

    world.heal();
    world.advance(5 * SECOND);
    let all = Options {
        r: Some(Level::All),
        ..strict
    };
    assert_eq!(values(&world.get(origin, "k", all).unwrap()), ["v"]);
}

/// Two owners both begin the write while they use different values of `ttl` for the bucket.
#[test]
fn a_write_begun_twice_has_one_expiry() {
    let mut world = World::formed(5);
    let (owners, others) = world.preference("k");
    let (one, two, three, origin) = (owners[0], owners[1], owners[2], others[0]);
    world.depose(one);
    world.watch.deaf = vec![(one, DECISIONS), (two, "Write"), (three, "Write")];
    let spec = BucketSpec {
        ttl: Some(SECOND),
        ..BucketSpec::default()
    };
    let declaring = world.send(two, crate::testbed::declaring(bucket(), spec));
    let strict = Options {
        mode: Some(Mode::Strict),
        ..Options::default()
    };
    let client = world.send(origin, put("b", "k", "v", None, strict));
    world.advance(200 * MS);
    world.watch.deaf.truncate(1);
    world.advance(2 * SECOND);
    assert!(matches!(world.reply(client), Some(Ok(_))));
    world.watch.deaf.clear();
    world.advance(10 * SECOND);
    assert!(world.reply(declaring).is_some());
    let seen = |world: &mut World, node, r| {
        let options = Options {
            r: Some(r),
            ..Options::default()
        };
        values(&world.get(node, "k", options).unwrap())
    };
    seen(&mut world, one, Level::All);
    world.advance(5 * SECOND);
    assert_eq!(
        seen(&mut world, one, Level::One),
        seen(&mut world, two, Level::One),
        "owners agree"
    );
}
