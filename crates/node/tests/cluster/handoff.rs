//! A hint may be the only copy of a write. Some owner gets it, even if the one that it was meant for never returns.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::time::Duration;

use annulus_coordinator::{Level, Mode, Options};
use annulus_ring::{Capacity, Member, Moves, NodeId, NodeName, Partitions, Topology, plan};
use annulus_storage::engine::{Batch, Engine, Space};
use bytes::Bytes;

use crate::testbed::{MINUTE, World, sloppy};

/// Four nodes. The one that does not own "k" keeps the only copy of a write, as a hint for the first owner, which is down.
fn with_a_hint_for_a_dead_owner() -> (World, Vec<NodeId>, NodeId) {
    let mut world = World::with(4, |settings| settings.hint_lifetime = 5 * MINUTE);
    let (owners, fallbacks) = world.preference("k");
    let keeper = fallbacks[0];
    owners.iter().for_each(|owner| world.cut(*owner, keeper));
    let options = Options {
        w: Some(Level::One),
        ..sloppy()
    };
    world.put(keeper, "k", "v", None, options).unwrap();
    assert_eq!(world.metric(keeper, "hints_waiting"), 3);
    world.kill(owners[0]);
    world.kill(keeper);
    let mut batch = Batch::new();
    let mut engine = world.engine(keeper);
    let visit = &mut |key: &[u8], _: &[u8]| {
        if !key.starts_with(&owners[0].0.to_be_bytes()) {
            batch.delete(Space::Hint, Bytes::copy_from_slice(key));
        }
        ControlFlow::Continue(())
    };
    engine.scan(Space::Hint, &[], None, visit).unwrap();
    engine.apply(batch).unwrap();
    engine.syncer().sync().unwrap();
    world.heal();
    world.start(keeper);
    world.advance(Duration::from_secs(3));
    assert_eq!(world.metric(keeper, "hints_waiting"), 1);
    (world, owners, keeper)
}

/// The number of versions that an owner itself has.
fn shown(world: &mut World, node: NodeId) -> usize {
    let options = Options {
        r: Some(Level::One),
        mode: Some(Mode::Strict),
        ..Options::default()
    };
    world.get(node, "k", options).unwrap().versions.len()
}

#[test]
fn an_overdue_hint_goes_to_two_other_owners() {
    let (mut world, owners, keeper) = with_a_hint_for_a_dead_owner();
    assert_eq!(shown(&mut world, owners[1]), 0, "no owner has the write");
    world.advance(6 * MINUTE);
    assert_eq!(world.metric(keeper, "hints_reassigned_total"), 1);
    assert_eq!(world.metric(keeper, "hints_waiting"), 0);
    for owner in &owners[1..] {
        assert_eq!(shown(&mut world, *owner), 1);
    }
    world.start(owners[0]);
    world.advance(Duration::from_secs(5));
    assert_eq!(shown(&mut world, owners[0]), 1);
}

/// One owner is not enough. It may be the one that coordinated the write, and then no further copy would be made.
#[test]
fn an_overdue_hint_stays_while_only_one_other_owner_is_up() {
    let (mut world, owners, keeper) = with_a_hint_for_a_dead_owner();
    world.kill(owners[1]);
    world.advance(20 * MINUTE);
    assert_eq!(world.metric(keeper, "hints_waiting"), 1);
    world.start(owners[1]);
    world.advance(2 * MINUTE);
    assert_eq!(world.metric(keeper, "hints_waiting"), 0);
}

#[test]
fn an_overdue_hint_stays_while_no_owner_is_up() {
    let (mut world, owners, keeper) = with_a_hint_for_a_dead_owner();
    world.kill(owners[1]);
    world.kill(owners[2]);
    world.advance(20 * MINUTE);
    assert_eq!(world.metric(keeper, "hints_waiting"), 1);
    world.start(owners[1]);
    world.start(owners[2]);
    world.advance(2 * MINUTE);
    assert_eq!(shown(&mut world, owners[2]), 1);
}

#[test]
fn a_hint_for_a_former_owner_goes_to_the_current_owners() {
    let (mut world, owners, keeper) = with_a_hint_for_a_dead_owner();
    let members = ["n1", "n2", "n3", "n4"].map(|name| Member {
        name: NodeName::parse(name).unwrap(),
        region: "default".into(),
        zone: "default".into(),
        machine: None,
        capacity: Capacity::default(),
    });
    let partitions = Partitions::new(64).unwrap();
    let ring = plan(None, members.to_vec(), partitions, 3).unwrap();
    let others = members.into_iter().filter(|member| member.id() != owners[0]);
    let next = plan(Some(&ring), others.collect(), partitions, 3).unwrap();
    let begun = Topology::first(ring).begin(next, BTreeSet::new(), Moves::default());
    let settled = (0..3).fold(begun.unwrap(), |topology, _| topology.advance().unwrap());
    world.decide(vec![annulus_metadata::Update::Ring(settled.into())]);
    world.start(owners[0]);
    world.advance(Duration::from_secs(5));
    assert!(
        world.preference("k").0.contains(&keeper),
        "the fallback is an owner now"
    );
    assert_eq!(world.metric(keeper, "hints_reassigned_total"), 1);
    for node in [owners[1], owners[2], keeper] {
        assert_eq!(shown(&mut world, node), 1);
    }
}

#[test]
fn a_damaged_hint_is_reported_and_does_not_prevent_a_start() {
    let (mut world, _, keeper) = with_a_hint_for_a_dead_owner();
    let damage = |world: &World| {
        let mut engine = world.engine(keeper);
        let mut batch = Batch::new();
        let visit = &mut |key: &[u8], _: &[u8]| {
            batch.put(Space::Hint, Bytes::copy_from_slice(key), Bytes::from_static(b"damaged"));
            ControlFlow::Continue(())
        };
        engine.scan(Space::Hint, &[], None, visit).unwrap();
        engine.apply(batch).unwrap();
        engine.syncer().sync().unwrap();
    };
    damage(&world);
    world.kill(keeper);
    world.start(keeper);
    world.advance(Duration::from_secs(3));
    assert_eq!(world.metric(keeper, "hints_waiting"), 0);
    assert_eq!(world.metric(keeper, "hints_lost_total"), 1);
    assert!(
        world
            .watch
            .log
            .iter()
            .any(|line| line.contains("is lost, unless another fallback"))
    );
}

#[test]
fn the_lag_of_an_owner_counts_a_forwarded_overwrite_once() {
    let mut world = World::formed(3);
    let (owners, _) = world.preference("k");
    world.put(owners[1], "k", "v", None, Options::default()).unwrap();
    world.advance(MINUTE);
    let lag = format!(
        "replication_behind_writes{{peer=\"{}\"}}",
        world.settings(owners[2]).name.as_str()
    );
    world.kill(owners[2]);
    world.advance(MINUTE);
    for _ in 0..20 {
        world.put(owners[1], "k", "v", None, Options::default()).unwrap();
        world.advance(MINUTE / 60);
    }
    assert_eq!([0, 1].map(|at| world.metric(owners[at], &lag)), [20, 20]);
}
