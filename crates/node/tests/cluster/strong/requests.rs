//! What clients can ask of a strong bucket while nothing fails.

use std::num::NonZeroI64;

use annulus_causality::ConflictPolicy;
use annulus_coordinator::{BucketPatch, Level, Operation, Options, Patch};
use annulus_storage::engine::Space;

use super::*;
use crate::testbed::{on_key, values};

#[test]
fn every_node_serves_all_256_groups() {
    let mut world = World::formed(4);
    world
        .ask(id("n1"), crate::testbed::declaring(bucket(), spec()))
        .unwrap();
    let (nodes, mut keys) = (
        world.nodes(),
        Vec::from_iter((0..40).map(|number| format!("k{number}"))),
    );
    for (key, number) in keys.iter().zip(0..) {
        let written = world
            .put(nodes[number % 4], key, key, None, Options::default())
            .unwrap();
        let found = world.get(nodes[(number + 1) % 4], key, Options::default()).unwrap();
        assert_eq!(
            (values(&found), Some(found.etag)),
            (vec![key.clone()], written.revision.map(u128::from))
        );
    }
    keys.sort();
    let (mut listed, mut start) = (Vec::new(), Some(String::new()));
    while let Some(from) = start {
        let page = world.list(nodes[0], &from, 7).unwrap();
        listed.extend(
            page.keys
                .iter()
                .map(|key| String::from_utf8(key.as_bytes().to_vec()).unwrap()),
        );
        start = page.next.map(|next| String::from_utf8(next.to_vec()).unwrap());
    }
    assert_eq!(listed, keys);
}

#[test]
fn one_of_several_concurrent_swaps_wins() {
    let mut world = World::strong(3);
    let first = world.write(id("n1"), put(&key("a"), "0")).unwrap();
    world.sync_time = SECOND / 100;
    let nodes = world.nodes();
    let swap = |node: &NodeId| world.send(*node, request(vec![if_at(first, put(&key("a"), "1"))]));
    let clients: Vec<u64> = nodes.iter().map(swap).collect();
    world.advance(SECOND);
    let replies: Vec<_> = clients.into_iter().map(|client| world.reply(client).unwrap()).collect();
    assert_eq!(replies.iter().filter(|reply| reply.is_ok()).count(), 1);
    let is_refused =
        |reply: &&_| matches!(reply, Err(Failure::LineFailed { line: 1, revision: Some(now) }) if *now > first);
    assert_eq!(replies.iter().filter(is_refused).count(), 2);
}

#[test]
fn batch_takes_effect_whole_or_not_at_all() {
    let (mut world, node) = (World::strong(3), id("n2"));
    let both = world
        .run_request(node, request(vec![put(&key("a"), "1"), put(&key("b"), "1")]))
        .unwrap();
    let revision = both.revision.unwrap();
    let lines = |revision| vec![put(&key("a"), "2"), if_at(revision, line(&key("b"), Action::Check))];
    let failure = Failure::LineFailed {
        line: 2,
        revision: Some(revision),
    };
    assert_eq!(world.run_request(node, request(lines(revision - 1))), Err(failure));
    assert_eq!(world.read(node, &key("a")), Ok(Some("1".into())));
    assert!(
        world
            .run_request(node, request(lines(revision)))
            .unwrap()
            .revision
            .unwrap()
            > revision
    );
}

#[test]
fn invalid_batches_and_options_are_refused() {
    let (mut world, node) = (World::strong(3), id("n1"));
    let too_many = (0..101).map(|number| put(&key(&number.to_string()), "")).collect();
    for lines in [
        vec![put("{a}", ""), put("{b}", "")],
        vec![put(&key("a"), ""), put(&key("a"), "")],
        too_many,
        Vec::new(),
    ] {
        assert!(matches!(
            world.run_request(node, request(lines)),
            Err(Failure::Invalid {
                parameter: "atomic",
                ..
            })
        ));
    }
    let one = Options {
        r: Some(Level::One),
        ..Options::default()
    };
    assert!(matches!(
        world.get(node, &key("a"), one),
        Err(Failure::Invalid { parameter: "r", .. })
    ));
    assert!(matches!(
        world.put(node, &key("a"), "", Some("token"), Options::default()),
        Err(Failure::InvalidContext { .. })
    ));
}

#[test]
fn retry_gets_the_first_answer_until_its_lifetime_is_over() {
    let mut world = World::strong_as(
        3,
        BucketSpec {
            conflicts: Some(ConflictPolicy::Counter),
            ..spec()
        },
    );
    // The log would otherwise stay for change feeds, up to its own limit.
    world.kill(id("n1"));
    world.settings(id("n1")).history_bytes = 0;
    world.start(id("n1"));
    world.advance(4 * SECOND);
    let increment = || vec![line(&key("a"), Action::Increment(NonZeroI64::new(5).unwrap()))];
    let empty = world.metric(id("n1"), "stored_bytes");
    let stored = |world: &World| world.metric(id("n1"), "stored_bytes").saturating_sub(empty);
    let first = world.run_request(id("n1"), once(1, 1, increment()));
    assert_eq!(world.run_request(id("n2"), once(1, 1, increment())), first);
    assert_eq!(
        world.run_request(id("n3"), once(1, 2, increment())),
        Err(Failure::IdempotencyKeyReused)
    );
    assert_eq!(world.read(id("n3"), &key("a")), Ok(Some("5".into())));
    assert_eq!(world.list(id("n1"), "", 10).unwrap().keys.len(), 1);
    (2..200).for_each(|number| _ = world.run_request(id("n1"), once(number, 1, increment())).unwrap());
    world.advance(SECOND);
    let before = stored(&world);
    world.advance(62 * SECOND);

    assert!(
        stored(&world) < before / 50,
        "{} of {before} bytes are left",
        stored(&world)
    );
    assert_ne!(world.run_request(id("n2"), once(1, 1, increment())), first);
}

