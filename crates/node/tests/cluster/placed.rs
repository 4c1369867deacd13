//! Buckets whose copies live in given regions.

mod during_changes;
mod ending;
mod fewer;
mod long_sessions;
mod moves;
mod pin;
mod recover;
mod rename;
mod splits;

use std::time::Duration;

use annulus_api as api;
use annulus_coordinator::{
    Answer, BucketSpec, BucketView, Condition, Failure, Found, Level, ListRequest, Mode, Operation, Options, Request,
    Written,
};
use annulus_node::Input;
use annulus_ring::{Bucket, Key, Regions, Stage};

use crate::recovery;
use crate::testbed::{SECOND, World, id, on_key, put, sloppy, strict, values, write};

const EU: [&str; 3] = ["n1", "n3", "n5"];
const US: [&str; 3] = ["n2", "n4", "n6"];

fn two_regions() -> World {
    World::with(6, |settings| {
        let is_eu = EU.contains(&settings.name.as_str());
        settings.region = if is_eu { "eu" } else { "us" }.to_owned();
    })
}

fn regions(copies: &[(&str, u8)], home: Option<&str>) -> BucketSpec {
    BucketSpec {
        regions: Some(Regions::new(copies.iter().copied(), home).unwrap()),
        r: Some(Level::LocalQuorum),
        w: Some(Level::LocalQuorum),
        ..BucketSpec::default()
    }
}

fn declare(world: &mut World, bucket: &str, spec: BucketSpec) -> Result<BucketView, Failure> {
    match world.ask(
        id("n1"),
        crate::testbed::declaring(Bucket::parse(bucket).unwrap(), spec),
    )? {
        Answer::Bucket(view) => Ok(view),
        other => panic!("{other:?}"),
    }
}

/// Two regions with three copies each of the keys in `carts`.
fn with_carts() -> World {
    let mut world = two_regions();
    let view = declare(&mut world, "carts", regions(&[("eu", 3), ("us", 3)], None)).unwrap();
    assert_eq!(
        (view.n, view.config.r, view.config.w),
        (6, Level::LocalQuorum, Level::LocalQuorum)
    );
    world
}

fn key(name: &str) -> Key {
    Key::parse(name.to_owned().into_bytes()).unwrap()
}

fn store(world: &mut World, node: &str, key: &str, value: &str, options: Options) -> Result<Written, Failure> {
    match world.ask(id(node), put("carts", key, value, None, options))? {
        Answer::Written(written) => Ok(written),
        other => panic!("{other:?}"),
    }
}

fn read(world: &mut World, node: &str, key: &str, options: Options) -> Result<Found, Failure> {
    match world.ask(id(node), on_key("carts", key, Operation::Get, options))? {
        Answer::Found(found) => Ok(found),
        other => panic!("{other:?}"),
    }
}

fn level(level: Level) -> Options {
    Options {
        r: Some(level),
        w: Some(level),
        ..Options::default()
    }
}

fn messages(world: &World, kind: &str) -> usize {
    world.watch.sent.get(kind).copied().unwrap_or(0)
}

/// The stage of the change in progress, as a node knows it.
fn stage(world: &World, node: &str) -> Option<Stage> {
    Some(world.node(id(node)).topology()?.change()?.stage)
}

fn await_stage(world: &mut World, node: &str, wanted: Option<Stage>) {
    for _ in 0..1200 {
        if stage(world, node) == wanted {
            return;
        }
        world.advance(Duration::from_millis(50));
    }
    panic!("the stage is {:?}, not {wanted:?}", stage(world, node));
}

/// Starts nodes that join the cluster in this region.
fn join_in(world: &mut World, region: &str, names: &[&str]) {
    for name in names {
        let node = world.add(name, |settings| {
            settings.region = region.to_owned();
            settings.join = vec!["n1:7".to_owned()];
        });
        world.start(node);
    }
    world.advance(3 * SECOND);
}

fn kill_all(world: &mut World, nodes: [&str; 3]) {
    nodes.iter().for_each(|node| world.kill(id(node)));
    // Until the others notice.
    world.advance(15 * SECOND);
}

