//! Finished incarnations are closed once all members can be reached.

use annulus_causality::CausalContext;
use annulus_coordinator::Options;
use annulus_membership::next_incarnation;
use annulus_protocol::{ClosingStep, Message, PartitionClock};
use annulus_ring::{NodeId, Partitions};
use annulus_storage::Replica;

use crate::testbed::{SECOND, World, put};

/// The non-empty clocks on a node's disk.
pub(crate) fn clocks(world: &World, node: NodeId) -> Vec<CausalContext> {
    let replica = Replica::open(world.engine(node), Partitions::new(64).unwrap()).unwrap();
    let clocks = replica
        .clocks()
        .partitions()
        .map(|partition| replica.clock(partition).clone());
    clocks.filter(|clock| !clock.is_empty()).collect()
}

fn bytes(clock: &CausalContext) -> usize {
    let mut out = Vec::new();
    clock.encode(&mut out);
    out.len()
}

#[test]
fn clocks_stay_small_after_many_restarts() {
    check_clocks_after_restarts(80);
}

#[test]
#[ignore = "long: `cargo xtask soak` runs it"]
fn clocks_stay_small_after_a_thousand_restarts() {
    check_clocks_after_restarts(1000);
}

/// Each incarnation ends during a write, so that some owners have its dot and others do not, or none has it.
fn check_clocks_after_restarts(restarts: u32) {
    let mut world = World::formed(4);
    let (owners, fallbacks) = world.preference("k");
    for round in 0..restarts {
        let node = if round % 2 == 0 { owners[0] } else { fallbacks[0] };
        world
            .put(node, "k", &round.to_string(), None, Options::default())
            .unwrap();
        world.send(node, put("b", "k", "lost", None, Options::default()));
        world.kill(node);
        world.start(node);
        world.advance(SECOND / 10 * (round % 40));
    }
    world.advance(150 * SECOND);
    assert_eq!(world.metric(owners[0], "incarnations_open"), 0);
    for owner in owners {
        for clock in clocks(&world, owner) {
            assert!(bytes(&clock) < 128, "{clock}");
        }
    }
}

#[test]
fn no_incarnation_is_closed_while_a_member_is_down() {
    let mut world = World::formed(4);
    let (owners, fallbacks) = world.preference("k");
    world.put(owners[0], "k", "v", None, Options::default()).unwrap();
    world.kill(fallbacks[0]);
    world.kill(owners[0]);
    world.start(owners[0]);
    world.advance(100 * SECOND);
    let is_closed = |world: &World, node| {
        let first = |clock: &CausalContext| clock.spans().next().is_some_and(|span| span.is_closed());
        clocks(world, node).iter().all(first)
    };
    assert!(!is_closed(&world, owners[1]));
    assert_eq!(world.metric(owners[0], "incarnations_open"), 1);
    world.start(fallbacks[0]);
    world.advance(5 * SECOND);
    assert!(is_closed(&world, owners[1]) && is_closed(&world, owners[2]));
}

/// A faulty peer claims that a running incarnation is finished. A node that believed this could not write any more.
#[test]
fn no_peer_can_close_a_running_incarnation() {
    let mut world = World::formed(3);
    let (owners, _) = world.preference("k");
    world.put(owners[0], "k", "v", None, Options::default()).unwrap();
    let (faulty, target) = (owners[1], owners[0]);
    let partition = {
        let replica = Replica::open(world.engine(target), Partitions::new(64).unwrap()).unwrap();
        let holding = replica
            .clocks()
            .partitions()
            .find(|partition| !replica.clock(*partition).is_empty());
        holding.unwrap()
    };
    let mut closed = CausalContext::new();
    closed.close_below(target.0, u64::MAX);
    let clocks = vec![PartitionClock {
        partition,
        clock: closed,
        contents: 7,
    }];
    world.inject(faulty, target, Message::Clocks { answer: false, clocks });
    for step in [
        ClosingStep::Freeze,
        ClosingStep::Close {
            partitions: vec![partition],
        },
    ] {
        let (below, ballot) = (u64::MAX, 1);
        world.inject(faulty, target, Message::Closing { below, ballot, step });
    }
    world.advance(10 * SECOND);
    world.put(target, "k", "again", None, Options::default()).unwrap();
    assert!(all_clocks_are_open(&world, target));
    assert_eq!(world.metric(target, "partitions_recovering"), 0);
}

fn all_clocks_are_open(world: &World, node: NodeId) -> bool {
    let mut clocks = clocks(world, node).into_iter();
    clocks.all(|clock| clock.spans().all(|span| !span.is_closed()))
}

#[test]
fn a_rolling_restart_skips_no_incarnations() {
    let mut world = World::with(3, |settings| settings.is_original = true);
    let nodes = world.nodes();
    for &node in &nodes {
        let before = world.node(node).incarnation();
        world.kill(node);
        if node == nodes[2] {
            // The last one cannot ask all members.
            world.cut(node, nodes[1]);
        }
        world.start(node);
        world.advance(10 * SECOND);
        world.put(node, "k", "v", None, Options::default()).unwrap();
        let a_day_later = next_incarnation(before, world.time(node).wall_millis + 24 * 3600 * 1000, 0);
        assert!(world.node(node).incarnation() < a_day_later);
    }
}
