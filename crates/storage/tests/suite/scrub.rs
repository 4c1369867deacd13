//! A scrub in small steps finds what a scrub in one step finds, whatever is written in between.

use std::ops::ControlFlow;
use std::path::Path;

use annulus_causality::{Actor, ConflictPolicy, Timestamp, Version};
use annulus_ring::{Address, Bucket, Key, Partitions, Placement};
use annulus_storage::engine::append::{AppendEngine, AppendOptions};
use annulus_storage::engine::memory::MemoryEngine;
use annulus_storage::engine::{Batch, Space};
use annulus_storage::{Engine as _, Replica, scrub};
use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;

/// About eight in each sub-range.
const KEYS: usize = 500;
const VALUE_BYTES: usize = 100;

fn partitions() -> Partitions {
    Partitions::new(4).unwrap()
}

fn address(key: usize) -> Address {
    let (bucket, key) = (Bucket::parse("b").unwrap(), Key::parse(key.to_string()).unwrap());
    Address::new(bucket, key, Placement::anywhere(3), partitions())
}

/// Replaces or deletes a key.
fn write(replica: &mut Replica<MemoryEngine>, key: usize, has_value: bool) {
    let address = address(key);
    let actor = Actor {
        node: 1,
        incarnation: 1,
    };
    let dot = replica.next_dot(address.partition, actor);
    let value = Bytes::from_static(&[0; VALUE_BYTES]);
    let version = has_value.then(|| Version::new(value, None, Vec::new(), Timestamp::default(), None));
    let before = replica.read(&address).unwrap();
    let delta = before.write(dot, version, None, ConflictPolicy::LastWriteWins);
    replica.apply(&address, delta, &[dot].into_iter().collect()).unwrap();
}

fn filled() -> (MemoryEngine, Replica<MemoryEngine>) {
    let engine = MemoryEngine::default();
    let mut replica = Replica::open(engine.clone(), partitions()).unwrap();
    (0..KEYS).for_each(|key| write(&mut replica, key, true));
    replica.commit().unwrap();
    (engine, replica)
}

/// Does a pass in steps of one record. Returns how many of them have found damage.
fn scrub_in_steps(replica: &mut Replica<MemoryEngine>, mut between: impl FnMut(&mut Replica<MemoryEngine>)) -> usize {
    let (mut at, mut found) = (None, 0);
    loop {
        let step = scrub::step(replica, at, 1).unwrap();
        found += step.damaged.len();
        at = step.next;
        if at.is_none() {
            return found;
        }
        between(replica);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(20) })]

    #[test]
    fn prop_writes_between_steps_are_no_damage(writes in vec((0..KEYS, any::<bool>(), any::<bool>()), 2 * KEYS)) {
        let mut writes = writes.into_iter();
        let between = |replica: &mut Replica<_>| {
            for (key, has_value, commits) in writes.by_ref().take(2) {
                write(replica, key, has_value);
                if commits {
                    replica.commit().unwrap();
                }
            }
        };
        prop_assert_eq!(scrub_in_steps(&mut filled().1, between), 0);
    }

    #[test]
    fn prop_steps_find_a_vanished_record(vanished in 0..KEYS) {
        let (mut engine, mut replica) = filled();
        let mut keys = Vec::new();
        let mut note = |key: &[u8], _: &[u8]| {
            keys.push(Bytes::copy_from_slice(key));
            ControlFlow::Continue(())
        };
        engine.scan(Space::Object, &[], None, &mut note).unwrap();
        let mut batch = Batch::new();
        batch.delete(Space::Object, keys[vanished].clone());
        engine.apply(batch).unwrap();
        prop_assert_eq!(scrub_in_steps(&mut replica, |_| {}), 1);
    }
}

fn on_append(path: &Path) -> Replica<AppendEngine> {
    let options = AppendOptions {
        segment_bytes: 1 << 20,
        reserve_bytes: 0,
        ..AppendOptions::default()
    };
    Replica::open(AppendEngine::open(path, options).unwrap(), partitions()).unwrap()
}