#[test]
fn each_region_answers_for_itself_and_a_write_crosses_regions_once() {
    let mut world = with_carts();
    world.advance(5 * SECOND);
    let (relays, writes) = (messages(&world, "Relay"), messages(&world, "Write"));
    let written = store(&mut world, "n1", "eve", "apple", Options::default()).unwrap();
    assert_eq!((written.n, written.region.as_deref()), (3, Some("eu")));
    world.advance(Duration::from_millis(500));
    assert_eq!(messages(&world, "Relay") - relays, 1);
    assert_eq!(messages(&world, "Relayed"), 2);
    assert_eq!(messages(&world, "Write") - writes, 2);
    for (nodes, region) in [(EU, "eu"), (US, "us")] {
        for node in nodes {
            let found = read(&mut world, node, "eve", strict()).unwrap();
            assert_eq!(
                (values(&found), found.n, found.region.as_deref()),
                (vec!["apple".to_owned()], 3, Some(region))
            );
        }
    }
}

#[test]
fn another_region_answers_while_the_only_owner_here_recovers() {
    let mut world = two_regions();
    declare(&mut world, "carts", regions(&[("eu", 3), ("us", 1)], None)).unwrap();
    store(&mut world, "n1", "eve", "apple", sloppy()).unwrap();
    world.advance(5 * SECOND);
    world.watch.lose = vec!["CaughtUp"];
    for node in US {
        world.kill(id(node));
        world.wipe(id(node));
        world.start(id(node));
    }
    world.advance(5 * SECOND);
    for node in US {
        let found = read(&mut world, node, "eve", sloppy()).unwrap();
        assert_eq!(
            (values(&found), found.region.as_deref()),
            (vec!["apple".to_owned()], Some("eu"))
        );
        read(&mut world, node, "eve", strict()).unwrap_err();
    }
}

#[test]
fn a_dark_region_costs_the_other_one_nothing_and_catches_up() {
    let mut world = with_carts();
    store(&mut world, "n1", "eve", "apple", Options::default()).unwrap();
    world.advance(5 * SECOND);
    kill_all(&mut world, US);
    let began = world.now();
    for number in 0..50 {
        let key = format!("k{number}");
        let written = store(&mut world, EU[number % 3], &key, "pear", Options::default()).unwrap();
        assert_eq!((written.fallbacks, written.region.as_deref()), (0, Some("eu")));
    }
    assert!(world.now() - began < SECOND);
    assert!(EU.iter().all(|node| world.metric(id(node), "hints_stored_total") == 0));
    for (asked, reached) in [
        (Level::EachQuorum, false),
        (Level::Quorum, false),
        (Level::Count(3), true),
    ] {
        let written = store(
            &mut world,
            "n1",
            "level",
            "x",
            Options {
                mode: Some(Mode::Sloppy),
                ..level(asked)
            },
        );
        assert_eq!(written.is_ok(), reached, "{asked}: {written:?}");
    }
    world
        .ask(
            id("n1"),
            on_key("carts", "eve", write(None, None, None), Options::default()),
        )
        .unwrap();
    US.iter().for_each(|node| world.start(id(node)));
    world.advance(30 * SECOND);
    assert_eq!(values(&read(&mut world, "n2", "k7", strict()).unwrap()), ["pear"]);
    assert!(read(&mut world, "n2", "eve", strict()).unwrap().versions.is_empty());
}

#[test]
fn if_the_near_copies_lack_a_quorum_another_region_serves() {
    let mut world = with_carts();
    store(&mut world, "n2", "eve", "apple", sloppy()).unwrap();
    world.advance(5 * SECOND);
    ["n4", "n6"].iter().for_each(|node| world.kill(id(node)));
    world.advance(15 * SECOND);
    let found = read(&mut world, "n2", "eve", sloppy()).unwrap();
    assert_eq!(
        (values(&found), found.region.as_deref()),
        (vec!["apple".to_owned()], Some("eu"))
    );
    let written = store(&mut world, "n2", "eve", "pear", sloppy()).unwrap();
    assert_eq!(written.region.as_deref(), Some("eu"));
    assert!(read(&mut world, "n2", "eve", strict()).is_err());
    assert!(store(&mut world, "n2", "eve", "plum", strict()).is_err());
}

