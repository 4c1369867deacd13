//! Most owners of a key start on empty directories.

use annulus_api as api;
use annulus_coordinator::{BucketSpec, Failure, Options, Request};
use annulus_ring::{Bucket, NodeId};

use crate::recovery::{copy, put_back};
use crate::ring_changes::begin;
use crate::testbed::{SECOND, World, declaring, id, values};

fn read(world: &mut World, node: NodeId) -> Option<Vec<String>> {
    let found = world.get(node, "k", Options::default());
    found.ok().map(|found| values(&found))
}

/// Only the first two nodes get the last write. They are then stopped.
fn with_stale_third() -> (World, [NodeId; 2], NodeId) {
    let (mut world, pair, stale) = (World::formed(3), ["n1", "n2"].map(id), id("n3"));
    world.put(pair[0], "k", "old", None, Options::default()).unwrap();
    world.advance(2 * SECOND);
    world.kill(stale);
    world.advance(10 * SECOND);
    world.put(pair[0], "k", "new", None, Options::default()).unwrap();
    world.advance(2 * SECOND);
    (world, pair, stale)
}

fn start_empty(world: &mut World, nodes: &[NodeId]) {
    for node in nodes {
        world.kill(*node);
        world.wipe(*node);
    }
    let all = world.nodes();
    let stopped: Vec<_> = all.into_iter().filter(|node| !world.is_running(*node)).collect();
    stopped.into_iter().for_each(|node| world.start(node));
    world.advance(30 * SECOND);
}

fn declaration(bucket: &str) -> Request {
    declaring(Bucket::parse(bucket).unwrap(), BucketSpec::default())
}

fn accepting() -> api::RingChange {
    api::RingChange {
        accept_loss: true,
        ..api::RingChange::default()
    }
}

pub(crate) fn accept_loss(world: &mut World) -> Result<api::RingPlan, Failure> {
    begin(world, &accepting())
}

/// Does what `annulus status` advises, if most owners of some keys are empty.
pub(crate) fn refill(world: &mut World) {
    let knows = |node: &NodeId| world.is_running(*node) && world.node(*node).knows_empty_majority();
    if world.nodes().iter().any(knows) {
        accept_loss(world).unwrap();
    }
}

#[test]
fn nothing_is_lost_if_the_directories_were_only_not_mounted() {
    let (mut world, pair, stale) = with_stale_third();
    world.ask(pair[0], declaration("later")).unwrap();
    let disks = pair.map(|node| copy(&world, node));
    start_empty(&mut world, &pair);
    // A restart does not make them forget what they are.
    pair.into_iter().for_each(|node| world.kill(node));
    pair.into_iter().for_each(|node| world.start(node));
    world.advance(30 * SECOND);
    for node in world.nodes() {
        assert_eq!(read(&mut world, node), None);
        assert!(world.put(node, "k", "blind", None, Options::default()).is_err());
    }
    let refusal = world.ask(stale, declaration("other")).unwrap_err();
    assert!(refusal.to_string().contains("--accept-loss"), "{refusal}");

    for (node, disk) in pair.into_iter().zip(disks) {
        world.kill(node);
        put_back(&world, node, disk);
    }
    pair.into_iter().for_each(|node| world.start(node));
    world.advance(30 * SECOND);
    for node in world.nodes() {
        // The blind writes have an unknown outcome.
        assert!(read(&mut world, node).unwrap().contains(&"new".to_owned()));
        assert_eq!(world.node(node).metadata().buckets().declared().count(), 1);
    }
    world.ask(stale, declaration("other")).unwrap();
}

#[test]
fn they_are_refilled_once_the_loss_is_accepted() {
    for asked in ["n1", "n3"].map(id) {
        let (mut world, pair, stale) = with_stale_third();
        start_empty(&mut world, &pair);
        assert_eq!(read(&mut world, stale), None);
        world.ask(asked, Request::ChangeRing(accepting())).unwrap();
        world.advance(10 * SECOND);
        for node in world.nodes() {
            assert_eq!(read(&mut world, node).unwrap(), ["old"]);
            assert!(!world.node(node).knows_empty_majority());
        }
        // That covers no later loss.
        start_empty(&mut world, &pair);
        assert_eq!(read(&mut world, stale), None);
    }
}

