//! Buckets that share their placement move while they have keys.

use std::collections::BTreeSet;

use annulus_coordinator::{BucketPatch, ChangesRequest, Event, MAX_CHANGES, Part, Patch, Since, Values};

use super::*;

const KEYS: usize = 30;

fn copies(n: u8) -> BucketSpec {
    BucketSpec {
        n: Some(n),
        ..BucketSpec::default()
    }
}

fn carts() -> Bucket {
    Bucket::parse("carts").unwrap()
}

/// `carts` and `other` have keys, and were never declared.
fn with_keys(mut world: World) -> World {
    for number in 0..KEYS {
        store(&mut world, "n1", &format!("k{number}"), "apple", Options::default()).unwrap();
        let other = put("other", &format!("k{number}"), "pear", None, Options::default());
        world.ask(id("n2"), other).unwrap();
    }
    world
}

fn view(world: &mut World) -> BucketView {
    match world.ask(id("n2"), Request::GetBucket(carts())) {
        Ok(Answer::Bucket(view)) => view,
        other => panic!("{other:?}"),
    }
}

fn owner_count(world: &mut World, bucket: &str) -> usize {
    match world.ask(id("n1"), Request::Locate(Bucket::parse(bucket).unwrap(), key("k0"))) {
        Ok(Answer::Located(located)) => located.owners.len(),
        other => panic!("{other:?}"),
    }
}

/// Reads and writes until the change has ended. No request may fail, and none may miss a key.
fn settle(world: &mut World) {
    for round in 0..600 {
        let (node, name) = (format!("n{}", 1 + round % 3), format!("k{}", round % KEYS));
        assert_eq!(values(&read(world, &node, &name, strict()).unwrap()), ["apple"]);
        store(world, &node, &format!("k{}", (round + 7) % KEYS), "apple", strict()).unwrap();
        let Ok(Answer::Found(found)) = world.ask(id(&node), on_key("other", &name, Operation::Get, strict())) else {
            panic!("the other bucket does not answer")
        };
        assert_eq!(values(&found), ["pear"]);
        world.advance(Duration::from_millis(100));
        if round >= KEYS && stage(world, "n1").is_none() {
            return;
        }
    }
    panic!("the change is still in {:?}", stage(world, "n1"));
}

fn advance_to(world: &mut World, wanted: Stage) {
    for _ in 0..1000 {
        if stage(world, "n1") == Some(wanted) {
            return;
        }
        world.advance(Duration::from_millis(50));
    }
    panic!("the change never reaches {wanted:?}");
}

#[test]
fn a_bucket_that_was_never_declared_goes_through_all_shapes() {
    let mut world = with_keys(two_regions());
    let anywhere = copies(3);
    for (spec, n) in [
        (copies(1), 1),
        (regions(&[("eu", 3), ("us", 2)], None), 5),
        (anywhere, 3),
    ] {
        let declared = declare(&mut world, "carts", spec).unwrap();
        assert_eq!((declared.n, view(&mut world).change), (n, declared.change));
        assert!(declared.change.is_some());
        settle(&mut world);
        assert_eq!(view(&mut world).change, None);
        assert_eq!(
            [owner_count(&mut world, "carts"), owner_count(&mut world, "other")],
            [usize::from(n), 3]
        );
    }
    assert_eq!(view(&mut world).config.w, Level::Quorum);
    let splits = world.node(id("n1")).topology().unwrap().ring().partitions().splits();
    assert_eq!(splits, 1, "later moves need no split");
}

#[test]
fn the_answer_names_a_move_that_keeps_all_owners() {
    let mut world = with_keys(World::formed(3));
    let anywhere = copies(3);
    for spec in [regions(&[("default", 3)], None), anywhere] {
        let declared = declare(&mut world, "carts", spec.clone()).unwrap();
        let change = world.node(id("n1")).topology().unwrap().change().unwrap().id;
        assert_eq!(declared.change, Some(change));
        settle(&mut world);
        assert_eq!(declare(&mut world, "carts", spec).unwrap().change, None);
    }
}

