//! What a fallback says of a key with many hints equals what a look at each of them finds.

use annulus_causality::{Actor, CausalContext, ConflictPolicy, Dot, Object, Timestamp, Version};
use annulus_ring::{Address, Bucket, Key, NodeId, Partitions, Placement};
use annulus_storage::engine::memory::MemoryEngine;
use annulus_storage::engine::{Batch, Space};
use annulus_storage::{Engine as _, Replica, Sender};
use proptest::prelude::*;

fn empty() -> (Address, Replica<MemoryEngine>) {
    let (bucket, key) = (Bucket::parse("b").unwrap(), Key::parse("k").unwrap());
    let address = Address::new(bucket, key, Placement::anywhere(3), Partitions::default());
    (
        address,
        Replica::open(MemoryEngine::new(), Partitions::default()).unwrap(),
    )
}

/// The dot and the delta of a write that replaces what is `known`.
fn write(known: &Object, node: u64, counter: u64) -> (Dot, Object) {
    let dot = Dot::new(Actor { node, incarnation: 1 }, counter);
    let version = Version::new("v".into(), None, Vec::new(), Timestamp::default(), None);
    (dot, known.write(dot, Some(version), None, ConflictPolicy::Siblings))
}

proptest! {
    #[test]
    fn prop_the_join_and_the_search_follow_each_change(steps in prop::collection::vec((0..2_u64, 0..8_usize), 0..60)) {
        let (address, mut replica) = empty();
        let (mut kept, mut joined) = (Vec::new(), Object::default());
        for (counter, (owner, choice)) in (1..).zip(steps) {
            let known = if choice % 2 == 0 { Object::default() } else { joined };
            let (dot, delta) = write(&known, 1, counter);
            let dots = CausalContext::from_iter([dot]);
            let sequence = replica.hints_mut().add(NodeId(owner), &address, &dots, delta.clone(), 0).unwrap();
            prop_assert!(replica.hints().contains(NodeId(owner), &address, &dots));
            prop_assert!(!replica.hints().contains(NodeId(1 - owner), &address, &dots));
            kept.push(delta);
            if choice == 0 {
                replica.hints_mut().forget(NodeId(owner), sequence);
                prop_assert!(!replica.hints().contains(NodeId(owner), &address, &dots));
                kept.pop();
            }
            joined = kept.iter().cloned().fold(Object::default(), Object::join);
            prop_assert_eq!(&replica.hints().joined(&address).unwrap(), &joined);
        }
    }

    /// Each hint carries a version that its write has left alone. The twin keeps all hints apart.
    #[test]
    fn prop_folded_hints_bring_each_owner_what_separate_ones_would(
        steps in prop::collection::vec((0..2_u64, 1..3_u64, any::<bool>()), 0..80),
    ) {
        let (address, mut replica) = empty();
        let (_, other) = write(&Object::default(), 9, 1);
        let mut twin: [(CausalContext, Object); 2] = Default::default();
        let mut last = Object::default();
        for (counter, (owner, node, replaces)) in (1..).zip(steps) {
            let known = if replaces { last } else { Object::default() };
            let (dot, delta) = write(&known, node, counter);
            let whole = other.clone().join(delta.clone());
            replica.hints_mut().add(NodeId(owner), &address, &CausalContext::from_iter([dot]), whole.clone(), counter).unwrap();
            let (dots, joined) = &mut twin[usize::from(owner == 1)];
            dots.insert(dot);
            *joined = std::mem::take(joined).join(whole);
            last = delta;
        }
        for (owner, expected) in (0..).zip(twin) {
            let hints = replica.hints().after(NodeId(owner), 0, usize::MAX).unwrap();
            prop_assert!(hints.len() <= 2, "one for each actor");
            let mut found = (CausalContext::new(), Object::default());
            for hint in hints {
                prop_assert_eq!(hint.dots.nodes().count(), 1);
                let first = hint.dots.open_ranges().map(|(_, counters)| *counters.start()).next();
                prop_assert_eq!(Some(hint.expires_wall_ms), first);
                found.0.union(&hint.dots);
                found.1 = found.1.join(hint.object);
            }
            prop_assert_eq!(found, expected);
        }
    }
}

