//! A node has decided a recovery that the others never heard of, and both sides have gone on.

use annulus_api as api;
use annulus_coordinator::{Answer, BucketSpec, Failure, Options, Request};
use annulus_ring::Topology;

use crate::epochs::capacity_of_n1;
use crate::lost_nodes::{lose, recover};
use crate::ring_changes::{add, begin, change, join, latest, read_all, write_all};
use crate::testbed::{MINUTE, SECOND, World, bucket, id, put, values};

fn topology<'a>(world: &'a World, name: &str) -> &'a Topology {
    world.node(id(name)).topology().unwrap()
}

fn kill(world: &mut World, nodes: &[&str]) {
    nodes.iter().for_each(|name| world.kill(id(name)));
    world.advance(20 * SECOND);
}

fn start(world: &mut World, nodes: &[&str]) {
    nodes.iter().for_each(|name| world.start(id(name)));
    world.advance(20 * SECOND);
}

/// Runs a recovery whose change cannot settle yet.
fn begin_recovery(world: &mut World, node: &str, lost: &[&str]) {
    world.ask(id(node), Request::ChangeRing(recover(lost))).unwrap();
    world.advance(SECOND);
}

/// Restarts a node with an empty directory.
pub(crate) fn empty(world: &mut World, name: &str) {
    world.replace(id(name), |_| {});
    world.advance(20 * SECOND);
}

/// Why a node refuses a write that it could take by itself.
fn refusal(world: &mut World, name: &str) -> String {
    match world.ask(id(name), put("b", "other", "v", None, Options::default())) {
        Err(Failure::NotReady { reason }) => reason,
        reply => panic!("{name} answers {reply:?}"),
    }
}

/// n1 recovers twice while n2 is down. Then n2 gives up n1 with `request`, and the ring takes writes on new members.
fn forked(request: &api::RingChange) -> World {
    let mut world = World::formed(5);
    kill(&mut world, &["n2", "n3", "n4", "n5"]);
    begin_recovery(&mut world, "n1", &["n4", "n5"]);
    begin_recovery(&mut world, "n1", &["n3"]);
    let unannounced = topology(&world, "n1").epoch();
    world.kill(id("n1"));
    let mut staying = vec!["n2", "n3", "n4", "n5"];
    staying.retain(|name| !request.lost.iter().any(|lost| lost == name));
    start(&mut world, &staying);
    change(&mut world, request);
    join(&mut world, &["n6", "n7", "n8"]);
    change(&mut world, &add(&["n6", "n7", "n8"]));
    write_all(&mut world, id("n6"), "v");
    assert!(topology(&world, "n2").epoch() < unannounced);
    world
}

#[test]
fn a_node_that_was_given_up_does_not_overthrow_the_ring() {
    for request in [recover(&["n1", "n3", "n4", "n5"]), recover(&["n1"]), lose(&["n1"])] {
        let mut world = forked(&request);
        let ring = topology(&world, "n2").clone();
        start(&mut world, &["n1"]);
        let reason = refusal(&mut world, "n1");
        assert!(reason.contains("(a ring without n1)"), "{reason}");
        assert_eq!(world.metric(id("n2"), "peers_forked"), 1);
        write_all(&mut world, id("n2"), "w");
        empty(&mut world, "n1");
        assert_eq!([topology(&world, "n1"), topology(&world, "n2")], [&ring, &ring]);
        read_all(&mut world, "w");
    }
}

#[test]
fn members_restart_and_change_the_ring_beside_a_fork() {
    let mut world = forked(&lose(&["n1"]));
    world.kill(id("n7"));
    start(&mut world, &["n1"]);
    world.kill(id("n8"));
    start(&mut world, &["n7", "n8"]);
    join(&mut world, &["n9"]);
    world.ask(id("n2"), Request::ChangeRing(add(&["n9"]))).unwrap();
    world.advance(MINUTE);
    assert!(topology(&world, "n2").ring().member(id("n9")).is_some());
    let refused = world.ask(id("n2"), Request::ChangeRing(add(&["n1"]))).unwrap_err();
    assert!(refused.to_string().contains("the ring has forked"), "{refused}");
    write_all(&mut world, id("n8"), "w");
    world.kill(id("n1"));
    read_all(&mut world, "w");
}

#[test]
fn no_side_serves_if_both_start_together() {
    let mut world = forked(&recover(&["n1", "n3", "n4", "n5"]));
    kill(&mut world, &["n2", "n6", "n7", "n8"]);
    start(&mut world, &["n1", "n2", "n6", "n7", "n8"]);
    for name in ["n1", "n2", "n6"] {
        assert!(refusal(&mut world, name).contains("the ring has forked"));
    }
    kill(&mut world, &["n1"]);
    read_all(&mut world, "v");
}