#[test]
fn a_change_of_the_ring_gives_buckets_another_n_with_one_split() {
    let mut world = with_keys(two_regions());
    let change = |n| annulus_api::RingChange {
        n: [("carts".to_owned(), n), ("other".to_owned(), n)].into(),
        ..annulus_api::RingChange::default()
    };
    let refused = world.ask(id("n1"), Request::PlanRing(change(4))).unwrap_err();
    assert!(refused.to_string().contains("4 is not from 1 to 3"), "{refused}");
    for n in [2, 3] {
        world.ask(id("n1"), Request::PlanRing(change(n))).unwrap();
        assert_eq!(stage(&world, "n1"), None);
        world.ask(id("n1"), Request::ChangeRing(change(n))).unwrap();
        settle(&mut world);
        let owners = ["carts", "other", "third"].map(|bucket| owner_count(&mut world, bucket));
        assert_eq!(owners, [usize::from(n), usize::from(n), 3]);
    }
    assert_eq!(world.node(id("n1")).topology().unwrap().ring().partitions().splits(), 1);
}

#[test]
fn a_token_from_before_the_move_replaces_what_it_has_seen() {
    let mut world = with_keys(World::formed(4));
    let token = store(&mut world, "n1", "eve", "bread", strict()).unwrap().token;
    declare(&mut world, "carts", copies(2)).unwrap();
    settle(&mut world);
    store(&mut world, "n2", "eve", "milk", strict()).unwrap();
    world
        .ask(id("n3"), put("carts", "eve", "tea", Some(&token), strict()))
        .unwrap();
    let mut left = values(&read(&mut world, "n1", "eve", strict()).unwrap());
    left.sort();
    assert_eq!(left, ["milk", "tea"]);
}

#[test]
fn a_move_waits_for_a_node_that_is_down_and_takes_local_levels_meanwhile() {
    let mut world = with_keys(two_regions());
    world.kill(id("n6"));
    world.advance(15 * SECOND);
    let declared = declare(&mut world, "carts", regions(&[("eu", 2)], None)).unwrap();
    world.advance(30 * SECOND);
    assert_eq!(
        (stage(&world, "n1"), view(&mut world).change),
        (Some(Stage::Announced), declared.change)
    );
    store(&mut world, "n1", "k0", "apple", level(Level::LocalQuorum)).unwrap();
    world.start(id("n6"));
    world.advance(5 * SECOND);
    settle(&mut world);
    assert_eq!(owner_count(&mut world, "carts"), 2);
}

#[test]
fn a_cancelled_move_brings_the_old_shape_back_in_every_stage() {
    for cancelled_in in [
        Stage::Announced,
        Stage::SharingClocks,
        Stage::SharingCounters,
        Stage::Copying,
        Stage::WritingBoth,
        Stage::ReadingNew,
    ] {
        let mut world = with_keys(two_regions());
        let change = declare(&mut world, "carts", regions(&[("us", 2)], None))
            .unwrap()
            .change
            .unwrap();
        advance_to(&mut world, cancelled_in);
        world
            .ask(id("n1"), Request::CancelRingChange(change.to_string()))
            .unwrap();
        settle(&mut world);
        let view = view(&mut world);
        assert_eq!(
            (view.n, view.regions, view.config.r, view.change),
            (3, None, Level::Quorum, None),
            "{cancelled_in:?}"
        );
    }
}

#[test]
fn a_move_begins_while_a_node_is_down_that_nobody_has_heard_since_its_start() {
    let mut world = with_keys(World::formed(3));
    world.kill(id("n3"));
    for node in ["n1", "n2"].map(id) {
        world.kill(node);
        world.start(node);
        world.advance(10 * SECOND);
    }
    assert!(declare(&mut world, "carts", copies(2)).unwrap().change.is_some());
}

