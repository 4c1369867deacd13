//! Nodes are lost for good, also while the ring changes.

use std::time::Duration;

use annulus_api as api;
use annulus_coordinator::{Answer, Failure, Level, Options, Request};
use annulus_node::Settings;
use annulus_ring::Stage;

use crate::recovery::{copy, put_back};
use crate::ring_changes::{
    KEYS, add, await_state, begin, cancel, change, join, latest, names, only_from, read_all, remove, write_all,
};
use crate::testbed::{MINUTE, SECOND, World, id, put, sloppy, strict};

#[test]
fn a_cluster_recovers_after_losing_most_of_its_voters() {
    let mut world = World::formed(3);
    write_all(&mut world, id("n1"), "v");
    join(&mut world, &["n4", "n5"]);
    world.kill(id("n1"));
    world.kill(id("n2"));
    world.advance(20 * SECOND);
    assert_eq!(only_from(id("n3"), &mut world, "k0"), ["v"], "data is still served");
    let refusal = begin(&mut world, &add(&["n4"])).unwrap_err().to_string();
    assert!(refusal.contains("annulus ring recover"), "{refusal}");
    let recover = api::RingChange {
        add: names(&["n4", "n5"]),
        lost: names(&["n1", "n2"]),
        recover: true,
        ..api::RingChange::default()
    };
    change(&mut world, &recover);
    read_all(&mut world, "v");
    world.kill(id("n3"));
    world.advance(10 * SECOND);
    read_all(&mut world, "v");
}

#[test]
fn voters_that_lost_their_disks_name_the_voter_they_need() {
    let mut world = World::formed(4);
    world.kill(id("n4"));
    let wiped = ["n1", "n2"].map(id);
    wiped.iter().for_each(|node| world.kill(*node));
    wiped.iter().for_each(|node| world.wipe(*node));
    wiped.iter().for_each(|node| world.start(*node));
    world.advance(20 * SECOND);
    let refusal = begin(&mut world, &lose(&["n4"])).unwrap_err().to_string();
    assert!(refusal.contains("start n4"), "{refusal}");
    assert!(refusal.contains("annulus ring recover"), "{refusal}");
    let recovery = api::RingChange {
        accept_loss: true,
        ..recover(&["n4"])
    };
    change(&mut world, &recovery);
}

pub(crate) fn lose(lost: &[&str]) -> api::RingChange {
    api::RingChange {
        lost: names(lost),
        ..api::RingChange::default()
    }
}

pub(crate) fn recover(lost: &[&str]) -> api::RingChange {
    api::RingChange {
        recover: true,
        ..lose(lost)
    }
}

#[test]
fn a_change_goes_on_without_a_leaving_member_that_is_declared_lost() {
    let mut world = World::formed(5);
    write_all(&mut world, id("n1"), "v");
    world.kill(id("n2"));
    world.advance(20 * SECOND);
    begin(&mut world, &remove(&["n2"])).unwrap();
    world.advance(MINUTE);
    assert_eq!(latest(&mut world).state, "copying");
    begin(&mut world, &lose(&["n2"])).unwrap();
    await_state(&mut world, "settled");
    read_all(&mut world, "v");
    // The lost node returns with its old data, and serves none of it.
    write_all(&mut world, id("n1"), "after");
    world.start(id("n2"));
    world.advance(10 * SECOND);
    world.empty_given_up(id("n2"));
    change(&mut world, &add(&["n2"]));
    read_all(&mut world, "after");
}

#[test]
fn a_node_that_others_still_hear_cannot_be_declared_lost() {
    let mut world = World::formed(4);
    world.cut(id("n1"), id("n2"));
    world.advance(20 * SECOND);
    let mut ask_n1 = |change| {
        world
            .ask(id("n1"), Request::ChangeRing(change))
            .unwrap_err()
            .to_string()
    };
    let replace = api::RingChange {
        replace: [("n2".to_owned(), "n5".to_owned())].into(),
        ..api::RingChange::default()
    };
    for change in [lose(&["n2"]), replace] {
        let refusal = ask_n1(change);
        assert!(refusal.contains("hears it, but n1 does not"), "{refusal}");
    }
    world.heal();
    world.kill(id("n2"));
    world.advance(20 * SECOND);
    begin(&mut world, &lose(&["n2"])).unwrap();
}

