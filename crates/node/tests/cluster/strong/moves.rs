//! Groups follow the ring while they serve.

use annulus_coordinator::{BucketPatch, Patch};
use annulus_ring::{Regions, Stage};

use super::*;
use crate::ring_changes::{add, begin, latest, names, remove};

/// Writes and reads all groups until the latest change has this state. Then the owners of each group must be its voters.
fn serve_until(world: &mut World, node: NodeId, state: &str) {
    for round in 0.. {
        assert!(round < 300, "{:?}", latest(world));
        world.write_all(node, &round.to_string());
        world.advance(SECOND / 5);
        world.assert_all(node, &round.to_string());
        if latest(world).state == state {
            break;
        }
    }
    for tag in tags() {
        let mut owners = world.location(node, &tag).owners;
        let mut voters = world.location(id(&owners[0]), &tag).group.unwrap().voters;
        [&mut owners, &mut voters].into_iter().for_each(|names| names.sort());
        assert_eq!(voters, owners);
    }
}

fn join(world: &mut World, names: &[&str]) {
    names.iter().for_each(|name| world.join(name));
    world.advance(2 * SECOND);
}

#[test]
fn all_nodes_are_replaced() {
    let (mut world, new) = (World::strong(3), ["n4", "n5", "n6"]);
    world.write(id("n1"), put(&key("kept"), "1")).unwrap();
    join(&mut world, &new);
    begin(
        &mut world,
        &api::RingChange {
            add: names(&new),
            ..remove(&["n1", "n2", "n3"])
        },
    )
    .unwrap();
    serve_until(&mut world, id("n1"), "settled");
    assert_eq!(world.groups(id("n1")).held, 0);
    ["n1", "n2", "n3", "n4"]
        .into_iter()
        .for_each(|name| world.kill(id(name)));
    assert_eq!(world.read(id("n5"), &key("kept")), Ok(Some("1".into())));
}

#[test]
fn single_node_grows_and_halves_its_partitions() {
    let mut world = World::strong(1);
    join(&mut world, &["n2", "n3"]);
    begin(
        &mut world,
        &api::RingChange {
            partitions: Some(512),
            ..add(&["n2", "n3"])
        },
    )
    .unwrap();
    serve_until(&mut world, id("n1"), "settled");
    world.write_all(id("n1"), "last");
    world.kill(id("n1"));
    world.assert_all(id("n2"), "last");
}

#[test]
fn voters_move_back_when_the_change_is_cancelled() {
    for delay in [0, 1, 10] {
        let (mut world, node) = (World::strong(3), id("n1"));
        join(&mut world, &["n4", "n5"]);
        let plan = begin(&mut world, &add(&["n4", "n5"])).unwrap();
        while world.node(node).topology().unwrap().change().unwrap().stage != Stage::ReadingNew {
            world.advance(SECOND / 100);
        }
        world.advance(SECOND / 20 * delay);
        world.ask(node, Request::CancelRingChange(plan.id.unwrap())).unwrap();
        serve_until(&mut world, node, "cancelled");
    }
}

#[test]
fn lost_node_is_removed() {
    let mut world = World::strong(4);
    world.kill(id("n4"));
    world.advance(15 * SECOND);
    begin(
        &mut world,
        &api::RingChange {
            lost: names(&["n4"]),
            ..api::RingChange::default()
        },
    )
    .unwrap();
    serve_until(&mut world, id("n1"), "settled");
    world.kill(id("n3"));
    world.write_all(id("n1"), "last");
}

