//! Nodes that are started with `--restored`.

use annulus_api as api;
use annulus_coordinator::{Options, Request};
use annulus_ring::{Address, NodeId, Placement};
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::lost_nodes::{lose, recover};
use crate::recovery::{copy, from_one, put_back};
use crate::ring_changes::{add, begin, change, join};
use crate::testbed::{SECOND, World, YEAR_MILLIS, address, id, sloppy, strict, values};

const KEYS: [&str; 5] = ["a", "b", "c", "d", "k2"];

/// Lets `meanwhile` happen. Then stops all nodes, and gives these the disks that they had before.
pub(crate) fn put_back_after(world: &mut World, nodes: &[NodeId], meanwhile: impl FnOnce(&mut World)) {
    world.advance(2 * SECOND);
    let backups: Vec<_> = nodes.iter().map(|node| copy(world, *node)).collect();
    meanwhile(world);
    world.nodes().into_iter().for_each(|node| world.kill(node));
    for (node, backup) in nodes.iter().zip(backups) {
        put_back(world, *node, backup);
    }
}

pub(crate) fn start_restored(world: &mut World, nodes: &[NodeId]) {
    for &node in nodes {
        world.settings(node).is_restored = true;
        world.start(node);
        world.settings(node).is_restored = false;
    }
}

/// Makes the first node skip incarnations, and the others close them.
fn start_first_alone(world: &mut World) {
    world.put(id("n1"), "k", "old", None, Options::default()).unwrap();
    let nodes = world.nodes();
    nodes.iter().for_each(|node| world.kill(*node));
    for node in nodes {
        world.start(node);
        world.advance(3 * SECOND);
    }
    world.advance(30 * SECOND);
}

#[test]
fn restored_nodes_with_old_clocks_wait_for_the_member_that_knows_better() {
    let (mut world, restored) = (World::formed(3), ["n1", "n2"].map(id));
    put_back_after(&mut world, &restored, |world| {
        start_first_alone(world);
        world.ahead.extend(restored.map(|node| (node, -YEAR_MILLIS / 12)));
    });
    start_restored(&mut world, &restored);
    world.advance(20 * SECOND);
    // It remembers the flag.
    world.kill(id("n1"));
    world.start(id("n1"));
    world.advance(5 * SECOND);
    let refusal = world.put(id("n1"), "k", "lost", None, sloppy()).unwrap_err();
    assert!(refusal.to_string().contains("restored, and waits for n3"), "{refusal}");

    world.ahead.clear();
    world.start(id("n3"));
    world.advance(10 * SECOND);
    world.put(id("n1"), "k", "new", None, sloppy()).unwrap();
    world.advance(20 * SECOND);
    for node in world.nodes() {
        assert_eq!(values(&world.get(node, "k", strict()).unwrap()), ["new"], "at {node}");
    }

    world.nodes().into_iter().for_each(|node| world.kill(node));
    restored.into_iter().for_each(|node| world.start(node));
    world.advance(5 * SECOND);
    world.put(id("n1"), "k", "later", None, sloppy()).unwrap();
}

#[test]
fn a_restored_node_does_not_wait_if_a_member_has_kept_running() {
    let mut world = World::formed(3);
    world.advance(2 * SECOND);
    let backup = copy(&world, id("n1"));
    ["n1", "n3"].into_iter().for_each(|name| world.kill(id(name)));
    put_back(&world, id("n1"), backup);
    start_restored(&mut world, &[id("n1")]);
    world.advance(5 * SECOND);
    world.put(id("n1"), "k", "v", None, sloppy()).unwrap();
}

#[test]
fn restored_nodes_serve_once_the_missing_members_are_declared_lost() {
    for (restored, missing) in [(&["n1", "n2"][..], &["n3"][..]), (&["n1"], &["n2", "n3"])] {
        let mut world = World::formed(3);
        world.put(id("n1"), "k", "old", None, strict()).unwrap();
        let restored: Vec<NodeId> = restored.iter().map(|name| id(name)).collect();
        put_back_after(&mut world, &restored, |_| {});
        start_restored(&mut world, &restored);
        world.advance(20 * SECOND);
        // They may have agreed on another ring with the missing members since the backup.
        begin(&mut world, &lose(missing)).unwrap_err();
        change(&mut world, &recover(missing));
        world.advance(5 * SECOND);
        assert_eq!(values(&world.get(id("n1"), "k", strict()).unwrap()), ["old"]);
        world.put(id("n1"), "k", "new", None, strict()).unwrap();
    }
}

/// Adds n3 to a ring of two, and writes some keys to all three nodes.
fn grow_and_write(world: &mut World) {
    join(world, &["n3"]);
    change(world, &add(&["n3"]));
    for key in KEYS {
        world.put(id("n1"), key, "later", None, Options::default()).unwrap();
    }
    // The lost incarnations of n1 are then later than those after the restore.
    start_first_alone(world);
}

