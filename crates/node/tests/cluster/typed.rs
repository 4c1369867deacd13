//! Counters, sets and maps. Every operation takes effect once, even if its answer is lost.

use std::num::NonZeroI64;

use annulus_causality::{Change, ConflictPolicy, Element, Field};
use annulus_coordinator::{
    Answer, BucketSpec, Condition, Failure, Found, Level, Mode, Operation, Options, Outcome, Request, Written,
};
use annulus_ring::{Bucket, NodeId};

use crate::testbed::{MINUTE, SECOND, World, address, id, on_key, sloppy, values, write};

pub(crate) fn typed(nodes: usize, conflicts: ConflictPolicy) -> World {
    let mut world = World::formed(nodes);
    declare(&mut world, conflicts);
    world
}

fn declare(world: &mut World, conflicts: ConflictPolicy) {
    let spec = BucketSpec {
        conflicts: Some(conflicts),
        ..BucketSpec::default()
    };
    let declared = world.ask(id("n1"), crate::testbed::declaring(Bucket::parse("b").unwrap(), spec));
    assert!(declared.is_ok(), "{declared:?}");
}

fn by(amount: i64) -> Change {
    Change::Increment(NonZeroI64::new(amount).unwrap())
}

fn element(text: &str) -> Element {
    Element::parse(text.as_bytes().to_vec().into()).unwrap()
}

pub(crate) fn add(text: &str) -> Change {
    Change::Add(element(text))
}

pub(crate) fn remove(text: &str) -> Change {
    Change::Remove(element(text))
}

pub(crate) fn field(name: &str) -> Field {
    Field::parse(name.to_owned()).unwrap()
}

pub(crate) fn set(name: &str, value: &str) -> Change {
    Change::Set {
        field: field(name),
        value: value.as_bytes().to_vec().into(),
        content_type: None,
    }
}

pub(crate) fn post(key: &str, change: Change, token: Option<&str>, options: Options) -> Request {
    let token = token.map(str::to_owned);
    on_key("b", key, Operation::Change { change, token }, options)
}

pub(crate) fn change_with(
    world: &mut World,
    node: NodeId,
    change: Change,
    token: Option<&str>,
) -> Result<Written, Failure> {
    match world.ask(node, post("k", change, token, Options::default()))? {
        Answer::Written(written) => Ok(written),
        other => panic!("{other:?}"),
    }
}

pub(crate) fn change(world: &mut World, node: NodeId, change: Change) -> Result<Written, Failure> {
    change_with(world, node, change, None)
}

fn text(found: &Found) -> Option<String> {
    assert!(found.versions.len() <= 1);
    let version = found.versions.first()?;
    assert_eq!(version.content_type.as_deref(), Some("application/json"));
    Some(String::from_utf8(version.value.to_vec()).unwrap())
}

pub(crate) fn shown(world: &mut World, node: NodeId) -> Option<String> {
    text(&world.get(node, "k", Options::default()).unwrap())
}

pub(crate) fn from_all() -> Options {
    Options {
        r: Some(Level::All),
        ..Options::default()
    }
}

pub(crate) fn nodes(world: &mut World) -> Vec<NodeId> {
    let (owners, fallbacks) = world.preference("k");
    owners.into_iter().chain(fallbacks).collect()
}

#[test]
fn a_counter_sums_increments_from_all_nodes() {
    let mut world = typed(4, ConflictPolicy::Counter);
    assert_eq!(shown(&mut world, id("n1")), None);
    for (node, amount) in nodes(&mut world).into_iter().zip([1, 10, -3, 100]) {
        change(&mut world, node, by(amount)).unwrap();
    }
    for node in nodes(&mut world) {
        assert_eq!(shown(&mut world, node).as_deref(), Some("108"));
    }
    assert_eq!(world.list(id("n1"), "", 10).unwrap().keys.len(), 1);
}