#[test]
fn a_node_that_has_met_a_serving_fork_stays_out_when_it_is_cut_off() {
    let mut world = forked(&recover(&["n1", "n3", "n4", "n5"]));
    start(&mut world, &["n1"]);
    kill(&mut world, &["n2", "n6", "n7", "n8"]);
    world.advance(MINUTE);
    let reason = refusal(&mut world, "n1");
    assert!(reason.contains("is silent now"), "{reason}");
}

/// n1, n2 and n3 give up the others, and die. The others recover with the later epoch.
fn given_up_by_each_other(also: impl FnOnce(&mut World)) -> World {
    let mut world = World::formed(5);
    kill(&mut world, &["n4", "n5"]);
    change(&mut world, &lose(&["n4", "n5"]));
    also(&mut world);
    kill(&mut world, &["n1", "n2", "n3"]);
    start(&mut world, &["n4", "n5"]);
    change(&mut world, &recover(&["n1", "n2", "n3"]));
    write_all(&mut world, id("n4"), "v");
    world
}

#[test]
fn nodes_that_return_together_do_not_stop_the_serving_side() {
    let mut world = given_up_by_each_other(|_| {});
    // They hear each other first.
    ["n4", "n5"].into_iter().for_each(|name| world.pause(id(name)));
    ["n1", "n2", "n3"].into_iter().for_each(|name| world.start(id(name)));
    world.advance(SECOND);
    ["n4", "n5"].into_iter().for_each(|name| world.resume(id(name)));
    world.advance(20 * SECOND);
    assert!(refusal(&mut world, "n3").contains("the ring has forked"));
    write_all(&mut world, id("n4"), "w");
}

#[test]
fn declarations_do_not_cross_a_fork() {
    let mut world = given_up_by_each_other(|world| {
        let one_copy = BucketSpec {
            n: Some(1),
            ..BucketSpec::default()
        };
        world.ask(id("n1"), Request::DeclareBucket(bucket(), one_copy)).unwrap();
    });
    // The rings arrive later than the first gossip.
    world.watch.lose = vec!["Topology"];
    start(&mut world, &["n1"]);
    world.watch.lose.clear();
    world.advance(20 * SECOND);
    assert!(refusal(&mut world, "n1").contains("the ring has forked"));
    // A node without a ring meets n1 first.
    ["n4", "n5"].into_iter().for_each(|name| world.pause(id(name)));
    join(&mut world, &["n6"]);
    ["n4", "n5"].into_iter().for_each(|name| world.resume(id(name)));
    world.advance(20 * SECOND);
    world.kill(id("n1"));
    read_all(&mut world, "v");
}

#[test]
fn a_successor_of_a_lost_node_does_not_overthrow_the_ring() {
    let mut world = World::formed(3);
    kill(&mut world, &["n2", "n3"]);
    change(&mut world, &recover(&["n2", "n3"]));
    join(&mut world, &["n6"]);
    change(&mut world, &replace("n1", "n6"));
    kill(&mut world, &["n1", "n6"]);
    start(&mut world, &["n2", "n3"]);
    change(&mut world, &recover(&["n1"]));
    write_all(&mut world, id("n2"), "v");
    start(&mut world, &["n6"]);
    assert!(refusal(&mut world, "n6").contains("(a ring without n6)"));
    world.kill(id("n6"));
    read_all(&mut world, "v");
}

/// n2 has heard of the recovery, and is down while the others give up n1.
#[test]
fn a_member_of_both_rings_is_emptied_and_recovers() {
    let mut world = World::formed(5);
    write_all(&mut world, id("n1"), "v");
    kill(&mut world, &["n3", "n4", "n5"]);
    begin_recovery(&mut world, "n1", &["n4", "n5"]);
    kill(&mut world, &["n1", "n2"]);
    start(&mut world, &["n3", "n4", "n5"]);
    world.ask(id("n3"), Request::ChangeRing(lose(&["n1"]))).unwrap();
    start(&mut world, &["n2"]);
    assert!(topology(&world, "n3").change().is_some(), "the change waits for n2");
    empty(&mut world, "n2");
    world.advance(MINUTE);
    assert_eq!(
        topology(&world, "n2").members(),
        ["n2", "n3", "n4", "n5"].map(id).into()
    );
    assert_eq!(latest(&mut world).state, "settled");
    read_all(&mut world, "v");
}

/// n1 gives up n4 and n5, and dies. n4 returns, and n6 joins.
fn missed_by_n1() -> World {
    let mut world = World::formed(5);
    kill(&mut world, &["n2", "n3", "n4", "n5"]);
    begin_recovery(&mut world, "n1", &["n4", "n5"]);
    world.kill(id("n1"));
    start(&mut world, &["n2", "n3", "n4"]);
    world.join("n6");
    world.advance(20 * SECOND);
    world
}