#[test]
fn a_declaration_moves_keys_only_by_what_it_names() {
    let mut world = with_keys(two_regions());
    let in_regions = regions(&[("eu", 3)], None);
    let change = declare(&mut world, "carts", in_regions.clone()).unwrap().change;
    assert_eq!(
        declare(&mut world, "carts", in_regions).unwrap().change,
        change,
        "repeating it begins nothing"
    );
    settle(&mut world);
    assert_eq!(
        declare(&mut world, "carts", BucketSpec::default()).unwrap().change,
        None
    );
    let patch = BucketPatch {
        max_siblings: Patch::Set(9),
        ..BucketPatch::default()
    };
    world
        .ask(id("n1"), Request::PatchBucket(carts(), Box::new(patch)))
        .unwrap();
    assert_eq!((stage(&world, "n1"), view(&mut world).regions.is_some()), (None, true));
}

#[test]
#[ignore = "long: `cargo xtask soak` runs it"]
fn a_split_beyond_the_limit_is_refused_and_moved_buckets_still_move() {
    let mut world = World::formed(3);
    let mut move_with_key = |bucket: &str, n| {
        world
            .ask(id("n1"), put(bucket, "k", "v", None, Options::default()))
            .unwrap();
        let declared = declare(&mut world, bucket, copies(n));
        while stage(&world, "n1").is_some() {
            world.advance(SECOND);
        }
        declared.map(|view| view.n)
    };
    for number in 0..annulus_ring::MAX_SPLITS {
        assert_eq!(move_with_key(&format!("b{number}"), 2), Ok(2));
    }
    let refused = move_with_key("one-more", 2);
    assert!(
        matches!(&refused, Err(Failure::LimitReached { detail }) if detail.contains("bucket copy")),
        "{refused:?}"
    );
    assert_eq!(move_with_key("b0", 3), Ok(3));
}

#[test]
fn a_second_move_is_refused_while_the_first_one_waits() {
    let mut world = with_keys(World::formed(4));
    world.kill(id("n4"));
    world.advance(15 * SECOND);
    declare(&mut world, "carts", copies(2)).unwrap();
    for (bucket, n) in [("carts", 1), ("other", 2)] {
        let refused = declare(&mut world, bucket, copies(n));
        assert!(matches!(refused, Err(Failure::RingConflict { .. })), "{refused:?}");
    }
}

#[test]
fn a_bucket_that_has_moved_gets_the_usual_copies_when_it_is_deleted() {
    let mut world = World::formed(4);
    store(&mut world, "n1", "eve", "bread", strict()).unwrap();
    declare(&mut world, "carts", copies(1)).unwrap();
    world.advance(30 * SECOND);
    let refused = world.ask(id("n1"), Request::DropBucket(carts()));
    assert!(
        matches!(refused, Err(Failure::BucketHoldsKeys { .. })) && stage(&world, "n1").is_none(),
        "{refused:?}"
    );
    world
        .ask(id("n1"), on_key("carts", "eve", write(None, None, None), strict()))
        .unwrap();
    world.ask(id("n1"), Request::DropBucket(carts())).unwrap();
    world.advance(30 * SECOND);
    assert_eq!(owner_count(&mut world, "carts"), 3);
}

#[test]
fn only_the_keys_of_the_bucket_are_sent() {
    let mut world = with_keys(World::formed(3));
    declare(&mut world, "carts", copies(2)).unwrap();
    world.advance(60 * SECOND);
    let supplied = |world: &World| -> u64 {
        ["n1", "n2", "n3"]
            .iter()
            .map(|node| world.metric(id(node), "catch_up_objects_taken_total"))
            .sum()
    };
    assert_eq!(supplied(&world), 0);
    declare(&mut world, "carts", copies(3)).unwrap();
    world.advance(60 * SECOND);
    assert_eq!(supplied(&world), KEYS as u64);
}

/// Reads a feed to its end. Returns the keys that have changed, and where to go on.
fn changes(world: &mut World, bucket: &str, mut since: Since) -> (Vec<Key>, Since) {
    let mut keys = Vec::new();
    loop {
        let request = ChangesRequest {
            bucket: Bucket::parse(bucket).unwrap(),
            since,
            prefix: Default::default(),
            part: Part::WHOLE,
            values: Values::Included,
            limit: MAX_CHANGES,
            wait: Duration::ZERO,
        };
        let page = match world.ask(id("n1"), Request::Changes(request)) {
            Ok(Answer::Changes(page)) => page,
            other => panic!("{bucket} in {:?}: {other:?}", stage(world, "n1")),
        };
        keys.extend(page.events.iter().filter_map(|event| match event {
            Event::Key(event) => Some(event.key.clone()),
            _ => None,
        }));
        since = Since::Token(page.token.clone());
        if !page.has_more {
            return (keys, since);
        }
    }
}