fn put_text(replica: &mut Replica<AppendEngine>, address: &Address, value: &'static str) {
    let actor = Actor {
        node: 1,
        incarnation: 1,
    };
    let dot = replica.next_dot(address.partition, actor);
    let version = Version::new(value.into(), None, Vec::new(), Timestamp::default(), None);
    let delta = replica
        .read(address)
        .unwrap()
        .write(dot, Some(version), None, ConflictPolicy::Siblings);
    replica.apply(address, delta, &[dot].into_iter().collect()).unwrap();
}

fn with_one_key(path: &Path) -> (Replica<AppendEngine>, Address) {
    let Address { bucket, partition, .. } = address(0);
    let address = Address::new(
        bucket,
        Key::parse("the key").unwrap(),
        partition.placement,
        partitions(),
    );
    let mut replica = on_append(path);
    put_text(&mut replica, &address, "the value");
    replica.commit().unwrap();
    (replica, address)
}

/// Flips a bit where the log has this text first.
fn damage(path: &Path, text: &str) {
    let segment = path.join("0.segment");
    let mut bytes = std::fs::read(&segment).unwrap();
    let at = bytes.windows(text.len()).position(|part| part == text.as_bytes());
    bytes[at.unwrap()] ^= 1;
    std::fs::write(&segment, bytes).unwrap();
}

#[test]
fn a_cached_record_that_is_damaged_on_the_disk_is_written_again() {
    for (damaged, is_overwritten) in [("the key", false), ("the value", false), ("the value", true)] {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("engine");
        let (mut replica, address) = with_one_key(&path);
        damage(&path, damaged);

        assert!(scrub::step(&replica, None, usize::MAX).unwrap().damaged.is_empty());
        if is_overwritten {
            put_text(&mut replica, &address, "a later one");
        }
        assert_eq!(scrub::rewrite_endangered(&mut replica).unwrap(), 1, "{damaged}");
        replica.commit().unwrap();
        assert!(scrub::step(&replica, None, usize::MAX).unwrap().damaged.is_empty());
        assert_eq!(scrub::rewrite_endangered(&mut replica).unwrap(), 0);
        let expected = if is_overwritten { "a later one" } else { "the value" };
        assert_eq!(replica.read(&address).unwrap().versions()[0].1.value, expected);
    }
}

#[test]
fn a_step_reads_as_much_as_it_may_and_no_whole_sub_range() {
    let (mut at, replica, mut steps) = (None, filled().1, 1);
    while let Some(next) = scrub::step(&replica, at, 1).unwrap().next {
        (at, steps) = (Some(next), steps + 1);
    }
    assert!((KEYS..=KEYS + 1).contains(&steps), "{steps}");
}

#[test]
fn each_pass_reads_all_of_the_only_sub_range_that_takes_two_steps() {
    let mut replica = Replica::open(MemoryEngine::default(), partitions()).unwrap();
    let sub_range = |key: usize| address(key).position.0 >> 58;
    let (one, two) = (1, (2..).find(|key| sub_range(*key) == sub_range(1)).unwrap());
    let before = (0..).find(|key| sub_range(*key) + 1 == sub_range(1)).unwrap();
    [before, one, two]
        .into_iter()
        .for_each(|key| write(&mut replica, key, true));
    replica.commit().unwrap();
    let pass = || {
        let first = scrub::step(&replica, None, 1).unwrap();
        let steps = std::iter::successors(Some(first), |step| {
            step.next.map(|at| scrub::step(&replica, Some(at), 1).unwrap())
        });
        steps.filter(|step| step.bytes > 0).count()
    };
    assert_eq!([pass(), pass()], [3, 3]);
}

#[test]
fn append_opens_again_after_a_damaged_value_in_its_recent_log_was_removed() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("engine");
    let (mut replica, damaged) = with_one_key(&path);
    put_text(&mut replica, &address(1), "a later one");
    replica.commit().unwrap();
    // So the cache has neither.
    drop(replica);
    let mut replica = on_append(&path);
    damage(&path, "the value");
    assert!(
        scrub::step(&replica, None, usize::MAX)
            .unwrap()
            .damaged
            .contains(&damaged.partition)
    );
    replica.recover(damaged.partition).unwrap();
    replica.commit().unwrap();
    drop(replica);
    assert_eq!(
        on_append(&path).read(&address(1)).unwrap().versions()[0].1.value,
        "a later one"
    );
}