#[test]
fn a_member_that_was_added_after_the_backup_is_kept_out_until_it_is_emptied() {
    for is_announced in [true, false] {
        let (mut world, restored) = (World::formed(2), ["n1", "n2"].map(id));
        world.put(id("n1"), "k", "old", None, Options::default()).unwrap();
        put_back_after(&mut world, &restored, grow_and_write);
        for node in restored {
            world.settings(node).is_restored = is_announced;
            world.start(node);
        }
        world.advance(20 * SECOND);
        world.put(id("n1"), "k", "new", None, Options::default()).unwrap();
        let before = world.node(id("n1")).topology().cloned();
        world.start(id("n3"));
        world.advance(60 * SECOND);
        assert_eq!(world.node(id("n1")).topology().cloned(), before);
        assert_eq!(stored_at(&world, id("n3")), KEYS.map(|_| ["later"]));

        world.kill(id("n3"));
        world.wipe(id("n3"));
        world.start(id("n3"));
        world.advance(10 * SECOND);
        change(&mut world, &add(&["n3"]));
        assert_eq!(values(&world.get(id("n3"), "k", strict()).unwrap()), ["new"]);
    }
}

#[test]
fn a_second_restore_saves_the_writes_of_a_member_that_was_kept_out() {
    let (mut world, restored) = (World::formed(2), ["n1", "n2"].map(id));
    world.advance(2 * SECOND);
    let backups = restored.map(|node| copy(&world, node));
    put_back_after(&mut world, &restored, grow_and_write);
    start_restored(&mut world, &restored);
    world.advance(20 * SECOND);
    world.start(id("n3"));
    world.advance(20 * SECOND);
    let generation = |world: &World| world.node(id("n1")).metadata().edition().generation;
    let first = generation(&world);
    for (node, backup) in restored.into_iter().zip(backups) {
        world.kill(node);
        put_back(&world, node, backup);
    }
    start_restored(&mut world, &restored[..1]);
    world.advance(10 * SECOND);
    assert!(!world.ready(id("n3")), "n2 may still have the later generation");
    world.kill(id("n3"));
    start_restored(&mut world, &[id("n3"), id("n2")]);
    world.advance(60 * SECOND);
    assert_ne!(generation(&world), first);
    for (node, key) in world.nodes().into_iter().zip(KEYS) {
        assert_eq!(values(&world.get(node, key, strict()).unwrap()), ["later"]);
    }
}

#[test]
fn a_member_that_was_added_after_the_backup_keeps_its_writes_if_it_runs() {
    let (mut world, restored) = (World::formed(2), ["n1", "n2"].map(id));
    world.put(id("n1"), "k", "old", None, Options::default()).unwrap();
    put_back_after(&mut world, &restored, grow_and_write);
    start_restored(&mut world, &restored);
    world.advance(3 * SECOND);
    world.start(id("n3"));
    world.advance(60 * SECOND);
    for key in KEYS {
        assert_eq!(values(&world.get(id("n1"), key, strict()).unwrap()), ["later"]);
    }
}

/// A ring of two that has grown to four. Its first members were restored, and have gone on without the others, which are down.
fn restored_without_later_members() -> World {
    let (mut world, restored) = (World::formed(2), ["n1", "n2"].map(id));
    world.put(id("n1"), "k", "old", None, Options::default()).unwrap();
    put_back_after(&mut world, &restored, |world| {
        join(world, &["n3", "n4"]);
        change(world, &add(&["n3", "n4"]));
        for key in KEYS {
            world.put(id("n1"), key, "later", None, Options::default()).unwrap();
        }
        start_first_alone(world);
    });
    start_restored(&mut world, &restored);
    world.advance(20 * SECOND);
    world.put(id("n1"), "k", "new", None, Options::default()).unwrap();
    world
}

/// What a node's disk has of [`KEYS`].
fn stored_at(world: &World, node: NodeId) -> Vec<Vec<Bytes>> {
    let (replica, ring) = (world.node(node).replica(), world.node(node).topology().unwrap().ring());
    let stored = |key| {
        let Address { bucket, key, .. } = address(key);
        let address = Address::new(bucket, key, Placement::anywhere(ring.replicas()), ring.partitions());
        let object = replica.read(&address).unwrap();
        object
            .versions()
            .iter()
            .map(|(_, version)| version.value.clone())
            .collect()
    };
    KEYS.into_iter().map(stored).collect()
}