fn replace(old: &str, new: &str) -> api::RingChange {
    api::RingChange {
        replace: [(old.to_owned(), new.to_owned())].into(),
        ..api::RingChange::default()
    }
}

/// The others go on without n1, and give data to a node that n1 has never heard of.
#[test]
fn a_recovery_does_not_undo_a_move_that_it_has_missed() {
    let mut world = missed_by_n1();
    change(&mut world, &replace("n5", "n6"));
    start(&mut world, &["n1"]);
    assert!(refusal(&mut world, "n1").contains("the ring has forked"));
    assert!(topology(&world, "n2").members().contains(&id("n6")));
    empty(&mut world, "n1");
    write_all(&mut world, id("n1"), "v");
    read_all(&mut world, "v");
}

/// The same, but the change waits in the stage in which the new owner takes writes.
#[test]
fn a_recovery_does_not_undo_a_running_move_that_it_has_missed() {
    let mut world = missed_by_n1();
    world.ask(id("n2"), Request::ChangeRing(replace("n5", "n6"))).unwrap();
    while topology(&world, "n6").other_ring().is_none() {
        world.advance(SECOND / 1000);
    }
    world.watch.lose = vec!["Ballot"];
    start(&mut world, &["n1"]);
    assert!(topology(&world, "n6").other_ring().is_some());
    assert!(refusal(&mut world, "n1").contains("the ring has forked"));
}

#[test]
fn two_sides_that_have_both_served_stop_when_they_meet() {
    let mut world = World::formed(3);
    kill(&mut world, &["n2", "n3"]);
    change(&mut world, &recover(&["n2", "n3"]));
    world.pause(id("n1"));
    start(&mut world, &["n2", "n3"]);
    world.ask(id("n2"), Request::ChangeRing(lose(&["n1"]))).unwrap();
    world.advance(20 * SECOND);
    world.put(id("n2"), "k0", "v", None, Options::default()).unwrap();
    world.resume(id("n1"));
    world.advance(20 * SECOND);
    for name in ["n1", "n2", "n3"] {
        assert!(refusal(&mut world, name).contains("the ring has forked"));
    }
    empty(&mut world, "n1");
    let found = world.get(id("n1"), "k0", Options::default()).unwrap();
    assert_eq!(values(&found), ["v"]);
}

/// n4 knows that n5 is lost. n3 has missed that, and keeps n5 in its recovery.
#[test]
fn a_conflict_ends_when_the_later_ring_gives_up_the_dead_member_too() {
    let mut world = World::formed(5);
    kill(&mut world, &["n3", "n5"]);
    world.ask(id("n1"), Request::ChangeRing(lose(&["n5"]))).unwrap();
    world.advance(SECOND);
    kill(&mut world, &["n1", "n2", "n4"]);
    start(&mut world, &["n3"]);
    let plan = begin(&mut world, &recover(&["n1", "n2"])).unwrap();
    let advice = "start n4 and n5 before the recovery";
    assert!(
        plan.warnings.iter().any(|warning| warning.starts_with(advice)),
        "{plan:?}"
    );
    start(&mut world, &["n4"]);
    assert!(refusal(&mut world, "n4").contains("(a ring without n5)"));
    kill(&mut world, &["n4"]);
    begin_recovery(&mut world, "n3", &["n5"]);
    start(&mut world, &["n4"]);
    world.advance(MINUTE);
    assert_eq!(topology(&world, "n4").members(), ["n3", "n4"].map(id).into());
    assert_eq!(latest(&mut world).state, "settled");
}

/// Otherwise the node would miss the correction of a declaration, and undo a later one.
#[test]
fn a_node_that_is_a_few_stages_behind_still_learns_declarations() {
    let mut world = World::formed(3);
    join(&mut world, &["n4"]);
    kill(&mut world, &["n4"]);
    change(&mut world, &capacity_of_n1(2.0));
    let spec = BucketSpec {
        max_siblings: Some(7),
        ..BucketSpec::default()
    };
    world.ask(id("n1"), Request::DeclareBucket(bucket(), spec)).unwrap();
    world.watch.lose = vec!["Topology"];
    start(&mut world, &["n4"]);
    assert_eq!(topology(&world, "n4").epoch(), 1);
    let Ok(Answer::Bucket(view)) = world.ask(id("n4"), Request::GetBucket(bucket())) else {
        panic!("n4 does not show the bucket");
    };
    assert_eq!(view.config.max_siblings, 7);
}
