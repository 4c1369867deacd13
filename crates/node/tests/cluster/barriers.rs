//! A source tells a link whether it has passed the barrier that a switch waits for.

use std::time::Duration;

use annulus_causality::Origin;
use annulus_coordinator::{Answer, Asked, Barrier, FollowRequest, Follower, HeldKeys, Request};

use crate::ring_changes::{add, change, join, write_all};
use crate::testbed::{SECOND, World, bucket, id};

/// The token of the page, and where it is.
fn ask(world: &mut World, asked: Asked, since: Option<String>, barrier: Option<&str>) -> (String, Barrier) {
    let request = FollowRequest {
        bucket: bucket(),
        receiver: Origin(7),
        since,
        held: HeldKeys {
            asked,
            ..HeldKeys::default()
        },
        limit: 1000,
        wait: Duration::ZERO,
        follower: Follower {
            checked_loss: u64::MAX,
            barrier: barrier.map(str::to_owned),
        },
    };
    match world.ask(id("n1"), Request::Follow(Box::new(request))) {
        Ok(Answer::Followed(followed)) => (followed.page.unwrap().token, followed.facts.barrier),
        other => panic!("{other:?}"),
    }
}

/// Reads pages for five seconds.
fn follow(world: &mut World, token: &mut String, barrier: &str) -> Vec<Barrier> {
    let next = |_| {
        world.advance(SECOND / 2);
        let (next, barrier) = ask(world, Asked::All, Some(token.clone()), Some(barrier));
        *token = next;
        barrier
    };
    (0..10).map(next).collect()
}

/// Otherwise a switch during a move would take no writes until the link renews the barrier by itself.
#[test]
fn only_a_change_of_the_ring_outdates_a_barrier() {
    let mut world = World::formed(3);
    join(&mut world, &["n4"]);
    world.advance(10 * SECOND);
    let (mut token, _) = ask(&mut world, Asked::Ends, None, None);
    write_all(&mut world, id("n1"), "v");
    let (barrier, _) = ask(&mut world, Asked::Ends, None, None);
    let told = follow(&mut world, &mut token, &barrier);
    assert!(
        !told.contains(&Barrier::Outdated) && told.ends_with(&[Barrier::Passed]),
        "{told:?}"
    );

    change(&mut world, &add(&["n4"]));
    assert_eq!(follow(&mut world, &mut token, &barrier).pop(), Some(Barrier::Outdated));
    let (renewed, _) = ask(&mut world, Asked::Ends, None, None);
    assert_eq!(follow(&mut world, &mut token, &renewed).pop(), Some(Barrier::Passed));
}
