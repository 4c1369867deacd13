//! What it costs to stream partitions to an owner that has nothing of them.

use annulus_protocol::Want;
use annulus_ring::Partitions;

use crate::testbed::{MINUTE, SECOND, World, id, strict};

/// The requests for streams with which a node fills a new disk. There are more partitions than it requests from one peer at a time.
fn refill() -> Vec<Want> {
    let mut world = World::with(3, |settings| {
        settings.partitions = Partitions::new(256).unwrap();
        settings.catch_up_bytes_per_second = 4 << 20;
    });
    let value = "v".repeat(10 << 10);
    for number in 0..1000 {
        let key = format!("k{number}");
        world.put(id("n1"), &key, &value, None, strict()).unwrap();
    }
    world.advance(3 * SECOND);
    world.replace(id("n3"), |_| {});
    world.advance(MINUTE);
    assert_eq!(world.metric(id("n3"), "partitions_recovering"), 0);
    world.watch.wants.retain(|want| want.stream.is_some());
    world.watch.wants
}

/// A second stream would bring each sub-range again that clients have changed meanwhile.
#[test]
fn a_partition_is_streamed_from_one_owner() {
    let (fresh, second): (Vec<Want>, Vec<Want>) = refill()
        .into_iter()
        .filter(|want| !want.continues_stream())
        .partition(|want| want.clock.is_empty());
    assert!(fresh.len() > 200);
    assert_eq!(second.len(), 0, "streams began although the node had the partition");
}

#[test]
fn only_the_first_request_of_a_stream_has_the_clock() {
    let later: Vec<Want> = refill().into_iter().filter(Want::continues_stream).collect();
    assert!(!later.is_empty() && later.iter().all(|want| want.clock.is_empty()));
}