#[test]
fn conditions_and_touches_count_all_regions_whatever_the_level() {
    let mut world = with_carts();
    let create = |value| write(Some(value), None, Some(Condition::Absent));
    let mut race = |operations: [Operation; 2]| {
        world.is_stepwise = true;
        let asked = [EU[0], US[0]].into_iter().zip(operations);
        let clients = Vec::from_iter(
            asked.map(|(node, operation)| world.send(id(node), on_key("carts", "eve", operation, Options::default()))),
        );
        world.is_stepwise = false;
        world.settle();
        world.advance(10 * SECOND);
        let winners = clients
            .into_iter()
            .filter(|client| world.reply(*client).unwrap().is_ok())
            .count();
        (winners, read(&mut world, EU[0], "eve", level(Level::All)).unwrap())
    };
    assert!(race([create("eu"), create("us")]).0 <= 1);
    let etag = race([write(Some("v"), None, None), Operation::Get]).1.etag;
    let touch = write(Some("v"), None, Some(Condition::Touched(etag)));
    assert_eq!(values(&race([write(None, None, None), touch]).1), [""; 0]);
}

#[test]
fn a_home_coordinates_all_writes() {
    let mut world = two_regions();
    declare(&mut world, "carts", regions(&[("eu", 3), ("us", 3)], Some("eu"))).unwrap();
    world.advance(5 * SECOND);
    // Both clients write at the same time without a token.
    let requests: Vec<u64> = [("n1", "apple"), ("n2", "pear")]
        .map(|(node, value)| world.send(id(node), put("carts", "eve", value, None, Options::default())))
        .to_vec();
    world.advance(2 * SECOND);
    let replies: Vec<_> = requests
        .into_iter()
        .map(|request| world.reply(request).unwrap().unwrap())
        .collect();
    let Answer::Written(written) = &replies[1] else {
        panic!("{replies:?}")
    };
    assert_eq!(written.region.as_deref(), Some("us"));
    for node in ["n1", "n2"] {
        assert_eq!(read(&mut world, node, "eve", strict()).unwrap().versions.len(), 1);
    }
    // Another home is only another definition.
    let view = declare(&mut world, "carts", regions(&[("eu", 3), ("us", 3)], None)).unwrap();
    assert_eq!(view.regions.unwrap().home(), None);
}

#[test]
fn a_coordinator_far_from_the_client_answers_for_its_own_region() {
    let mut world = two_regions();
    declare(&mut world, "carts", regions(&[("eu", 2), ("us", 3)], Some("eu"))).unwrap();
    world.advance(5 * SECOND);
    let each = Options {
        mode: Some(Mode::Strict),
        ..level(Level::EachQuorum)
    };
    store(&mut world, "n2", "eve", "apple", each).unwrap();
    // The coordinator first asks a majority in each region, which is both owners in its own.
    let deleted = world.ask(id("n2"), on_key("carts", "eve", write(None, None, None), each));
    assert!(matches!(deleted, Ok(Answer::Written(_))), "{deleted:?}");
    assert!(read(&mut world, "n1", "eve", strict()).unwrap().versions.is_empty());
}

#[test]
fn an_old_disk_counts_in_a_read_of_each_region_after_a_majority_of_its_own() {
    let mut world = two_regions();
    declare(&mut world, "carts", regions(&[("eu", 1), ("us", 3)], None)).unwrap();
    let near = |world: &mut World| {
        let located = world.ask(id("n2"), Request::Locate(Bucket::parse("carts").unwrap(), key("eve")));
        let Ok(Answer::Located(view)) = located else {
            panic!("{located:?}")
        };
        view.owners[0].clone()
    };
    store(&mut world, "n2", "eve", "apple", Options::default()).unwrap();
    world.advance(5 * SECOND);
    let eu = near(&mut world);
    let old = recovery::copy(&world, id("n4"));
    [&eu, "n6"].iter().for_each(|node| world.kill(id(node)));
    world.advance(15 * SECOND);
    store(&mut world, "n2", "eve", "pear", strict()).unwrap();
    ["n2", "n4"].iter().for_each(|node| world.kill(id(node)));
    recovery::put_back(&world, id("n4"), old);
    [&eu, "n6", "n4"].iter().for_each(|node| world.start(id(node)));
    world.advance(10 * SECOND);
    // Only `n2` has the latest value. `n4` has lost it, and has caught up with `n6` alone.
    let each = Options {
        mode: Some(Mode::Strict),
        ..level(Level::EachQuorum)
    };
    assert!(read(&mut world, &eu, "eve", each).is_err());
}

