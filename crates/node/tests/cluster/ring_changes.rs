//! The ring changes while clients read and write, and nothing is lost.

use std::time::Duration;

use annulus_api as api;
use annulus_causality::{Actor, CausalContext, Dot, Instant, Object, Timestamp, Version};
use annulus_coordinator::{Answer, Durability, Failure, Level, Options, Reply, Request};
use annulus_protocol::{Delta, DeltaKind, Message, PeerWrite, WireKey};
use annulus_ring::{NodeId, Placement, Stage};

use crate::testbed::{MINUTE, SECOND, World, id, sloppy, strict, values};

pub(crate) const KEYS: usize = 60;

pub(crate) fn names(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

pub(crate) fn add(names_to_add: &[&str]) -> api::RingChange {
    api::RingChange {
        add: names(names_to_add),
        ..api::RingChange::default()
    }
}

pub(crate) fn remove(names_to_remove: &[&str]) -> api::RingChange {
    api::RingChange {
        remove: names(names_to_remove),
        ..api::RingChange::default()
    }
}

pub(crate) fn begin(world: &mut World, spec: &api::RingChange) -> Result<api::RingPlan, Failure> {
    let node = world.any_running().unwrap();
    match world.ask(node, Request::ChangeRing(spec.clone()))? {
        Answer::RingPlan(plan) => Ok(plan),
        other => panic!("{other:?}"),
    }
}

pub(crate) fn latest(world: &mut World) -> api::RingChangeStatus {
    let node = world.any_running().unwrap();
    match world.look(node, Request::RingChanges) {
        Ok(Answer::RingChanges(changes)) => changes.into_iter().next().unwrap(),
        other => panic!("{other:?}"),
    }
}

/// Lets time pass until the latest change has the wanted state.
pub(crate) fn await_state(world: &mut World, state: &str) {
    for _ in 0..600 {
        if latest(world).state == state {
            return;
        }
        world.advance(Duration::from_millis(100));
    }
    panic!("the change is still {:?}: {:#?}", latest(world), world.watch.log);
}

pub(crate) fn change(world: &mut World, spec: &api::RingChange) -> api::RingPlan {
    let plan = begin(world, spec).unwrap();
    await_state(world, "settled");
    plan
}

pub(crate) fn write_all(world: &mut World, node: NodeId, value: &str) {
    for key in 0..KEYS {
        world.put(node, &format!("k{key}"), value, None, strict()).unwrap();
    }
}

pub(crate) fn read_all(world: &mut World, value: &str) {
    for node in world.nodes() {
        if !world.is_running(node) || world.node(node).is_given_up() {
            continue;
        }
        for key in 0..KEYS {
            let found = world.get(node, &format!("k{key}"), strict()).unwrap();
            assert_eq!(values(&found), [value], "k{key} at {node}");
        }
    }
}

/// Writes and reads all keys again and again, through each node in turn, until the change has settled. Returns the last value.
fn write_until_settled(world: &mut World, mut before_round: impl FnMut(&mut World, usize)) -> String {
    let nodes = world.nodes();
    let mut last = String::new();
    for round in 1..100 {
        before_round(world, round);
        last = round.to_string();
        write_all(world, nodes[round % nodes.len()], &last);
        read_all(world, &last);
        world.advance(Duration::from_millis(100));
        if latest(world).state == "settled" {
            read_all(world, &last);
            return last;
        }
    }
    panic!("value {last} was written, and the change is still {:?}", latest(world));
}

/// Starts new nodes, and waits until the cluster knows them.
pub(crate) fn join(world: &mut World, names: &[&str]) {
    names.iter().for_each(|name| world.join(name));
    world.advance(3 * SECOND);
}

pub(crate) fn only_from(node: NodeId, world: &mut World, key: &str) -> Vec<String> {
    let options = Options {
        r: Some(Level::One),
        ..strict()
    };
    values(&world.get(node, key, options).unwrap())
}

#[test]
fn an_added_node_gets_its_share_and_serves_it() {
    let mut world = World::formed(3);
    write_all(&mut world, id("n1"), "before");
    join(&mut world, &["n4"]);
    let plan = change(&mut world, &add(&["n4"]));
    assert_eq!(plan.moves.copies, 64 * 3 / 4);
    assert!((plan.moves.share - 0.25).abs() < 1e-9);
    read_all(&mut world, "before");
    write_all(&mut world, id("n4"), "after");
    read_all(&mut world, "after");
    // The new owner alone has the data, too.
    let owned = (0..KEYS).map(|key| format!("k{key}"));
    let owned: Vec<String> = owned
        .filter(|key| world.preference(key).0.contains(&id("n4")))
        .collect();
    assert!(owned.len() > KEYS / 2);
    for key in &owned {
        assert_eq!(only_from(id("n4"), &mut world, key), ["after"]);
    }
}

#[test]
fn a_removed_node_hands_over_its_data_and_deletes_it() {
    let mut world = World::formed(4);
    write_all(&mut world, id("n2"), "v");
    change(&mut world, &remove(&["n1"]));
    read_all(&mut world, "v");
    world.advance(3 * SECOND);
    let mut objects = 0;
    let count = &mut |_: &[u8], _: &[u8]| {
        objects += 1;
        std::ops::ControlFlow::Continue(())
    };
    use annulus_storage::engine::{Engine, Space};
    world.engine(id("n1")).scan(Space::Object, &[], None, count).unwrap();
    assert_eq!(objects, 0, "the removed node still stores objects");
    world.kill(id("n1"));
    world.advance(10 * SECOND);
    read_all(&mut world, "v");
}

#[test]
fn writes_continue_during_a_change() {
    let mut world = World::formed(3);
    join(&mut world, &["n4"]);
    write_all(&mut world, id("n1"), "0");
    begin(&mut world, &add(&["n4"])).unwrap();
    write_until_settled(&mut world, |_, _| {});
}

#[test]
fn an_owner_that_is_full_and_behind_does_not_delay_its_relief() {
    let mut world = World::formed(3);
    join(&mut world, &["n4"]);
    world.free_space(id("n3"), 0);
    world.advance(3 * SECOND);
    write_all(&mut world, id("n1"), "v");
    change(&mut world, &add(&["n4"]));
    read_all(&mut world, "v");
}

#[test]
fn partitions_are_halved_while_clients_write() {
    let mut world = World::formed(3);
    write_all(&mut world, id("n1"), "0");
    let halve = |partitions| api::RingChange {
        partitions: Some(partitions),
        ..api::RingChange::default()
    };
    let plan = begin(&mut world, &halve(256)).unwrap();
    assert_eq!((plan.moves.copies, plan.nodes.len()), (0, 0));
    let last = write_until_settled(&mut world, |world, round| {
        if round % 7 == 0 {
            world.kill(id("n3"));
            world.start(id("n3"));
            world.advance(3 * SECOND);
        }
    });
    let refused = |world: &mut World, partitions| begin(world, &halve(partitions)).unwrap_err().to_string();
    assert!(refused(&mut world, 128).contains("it can have 2, 4, 8 or 16 times as many"));
    assert!(refused(&mut world, 2048).contains("up to 1024"));
    // A new node takes its share of the smaller partitions, and a change may do both at once.
    join(&mut world, &["n4"]);
    let both = api::RingChange {
        partitions: Some(512),
        ..add(&["n4"])
    };
    assert_eq!(change(&mut world, &both).moves.copies, 512 * 3 / 4);
    read_all(&mut world, &last);
    world.kill(id("n1"));
    world.advance(10 * SECOND);
    write_all(&mut world, id("n4"), "after");
    read_all(&mut world, "after");
}

#[test]
fn one_node_grows_to_three() {
    let mut world = World::formed(1);
    write_all(&mut world, id("n1"), "v");
    for name in ["n2", "n3"] {
        world.join(name);
        world.advance(3 * SECOND);
        change(&mut world, &add(&[name]));
        read_all(&mut world, "v");
    }
    world.kill(id("n1"));
    world.advance(10 * SECOND);
    read_all(&mut world, "v");
}

#[test]
fn a_change_waits_for_a_member_that_is_down() {
    let mut world = World::formed(4);
    write_all(&mut world, id("n1"), "v");
    join(&mut world, &["n5"]);
    world.kill(id("n2"));
    world.advance(10 * SECOND);
    let plan = begin(&mut world, &add(&["n5"])).unwrap();
    assert!(plan.warnings[0].contains("n2"), "{:?}", plan.warnings);
    world.advance(MINUTE);
    let view = latest(&mut world);
    assert_eq!(view.state, "copying");
    assert!(view.waiting_for.iter().any(|waiting| waiting.node == "n2"), "{view:?}");
    read_all(&mut world, "v");
    world.start(id("n2"));
    await_state(&mut world, "settled");
    read_all(&mut world, "v");
}

pub(crate) fn cancel(world: &mut World) {
    let id = latest(world).id;
    let node = world.any_running().unwrap();
    world.ask(node, Request::CancelRingChange(id)).unwrap();
    await_state(world, "cancelled");
}

#[test]
fn hints_for_a_node_that_leaves_go_to_the_new_owners() {
    let mut world = World::formed(5);
    world.kill(id("n5"));
    world.advance(20 * SECOND);
    write_all(&mut world, id("n1"), "v");
    let sloppy = Options {
        w: Some(Level::All),
        ..sloppy()
    };
    for key in 0..KEYS {
        world.put(id("n1"), &format!("k{key}"), "hinted", None, sloppy).unwrap();
    }
    let hints = |world: &World| -> u64 {
        let running = world.nodes().into_iter().filter(|&node| world.is_running(node));
        running.map(|node| world.metric(node, "hints_waiting")).sum()
    };
    assert!(hints(&world) > 0);
    let lost = api::RingChange {
        lost: names(&["n5"]),
        ..api::RingChange::default()
    };
    change(&mut world, &lost);
    world.advance(10 * SECOND);
    assert_eq!(hints(&world), 0);
    read_all(&mut world, "hinted");
}

#[test]
fn a_cancelled_change_leaves_the_old_ring() {
    for steps in [0, 10, 25, 40] {
        let mut world = World::formed(3);
        write_all(&mut world, id("n1"), "v");
        world.join("n4");
        world.advance(3 * SECOND);
        let id_of_change = begin(&mut world, &add(&["n4"])).unwrap().id.unwrap();
        world.advance(Duration::from_millis(100) * steps);
        let reply: Reply = world.ask(id("n2"), Request::CancelRingChange(id_of_change));
        if reply.is_err() {
            assert_eq!(latest(&mut world).state, "settled", "{reply:?}");
            continue;
        }
        world.advance(10 * SECOND);
        assert_eq!(latest(&mut world).state, "cancelled");
        assert!(!world.preference("k0").0.contains(&id("n4")));
        read_all(&mut world, "v");
        write_all(&mut world, id("n4"), "after");
        read_all(&mut world, "after");
        change(&mut world, &add(&["n4"]));
        read_all(&mut world, "after");
    }
}

/// While the old owner is away, the new one takes its writes, also those that fallbacks have kept for it.
#[test]
fn a_cancelled_change_keeps_the_writes_that_new_owners_took_for_an_old_one() {
    for advance in [false, true] {
        let mut world = World::with(3, |settings| settings.replicas = 1);
        join(&mut world, &["n4"]);
        begin(&mut world, &add(&["n4"])).unwrap();
        let stage = |world: &World| world.node(id("n1")).topology().unwrap().change().unwrap().stage;
        let wanted = if advance { Stage::ReadingNew } else { Stage::WritingBoth };
        while stage(&world) != wanted {
            world.advance(Duration::from_millis(100));
        }
        world.kill(id("n2"));
        world.advance(20 * SECOND);
        for key in 0..KEYS {
            world.put(id("n1"), &format!("k{key}"), "v", None, sloppy()).unwrap();
        }
        world.advance(5 * SECOND);
        cancel(&mut world);
        world.advance(10 * SECOND);
        let waiting = latest(&mut world).waiting_for;
        assert!(waiting.iter().any(|waiting| waiting.node == "n2"), "{waiting:?}");
        world.start(id("n2"));
        world.advance(MINUTE);
        assert!(latest(&mut world).waiting_for.is_empty());
        read_all(&mut world, "v");
    }
}

/// The fallback may be a new owner that still copies the partition.
#[test]
fn writes_succeed_while_an_old_owner_is_away_and_a_new_one_copies() {
    let mut world = World::with(3, |settings| settings.replicas = 1);
    join(&mut world, &["n4"]);
    world.kill(id("n2"));
    world.advance(20 * SECOND);
    begin(&mut world, &add(&["n4"])).unwrap();
    world.advance(5 * SECOND);
    assert_eq!(latest(&mut world).state, "copying");
    for node in ["n1", "n3", "n4"] {
        for key in 0..KEYS {
            world.put(id(node), &format!("k{key}"), node, None, sloppy()).unwrap();
        }
    }
    world.start(id("n2"));
    await_state(&mut world, "settled");
    read_all(&mut world, "n4");
}

#[test]
fn impossible_changes_are_refused_with_the_reason() {
    let mut world = World::formed(3);
    let refused = |world: &mut World, spec: &api::RingChange| begin(world, spec).unwrap_err().to_string();
    assert!(refused(&mut world, &add(&["n1"])).contains("in the ring already"));
    assert!(refused(&mut world, &add(&["n9"])).contains("has joined this cluster"));
    assert!(refused(&mut world, &remove(&["n9"])).contains("not in the ring"));
    assert!(refused(&mut world, &remove(&["n1"])).contains("2 nodes would remain"));
    assert!(refused(&mut world, &api::RingChange::default()).contains("changes nothing"));
    let lost = api::RingChange {
        lost: names(&["n1"]),
        ..api::RingChange::default()
    };
    assert!(refused(&mut world, &lost).contains("alive"));
    let old = api::RingChange {
        if_epoch: Some(7),
        ..add(&["n4"])
    };
    assert!(refused(&mut world, &old).contains("the epoch is 1"));
    join(&mut world, &["n4"]);
    begin(&mut world, &add(&["n4"])).unwrap();
    assert!(refused(&mut world, &remove(&["n1"])).contains("in progress"));
}

/// A former member that was cut off still has the old ring. Together with another one, it could otherwise form a quorum that no present
/// owner belongs to.
#[test]
fn writes_of_an_old_epoch_are_refused() {
    let mut world = World::formed(3);
    join(&mut world, &["n4"]);
    change(&mut world, &add(&["n4"]));
    let (owners, _) = world.preference("k");
    for (epoch, stored) in [(1, 0), (5, 1)] {
        let actor = Actor {
            node: owners[0].0,
            // Not a finished one, whose writes are refused anyway.
            incarnation: 1 << 60,
        };
        let dot = Dot::new(actor, epoch);
        let version = Version::new("v".into(), None, Vec::new(), Timestamp::default(), None);
        let dots: CausalContext = [dot].into_iter().collect();
        let address = crate::testbed::address("k");
        let delta = Delta {
            kind: DeltaKind::Write,
            at: WireKey {
                placement: Placement::anywhere(3),
                divisions: 0,
                bucket: address.bucket,
                key: address.key,
            },
            dots: dots.clone(),
            object: Object::new(vec![(dot, version)], dots),
        };
        let write = Message::Write(PeerWrite {
            request: epoch,
            deadline: Instant::from_nanos(u64::MAX),
            epoch,
            durability: Durability::Memory,
            hint_for: None,
            delta: delta.into(),
            abridged: None,
            inquiry: None,
        });
        world.inject(owners[0], owners[1], write);
        assert_eq!(only_from(owners[1], &mut world, "k").len(), stored, "epoch {epoch}");
    }
}
