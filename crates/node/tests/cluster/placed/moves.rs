//! Buckets get their places, and their copies move to other regions.

use annulus_causality::ConflictPolicy;
use annulus_coordinator::{ChangesRequest, Since};

use super::*;
use crate::feeds;

#[test]
fn copies_move_to_other_regions_while_the_bucket_has_keys() {
    let mut world = two_regions();
    declare(&mut world, "carts", regions(&[("eu", 2)], None)).unwrap();
    for number in 0..30 {
        store(&mut world, "n1", &format!("k{number}"), "apple", Options::default()).unwrap();
    }
    // A node in a region without copies asks the nearest one that has some.
    assert_eq!(
        read(&mut world, "n2", "k3", strict()).unwrap().region.as_deref(),
        Some("eu")
    );
    for copies in [&[("eu", 2), ("us", 3)][..], &[("us", 2)]] {
        let view = declare(&mut world, "carts", regions(copies, None)).unwrap();
        assert_eq!(view.regions.unwrap().iter().collect::<Vec<_>>(), copies);
        for _ in 0..40 {
            // Nothing is missing at any time.
            assert_eq!(
                values(&read(&mut world, "n1", "k3", Options::default()).unwrap()),
                ["apple"]
            );
            world.advance(Duration::from_millis(500));
        }
        let found = read(&mut world, "n2", "k3", strict()).unwrap();
        assert_eq!(
            (values(&found), found.region.as_deref()),
            (vec!["apple".to_owned()], Some("us"))
        );
    }
    let listing = Request::List(ListRequest {
        bucket: Bucket::parse("carts").unwrap(),
        prefix: Default::default(),
        start: Default::default(),
        limit: 100,
        options: strict(),
    });
    let Ok(Answer::Page(page)) = world.ask(id("n1"), listing) else {
        panic!("no page")
    };
    assert_eq!(page.keys.len(), 30);
}

#[test]
fn a_feed_token_from_just_after_the_declaration_survives_a_move() {
    for pause in (0..12).map(|tenths| tenths * SECOND / 10) {
        let mut world = two_regions();
        world.advance(pause);
        declare(&mut world, "carts", regions(&[("eu", 2)], None)).unwrap();
        store(&mut world, "n1", "k", "apple", Options::default()).unwrap();
        let changes = |since| ChangesRequest {
            bucket: Bucket::parse("carts").unwrap(),
            ..feeds::request(since)
        };
        let token = feeds::ask(&mut world, id("n1"), changes(Since::Now)).unwrap().token;
        world.advance(5 * SECOND);
        declare(&mut world, "carts", regions(&[("eu", 3)], None)).unwrap();
        world.advance(20 * SECOND);
        feeds::ask(&mut world, id("n1"), changes(Since::Token(token))).unwrap();
    }
}

#[test]
fn writes_also_need_the_new_regions_while_copies_move() {
    let mut world = two_regions();
    declare(&mut world, "carts", regions(&[("eu", 2)], None)).unwrap();
    let moved = crate::testbed::declaring(Bucket::parse("carts").unwrap(), regions(&[("us", 3)], None));
    world.send(id("n1"), moved);
    let mut answered = Vec::new();
    for number in 0..400 {
        let written = store(&mut world, "n1", &format!("k{number}"), "apple", strict()).unwrap();
        answered.extend(written.region);
        world.advance(Duration::from_millis(100));
    }
    answered.dedup();
    // Otherwise only owners that leave might have a write when they delete their data.
    assert_eq!(answered, ["eu", "eu, us", "us"]);
}

#[test]
fn impossible_places_are_refused_with_a_reason() {
    let mut world = two_regions();
    let mut refusal = |spec: BucketSpec| match declare(&mut world, "carts", spec) {
        Err(Failure::Invalid { parameter, detail }) => format!("{parameter}: {detail}"),
        other => panic!("{other:?}"),
    };
    assert_eq!(
        refusal(regions(&[("ue", 1)], None)),
        "regions: no node of the ring is in region ue; the regions are eu, us"
    );
    assert_eq!(
        refusal(regions(&[("eu", 4)], None)),
        "regions: region eu has 3 nodes in the ring, and so cannot have 4 copies"
    );
    let w = Some(Level::LocalQuorum);
    assert_eq!(
        refusal(BucketSpec {
            w,
            ..BucketSpec::default()
        }),
        "w: local_quorum needs `regions`, which say where the copies live"
    );
    let spec = BucketSpec {
        n: Some(3),
        ..regions(&[("eu", 2)], None)
    };
    assert_eq!(
        refusal(spec),
        "regions: they have 2 copies together, and `n` is 3; leave `n` out, or give up the regions (`--reset regions`)"
    );
    let elsewhere = world.ask(id("n1"), put("plain", "k", "v", None, level(Level::EachQuorum)));
    assert!(
        matches!(elsewhere, Err(Failure::Invalid { parameter: "r", .. })),
        "{elsewhere:?}"
    );
}

