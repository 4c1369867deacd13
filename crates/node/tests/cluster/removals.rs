//! A removal from a set or a map holds without its coordinator, whatever the other owners had missed before.

use std::time::Duration;

use annulus_causality::{Change, ConflictPolicy};
use annulus_coordinator::{Answer, Failure, Level, Options, Written};
use annulus_node::Input;
use annulus_ring::NodeId;

use crate::recovery::{copy, from_one, start_alone};
use crate::testbed::{SECOND, World, address, keys_beside, on_key, sloppy, write};
use crate::typed::{add, change, change_with, field, from_all, nodes, post, remove, set, shown, typed};

/// Lets nobody catch up, and these nodes miss all writes.
fn miss_writes(world: &mut World, missing: &[NodeId]) {
    let behind = nodes(world).into_iter().map(|node| (node, "CaughtUp"));
    world.watch.deaf = behind.chain(missing.iter().map(|node| (*node, "Write"))).collect();
}

/// Makes changes that reach only the first owner.
fn change_alone(world: &mut World, changes: &[Change]) {
    let nodes = nodes(world);
    miss_writes(world, &nodes[1..]);
    let alone = Options {
        w: Some(Level::One),
        ..Options::default()
    };
    for change in changes {
        world.ask(nodes[0], post("k", change.clone(), None, alone)).unwrap();
    }
    miss_writes(world, &[]);
}

fn change_sloppily(world: &mut World, node: NodeId, change: Change) -> Result<Written, Failure> {
    match world.ask(node, post("k", change, None, sloppy()))? {
        Answer::Written(written) => Ok(written),
        other => panic!("{other:?}"),
    }
}

fn unset(name: &str) -> Change {
    Change::Unset(field(name))
}

/// A map with the fields `a` and `b` on all owners, and its nodes.
fn map(mut world: World) -> (World, Vec<NodeId>) {
    let nodes = nodes(&mut world);
    change(&mut world, nodes[0], set("a", "1")).unwrap();
    change(&mut world, nodes[0], set("b", "1")).unwrap();
    (world, nodes)
}

fn sent(world: &World, kind: &str) -> usize {
    world.watch.sent.get(kind).copied().unwrap_or(0)
}