#[test]
fn an_increment_returns_what_its_owner_has_counted() {
    let mut world = typed(4, ConflictPolicy::Counter);
    let (owners, fallbacks) = world.preference("k");
    for (node, amount, total) in [(owners[0], 1, 1), (owners[1], 10, 11), (fallbacks[0], -4, 7)] {
        let count = change(&mut world, node, by(amount)).unwrap().count;
        assert_eq!(count.map(|count| count.value), Some(total));
    }
    owners.iter().for_each(|&owner| world.kill(owner));
    world.advance(10 * SECOND);
    let alone = Options {
        w: Some(Level::One),
        ..sloppy()
    };
    let hinted = world.ask(fallbacks[0], post("k", by(1), None, alone));
    assert!(
        matches!(&hinted, Ok(Answer::Written(written)) if written.count.is_none()),
        "a fallback knows only its hints: {hinted:?}"
    );
}

#[test]
fn a_counter_survives_restarts_of_its_coordinator() {
    let mut world = typed(3, ConflictPolicy::Counter);
    let (owners, _) = world.preference("k");
    for _ in 0..3 {
        change(&mut world, owners[0], by(2)).unwrap();
        world.kill(owners[0]);
        change(&mut world, owners[1], by(5)).unwrap();
        world.start(owners[0]);
        world.advance(5 * SECOND);
    }
    assert_eq!(shown(&mut world, owners[2]).as_deref(), Some("21"));
}

/// The number of versions of the key on a node's disk.
fn stored(world: &World, node: NodeId) -> usize {
    world.node(node).replica().read(&address("k")).unwrap().versions().len()
}

#[test]
fn a_delete_holds_although_a_node_that_is_cut_off_goes_on_counting() {
    let mut world = typed(3, ConflictPolicy::Counter);
    let (owners, _) = world.preference("k");
    change(&mut world, owners[0], by(100)).unwrap();
    owners[1..].iter().for_each(|other| world.cut(owners[0], *other));
    world.advance(10 * SECOND);
    world.delete(owners[1], "k", Options::default()).unwrap();
    assert_eq!(shown(&mut world, owners[1]), None);
    assert!(world.list(owners[1], "", 10).unwrap().keys.is_empty());
    world.advance(5 * MINUTE);
    let alone = Options {
        w: Some(Level::One),
        ..Options::default()
    };
    world.ask(owners[0], post("k", by(1), None, alone)).unwrap();
    world.heal();
    world.advance(5 * MINUTE);
    change(&mut world, owners[0], by(2)).unwrap();
    for owner in owners {
        assert_eq!(shown(&mut world, owner).as_deref(), Some("3"));
    }
}

#[test]
fn a_deleted_counter_leaves_nothing_once_all_nodes_know() {
    let mut world = typed(3, ConflictPolicy::Counter);
    let (owners, _) = world.preference("k");
    change(&mut world, owners[0], by(100)).unwrap();
    world.kill(owners[0]);
    world.delete(owners[1], "k", Options::default()).unwrap();
    world.advance(3 * MINUTE);
    assert_eq!(stored(&world, owners[1]), 1);
    world.start(owners[0]);
    world.advance(3 * MINUTE);
    assert!(owners.iter().all(|owner| stored(&world, *owner) == 0));
}

#[test]
fn a_delete_with_a_token_is_refused_if_the_counter_has_grown() {
    let mut world = typed(4, ConflictPolicy::Counter);
    for node in nodes(&mut world) {
        change(&mut world, node, by(100)).unwrap();
        let delete = |token| on_key("b", "k", write(None, Some(token), None), Options::default());
        let old = world.get(node, "k", Options::default()).unwrap();
        change(&mut world, node, by(1)).unwrap();
        let refused = world.ask(node, delete(&old.token));
        assert!(matches!(refused, Err(Failure::ConditionFailed { .. })), "{refused:?}");
        let new = world.get(node, "k", Options::default()).unwrap();
        assert_eq!(text(&new).as_deref(), Some("101"));
        world.ask(node, delete(&new.token)).unwrap();
        assert_eq!(shown(&mut world, node), None);
    }
}