#[test]
fn readers_of_feeds_go_on_through_every_move() {
    for pause in [100, 700, 1500].map(Duration::from_millis) {
        let mut world = with_keys(two_regions());
        world.advance(6 * SECOND);
        let mut readers = ["carts", "other"].map(|bucket| (bucket, changes(&mut world, bucket, Since::Beginning).1));
        for spec in [
            regions(&[("eu", 3), ("us", 3)], None),
            regions(&[("us", 1)], None),
            regions(&[("eu", 2)], None),
        ] {
            declare(&mut world, "carts", spec).unwrap();
            for round in 0..40_000 / pause.as_millis() {
                for (bucket, since) in &mut readers {
                    let name = format!("k{}", round % 10);
                    world
                        .ask(id("n2"), put(bucket, &name, "new", None, level(Level::All)))
                        .unwrap();
                    let keys;
                    (keys, *since) = changes(&mut world, bucket, since.clone());
                    assert!(keys.contains(&key(&name)), "{bucket}/{name} is missing");
                }
                world.advance(pause);
            }
            assert_eq!(stage(&world, "n1"), None);
        }
    }
}

/// Nodes that have just started learn one by one where the others could continue a feed.
#[test]
fn the_first_tokens_of_a_cluster_outlive_a_move_to_one_copy() {
    for pause in (0..1000).step_by(200).map(Duration::from_millis) {
        let mut world = World::formed(3);
        world.advance(pause);
        let (_, since) = changes(&mut world, "carts", Since::Beginning);
        world = with_keys(world);
        declare(&mut world, "carts", copies(1)).unwrap();
        settle(&mut world);
        assert_eq!(BTreeSet::from_iter(changes(&mut world, "carts", since).0).len(), KEYS);
    }
}

#[test]
fn a_reader_that_waits_goes_on_when_all_owners_are_replaced() {
    let mut world = two_regions();
    declare(&mut world, "carts", regions(&[("eu", 2)], None)).unwrap();
    world = with_keys(world);
    world.advance(6 * SECOND);
    let waiting = ChangesRequest {
        bucket: carts(),
        wait: 60 * SECOND,
        ..crate::feeds::request(changes(&mut world, "carts", Since::Beginning).1)
    };
    let readers = ["n1", "n2"].map(|node| world.send(id(node), Request::Changes(waiting.clone())));
    declare(&mut world, "carts", regions(&[("us", 2)], None)).unwrap();
    world.advance(30 * SECOND);
    assert_eq!(stage(&world, "n1"), None);
    store(&mut world, "n2", "late", "v", strict()).unwrap();
    world.advance(2 * SECOND);
    for reader in readers {
        let reply = world.reply(reader);
        let is_late = |event: &Event| matches!(event, Event::Key(event) if event.key == key("late"));
        assert!(
            matches!(&reply, Some(Ok(Answer::Changes(page))) if page.events.iter().any(is_late)),
            "{reply:?}"
        );
    }
}