#[test]
fn a_hint_keeps_its_number_once_it_has_256_writes() {
    let (address, mut replica) = empty();
    let (_, other) = write(&Object::default(), 9, 1);
    for counter in 1..=600 {
        let (dot, delta) = write(&Object::default(), 1, counter);
        let (dots, whole) = (CausalContext::from_iter([dot]), other.clone().join(delta));
        replica.hints_mut().add(NodeId(0), &address, &dots, whole, 0).unwrap();
    }
    let hints = replica.hints().after(NodeId(0), 0, usize::MAX).unwrap();
    let found: Vec<_> = hints.iter().map(|hint| (hint.sequence, hint.dots.count())).collect();
    assert_eq!(found, [(256, 256), (512, 256), (600, 88)]);
}

/// An engine with one hint, which has the number 1, for node 0.
fn engine_with_a_hint(address: &Address) -> MemoryEngine {
    let engine = MemoryEngine::new();
    let mut replica = open(&engine);
    let (dot, delta) = write(&Object::default(), 1, 1);
    replica
        .hints_mut()
        .add(NodeId(0), address, &CausalContext::from_iter([dot]), delta, 0)
        .unwrap();
    replica.commit().unwrap();
    engine
}

fn open(engine: &MemoryEngine) -> Replica<MemoryEngine> {
    Replica::open(engine.clone(), Partitions::default()).unwrap()
}

#[test]
fn hints_from_before_the_start_and_their_copies_stay_outdated_until_they_are_gone() {
    let (address, _) = empty();
    let engine = engine_with_a_hint(&address);
    let mut replica = open(&engine);
    let [old] = replica
        .hints()
        .after(NodeId(0), 0, usize::MAX)
        .unwrap()
        .try_into()
        .unwrap();
    replica.hints_mut().copy(&old, NodeId(1), 0).unwrap();
    replica.hints_mut().forget(NodeId(0), old.sequence);
    let (dot, delta) = write(&Object::default(), 2, 1);
    let new = replica
        .hints_mut()
        .add(NodeId(1), &address, &CausalContext::from_iter([dot]), delta.clone(), 0)
        .unwrap();
    replica.hints_mut().mark_outdated();
    replica.commit().unwrap();

    let mut replica = open(&engine);
    let hints = replica.hints().after(NodeId(1), 0, usize::MAX).unwrap();
    let senders: Vec<_> = hints.iter().map(|hint| hint.sender).collect();
    assert_eq!(senders, [Sender::Outdated, Sender::Current]);
    assert_eq!(replica.hints().joined(&address).unwrap(), delta);
    assert_eq!(replica.hints().all_joined(&address).unwrap().versions().len(), 2);

    [old.sequence, new]
        .into_iter()
        .for_each(|sequence| replica.hints_mut().forget(NodeId(1), sequence));
    replica.commit().unwrap();

    let mut replica = open(&engine);
    let dots = CausalContext::from_iter([dot]);
    replica.hints_mut().add(NodeId(1), &address, &dots, delta, 0).unwrap();
    replica.commit().unwrap();
    let [next] = open(&engine)
        .hints()
        .after(NodeId(1), 0, usize::MAX)
        .unwrap()
        .try_into()
        .unwrap();
    assert_eq!(next.sender, Sender::Current);
}

#[test]
fn a_copy_of_an_old_hint_takes_the_place_of_a_damaged_one() {
    let (address, _) = empty();
    let mut engine = engine_with_a_hint(&address);
    let mut batch = Batch::new();
    batch.put(Space::Hint, [1_u64, 1].map(u64::to_be_bytes).concat(), "damaged");
    engine.apply(batch).unwrap();
    let mut replica = open(&engine);
    let [old] = replica
        .hints()
        .after(NodeId(0), 0, usize::MAX)
        .unwrap()
        .try_into()
        .unwrap();
    replica.hints_mut().copy(&old, NodeId(1), 0).unwrap();
    replica.hints_mut().drop_damaged();
    assert_eq!(replica.hints().after(NodeId(1), 0, usize::MAX).unwrap(), [old]);
}
