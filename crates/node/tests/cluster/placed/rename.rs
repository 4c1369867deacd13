//! A region gets another name, and nothing moves.

use annulus_api as api;

use super::*;
use crate::ring_changes::{begin, change, names};

fn set_region(nodes: &[&str], region: &str) -> api::RingChange {
    let settings = api::MemberSettings {
        region: Some(region.to_owned()),
        ..api::MemberSettings::default()
    };
    api::RingChange {
        set: names(nodes).into_iter().map(|node| (node, settings.clone())).collect(),
        ..api::RingChange::default()
    }
}

#[test]
fn a_region_is_renamed_in_declarations_homes_and_the_pin() {
    let mut world = two_regions();
    declare(&mut world, "carts", regions(&[("eu", 2), ("us", 3)], Some("eu"))).unwrap();
    await_stage(&mut world, "n1", None);
    let pin = api::RingChange {
        pin: Some(names(&["eu"])),
        ..api::RingChange::default()
    };
    change(&mut world, &pin);
    store(&mut world, "n1", "eve", "apple", level(Level::EachQuorum)).unwrap();
    let plan = begin(&mut world, &set_region(&EU, "west")).unwrap();
    assert_eq!((plan.moves.copies, plan.nodes.len()), (0, 0));
    let cancelled = world.ask(id("n1"), Request::CancelRingChange(plan.id.unwrap()));
    assert!(matches!(cancelled, Err(Failure::RingConflict { .. })), "{cancelled:?}");
    for _ in 0..30 {
        let written = store(&mut world, "n2", "bob", "pear", level(Level::EachQuorum)).unwrap();
        assert_eq!(written.region.as_deref(), Some("us, west"));
        let found = read(&mut world, "n3", "eve", strict()).unwrap();
        assert_eq!(
            (values(&found), found.region.as_deref()),
            (names(&["apple"]), Some("west"))
        );
        world.advance(Duration::from_millis(200));
    }
    let Ok(Answer::Ring(ring)) = world.ask(id("n2"), Request::Ring) else {
        panic!("no ring")
    };
    assert_eq!(ring.pin, ["west"]);
    declare(&mut world, "carts", regions(&[("west", 2), ("us", 3)], Some("west"))).unwrap();
    assert_eq!(
        (stage(&world, "n1"), world.node(id("n1")).topology().unwrap().epoch()),
        (None, ring.epoch)
    );
}

#[test]
fn only_all_nodes_and_a_new_name_rename_a_region() {
    let mut world = with_carts();
    await_stage(&mut world, "n1", None);
    let with_more = api::RingChange {
        partitions: Some(128),
        ..set_region(&EU, "west")
    };
    for spec in [
        set_region(&EU[..2], "west"),
        set_region(&EU, "us"),
        set_region(&EU, ""),
        with_more,
    ] {
        let refused = begin(&mut world, &spec);
        assert!(matches!(refused, Err(Failure::Invalid { .. })), "{refused:?}");
    }
}

#[test]
fn renaming_a_region_that_no_bucket_names_moves_nothing() {
    let mut world = World::formed(3);
    let all = ["n1", "n2", "n3"];
    assert_eq!(change(&mut world, &set_region(&all, "eu")).moves.copies, 0);
}