#[test]
fn disks_that_are_replaced_one_after_the_other_need_no_operator() {
    let (mut world, pair, stale) = with_stale_third();
    for node in [pair[0], pair[1], stale] {
        start_empty(&mut world, &[node]);
        assert_eq!(read(&mut world, node).unwrap(), ["new"]);
    }
    assert!(accept_loss(&mut world).is_err());
}

#[test]
fn a_directory_that_is_left_from_an_earlier_start_counts_like_an_empty_one() {
    let mut world = World::formed(3);
    let ([left, empty], stale) = (["n1", "n2"].map(id), id("n3"));
    world.advance(2 * SECOND);
    let leftover = copy(&world, left);
    world.put(left, "other", "v", None, Options::default()).unwrap();
    world.advance(5 * SECOND);
    world.kill(stale);
    world.advance(10 * SECOND);
    world.put(left, "k", "new", None, Options::default()).unwrap();
    world.kill(left);
    put_back(&world, left, leftover);
    start_empty(&mut world, &[empty]);
    for node in world.nodes() {
        assert_eq!(read(&mut world, node), None);
    }
    accept_loss(&mut world).unwrap();
    world.advance(10 * SECOND);
    world.put(stale, "k", "later", None, Options::default()).unwrap();
}

#[test]
fn a_plan_that_loses_a_node_names_the_empty_one_that_waits_for_it() {
    let (mut world, [empty, lost], stale) = with_stale_third();
    [empty, lost].into_iter().for_each(|node| world.kill(node));
    world.wipe(empty);
    [empty, stale].into_iter().for_each(|node| world.start(node));
    world.advance(30 * SECOND);
    let plan = begin(&mut world, &crate::lost_nodes::recover(&["n2"])).unwrap();
    assert!(plan.warnings.join("\n").contains("the refill of n1"), "{plan:?}");
}

#[test]
fn empty_voters_wait_also_if_no_key_has_several_owners() {
    let mut world = World::with(3, |settings| settings.replicas = 1);
    world.advance(2 * SECOND);
    start_empty(&mut world, &["n1", "n2"].map(id));
    let refusal = world.ask(id("n3"), declaration("b2")).unwrap_err();
    assert!(refusal.to_string().contains("--accept-loss"), "{refusal}");
    accept_loss(&mut world).unwrap();
    world.advance(10 * SECOND);
    world.ask(id("n3"), declaration("b2")).unwrap();
}

#[test]
fn a_new_owner_does_not_rely_on_an_empty_one_while_another_is_down() {
    let mut world = World::formed(5);
    let owners = crate::typed::nodes(&mut world);
    let [down, empty, stale] = [owners[0], owners[1], owners[2]];
    world.put(down, "k", "old", None, Options::default()).unwrap();
    world.advance(2 * SECOND);
    world.kill(stale);
    // So no fallback keeps a hint.
    owners[3..].iter().for_each(|node| world.kill(*node));
    world.advance(10 * SECOND);
    world.put(down, "k", "new", None, Options::default()).unwrap();
    [down, empty].into_iter().for_each(|node| world.kill(node));
    world.wipe(empty);
    owners[1..].iter().for_each(|node| world.start(*node));
    crate::ring_changes::join(&mut world, &["n6"]);
    world.advance(30 * SECOND);
    let name = ["n1", "n2", "n3", "n4", "n5"]
        .into_iter()
        .find(|name| id(name) == empty);
    let replace = api::RingChange {
        replace: [(name.unwrap().to_owned(), "n6".to_owned())].into(),
        ..api::RingChange::default()
    };
    begin(&mut world, &replace).unwrap();
    world.advance(60 * SECOND);
    assert_eq!(read(&mut world, stale), None);
    world.start(down);
    world.advance(60 * SECOND);
    assert_eq!(read(&mut world, stale).unwrap(), ["new"]);
}

#[test]
fn a_restored_directory_counts_too_although_no_peer_contradicts_it() {
    let mut world = World::formed(3);
    let [restored, empty, stale] = ["n1", "n2", "n3"].map(id);
    world.advance(2 * SECOND);
    world.kill(stale);
    world.advance(10 * SECOND);
    let backup = copy(&world, restored);
    world.put(restored, "k", "new", None, Options::default()).unwrap();
    [restored, empty].into_iter().for_each(|node| world.kill(node));
    put_back(&world, restored, backup);
    crate::restored::start_restored(&mut world, &[restored]);
    start_empty(&mut world, &[empty]);
    for node in world.nodes() {
        assert_eq!(read(&mut world, node), None);
    }
}