#[test]
fn a_removal_covers_what_only_its_coordinator_had_replaced() {
    let set_case = (ConflictPolicy::Set, [add("a"), add("b")], remove("a"), r#"["b"]"#);
    let fields = [set("a", "1"), set("b", "2")];
    let map_case = (ConflictPolicy::Map, fields, unset("a"), r#"{"b":"2"}"#);
    for (conflicts, additions, removal, expected) in [set_case, map_case] {
        let again = additions[0].clone();
        for missed in [vec![removal.clone()], vec![again.clone()], vec![removal.clone(), again]] {
            for has_token in [true, false] {
                let mut world = typed(3, conflicts);
                let owners = nodes(&mut world);
                for addition in additions.clone() {
                    change(&mut world, owners[0], addition).unwrap();
                }
                change_alone(&mut world, &missed);
                let own = Options {
                    r: Some(Level::One),
                    ..Options::default()
                };
                let token = world.get(owners[0], "k", own).unwrap().token;

                change_with(&mut world, owners[0], removal.clone(), has_token.then_some(&token)).unwrap();
                world.kill(owners[0]);
                assert_eq!(shown(&mut world, owners[1]).as_deref(), Some(expected), "{missed:?}");
            }
        }
    }
}

/// The second owner misses both values. The third one has the first value, and misses the removal.
#[test]
fn a_removal_covers_a_version_that_its_other_owner_never_had() {
    let mut world = typed(3, ConflictPolicy::Map);
    let owners = nodes(&mut world);
    miss_writes(&mut world, &owners[1..2]);
    change(&mut world, owners[0], set("a", "1")).unwrap();
    change_alone(&mut world, &[set("a", "2")]);
    miss_writes(&mut world, &owners[2..]);
    change(&mut world, owners[0], unset("a")).unwrap();
    world.kill(owners[0]);
    assert_eq!(shown(&mut world, owners[1]), None);
}

#[test]
fn a_new_value_covers_what_only_its_coordinator_had_replaced() {
    let set_case = (ConflictPolicy::Set, add("a"), remove("a"));
    let map_case = (ConflictPolicy::Map, set("a", "1"), unset("a"));
    for (conflicts, again, removal) in [set_case, map_case] {
        let mut world = typed(3, conflicts);
        let owners = nodes(&mut world);
        change(&mut world, owners[0], again.clone()).unwrap();
        change_alone(&mut world, std::slice::from_ref(&again));
        // This token does not cover the first value.
        miss_writes(&mut world, &owners[1..]);
        let Ok(Answer::Written(last)) = world.ask(owners[0], post("k", again.clone(), None, from_one())) else {
            panic!("one owner is enough");
        };
        miss_writes(&mut world, &[]);
        let before = sent(&world, "Write");
        let token = change_with(&mut world, owners[0], again, Some(&last.token))
            .unwrap()
            .token;
        assert_eq!(sent(&world, "Write") - before, 2);
        world.kill(owners[0]);
        change_with(&mut world, owners[1], removal, Some(&token)).unwrap();
        assert_eq!(shown(&mut world, owners[1]), None);
    }
}

/// The token gets too long, and the old value of `b` is in one of its gaps.
#[test]
fn a_delete_with_the_token_of_operations_leaves_the_fields_of_others() {
    let (mut world, owners) = map(typed(3, ConflictPolicy::Map));
    let beside = keys_beside("k").next().unwrap();
    change_alone(&mut world, &[set("b", "2")]);
    miss_writes(&mut world, &owners[1..]);
    let alone = |world: &mut World, key, change, token: Option<&str>| match world
        .ask(owners[0], post(key, change, token, from_one()))
    {
        Ok(Answer::Written(written)) => written.token,
        other => panic!("{other:?}"),
    };
    let mut token = alone(&mut world, "k", set("a", "2"), None);
    for number in 0..800 {
        alone(&mut world, &beside, set("other", "1"), None);
        token = alone(&mut world, "k", set(&number.to_string(), "1"), Some(&token));
    }
    world.kill(owners[0]);
    miss_writes(&mut world, &[]);
    let delete = on_key("b", "k", write(None, Some(&token), None), Options::default());
    world.ask(owners[1], delete).unwrap();
    assert!(shown(&mut world, owners[1]).is_some_and(|left| left.contains(r#""b":"1""#)));
}

#[test]
fn a_fallback_refuses_a_removal_of_what_it_does_not_have() {
    let (mut world, nodes) = map(typed(4, ConflictPolicy::Map));
    nodes[..3].iter().for_each(|owner| world.kill(*owner));
    world.advance(10 * SECOND);
    let mut ask = |change| world.ask(nodes[3], post("k", change, None, from_one()));
    let refused = ask(unset("a"));
    assert!(matches!(refused, Err(Failure::QuorumUnreachable { .. })), "{refused:?}");
    ask(set("c", "1")).unwrap();
    ask(unset("c")).unwrap();
}

#[test]
fn a_removal_brings_the_new_values_of_other_fields_with_it() {
    let (mut world, owners) = map(typed(3, ConflictPolicy::Map));
    change_alone(&mut world, &[set("a", "2"), set("b", "2")]);
    change(&mut world, owners[0], unset("a")).unwrap();
    world.kill(owners[0]);
    assert_eq!(shown(&mut world, owners[1]).as_deref(), Some(r#"{"b":"2"}"#));
}

#[test]
fn a_removal_is_sent_once_to_owners_that_lack_nothing() {
    let (mut world, owners) = map(typed(3, ConflictPolicy::Map));
    change(&mut world, owners[0], set("c", "1")).unwrap();
    // The coordinator does not know these.
    miss_writes(&mut world, &owners[..1]);
    change(&mut world, owners[1], unset("c")).unwrap();
    change(&mut world, owners[1], set("d", "1")).unwrap();
    miss_writes(&mut world, &[]);

    let before = sent(&world, "Write");
    change(&mut world, owners[0], unset("a")).unwrap();
    world.settle();
    assert_eq!(sent(&world, "Write") - before, 2);
    assert_eq!(shown(&mut world, owners[1]).as_deref(), Some(r#"{"b":"1","d":"1"}"#));
}

#[test]
fn the_whole_key_is_postponed_on_a_full_connection() {
    let (mut world, owners) = map(typed(3, ConflictPolicy::Map));
    miss_writes(&mut world, &owners[2..]);
    change(&mut world, owners[0], set("c", "1")).unwrap();
    miss_writes(&mut world, &[]);

    let before = sent(&world, "Write");
    let (peer, pause) = (owners[2], 3 * SECOND);
    world.pause(peer);
    change(&mut world, owners[0], unset("a")).unwrap();
    world.input(owners[0], Input::ConnectionFull { peer, pause });
    world.resume(peer);
    world.settle();
    assert_eq!(sent(&world, "Write") - before, 2);
    assert_eq!(shown(&mut world, owners[1]).as_deref(), Some(r#"{"b":"1","c":"1"}"#));
}

/// Feeds and backups read the replica without its hints.
#[test]
fn a_removal_takes_no_field_from_an_owner_whose_new_value_is_still_a_hint() {
    let (mut world, owners) = map(typed(3, ConflictPolicy::Map));
    world.advance(2 * SECOND);
    let (restarted, disk) = (owners[1], copy(&world, owners[1]));
    start_alone(&mut world, restarted, disk, &[owners[0], owners[2]]);
    world.advance(3 * SECOND);
    // The node takes its hints in several steps, and the one for the map last.
    for number in 0..8 {
        let large = post(&number.to_string(), set("f", &"x".repeat(600_000)), None, from_one());
        world.ask(restarted, large).unwrap();
    }
    world
        .ask(restarted, post("k", set("a", "2"), None, from_one()))
        .unwrap();
    let hints = world.node(restarted).usage().hints;
    world.watch.lose = vec!["Hint"];
    world.heal();
    while world.node(restarted).usage().hints == hints {
        world.advance(Duration::from_millis(1));
    }

    change(&mut world, owners[0], unset("b")).unwrap();
    world.settle();
    let stored = world.node(restarted).replica().read(&address("k")).unwrap();
    assert_eq!(stored.versions().len(), 1);
}

#[test]
fn a_removal_holds_if_only_a_fallback_has_counted() {
    for value in ["small".to_owned(), "large".repeat(10_000)] {
        let (mut world, nodes) = map(typed(4, ConflictPolicy::Map));
        nodes.iter().for_each(|node| world.settings(*node).is_original = true);
        change_sloppily(&mut world, nodes[0], set("b", &value)).unwrap();
        change_alone(&mut world, &[set("a", "2")]);
        // Otherwise the fallback would get that write too.
        world.advance(10 * SECOND);
        nodes[1..3].iter().for_each(|owner| world.kill(*owner));
        world.advance(10 * SECOND);
        assert_eq!(change_sloppily(&mut world, nodes[0], unset("a")).unwrap().fallbacks, 1);
        world.kill(nodes[0]);
        nodes[1..3].iter().for_each(|owner| world.start(*owner));
        world.watch.deaf.clear();
        world.advance(30 * SECOND);
        assert_eq!(shown(&mut world, nodes[1]), Some(format!(r#"{{"b":"{value}"}}"#)));
    }
}

#[test]
fn removals_from_a_large_map_leave_no_hints_while_the_owners_suffice() {
    let (mut world, nodes) = map(typed(4, ConflictPolicy::Map));
    change(&mut world, nodes[0], set("c", &"large".repeat(10_000))).unwrap();
    world.kill(nodes[2]);
    world.advance(10 * SECOND);
    change(&mut world, nodes[0], unset("a")).unwrap();
    world.settle();
    assert!(world.node(nodes[3]).replica().hints().is_empty());

    world.start(nodes[2]);
    world.advance(30 * SECOND);
    let caught_up = world.node(nodes[2]).replica().read(&address("k")).unwrap();
    assert_eq!(caught_up.versions().len(), 2);
}

#[test]
fn the_hints_for_many_changes_of_a_large_map_take_little_more_room_than_the_map() {
    let (mut world, nodes) = map(typed(4, ConflictPolicy::Map));
    nodes.iter().for_each(|node| world.settings(*node).is_original = true);
    let large = "large".repeat(10_000);
    change_sloppily(&mut world, nodes[0], set("b", &large)).unwrap();
    nodes[1..3].iter().for_each(|owner| world.kill(*owner));
    world.advance(10 * SECOND);
    for number in 0..100 {
        for next in [set("a", &number.to_string()), set("c", "new"), unset("c")] {
            change_sloppily(&mut world, nodes[0], next).unwrap();
        }
    }
    let hints = world.node(nodes[3]).replica().hints().summary();
    assert!(hints.values().all(|kept| kept.bytes < 200_000), "{hints:?}");

    world.kill(nodes[0]);
    nodes[1..3].iter().for_each(|owner| world.start(*owner));
    world.advance(30 * SECOND);
    let expected = format!(r#"{{"a":"99","b":"{large}"}}"#);
    assert_eq!(shown(&mut world, nodes[1]), Some(expected));
}

/// Otherwise the hint of a busy key would be gone whenever its owner asks for it.
#[test]
fn a_hint_that_was_offered_keeps_its_number() {
    let (mut world, nodes) = map(typed(4, ConflictPolicy::Map));
    let (away, fallback) = (nodes[2], nodes[3]);
    nodes[..2].iter().for_each(|owner| world.cut(*owner, away));
    world.watch.deaf = [(fallback, "HintsWanted")].into_iter().collect();
    world.advance(10 * SECOND);
    let first_hint = |world: &World| world.node(fallback).replica().hints().after(away, 0, 0).unwrap()[0].sequence;
    change(&mut world, nodes[0], set("a", "2")).unwrap();
    world.advance(2 * SECOND);
    assert!(sent(&world, "HintsWanted") > 0, "{:?}", world.watch.sent);
    let offered = first_hint(&world);
    change(&mut world, nodes[0], set("a", "3")).unwrap();
    assert_eq!(first_hint(&world), offered);
}

/// Writes to another key of the partition leave a gap between any two dots of the chain.
#[test]
fn the_token_of_each_change_serves_for_the_next_one() {
    let mut world = typed(3, ConflictPolicy::Set);
    let owner = nodes(&mut world)[0];
    let beside = keys_beside("k").next().unwrap();
    let elements: Vec<String> = (0..800).map(|number| number.to_string()).collect();
    let mut token = world.get(owner, "k", from_all()).unwrap().token;
    let additions = elements.iter().map(|element| add(element));
    for next in additions.chain(elements.iter().map(|element| remove(element))) {
        token = change_with(&mut world, owner, next, Some(&token)).unwrap().token;
        let other = post(&beside, add("other"), None, Options::default());
        world.ask(owner, other).unwrap();
    }
    assert_eq!(shown(&mut world, owner), None);
}

#[test]
fn a_token_that_is_too_long_keeps_what_was_read_and_the_last_addition() {
    let mut world = typed(3, ConflictPolicy::Set);
    let owner = nodes(&mut world)[0];
    change(&mut world, owner, add("of a closed incarnation")).unwrap();
    world.kill(owner);
    world.start(owner);
    world.advance(150 * SECOND);
    for read in ["read", "read too"] {
        change(&mut world, owner, add(read)).unwrap();
    }
    let mut token = world.get(owner, "k", from_all()).unwrap().token;
    for number in 0..800 {
        change(&mut world, owner, add(&format!("other {number}"))).unwrap();
        let own = add(&format!("own {number}"));
        token = change_with(&mut world, owner, own, Some(&token)).unwrap().token;
    }
    for element in ["of a closed incarnation", "read", "own 799", "other 799"] {
        let stays = element.starts_with("other");
        token = change_with(&mut world, owner, remove(element), Some(&token))
            .unwrap()
            .token;
        let set = shown(&mut world, owner).unwrap();
        assert_eq!(set.contains(&format!("{element:?}")), stays, "{element}");
    }
}
