//! A pin keeps the buckets without regions in the regions that it names.

use annulus_coordinator::{ChangesRequest, Since};

use super::*;
use crate::lost_nodes::{lose, recover};
use crate::ring_changes::{KEYS, add, begin, change, names, read_all, remove, write_all};

const OLD: [&str; 3] = ["n1", "n2", "n3"];
const NEW: [&str; 3] = ["n4", "n5", "n6"];

fn pinned(regions: &[&str], spec: api::RingChange) -> api::RingChange {
    api::RingChange {
        pin: Some(names(regions)),
        ..spec
    }
}

/// Three nodes in `eu` with data, and three in `us` that are not in the ring yet.
fn before_the_second_region() -> World {
    let mut world = World::with(3, |settings| settings.region = "eu".to_owned());
    write_all(&mut world, id("n1"), "v");
    join_in(&mut world, "us", &NEW);
    world
}

/// Whether all owners and fallbacks are in `eu`.
fn stays_at_home(world: &mut World) -> bool {
    (0..KEYS).all(|key| {
        let (owners, fallbacks) = world.preference(&format!("k{key}"));
        owners.iter().chain(&fallbacks).all(|node| OLD.map(id).contains(node))
    })
}

fn refusal(world: &mut World, spec: api::RingChange) -> String {
    match world.ask(id("n1"), Request::PlanRing(spec)) {
        Err(Failure::Invalid { parameter, detail }) => format!("{parameter}: {detail}"),
        other => panic!("{other:?}"),
    }
}

#[test]
fn pinned_buckets_need_nothing_of_a_new_region() {
    let mut world = before_the_second_region();
    let plan = change(&mut world, &pinned(&["eu"], add(&NEW)));
    assert_eq!(plan.moves.copies, 0);
    assert!(plan.warnings.iter().all(|warning| !warning.contains("--pin")));
    assert!(stays_at_home(&mut world));
    read_all(&mut world, "v");
    kill_all(&mut world, NEW);
    world.kill(id("n2"));
    world.start(id("n2"));
    world.advance(5 * SECOND);
    write_all(&mut world, id("n2"), "w");
    read_all(&mut world, "w");
    for node in OLD.map(id) {
        assert!(world.ready(node));
        assert!(world.get(node, "missing", strict()).unwrap().versions.is_empty());
        assert_eq!(world.list(node, "", 100).unwrap().keys.len(), KEYS);
    }
    let voters = world.node(id("n1")).topology().unwrap().voters();
    assert!(voters.len() == 5 && OLD.iter().all(|node| voters.contains(&id(node))));
}

#[test]
fn a_later_pin_brings_the_copies_home_and_its_end_spreads_them() {
    let mut world = before_the_second_region();
    let plan = change(&mut world, &add(&NEW));
    assert!(plan.warnings.iter().any(|warning| warning.contains("`--pin eu`")));
    for (regions, is_home, value) in [(&["eu"][..], true, "w"), (&[], false, "x")] {
        write_all(&mut world, id("n4"), value);
        let plan = change(&mut world, &pinned(regions, api::RingChange::default()));
        assert!(plan.moves.copies > 0);
        assert_eq!(stays_at_home(&mut world), is_home);
        read_all(&mut world, value);
    }
}

#[test]
fn a_pin_keeps_enough_nodes_for_all_copies() {
    let mut world = before_the_second_region();
    assert_eq!(
        refusal(&mut world, pinned(&["us"], add(&["n4"]))),
        "pin: each key has 3 copies, but us would have room for only 1; add nodes there first, or name more regions"
    );
    assert_eq!(
        refusal(&mut world, pinned(&["eu", "ue"], add(&["n4"]))),
        "pin: no node of the ring would be in region \"ue\"; the regions are eu, us"
    );
    change(&mut world, &pinned(&["eu"], add(&["n4", "n5"])));
    assert!(refusal(&mut world, remove(&["n3"])).starts_with("remove: the ring is pinned to eu"));
    let replace = api::RingChange {
        replace: [("n3".to_owned(), "n6".to_owned())].into(),
        ..api::RingChange::default()
    };
    assert!(refusal(&mut world, replace).starts_with("remove: the ring is pinned to eu"));
    assert_eq!(change(&mut world, &remove(&["n5"])).moves.copies, 0);
    world.kill(id("n3"));
    world.advance(15 * SECOND);
    let plan = change(&mut world, &lose(&["n3"]));
    assert!(
        plan.warnings
            .iter()
            .any(|warning| warning.contains("only 2 of 3 copies"))
    );
    let found = world.get(id("n4"), "k0", level(Level::All)).unwrap();
    assert_eq!((values(&found), found.n), (names(&["v"]), 2));
}

#[test]
fn a_loss_names_every_bucket() {
    let mut world = World::formed(3);
    let buckets = (10..40).map(|number| format!("b{number}"));
    for bucket in buckets.clone() {
        let spec = BucketSpec {
            n: Some(1),
            ..BucketSpec::default()
        };
        declare(&mut world, &bucket, spec).unwrap();
    }
    world.kill(id("n3"));
    world.advance(20 * SECOND);
    let warnings = begin(&mut world, &lose(&["n3"])).unwrap().warnings.concat();
    for bucket in buckets {
        assert!(warnings.contains(&format!("bucket {bucket}")), "{warnings}");
    }
}

#[test]
fn losing_the_pinned_region_names_the_buckets_that_lose_their_keys() {
    let mut world = before_the_second_region();
    change(&mut world, &pinned(&["eu"], add(&NEW)));
    declare(&mut world, "plain", BucketSpec::default()).unwrap();
    declare(&mut world, "local", regions(&[("eu", 3)], None)).unwrap();
    declare(&mut world, "safe", regions(&[("eu", 3), ("us", 3)], None)).unwrap();
    world.advance(10 * SECOND);
    kill_all(&mut world, OLD);
    world.advance(30 * SECOND);
    let Ok(Answer::RingPlan(plan)) = world.ask(id("n4"), Request::ChangeRing(recover(&OLD))) else {
        panic!("the recovery is refused")
    };
    let mut losses = plan.warnings.iter().filter_map(|text| text.split_once("is lost: "));
    let named = losses.next().map(|(_, named)| named);
    assert_eq!(named, Some("all undeclared buckets, bucket plain and bucket local"));
    assert_eq!(losses.next(), None);

    // With `410`, a link would begin its copy again and again, and never say why.
    world.advance(60 * SECOND);
    let snapshot = ChangesRequest {
        bucket: Bucket::parse("local").unwrap(),
        ..crate::feeds::request(Since::Beginning)
    };
    let refused = world.ask(id("n4"), Request::Changes(snapshot));
    assert!(
        matches!(&refused, Err(Failure::NotReady { reason }) if reason.contains("region eu")),
        "{refused:?}"
    );
}