/// Otherwise the old owners would delete their data, although the new owner has not copied it.
#[test]
fn a_change_is_cancelled_if_a_new_owner_is_lost() {
    let mut world = World::formed(3);
    write_all(&mut world, id("n1"), "v");
    join(&mut world, &["n4", "n5"]);
    begin(&mut world, &add(&["n4"])).unwrap();
    world.kill(id("n4"));
    world.advance(20 * SECOND);
    let waiting = latest(&mut world).waiting_for;
    assert!(
        waiting.iter().any(|waiting| waiting.why.contains("--lost")),
        "{waiting:?}"
    );
    change(&mut world, &lose(&["n4"]));
    read_all(&mut world, "v");
    change(&mut world, &add(&["n5"]));
    read_all(&mut world, "v");
}

#[test]
fn a_lost_node_that_returns_during_the_change_takes_no_requests() {
    let mut world = World::formed(5);
    world.kill(id("n2"));
    world.kill(id("n3"));
    world.advance(20 * SECOND);
    begin(&mut world, &lose(&["n2"])).unwrap();
    world.start(id("n2"));
    world.advance(5 * SECOND);
    assert_eq!(latest(&mut world).state, "copying", "it waits for n3");
    world.put(id("n2"), "k0", "v", None, strict()).unwrap_err();
    world.start(id("n3"));
    await_state(&mut world, "settled");
    // The lost node gets the ring in answer to its next heartbeat.
    world.advance(SECOND);
    write_all(&mut world, id("n1"), "after");
    read_all(&mut world, "after");
}

#[test]
fn the_directory_of_a_lost_node_never_serves_again() {
    let mut world = World::formed(4);
    write_all(&mut world, id("n1"), "v");
    for other in ["n1", "n3", "n4"] {
        world.cut(id("n2"), id(other));
    }
    world.advance(5 * SECOND);
    let alone = Options {
        w: Some(Level::One),
        ..strict()
    };
    let keys = (0..KEYS).map(|key| format!("k{key}"));
    let written: Vec<String> = keys
        .filter(|key| world.put(id("n2"), key, "alone", None, alone).is_ok())
        .collect();
    assert!(written.len() > KEYS / 2);
    world.kill(id("n2"));
    world.heal();
    world.advance(20 * SECOND);
    change(&mut world, &lose(&["n2"]));
    read_all(&mut world, "v");
    let old = copy(&world, id("n2"));
    let check_refusal = |world: &mut World| {
        for _ in 0..2 {
            world.start(id("n2"));
            world.advance(10 * SECOND);
            assert!(world.node(id("n2")).is_given_up() && !world.ready(id("n2")));
            world.kill(id("n2"));
        }
        read_all(world, "v");
    };
    check_refusal(&mut world);
    world.wipe(id("n2"));
    world.start(id("n2"));
    world.advance(MINUTE);
    change(&mut world, &add(&["n2"]));
    read_all(&mut world, "v");
    world.kill(id("n2"));
    put_back(&world, id("n2"), old);
    check_refusal(&mut world);
}

/// Asks n2 to give up n4, which is down, while the leader does not hear the other voters. The client learns that there was no decision.
fn lose_without_a_decision(world: &mut World) {
    world.kill(id("n4"));
    world.advance(20 * SECOND);
    world.watch.loses_acceptances = true;
    let reply = world.ask(id("n2"), Request::ChangeRing(lose(&["n4"])));
    assert_eq!(reply.unwrap_err().outcome(), annulus_coordinator::Outcome::Unknown);
}

/// Otherwise another change could begin it much later, when n4 is back.
#[test]
fn a_proposal_is_finished_after_its_client_has_given_up() {
    let mut world = World::formed(4);
    lose_without_a_decision(&mut world);
    world.watch.loses_acceptances = false;
    world.advance(5 * SECOND);
    await_state(&mut world, "settled");
}