#[test]
fn a_full_connection_carries_only_copies_that_a_client_waits_for() {
    let mut world = with_carts();
    world.advance(5 * SECOND);
    for (from, to) in EU.iter().flat_map(|from| US.map(|to| (id(from), id(to)))) {
        let pause = 3 * SECOND;
        world.input(from, Input::ConnectionFull { peer: to, pause });
    }
    store(&mut world, "n1", "eve", "apple", Options::default()).unwrap();
    assert_eq!(world.watch.sent.get("Relay"), None);
    store(&mut world, "n1", "bob", "pear", level(Level::EachQuorum)).unwrap();
    assert_eq!(world.watch.sent.get("Relay"), Some(&1));
    assert!(values(&read(&mut world, "n2", "eve", Options::default()).unwrap()).is_empty());
    let postponed: u64 = EU
        .map(|node| world.metric(id(node), "region_copies_postponed_total"))
        .iter()
        .sum();
    assert_eq!(postponed, 3);

    // Then the owners there catch up.
    world.advance(6 * SECOND);
    let found = read(&mut world, "n2", "eve", strict()).unwrap();
    assert_eq!(
        (values(&found), found.region.as_deref()),
        (vec!["apple".to_owned()], Some("us"))
    );
}

#[test]
fn a_dead_node_is_replaced_while_another_region_is_dark() {
    let mut world = World::with(9, |settings| {
        let number: usize = settings.name.as_str()[1..].parse().unwrap();
        settings.region = ["eu", "us", "ap"][(number - 1) % 3].to_owned();
    });
    declare(&mut world, "carts", regions(&[("eu", 3), ("us", 3)], None)).unwrap();
    for number in 0..30 {
        store(&mut world, "n1", &format!("k{number}"), "apple", Options::default()).unwrap();
    }
    world.advance(5 * SECOND);
    // The region us is dark, and n4 in eu is dead.
    ["n2", "n5", "n8", "n4"].iter().for_each(|node| world.kill(id(node)));
    let spare = world.add("n10", |settings| {
        settings.region = "eu".to_owned();
        settings.join = vec!["n1:7".to_owned()];
    });
    world.start(spare);
    world.advance(20 * SECOND);
    let replace = api::RingChange {
        replace: [("n4".to_owned(), "n10".to_owned())].into(),
        ..api::RingChange::default()
    };
    let planned = world.ask(id("n1"), Request::ChangeRing(replace)).unwrap();
    let Answer::RingPlan(plan) = planned else {
        panic!("{planned:?}")
    };
    for _ in 0..60 {
        assert_eq!(values(&read(&mut world, "n1", "k3", strict()).unwrap()), ["apple"]);
        world.advance(SECOND);
    }
    let Ok(Answer::RingChange(change)) = world.ask(id("n1"), Request::RingChange(plan.id.unwrap())) else {
        panic!("no change")
    };
    assert_eq!((&change.state[..], change.waiting_for), ("settled", Vec::new()));
    assert_eq!(values(&read(&mut world, "n10", "k3", strict()).unwrap()), ["apple"]);
    store(&mut world, "n10", "new", "pear", strict()).unwrap();
    ["n2", "n5", "n8"].iter().for_each(|node| world.start(id(node)));
    world.advance(30 * SECOND);
    assert_eq!(values(&read(&mut world, "n5", "new", strict()).unwrap()), ["pear"]);
}