#[test]
fn a_value_from_a_node_that_missed_the_type_of_its_bucket_can_be_read() {
    let mut world = World::formed(3);
    for other in ["n1", "n2"] {
        world.cut(id("n3"), id(other));
    }
    world.advance(10 * SECOND);
    declare(&mut world, ConflictPolicy::Counter);
    let alone = Options {
        w: Some(Level::One),
        ..Options::default()
    };
    world.put(id("n3"), "k", "plain", None, alone).unwrap();
    world.heal();
    world.advance(10 * SECOND);
    assert_eq!(values(&world.get(id("n1"), "k", from_all()).unwrap()), ["plain"]);
    world.delete(id("n1"), "k", Options::default()).unwrap();
    assert_eq!(shown(&mut world, id("n3")), None);
}

#[test]
fn elements_are_added_and_removed() {
    let mut world = typed(3, ConflictPolicy::Set);
    for text in ["b", "a", "b", "c"] {
        change(&mut world, id("n1"), add(text)).unwrap();
    }
    change(&mut world, id("n2"), remove("c")).unwrap();
    assert_eq!(shown(&mut world, id("n3")).as_deref(), Some("[\"a\",\"b\"]"));
    for text in ["a", "b", "b"] {
        change(&mut world, id("n2"), remove(text)).unwrap();
    }
    assert_eq!(shown(&mut world, id("n3")), None);
    assert!(world.list(id("n1"), "", 10).unwrap().keys.is_empty());
}

#[test]
fn a_map_keeps_the_last_value_of_each_field() {
    let mut world = typed(3, ConflictPolicy::Map);
    change(&mut world, id("n1"), set("name", "Mia")).unwrap();
    change(&mut world, id("n2"), set("city", "Bonn")).unwrap();
    change(&mut world, id("n3"), set("city", "Köln")).unwrap();
    assert_eq!(
        shown(&mut world, id("n1")).as_deref(),
        Some("{\"city\":\"Köln\",\"name\":\"Mia\"}")
    );
    change(&mut world, id("n2"), Change::Unset(field("city"))).unwrap();
    assert_eq!(shown(&mut world, id("n1")).as_deref(), Some("{\"name\":\"Mia\"}"));
}

#[test]
fn increments_on_both_sides_of_a_network_partition_count() {
    let mut world = typed(3, ConflictPolicy::Counter);
    let (owners, _) = world.preference("k");
    change(&mut world, owners[0], by(1)).unwrap();
    world.cut(owners[0], owners[1]);
    world.cut(owners[0], owners[2]);
    let alone = Options {
        w: Some(Level::One),
        ..Options::default()
    };
    world.ask(owners[0], post("k", by(10), None, alone)).unwrap();
    change(&mut world, owners[1], by(100)).unwrap();
    world.heal();
    world.advance(10 * SECOND);
    for owner in owners {
        assert_eq!(
            text(&world.get(owner, "k", from_all()).unwrap()).as_deref(),
            Some("111")
        );
    }
}

#[test]
fn no_other_owner_begins_an_operation_after_its_coordinator_died() {
    let mut world = typed(4, ConflictPolicy::Counter);
    let (owners, fallbacks) = world.preference("k");
    world.watch.lose.push("Forwarded");
    let client = world.send(fallbacks[0], post("k", by(1), None, Options::default()));
    world.watch.lose.clear();
    let begun = world.watch.sent["Write"];
    world.kill(owners[0]);
    world.advance(2 * SECOND);
    world.start(owners[0]);
    world.advance(4 * SECOND);
    let reply = world.reply(client).unwrap();
    assert!(
        matches!(&reply, Err(failure) if failure.outcome() == Outcome::Unknown),
        "{reply:?}"
    );
    assert!(begun > 0);
    assert_eq!(
        text(&world.get(owners[1], "k", from_all()).unwrap()).as_deref(),
        Some("1")
    );
}

