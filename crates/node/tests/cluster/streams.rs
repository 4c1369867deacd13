//! What it costs to stream partitions to an owner that has nothing of them.

use std::collections::BTreeSet;

use annulus_protocol::Want;
use annulus_ring::Partitions;

use crate::testbed::{SECOND, World, id, strict};

/// The requests for streams with which a node fills a new disk. There are more partitions than it requests from one peer at a time.
fn refill(has_clients: bool) -> Vec<Want> {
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
    for _ in 0..1200 {
        if has_clients {
            world.get(id("n1"), "k0", strict()).unwrap();
        }
        world.advance(SECOND / 20);
    }
    assert_eq!(world.metric(id("n3"), "partitions_recovering"), 0);
    world.watch.wants.retain(|want| want.stream.is_some());
    world.watch.wants
}

/// A second stream would bring each sub-range again that clients have changed meanwhile.
#[test]
fn a_partition_is_streamed_from_one_owner() {
    let (fresh, second): (Vec<Want>, Vec<Want>) = refill(false)
        .into_iter()
        .filter(|want| !want.continues_stream())
        .partition(|want| want.clock.is_empty());
    assert!(fresh.len() > 200);
    assert_eq!(second.len(), 0, "streams began although the node had the partition");
}

#[test]
fn only_the_first_request_of_a_stream_has_the_clock() {
    let later: Vec<Want> = refill(false).into_iter().filter(Want::continues_stream).collect();
    assert!(!later.is_empty() && later.iter().all(|want| want.clock.is_empty()));
}

/// While clients are active, pages are small, and most partitions need several.
#[test]
fn few_partitions_are_half_streamed_at_a_time() {
    let later: Vec<Want> = refill(true).into_iter().filter(Want::continues_stream).collect();
    let partitions = |wants: &[Want]| wants.iter().map(|want| want.partition).collect::<BTreeSet<_>>();
    let (first_half, second_half) = later.split_at(later.len() / 2);
    let in_both = partitions(first_half).intersection(&partitions(second_half)).count();
    assert!(partitions(&later).len() > 150 && in_both < 40, "{in_both}");
}
