//! The ring changes although the voters' disks are slow. An overloaded cluster must still be able to grow.

use std::time::Duration;

use crate::lost_nodes::lose;
use crate::ring_changes::{add, begin, join};
use crate::testbed::{MINUTE, SECOND, World, id};

const SLOW: Duration = Duration::from_millis(1200);

/// Whether the ring settles with this many members within five minutes.
fn settles_with(world: &mut World, members: usize) -> bool {
    let until = world.now() + 5 * MINUTE;
    while world.now() < until {
        world.advance(SECOND);
        let topology = world.node(id("n1")).topology().unwrap();
        if topology.change().is_none() && topology.members().len() == members {
            return true;
        }
    }
    false
}

#[test]
fn a_node_is_added_although_syncs_are_slow() {
    let cases = [(700, 700), (1200, 1200), (1900, 1900), (0, 1200), (0, 1900), (1900, 0)];
    let stalls = |&(own, others): &(u64, u64)| {
        let mut world = World::formed(3);
        join(&mut world, &["n4"]);
        world.sync_time = Duration::from_millis(others);
        world.slow_disk = Some((id("n1"), Duration::from_millis(own)));
        // The client may hear that there is no decision yet.
        let _ = begin(&mut world, &add(&["n4"]));
        !settles_with(&mut world, 4)
    };
    assert_eq!(cases.into_iter().filter(stalls).collect::<Vec<_>>(), []);
}

/// The others have accepted the next stage already, so a proposer first waits for the silent voter's promise.
#[test]
fn a_change_goes_on_although_one_voter_is_silent_and_the_others_are_slow() {
    let mut world = World::formed(3);
    join(&mut world, &["n4"]);
    begin(&mut world, &add(&["n4"])).unwrap();
    world.watch.deaf = vec![(id("n3"), "Log")];
    world.watch.loses_acceptances = true;
    world.advance(10 * SECOND);
    world.sync_time = SLOW;
    world.advance(MINUTE);
    world.watch.loses_acceptances = false;
    assert!(settles_with(&mut world, 4));
}

#[test]
fn an_emptied_voter_gets_its_votes_back_from_slow_ones() {
    let mut world = World::formed(3);
    world.sync_time = SLOW;
    world.slow_disk = Some((id("n3"), Duration::ZERO));
    world.replace(id("n3"), |_| {});
    world.advance(2 * MINUTE);
    world.sync_time = Duration::ZERO;
    world.kill(id("n2"));
    world.advance(20 * SECOND);
    begin(&mut world, &lose(&["n2"])).unwrap();
}
