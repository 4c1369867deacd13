//! Expired versions are deleted from every disk, and a single wrong clock deletes nothing.

use std::ops::ControlFlow;
use std::time::Duration;

use annulus_causality::{Change, ConflictPolicy};
use annulus_coordinator::{BucketSpec, Level, Operation, Options};
use annulus_ring::{Bucket, NodeId};
use annulus_storage::engine::{Engine, Space};

use crate::testbed::{MINUTE, SECOND, World, YEAR_MILLIS, id, on_key, values};

/// A cluster with a bucket whose values expire after `ttl`.
fn with_ttl(nodes: usize, ttl: Duration, conflicts: ConflictPolicy) -> World {
    let mut world = World::formed(nodes);
    let spec = BucketSpec {
        ttl: Some(ttl),
        conflicts: Some(conflicts),
        ..BucketSpec::default()
    };
    let bucket = Bucket::parse("b").unwrap();
    world.ask(id("n1"), crate::testbed::declaring(bucket, spec)).unwrap();
    world.advance(Duration::from_secs(2));
    world
}

/// The numbers of objects, listing index entries and expiry index entries on a disk.
fn records(world: &World, node: NodeId) -> [usize; 3] {
    [Space::Object, Space::Index, Space::Expiry].map(|space| {
        let mut count = 0;
        let visit = &mut |_: &[u8], _: &[u8]| {
            count += 1;
            ControlFlow::Continue(())
        };
        world.engine(node).scan(space, &[], None, visit).unwrap();
        count
    })
}

fn dropped(world: &World) -> u64 {
    let nodes = ["n1", "n2", "n3"].map(id).into_iter();
    nodes
        .map(|node| world.metric(node, "expired_versions_dropped_total"))
        .sum()
}

#[test]
fn expired_versions_are_deleted_once_on_every_disk() {
    for conflicts in [ConflictPolicy::Siblings, ConflictPolicy::LastWriteWins] {
        let mut world = with_ttl(3, MINUTE, conflicts);
        for number in 0..600 {
            world
                .put(id("n1"), &format!("{number}"), "v", None, Options::default())
                .unwrap();
        }
        assert_eq!(records(&world, id("n2")), [600; 3]);
        world.advance(3 * MINUTE);
        for node in ["n1", "n2", "n3"] {
            assert_eq!(records(&world, id(node)), [0; 3]);
        }
        assert_eq!(dropped(&world), 600);
    }
}

#[test]
fn a_change_of_conflicts_does_not_change_what_has_expired() {
    use ConflictPolicy::{LastWriteWins, Siblings};
    let declare = |world: &mut World, conflicts| {
        let spec = BucketSpec {
            conflicts: Some(conflicts),
            ..BucketSpec::default()
        };
        let request = crate::testbed::declaring(Bucket::parse("b").unwrap(), spec);
        world.ask(id("n1"), request).unwrap();
    };
    for (first, second, expected) in [
        (Siblings, LastWriteWins, &["endless"][..]),
        (LastWriteWins, Siblings, &[]),
    ] {
        let mut world = World::formed(3);
        let seen = world.get(id("n1"), "k", Options::default()).unwrap().token;
        for (value, ttl) in [("endless", None), ("brief", Some(Duration::from_secs(1)))] {
            let options = Options {
                ttl,
                ..Options::default()
            };
            world.put(id("n1"), "k", value, Some(&seen), options).unwrap();
        }
        declare(&mut world, first);
        for (then, pause) in [(second, 5), (first, 5), (second, 5), (second, 180)] {
            world.advance(Duration::from_secs(pause));
            declare(&mut world, then);
            let found = world.get(id("n1"), "k", Options::default()).unwrap();
            assert_eq!(crate::testbed::values(&found), expected);
        }
        assert_eq!(records(&world, id("n2"))[0], expected.len());
    }
}

#[test]
fn a_node_that_has_missed_a_change_of_conflicts_knows_when_it_was() {
    let mut world = with_ttl(3, 60 * MINUTE, ConflictPolicy::LastWriteWins);
    let (owners, _) = world.preference("k");
    let declare = |world: &mut World| {
        let spec = BucketSpec {
            conflicts: Some(ConflictPolicy::Siblings),
            ..BucketSpec::default()
        };
        let request = crate::testbed::declaring(Bucket::parse("b").unwrap(), spec);
        world.ask(owners[1], request).unwrap();
    };
    world.kill(owners[0]);
    declare(&mut world);
    let seen = world.get(owners[1], "k", Options::default()).unwrap().token;
    for (value, ttl) in [("endless", None), ("brief", Some(Duration::from_secs(1)))] {
        let options = Options {
            ttl,
            ..Options::default()
        };
        world.put(owners[1], "k", value, Some(&seen), options).unwrap();
    }
    world.advance(Duration::from_secs(5));
    declare(&mut world);
    world.start(owners[0]);
    world.advance(3 * MINUTE);
    let found = world.get(owners[0], "k", Options::default()).unwrap();
    assert_eq!(crate::testbed::values(&found), ["endless"]);
}

