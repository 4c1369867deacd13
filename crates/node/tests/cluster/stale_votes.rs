//! A member returns after voters have accepted its loss. Their votes must neither give it up later, nor keep the ring from changing.

use annulus_coordinator::{Failure, Request};

use crate::lost_nodes::{lose, recover};
use crate::ring_changes::{add, await_state, begin, change, join, read_all, write_all};
use crate::testbed::{MINUTE, SECOND, World, id};

/// Only n1 accepts that these members are lost. Returns the client that has asked for that.
fn accept_alone(world: &mut World, lost: &[&str]) -> u64 {
    lost.iter().for_each(|name| world.kill(id(name)));
    world.advance(20 * SECOND);
    world.watch.loses_proposals = true;
    let client = world.send(id("n1"), Request::ChangeRing(lose(lost)));
    world.advance(SECOND);
    client
}

/// The same, and n1 restarts, so that only its vote is left.
fn leave_a_vote(world: &mut World, lost: &[&str]) {
    accept_alone(world, lost);
    world.kill(id("n1"));
    world.watch.loses_proposals = false;
    world.start(id("n1"));
    world.advance(20 * SECOND);
}

fn is_member(world: &World, name: &str) -> bool {
    world.node(id("n1")).topology().unwrap().members().contains(&id(name))
}

#[test]
fn a_vote_is_void_once_its_member_has_been_back() {
    let mut world = World::formed(3);
    join(&mut world, &["n4"]);
    leave_a_vote(&mut world, &["n3"]);
    world.start(id("n3"));
    world.advance(5 * SECOND);
    world.kill(id("n3"));
    world.advance(20 * SECOND);
    begin(&mut world, &add(&["n4"])).unwrap();
    world.start(id("n3"));
    await_state(&mut world, "settled");
    assert!(is_member(&world, "n3") && is_member(&world, "n4"));
}

#[test]
fn only_a_request_that_names_a_member_gives_it_up() {
    let mut world = World::formed(3);
    join(&mut world, &["n4"]);
    leave_a_vote(&mut world, &["n3"]);
    let refusal = begin(&mut world, &add(&["n4"])).unwrap_err().to_string();
    assert!(refusal.contains("an earlier request to give up n3"), "{refusal}");
    world.advance(MINUTE);
    assert!(is_member(&world, "n3"));
    change(&mut world, &lose(&["n3"]));
    assert!(!is_member(&world, "n3"));
}

#[test]
fn a_vote_does_not_block_the_loss_of_a_voter_that_may_share_it() {
    let mut world = World::formed(3);
    write_all(&mut world, id("n1"), "v");
    leave_a_vote(&mut world, &["n3"]);
    world.kill(id("n2"));
    world.start(id("n3"));
    world.advance(20 * SECOND);
    change(&mut world, &lose(&["n2"]));
    assert!(is_member(&world, "n3") && !is_member(&world, "n2"));
    read_all(&mut world, "v");
}

#[test]
fn of_two_lost_members_only_the_one_that_stays_away_is_given_up() {
    let mut world = World::formed(5);
    leave_a_vote(&mut world, &["n4", "n5"]);
    world.kill(id("n3"));
    world.start(id("n5"));
    world.advance(20 * SECOND);
    let refusal = begin(&mut world, &lose(&["n4"])).unwrap_err().to_string();
    assert!(refusal.contains("n3"), "{refusal}");
    change(&mut world, &lose(&["n3", "n4"]));
    assert!(is_member(&world, "n5") && !is_member(&world, "n4"));
}

#[test]
fn a_client_hears_that_nothing_has_changed_only_when_that_is_decided() {
    let mut world = World::formed(3);
    let client = accept_alone(&mut world, &["n3"]);
    world.start(id("n3"));
    world.advance(5 * SECOND);
    let reply = world.reply(client).unwrap();
    assert!(matches!(reply, Err(Failure::TimedOut { .. })), "{reply:?}");

    let mut world = World::formed(3);
    let client = accept_alone(&mut world, &["n3"]);
    world.start(id("n3"));
    world.advance(SECOND / 2);
    world.watch.loses_proposals = false;
    world.advance(5 * SECOND);
    let refusal = world.reply(client).unwrap().unwrap_err().to_string();
    assert!(refusal.contains("n3 is back"), "{refusal}");
    assert_eq!(world.node(id("n2")).topology().unwrap().epoch(), 2);
    assert!(is_member(&world, "n3"));
}

/// All voters that run accept the loss of n3, but its proposer never hears that.
fn accept_unnoticed(world: &mut World) {
    world.kill(id("n3"));
    world.advance(20 * SECOND);
    world.watch.loses_acceptances = true;
    world.send(id("n1"), Request::ChangeRing(lose(&["n3"])));
    world.advance(MINUTE);
    world.watch.loses_acceptances = false;
}

#[test]
fn a_loss_that_no_node_has_acted_on_is_dropped_when_its_member_returns() {
    let mut world = World::formed(3);
    write_all(&mut world, id("n1"), "v");
    accept_unnoticed(&mut world);
    world.start(id("n3"));
    world.advance(10 * SECOND);
    assert!(is_member(&world, "n3") && world.node(id("n3")).topology().unwrap().epoch() > 1);
    read_all(&mut world, "v");
}

/// A voter with an empty disk relearns the vote of another one, so that a majority has it.
#[test]
fn a_voter_that_returns_much_later_does_not_complete_a_loss() {
    for loses_disk in [false, true] {
        let mut world = World::formed(3);
        if loses_disk {
            leave_a_vote(&mut world, &["n3"]);
        } else {
            accept_unnoticed(&mut world);
        }
        world.kill(id("n2"));
        world.start(id("n3"));
        world.advance(MINUTE);
        if loses_disk {
            world.wipe(id("n2"));
        }
        world.start(id("n2"));
        world.advance(20 * SECOND);
        assert!(is_member(&world, "n3") && world.node(id("n3")).topology().unwrap().epoch() > 1);
    }
}

#[test]
fn a_change_goes_on_after_a_loss_was_dropped() {
    let mut world = World::formed(3);
    write_all(&mut world, id("n1"), "v");
    join(&mut world, &["n4"]);
    world.watch.lose = vec!["CaughtUp"];
    begin(&mut world, &add(&["n4"])).unwrap();
    accept_unnoticed(&mut world);
    world.start(id("n3"));
    world.advance(10 * SECOND);
    world.watch.lose.clear();
    await_state(&mut world, "settled");
    assert!(is_member(&world, "n3") && is_member(&world, "n4"));
    read_all(&mut world, "v");
}

#[test]
fn a_recovery_is_not_decided_alone_while_a_peer_hears_the_lost_node() {
    let mut world = World::formed(4);
    world.kill(id("n4"));
    world.advance(20 * SECOND);
    world.watch.lose = vec!["Ballot"];
    let client = world.send(id("n1"), Request::ChangeRing(recover(&["n4"])));
    world.cut(id("n1"), id("n4"));
    world.start(id("n4"));
    world.advance(10 * SECOND);
    let refusal = world.reply(client).unwrap().unwrap_err().to_string();
    assert!(refusal.contains("n4 is back"), "{refusal}");
    assert!(is_member(&world, "n4"));
}
