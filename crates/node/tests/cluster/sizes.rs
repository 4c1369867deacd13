//! The sizes of small buckets are exact, and those of large ones are close.

use annulus_api as api;
use annulus_coordinator::{Answer, BucketSpec, Consistency, Options, Request};
use annulus_ring::Bucket;

use crate::testbed::{SECOND, World, id, put};

fn fill(world: &mut World, bucket: &str, keys: usize, value_bytes: usize) {
    let value = "x".repeat(value_bytes);
    for number in 0..keys {
        let request = put(bucket, &format!("k{number}"), &value, None, Options::default());
        world.ask(id("n1"), request).unwrap();
    }
    world.advance(SECOND);
}

fn sizes(world: &mut World) -> Vec<api::BucketSize> {
    match world.ask(id("n1"), Request::Sizes) {
        Ok(Answer::Sizes(sizes)) => sizes.buckets,
        other => panic!("{other:?}"),
    }
}

fn declare(world: &mut World, name: &str, consistency: Option<Consistency>) {
    let spec = BucketSpec {
        consistency,
        ..BucketSpec::default()
    };
    let request = crate::testbed::declaring(Bucket::parse(name).unwrap(), spec);
    world.ask(id("n1"), request).unwrap();
    world.advance(4 * SECOND);
}

#[test]
fn small_buckets_are_counted_exactly_also_while_a_node_is_down() {
    let mut world = World::formed(4);
    declare(&mut world, "empty", None);
    declare(&mut world, "locks", Some(Consistency::Strong));
    fill(&mut world, "carts", 300, 1000);
    fill(&mut world, "locks", 40, 10);
    for _ in 0..2 {
        let sizes = sizes(&mut world);
        let counts = sizes
            .iter()
            .map(|size| (size.bucket.as_str(), size.keys, size.sampled_share));
        assert_eq!(
            counts.collect::<Vec<_>>(),
            [("carts", 300, 1.0), ("empty", 0, 1.0), ("locks", 40, 1.0)]
        );
        assert!((300_000..360_000).contains(&sizes[0].bytes), "{sizes:?}");
        if world.is_running(id("n4")) {
            world.kill(id("n4"));
            world.advance(15 * SECOND);
        }
    }
}

#[test]
fn large_buckets_are_estimated_from_a_part() {
    let mut world = World::formed(1);
    declare(&mut world, "strong", Some(Consistency::Strong));
    fill(&mut world, "eventual", 1000, 4000);
    fill(&mut world, "strong", 1000, 4000);
    let sizes = sizes(&mut world);
    assert_eq!(sizes.len(), 2);
    for size in sizes {
        assert!(size.sampled_share < 0.5 && (800..1200).contains(&size.keys), "{size:?}");
    }
}
