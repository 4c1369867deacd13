//! Requests while nodes crash, are paused or lose their connections.

use std::time::Duration;

use annulus_causality::Instant;
use annulus_coordinator::{Condition, Failure, Level, Mode, Operation, Options, Outcome, Request};
use annulus_protocol::{Message, PeerForward, RequestId};

use crate::testbed::{SECOND, World, on_key, put, sloppy, strict, values, within, write};

fn r(count: u8) -> Options {
    Options {
        r: Some(Level::Count(count)),
        ..Options::default()
    }
}

#[test]
fn an_owner_that_was_away_catches_up_from_the_log_of_another() {
    let mut world = World::formed(3);
    let (owners, _) = world.preference("k");
    world.put(owners[0], "deleted", "v", None, Options::default()).unwrap();
    world.kill(owners[2]);
    world.put(owners[0], "k", "v", None, Options::default()).unwrap();
    world.delete(owners[0], "deleted", Options::default()).unwrap();
    world.start(owners[2]);
    world.advance(5 * SECOND);
    assert_eq!(
        world.metric(owners[0], "hints_waiting") + world.metric(owners[1], "hints_waiting"),
        0
    );
    assert_eq!(
        world.metric(owners[2], "catch_up_objects_taken_total"),
        2,
        "each object is sent once"
    );
    assert_eq!(
        world.metric(owners[0], "log_entries"),
        0,
        "the log drops writes that all owners have"
    );
    assert_eq!(values(&world.get(owners[2], "k", r(1)).unwrap()), ["v"]);
    assert!(world.get(owners[2], "deleted", r(1)).unwrap().versions.is_empty());
}

#[test]
fn catching_up_respects_the_rate_limit() {
    let mut world = World::with(3, |settings| settings.catch_up_bytes_per_second = 1 << 20);
    let (owners, _) = world.preference("k");
    world.kill(owners[2]);
    for number in 0..64 {
        let value = number.to_string().repeat(64 << 10);
        let options = Options::default();
        world
            .put(owners[0], &format!("k{number}"), &value, None, options)
            .unwrap();
    }
    world.start(owners[2]);
    let taken = |world: &World| world.metric(owners[2], "catch_up_objects_taken_total");
    world.advance(2 * SECOND);
    assert!((1..=48).contains(&taken(&world)), "{}", taken(&world));
    world.advance(10 * SECOND);
    assert_eq!(taken(&world), 64);
}

#[test]
fn the_log_survives_a_crash() {
    let mut world = World::formed(3);
    let (owners, _) = world.preference("k");
    world.kill(owners[2]);
    world.put(owners[0], "k", "v", None, Options::default()).unwrap();
    world.kill(owners[0]);
    world.start(owners[0]);
    world.start(owners[2]);
    world.advance(5 * SECOND);
    assert_eq!(values(&world.get(owners[2], "k", r(1)).unwrap()), ["v"]);
}

/// So a load balancer removes a node without a network, but never the last node that may still answer.
#[test]
fn a_node_that_loses_at_least_two_others_is_not_ready() {
    for (count, ready) in [(2, true), (3, false)] {
        let mut world = World::formed(count);
        let nodes = world.nodes();
        for other in &nodes[1..] {
            world.kill(*other);
        }
        world.advance(3 * SECOND);
        assert!(world.ready(nodes[0]));
        world.advance(10 * SECOND);
        assert_eq!(world.ready(nodes[0]), ready, "{count} nodes");
    }
}