#[test]
fn a_node_that_is_back_is_not_given_up_by_an_old_proposal() {
    let mut world = World::formed(4);
    world.kill(id("n4"));
    world.advance(20 * SECOND);
    world.watch.lose = vec!["Propose"];
    let follower = world.follower();
    world.ask(follower, Request::ChangeRing(lose(&["n4"]))).unwrap_err();
    world.start(id("n4"));
    world.advance(10 * SECOND);
    world.watch.lose.clear();
    world.advance(10 * SECOND);
    let resize = api::RingChange {
        set: [(
            "n1".to_owned(),
            api::MemberSettings {
                capacity: Some(3.0),
                zone: None,
                machine: None,
                region: None,
            },
        )]
        .into(),
        ..api::RingChange::default()
    };
    change(&mut world, &resize);
    write_all(&mut world, id("n4"), "v");
    let Ok(Answer::Ring(ring)) = world.look(id("n1"), Request::Ring) else {
        panic!("the ring is known");
    };
    assert!(ring.owners.iter().flatten().any(|owner| owner == "n4"));
}

/// Cuts n4 off for a while, and checks that it is still a member afterwards.
fn assert_n4_outlasts_a_cut(world: &mut World, cut: Duration) {
    for other in ["n1", "n2", "n3"] {
        world.cut(id("n4"), id(other));
    }
    world.advance(cut);
    world.heal();
    world.advance(MINUTE);
    assert!(world.node(id("n1")).topology().unwrap().member(id("n4")).is_some());
}

#[test]
fn a_proposal_ends_once_its_node_has_heard_the_lost_one() {
    let mut world = World::formed(4);
    lose_without_a_decision(&mut world);
    world.start(id("n4"));
    world.advance(Duration::from_millis(100));
    world.resume(id("n3"));
    assert_n4_outlasts_a_cut(&mut world, 20 * SECOND);
}

#[test]
fn voters_do_not_give_up_a_node_that_they_heard_a_moment_ago() {
    let mut world = World::formed(4);
    lose_without_a_decision(&mut world);
    world.cut(id("n2"), id("n4"));
    world.start(id("n4"));
    world.resume(id("n3"));
    world.advance(10 * SECOND);
    assert_n4_outlasts_a_cut(&mut world, 4 * SECOND);
}

/// The new owners have taken the hints for the lost nodes. If they deleted them after the cancellation, nobody would have these writes.
#[test]
fn cancelling_the_removal_of_lost_nodes_loses_no_write() {
    let mut world = World::formed(5);
    let lost = ["n3", "n4", "n5"];
    lost.iter().for_each(|node| world.kill(id(node)));
    world.advance(20 * SECOND);
    for key in 0..KEYS {
        world.put(id("n1"), &format!("k{key}"), "v", None, sloppy()).unwrap();
    }
    begin(&mut world, &recover(&lost)).unwrap();
    await_state(&mut world, "joint");
    world.advance(SECOND);
    let id_of_change = latest(&mut world).id;
    world.ask(id("n1"), Request::CancelRingChange(id_of_change)).unwrap();
    lost.iter().for_each(|node| world.start(id(node)));
    world.advance(10 * SECOND);
    lost.iter().for_each(|node| world.empty_given_up(id(node)));
    world.advance(MINUTE);
    read_all(&mut world, "v");
}

/// The change needs a lost node, and cannot be cancelled without a majority of the voters.
#[test]
fn most_nodes_can_be_lost_while_the_ring_changes() {
    let mut world = World::formed(3);
    write_all(&mut world, id("n3"), "v");
    join(&mut world, &["n4"]);
    world.kill(id("n2"));
    begin(&mut world, &add(&["n4"])).unwrap();
    world.advance(5 * SECOND);
    world.kill(id("n1"));
    world.advance(20 * SECOND);
    change(&mut world, &recover(&["n1", "n2"]));
    read_all(&mut world, "v");
}

#[test]
fn writes_that_only_a_new_owner_has_survive_the_loss_of_old_owners() {
    let mut world = World::formed(3);
    join(&mut world, &["n4"]);
    let replace = api::RingChange {
        replace: [("n3".to_owned(), "n4".to_owned())].into(),
        ..api::RingChange::default()
    };
    begin(&mut world, &replace).unwrap();
    await_state(&mut world, "joint");
    for (one, other) in [("n1", "n3"), ("n1", "n4"), ("n2", "n3"), ("n2", "n4")] {
        world.cut(id(one), id(other));
    }
    world.advance(5 * SECOND);
    let one = Options {
        w: Some(Level::One),
        ..strict()
    };
    for key in 0..KEYS {
        world.put(id("n3"), &format!("k{key}"), "v", None, one).unwrap();
    }
    world.kill(id("n2"));
    world.kill(id("n3"));
    world.advance(20 * SECOND);
    world.watch.lose = vec!["CaughtUp"];
    world.heal();
    world.advance(2 * SECOND);
    begin(&mut world, &recover(&["n2", "n3"])).unwrap();
    world.watch.lose.clear();
    await_state(&mut world, "settled");
    read_all(&mut world, "v");
}

