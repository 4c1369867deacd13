//! Wrong wall clocks do not lose or hide writes.

use annulus_causality::ConflictPolicy;
use annulus_coordinator::{BucketSpec, Failure, Level, Options, Outcome};
use annulus_ring::{Bucket, NodeId};

use crate::testbed::{SECOND, World, YEAR_MILLIS, id, sloppy};

fn last_write_wins(nodes: usize) -> World {
    let mut world = World::formed(nodes);
    let spec = BucketSpec {
        conflicts: Some(ConflictPolicy::LastWriteWins),
        ..BucketSpec::default()
    };
    let bucket = Bucket::parse("b").unwrap();
    world.ask(id("n1"), crate::testbed::declaring(bucket, spec)).unwrap();
    world.advance(2 * SECOND);
    world
}

/// The values that one node returns without asking others.
fn shown(world: &mut World, node: NodeId, key: &str) -> Vec<String> {
    let alone = Options {
        r: Some(Level::One),
        ..Options::default()
    };
    let found = world.get(node, key, alone).unwrap();
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    found.versions.iter().map(|version| text(&version.value)).collect()
}

fn restart(world: &mut World, node: NodeId) {
    world.kill(node);
    world.start(node);
    world.advance(3 * SECOND);
}

#[test]
fn one_wrong_clock_neither_prevents_nor_hides_writes() {
    for ahead in [70_000, -70_000, YEAR_MILLIS, -YEAR_MILLIS] {
        for is_restarted in [false, true] {
            let mut world = last_write_wins(3);
            world.ahead.insert(id("n3"), ahead);
            if is_restarted {
                restart(&mut world, id("n3"));
            }
            for number in 0..8 {
                let key = number.to_string();
                for node in ["n3", "n1", "n3", "n2"] {
                    let written = world.put(id(node), &key, node, None, Options::default());
                    assert!(written.is_ok(), "{ahead} ms ahead, through {node}: {written:?}");
                }
            }
            world.ahead.clear();
            world.advance(3 * SECOND);
            for number in 0..8 {
                for node in ["n1", "n2", "n3"] {
                    let found = shown(&mut world, id(node), &number.to_string());
                    assert_eq!(found, ["n2"], "{ahead} ms ahead, key {number} at {node}");
                }
            }
        }
    }
}

#[test]
fn two_nodes_with_different_clocks_refuse_writes() {
    let mut world = last_write_wins(2);
    world.put(id("n1"), "k", "old", None, Options::default()).unwrap();
    world.ahead.insert(id("n2"), YEAR_MILLIS);
    restart(&mut world, id("n2"));
    let refused = world.put(id("n2"), "k", "new", None, Options::default()).unwrap_err();
    assert_eq!(refused.outcome(), Outcome::None);
    assert!(
        matches!(&refused, Failure::NotReady { reason } if reason.contains("clock")),
        "{refused}"
    );
    world.ahead.clear();
    world.advance(3 * SECOND);
    assert_eq!(shown(&mut world, id("n2"), "k"), ["old"]);
    world.put(id("n2"), "k", "new", None, Options::default()).unwrap();
    assert_eq!(shown(&mut world, id("n1"), "k"), ["new"]);
}

#[test]
fn without_a_majority_a_node_keeps_the_time_on_which_the_last_one_agreed() {
    for ahead in [YEAR_MILLIS, -YEAR_MILLIS] {
        let mut world = last_write_wins(2);
        world.kill(id("n1"));
        world.ahead.insert(id("n2"), ahead);
        world.advance(3 * SECOND);
        assert_eq!(world.metric(id("n2"), "clock_wrong_seconds"), 365 * 24 * 3600);
        world.ahead.clear();
        world.advance(3 * SECOND);
        assert_eq!(world.metric(id("n2"), "clock_wrong_seconds"), 0);
    }
}

#[test]
fn a_value_from_the_far_future_is_replaced_by_later_writes() {
    for conflicts in [ConflictPolicy::LastWriteWins, ConflictPolicy::Siblings] {
        let mut world = last_write_wins(3);
        if conflicts == ConflictPolicy::Siblings {
            let bucket = Bucket::parse("b").unwrap();
            world
                .ask(id("n1"), crate::testbed::declaring(bucket, BucketSpec::default()))
                .unwrap();
            world.advance(2 * SECOND);
        }
        // n3 starts alone, so it cannot know that its clock is wrong.
        world.kill(id("n1"));
        world.kill(id("n2"));
        world.ahead.insert(id("n3"), YEAR_MILLIS);
        restart(&mut world, id("n3"));
        let alone = Options {
            w: Some(Level::One),
            ..sloppy()
        };
        world.put(id("n3"), "k", "future", None, alone).unwrap();
        world.start(id("n1"));
        world.start(id("n2"));
        world.advance(5 * SECOND);
        assert_eq!(
            shown(&mut world, id("n1"), "k"),
            ["future"],
            "the value reaches all owners"
        );
        for (node, value) in [("n1", "one"), ("n3", "three"), ("n2", "two")] {
            let written = world.put(id(node), "k", value, None, sloppy());
            assert!(written.is_ok(), "through {node}: {written:?}");
            assert_eq!(shown(&mut world, id("n1"), "k"), [value]);
        }
    }
}

#[test]
fn timestamps_do_not_go_back_after_a_restart() {
    let mut world = last_write_wins(5);
    let (owners, fallbacks) = world.preference("k");
    for node in [owners[0], fallbacks[0]] {
        world.ahead.insert(node, 25_000);
        world.put(node, "k", "first", None, Options::default()).unwrap();
        let before = world.get(node, "k", Options::default()).unwrap().versions[0].modified;
        world.ahead.clear();
        restart(&mut world, node);
        // This is another key, because a write of the same key would see the old timestamp.
        world.put(node, "other", "second", None, Options::default()).unwrap();
        let after = world.get(node, "other", Options::default()).unwrap().versions[0].modified;
        assert!(after > before, "{after} after {before}");
    }
}

#[test]
fn a_node_that_was_paused_ignores_the_clocks_in_old_messages() {
    let mut world = last_write_wins(3);
    world.pause(id("n3"));
    world.advance(100 * SECOND);
    world.put(id("n1"), "k", "first", None, Options::default()).unwrap();
    world.resume(id("n3"));
    assert_eq!(world.metric(id("n3"), "clock_wrong_seconds"), 0);
    world.advance(3 * SECOND);
    assert_eq!(world.metric(id("n3"), "clock_wrong_seconds"), 0);
    world.ahead.insert(id("n3"), YEAR_MILLIS);
    world.advance(3 * SECOND);
    assert_eq!(world.metric(id("n3"), "clock_wrong_seconds"), 365 * 24 * 3600);
}