#[test]
fn fallbacks_keep_hints_and_deliver_them_to_returning_owners() {
    let mut world = World::formed(5);
    let (owners, fallbacks) = world.preference("k");
    world.kill(owners[1]);
    world.kill(owners[2]);
    let written = world.put(owners[0], "k", "v", None, sloppy()).unwrap();
    assert_eq!((written.answered, written.fallbacks), (2, 1));
    // Only one owner is left. The hints of fallbacks complete the answer, but do not count.
    let found = world.get(fallbacks[0], "k", sloppy()).unwrap();
    assert_eq!((values(&found), found.answered), (vec!["v".to_owned()], 1));
    assert!(
        matches!(world.get(fallbacks[0], "nothing-here", sloppy()), Ok(found) if found.versions.is_empty())
            || world
                .preference("nothing-here")
                .0
                .iter()
                .filter(|owner| owners[1..].contains(owner))
                .count()
                == 2
    );
    let strict = Options {
        mode: Some(Mode::Strict),
        ..sloppy()
    };
    let refused = world.put(owners[0], "k", "w", None, strict);
    assert!(matches!(
        refused,
        Err(Failure::QuorumUnreachable {
            outcome: Outcome::None,
            ..
        })
    ));
    world.start(owners[1]);
    world.start(owners[2]);
    world.advance(5 * SECOND);
    for owner in &owners {
        assert_eq!(values(&world.get(*owner, "k", r(1)).unwrap()), ["v"]);
    }
}

#[test]
fn fallbacks_coordinate_writes_if_no_owner_is_left() {
    let mut world = World::formed(6);
    let (owners, fallbacks) = world.preference("k");
    owners.iter().for_each(|&owner| world.kill(owner));
    let written = world.put(fallbacks[1], "k", "first", None, sloppy()).unwrap();
    assert!(written.fallbacks >= 2, "{written:?}");
    world.put(fallbacks[2], "k", "second", None, sloppy()).unwrap();
    let refused = world.get(fallbacks[0], "k", sloppy());
    assert!(
        matches!(refused, Err(Failure::QuorumUnreachable { .. })),
        "no owner answers: {refused:?}"
    );
    owners.iter().for_each(|&owner| world.start(owner));
    world.advance(6 * SECOND);
    for owner in owners {
        assert_eq!(values(&world.get(owner, "k", r(1)).unwrap()), ["second"]);
    }
}

#[test]
fn read_repair_restores_writes_that_replicas_missed() {
    let mut world = World::formed(3);
    let (owners, _) = world.preference("k");
    world.watch.lose.push("Write");
    let alone = Options {
        w: Some(Level::One),
        timeout: Some(Duration::from_millis(500)),
        ..Options::default()
    };
    world.put(owners[0], "k", "v", None, alone).unwrap();
    world.watch.lose.clear();
    let found = world.get(owners[1], "k", r(3)).unwrap();
    assert_eq!(values(&found), ["v"]);
    world.advance(Duration::from_millis(50));
    for owner in &owners {
        assert_eq!(values(&world.get(*owner, "k", r(1)).unwrap()), ["v"]);
    }
    assert!(world.metric(owners[1], "read_repairs_total") >= 2);
}

#[test]
fn a_paused_coordinator_does_not_undo_later_writes_when_it_resumes() {
    let mut world = World::formed(3);
    let (owners, _) = world.preference("k");
    world.put(owners[1], "k", "old", None, Options::default()).unwrap();
    world.pause(owners[0]);
    // Each write is forwarded to the paused node first. After a while, failover goes to the next owner.
    world.put(owners[1], "k", "new", None, Options::default()).unwrap();
    world.put(owners[1], "k", "newest", None, Options::default()).unwrap();
    world.advance(SECOND);
    world.resume(owners[0]);
    world.advance(5 * SECOND);
    assert!(
        world.metric(owners[0], "peer_requests_expired_total") >= 1,
        "the paused node drops the forward, which came too late"
    );
    for owner in &owners {
        assert_eq!(values(&world.get(*owner, "k", r(3)).unwrap()), ["newest"]);
    }
}