#[test]
fn lock_ends_when_its_ttl_is_over() {
    let (mut world, node) = (World::strong(3), id("n1"));
    let token = world.write(node, lock(&key("a"), 3 * SECOND)).unwrap();
    world.advance(3 * SECOND - SECOND / 20);
    assert!(matches!(
        world.write(node, lock(&key("a"), SECOND)),
        Err(Failure::LineFailed { .. })
    ));
    world.advance(SECOND / 10);
    assert!(world.list(node, "", 10).unwrap().keys.is_empty());
    assert!(world.write(node, lock(&key("a"), SECOND)).unwrap() > token);
}

#[test]
fn lock_survives_clocks_that_jump() {
    let (mut world, node) = (World::strong(3), id("n1"));
    world.write(node, lock(&key("a"), 10 * SECOND)).unwrap();
    world.ahead = world.nodes().into_iter().map(|node| (node, 3_600_000)).collect();
    world.advance(9 * SECOND);
    assert_eq!(world.read(node, &key("a")), Ok(Some("held".into())));
    world.advance(3 * SECOND);
    assert_eq!(world.read(node, &key("a")), Ok(None));
}

#[test]
fn consistency_changes_only_while_the_bucket_is_empty() {
    let (mut world, node) = (World::strong(3), id("n1"));
    let set = |consistency| {
        Request::PatchBucket(
            bucket(),
            Box::new(BucketPatch {
                consistency: Patch::Set(consistency),
                ..BucketPatch::default()
            }),
        )
    };
    world.write(node, put(&key("a"), "1")).unwrap();
    assert!(matches!(
        world.ask(node, set(Consistency::Eventual)),
        Err(Failure::BucketHoldsKeys { .. })
    ));
    world.write(node, line(&key("a"), Action::Delete)).unwrap();
    world.ask(node, set(Consistency::Eventual)).unwrap();
    assert_eq!(
        world
            .put(node, &key("a"), "2", None, Options::default())
            .unwrap()
            .revision,
        None
    );
    assert!(matches!(
        world.ask(node, set(Consistency::Strong)),
        Err(Failure::BucketHoldsKeys { .. })
    ));
    world.delete(node, &key("a"), Options::default()).unwrap();
    world.ask(node, set(Consistency::Strong)).unwrap();
    world.write(node, put(&key("a"), "3")).unwrap();
}

#[test]
fn concurrent_declarations_all_succeed() {
    let mut world = World::with(3, |settings| settings.strong_groups = GROUPS);
    world.sync_time = SECOND / 100;
    let nodes = world.nodes();
    let clients: Vec<u64> = nodes
        .iter()
        .map(|node| world.send(*node, crate::testbed::declaring(bucket(), spec())))
        .collect();
    world.advance(5 * SECOND);
    clients
        .into_iter()
        .for_each(|client| _ = world.reply(client).unwrap().unwrap());
    world.write_all(nodes[0], "1");
}

#[test]
fn idle_groups_send_nothing_and_keep_no_log() {
    let mut world = World::strong(3);
    world.write_all(id("n1"), "1");
    world.advance(2 * SECOND);
    world.watch.sent.clear();
    world.advance(10 * SECOND);
    assert_eq!(world.watch.sent.get("Groups"), None);
    for node in world.nodes() {
        assert!(
            world
                .node(node)
                .replica()
                .disk()
                .groups()
                .unwrap()
                .values()
                .all(|group| group.entries.is_empty())
        );
    }
}

#[test]
fn explanation_names_the_leader_and_shows_the_copies() {
    let mut world = World::strong(3);
    let (leader, others) = world.roles();
    world.write(leader, put(&key("a"), "1")).unwrap();
    world.advance(SECOND);
    let request = Request::ExplainKey(bucket(), Key::parse(key("a")).unwrap());
    let Ok(Answer::Explanation(explanation)) = world.ask(others[0], request) else {
        panic!("no explanation");
    };
    let summary = explanation.summary;
    assert!(summary.contains("belongs to group 0, which n"), "{summary}");
    assert!(summary.ends_with("All 3 owners are current."), "{summary}");
}

