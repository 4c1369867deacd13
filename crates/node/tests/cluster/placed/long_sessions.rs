//! Sessions that have forgotten what they had seen keep their guarantees while a bucket moves.

use annulus_ring::NodeId;

use super::fewer::CATCHING_UP;
use super::*;
use crate::ring_changes::latest;
use crate::sessions::Client;
use crate::testbed::COMMITS;

const SHORT_TOKEN: usize = 150;

fn keys() -> impl Iterator<Item = String> {
    (0..40).map(|number| format!("k{number}"))
}

/// Moves the bucket `b`, and holds the change in a stage. All owners have caught up, but the next stage cannot be decided.
fn hold_move(world: &mut World, from: &[(&str, u8)], to: &[(&str, u8)], held: Stage) {
    declare(world, "b", regions(from, None)).unwrap();
    world.advance(5 * SECOND);
    let moved = crate::testbed::declaring(Bucket::parse("b").unwrap(), regions(to, None));
    world.send(id("n1"), moved);
    while stage(world, "n1") != Some(Stage::WritingBoth) {
        if !world.deliver(None) {
            world.advance(SECOND / 1000);
        }
    }
    if held == Stage::ReadingNew {
        // n1 must not finish its work in the last stage, or the end would be proposed.
        world.watch.deaf = vec![(id("n1"), COMMITS)];
        await_stage(world, "n2", Some(held));
        (world.watch.deaf, world.watch.lose) = (Vec::new(), [&CATCHING_UP[..], &["ClockHashes", "Clocks"]].concat());
    } else {
        world.watch.lose = vec!["Log"];
    }
    world.advance(15 * SECOND);
    assert_eq!(stage(world, "n1"), Some(held));
}

fn moving_from_n2_to_n1(held: Stage) -> World {
    let mut world = World::with(2, |settings| {
        settings.session_bytes = SHORT_TOKEN;
        settings.region = if settings.name.as_str() == "n1" { "eu" } else { "us" }.to_owned();
    });
    hold_move(&mut world, &[("us", 1)], &[("eu", 1)], held);
    world
}

fn miss_writes(world: &mut World, node: NodeId) {
    let kinds = CATCHING_UP.into_iter().chain(["Write", "Relay", "Forward"]);
    world.watch.deaf = kinds.map(|kind| (node, kind)).collect();
}

#[track_caller]
fn assert_seen(world: &mut World, client: &mut Client, node: NodeId) {
    for key in keys() {
        let found = client.get(world, node, &key, level(Level::One));
        assert_eq!(found.unwrap(), ["v"], "{key}");
    }
}

/// The two old owners that have the writes are a majority. But only one of them may stay, and one of two is no majority.
#[test]
fn a_session_sees_its_writes_when_fewer_owners_answer_reads() {
    let mut world = World::with(3, |settings| settings.session_bytes = SHORT_TOKEN);
    let ([near, behind], mut client) = (["n1", "n3"].map(id), Client::default());
    hold_move(&mut world, &[("default", 3)], &[("default", 2)], Stage::WritingBoth);
    miss_writes(&mut world, behind);
    for key in keys() {
        let request = put("b", &key, "v", None, level(Level::One));
        client.ask(&mut world, near, request).unwrap();
        world.advance(SECOND / 2);
    }
    assert!(world.metric(near, "session_partitions_dropped_total") > 0);

    world.watch.lose.clear();
    await_stage(&mut world, "n3", Some(Stage::ReadingNew));
    assert_seen(&mut world, &mut client, behind);
}

/// The writes fail, because they reach only the owner in one ring. But the session reads them there, and then the other ring answers reads.
#[test]
fn a_session_does_not_go_back_when_reads_move() {
    for (held, [first, second]) in [(Stage::WritingBoth, ["n2", "n1"]), (Stage::ReadingNew, ["n1", "n2"])] {
        let (mut world, mut client) = (moving_from_n2_to_n1(held), Client::default());
        miss_writes(&mut world, id(second));
        for key in keys() {
            world.put(id(first), &key, "v", None, strict()).unwrap_err();
        }
        assert_seen(&mut world, &mut client, id(first));
        assert!(world.metric(id(first), "session_partitions_dropped_total") > 0);

        world.watch.lose.clear();
        let next = if held == Stage::ReadingNew {
            let change = latest(&mut world).id;
            world.ask(id("n1"), Request::CancelRingChange(change)).unwrap();
            Stage::WritingBoth
        } else {
            Stage::ReadingNew
        };
        await_stage(&mut world, second, Some(next));
        assert_seen(&mut world, &mut client, id(second));
    }
}

#[test]
fn a_session_goes_on_when_the_old_owner_is_first_to_hear_that_the_move_has_ended() {
    let (mut world, mut client) = (moving_from_n2_to_n1(Stage::ReadingNew), Client::default());
    for key in keys() {
        let request = put("b", &key, "v", None, strict());
        client.ask(&mut world, id("n1"), request).unwrap();
    }
    world.watch.lose.clear();
    world.watch.deaf = vec![(id("n1"), COMMITS)];
    await_stage(&mut world, "n2", None);
    assert_seen(&mut world, &mut client, id("n1"));
    assert_eq!(stage(&world, "n1"), Some(Stage::ReadingNew));
}