#[test]
fn a_returning_coordinator_reports_the_result_of_an_operation() {
    let mut world = typed(4, ConflictPolicy::Counter);
    let (owners, fallbacks) = world.preference("k");
    world.watch.lose.push("Forwarded");
    let client = world.send(fallbacks[0], post("k", by(1), None, Options::default()));
    world.watch.lose.clear();
    world.cut(fallbacks[0], owners[0]);
    world.advance(SECOND);
    assert_eq!(world.reply(client), None);
    world.heal();
    world.advance(2 * SECOND);
    let reply = world.reply(client).unwrap();
    assert!(matches!(reply, Ok(Answer::Written(_))), "{reply:?}");
    assert_eq!(shown(&mut world, owners[1]).as_deref(), Some("1"));
}

#[test]
fn an_operation_waits_for_a_slow_coordinator() {
    let mut world = typed(4, ConflictPolicy::Counter);
    let (owners, fallbacks) = world.preference("k");
    world.pause(owners[0]);
    let client = world.send(fallbacks[0], post("k", by(1), None, Options::default()));
    world.advance(SECOND);
    assert_eq!(world.reply(client), None);
    world.resume(owners[0]);
    world.advance(SECOND);
    assert!(world.reply(client).unwrap().is_ok());
    assert_eq!(shown(&mut world, owners[1]).as_deref(), Some("1"));
}

#[test]
fn an_operation_goes_to_the_next_owner_if_the_first_refuses_it() {
    let mut world = typed(4, ConflictPolicy::Counter);
    let (owners, fallbacks) = world.preference("k");
    world.free_space(owners[0], 0);
    change(&mut world, fallbacks[0], by(1)).unwrap();
    assert_eq!(shown(&mut world, owners[1]).as_deref(), Some("1"));
}

/// A waiting hint may contain an old total, whose replacement was already delivered. The fallback must not add to it.
#[test]
fn a_fallback_counts_correctly_after_it_delivered_some_hints() {
    let mut world = typed(5, ConflictPolicy::Counter);
    let (owners, fallbacks) = world.preference("k");
    change(&mut world, owners[0], by(100)).unwrap();
    let one = Options {
        w: Some(Level::One),
        mode: Some(Mode::Sloppy),
        ..Options::default()
    };
    for round in 0..6 {
        for &owner in &owners {
            world.kill(owner);
        }
        world.advance(SECOND);
        for _ in 0..2 {
            let reply = world.ask(fallbacks[0], post("k", by(1), None, one));
            assert!(reply.is_ok(), "{reply:?}");
        }
        // One owner is up long enough to receive its hints.
        world.start(owners[round % 3]);
        world.advance(8 * SECOND);
    }
    for &owner in &owners {
        world.kill(owner);
        world.start(owner);
    }
    world.advance(15 * SECOND);
    for owner in owners {
        assert_eq!(
            text(&world.get(owner, "k", from_all()).unwrap()).as_deref(),
            Some("112")
        );
    }
}

#[test]
fn a_removal_covers_additions_that_only_the_client_has_seen() {
    let mut world = typed(3, ConflictPolicy::Set);
    let (owners, _) = world.preference("k");
    // The first owner receives neither the write nor a hint.
    world.watch.deaf.push((owners[0], "Write"));
    world.cut(owners[0], owners[1]);
    world.cut(owners[0], owners[2]);
    change(&mut world, owners[1], add("e")).unwrap();
    let found = world.get(owners[1], "k", Options::default()).unwrap();
    world.heal();
    world.watch.deaf.push((owners[0], "Hint"));
    world.advance(SECOND);
    change_with(&mut world, owners[0], remove("e"), Some(&found.token)).unwrap();
    world.watch.deaf.clear();
    world.advance(10 * SECOND);
    for owner in owners {
        assert_eq!(text(&world.get(owner, "k", from_all()).unwrap()), None);
    }
}