#[test]
fn a_region_says_how_far_it_may_be_behind() {
    let mut world = with_carts();
    store(&mut world, "n1", "eve", "apple", Options::default()).unwrap();
    world.advance(5 * SECOND);
    let behind = |world: &mut World, node: &str| read(world, node, "eve", strict()).unwrap().behind;
    assert_eq!((behind(&mut world, "n1"), behind(&mut world, "n2")), (None, None));
    kill_all(&mut world, US);
    assert!(
        read(&mut world, "n1", "eve", level(Level::Count(1)))
            .unwrap()
            .behind
            .is_some()
    );
    let cut_off = behind(&mut world, "n1").unwrap();
    assert!(cut_off >= 10 * SECOND && cut_off < 20 * SECOND, "{cut_off:?}");
    store(&mut world, "n1", "eve", "pear", Options::default()).unwrap();
    world.advance(20 * SECOND);
    US.iter().for_each(|node| world.start(id(node)));
    world.advance(30 * SECOND);
    assert_eq!((behind(&mut world, "n1"), behind(&mut world, "n2")), (None, None));
}

#[test]
fn only_the_region_with_most_voters_changes_settings_while_the_other_is_dark() {
    for (dark, asked, has_majority) in [(EU, US[0], true), (US, EU[0], false)] {
        let mut world = with_carts();
        world.advance(5 * SECOND);
        kill_all(&mut world, dark);
        let mut spec = regions(&[("eu", 3), ("us", 3)], None);
        spec.max_siblings = Some(7);
        let reply = world.ask(
            id(asked),
            crate::testbed::declaring(Bucket::parse("carts").unwrap(), spec),
        );
        assert_eq!(reply.is_ok(), has_majority, "{reply:?}");
    }
}

#[test]
fn a_region_that_restarts_alone_serves_strict_requests() {
    let mut world = with_carts();
    store(&mut world, "n1", "eve", "apple", Options::default()).unwrap();
    world.advance(5 * SECOND);
    kill_all(&mut world, EU);
    kill_all(&mut world, US);
    US.iter().for_each(|node| world.start(id(node)));
    world.advance(20 * SECOND);
    assert_eq!(values(&read(&mut world, "n2", "eve", strict()).unwrap()), ["apple"]);
    assert_eq!(store(&mut world, "n4", "eve", "pear", strict()).unwrap().fallbacks, 0);
    EU.iter().for_each(|node| world.start(id(node)));
    world.advance(30 * SECOND);
    assert_eq!(values(&read(&mut world, "n1", "eve", strict()).unwrap()), ["pear"]);
}

#[test]
fn the_delete_of_an_expired_value_crosses_regions_once() {
    let mut world = with_carts();
    let options = Options {
        ttl: Some(SECOND),
        ..Options::default()
    };
    store(&mut world, "n1", "eve", "apple", options).unwrap();
    world.advance(180 * SECOND);
    // The write and its delete.
    assert_eq!(
        ["Relay", "Relayed", "Write"].map(|kind| messages(&world, kind)),
        [2, 4, 4]
    );
}

#[test]
fn other_owners_fetch_from_another_region_if_the_first_one_cannot() {
    let mut world = with_carts();
    world.advance(5 * SECOND);
    EU.iter().for_each(|node| world.cut(id(node), id("n2")));
    world.watch.lose.push("Relay");
    let keys: Vec<String> = (0..20).map(|number| format!("k{number}")).collect();
    for key in &keys {
        store(&mut world, "n1", key, "pear", Options::default()).unwrap();
    }
    world.advance(25 * SECOND);
    for key in &keys {
        assert_eq!(
            values(&read(&mut world, "n2", key, level(Level::Count(1))).unwrap()),
            ["pear"]
        );
    }
}

