//! Leaders that fail. A test that names another system repeats a fault that was reported there.

use annulus_coordinator::Options;

use super::*;
use crate::testbed::values;

#[test]
fn keys_take_writes_within_a_second_of_a_crash() {
    let mut world = World::strong(3);
    let (leader, others) = world.roles();
    world.kill(leader);
    let since = world.now();
    world.write_all(others[0], "1");
    assert!(world.now() - since < SECOND, "{:?}", world.now() - since);
    world.start(leader);
    world.advance(5 * SECOND);
    assert_eq!(world.roles().0, leader);
    world.assert_all(leader, "1");
}

/// An election needs one sync at the candidate, and then one at a voter. Nobody may interrupt it again and again.
#[test]
fn elections_end_although_disks_are_slow() {
    let mut restless = Vec::new();
    for (own, others) in [(1500, 0), (900, 100), (500, 500), (1200, 1200), (100, 900)] {
        let mut world = World::strong(3);
        let (leader, _) = world.roles();
        let led = |world: &mut World| {
            world
                .nodes()
                .into_iter()
                .map(|node| world.groups(node).led)
                .collect::<Vec<_>>()
        };
        let before = led(&mut world);
        world.sync_time = Duration::from_millis(others);
        world.slow_disk = Some((leader, Duration::from_millis(own)));
        world.kill(leader);
        world.advance(5 * SECOND);
        world.start(leader);
        world.advance(40 * SECOND);
        for _ in 0..40 {
            world.advance(SECOND / 4);
            if led(&mut world) != before {
                restless.push((own, others, led(&mut world), before));
                break;
            }
        }
    }
    assert_eq!(restless, []);
}

/// The fast node needs the vote of the slow one, and does not know how long that takes.
#[test]
fn elections_end_although_the_only_other_voter_is_slow() {
    for (millis, slow) in [1000, 1500, 1900]
        .into_iter()
        .flat_map(|millis| [(millis, 0), (millis, 1)])
    {
        let mut world = World::strong(3);
        let (leader, others) = world.roles();
        let all: u64 = world.nodes().into_iter().map(|node| world.groups(node).led).sum();
        world.slow_disk = Some((others[slow], Duration::from_millis(millis)));
        world.kill(leader);
        world.advance(20 * SECOND);
        let led = world.groups(others[0]).led + world.groups(others[1]).led;
        assert_eq!(led, all, "{millis} ms at {}", others[slow]);
    }
}

#[test]
fn node_hands_over_before_it_stops() {
    let mut world = World::strong(3);
    let (leader, others) = world.roles();
    world.leave(leader);
    world.advance(SECOND / 5);
    assert_eq!(world.groups(leader).led, 0);
    // A write that a peer has sent before it heard of that would have an unknown outcome.
    assert!(world.node(leader).works_for_peers());
    world.advance(SECOND / 2);
    assert!(!world.node(leader).works_for_peers());

    world.kill(leader);
    let since = world.now();
    world.write_all(others[0], "1");
    assert!(world.now() - since < SECOND / 20);
}

#[test]
fn minority_refuses_and_answers_only_stale_reads() {
    let mut world = World::strong(3);
    let (leader, others) = world.roles();
    world.write(leader, put(&key("a"), "1")).unwrap();
    world.isolate(leader);
    world.write(others[0], put(&key("a"), "2")).unwrap();
    assert_eq!(outcome(world.read(leader, &key("a"))), Outcome::None);
    assert_eq!(outcome(world.write(leader, put(&key("a"), "3"))), Outcome::None);
    let stale = Options {
        is_stale: true,
        ..Options::default()
    };
    assert_eq!(values(&world.get(leader, &key("a"), stale).unwrap()), ["1"]);
    world.heal();
    world.advance(SECOND);
    assert_eq!(world.read(leader, &key("a")), Ok(Some("2".into())));
}

/// etcd-io/etcd #7331. The followers have the entry, and do not know that it is committed.
#[test]
fn new_leader_serves_what_the_old_one_has_acknowledged() {
    let mut world = World::strong(3);
    let (leader, others) = world.roles();
    let client = world.send(leader, request(vec![put(&key("a"), "1")]));
    world.reply(client).unwrap().unwrap();
    world.kill(leader);
    world.sync_time = SECOND / 10;
    assert_eq!(world.read(others[0], &key("a")), Ok(Some("1".into())));
}

/// etcd-io/etcd #21399, and rqlite/rqlite #1672. The leader still hears its followers, but nothing about its groups.
#[test]
fn deposed_leader_confirms_no_read() {
    let mut world = World::strong(3);
    let (leader, others) = world.roles();
    world.write(leader, put(&key("a"), "1")).unwrap();
    world.read(leader, &key("a")).unwrap();
    world.watch.deaf = vec![
        (leader, "Groups"),
        (leader, "Leads"),
        (others[0], "Leads"),
        (others[1], "Leads"),
    ];
    world.advance(7 * SECOND);
    world.watch.deaf.truncate(2);
    let new = *others.iter().find(|node| world.groups(**node).led > 0).unwrap();
    world.cut(leader, others[0]);
    world.cut(leader, others[1]);
    world.write(new, put(&key("a"), "2")).unwrap();
    assert_eq!(outcome(world.read(leader, &key("a"))), Outcome::None);
}

