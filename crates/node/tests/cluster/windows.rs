//! Counters that expire: a window begins with the first increment, and ends on all nodes.

use std::num::NonZeroI64;
use std::time::Duration;

use annulus_causality::{Change, ConflictPolicy, Count};
use annulus_coordinator::{Answer, BucketSpec, FOREVER, Failure, Level, Operation, Options};
use annulus_ring::{Bucket, NodeId};

use crate::testbed::{MINUTE, SECOND, World, id, on_key};

fn declare(world: &mut World, ttl: Option<Duration>) -> Result<Answer, Failure> {
    let spec = BucketSpec {
        conflicts: Some(ConflictPolicy::Counter),
        ttl,
        ..BucketSpec::default()
    };
    world.ask(id("n1"), crate::testbed::declaring(Bucket::parse("b").unwrap(), spec))
}

fn counters(nodes: usize, ttl: Option<Duration>) -> World {
    let mut world = World::formed(nodes);
    declare(&mut world, ttl).unwrap();
    world
}

fn increment(world: &mut World, node: NodeId, by: i64, ttl: Option<Duration>) -> Result<Option<Count>, Failure> {
    let change = Change::Increment(NonZeroI64::new(by).unwrap());
    let options = Options {
        w: Some(Level::One),
        ttl,
        ..Options::default()
    };
    let operation = Operation::Change { change, token: None };
    match world.ask(node, on_key("b", "k", operation, options))? {
        Answer::Written(written) => Ok(written.count),
        other => panic!("{other:?}"),
    }
}

fn value(count: Result<Option<Count>, Failure>) -> i128 {
    count.unwrap().expect("an owner has counted").value
}

/// What a reader sees: the count, and when it expires.
fn shown(world: &mut World, node: NodeId) -> Option<(String, Option<u64>)> {
    let found = world.get(node, "k", Options::default()).unwrap();
    let version = found.versions.first()?;
    Some((String::from_utf8(version.value.to_vec()).unwrap(), version.expires))
}

#[test]
fn a_window_begins_with_the_first_increment_and_is_not_prolonged() {
    let ttl = Some(MINUTE);
    // The `ttl` of an increment and that of its bucket do the same.
    for (of_bucket, of_increment) in [(None, ttl), (ttl, None)] {
        let mut world = counters(4, of_bucket);
        let (owners, fallbacks) = world.preference("k");
        let first = increment(&mut world, owners[0], 1, of_increment).unwrap().unwrap();
        assert!(first.expires.is_some());
        for (number, node) in [owners[1], owners[2], fallbacks[0], owners[0]].into_iter().enumerate() {
            world.advance(10 * SECOND);
            let next = increment(&mut world, node, 1, of_increment).unwrap().unwrap();
            assert_eq!((next.value, next.expires), (number as i128 + 2, first.expires));
        }
        assert_eq!(shown(&mut world, owners[1]), Some(("5".to_owned(), first.expires)));
        world.advance(21 * SECOND);
        for node in [owners[0], owners[1], fallbacks[0]] {
            assert_eq!(shown(&mut world, node), None);
        }
        assert!(world.list(id("n1"), "", 10).unwrap().keys.is_empty());
        // Each owner still stores its former total.
        for (number, &owner) in owners.iter().enumerate() {
            assert_eq!(value(increment(&mut world, owner, 1, of_increment)), number as i128 + 1);
        }
        world.advance(4 * MINUTE);
        assert_eq!(value(increment(&mut world, owners[0], 1, of_increment)), 1);
    }
}

#[test]
fn an_increment_without_a_ttl_joins_the_window_but_never_expires_alone() {
    let mut world = counters(3, None);
    let (owners, _) = world.preference("k");
    assert_eq!(value(increment(&mut world, owners[0], 5, Some(MINUTE))), 5);
    assert_eq!(value(increment(&mut world, owners[1], -1, None)), 4);
    world.advance(2 * MINUTE);
    assert_eq!(shown(&mut world, owners[2]), None);
    assert_eq!(value(increment(&mut world, owners[1], 100, None)), 100);
    assert_eq!(value(increment(&mut world, owners[1], 1, Some(MINUTE))), 101);
    assert_eq!(value(increment(&mut world, owners[1], 1000, Some(FOREVER))), 1101);
    world.advance(2 * MINUTE);
    assert_eq!(shown(&mut world, owners[2]), Some(("1100".to_owned(), None)));
}

#[test]
fn each_side_of_a_split_network_has_a_window() {
    let mut world = counters(3, None);
    let (owners, _) = world.preference("k");
    world.cut(owners[0], owners[1]);
    world.cut(owners[0], owners[2]);
    assert_eq!(value(increment(&mut world, owners[0], 1, Some(MINUTE))), 1);
    world.advance(20 * SECOND);
    assert_eq!(value(increment(&mut world, owners[1], 10, Some(MINUTE))), 10);
    world.heal();
    world.advance(20 * SECOND);
    assert_eq!(value(increment(&mut world, owners[0], 100, Some(MINUTE))), 111);
    world.advance(21 * SECOND);
    let left = shown(&mut world, owners[2]).map(|(count, _)| count);
    assert_eq!(
        left.as_deref(),
        Some("10"),
        "the other side has counted this 20 seconds later"
    );
    world.advance(20 * SECOND);
    assert_eq!(shown(&mut world, owners[2]), None);
}