#[test]
fn a_read_says_that_it_is_behind_until_its_node_has_caught_up() {
    let mut world = with_carts();
    store(&mut world, "n1", "eve", "apple", Options::default()).unwrap();
    world.advance(5 * SECOND);
    EU.iter()
        .for_each(|eu| US.iter().for_each(|us| world.cut(id(eu), id(us))));
    store(&mut world, "n1", "eve", "pear", Options::default()).unwrap();
    world.advance(60 * SECOND);
    store(&mut world, "n2", "bob", "plum", Options::default()).unwrap();
    world.kill(id("n2"));
    world.start(id("n2"));
    world.advance(5 * SECOND);
    let seen = |world: &mut World| {
        let found = read(world, "n2", "eve", strict()).unwrap();
        (
            values(&found).concat(),
            found.behind.map(|behind| behind >= 60 * SECOND),
        )
    };
    assert_eq!(seen(&mut world), ("apple".to_owned(), Some(true)), "after a restart");
    world.watch.lose.push("CaughtUp");
    world.heal();
    world.advance(SECOND);
    assert_eq!(seen(&mut world), ("apple".to_owned(), Some(true)), "after the return");
    world.watch.lose.clear();
    world.advance(30 * SECOND);
    assert_eq!(seen(&mut world), ("pear".to_owned(), None));
}

#[test]
fn a_region_that_has_missed_more_than_the_log_names_gets_only_what_differs() {
    let mut world = with_carts();
    for node in EU.map(id) {
        world.kill(node);
        world.settings(node).max_log_entries = 2;
        world.start(node);
        world.advance(5 * SECOND);
    }
    let name = |number: u32| format!("k{number}");
    for number in 0..300 {
        store(&mut world, "n1", &name(number), "old", Options::default()).unwrap();
    }
    world.advance(10 * SECOND);
    kill_all(&mut world, US);
    world
        .ask(id("n1"), on_key("carts", "k0", write(None, None, None), strict()))
        .unwrap();
    for number in 1..10 {
        store(&mut world, "n1", &name(number), "new", Options::default()).unwrap();
    }
    assert!(world.metric(id("n1"), "log_entries") <= 2);
    US.iter().for_each(|node| world.start(id(node)));
    world.advance(30 * SECOND);
    let sent: u64 = EU
        .iter()
        .map(|node| world.metric(id(node), "catch_up_objects_sent_total"))
        .sum();
    assert!((9..20).contains(&sent), "{sent}");
    let found = [0, 1, 10].map(|number| values(&read(&mut world, "n2", &name(number), strict()).unwrap()).concat());
    assert_eq!(found, ["", "new", "old"]);
}

#[test]
fn a_node_announces_the_region_that_the_ring_gives_it() {
    let mut world = two_regions();
    let node = id("n6");
    world.kill(node);
    world.settings(node).region = "eu".to_owned();
    world.start(node);
    let contact = annulus_membership::Contact {
        node: None,
        address: "n1:7".to_owned(),
    };
    let hello = world.node(node).call(world.time(node), &contact).unwrap();
    assert_eq!(hello.record.member.region, "us");
}

#[test]
fn the_only_live_node_of_a_region_becomes_ready_after_a_restart() {
    let mut world = with_carts();
    world.advance(5 * SECOND);
    kill_all(&mut world, US);
    world.start(id("n6"));
    world.advance(20 * SECOND);
    assert!(world.ready(id("n6")));
}

#[test]
fn a_backlog_still_counts_when_the_region_that_reported_it_goes_dark() {
    let mut world = with_carts();
    world.advance(5 * SECOND);
    world.watch.lose.extend(["Relay", "CaughtUp"]);
    store(&mut world, "n2", "eve", "apple", Options::default()).unwrap();
    world.advance(30 * SECOND);
    US.iter().for_each(|node| world.kill(id(node)));
    assert!(read(&mut world, "n1", "eve", strict()).unwrap().behind >= Some(29 * SECOND));
}

#[test]
fn the_time_in_which_a_region_was_suspended_counts_as_lag() {
    let mut world = with_carts();
    world.advance(5 * SECOND);
    US.iter().for_each(|node| world.pause(id(node)));
    world.watch.lose.extend(["Gossip", "ClockHashes", "Clocks"]);
    world.advance(20 * SECOND);
    let client = world.send(id("n2"), on_key("carts", "eve", Operation::Get, level(Level::Count(1))));
    world.resume(id("n2"));
    world.advance(SECOND);
    let reply = world.reply(client);
    assert!(
        matches!(&reply, Some(Ok(Answer::Found(found))) if found.behind >= Some(19 * SECOND)),
        "{reply:?}"
    );
}