/// scylladb/scylladb #7243.
#[test]
fn partition_during_a_move_does_not_split_a_history() {
    let (mut world, old, new) = (World::strong(3), ["n1", "n2", "n3"], ["n4", "n5", "n6"]);
    join(&mut world, &new);
    begin(
        &mut world,
        &api::RingChange {
            add: names(&new),
            ..remove(&old)
        },
    )
    .unwrap();
    while world.node(id("n4")).topology().unwrap().change().unwrap().stage != Stage::ReadingNew {
        world.advance(SECOND / 100);
    }
    old.iter()
        .for_each(|old| new.iter().for_each(|new| world.cut(id(old), id(new))));
    world.advance(3 * SECOND);
    for tag in tags() {
        let lock = || lock(&format!("{{{tag}}}/lock"), 3600 * SECOND);
        assert!(world.write(id("n1"), lock()).is_err() || world.write(id("n4"), lock()).is_err());
    }
    world.heal();
    world.advance(3 * SECOND);
    serve_until(&mut world, id("n4"), "settled");
}

#[test]
fn home_leads_and_may_go_dark() {
    let regions = ["eu", "eu", "us", "us", "ap"];
    let mut world = World::with(5, |settings| {
        settings.strong_groups = GROUPS;
        settings.region = regions[settings.name.as_str()[1..].parse::<usize>().unwrap() - 1].to_owned();
    });
    let regions = Some(Regions::new([("eu", 2), ("us", 2), ("ap", 1)], Some("us")).unwrap());
    let Ok(Answer::Bucket(view)) = world.ask(
        id("n1"),
        crate::testbed::declaring(bucket(), BucketSpec { regions, ..spec() }),
    ) else {
        panic!()
    };
    assert_eq!(view.survives, api::Survives::Region);
    world.advance(4 * SECOND);
    world.write_all(id("n1"), "1");
    assert_eq!(
        world.groups(id("n3")).led + world.groups(id("n4")).led,
        u64::from(GROUPS)
    );
    ["n3", "n4"].into_iter().for_each(|name| world.pause(id(name)));
    let since = world.now();
    world.assert_all(id("n1"), "1");
    world.write_all(id("n5"), "2");
    assert!(world.now() - since < 5 * SECOND);
}

/// A bucket with a key in each group. Nothing scrubs it.
fn unscrubbed(copies: u8) -> World {
    let mut world = World::with(3, |settings| {
        settings.strong_groups = GROUPS;
        settings.scrub_bytes_per_second = 0;
    });
    let spec = BucketSpec {
        n: Some(copies),
        ..spec()
    };
    world.ask(id("n1"), crate::testbed::declaring(bucket(), spec)).unwrap();
    world.advance(4 * SECOND);
    world.write_all(id("n1"), "1");
    world.advance(SECOND);
    world
}

fn set_copies(world: &mut World, copies: u8) {
    let patch = BucketPatch {
        n: Patch::Set(copies),
        ..BucketPatch::default()
    };
    world
        .ask(id("n1"), Request::PatchBucket(bucket(), Box::new(patch)))
        .unwrap();
}

#[test]
fn the_only_voter_that_stays_checks_its_records_first() {
    for node in ["n1", "n2", "n3"] {
        let mut world = unscrubbed(3);
        tags().iter().for_each(|tag| world.damage(id(node), tag));
        set_copies(&mut world, 1);
        world.advance(60 * SECOND);
        assert_eq!(latest(&mut world).state, "settled");
        world.assert_all(id("n1"), "1");
    }
}

#[test]
fn the_only_voter_checks_its_records_before_a_cancellation_ends() {
    let mut world = unscrubbed(1);
    let tag = tags()
        .into_iter()
        .find(|tag| world.location(id("n1"), tag).owners == ["n1"]);
    world.watch.deaf = vec![(id("n3"), "CaughtUp")];
    set_copies(&mut world, 3);
    world.advance(20 * SECOND);
    assert_eq!(latest(&mut world).state, "copying");
    world.damage(id("n1"), &tag.unwrap());
    let change = latest(&mut world).id;
    world.ask(id("n1"), Request::CancelRingChange(change)).unwrap();
    world.advance(60 * SECOND);
    assert_eq!(world.node(id("n1")).topology().unwrap().change(), None);
    world.assert_all(id("n1"), "1");
}