#[test]
fn a_paused_node_delays_only_the_first_requests() {
    let mut world = World::formed(3);
    let (owners, _) = world.preference("k");
    world.pause(owners[0]);
    for _ in 0..5 {
        world.put(owners[1], "k", "v", None, Options::default()).unwrap();
    }
    assert_eq!(world.metric(owners[1], "failovers_total"), 1);
    world.get(owners[2], "k", Options::default()).unwrap();
    let reads = world.watch.sent["Read"];
    world.get(owners[2], "k", Options::default()).unwrap();
    assert_eq!(world.watch.sent["Read"], reads + 1, "the other owner is asked at once");
    world.resume(owners[0]);
    world.advance(2 * SECOND);
    let coordinated = world.metric(owners[0], "writes_total");
    world.put(owners[1], "k", "v", None, Options::default()).unwrap();
    assert_eq!(
        world.metric(owners[0], "writes_total"),
        coordinated + 1,
        "it coordinates again"
    );
}

#[test]
fn a_read_asks_another_owner_if_one_is_paused() {
    let mut world = World::formed(3);
    let (owners, _) = world.preference("k");
    world.put(owners[0], "k", "v", None, Options::default()).unwrap();
    world.pause(owners[1]);
    let found = world.get(owners[0], "k", Options::default()).unwrap();
    assert_eq!((values(&found), found.answered), (vec!["v".to_owned()], 2));
}

#[test]
fn a_write_that_times_out_has_an_unknown_outcome() {
    let mut world = World::formed(3);
    let (owners, _) = world.preference("k");
    world.pause(owners[1]);
    world.pause(owners[2]);
    let options = Options {
        timeout: Some(Duration::from_millis(700)),
        ..Options::default()
    };
    let reply = world.put(owners[0], "k", "v", None, options);
    assert!(
        matches!(
            reply,
            Err(Failure::TimedOut {
                required: 2,
                answered: 1,
                outcome: Outcome::Unknown
            })
        ),
        "{reply:?}"
    );
    world.resume(owners[1]);
    world.resume(owners[2]);
    world.advance(5 * SECOND);
    assert_eq!(
        values(&world.get(owners[2], "k", r(1)).unwrap()),
        ["v"],
        "the write may take effect later"
    );
}

#[test]
fn writes_on_both_sides_of_a_network_partition_become_siblings() {
    let mut world = World::formed(5);
    let (owners, fallbacks) = world.preference("k");
    let (left, right) = ([owners[0], fallbacks[0]], [owners[1], owners[2], fallbacks[1]]);
    for a in left {
        right.iter().for_each(|&b| world.cut(a, b));
    }
    world.put(owners[0], "k", "left", None, sloppy()).unwrap();
    world.put(owners[1], "k", "right", None, sloppy()).unwrap();
    world.heal();
    world.advance(15 * SECOND);
    for owner in &owners {
        let mut values = values(&world.get(*owner, "k", r(1)).unwrap());
        values.sort();
        assert_eq!(values, ["left", "right"]);
    }
}

#[test]
fn a_restarted_cluster_keeps_its_data() {
    let mut world = World::formed(3);
    let (owners, _) = world.preference("k");
    world.put(owners[0], "k", "v", None, Options::default()).unwrap();
    owners.iter().for_each(|&owner| world.kill(owner));
    owners.iter().for_each(|&owner| world.start(owner));
    world.advance(3 * SECOND);
    assert_eq!(values(&world.get(owners[1], "k", r(3)).unwrap()), ["v"]);
    world.put(owners[2], "k", "w", None, Options::default()).unwrap();
    assert_eq!(values(&world.get(owners[1], "k", r(3)).unwrap()), ["w"]);
}

#[test]
fn a_listing_is_complete_while_owners_are_down() {
    let mut world = World::formed(5);
    let (owners, _) = world.preference("k");
    for number in 0..20 {
        world
            .put(owners[0], &format!("before/{number:02}"), "v", None, sloppy())
            .unwrap();
    }
    world.kill(owners[0]);
    world.kill(owners[1]);
    for number in 0..20 {
        world
            .put(owners[2], &format!("after/{number:02}"), "v", None, sloppy())
            .unwrap();
    }
    let page = world.list_with(owners[2], "", 100, sloppy()).unwrap();
    assert_eq!(page.keys.len(), 40);
}

