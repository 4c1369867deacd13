//! Edge cases: answers to earlier incarnations, lost answers, slow disks, full fallbacks and damaged records.

use std::time::Duration;

use annulus_causality::CausalContext;
use annulus_coordinator::{Condition, Durability, Failure, Level, Mode, Operation, Options, Outcome, Request};
use annulus_node::Settings;
use annulus_protocol::Message;
use annulus_ring::Placement;
use annulus_storage::Engine;
use annulus_storage::engine::{Batch, Space};
use bytes::Bytes;

use crate::testbed::{SECOND, World, address, id, on_key, put, values, within, write};

fn put_if_absent(key: &str, value: &str) -> Request {
    let operation = write(Some(value), None, Some(Condition::Absent));
    on_key("b", key, operation, Options::default())
}

/// The request numbers of the messages of one kind that were sent.
fn numbers(world: &World, kind: &str) -> Vec<u64> {
    world
        .watch
        .requests
        .iter()
        .filter(|(sent, _)| *sent == kind)
        .map(|&(_, number)| number)
        .collect()
}

#[test]
fn an_answer_to_an_earlier_incarnation_acknowledges_nothing() {
    let mut world = World::formed(3);
    let (owners, _) = world.preference("k");
    world.watch.requests.clear();
    for number in 0..5 {
        world
            .put(owners[0], "k", &number.to_string(), None, Options::default())
            .unwrap();
    }
    let earlier = numbers(&world, "Write");
    world.kill(owners[0]);
    world.start(owners[0]);
    world.advance(3 * SECOND);
    world.pause(owners[1]);
    world.pause(owners[2]);
    let client = world.send(owners[0], put("b", "k", "not replicated", None, within(SECOND)));
    for request in earlier {
        let done = Message::WriteDone {
            request,
            result: Ok(Default::default()),
        };
        world.inject(owners[1], owners[0], done);
    }
    world.advance(2 * SECOND);
    let reply = world.reply(client).unwrap();
    assert!(
        matches!(
            reply,
            Err(Failure::TimedOut {
                outcome: Outcome::Unknown,
                ..
            } | Failure::QuorumUnreachable {
                outcome: Outcome::Unknown,
                ..
            })
        ),
        "{reply:?}"
    );
}

#[test]
fn a_confirmation_for_an_earlier_incarnation_deletes_no_hint() {
    let mut world = World::formed(4);
    let (owners, fallbacks) = world.preference("k");
    world.kill(owners[2]);
    world.put(owners[0], "k", "v", None, Options::default()).unwrap();
    for sequence in 0..10 {
        world.inject(owners[2], fallbacks[0], Message::HintTaken { sequence });
    }
    assert_eq!(world.metric(fallbacks[0], "hints_waiting"), 1);
}

#[test]
fn a_write_fails_over_if_only_its_first_owner_lacks_a_quorum() {
    let mut world = World::formed(4);
    let (owners, fallbacks) = world.preference("k");
    world.cut(owners[0], owners[1]);
    world.cut(owners[0], owners[2]);
    let options = Options {
        mode: Some(Mode::Strict),
        ..Options::default()
    };
    world.put(fallbacks[0], "k", "v", None, options).unwrap();
    assert_eq!(values(&world.get(owners[2], "k", options).unwrap()), ["v"]);
}

#[test]
fn a_failed_failover_does_not_hide_a_successful_write() {
    let mut world = World::formed(4);
    let (owners, fallbacks) = world.preference("k");
    // The first owner writes, and its answer is lost. After failover, the next owner cannot reach the others.
    world.watch.lose.push("Forwarded");
    let options = Options {
        mode: Some(Mode::Strict),
        ..Options::default()
    };
    let client = world.send(fallbacks[0], put("b", "k", "v", None, options));
    world.watch.lose.clear();
    world.cut(owners[0], owners[1]);
    world.cut(owners[1], owners[2]);
    world.cut(owners[0], owners[2]);
    world.advance(6 * SECOND);
    let reply = world.reply(client).unwrap();
    assert!(reply.is_ok(), "the first owner has written it: {reply:?}");
    world.heal();
    world.advance(3 * SECOND);
    assert_eq!(values(&world.get(owners[2], "k", Options::default()).unwrap()), ["v"]);
}

