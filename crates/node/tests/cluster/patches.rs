//! Patches change only the settings of a bucket that they name, also if they run at the same time.

use std::time::Duration;

use annulus_causality::ConflictPolicy;
use annulus_coordinator::{
    Answer, BucketConfig, BucketPatch, BucketSpec, Failure, Level, Options, Outcome, Patch, Reply, Request,
};

use crate::testbed::DECISIONS;
use crate::testbed::{MINUTE, SECOND, World, bucket, id, strict, values};

pub(crate) fn patch(adjust: impl FnOnce(&mut BucketPatch)) -> Request {
    let mut patch = BucketPatch::default();
    adjust(&mut patch);
    Request::PatchBucket(bucket(), Box::new(patch))
}

fn config_in(reply: Reply) -> BucketConfig {
    match reply {
        Ok(Answer::Bucket(view)) => view.config,
        other => panic!("{other:?}"),
    }
}

fn config_at(world: &mut World, node: &str) -> BucketConfig {
    config_in(world.ask(id(node), Request::GetBucket(bucket())))
}

#[test]
fn a_patch_keeps_the_other_settings_of_a_bucket_with_keys() {
    let mut world = World::formed(3);
    let spec = BucketSpec {
        n: Some(2),
        conflicts: Some(ConflictPolicy::LastWriteWins),
        ttl: Some(MINUTE),
        ..BucketSpec::default()
    };
    let mut expected = config_in(world.ask(id("n1"), crate::testbed::declaring(bucket(), spec)));
    world.put(id("n1"), "k", "v", None, Options::default()).unwrap();
    let patched = world.ask(id("n2"), patch(|patch| patch.w = Patch::Set(Level::All)));
    expected.w = Level::All;
    assert_eq!(config_in(patched), expected);
    world.ask(id("n3"), patch(|patch| patch.ttl = Patch::Reset)).unwrap();
    expected.ttl = None;
    for refused in [
        patch(|patch| (patch.n, patch.conflicts) = (Patch::Reset, Patch::Set(ConflictPolicy::Counter))),
        patch(|patch| patch.conflicts = Patch::Set(ConflictPolicy::Counter)),
    ] {
        let refused = world.ask(id("n1"), refused);
        assert!(matches!(refused, Err(Failure::BucketHoldsKeys { .. })), "{refused:?}");
    }
    assert_eq!(config_at(&mut world, "n1"), expected);
}

#[test]
fn patches_at_the_same_time_all_take_effect() {
    // They begin up to a few syncs apart, so that they meet in each of their steps.
    for pause in (0..12).map(|step| Duration::from_micros(500) * step) {
        let mut world = World::formed(4);
        world.sync_time = Duration::from_millis(1);
        let patches = [
            ("n1", patch(|patch| patch.ttl = Patch::Set(MINUTE))),
            ("n2", patch(|patch| patch.w = Patch::Set(Level::All))),
            ("n3", patch(|patch| patch.n = Patch::Set(2))),
            ("n4", patch(|patch| patch.max_siblings = Patch::Set(5))),
            ("n3", patch(|patch| patch.max_siblings = Patch::Set(6))),
        ];
        world.is_stepwise = true;
        let clients = patches.map(|(node, patch)| {
            if !pause.is_zero() {
                world.advance(pause);
            }
            world.send(id(node), patch)
        });
        world.is_stepwise = false;
        world.advance(SECOND);
        for client in clients {
            world.reply(client).unwrap().unwrap();
        }
        for node in ["n1", "n2", "n3", "n4"] {
            let config = config_at(&mut world, node);
            let settings = (config.ttl, config.w, config.placement.number());
            assert_eq!(settings, (Some(MINUTE), Level::All, 2), "{pause:?}");
            assert!(matches!(config.max_siblings, 5 | 6), "{pause:?}");
        }
    }
}

