//! New buckets of every kind are declared while a change of the ring waits for a node that is down.

use annulus_coordinator::Consistency;

use super::*;
use crate::ring_changes::{add, await_state, begin, join, latest, remove};

const BUCKETS: [&str; 3] = ["strong", "placed", "both"];

fn declare_all(world: &mut World) {
    let strong = |spec| BucketSpec {
        consistency: Some(Consistency::Strong),
        r: None,
        w: None,
        ..spec
    };
    let placed = || regions(&[("default", 3)], None);
    for (bucket, spec) in BUCKETS
        .into_iter()
        .zip([strong(BucketSpec::default()), placed(), strong(placed())])
    {
        declare(world, bucket, spec).unwrap();
    }
}

fn keys() -> impl Iterator<Item = (&'static str, String)> {
    BUCKETS
        .into_iter()
        .flat_map(|bucket| (0..20).map(move |key| (bucket, format!("k{key}"))))
}

fn check_all(world: &mut World) {
    for (bucket, key) in keys() {
        let answer = world.ask(id("n2"), on_key(bucket, &key, Operation::Get, Options::default()));
        assert!(format!("{answer:?}").contains("kept"), "{bucket}/{key}: {answer:?}");
    }
}

/// n3 dies in this stage. The buckets get their keys, and keep them whether the change then settles or is cancelled.
fn declare_in(stage: Stage, change: impl Fn(&mut World)) {
    for is_cancelled in [false, true] {
        let mut world = World::formed(4);
        world.sync_time = Duration::from_millis(50);
        change(&mut world);
        await_stage(&mut world, "n3", Some(stage));
        world.kill(id("n3"));
        world.sync_time = Duration::from_millis(1);
        world.advance(10 * SECOND);
        declare_all(&mut world);
        for (bucket, key) in keys() {
            world
                .ask(id("n1"), put(bucket, &key, "kept", None, Options::default()))
                .unwrap();
        }
        check_all(&mut world);
        let waiting = latest(&mut world);
        assert!(
            waiting.waiting_for.iter().any(|waiting| waiting.node == "n3"),
            "{waiting:?}"
        );
        if is_cancelled {
            world.send(id("n1"), Request::CancelRingChange(waiting.id));
            world.advance(SECOND);
        }
        world.start(id("n3"));
        await_state(&mut world, if is_cancelled { "cancelled" } else { "settled" });
        world.advance(5 * SECOND);
        world.kill(id("n1"));
        world.advance(10 * SECOND);
        check_all(&mut world);
    }
}

#[test]
fn while_a_node_is_added() {
    for stage in [Stage::Copying, Stage::WritingBoth, Stage::ReadingNew] {
        declare_in(stage, |world| {
            join(world, &["n5"]);
            begin(world, &add(&["n5"])).unwrap();
        });
    }
}

#[test]
fn while_a_node_is_removed() {
    for stage in [Stage::Copying, Stage::WritingBoth, Stage::ReadingNew] {
        declare_in(stage, |world| drop(begin(world, &remove(&["n4"])).unwrap()));
    }
}

#[test]
fn while_a_bucket_is_split_off() {
    for stage in [Stage::Announced, Stage::SharingClocks, Stage::SharingCounters] {
        declare_in(stage, |world| {
            world.put(id("n1"), "k", "v", None, Options::default()).unwrap();
            declare(world, "b", regions(&[("default", 2)], None)).unwrap();
        });
    }
}