/// Only two nodes remain for three copies, but the third copy is gone anyway.
#[test]
fn a_cluster_of_three_can_give_up_a_dead_node_during_a_change() {
    let mut world = World::formed(3);
    write_all(&mut world, id("n1"), "v");
    join(&mut world, &["n4"]);
    begin(&mut world, &add(&["n4"])).unwrap();
    world.kill(id("n3"));
    world.kill(id("n4"));
    world.advance(20 * SECOND);
    let plan = change(&mut world, &lose(&["n3", "n4"]));
    assert!(
        plan.warnings.iter().any(|warning| warning.contains("2 of 3 copies")),
        "{plan:?}"
    );
    read_all(&mut world, "v");
}

/// It must not ask the dead node whether it has voted before.
#[test]
fn a_voter_that_has_lost_its_disk_votes_although_another_one_is_dead() {
    let mut world = World::formed(3);
    world.kill(id("n2"));
    world.wipe(id("n2"));
    world.start(id("n2"));
    world.advance(MINUTE);
    join(&mut world, &["n4"]);
    world.kill(id("n3"));
    begin(&mut world, &add(&["n4"])).unwrap();
    cancel(&mut world);
    await_state(&mut world, "cancelled");
}

/// The old owner still has all data. With one copy of each key, there is no other new owner.
#[test]
fn a_new_owner_that_loses_its_disk_copies_from_the_old_ones_again() {
    let slow = |settings: &mut Settings| {
        settings.replicas = 1;
        settings.catch_up_bytes_per_second = 64 << 10;
    };
    let mut world = World::with(2, slow);
    let value = "v".repeat(20_000);
    write_all(&mut world, id("n1"), &value);
    join(&mut world, &["n3"]);
    begin(&mut world, &add(&["n3"])).unwrap();
    let stage = |world: &World| world.node(id("n1")).topology().unwrap().change().unwrap().stage;
    while stage(&world) != Stage::ReadingNew {
        world.advance(Duration::from_millis(100));
    }
    world.kill(id("n3"));
    world.wipe(id("n3"));
    world.start(id("n3"));
    await_state(&mut world, "settled");
    read_all(&mut world, &value);
}

/// It cancels the first one, which needs the node that is now lost, too.
#[test]
fn a_second_recovery_remembers_the_nodes_that_were_already_lost() {
    let mut world = World::formed(5);
    ["n1", "n2", "n3"].into_iter().for_each(|name| world.kill(id(name)));
    world.advance(20 * SECOND);
    world.watch.lose = vec!["CaughtUp", "Clocks", "ClockHashes"];
    begin(&mut world, &recover(&["n1", "n2", "n3"])).unwrap();
    world.kill(id("n4"));
    world.watch.lose.clear();
    world.advance(20 * SECOND);
    assert_eq!(latest(&mut world).state, "copying", "it waits for n4");
    change(&mut world, &recover(&["n4"]));
}

/// The lost nodes have decided more epochs than the one that recovers the cluster knows.
#[test]
fn lost_nodes_that_return_do_not_overthrow_a_recovered_cluster() {
    let mut world = World::formed(3);
    join(&mut world, &["n4", "n5"]);
    world.kill(id("n3"));
    for _ in 0..5 {
        begin(&mut world, &add(&["n4"])).unwrap();
        cancel(&mut world);
    }
    world.kill(id("n1"));
    world.kill(id("n2"));
    world.kill(id("n4"));
    world.kill(id("n5"));
    world.start(id("n3"));
    world.advance(20 * SECOND);
    change(&mut world, &recover(&["n1", "n2"]));
    write_all(&mut world, id("n3"), "v");
    world.start(id("n1"));
    world.start(id("n2"));
    world.advance(10 * SECOND);
    for lost in ["n1", "n2"].map(id) {
        assert!(!world.ready(lost));
        world.kill(lost);
    }
    read_all(&mut world, "v");
}