/// A standby would look complete.
#[test]
fn a_patch_at_the_same_time_keeps_the_mark_of_lacking_keys() {
    for [marking, other] in [["n1", "n2"], ["n2", "n1"]] {
        let mut world = World::formed(3);
        world.is_stepwise = true;
        world.send(id(marking), patch(|patch| patch.lacks_keys = Some(true)));
        world.send(id(other), patch(|patch| patch.ttl = Patch::Set(MINUTE)));
        world.is_stepwise = false;
        world.advance(SECOND);
        let Ok(Answer::Bucket(view)) = world.ask(id("n3"), Request::GetBucket(bucket())) else {
            panic!("the bucket is not declared")
        };
        assert_eq!((view.lacks_keys, view.config.ttl), (true, Some(MINUTE)));
    }
}

#[test]
fn a_node_that_has_missed_a_declaration_does_not_undo_it() {
    let mut world = World::formed(3);
    world.cut(id("n3"), id("n1"));
    world.cut(id("n3"), id("n2"));
    world
        .ask(id("n1"), patch(|patch| patch.ttl = Patch::Set(MINUTE)))
        .unwrap();
    let refused = world.ask(id("n3"), patch(|patch| patch.r = Patch::Set(Level::One)));
    let Err(Failure::NoLeader { outcome, .. }) = refused else {
        panic!("{refused:?}")
    };
    assert_eq!(outcome, Outcome::None);
    world.watch.deaf.push((id("n3"), DECISIONS));
    world.heal();
    world.advance(3 * SECOND);
    world.watch.deaf.clear();
    let config = config_in(world.ask(id("n3"), patch(|patch| patch.w = Patch::Set(Level::All))));
    assert_eq!(
        (config.ttl, config.r, config.w),
        (Some(MINUTE), Level::Quorum, Level::All)
    );
}

#[test]
fn conflicts_change_between_siblings_and_lww_if_they_are_named() {
    let mut world = World::formed(3);
    let token = world.put(id("n1"), "k", "first", None, strict()).unwrap().token;
    for value in ["apple", "pear"] {
        world.advance(SECOND);
        world.put(id("n1"), "k", value, Some(&token), strict()).unwrap();
    }
    let declare = |conflicts| {
        let spec = BucketSpec {
            conflicts,
            ..BucketSpec::default()
        };
        crate::testbed::declaring(bucket(), spec)
    };
    world
        .ask(id("n2"), declare(Some(ConflictPolicy::LastWriteWins)))
        .unwrap();
    assert_eq!(values(&world.get(id("n3"), "k", strict()).unwrap()), ["pear"]);
    world.ask(id("n2"), declare(Some(ConflictPolicy::Siblings))).unwrap();
    assert_eq!(world.get(id("n3"), "k", strict()).unwrap().versions.len(), 2);
}

#[test]
fn conflicts_change_while_a_member_is_down() {
    let mut world = World::formed(3);
    world.put(id("n1"), "k", "v", None, Options::default()).unwrap();
    ["n3", "n1"].into_iter().for_each(|name| world.kill(id(name)));
    world.start(id("n1"));
    world.advance(5 * SECOND);
    let change = || patch(|patch| patch.conflicts = Patch::Set(ConflictPolicy::LastWriteWins));
    world.ask(id("n1"), change()).unwrap();
}

#[test]
fn an_owner_that_has_missed_a_higher_w_does_not_coordinate_with_the_lower_one() {
    let mut world = World::formed(4);
    let (owners, others) = world.preference("k");
    world.watch.deaf = vec![(owners[0], DECISIONS)];
    let raise = patch(|patch| patch.w = Patch::Set(Level::All));
    let raising = world.send(others[0], raise);
    world.advance(10 * SECOND);
    world.reply(raising).unwrap().unwrap();
    let written = world.put(others[0], "k", "v", None, Options::default()).unwrap();
    assert_eq!(written.answered, 3);
}