#[test]
fn large_answers_leave_room_for_small_ones() {
    let (mut world, node) = (World::strong(1), id("n1"));
    world.write(node, put(&key("large"), &"x".repeat(1 << 20))).unwrap();
    let lines = || vec![line(&key("large"), Action::Get), put(&key("a"), "1")];
    let taken = (1..100).take_while(|number| world.run_request(node, once(*number, 1, lines())).is_ok());
    assert_eq!(taken.count(), 47);
    world.run_request(node, once(0, 1, vec![put(&key("a"), "2")])).unwrap();
}

#[test]
fn leaders_and_followers_fetch_the_keys_that_are_not_in_memory() {
    let mut world = World::on_slow_disks(4, |settings| settings.strong_groups = GROUPS);
    world
        .ask(id("n1"), crate::testbed::declaring(bucket(), spec()))
        .unwrap();
    world.advance(4 * SECOND);
    world.write_all(id("n1"), "old");
    world.advance(SECOND);
    world.evict_all();
    world.assert_all(id("n2"), "old");
    world.evict_all();
    world.sync_time = Duration::from_millis(1);
    world.write_all(id("n3"), "new");
    world.assert_all(id("n4"), "new");
}

/// Three nodes with a key in each group. The leader of the first group has no key in memory. Returns it, and another node.
fn with_cold_leader() -> (World, NodeId, NodeId) {
    let mut world = World::on_slow_disks(3, |settings| settings.strong_groups = GROUPS);
    world
        .ask(id("n1"), crate::testbed::declaring(bucket(), spec()))
        .unwrap();
    world.advance(4 * SECOND);
    world.write_all(id("n1"), "v");
    world.advance(SECOND);
    let (leader, others) = world.roles();
    world.evict(leader);
    (world, leader, others[0])
}

#[test]
fn a_leader_fetches_the_answer_that_it_remembers() {
    let (mut world, leader, other) = with_cold_leader();
    let write = || once(1, 1, vec![put(&key("a"), "1")]);
    let first = world.run_request(other, write());
    assert!(first.is_ok());
    for node in [other, leader] {
        world.evict(leader);
        assert_eq!(world.run_request(node, write()), first);
    }
}

#[test]
fn a_retry_that_waits_behind_a_read_of_its_key_fetches_its_answer() {
    let (mut world, leader, _) = with_cold_leader();
    let Request::Key(mut write) = crate::testbed::put("b", &key("a"), "1", None, Options::default()) else {
        panic!()
    };
    write.idempotency = Some(Box::new(Idempotency {
        key: 1,
        request: 1,
        lifetime: 60 * SECOND,
    }));
    let first = world.ask(leader, Request::Key(write.clone()));
    world.advance(SECOND);
    world.evict(leader);
    world.stuck_reads.insert(leader);
    world.send(leader, on_key("b", &key("a"), Operation::Get, Options::default()));
    let retry = world.send(leader, Request::Key(write));
    world.stuck_reads.clear();
    world.advance(SECOND);
    assert_eq!(world.reply(retry), Some(first));
}

#[test]
fn leaders_fetch_the_names_of_a_listing() {
    let (mut world, leader, other) = with_cold_leader();
    world.evict_from(leader, Space::Index);
    assert_eq!(world.list(other, "", 100).unwrap().keys.len(), tags().len());
}

#[test]
fn a_read_that_waits_for_the_disk_delays_no_other_group() {
    let (mut world, leader, node) = with_cold_leader();
    let tags = tags();
    let (cold, warm) = tags.split_first().unwrap();
    warm.iter().for_each(|tag| _ = world.read(node, tag).unwrap());
    let leads = |tag: &String| id(&world.location(node, tag).group.unwrap().leader.unwrap()) == leader;
    assert!(warm.iter().any(leads));
    world.stuck_reads.insert(leader);
    let mut send = |tag: &String| world.send(node, request(vec![line(tag, Action::Get)]));
    let (cold, warm) = (send(cold), Vec::from_iter(warm.iter().map(send)));
    world.advance(SECOND / 10);
    assert!(world.reply(cold).is_none());
    assert!(
        warm.into_iter()
            .all(|client| matches!(world.reply(client), Some(Ok(_))))
    );
}

#[test]
fn a_leader_whose_reads_hang_gives_way_until_they_end() {
    let (mut world, leader, node) = with_cold_leader();
    world.stuck_reads.insert(leader);
    world.assert_all(node, "v");
    assert_ne!(world.roles().0, leader);
    world.stuck_reads.clear();
    world.advance(10 * SECOND);
    assert_eq!(world.roles().0, leader);
}

#[test]
fn leaders_fetch_the_keys_that_expire() {
    let mut world = World::on_slow_disks(1, |settings| settings.strong_groups = GROUPS);
    let node = id("n1");
    world.ask(node, crate::testbed::declaring(bucket(), spec())).unwrap();
    world.advance(4 * SECOND);
    // More than one round reads.
    for name in ["a", "b", "c", "d", "e"] {
        let mut line = put(&key(name), &"x".repeat(1 << 20));
        line.ttl = Some(5 * SECOND);
        world.write(node, line).unwrap();
    }
    world.advance(4 * SECOND);
    world.evict_all();
    world.advance(3 * SECOND);
    assert_eq!(world.metric(node, "expired_versions_dropped_total"), 5);
}
