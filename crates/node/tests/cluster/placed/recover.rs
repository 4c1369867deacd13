//! A region with most voters is lost at any moment of a change, and the other one goes on.

use super::*;
use crate::lost_nodes::recover;
use crate::restored::{put_back_after, start_restored};
use crate::ring_changes::{add, begin, names, read_all, write_all};

fn mostly_eu() -> World {
    World::with(3, |settings| {
        settings.region = if settings.name.as_str() == "n3" { "us" } else { "eu" }.to_owned();
    })
}

/// Kills these nodes, and lets `survivor` go on alone.
fn lose_and_recover(world: &mut World, lost: &[&str], survivor: &str) {
    lost.iter().for_each(|node| world.kill(id(node)));
    world.advance(15 * SECOND);
    world.ask(id(survivor), Request::ChangeRing(recover(lost))).unwrap();
    await_stage(world, survivor, None);
    let Ok(Answer::Ring(ring)) = world.ask(id(survivor), Request::Ring) else {
        panic!("no ring")
    };
    assert_eq!((ring.members, ring.pin), (names(&[survivor]), Vec::new()));
}

/// The node proposes the next stage again and again, and no majority answers.
#[test]
fn recovery_replaces_a_proposal_of_the_next_stage() {
    let mut world = mostly_eu();
    write_all(&mut world, id("n1"), "v");
    declare(&mut world, "carts", regions(&[("eu", 2), ("us", 1)], None)).unwrap();
    world.watch.lose.push("Log");
    world.advance(10 * SECOND);
    assert_eq!(stage(&world, "n3"), Some(Stage::ReadingNew));
    world.watch.lose.clear();
    lose_and_recover(&mut world, &["n1", "n2"], "n3");
    read_all(&mut world, "v");
}

#[test]
fn recovery_works_in_each_stage_and_while_a_change_is_cancelled() {
    use Stage::*;
    let stages = [
        Announced,
        SharingClocks,
        SharingCounters,
        Copying,
        WritingBoth,
        ReadingNew,
    ];
    for (lost_in, is_cancelled) in stages.into_iter().flat_map(|stage| [(stage, false), (stage, true)]) {
        let mut world = mostly_eu();
        write_all(&mut world, id("n1"), "v");
        join_in(&mut world, "eu", &["n4"]);
        let spec = api::RingChange {
            partitions: Some(128),
            pin: Some(names(&["eu"])),
            ..add(&["n4"])
        };
        let change = begin(&mut world, &spec).unwrap().id.unwrap();
        await_stage(&mut world, "n3", Some(lost_in));
        let mut lost = vec!["n1", "n2", "n4"];
        if is_cancelled {
            world.ask(id("n1"), Request::CancelRingChange(change)).unwrap();
        }
        if !world.node(id("n3")).topology().unwrap().members().contains(&id("n4")) {
            world.kill(id(lost.pop().unwrap()));
        }
        lose_and_recover(&mut world, &lost, "n3");
        read_all(&mut world, "v");
    }
}

#[test]
fn a_node_that_was_being_added_goes_on_if_all_others_are_lost() {
    for lost_in in [Stage::WritingBoth, Stage::ReadingNew] {
        let mut world = World::formed(2);
        write_all(&mut world, id("n1"), "v");
        join_in(&mut world, "us", &["n3"]);
        begin(&mut world, &add(&["n3"])).unwrap();
        await_stage(&mut world, "n3", Some(lost_in));
        lose_and_recover(&mut world, &["n1", "n2"], "n3");
        read_all(&mut world, "v");
    }
}

#[test]
fn recovery_drops_a_pin_whose_nodes_are_lost() {
    let mut world = World::with(2, |settings| settings.region = "eu".to_owned());
    join_in(&mut world, "us", &["n3"]);
    let spec = api::RingChange {
        pin: Some(names(&["eu"])),
        ..add(&["n3"])
    };
    begin(&mut world, &spec).unwrap();
    await_stage(&mut world, "n3", None);
    lose_and_recover(&mut world, &["n1", "n2"], "n3");
    write_all(&mut world, id("n3"), "v");
    read_all(&mut world, "v");
}

#[test]
fn copies_that_were_leaving_a_lost_region_stay_where_they_have_arrived() {
    for lost_in in [Stage::WritingBoth, Stage::ReadingNew] {
        let mut world = mostly_eu();
        declare(&mut world, "carts", regions(&[("eu", 2)], None)).unwrap();
        store(&mut world, "n1", "eve", "apple", strict()).unwrap();
        declare(&mut world, "carts", regions(&[("us", 1)], None)).unwrap();
        await_stage(&mut world, "n3", Some(lost_in));
        lose_and_recover(&mut world, &["n1", "n2"], "n3");
        world.advance(5 * SECOND);
        assert_eq!(values(&read(&mut world, "n3", "eve", strict()).unwrap()), ["apple"]);
    }
}

#[test]
fn a_node_that_was_being_added_stays_if_it_is_the_last_one_of_its_region() {
    let mut world = mostly_eu();
    declare(&mut world, "carts", regions(&[("us", 1)], None)).unwrap();
    await_stage(&mut world, "n1", None);
    join_in(&mut world, "us", &["n4"]);
    let spec = api::RingChange {
        replace: [("n3".to_owned(), "n4".to_owned())].into(),
        ..api::RingChange::default()
    };
    store(&mut world, "n1", "eve", "apple", strict()).unwrap();
    begin(&mut world, &spec).unwrap();
    await_stage(&mut world, "n1", Some(Stage::WritingBoth));
    ["n2", "n3"].iter().for_each(|node| world.kill(id(node)));
    world.advance(15 * SECOND);
    begin(&mut world, &recover(&["n2", "n3"])).unwrap();
    await_stage(&mut world, "n1", None);
    world.advance(5 * SECOND);
    assert_eq!(values(&read(&mut world, "n1", "eve", strict()).unwrap()), ["apple"]);
}

/// No running node has seen the later state of the restored disk, so it does not recover.
#[test]
fn an_emptied_node_does_not_rely_on_a_restored_neighbour() {
    let mut world = mostly_eu();
    declare(&mut world, "carts", regions(&[("eu", 2), ("us", 1)], None)).unwrap();
    store(&mut world, "n1", "eve", "apple", level(Level::All)).unwrap();
    put_back_after(&mut world, &[id("n1")], |world| {
        store(world, "n1", "eve", "pear", level(Level::All)).unwrap();
        world.advance(2 * SECOND);
    });
    world.wipe(id("n2"));
    start_restored(&mut world, &[id("n1")]);
    world.start(id("n2"));
    world.advance(30 * SECOND);
    let found = read(&mut world, "n2", "eve", recovery::from_one());
    assert!(!found.as_ref().is_ok_and(|found| found.unconfirmed == 0), "{found:?}");

    world.start(id("n3"));
    world.advance(30 * SECOND);
    assert_eq!(
        values(&read(&mut world, "n2", "eve", recovery::from_one()).unwrap()),
        ["pear"]
    );
}
