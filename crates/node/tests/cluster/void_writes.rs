//! A write is lost with its disks, and its incarnation is closed. Then such a disk returns. The value that the write had replaced must stay.

use annulus_causality::ConflictPolicy;
use annulus_coordinator::Options;
use annulus_ring::NodeId;

use crate::empty_owners::refill;
use crate::lost_nodes::lose;
use crate::recovery::{copy, from_one, put_back};
use crate::restored::start_restored;
use crate::ring_changes::change;
use crate::testbed::{MINUTE, SECOND, World, id, sloppy, values};
use crate::typed::{self, add, from_all, nodes, post, remove, shown, typed};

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
    world.put(owner, "k", "void", Some(&tokens.old), from_one()).unwrap();
    world
        .put(other, "k", "sibling", Some(&tokens.blank), from_one())
        .unwrap();
    world.advance(SECOND);
}

/// Only the first owner and the hints of the first fallback get these writes. The owner then loses its disk, and the fallback is down.
fn with_void_write_in_hints() -> (World, Vec<NodeId>) {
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
    world.advance(5 * SECOND);
    refill(world);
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
    let (mut world, nodes) = with_void_write_in_hints();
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

#[test]
fn a_hint_on_an_old_disk_leaves_the_replaced_value() {
    for is_announced in [true, false] {
        let (mut world, nodes) = with_void_write_in_hints();
        let keeper = nodes[3];
        miss_a_ballot(&mut world, keeper);
        world.watch.lose = vec!["HintsWait"];
        world.settings(keeper).is_restored = is_announced;
        world.start(keeper);
        world.advance(20 * SECOND);
        // After this restart, only its own record shows that the disk was old.
        world.kill(keeper);
        world.settings(keeper).is_restored = false;
        world.start(keeper);
        world.watch.lose.clear();
        check_owners_have(&mut world, &nodes[..3], &["old", "sibling"]);
        assert_eq!(world.metric(keeper, "hints_waiting"), 0);
    }
}

#[test]
fn a_hint_on_an_old_disk_leaves_it_also_at_other_owners() {
    let (mut world, nodes) = with_void_write_in_hints();
    let keeper = nodes[3];
    miss_a_ballot(&mut world, keeper);
    world.watch.deaf = vec![(nodes[1], "HintsWait"), (nodes[2], "HintsWait")];
    start_restored(&mut world, &[keeper]);
    world.advance(10 * SECOND);
    // Now the hints are overdue, and the first owner gets copies of them.
    let lifetime = world.settings(keeper).hint_lifetime;
    let millis = i64::try_from(lifetime.as_millis()).unwrap();
    world.ahead.extend(nodes.iter().map(|node| (*node, millis)));
    check_owners_have(&mut world, &nodes[..3], &["old", "sibling"]);
    assert!(world.metric(keeper, "hints_reassigned_total") > 0);
}

#[test]
fn a_sloppy_read_takes_nothing_from_the_hints_on_an_old_disk() {
    let (mut world, nodes) = with_void_write_in_hints();
    let keeper = nodes[3];
    miss_a_ballot(&mut world, keeper);
    world.watch.lose = vec!["HintsWait"];
    start_restored(&mut world, &[keeper]);
    world.advance(20 * SECOND);
    nodes[1..3].iter().for_each(|owner| world.kill(*owner));
    world.advance(10 * SECOND);
    assert_eq!(values(&world.get(nodes[0], "k", sloppy()).unwrap()), ["old"]);
}

/// Only the first owner gets the writes, misses a ballot, and is down.
fn with_void_write_at_an_owner() -> (World, Vec<NodeId>, Tokens) {
    let (mut world, owners, tokens) = with_old_value(3);
    world.watch.lose = vec!["Write", "CaughtUp"];
    replace_and_add_sibling(&mut world, (owners[0], owners[1]), &tokens);
    world.kill(owners[0]);
    world.watch.lose.clear();
    miss_a_ballot(&mut world, owners[0]);
    (world, owners, tokens)
}

#[test]
fn an_old_disk_of_an_owner_leaves_the_replaced_value_whoever_catches_up_first() {
    for waiting in [0..1, 1..3] {
        let (mut world, owners, _) = with_void_write_at_an_owner();
        world.watch.deaf = owners[waiting].iter().map(|owner| (*owner, "CaughtUp")).collect();
        start_restored(&mut world, &owners[..1]);
        world.advance(20 * SECOND);
        world.watch.deaf.clear();
        check_owners_have(&mut world, &owners, &["old", "sibling"]);
    }
}

#[test]
fn a_write_reaches_an_old_disk_before_it_has_caught_up() {
    let (mut world, owners, tokens) = with_void_write_at_an_owner();
    world.watch.lose = vec!["CaughtUp"];
    start_restored(&mut world, &owners[..1]);
    world.advance(20 * SECOND);
    world
        .put(owners[1], "k", "third", Some(&tokens.blank), Options::default())
        .unwrap();
    world.watch.lose.clear();
    check_owners_have(&mut world, &owners, &["old", "sibling", "third"]);
    assert_eq!(values(&world.get(owners[0], "k", from_all()).unwrap()).len(), 3);
}

/// A set has "a" and "b". Only the first owner gets another addition of "a", misses a ballot, and is down.
fn with_void_write_in_a_set() -> (World, Vec<NodeId>) {
    let mut world = typed(3, ConflictPolicy::Set);
    let owners = nodes(&mut world);
    for element in ["a", "b"] {
        typed::change(&mut world, owners[0], add(element)).unwrap();
    }
    world.watch.lose = vec!["Write", "CaughtUp"];
    world.ask(owners[0], post("k", add("a"), None, from_one())).unwrap();
    world.kill(owners[0]);
    world.watch.lose.clear();
    miss_a_ballot(&mut world, owners[0]);
    (world, owners)
}

fn check_only_a_is_left(world: &mut World, owners: Vec<NodeId>) {
    world.advance(MINUTE);
    for owner in owners {
        assert_eq!(shown(world, owner).as_deref(), Some(r#"["a"]"#));
    }
}

/// The removal comes without the other elements, because owners usually have them.
#[test]
fn a_removal_from_a_set_reaches_an_old_disk_before_it_has_caught_up() {
    let (mut world, owners) = with_void_write_in_a_set();
    world.watch.lose = vec!["CaughtUp"];
    start_restored(&mut world, &owners[..1]);
    world.advance(20 * SECOND);
    typed::change(&mut world, owners[1], remove("b")).unwrap();
    world.watch.lose.clear();
    check_only_a_is_left(&mut world, owners);
}

/// Nobody has told the node that its disk is old. It keeps the removal as a hint for itself.
#[test]
fn a_removal_holds_that_an_old_disk_has_taken_alone() {
    for restarts in [false, true] {
        let (mut world, owners) = with_void_write_in_a_set();
        owners[1..].iter().for_each(|other| world.cut(owners[0], *other));
        world.start(owners[0]);
        world.advance(10 * SECOND);
        world.ask(owners[0], post("k", remove("b"), None, from_one())).unwrap();
        if restarts {
            world.kill(owners[0]);
            world.start(owners[0]);
        }
        world.heal();
        check_only_a_is_left(&mut world, owners);
    }
}
