//! What operators get from one log of decisions.

use std::time::Duration;

use annulus_coordinator::{Answer, BucketSpec, Consistency, Failure, Options, Outcome, Request};
use annulus_ring::NodeId;

use crate::lost_nodes::recover;
use crate::ring_changes::change;
use crate::ring_changes::{join, remove};
use crate::testbed::{MINUTE, SECOND, World, bucket, declaring, id, values};

const MS: Duration = Duration::from_millis(1);

fn siblings(limit: u16) -> Request {
    let spec = BucketSpec {
        max_siblings: Some(limit),
        ..BucketSpec::default()
    };
    declaring(bucket(), spec)
}

fn strong() -> Request {
    let spec = BucketSpec {
        consistency: Some(Consistency::Strong),
        ..BucketSpec::default()
    };
    declaring(bucket(), spec)
}

fn is_declared(world: &mut World, node: NodeId) -> bool {
    matches!(world.look(node, Request::GetBucket(bucket())), Ok(Answer::Bucket(_)))
}

fn write_and_read(world: &mut World, node: NodeId) {
    world.put(node, "k", "v", None, Options::default()).unwrap();
    assert_eq!(values(&world.get(node, "k", Options::default()).unwrap()), ["v"]);
}

#[test]
fn a_strong_bucket_is_declared_and_deleted_while_any_node_is_down() {
    for name in ["n1", "n2", "n3"] {
        let (mut world, down) = (World::formed(3), id(name));
        let asked = world.nodes().into_iter().find(|node| *node != down).unwrap();
        world.kill(down);
        world.advance(10 * SECOND);
        world.ask(asked, strong()).unwrap();
        assert_eq!(world.unreached, [name]);
        world.advance(2 * SECOND);
        world.ask(asked, Request::DropBucket(bucket())).unwrap();
        world.ask(asked, strong()).unwrap();
        write_and_read(&mut world, asked);
        world.start(down);
        world.advance(5 * SECOND);
        assert_eq!(values(&world.get(down, "k", Options::default()).unwrap()), ["v"]);
    }
}

#[test]
fn the_death_of_the_node_that_deletes_a_bucket_blocks_nothing() {
    for (asked, millis) in ["n1", "n2", "n3"]
        .into_iter()
        .flat_map(|name| (0..12).map(move |step| (id(name), 3 * step)))
    {
        let mut world = World::formed(3);
        world.ask(asked, strong()).unwrap();
        world.advance(2 * SECOND);
        world.sync_time = 2 * MS;
        world.send(asked, Request::DropBucket(bucket()));
        world.advance(millis * MS);
        world.kill(asked);
        world.advance(5 * SECOND);
        let other = world.nodes().into_iter().find(|node| *node != asked).unwrap();
        write_and_read(&mut world, other);
        world.start(asked);
        world.advance(5 * SECOND);
        assert_eq!(values(&world.get(asked, "k", Options::default()).unwrap()), ["v"]);
    }
}

#[test]
fn without_a_majority_keys_are_served_and_a_refusal_names_the_recovery() {
    let mut world = World::with(2, |settings| settings.replicas = 1);
    let key = (0..)
        .map(|n| format!("k{n}"))
        .find(|key| world.preference(key).0 == [id("n1")])
        .unwrap();
    world.kill(id("n2"));
    world.advance(20 * SECOND);
    world.put(id("n1"), &key, "v", None, Options::default()).unwrap();
    let Err(Failure::NoLeader { detail, outcome }) = world.ask(id("n1"), siblings(7)) else {
        panic!("a minority has decided");
    };
    assert_eq!(outcome, Outcome::None);
    assert!(
        detail.contains("start n2") && detail.contains("`annulus ring recover`"),
        "{detail}"
    );
    change(&mut world, &recover(&["n2"]));
    world.ask(id("n1"), siblings(7)).unwrap();
}

#[test]
fn forty_nodes_act_on_a_declaration_within_a_second() {
    let mut world = World::formed(40);
    world.advance(5 * SECOND);
    world.sync_time = 20 * MS;
    let (asked, began) = (world.follower(), world.now());
    world.ask(asked, siblings(7)).unwrap();
    assert!(world.now() - began < SECOND / 2, "{:?}", world.now() - began);
    assert!(world.nodes().into_iter().all(|node| is_declared(&mut world, node)));
}

#[test]
fn gossip_brings_a_decision_to_nodes_that_have_missed_it() {
    let mut world = World::formed(12);
    world.watch.lose = vec!["Decided"];
    let leader = world.leader();
    world.send(leader, siblings(7));
    world.advance(SECOND / 10);
    assert!(!world.nodes().into_iter().all(|node| is_declared(&mut world, node)));
    world.advance(3 * SECOND);
    assert!(world.nodes().into_iter().all(|node| is_declared(&mut world, node)));
}

#[test]
fn an_idle_log_sends_nothing() {
    let mut world = World::formed(9);
    world.ask(id("n1"), siblings(7)).unwrap();
    world.advance(10 * SECOND);
    world.watch.sent.clear();
    world.advance(MINUTE);
    let kinds = ["Log", "Decided", "Metadata", "Propose"];
    assert_eq!(kinds.map(|kind| world.watch.sent.get(kind)), [None; 4]);
}

#[test]
fn another_voter_takes_the_next_stage_if_the_leader_does_not_reach_a_member() {
    let mut world = World::with(3, |settings| settings.replicas = 1);
    join(&mut world, &["n4"]);
    let (leader, follower) = (world.leader(), world.follower());
    let replace = annulus_api::RingChange {
        replace: [("n3".to_owned(), "n4".to_owned())].into(),
        ..annulus_api::RingChange::default()
    };
    assert_ne!(leader, id("n3"));
    world.cut(leader, id("n4"));
    world.ask(follower, Request::ChangeRing(replace)).unwrap();
    world.advance(30 * SECOND);
    let topology = world.node(follower).topology().unwrap();
    assert!(topology.change().is_none() && topology.member(id("n4")).is_some());
}

#[test]
fn a_leader_that_leaves_goes_on_if_its_successor_dies() {
    for millis in (0..6000).step_by(150) {
        let mut world = World::formed(5);
        world.sync_time = 20 * MS;
        let (leader, successor) = (world.leader(), world.follower());
        let name = ["n1", "n2", "n3", "n4", "n5"]
            .into_iter()
            .find(|name| id(name) == leader)
            .unwrap();
        world.ask(leader, Request::ChangeRing(remove(&[name]))).unwrap();
        world.advance(millis * MS);
        world.kill(successor);
        world.advance(10 * SECOND);
        world.ask(leader, siblings(7)).unwrap();
    }
}

#[test]
fn a_former_leader_does_not_say_that_a_change_is_not_needed() {
    let mut world = World::formed(3);
    let (leader, other) = (world.leader(), world.follower());
    world.ask(leader, siblings(7)).unwrap();
    world.pause(leader);
    let client = world.send(leader, siblings(7));
    world.advance(10 * SECOND);
    world.ask(other, siblings(9)).unwrap();
    world.resume(leader);
    world.advance(5 * SECOND);
    let is_acknowledged = world.reply(client).unwrap().is_ok();
    let Ok(Answer::Bucket(view)) = world.ask(other, Request::GetBucket(bucket())) else {
        panic!()
    };
    assert_eq!(view.config.max_siblings, if is_acknowledged { 7 } else { 9 });
}