fn listed(world: &mut World) -> Vec<String> {
    match world.ask(id("n1"), Request::ListBuckets) {
        Ok(Answer::Buckets(view)) => view.buckets.iter().map(|view| view.bucket.to_string()).collect(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn deleted_buckets_are_not_listed_and_leave_splits_for_others() {
    let mut world = World::with(3, |settings| {
        settings.partitions = annulus_ring::Partitions::new(8).unwrap()
    });
    let names: Vec<String> = (10..30).map(|number| format!("b{number}")).collect();
    for name in &names {
        declare(&mut world, name, BucketSpec::default()).unwrap();
    }
    let change = annulus_api::RingChange {
        n: names.iter().map(|name| (name.clone(), 2)).collect(),
        ..annulus_api::RingChange::default()
    };
    world.ask(id("n1"), Request::ChangeRing(change)).unwrap();
    for (done, name) in names.iter().enumerate() {
        world.advance(20 * SECOND);
        world
            .ask(id("n1"), Request::DropBucket(Bucket::parse(name).unwrap()))
            .unwrap();
        assert_eq!(listed(&mut world), names[done + 1..]);
    }
    assert_eq!(
        world.node(id("n1")).topology().unwrap().ring().partitions().splits(),
        16
    );
    world
        .ask(id("n1"), put("b29", "k", "v", None, Options::default()))
        .unwrap();
    assert_eq!(
        (listed(&mut world), owner_count(&mut world, "b29")),
        (vec!["b29".to_owned()], 2)
    );
}

#[test]
fn a_bucket_that_has_moved_with_another_one_and_become_strong_can_be_deleted() {
    let mut world = World::with(3, |settings| settings.strong_groups = 8);
    let change = annulus_api::RingChange {
        n: [("carts".to_owned(), 1), ("other".to_owned(), 1)].into(),
        ..annulus_api::RingChange::default()
    };
    world.ask(id("n1"), Request::ChangeRing(change)).unwrap();
    world.advance(30 * SECOND);
    let strong = BucketSpec {
        consistency: Some(annulus_coordinator::Consistency::Strong),
        ..copies(3)
    };
    declare(&mut world, "carts", strong).unwrap();
    world.advance(10 * SECOND);
    world.ask(id("n1"), Request::DropBucket(carts())).unwrap();
    world.advance(30 * SECOND);
    assert_eq!(
        [owner_count(&mut world, "carts"), owner_count(&mut world, "other")],
        [3, 1]
    );
}

fn patch_carts(world: &mut World, patch: BucketPatch) -> BucketView {
    match world.ask(id("n1"), Request::PatchBucket(carts(), Box::new(patch))) {
        Ok(Answer::Bucket(view)) => view,
        other => panic!("{other:?}"),
    }
}

#[test]
fn default_levels_stay_when_a_patch_moves_a_bucket_to_regions() {
    let mut world = with_keys(World::formed(3));
    patch_carts(
        &mut world,
        BucketPatch {
            ttl: Patch::Set(3600 * SECOND),
            ..BucketPatch::default()
        },
    );
    let regions = Patch::Set([("default".to_owned(), 2)].into());
    let config = patch_carts(
        &mut world,
        BucketPatch {
            regions,
            ..BucketPatch::default()
        },
    )
    .config;
    assert_eq!((config.r, config.w), (Level::Quorum, Level::Quorum));
}

#[test]
fn a_bucket_can_be_patched_after_a_cancelled_move_has_left_it_too_high_a_level() {
    let mut world = with_keys(World::formed(3));
    patch_carts(
        &mut world,
        BucketPatch {
            n: Patch::Set(2),
            ..BucketPatch::default()
        },
    );
    settle(&mut world);
    let more = BucketPatch {
        n: Patch::Set(3),
        w: Patch::Set("3".parse().unwrap()),
        ..BucketPatch::default()
    };
    let change = patch_carts(&mut world, more).change.unwrap();
    world
        .ask(id("n1"), Request::CancelRingChange(change.to_string()))
        .unwrap();
    settle(&mut world);
    assert_eq!(view(&mut world).config.w, Level::All);
    let view = patch_carts(
        &mut world,
        BucketPatch {
            max_siblings: Patch::Set(5),
            ..BucketPatch::default()
        },
    );
    assert_eq!((view.n, view.config.w), (2, Level::All));
}

#[test]
fn an_old_declaration_undoes_no_move_while_the_bucket_happens_to_be_empty() {
    let mut world = World::formed(3);
    store(&mut world, "n1", "k", "apple", Options::default()).unwrap();
    declare(&mut world, "carts", copies(2)).unwrap();
    world.advance(20 * SECOND);
    let delete = Operation::Write {
        value: None,
        token: None,
        condition: None,
    };
    world.ask(id("n1"), on_key("carts", "k", delete, strict())).unwrap();
    world.advance(2 * SECOND);
    declare(&mut world, "carts", BucketSpec::default()).unwrap();
    assert_eq!(view(&mut world).n, 2);
}