#[test]
fn a_conditional_write_does_not_fail_because_of_its_own_first_attempt() {
    let mut world = World::formed(4);
    let (owners, fallbacks) = world.preference("k");
    world.watch.lose.push("Forwarded");
    let client = world.send(fallbacks[0], put_if_absent("k", "v"));
    world.watch.lose.clear();
    world.advance(6 * SECOND);
    let reply = world.reply(client).unwrap();
    assert!(reply.is_ok(), "{reply:?}");
    assert_eq!(values(&world.get(owners[1], "k", Options::default()).unwrap()), ["v"]);
}

#[test]
fn a_late_refusal_does_not_add_a_third_coordinator() {
    let mut world = World::formed(4);
    let (owners, fallbacks) = world.preference("k");
    world.pause(owners[0]);
    world.watch.lose.push("WriteDone");
    world.watch.requests.clear();
    let client = world.send(fallbacks[0], put("b", "k", "v", None, Options::default()));
    // After failover, the second owner waits for its replicas. Then the first resumes and refuses the forward as too late.
    world.advance(Duration::from_millis(300));
    assert_eq!(numbers(&world, "Forward").len(), 2);
    world.resume(owners[0]);
    assert_eq!(
        numbers(&world, "Forward").len(),
        2,
        "the second owner is still working on it"
    );
    world.watch.lose.clear();
    world.advance(6 * SECOND);
    assert!(world.reply(client).is_some());
}

#[test]
fn a_lost_answer_is_requested_again_if_there_is_no_other_owner() {
    let mut world = World::with(2, |settings| settings.replicas = 1);
    let (owners, fallbacks) = world.preference("k");
    let empty = world.get(owners[0], "k", Options::default()).unwrap().token;
    world.watch.lose.push("Forwarded");
    let client = world.send(fallbacks[0], put("b", "k", "v", Some(&empty), Options::default()));
    world.watch.lose.clear();
    world.advance(2 * SECOND);
    assert!(world.reply(client).is_some_and(|reply| reply.is_ok()));
    assert_eq!(
        world.metric(owners[0], "writes_total"),
        1,
        "the retry is the same write"
    );
}

#[test]
fn a_batch_applied_during_a_sync_is_acknowledged_without_further_writes() {
    let mut world = World::formed(1);
    world.sync_time = Duration::from_millis(200);
    let first = world.send(id("n1"), put("b", "small", "v", None, Options::default()));
    // This is more than the node keeps staged while a sync is running.
    let large = "v".repeat(9 << 20);
    let second = world.send(id("n1"), put("b", "large", &large, None, Options::default()));
    world.advance(10 * SECOND);
    assert!(world.reply(first).unwrap().is_ok());
    let reply = world.reply(second).unwrap();
    assert!(reply.is_ok(), "{reply:?}");
}

#[test]
fn a_fallback_at_its_hint_limit_leaves_the_hint_to_the_next() {
    let mut world = World::with(7, |settings: &mut Settings| {
        settings.hint_bytes_per_peer = if settings.name.as_str() == "n1" { 1 } else { 1 << 20 };
    });
    // A key whose first fallback is n1.
    let key = (0..)
        .map(|number| format!("k{number}"))
        .find(|key| world.preference(key).1.first() == Some(&id("n1")))
        .unwrap();
    let (owners, fallbacks) = world.preference(&key);
    owners.iter().for_each(|&owner| world.kill(owner));
    let options = Options {
        w: Some(Level::All),
        ..crate::testbed::sloppy()
    };
    let written = world.put(id("n1"), &key, "v", None, options);
    assert!(written.is_ok(), "{fallbacks:?}: {written:?}");
}

#[test]
fn a_read_does_not_wait_for_hints_once_owners_have_answered() {
    let mut world = World::formed(5);
    let (owners, fallbacks) = world.preference("k");
    world.put(owners[0], "k", "v", None, Options::default()).unwrap();
    world.kill(owners[2]);
    world.pause(fallbacks[0]);
    let client = world.send(
        owners[0],
        on_key("b", "k", Operation::Get, within(Duration::from_millis(800))),
    );
    world.advance(Duration::from_millis(400));
    assert!(
        world.reply(client).is_some_and(|reply| reply.is_ok()),
        "two owners have answered"
    );
}

