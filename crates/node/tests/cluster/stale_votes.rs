//! A member returns after voters have accepted its loss. Their votes must neither give it up later, nor keep the ring from changing.

use annulus_coordinator::{Failure, Request};

use crate::epochs::capacity_of_n1;
use crate::forks::empty;
use crate::lost_nodes::{lose, recover};
use crate::ring_changes::{add, await_state, begin, change, join, read_all, remove, write_all};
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

/// `decider` learns that the voters have given up these members, and is killed before it has told anybody. The members return.
fn recover_unannounced(world: &mut World, decider: &str, lost: &[&str]) {
    lost.iter().for_each(|name| world.kill(id(name)));
    world.advance(20 * SECOND);
    world.watch.lose = vec!["Topology"];
    world.ask(id(decider), Request::ChangeRing(recover(lost))).unwrap();
    world.advance(SECOND);
    world.kill(id(decider));
    world.watch.lose.clear();
    lost.iter().for_each(|name| world.start(id(name)));
    world.advance(20 * SECOND);
}

#[test]
fn a_loss_outranks_the_greater_recovery_that_it_overrules() {
    for (request, decides_alone) in [
        (lose(&["n5"]), false),
        (recover(&["n5"]), false),
        (recover(&["n5"]), true),
    ] {
        let mut world = World::formed(5);
        recover_unannounced(&mut world, "n5", &["n3", "n4"]);
        if decides_alone {
            world.watch.lose = vec!["Ballot"];
        }
        begin(&mut world, &request).unwrap();
        world.watch.lose.clear();
        await_state(&mut world, "settled");
        write_all(&mut world, id("n1"), "v");
        world.start(id("n5"));
        world.advance(20 * SECOND);
        assert!(is_member(&world, "n3") && is_member(&world, "n4") && !is_member(&world, "n5"));
        empty(&mut world, "n5");
        read_all(&mut world, "v");
    }
}

/// n1 was given up, so it knows the recovery only from the promises of the others.
#[test]
fn a_node_that_decides_alone_outranks_the_votes_that_it_has_heard_of() {
    let mut world = World::formed(5);
    recover_unannounced(&mut world, "n5", &["n1", "n4"]);
    world.watch.loses_proposals = true;
    begin(&mut world, &recover(&["n5"])).unwrap();
    world.watch.loses_proposals = false;
    await_state(&mut world, "settled");
    world.start(id("n5"));
    world.advance(20 * SECOND);
    assert!(is_member(&world, "n1") && is_member(&world, "n4") && !is_member(&world, "n5"));
}

#[test]
fn a_dropped_recovery_does_not_return_with_a_node_outside_the_ring() {
    let mut world = World::formed(3);
    join(&mut world, &["n4"]);
    recover_unannounced(&mut world, "n4", &["n3"]);
    write_all(&mut world, id("n1"), "v");
    world.start(id("n4"));
    world.advance(20 * SECOND);
    assert!(is_member(&world, "n3"));
    empty(&mut world, "n4");
    read_all(&mut world, "v");
}

#[test]
fn a_loss_is_not_dropped_while_a_member_that_does_not_vote_uses_it() {
    let mut world = World::formed(8);
    let topology = world.node(id("n1")).topology().unwrap().clone();
    let name_of = |node| topology.member(node).unwrap().name.to_string();
    let decider = name_of((&topology.members() - &topology.voters()).pop_first().unwrap());
    let lost = name_of(topology.voters().into_iter().find(|node| *node != id("n1")).unwrap());
    world.kill(id(&lost));
    world.advance(20 * SECOND);
    world.watch.lose = vec!["Topology"];
    world.ask(id(&decider), Request::ChangeRing(lose(&[&lost]))).unwrap();
    world.advance(5 * SECOND);
    world.start(id(&lost));
    world.advance(20 * SECOND);
    world.watch.lose.clear();
    world.advance(MINUTE);
    assert!(!is_member(&world, &lost));
}

#[test]
fn a_voter_does_not_repeat_its_vote_against_a_member_that_it_hears() {
    let mut world = World::formed(5);
    ["n3", "n4"].into_iter().for_each(|name| world.kill(id(name)));
    world.advance(20 * SECOND);
    world.watch.loses_acceptances = true;
    world.send(id("n1"), Request::ChangeRing(lose(&["n3"])));
    world.advance(SECOND);
    // n1 goes on proposing the loss, and nobody makes the votes void while n4 is away.
    world.cut(id("n1"), id("n3"));
    world.start(id("n3"));
    world.advance(5 * SECOND);
    world.watch.loses_acceptances = false;
    world.advance(MINUTE);
    assert!(is_member(&world, "n3"));
}

#[test]
fn a_request_that_voters_may_have_accepted_is_not_refused() {
    let mut world = World::formed(5);
    join(&mut world, &["n6"]);
    world.kill(id("n5"));
    world.advance(20 * SECOND);
    world.watch.loses_proposals = true;
    let client = world.send(id("n2"), Request::ChangeRing(add(&["n6"])));
    world.advance(SECOND / 10);
    // A later ballot leaves a vote for the loss of n5 in its way.
    world.watch.loses_proposals = false;
    world.watch.loses_acceptances = true;
    world.send(id("n1"), Request::ChangeRing(lose(&["n5"])));
    world.advance(10 * SECOND);
    let reply = world.reply(client).unwrap();
    assert!(matches!(reply, Err(Failure::TimedOut { .. })), "{reply:?}");
}