/// An emptied node has no ring, so it takes one from either side, and could bring it to the other.
#[test]
fn no_order_of_starts_mixes_restored_members_with_later_ones() {
    for seed in 0..12 {
        let mut world = restored_without_later_members();
        let (emptied, later) = (id("n3"), id("n4"));
        world.start(later);
        let before = stored_at(&world, later);
        assert!(before.iter().any(|values| !values.is_empty()));
        let mut rng = StdRng::seed_from_u64(seed);
        for _ in 0..8 {
            let node = world.nodes()[rng.random_range(0..4)];
            world.kill(node);
            world.advance(SECOND * rng.random_range(0..3));
            if node == emptied {
                world.wipe(node);
            }
            world.start(node);
            world.advance(SECOND * rng.random_range(0..4));
        }
        world.advance(20 * SECOND);
        assert_eq!(stored_at(&world, later), before, "seed {seed}");
        assert_eq!(
            values(&world.get(id("n1"), "k", strict()).unwrap()),
            ["new"],
            "seed {seed}"
        );
        let refusal = world.get(later, "a", from_one()).unwrap_err();
        assert!(refusal.to_string().contains("has gone on without n4"), "{refusal}");
    }
}

#[test]
fn the_restored_ring_can_grow_while_a_later_member_runs() {
    let mut world = restored_without_later_members();
    world.wipe(id("n3"));
    world.start(id("n3"));
    world.advance(10 * SECOND);
    world.start(id("n4"));
    let before = stored_at(&world, id("n4"));
    world.advance(10 * SECOND);
    let refusal = world.ask(id("n1"), Request::PlanRing(add(&["n4"]))).unwrap_err();
    assert!(refusal.to_string().contains("n4 is kept out"), "{refusal}");
    change(&mut world, &add(&["n3"]));
    world.advance(20 * SECOND);
    assert_eq!(values(&world.get(id("n3"), "k", strict()).unwrap()), ["new"]);
    assert_eq!(stored_at(&world, id("n4")), before);
}

#[test]
fn one_backup_is_enough_if_the_other_members_are_empty() {
    let mut world = World::formed(3);
    world.put(id("n1"), "k", "old", None, strict()).unwrap();
    put_back_after(&mut world, &[id("n1")], |_| {});
    start_restored(&mut world, &[id("n1")]);
    for node in ["n2", "n3"].map(id) {
        world.wipe(node);
        world.start(node);
    }
    world.advance(30 * SECOND);
    let refusal = world.get(id("n1"), "k", strict()).unwrap_err().to_string();
    assert!(refusal.contains("--accept-loss"), "{refusal}");
    crate::empty_owners::accept_loss(&mut world).unwrap();
    world.advance(10 * SECOND);
    assert_eq!(values(&world.get(id("n2"), "k", strict()).unwrap()), ["old"]);
    world.put(id("n1"), "k", "new", None, strict()).unwrap();
}

#[test]
fn the_generation_begins_although_a_member_is_late_or_lacks_the_flag() {
    let mut world = World::formed(3);
    put_back_after(&mut world, &["n1", "n2", "n3"].map(id), |_| {});
    start_restored(&mut world, &["n1", "n2"].map(id));
    world.advance(10 * SECOND);
    world.start(id("n3"));
    world.advance(10 * SECOND);
    for node in world.nodes() {
        assert!(world.ready(node));
        assert!(world.node(node).metadata().lineage().has_ancestors());
    }
}

#[test]
fn a_node_that_was_kept_out_remembers_it_and_gives_its_ring_to_nobody() {
    let mut world = restored_without_later_members();
    let (emptied, later) = (id("n3"), id("n4"));
    world.start(later);
    world.advance(10 * SECOND);
    ["n1", "n2", "n4"].into_iter().for_each(|name| world.kill(id(name)));
    world.wipe(emptied);
    [later, emptied].into_iter().for_each(|node| world.start(node));
    world.advance(10 * SECOND);
    let refusal = world.put(later, "k", "lost", None, Options::default()).unwrap_err();
    assert!(refusal.to_string().contains("has gone on without n4"), "{refusal}");
    assert!(world.node(emptied).topology().is_none());

    ["n1", "n2"].into_iter().for_each(|name| world.start(id(name)));
    world.advance(10 * SECOND);
    assert_eq!(values(&world.get(emptied, "k", strict()).unwrap()), ["new"]);
}

/// n4 has left a ring of four by this change, and the ring has then begun a new generation. n4 is down.
fn restored_without_n4(leaving: &api::RingChange) -> World {
    let mut world = World::formed(4);
    if !leaving.lost.is_empty() {
        world.kill(id("n4"));
        world.advance(20 * SECOND);
    }
    change(&mut world, leaving);
    world.advance(20 * SECOND);
    world.kill(id("n4"));
    let members = ["n1", "n2", "n3"].map(id);
    put_back_after(&mut world, &members, |_| {});
    start_restored(&mut world, &members);
    world.advance(20 * SECOND);
    assert!(world.node(id("n1")).metadata().lineage().has_ancestors());
    world
}

#[test]
fn a_node_that_was_lost_before_the_restore_learns_of_its_loss() {
    let (mut world, lost) = (restored_without_n4(&lose(&["n4"])), id("n4"));
    world.start(lost);
    world.advance(10 * SECOND);
    world.empty_given_up(lost);
    change(&mut world, &add(&["n4"]));
    assert!(world.ready(lost));
}