#[test]
fn a_second_region_needs_w_which_decides_r_and_what_the_bucket_survives() {
    use annulus_api::Survives::{Node, Nothing};
    for (w, r, survives) in [
        (Level::Quorum, Level::Quorum, Node),
        (Level::EachQuorum, Level::LocalQuorum, Node),
        (Level::LocalQuorum, Level::LocalQuorum, Node),
        (Level::All, Level::One, Nothing),
        (Level::One, Level::All, Nothing),
        (Level::Count(2), Level::Count(5), Node),
    ] {
        let (mut world, node) = (crate::regions::two_regions(), id("n1"));
        let regions = Patch::Set([("here".to_owned(), 3), ("there".to_owned(), 3)].into());
        let unnamed = world.ask(node, patch(|patch| patch.regions = regions.clone()));
        assert!(
            matches!(unnamed, Err(Failure::Invalid { parameter: "w", .. })),
            "{unnamed:?}"
        );
        let named = world.ask(node, patch(|patch| (patch.regions, patch.w) = (regions, Patch::Set(w))));
        let Ok(Answer::Bucket(view)) = named else {
            panic!("{named:?}")
        };
        assert_eq!((view.config.r, view.config.w, view.survives), (r, w, survives));
        world.advance(MINUTE);
        let changed = config_in(world.ask(node, patch(|patch| patch.w = Patch::Set(Level::Quorum))));
        let is_stronger = matches!(r, Level::All | Level::Count(5));
        assert_eq!(changed.r, if is_stronger { r } else { Level::Quorum }, "after w={w}");
    }
}

#[test]
fn a_patch_that_was_overtaken_does_not_undo_the_later_one() {
    let mut world = World::formed(5);
    let (leader, slow) = (world.leader(), world.follower());
    let set_ttl = |ttl| patch(|patch| patch.ttl = ttl);
    world.ask(leader, set_ttl(Patch::Set(MINUTE))).unwrap();
    world.watch.lose.push("Propose");
    let waiting = world.send(slow, patch(|patch| patch.w = Patch::Set(Level::All)));
    world.advance(SECOND / 2);
    world.ask(leader, set_ttl(Patch::Reset)).unwrap();
    world.watch.lose.clear();
    world.advance(3 * SECOND);
    let config = config_in(world.reply(waiting).unwrap());
    assert_eq!((config.ttl, config.w), (None, Level::All));
    assert_eq!(config_at(&mut world, "n4"), config);
}

#[test]
fn levels_are_as_before_if_a_move_out_of_the_regions_is_cancelled() {
    let by_ring = Request::ChangeRing(annulus_api::RingChange {
        n: [("b".to_owned(), 2)].into(),
        ..Default::default()
    });
    let by_patch = patch(|patch| patch.regions = Patch::Reset);
    for (w, moving) in [
        (Level::Quorum, by_patch),
        (Level::EachQuorum, by_ring.clone()),
        (Level::Count(3), by_ring),
    ] {
        let (mut world, node) = (crate::regions::two_regions(), id("n1"));
        world.put(node, "k", "v", None, strict()).unwrap();
        let regions = Patch::Set([("here".to_owned(), 2), ("there".to_owned(), 2)].into());
        world
            .ask(node, patch(|patch| (patch.regions, patch.w) = (regions, Patch::Set(w))))
            .unwrap();
        world.advance(MINUTE);
        world.kill(id("n6"));
        world.advance(5 * SECOND);
        world.ask(node, moving).unwrap();
        world.ask(node, patch(|patch| patch.ttl = Patch::Set(MINUTE))).unwrap();
        let change = crate::ring_changes::latest(&mut world).id;
        world.send(node, Request::CancelRingChange(change));
        world.start(id("n6"));
        world.advance(MINUTE);
        let config = config_at(&mut world, "n1");
        assert_eq!((config.r, config.w), (w.cheapest_read(4), w));
    }
}

#[test]
fn a_default_r_sees_the_writes_of_the_new_w_and_of_the_one_before() {
    let (mut world, node) = (crate::regions::two_regions(), id("n1"));
    let regions = Patch::Set([("here".to_owned(), 2), ("there".to_owned(), 2)].into());
    world
        .ask(
            node,
            patch(|patch| (patch.regions, patch.w) = (regions, Patch::Set(Level::EachQuorum))),
        )
        .unwrap();
    for (w, r) in [
        (Level::Count(2), Level::Count(3)),
        (Level::Quorum, Level::Quorum),
        (Level::EachQuorum, Level::Quorum),
        (Level::All, Level::Quorum),
    ] {
        world.advance(MINUTE);
        world.ask(node, patch(|patch| patch.w = Patch::Set(w))).unwrap();
        assert_eq!(config_at(&mut world, "n1").r, r, "{w}");
    }
}