#[test]
fn lost_nodes_that_start_together_acknowledge_no_write_as_the_old_cluster() {
    let mut world = World::formed(3);
    let lost = ["n1", "n2"].map(id);
    lost.iter().for_each(|node| world.kill(*node));
    world.advance(20 * SECOND);
    change(&mut world, &recover(&["n1", "n2"]));
    // They hear each other first.
    world.pause(id("n3"));
    lost.iter().for_each(|node| world.start(*node));
    world.advance(SECOND);
    let refused = world.look(id("n1"), put("b", "k", "v", None, Options::default()));
    assert!(matches!(refused, Err(Failure::NotReady { .. })), "{refused:?}");
    world.resume(id("n3"));
    world.advance(10 * SECOND);
    assert!(lost.iter().all(|node| world.node(*node).is_given_up()));
}

/// A node that was added must not wait for a dead one before it votes.
#[test]
fn a_cluster_that_has_grown_can_lose_a_node() {
    let mut world = World::formed(1);
    write_all(&mut world, id("n1"), "v");
    for name in ["n2", "n3", "n4"] {
        world.join(name);
        world.advance(3 * SECOND);
    }
    change(&mut world, &add(&["n2", "n3"]));
    world.kill(id("n3"));
    world.advance(20 * SECOND);
    let spec = api::RingChange {
        replace: [("n3".to_owned(), "n4".to_owned())].into(),
        ..api::RingChange::default()
    };
    change(&mut world, &spec);
    read_all(&mut world, "v");
}

#[test]
fn a_change_names_the_member_that_a_leaving_node_waits_for() {
    let mut world = World::formed(5);
    join(&mut world, &["n6"]);
    world.kill(id("n4"));
    world.advance(20 * SECOND);
    let spec = api::RingChange {
        replace: [("n5".to_owned(), "n6".to_owned())].into(),
        ..api::RingChange::default()
    };
    let warnings = begin(&mut world, &spec).unwrap().warnings;
    world.advance(MINUTE);
    let waiting_for = latest(&mut world).waiting_for;
    assert!(
        waiting_for.iter().any(|waiting| waiting.node == "n4"),
        "{waiting_for:?}"
    );
    assert_eq!(warnings, ["the change waits until n4 can be reached"]);
    world.start(id("n4"));
    await_state(&mut world, "settled");
}

#[test]
fn a_dead_node_is_replaced_from_the_other_owners() {
    let mut world = World::formed(3);
    write_all(&mut world, id("n1"), "v");
    join(&mut world, &["n4"]);
    world.kill(id("n3"));
    world.advance(20 * SECOND);
    let spec = api::RingChange {
        replace: [("n3".to_owned(), "n4".to_owned())].into(),
        ..api::RingChange::default()
    };
    change(&mut world, &spec);
    read_all(&mut world, "v");
    world.kill(id("n1"));
    world.advance(10 * SECOND);
    read_all(&mut world, "v");
}

/// n5 dies while n6 is being added. No owner can catch up.
fn adding_without_n5() -> World {
    let mut world = World::formed(5);
    write_all(&mut world, id("n1"), "v");
    join(&mut world, &["n6"]);
    world.watch.lose = vec!["CaughtUp"];
    begin(&mut world, &add(&["n6"])).unwrap();
    world.kill(id("n5"));
    world
}

#[test]
fn reads_go_on_if_a_new_node_is_lost_while_a_member_is_down() {
    let mut world = adding_without_n5();
    world.kill(id("n6"));
    world.watch.lose.clear();
    world.advance(MINUTE);
    begin(&mut world, &lose(&["n6"])).unwrap();
    world.advance(10 * SECOND);
    assert!(world.ready(id("n1")));
    read_all(&mut world, "v");
    write_all(&mut world, id("n2"), "w");
    world.start(id("n5"));
    await_state(&mut world, "settled");
    read_all(&mut world, "w");
}

#[test]
fn reads_do_not_wait_for_owners_to_compare_after_a_loss_during_a_change() {
    let mut world = adding_without_n5();
    world.advance(MINUTE);
    begin(&mut world, &lose(&["n5"])).unwrap();
    world.advance(SECOND);
    read_all(&mut world, "v");
    world.watch.lose.clear();
    await_state(&mut world, "settled");
    read_all(&mut world, "v");
}