#[test]
fn each_bucket_moves_by_itself() {
    let mut world = two_regions();
    for bucket in ["one", "two", "three"] {
        declare(&mut world, bucket, regions(&[("eu", 3)], None)).unwrap();
    }
    let wider = declare(&mut world, "two", regions(&[("eu", 3), ("us", 1)], None)).unwrap();
    assert_eq!(wider.n, 4);
    let Ok(Answer::Bucket(one)) = world.ask(id("n2"), Request::GetBucket(Bucket::parse("one").unwrap())) else {
        panic!("no bucket")
    };
    assert_eq!(one.n, 3);
}

/// The owners that leave have the only copies of what the dark region has missed.
#[test]
fn copies_leave_no_region_for_a_dark_one() {
    let mut world = World::with(5, |settings| {
        let is_eu = EU.contains(&settings.name.as_str());
        settings.region = if is_eu { "eu" } else { "us" }.to_owned();
    });
    declare(&mut world, "carts", regions(&[("eu", 3), ("us", 2)], None)).unwrap();
    world.advance(5 * SECOND);
    ["n2", "n4"].iter().for_each(|node| world.kill(id(node)));
    world.advance(15 * SECOND);
    store(&mut world, "n1", "eve", "apple", Options::default()).unwrap();
    let moved = world.send(
        id("n1"),
        crate::testbed::declaring(Bucket::parse("carts").unwrap(), regions(&[("us", 2)], None)),
    );
    world.advance(60 * SECOND);
    assert!(world.reply(moved).is_some());
    ["n2", "n4"].iter().for_each(|node| world.start(id(node)));
    world.advance(60 * SECOND);
    assert_eq!(values(&read(&mut world, "n1", "eve", strict()).unwrap()), ["apple"]);
}

#[test]
fn a_plan_says_how_much_moves_to_another_region() {
    let mut world = with_carts();
    world.advance(5 * SECOND);
    let plan = |copies: [(&str, u8); 1]| api::RingChange {
        regions: [(
            "carts".to_owned(),
            copies.map(|(region, copies)| (region.to_owned(), copies)).into(),
        )]
        .into(),
        ..api::RingChange::default()
    };
    let Ok(Answer::RingPlan(less)) = world.ask(id("n2"), Request::PlanRing(plan([("eu", 3)]))) else {
        panic!("no plan")
    };
    assert_eq!(less.moves.copies, 0);
    let changed = world.ask(id("n2"), Request::ChangeRing(plan([("eu", 3)]))).unwrap();
    assert!(matches!(changed, Answer::RingPlan(_)));
    world.advance(15 * SECOND);
    let both = api::RingChange {
        regions: [("carts".to_owned(), [("eu".to_owned(), 3), ("us".to_owned(), 2)].into())].into(),
        ..api::RingChange::default()
    };
    let refusal = world.ask(id("n2"), Request::PlanRing(both.clone())).unwrap_err();
    assert!(
        refusal.to_string().contains("w=local_quorum across regions"),
        "{refusal}"
    );
    let spec = BucketSpec {
        w: Some(Level::Quorum),
        ..regions(&[("eu", 3)], None)
    };
    world
        .ask(
            id("n2"),
            crate::testbed::declaring(Bucket::parse("carts").unwrap(), spec),
        )
        .unwrap();
    let Ok(Answer::RingPlan(more)) = world.ask(id("n2"), Request::PlanRing(both)) else {
        panic!("no plan")
    };
    assert_eq!(more.moves.copies, 2 * 64);
    assert!(more.nodes.iter().all(|node| US.contains(&&*node.name)));
}

#[test]
fn a_region_keeps_the_nodes_that_its_buckets_need() {
    let mut world = with_carts();
    world.advance(5 * SECOND);
    let remove = |node: &str| api::RingChange {
        remove: vec![node.to_owned()],
        ..api::RingChange::default()
    };
    let Err(Failure::Invalid { detail, .. }) = world.ask(id("n1"), Request::PlanRing(remove("n2"))) else {
        panic!("the node may leave")
    };
    assert_eq!(
        detail,
        "bucket carts has 3 copies of each key in region us, and only 2 nodes would remain there; add other nodes there first, or change the \
         regions of the bucket"
    );
    let spare = world.add("n7", |settings| {
        settings.region = "ue".to_owned();
        settings.join = vec!["n1:7".to_owned()];
    });
    world.start(spare);
    world.advance(5 * SECOND);
    let add = api::RingChange {
        add: vec!["n7".to_owned()],
        ..api::RingChange::default()
    };
    let Ok(Answer::RingPlan(plan)) = world.ask(id("n1"), Request::PlanRing(add)) else {
        panic!("no plan")
    };
    assert!(
        plan.warnings[0].starts_with("region \"ue\" is new, and will have n7;"),
        "{:?}",
        plan.warnings
    );
}