#[test]
fn a_change_that_a_vote_holds_up_says_so_in_the_log() {
    let mut world = World::formed(3);
    world.kill(id("n3"));
    world.advance(20 * SECOND);
    begin(&mut world, &capacity_of_n1(2.0)).unwrap();
    world.watch.loses_acceptances = true;
    world.send(id("n1"), Request::ChangeRing(lose(&["n3"])));
    world.advance(MINUTE);
    let says_why = |line: &String| line.contains("cannot go on to its next epoch: an earlier request to give up n3");
    assert!(world.watch.log.iter().any(says_why), "{:#?}", world.watch.log);
}

/// Only n1 accepts a recovery. n6 decides it alone, and is killed before it has told anybody.
#[test]
fn the_ring_skips_past_a_recovery_that_a_minority_has_accepted() {
    for away in [None, Some("n1"), Some("n3")] {
        let mut world = World::formed(5);
        join(&mut world, &["n6"]);
        ["n4", "n5"].into_iter().for_each(|name| world.kill(id(name)));
        world.advance(20 * SECOND);
        world.watch.lose = vec!["Topology"];
        world.watch.never_asked_to_accept = vec![id("n2"), id("n3")];
        world
            .ask(id("n6"), Request::ChangeRing(recover(&["n4", "n5"])))
            .unwrap();
        world.advance(SECOND);
        world.kill(id("n6"));
        world.watch.lose.clear();
        world.watch.never_asked_to_accept.clear();
        if let Some(name) = away {
            world.kill(id(name));
        }
        ["n4", "n5"].into_iter().for_each(|name| world.start(id(name)));
        world.advance(20 * SECOND);
        if let Some(name) = away {
            begin(&mut world, &capacity_of_n1(2.0)).unwrap();
            // New votes replace the one for the recovery, and all nodes restart.
            world.advance(5 * SECOND);
            for other in ["n1", "n2", "n3", "n4", "n5"]
                .into_iter()
                .filter(|other| *other != name)
            {
                world.kill(id(other));
                world.start(id(other));
            }
            world.start(id(name));
            world.advance(MINUTE);
        }
        world.start(id("n6"));
        world.advance(MINUTE);
        assert!(is_member(&world, "n4") && is_member(&world, "n5"));
    }
}

/// n4 and then n1 decide a recovery, and are killed before they have told anybody. n1 has needed two requests.
#[test]
fn a_third_recovery_outranks_a_second_one_that_has_outranked_the_first() {
    let mut world = World::formed(7);
    recover_unannounced(&mut world, "n4", &["n5", "n6", "n7"]);
    world.watch.loses_proposals = true;
    world.ask(id("n1"), Request::ChangeRing(lose(&["n4"]))).unwrap_err();
    world.watch.lose = vec!["Topology"];
    world.ask(id("n1"), Request::ChangeRing(recover(&["n4"]))).unwrap();
    let second = world.node(id("n1")).topology().unwrap().epoch();
    world.kill(id("n1"));
    world.watch.lose.clear();
    world.watch.loses_proposals = false;
    world.advance(20 * SECOND);
    world
        .ask(id("n2"), Request::ChangeRing(recover(&["n1", "n4"])))
        .unwrap();
    assert!(world.node(id("n2")).topology().unwrap().epoch() > second + 100);
}

/// n1 remembers a great recovery that was never decided. It must not lift n2 and n3 above the smaller one that has given them up since.
#[test]
fn nodes_that_were_given_up_do_not_skip_past_their_loss() {
    let mut world = World::formed(7);
    let late = ["n5", "n6", "n7"];
    late.into_iter().for_each(|name| world.kill(id(name)));
    world.advance(20 * SECOND);
    world.watch.never_asked_to_accept = world.nodes();
    world.watch.lose = vec!["Topology"];
    world.send(id("n1"), Request::ChangeRing(recover(&late)));
    world.advance(SECOND);
    world.kill(id("n1"));
    world.watch.lose.clear();
    world.watch.never_asked_to_accept.clear();
    late.into_iter().for_each(|name| world.start(id(name)));
    world.advance(20 * SECOND);
    change(&mut world, &lose(&["n1"]));
    change(&mut world, &remove(&late));
    ["n2", "n3"]
        .into_iter()
        .chain(late)
        .for_each(|name| world.kill(id(name)));
    world.advance(20 * SECOND);
    change(&mut world, &recover(&["n2", "n3"]));
    world.advance(2 * SECOND);

    world.kill(id("n4"));
    ["n1", "n2", "n3"].into_iter().for_each(|name| world.start(id(name)));
    world.advance(MINUTE);
    world.start(id("n4"));
    world.advance(20 * SECOND);
    assert_eq!(world.node(id("n4")).topology().unwrap().members(), [id("n4")].into());
}