/// RedisLabs/redisraft #23, and cockroachdb/cockroach #10023.
#[test]
fn write_whose_answer_is_lost_is_unknown_or_repeated_once() {
    let mut world = World::strong(3);
    let (leader, others) = world.roles();
    world.watch.lose = vec!["Told"];
    let plain = world.send(others[0], request(vec![lock(&key("a"), 60 * SECOND)]));
    let keyed = world.send(others[0], once(1, 1, vec![lock(&key("b"), 60 * SECOND)]));
    world.watch.lose.clear();
    world.kill(leader);
    world.advance(2 * SECOND);
    assert_eq!(outcome(world.reply(plain).unwrap()), Outcome::Unknown);
    world.reply(keyed).unwrap().unwrap();
    assert_eq!(world.read(others[0], &key("a")), Ok(Some("held".into())));
}

/// etcd-io/etcd #13967.
#[test]
fn acknowledged_writes_survive_power_loss_on_all_nodes() {
    let mut world = World::strong(3);
    world.sync_time = SECOND / 200;
    for round in 0..5 {
        world.write_all(id("n1"), &round.to_string());
        world.nodes().into_iter().for_each(|node| world.kill(node));
        world.nodes().into_iter().for_each(|node| world.start(node));
        world.advance(SECOND);
        world.assert_all(id("n2"), &round.to_string());
    }
}

/// etcd-io/etcd #15247.
#[test]
fn frozen_leader_does_not_end_a_lock_that_was_renewed() {
    let mut world = World::strong(3);
    let (leader, others) = world.roles();
    let mut revision = world.write(others[0], lock(&key("a"), 8 * SECOND)).unwrap();
    world.pause(leader);
    for _ in 0..3 {
        world.advance(4 * SECOND);
        revision = world
            .write(others[0], if_at(revision, lock(&key("a"), 8 * SECOND)))
            .unwrap();
    }
    world.resume(leader);
    world.advance(4 * SECOND);
    assert_eq!(world.read(leader, &key("a")), Ok(Some("held".into())));
}

/// tikv/tikv #16429.
#[test]
fn voter_with_the_longer_log_wins_although_another_is_preferred() {
    let mut world = World::strong(3);
    let (leader, others) = world.roles();
    world.cut(leader, others[0]);
    world.advance(SECOND);
    world.write(leader, put(&key("a"), "1")).unwrap();
    world.kill(leader);
    assert_eq!(world.read(others[0], &key("a")), Ok(Some("1".into())));
}

#[test]
fn voter_that_reaches_only_a_follower_disturbs_no_leader() {
    let mut world = World::strong(3);
    let (leader, others) = world.roles();
    world.cut(leader, others[0]);
    world.advance(3 * SECOND);
    let elections = |world: &World| {
        world
            .nodes()
            .iter()
            .map(|node| world.metric(*node, "group_elections_won_total"))
            .sum::<u64>()
    };
    assert_eq!(outcome(world.write(others[0], put(&key("a"), "0"))), Outcome::None);
    world.write_all(others[1], "1");
    world.assert_all(others[1], "1");
    world.advance(5 * SECOND);
    let before = elections(&world);
    world.advance(20 * SECOND);
    assert_eq!(elections(&world), before);
}

#[test]
fn election_prolongs_a_lock_by_its_ttl_at_most() {
    let mut world = World::strong(3);
    let (leader, others) = world.roles();
    world.write(leader, lock(&key("a"), 5 * SECOND)).unwrap();
    // Within the limit, so the others do not correct it.
    world.ahead = others.iter().map(|node| (*node, 1800)).collect();
    world.kill(leader);
    world.advance(4 * SECOND);
    assert_eq!(world.read(others[0], &key("a")), Ok(Some("held".into())));
    world.advance(2 * SECOND);
    assert_eq!(world.read(others[0], &key("a")), Ok(None));
}

#[test]
fn follower_that_was_away_for_long_copies_the_keys() {
    let mut world = World::strong(3);
    let (leader, others) = world.roles();
    world.kill(others[0]);
    for number in 0..50 {
        world
            .write(leader, put(&key(&number.to_string()), &"x".repeat(2000)))
            .unwrap();
        world.advance(SECOND / 50);
    }
    world.start(others[0]);
    world.advance(5 * SECOND);
    assert!(world.ready(others[0]));
    assert_eq!(world.metric(others[0], "group_snapshots_total"), 1);
    world.kill(leader);
    assert_eq!(world.list(others[0], "", 100).unwrap().keys.len(), 50);
}

#[test]
fn idle_groups_are_handed_over_in_a_rolling_restart() {
    let mut world = World::strong(3);
    for node in world.nodes() {
        world.leave(node);
        world.advance(SECOND / 2);
        assert_eq!(world.groups(node).led, 0);
        world.kill(node);
        world.start(node);
        world.advance(SECOND / 2);
    }
}

#[test]
fn new_leader_times_a_lock_without_any_request() {
    let mut world = World::strong(3);
    let (leader, others) = world.roles();
    world.write(leader, lock(&key("a"), 20 * SECOND)).unwrap();
    world.kill(leader);
    world.advance(23 * SECOND);
    assert_eq!(world.read(others[0], &key("a")), Ok(None));
}

#[test]
fn paused_node_refuses_a_request_whose_answer_may_be_forgotten() {
    let (mut world, node) = (World::strong(3), id("n1"));
    world.pause(node);
    world.advance(70 * SECOND);
    world.resume(node);
    let refused = world.run_request(node, once(1, 1, vec![put(&key("a"), "1")]));
    assert!(
        matches!(&refused, Err(Failure::NotReady { reason }) if reason.contains("paused")),
        "{refused:?}"
    );
    world.advance(6 * SECOND);
    world.run_request(node, once(1, 1, vec![put(&key("a"), "1")])).unwrap();
}