#[test]
fn a_listing_is_complete_despite_a_damaged_index() {
    for damaged in ["n2", "n3"] {
        let mut world = World::formed(3);
        for number in 0..20 {
            world
                .put(id("n1"), &format!("{number:02}"), "v", None, Options::default())
                .unwrap();
        }
        let mut batch = Batch::new();
        batch.put(Space::Index, address("00").scope(), Bytes::from_static(b"damaged"));
        world.engine(id(damaged)).apply(batch).unwrap();
        let page = world.list(id("n1"), "", 100).unwrap();
        assert_eq!(page.keys.len(), 20);
        let _ = world.list(id(damaged), "", 100);
        world.advance(10 * SECOND);
        assert_eq!(world.metric(id(damaged), "partitions_recovering"), 0);
        let met = world.metric(id(damaged), "damaged_records_total");
        assert!(met > 0);
        assert_eq!(world.list(id(damaged), "", 100).unwrap().keys.len(), 20);
        assert_eq!(
            world.metric(id(damaged), "damaged_records_total"),
            met,
            "the damage is repaired"
        );
    }
}

#[test]
fn an_owner_recovers_after_all_its_records_were_damaged() {
    let mut world = World::formed(3);
    let (owners, _) = world.preference("k");
    let away = owners[2];
    let keys: Vec<String> = (0..16).map(|number| format!("key{number}")).collect();
    for key in &keys {
        world.put(owners[0], key, "old", None, Options::default()).unwrap();
    }
    world.kill(away);
    for key in &keys[..8] {
        world.put(owners[0], key, "new", None, Options::default()).unwrap();
    }
    let mut damaged = Batch::new();
    let mut engine = world.engine(away);
    engine
        .scan(Space::Object, &[], None, &mut |key, _| {
            damaged.put(
                Space::Object,
                Bytes::copy_from_slice(key),
                Bytes::from_static(b"damaged"),
            );
            std::ops::ControlFlow::Continue(())
        })
        .unwrap();
    engine.apply(damaged).unwrap();
    world.start(away);
    world.advance(10 * SECOND);
    assert!(world.metric(away, "recoveries_total") >= 1);
    assert_eq!(world.metric(away, "partitions_recovering"), 0);
    for (number, key) in keys.iter().enumerate() {
        let one = Options {
            r: Some(Level::One),
            ..Options::default()
        };
        let found = world.get(away, key, one).unwrap();
        let expected = if number < 8 { "new" } else { "old" };
        assert_eq!(found.versions[0].value, expected, "{key}");
    }
}

#[test]
fn a_hint_from_the_far_future_is_stored_and_does_not_advance_the_clock() {
    let mut world = World::formed(3);
    let (owners, _) = world.preference("k");
    world.watch.requests.clear();
    let dot = annulus_causality::Dot::new(
        annulus_causality::Actor {
            node: owners[0].0,
            incarnation: 1,
        },
        1,
    );
    let modified = annulus_causality::Timestamp {
        millis: 2_000_000_000_000,
        logical: 0,
    };
    let version = annulus_causality::Version::new("v".into(), None, Vec::new(), modified, None);
    let dots: CausalContext = [dot].into_iter().collect();
    let object = annulus_causality::Object::new(vec![(dot, version)], dots.clone());
    let at = annulus_protocol::WireKey {
        placement: Placement::anywhere(3),
        divisions: 0,
        bucket: annulus_ring::Bucket::parse("b").unwrap(),
        key: annulus_ring::Key::parse("k").unwrap(),
    };
    let delta = annulus_protocol::Delta {
        kind: annulus_protocol::DeltaKind::Write,
        at,
        dots,
        object,
    };
    world.inject(
        owners[0],
        owners[1],
        Message::Hint {
            sequence: 1,
            delta: delta.into(),
            is_outdated: false,
        },
    );
    assert_eq!(world.metric(owners[1], "hints_taken_total"), 1);
    world.put(owners[1], "other", "v", None, Options::default()).unwrap();
    let found = world.get(owners[1], "other", Options::default()).unwrap();
    assert!(found.versions[0].modified < modified);
}

#[test]
fn writes_with_memory_durability_do_not_lose_synced_data() {
    let mut world = World::formed(3);
    world.sync_time = Duration::from_millis(500);
    let (owners, _) = world.preference("k");
    world.put(owners[0], "k", "durable", None, Options::default()).unwrap();
    let memory = Options {
        durability: Some(Durability::Memory),
        ..Options::default()
    };
    world.put(owners[0], "k", "in memory", None, memory).unwrap();
    owners.iter().for_each(|&owner| world.kill(owner));
    owners.iter().for_each(|&owner| world.start(owner));
    world.advance(5 * SECOND);
    let found = values(&world.get(owners[1], "k", Options::default()).unwrap());
    assert!(
        found
            .iter()
            .all(|value| ["durable", "in memory"].contains(&value.as_str()))
            && !found.is_empty(),
        "{found:?}"
    );
}
