//! A write is lost with its disks, and its incarnation is closed. Then such a disk returns. It must not serve, or the value that the write had replaced
//! would go too.

use annulus_coordinator::Options;
use annulus_ring::NodeId;

use crate::lost_nodes::lose;
use crate::recovery::{copy, from_one, put_back};
use crate::restored::start_restored;
use crate::ring_changes::change;
use crate::testbed::{MINUTE, SECOND, World, id, values};
use crate::typed::nodes;

/// Tokens for the key.
struct Tokens {
    /// Covers nothing, so a write with it becomes a sibling.
    blank: String,
    /// Covers the value "old".
    old: String,
}

/// Writes "old" to all owners. Returns the owners, followed by the fallbacks.
fn with_old_value(count: usize) -> (World, Vec<NodeId>, Tokens) {
    let mut world = World::formed(count);
    let nodes = nodes(&mut world);
    let blank = world.get(nodes[0], "k", Options::default()).unwrap().token;
    let old = world.put(nodes[0], "k", "old", None, Options::default()).unwrap().token;
    world.advance(2 * SECOND);
    (world, nodes, Tokens { blank, old })
}

/// The first owner replaces "old". Then a sibling gets its dot from another node, so it is not closed together with the replacement.
fn replace_and_add_sibling(world: &mut World, (owner, other): (NodeId, NodeId), tokens: &Tokens) {
    world.put(owner, "k", "lost", Some(&tokens.old), from_one()).unwrap();
    world
        .put(other, "k", "sibling", Some(&tokens.blank), from_one())
        .unwrap();
    world.advance(SECOND);
}

/// Only the first owner and the hints of the first fallback get these writes. The owner then loses its disk, and the fallback is down.
fn with_lost_write_in_hints() -> (World, Vec<NodeId>) {
    let (mut world, nodes, tokens) = with_old_value(5);
    let (owner, keeper) = (nodes[0], nodes[3]);
    for other in [nodes[1], nodes[2], nodes[4]] {
        world.cut(owner, other);
        world.cut(keeper, other);
    }
    world.advance(10 * SECOND);
    replace_and_add_sibling(&mut world, (owner, keeper), &tokens);
    assert!(world.metric(keeper, "hints_waiting") > 0);
    world.kill(keeper);
    world.replace(owner, |_| {});
    world.heal();
    world.advance(20 * SECOND);
    (world, nodes)
}

/// Runs a node on an empty disk until the ballots are over. Then stops it, and gives it back its old disk.
fn miss_a_ballot(world: &mut World, node: NodeId) {
    let disk = copy(world, node);
    world.wipe(node);
    world.start(node);
    world.advance(MINUTE);
    world.kill(node);
    put_back(world, node, disk);
}

fn check_owners_have(world: &mut World, owners: &[NodeId], expected: &[&str]) {
    world.advance(MINUTE);
    for &owner in owners {
        assert_eq!(values(&world.get(owner, "k", from_one()).unwrap()), expected);
    }
}

#[test]
fn the_hints_of_a_lost_node_stay_in_its_directory() {
    let (mut world, nodes) = with_lost_write_in_hints();
    let keeper = nodes[3];
    let name = ["n1", "n2", "n3", "n4", "n5"]
        .into_iter()
        .find(|name| id(name) == keeper);
    change(&mut world, &lose(&[name.unwrap()]));
    world.advance(MINUTE);
    world.start(keeper);
    let (owners, _) = world.preference("k");
    check_owners_have(&mut world, &owners, &["old"]);
    assert!(world.node(keeper).is_given_up() && world.metric(keeper, "hints_waiting") > 0);
}

/// Starts a node on its old disk, and then as its message asks.
fn check_refused(world: &mut World, node: NodeId, is_announced: bool) {
    world.settings(node).is_restored = is_announced;
    world.start(node);
    world.advance(20 * SECOND);
    assert!(!world.ready(node));
    world.settings(node).is_restored = false;
    world.empty_given_up(node);
}

#[test]
fn an_old_disk_with_hints_is_refused() {
    for is_announced in [true, false] {
        let (mut world, nodes) = with_lost_write_in_hints();
        miss_a_ballot(&mut world, nodes[3]);
        check_refused(&mut world, nodes[3], is_announced);
        check_owners_have(&mut world, &nodes[..3], &["old"]);
    }
}

#[test]
fn an_old_disk_of_an_owner_is_refused_also_after_all_have_restarted() {
    for (is_announced, restarts) in [(true, false), (false, false), (false, true)] {
        let (mut world, owners, tokens) = with_old_value(3);
        world.watch.lose = vec!["Write", "CaughtUp"];
        replace_and_add_sibling(&mut world, (owners[0], owners[1]), &tokens);
        world.kill(owners[0]);
        world.watch.lose.clear();
        miss_a_ballot(&mut world, owners[0]);
        for &other in owners[1..].iter().filter(|_| restarts) {
            world.kill(other);
            world.start(other);
        }
        check_refused(&mut world, owners[0], is_announced);
        check_owners_have(&mut world, &owners, &["old"]);
    }
}

#[test]
fn a_copy_from_after_the_last_loss_serves() {
    let (mut world, owners, _) = with_old_value(3);
    world.replace(owners[0], |_| {});
    world.advance(MINUTE);
    let disk = copy(&world, owners[0]);
    world.put(owners[0], "other", "v", None, Options::default()).unwrap();
    world.advance(10 * SECOND);
    world.kill(owners[0]);
    put_back(&world, owners[0], disk);
    start_restored(&mut world, &owners[..1]);
    check_owners_have(&mut world, &owners, &["old"]);
    assert!(world.ready(owners[0]));
}