#[test]
fn a_removal_covers_an_addition_that_only_one_owner_has() {
    for place in 1..3 {
        let mut world = typed(3, ConflictPolicy::Set);
        let (owners, _) = world.preference("k");
        for owner in &owners {
            let kinds = ["Write", "CaughtUp", "Hint"];
            world.watch.deaf.extend(kinds.map(|kind| (*owner, kind)));
            // Otherwise the first owner would coordinate the addition.
            if *owner != owners[place] {
                world.cut(*owner, owners[place]);
            }
        }
        let one = Options {
            r: Some(Level::One),
            w: Some(Level::One),
            ..Options::default()
        };
        world.ask(owners[place], post("k", add("e"), None, one)).unwrap();
        let found = world.get(owners[place], "k", one).unwrap();
        assert_eq!(text(&found).as_deref(), Some(r#"["e"]"#));
        world.heal();
        world.advance(SECOND / 10);
        world
            .ask(owners[0], post("k", remove("e"), Some(&found.token), one))
            .unwrap();
        world.watch.deaf.clear();
        world.advance(10 * SECOND);
        assert_eq!(text(&world.get(owners[0], "k", from_all()).unwrap()), None);
    }
}

#[test]
fn a_removal_with_a_token_keeps_later_additions() {
    let mut world = typed(3, ConflictPolicy::Set);
    change(&mut world, id("n1"), add("e")).unwrap();
    let found = world.get(id("n2"), "k", Options::default()).unwrap();
    change(&mut world, id("n1"), add("e")).unwrap();
    change_with(&mut world, id("n2"), remove("e"), Some(&found.token)).unwrap();
    assert_eq!(shown(&mut world, id("n3")).as_deref(), Some("[\"e\"]"));
    change(&mut world, id("n2"), remove("e")).unwrap();
    assert_eq!(shown(&mut world, id("n3")), None);
}

#[test]
fn every_type_of_key_can_be_deleted_with_a_condition() {
    for (policy, operation) in [
        (ConflictPolicy::Counter, by(7)),
        (ConflictPolicy::Set, add("e")),
        (ConflictPolicy::Map, set("f", "v")),
    ] {
        let mut world = typed(4, policy);
        change(&mut world, id("n1"), operation).unwrap();
        let etag = world.get(id("n2"), "k", Options::default()).unwrap().etag;
        let mut delete = |etag| {
            let operation = write(None, None, Some(Condition::Match(vec![etag])));
            world.ask(id("n3"), on_key("b", "k", operation, Options::default()))
        };
        assert_eq!(
            delete(1),
            Err(Failure::ConditionFailed {
                etag: Some(etag),
                region: None
            })
        );
        assert!(delete(etag).is_ok());
        assert_eq!(shown(&mut world, id("n4")), None);
    }
}

#[test]
fn a_wrong_operation_is_refused_with_the_supported_ones() {
    let mut world = typed(4, ConflictPolicy::Counter);
    for node in nodes(&mut world) {
        for (refused, takes) in [
            (change(&mut world, node, add("e")), "op=increment"),
            (world.put(node, "k", "7", None, Options::default()), "op=increment"),
        ] {
            assert!(
                matches!(&refused, Err(Failure::WrongOperation { detail, .. }) if detail.contains(takes)),
                "{refused:?}"
            );
        }
    }
    let mut world = World::formed(3);
    let refused = change(&mut world, id("n1"), by(1));
    assert!(
        matches!(&refused, Err(Failure::WrongOperation { detail, .. }) if detail.contains("PUT")),
        "{refused:?}"
    );
    let spec = BucketSpec {
        conflicts: Some(ConflictPolicy::Set),
        ttl: Some(SECOND),
        ..BucketSpec::default()
    };
    let refused = world.ask(id("n1"), crate::testbed::declaring(Bucket::parse("s").unwrap(), spec));
    assert!(
        matches!(refused, Err(Failure::Invalid { parameter: "ttl", .. })),
        "{refused:?}"
    );
}
