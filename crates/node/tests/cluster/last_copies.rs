//! A record or a file is damaged, and nobody has noticed. A change of the ring must not end by deleting the only good copies.

use annulus_coordinator::{Level, Options, Patch, Request};
use annulus_ring::NodeId;
use annulus_storage::{EngineError, Finding};

use crate::giving_back::{cancel, copied_in};
use crate::patches::patch;
use crate::ring_changes::{KEYS, add, await_state, begin, join, latest, read_all, write_all};
use crate::testbed::{MINUTE, SECOND, World, address, id, on_key, strict, values, write};

/// The regular scrub would find the damage by luck.
fn unscrubbed(nodes: usize, replicas: u8) -> World {
    World::on_slow_disks(nodes, move |settings| {
        settings.replicas = replicas;
        settings.scrub_bytes_per_second = 0;
    })
}

fn key_of(world: &mut World, owner: NodeId) -> String {
    let mut keys = (0..KEYS).map(|number| format!("k{number}"));
    keys.find(|key| world.preference(key).0.contains(&owner)).unwrap()
}

#[test]
fn the_only_old_owner_checks_its_records_before_a_cancellation_ends() {
    let mut world = copied_in(unscrubbed(3, 1));
    let key = key_of(&mut world, id("n1"));
    world.damage(id("n1"), &key);
    cancel(&mut world).unwrap();
    world.advance(MINUTE);
    assert_eq!(world.node(id("n2")).topology().unwrap().change(), None);
    world.kill(id("n4"));
    read_all(&mut world, "v");
}

/// `n2` has missed a write of `n1`, and says that it has lost nothing. `n1` cannot read its disk for a while.
#[test]
fn new_owners_do_not_rely_on_an_old_one_that_has_not_checked() {
    let mut world = unscrubbed(3, 2);
    let mut keys = (0..KEYS).map(|number| format!("k{number}"));
    let key = keys.find(|key| !world.preference(key).0.contains(&id("n3"))).unwrap();
    let mut world = copied_in(world);
    world.watch.deaf = ["Write", "CaughtUp"].map(|kind| (id("n2"), kind)).into();
    let one = Options {
        w: Some(Level::One),
        ..strict()
    };
    world.put(id("n1"), &key, "alone", None, one).unwrap();
    world.advance(20 * SECOND);
    world.watch.deaf.push((id("n1"), "CatchUp"));
    world.damage(id("n1"), &key);
    world.evict(id("n1"));
    world.stuck_reads.insert(id("n1"));
    world.start(id("n5"));
    let change = latest(&mut world).id;
    world.send(id("n1"), Request::CancelRingChange(change));
    world.advance(8 * SECOND);
    assert!(world.node(id("n1")).topology().unwrap().gives_back());
    world.stuck_reads.clear();
    world.watch.deaf.clear();
    world.advance(MINUTE);
    assert_eq!(world.node(id("n1")).topology().unwrap().change(), None);
    world.kill(id("n4"));
    assert_eq!(values(&world.get(id("n1"), &key, strict()).unwrap()), ["alone"]);
}

#[test]
fn the_only_new_owner_checks_its_records_before_the_old_one_deletes_them() {
    let mut world = copied_in(unscrubbed(3, 1));
    let key = key_of(&mut world, id("n1"));
    world.damage(id("n4"), &key);
    world.start(id("n5"));
    await_state(&mut world, "settled");
    world.advance(MINUTE);
    read_all(&mut world, "v");
}

#[test]
fn owners_that_share_their_writes_check_nothing_at_the_end() {
    let mut world = unscrubbed(3, 3);
    write_all(&mut world, id("n1"), "v");
    join(&mut world, &["n4"]);
    begin(&mut world, &add(&["n4"])).unwrap();
    await_state(&mut world, "settled");
    for node in ["n1", "n2", "n3", "n4"] {
        assert_eq!(world.metric(id(node), "scrubbed_bytes_total"), 0);
    }
}

fn damaged_files() -> Finding {
    let detail = "the journal is damaged".to_owned();
    Finding::Failed(EngineError::Corrupt { detail })
}

#[test]
fn a_change_waits_while_the_files_of_the_only_new_owner_are_damaged() {
    let mut world = copied_in(unscrubbed(3, 1));
    world.engine(id("n4")).set_finding(damaged_files());
    world.start(id("n5"));
    world.advance(MINUTE);
    let waiting = latest(&mut world).waiting_for.into_iter().map(|waiting| waiting.node);
    assert_eq!(waiting.collect::<Vec<_>>(), ["n4"]);
    assert!(format!("{:?}", world.watch.log).contains("the journal is damaged"));
    world.kill(id("n4"));
    world.wipe(id("n4"));
    world.engine(id("n4")).set_finding(Finding::Whole);
    world.start(id("n4"));
    await_state(&mut world, "settled");
    read_all(&mut world, "v");
}

#[test]
fn a_cancellation_ends_when_the_engine_has_replaced_its_damaged_files() {
    let mut world = copied_in(unscrubbed(3, 1));
    world.engine(id("n1")).set_finding(damaged_files());
    let change = latest(&mut world).id;
    world.send(id("n2"), Request::CancelRingChange(change));
    world.advance(MINUTE);
    assert!(world.node(id("n2")).topology().unwrap().gives_back());
    world.engine(id("n1")).set_finding(Finding::Whole);
    world.advance(10 * SECOND);
    assert_eq!(world.node(id("n2")).topology().unwrap().change(), None);
}

#[test]
fn a_restart_replaces_a_check_that_has_no_room() {
    let mut world = copied_in(unscrubbed(3, 1));
    world
        .engine(id("n4"))
        .set_finding(Finding::NoRoom("1 byte is free".to_owned()));
    world.start(id("n5"));
    world.advance(MINUTE);
    assert_eq!(latest(&mut world).state, "joint");
    world.kill(id("n4"));
    world.start(id("n4"));
    await_state(&mut world, "settled");
    read_all(&mut world, "v");
}

/// An owner that never had the value knows of its delete only from this record. Owners that differ repair that by a stream, but
/// a move does not wait for one.
#[test]
fn a_delete_survives_a_move_to_one_copy_if_one_of_its_records_has_vanished() {
    for roles in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
        let mut world = unscrubbed(3, 3);
        let owners = world.preference("k").0;
        let [alone, damaged, whole] = roles.map(|place| owners[place]);
        world.put(alone, "other", "v", None, strict()).unwrap();
        world.cut(alone, damaged);
        world.cut(alone, whole);
        world.advance(10 * SECOND);
        let one = Options {
            w: Some(Level::One),
            ..Options::default()
        };
        let token = world.put(alone, "k", "v", None, one).unwrap().token;
        let delete = on_key("b", "k", write(None, Some(&token), None), strict());
        world.ask(damaged, delete).unwrap();
        world.advance(SECOND);
        world.lose_record(damaged, "k");
        world.ask(whole, patch(|patch| patch.n = Patch::Set(1))).unwrap();

        world.heal();
        let clock = |world: &World, node| world.node(node).replica().clock(address("k").partition).clone();
        while owners.iter().any(|owner| clock(&world, *owner) != clock(&world, whole)) {
            world.advance(SECOND / 20);
        }
        world.watch.lose.push("CaughtUp");
        world.advance(MINUTE);
        world.watch.lose.clear();
        world.advance(2 * MINUTE);
        assert_eq!(world.preference("k").0.len(), 1);
        assert_eq!(values(&world.get(whole, "k", strict()).unwrap()), [""; 0], "{roles:?}");
    }
}