#[test]
fn clients_of_a_paused_node_get_one_reply_each() {
    let mut world = World::formed(3);
    let (owners, _) = world.preference("k");
    world.pause(owners[2]);
    let clients: Vec<u64> = (0..2)
        .map(|n| world.send(owners[2], put("b", &format!("k{n}"), "v", None, Options::default())))
        .collect();
    world.resume(owners[2]);
    world.advance(6 * SECOND);
    clients
        .into_iter()
        .for_each(|client| assert!(world.reply(client).is_some()));
}

/// Without a token, a delete removes what is there, also if its coordinator has missed that.
#[test]
fn a_delete_removes_a_value_that_its_coordinator_has_missed() {
    let mut world = World::formed(3);
    let (owners, _) = world.preference("k");
    let strict = Options {
        mode: Some(Mode::Strict),
        ..Options::default()
    };
    world.watch.deaf.push((owners[0], "Write"));
    world.put(owners[1], "k", "v", None, strict).unwrap();
    world.delete(owners[0], "k", strict).unwrap();
    let found = world.get(owners[1], "k", strict).unwrap();
    assert_eq!(values(&found), [""; 0]);
}

/// The coordinator has missed a value and its delete, and the third owner only the delete. So the coordinator and the owner that it asks
/// have the same versions.
#[test]
fn a_write_covers_a_value_that_only_one_owner_knows_as_deleted() {
    let cases = [
        (&[][..], write(None, None, None), &[][..]),
        (&["sibling"], write(None, None, None), &[]),
        (&[], write(Some("new"), None, Some(Condition::Absent)), &["new"]),
    ];
    for (siblings, operation, expected) in cases {
        let mut world = World::formed(3);
        let (owners, _) = world.preference("k");
        let [coordinator, informed, stale] = owners[..] else {
            unreachable!()
        };
        let nothing = world.get(informed, "k", strict()).unwrap().token;
        for sibling in siblings {
            world.put(coordinator, "k", sibling, None, strict()).unwrap();
        }
        for node in [coordinator, stale] {
            world.watch.deaf.extend([(node, "ClockHashes"), (node, "CaughtUp")]);
        }
        world.cut(coordinator, informed);
        world.cut(coordinator, stale);
        world.advance(2 * SECOND);
        let old = world.put(informed, "k", "old", Some(&nothing), strict()).unwrap();
        world.watch.deaf.push((stale, "Write"));
        let alone = Options {
            w: Some(Level::Count(1)),
            ..strict()
        };
        let delete = write(None, Some(&old.token), None);
        world.ask(informed, on_key("b", "k", delete, alone)).unwrap();

        world.heal();
        world.advance(2 * SECOND);
        world.watch.deaf.push((stale, "Read"));
        world.ask(coordinator, on_key("b", "k", operation, strict())).unwrap();
        world.watch.deaf.push((informed, "Read"));
        assert_eq!(values(&world.get(stale, "k", strict()).unwrap()), expected);
    }
}