#[test]
fn closed_groups_without_a_bucket_hold_up_nothing() {
    let single = || BucketSpec { n: Some(1), ..spec() };
    let (mut world, node) = (World::strong_as(4, single()), id("n1"));
    world.ask(node, Request::DropBucket(bucket())).unwrap();
    world.kill(id("n4"));
    world.advance(15 * SECOND);
    let lost = api::RingChange {
        lost: names(&["n4"]),
        ..api::RingChange::default()
    };
    begin(&mut world, &lost).unwrap();
    world.advance(30 * SECOND);
    assert_eq!(latest(&mut world).state, "settled");
    assert_eq!(world.groups(node).closed, 0);
    // For a moment, this node then does not know whether the others have its catalog.
    let other = annulus_ring::Bucket::parse("other").unwrap();
    world
        .ask(node, crate::testbed::declaring(other, BucketSpec::default()))
        .unwrap();
    world.ask(node, crate::testbed::declaring(bucket(), single())).unwrap();
    world.advance(2 * SECOND);
    world.write_all(node, "1");
}

#[test]
fn full_node_is_relieved_or_replaced() {
    for removed in [&[][..], &["n3"]] {
        let mut world = World::strong(3);
        join(&mut world, &["n4"]);
        world.free_space(id("n3"), 0);
        world.advance(2 * SECOND);
        world.write_all(id("n1"), "1");
        begin(
            &mut world,
            &api::RingChange {
                add: names(&["n4"]),
                ..remove(removed)
            },
        )
        .unwrap();
        world.advance(30 * SECOND);
        assert_eq!(latest(&mut world).state, "settled");
        world.free_space(id("n3"), u64::MAX);
        world.advance(5 * SECOND);
        world.kill(id("n1"));
        world.assert_all(id("n2"), "1");
    }
}

fn declare_other(world: &mut World, spec: BucketSpec) -> Result<Answer, Failure> {
    let other = annulus_ring::Bucket::parse("other").unwrap();
    world.ask(id("n2"), crate::testbed::declaring(other, spec))
}

#[test]
fn a_bucket_without_regions_gets_other_copies_and_regions_and_leaves_the_others_alone() {
    let mut world = World::strong(4);
    world.write(id("n1"), put(&key("kept"), "1")).unwrap();
    declare_other(&mut world, spec()).unwrap();
    world.advance(4 * SECOND);
    let in_regions = Regions::new([("default", 4)], None).ok();
    for (n, regions, copies) in [(Some(1), None, 1), (None, in_regions, 4), (Some(2), None, 2)] {
        let moved = BucketSpec { n, regions, ..spec() };
        let Ok(Answer::Bucket(view)) = world.ask(id("n1"), crate::testbed::declaring(bucket(), moved)) else {
            panic!("the bucket does not move to {copies} copies")
        };
        assert!(view.change.is_some());
        serve_until(&mut world, id("n1"), "settled");
        assert_eq!(world.location(id("n1"), &key("kept")).owners.len(), copies);
    }
    assert_eq!(world.read(id("n3"), &key("kept")), Ok(Some("1".into())));
    assert!(
        matches!(declare_other(&mut world, spec()), Ok(Answer::Bucket(view)) if view.n == 3 && view.change.is_none())
    );
}

#[test]
fn a_bucket_that_shares_its_groups_says_why_it_does_not_move() {
    let mut world = World::with(3, |settings| {
        (settings.strong_groups, settings.own_groups) = (GROUPS, 1)
    });
    declare_other(&mut world, spec()).unwrap();
    world.advance(4 * SECOND);
    world
        .ask(id("n1"), crate::testbed::declaring(bucket(), spec()))
        .unwrap();
    world.advance(4 * SECOND);
    world.write(id("n1"), put(&key("kept"), "1")).unwrap();
    let fewer = BucketSpec { n: Some(2), ..spec() };
    let refused = world
        .ask(id("n1"), crate::testbed::declaring(bucket(), fewer))
        .unwrap_err();
    assert!(refused.to_string().contains("shares its groups"), "{refused}");
}