#[test]
fn a_clock_that_is_years_ahead_deletes_nothing() {
    // Two nodes cannot know whose clock is wrong. They keep the time on which they last agreed.
    for nodes in [3, 2] {
        let mut world = with_ttl(nodes, 60 * MINUTE, ConflictPolicy::Siblings);
        let (owners, _) = world.preference("k");
        world.put(owners[0], "k", "v", None, Options::default()).unwrap();
        let one = Options {
            r: Some(Level::One),
            ..Options::default()
        };
        world.ahead.insert(owners[0], YEAR_MILLIS);
        world.advance(10 * MINUTE);
        let found = world.get(owners[0], "k", one).unwrap();
        assert_eq!(found.versions.len(), 1, "{nodes} nodes");
        assert_eq!(world.get(owners[1], "k", one).unwrap().versions.len(), 1);
        assert_eq!(records(&world, owners[0]), [1; 3]);
        world.ahead.clear();
        world.advance(MINUTE);
        assert_eq!(world.get(owners[0], "k", one).unwrap().versions.len(), 1);
    }
}

#[test]
fn an_isolated_owner_deletes_no_expired_versions() {
    let mut world = with_ttl(3, MINUTE, ConflictPolicy::Siblings);
    world.put(id("n1"), "k", "v", None, Options::default()).unwrap();
    world.cut(id("n1"), id("n2"));
    world.cut(id("n1"), id("n3"));
    world.cut(id("n2"), id("n3"));
    world.advance(5 * MINUTE);
    assert_eq!(dropped(&world), 0);
    world.heal();
    world.advance(MINUTE);
    assert_eq!(dropped(&world), 1);
}

#[test]
fn an_owner_that_was_away_does_not_bring_back_expired_versions() {
    let mut world = with_ttl(3, MINUTE, ConflictPolicy::Siblings);
    let (owners, _) = world.preference("k");
    world.put(owners[0], "k", "v", None, Options::default()).unwrap();
    world.kill(owners[2]);
    world.advance(5 * MINUTE);
    assert_eq!(records(&world, owners[1]), [0; 3]);
    assert_eq!(records(&world, owners[2]), [1; 3], "the version is still on its disk");
    world.start(owners[2]);
    world.advance(MINUTE);
    for owner in &owners {
        assert_eq!(records(&world, *owner), [0; 3]);
    }
    assert_eq!(dropped(&world), 1);
}

#[test]
fn an_expired_version_is_deleted_without_its_sibling() {
    let mut world = with_ttl(3, 4 * MINUTE, ConflictPolicy::Siblings);
    let seen = world.get(id("n1"), "k", Options::default()).unwrap().token;
    world
        .put(id("n1"), "k", "old", Some(&seen), Options::default())
        .unwrap();
    world.advance(3 * MINUTE);
    world
        .put(id("n1"), "k", "new", Some(&seen), Options::default())
        .unwrap();
    assert_eq!(world.get(id("n2"), "k", Options::default()).unwrap().versions.len(), 2);
    world.advance(3 * MINUTE);
    assert_eq!(dropped(&world), 1);
    let found = world.get(id("n2"), "k", Options::default()).unwrap();
    let values: Vec<_> = found.versions.iter().map(|version| version.value.clone()).collect();
    assert_eq!(values, ["new"]);
    world.advance(3 * MINUTE);
    assert_eq!(records(&world, id("n3")), [0; 3]);
}

#[test]
fn a_write_can_have_its_own_lifetime() {
    let mut world = World::formed(5);
    let (owners, fallbacks) = world.preference("k");
    let short = Options {
        ttl: Some(Duration::from_secs(5)),
        ..Options::default()
    };
    // An owner gives the lifetime itself. Any other node forwards it.
    for node in [owners[0], fallbacks[0]] {
        world.put(node, "k", "v", None, short).unwrap();
        world.advance(Duration::from_secs(4));
        assert_eq!(world.get(owners[1], "k", Options::default()).unwrap().versions.len(), 1);
        world.advance(Duration::from_secs(2));
        assert!(
            world
                .get(owners[1], "k", Options::default())
                .unwrap()
                .versions
                .is_empty()
        );
    }
}

#[test]
fn a_value_expires_exactly_when_its_client_says() {
    let mut world = World::formed(4);
    let (owners, fallbacks) = world.preference("k");
    // Five minutes after the start.
    let expires = 1_800_000_300_123;
    let options = Options {
        expires: Some(expires),
        ..Options::default()
    };
    for (number, node) in [owners[0], owners[1], fallbacks[0]].into_iter().enumerate() {
        world.advance(Duration::from_millis(7));
        world.put(node, &format!("{number}"), "v", None, options).unwrap();
        let found = world.get(node, &format!("{number}"), Options::default()).unwrap();
        assert_eq!(found.versions[0].expires, Some(expires));
    }
}

fn set_all_clocks(world: &mut World, ahead: i64) {
    world.ahead = world.nodes().into_iter().map(|node| (node, ahead)).collect();
    world.advance(5 * SECOND);
}