/// One owner is on this side. It has the value, so the delete removes it. What only the other side knows stays.
#[test]
fn a_split_network_accepts_deletes_on_both_sides() {
    let mut world = World::formed(6);
    let (owners, fallbacks) = world.preference("k");
    let everywhere = Options {
        w: Some(Level::All),
        ..sloppy()
    };
    let (left, right) = (
        [owners[0], fallbacks[0], fallbacks[1]],
        [owners[1], owners[2], fallbacks[2]],
    );
    world.put(owners[0], "k", "old", None, everywhere).unwrap();
    for a in left {
        right.iter().for_each(|&b| world.cut(a, b));
    }
    world.advance(2 * SECOND);
    let deleted = world.delete(fallbacks[0], "k", sloppy()).unwrap();
    assert_eq!((deleted.unconfirmed, deleted.fallbacks), (1, 1), "{deleted:?}");
    let refused = [
        world.delete(owners[0], "k", strict()),
        match world.ask(
            owners[0],
            on_key("b", "k", write(None, None, Some(Condition::Exists)), strict()),
        ) {
            Err(failure) => Err(failure),
            Ok(other) => panic!("{other:?}"),
        },
    ];
    assert!(refused.iter().all(Result::is_err), "{refused:?}");
    assert!(world.get(fallbacks[0], "k", r(1)).unwrap().versions.is_empty());
    let deleted = world.delete(owners[1], "k", sloppy()).unwrap();
    assert_eq!(deleted.unconfirmed, 0, "{deleted:?}");
    world.put(owners[1], "k", "new", None, sloppy()).unwrap();
    world.delete(owners[0], "k", sloppy()).unwrap();
    world.heal();
    world.advance(15 * SECOND);
    for owner in &owners {
        assert_eq!(values(&world.get(*owner, "k", r(1)).unwrap()), ["new"]);
    }
}

/// Fallbacks do not have the value, so a delete could not remove it.
#[test]
fn a_delete_without_a_token_needs_somebody_who_knows_the_value() {
    let mut world = World::formed(5);
    let (owners, fallbacks) = world.preference("k");
    let written = world
        .put(
            owners[0],
            "k",
            "v",
            None,
            Options {
                w: Some(Level::All),
                ..sloppy()
            },
        )
        .unwrap();
    owners.iter().for_each(|owner| world.kill(*owner));
    let refused = world.delete(fallbacks[0], "k", sloppy());
    let is_refused = matches!(
        refused,
        Err(Failure::QuorumUnreachable {
            outcome: Outcome::None,
            ..
        })
    );
    assert!(is_refused, "{refused:?}");
    let delete = write(None, Some(&written.token), None);
    world.ask(fallbacks[0], on_key("b", "k", delete, sloppy())).unwrap();
    owners.iter().for_each(|owner| world.start(*owner));
    world.advance(5 * SECOND);
    assert_eq!(values(&world.get(owners[0], "k", sloppy()).unwrap()), [""; 0]);
}

/// After a failover, a write keeps what is later by its timestamp. A delete that did so would have no effect.
#[test]
fn a_delete_that_fails_over_removes_a_value_from_a_clock_that_is_ahead() {
    let mut world = World::formed(5);
    let (owners, fallbacks) = world.preference("k");
    world.ahead.insert(owners[1], 5_000);
    let all = Options {
        w: Some(Level::All),
        ..Options::default()
    };
    world.watch.deaf.push((owners[0], "Forward"));
    world.put(owners[1], "k", "v", None, all).unwrap();
    world.send(
        fallbacks[0],
        on_key("b", "k", write(None, None, None), Options::default()),
    );
    world.advance(4 * SECOND);
    world.watch.deaf.clear();
    assert_eq!(values(&world.get(owners[1], "k", r(3)).unwrap()), [""; 0]);
}

/// Its sender has not heard this node's clock yet.
#[test]
fn a_forwarded_request_without_a_deadline_ends_after_its_timeout() {
    let mut world = World::formed(3);
    let (owners, _) = world.preference("k");
    let Request::Key(request) = on_key("b", "k", Operation::Get, within(SECOND)) else {
        unreachable!()
    };
    let never = Instant::from_nanos(u64::MAX);
    let forward = PeerForward {
        id: RequestId {
            origin: owners[1],
            incarnation: 1,
            number: 1,
        },
        attempt: 1,
        start_by: never,
        deadline: never,
        identity: None,
        request,
        declared: 0,
        is_explained: false,
    };
    world.watch.lose.push("Read");
    world.inject(owners[1], owners[0], Message::Forward(Box::new(forward)));
    world.advance(SECOND / 2);
    assert_eq!(world.watch.sent.get("Forwarded"), None);
    world.advance(SECOND);
    assert_eq!(world.watch.sent.get("Forwarded"), Some(&1));
}