/// Somebody who adds a region relies on it from then on.
#[test]
fn each_quorum_waits_for_the_copies_of_a_new_region() {
    let mut world = two_regions();
    declare(&mut world, "carts", regions(&[("eu", 3)], None)).unwrap();
    store(&mut world, "n1", "eve", "apple", level(Level::EachQuorum)).unwrap();
    declare(&mut world, "carts", regions(&[("eu", 3), ("us", 3)], None)).unwrap();
    let refused = store(&mut world, "n1", "eve", "pear", level(Level::EachQuorum));
    assert!(
        matches!(&refused, Err(Failure::RegionUnreachable { region, .. }) if region == "us"),
        "{refused:?}"
    );
    store(&mut world, "n1", "eve", "pear", Options::default()).unwrap();
    world.advance(20 * SECOND);
    let written = store(&mut world, "n1", "eve", "plum", level(Level::EachQuorum)).unwrap();
    assert_eq!(written.region.as_deref(), Some("eu, us"));
}

fn view_of(world: &mut World, bucket: &str) -> BucketView {
    match world.ask(id("n1"), Request::GetBucket(Bucket::parse(bucket).unwrap())) {
        Ok(Answer::Bucket(view)) => view,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_refused_declaration_moves_no_copies() {
    let mut world = with_carts();
    store(&mut world, "n1", "eve", "apple", Options::default()).unwrap();
    for (w, conflicts) in [(Some(Level::Count(3)), None), (None, Some(ConflictPolicy::Counter))] {
        let spec = BucketSpec {
            w,
            conflicts,
            ..regions(&[("eu", 1)], None)
        };
        declare(&mut world, "carts", spec).unwrap_err();
        world.advance(20 * SECOND);
        assert_eq!(view_of(&mut world, "carts").n, 6);
    }
}

#[test]
fn a_refused_declaration_starts_no_change_of_the_ring() {
    let mut world = two_regions();
    store(&mut world, "n1", "eve", "apple", Options::default()).unwrap();
    let counters = BucketSpec {
        conflicts: Some(ConflictPolicy::Counter),
        ..regions(&[("eu", 3)], None)
    };
    let refused = declare(&mut world, "carts", counters);
    assert!(matches!(refused, Err(Failure::BucketHoldsKeys { .. })), "{refused:?}");
    world.advance(5 * SECOND);
    assert_eq!(world.node(id("n1")).topology().unwrap().epoch(), 1);
}

#[test]
fn buckets_that_are_declared_at_once_get_placements_of_their_own() {
    let mut world = two_regions();
    let asked = [
        ("a", "n1"),
        ("b", "n1"),
        ("c", "n1"),
        ("d", "n2"),
        ("e", "n3"),
        ("f", "n2"),
    ];
    let clients = asked.map(|(bucket, node)| {
        let spec = regions(&[("eu", 3), ("us", 3)], None);
        world.send(
            id(node),
            crate::testbed::declaring(Bucket::parse(bucket).unwrap(), spec),
        )
    });
    world.advance(10 * SECOND);
    for client in clients {
        world.reply(client).unwrap().unwrap();
    }
    declare(&mut world, "a", regions(&[("eu", 1)], None)).unwrap();
    world.advance(20 * SECOND);
    assert_eq!(
        asked.map(|(bucket, _)| view_of(&mut world, bucket).n),
        [1, 6, 6, 6, 6, 6]
    );
}

#[test]
fn only_one_of_two_declarations_gets_the_last_placement() {
    let mut world = two_regions();
    for number in 0..46 {
        declare(&mut world, &format!("b{number}"), regions(&[("eu", 1)], None)).unwrap();
    }
    let clients = ["eu", "us"].map(|home| {
        let spec = regions(&[("eu", 1), ("us", 1)], Some(home));
        world.send(id("n1"), crate::testbed::declaring(Bucket::parse(home).unwrap(), spec))
    });
    world.advance(2 * SECOND);
    let replies = clients.map(|client| world.reply(client).unwrap());
    assert!(
        matches!(&replies, [Ok(Answer::Bucket(first)), Ok(Answer::Bucket(second))] if first.change.is_none() && second.change.is_some()),
        "{replies:?}"
    );
    // The other one is split off from the usual placement.
    for home in ["eu", "us"] {
        assert_eq!(view_of(&mut world, home).regions.unwrap().home(), Some(home));
    }
}

#[test]
fn a_move_waits_for_the_ring_only_until_the_next_heartbeats() {
    let mut world = World::formed(3);
    store(&mut world, "n1", "k", "apple", Options::default()).unwrap();
    declare(&mut world, "other", regions(&[("default", 3)], None)).unwrap();
    assert!(stage(&world, "n1").is_some());
    let carts = Bucket::parse("carts").unwrap();
    let client = world.send(
        id("n1"),
        crate::testbed::declaring(carts, regions(&[("default", 2)], None)),
    );
    world.advance(Duration::from_millis(600));
    assert!(matches!(world.reply(client), Some(Ok(Answer::Bucket(view))) if view.change.is_some()));
}