#[test]
fn values_last_their_ttl_when_all_clocks_jump() {
    for (nodes, jump) in [
        (1, YEAR_MILLIS),
        (1, -YEAR_MILLIS),
        (3, 40_000),
        (3, 3_600_000),
        (3, -3_600_000),
    ] {
        let mut world = with_ttl(nodes, 5 * MINUTE, ConflictPolicy::Siblings);
        let mut check = |pause: Duration, written: Option<&str>, expected: &[&str]| {
            world.advance(pause);
            if let Some(key) = written {
                set_all_clocks(&mut world, if key == "new" { jump } else { 0 });
                world.put(id("n1"), key, "v", None, Options::default()).unwrap();
            }
            for node in world.nodes() {
                let mut read = vec!["new", "old"];
                read.retain(|key| !world.get(node, key, Options::default()).unwrap().versions.is_empty());
                let listed = world.list(node, "", 10).unwrap().keys;
                assert_eq!(
                    (&read[..], listed.len()),
                    (expected, expected.len()),
                    "{nodes} nodes, {jump} ms"
                );
            }
            records(&world, id("n1"))[0]
        };
        check(SECOND, Some("old"), &["old"]);
        check(2 * MINUTE, Some("new"), &["new", "old"]);
        check(170 * SECOND, None, &["new", "old"]);
        check(10 * SECOND, None, &["new"]);
        assert_eq!(check(115 * SECOND, None, &["new"]), 1);
        check(10 * SECOND, None, &[]);
        assert_eq!(check(2 * MINUTE, None, &[]), 0);
    }
}

#[test]
fn a_counter_keeps_its_window_when_all_clocks_jump() {
    let mut world = with_ttl(3, MINUTE, ConflictPolicy::Counter);
    for ahead in [0, YEAR_MILLIS, YEAR_MILLIS, 0] {
        set_all_clocks(&mut world, ahead);
        let increment = Operation::Change {
            change: Change::Increment(1.try_into().unwrap()),
            token: None,
        };
        world
            .ask(id("n1"), on_key("b", "k", increment, Options::default()))
            .unwrap();
    }
    for (pause, expected) in [(40, &["4"][..]), (10, &[])] {
        world.advance(pause * SECOND);
        assert_eq!(values(&world.get(id("n2"), "k", Options::default()).unwrap()), expected);
    }
}

#[test]
fn a_slow_clock_shortens_no_ttl() {
    let mut world = with_ttl(3, 15 * SECOND, ConflictPolicy::Siblings);
    world.ahead.insert(id("n1"), -20_000);
    world.advance(3 * SECOND);
    world.put(id("n1"), "k", "v", None, Options::default()).unwrap();
    world.advance(14 * SECOND);
    assert_eq!(values(&world.get(id("n2"), "k", Options::default()).unwrap()), ["v"]);
}

#[test]
fn one_wrong_clock_ends_no_value_early_after_a_restart() {
    for (ahead, restarted, dead) in [20_000, -20_000].into_iter().flat_map(|ahead| {
        [("n1", None), ("n1", Some("n3")), ("n2", Some("n3"))].map(|(restarted, dead)| (ahead, restarted, dead))
    }) {
        let mut world = with_ttl(3, 15 * SECOND, ConflictPolicy::Siblings);
        world.ahead.insert(id("n1"), ahead);
        world.advance(3 * SECOND);
        world.put(id("n2"), "before", "v", None, Options::default()).unwrap();
        dead.into_iter()
            .chain([restarted])
            .for_each(|node| world.kill(id(node)));
        world.settings(id(restarted)).is_original = true;
        world.start(id(restarted));
        world.advance(4 * SECOND);
        world.put(id("n1"), "after", "v", None, Options::default()).unwrap();
        world.advance(10 * SECOND);
        for node in ["n1", "n2"] {
            let listed = world.list(id(node), "", 10).unwrap().keys.len();
            let read =
                ["before", "after"].map(|key| world.get(id(node), key, Options::default()).unwrap().versions.len());
            assert_eq!(
                (listed, read),
                (2, [1, 1]),
                "{ahead} ms, {restarted} restarted, {dead:?} dead, at {node}"
            );
        }
    }
}

#[test]
fn a_declaration_after_a_jump_ends_no_value() {
    let mut world = with_ttl(1, 5 * MINUTE, ConflictPolicy::Siblings);
    world.put(id("n1"), "k", "v", None, Options::default()).unwrap();
    set_all_clocks(&mut world, 3_600_000);
    let spec = BucketSpec {
        conflicts: Some(ConflictPolicy::LastWriteWins),
        ..BucketSpec::default()
    };
    world
        .ask(id("n1"), crate::testbed::declaring(Bucket::parse("b").unwrap(), spec))
        .unwrap();
    world.advance(2 * MINUTE);
    assert_eq!(values(&world.get(id("n1"), "k", Options::default()).unwrap()), ["v"]);
}
