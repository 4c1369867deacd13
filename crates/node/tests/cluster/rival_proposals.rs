//! Operators declare different nodes lost, one after the other or at the same time.

use std::time::Duration;

use annulus_api as api;
use annulus_coordinator::Request;

use crate::lost_nodes::{lose, recover};
use crate::ring_changes::{add, await_state, begin, change, join, read_all, remove, write_all};
use crate::testbed::{SECOND, World, id};

type Loss = fn(&[&str]) -> api::RingChange;

const PAIRS: [[Loss; 2]; 4] = [[lose, lose], [lose, recover], [recover, lose], [recover, recover]];

/// Only `proposer` accepts that `lost` is lost, and dies. Then `lost` returns.
fn accept_alone(world: &mut World, proposer: &str, loss: Loss, lost: &str) {
    world.advance(20 * SECOND);
    world.watch.last_proposed = None;
    world.watch.loses_proposals = true;
    world.send(id(proposer), Request::ChangeRing(loss(&[lost])));
    world.advance(SECOND);
    assert!(world.watch.last_proposed.is_some());
    world.kill(id(proposer));
    world.watch.loses_proposals = false;
    world.start(id(lost));
}

/// Afterwards all nodes are up, so each loss is refused by the two voters that have not accepted it.
fn accept_two_losses(world: &mut World, [first, second]: [Loss; 2]) {
    accept_alone(world, "n1", first, "n3");
    accept_alone(world, "n2", second, "n1");
    world.start(id("n2"));
    world.advance(20 * SECOND);
}

#[test]
fn a_change_begins_after_two_voters_have_each_accepted_a_loss_alone() {
    for losses in PAIRS {
        let mut world = World::formed(3);
        join(&mut world, &["n4"]);
        world.kill(id("n3"));
        accept_two_losses(&mut world, losses);
        change(&mut world, &add(&["n4"]));
        assert_eq!(world.node(id("n1")).topology().unwrap().members().len(), 4);
    }
}

#[test]
fn a_change_goes_on_after_two_voters_have_each_accepted_a_loss_alone() {
    for losses in PAIRS {
        let mut world = World::formed(3);
        write_all(&mut world, id("n1"), "v");
        join(&mut world, &["n4"]);
        world.kill(id("n3"));
        world.advance(20 * SECOND);
        begin(&mut world, &add(&["n4"])).unwrap();
        accept_two_losses(&mut world, losses);
        await_state(&mut world, "settled");
        assert_eq!(world.node(id("n1")).topology().unwrap().members().len(), 4);
        read_all(&mut world, "v");
    }
}

#[test]
fn only_a_loss_that_was_decided_is_confirmed() {
    for [first, second] in PAIRS {
        let mut world = World::formed(5);
        ["n4", "n5"].into_iter().for_each(|name| world.kill(id(name)));
        world.advance(20 * SECOND);
        begin(&mut world, &remove(&["n4", "n5"])).unwrap();
        world.advance(5 * SECOND);
        world.sync_time = Duration::from_millis(50);
        let asked = [("n1", first, "n4"), ("n2", second, "n5")];
        let clients = asked.map(|(node, loss, lost)| (world.send(id(node), Request::ChangeRing(loss(&[lost]))), lost));
        world.advance(10 * SECOND);
        let confirmed = clients.map(|(client, lost)| (lost, world.reply(client).unwrap().is_ok()));
        let topology = world.node(id("n3")).topology().unwrap();
        assert_ne!(confirmed[0].1, confirmed[1].1, "one of the two must win");
        assert_eq!(confirmed, ["n4", "n5"].map(|lost| (lost, topology.is_lost(id(lost)))));
    }
}
