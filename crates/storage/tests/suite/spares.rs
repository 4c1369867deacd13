//! A delete holds although its record has vanished before the deleted value arrives.

use std::ops::ControlFlow;

use annulus_causality::{Actor, CausalContext, ConflictPolicy, Dot, Object, Timestamp, Version};
use annulus_ring::{Address, Bucket, Key, Partitions, Placement};
use annulus_storage::engine::memory::MemoryEngine;
use annulus_storage::engine::{Batch, Space};
use annulus_storage::{Engine as _, Replica, SUB_RANGES, Supply, stream, supply};
use bytes::Bytes;

fn address(key: u64) -> Address {
    let (bucket, key) = (Bucket::parse("b").unwrap(), Key::parse(key.to_string()).unwrap());
    Address::new(bucket, key, Placement::anywhere(3), Partitions::default())
}

fn open(engine: &MemoryEngine) -> Replica<MemoryEngine> {
    Replica::open(engine.clone(), Partitions::default()).unwrap()
}

fn dot_of_value(key: u64) -> Dot {
    let actor = Actor {
        node: 1,
        incarnation: 1,
    };
    Dot::new(actor, key + 1)
}

fn apply(replica: &mut Replica<MemoryEngine>, key: u64, dot: Dot, version: Option<Version>, seen: &CausalContext) {
    let delta = Object::default().write(dot, version, Some(seen), ConflictPolicy::Siblings);
    replica
        .apply(&address(key), delta, &[dot].into_iter().collect())
        .unwrap();
    replica.commit().unwrap();
}

fn bring_value(replica: &mut Replica<MemoryEngine>, key: u64) {
    let version = Version::new("v".into(), None, Vec::new(), Timestamp::default(), None);
    apply(replica, key, dot_of_value(key), Some(version), &CausalContext::new());
}

fn delete_value(replica: &mut Replica<MemoryEngine>, key: u64) {
    let actor = Actor {
        node: 2,
        incarnation: 1,
    };
    let dot = replica.next_dot(address(key).partition, actor);
    apply(replica, key, dot, None, &[dot_of_value(key)].into_iter().collect());
}

fn keys(engine: &MemoryEngine, space: Space, prefix: &[u8]) -> Vec<Bytes> {
    let mut keys = Vec::new();
    let visit = &mut |key: &[u8], _: &[u8]| {
        keys.extend(key.starts_with(prefix).then(|| Bytes::copy_from_slice(key)));
        ControlFlow::Continue(())
    };
    engine.scan(space, &[], None, visit).unwrap();
    keys
}

fn lose_record(engine: &mut MemoryEngine) {
    let [record] = keys(engine, Space::Object, b"").try_into().unwrap();
    let mut batch = Batch::new();
    batch.delete(Space::Object, record);
    engine.apply(batch).unwrap();
}

#[test]
fn reads_and_other_owners_get_a_delete_whose_record_has_vanished() {
    for restarts in [false, true] {
        let mut engine = MemoryEngine::default();
        let mut replica = open(&engine);
        delete_value(&mut replica, 0);
        lose_record(&mut engine);
        if restarts {
            replica = open(&engine);
        }

        let partition = address(0).partition;
        let Ok(Supply::Objects { objects, .. }) = supply::read(&replica, partition, &CausalContext::new(), usize::MAX)
        else {
            panic!("the log names the delete");
        };
        let streamed = stream::read(&replica, partition, None, &[0; SUB_RANGES], &mut (1 << 20)).unwrap();
        let read = replica.read(&address(0)).unwrap();
        for object in [&objects[0].object, &streamed.objects[0].object, &read] {
            assert!(object.context().contains(dot_of_value(0)), "{object:?}");
        }
        bring_value(&mut replica, 0);
        assert!(replica.read(&address(0)).unwrap().versions().is_empty());
        assert_eq!(keys(&engine, Space::Meta, b"spare/").len(), 0);
    }
}

#[test]
fn a_delete_of_a_value_that_is_here_needs_no_spare() {
    let engine = MemoryEngine::default();
    let mut replica = open(&engine);
    bring_value(&mut replica, 0);
    delete_value(&mut replica, 0);
    assert_eq!(keys(&engine, Space::Meta, b"spare/").len(), 0);
}

#[test]
fn spares_go_once_the_clock_covers_them_although_their_keys_stay_untouched() {
    let engine = MemoryEngine::default();
    let mut replica = open(&engine);
    (0..100).for_each(|key| delete_value(&mut replica, key));
    assert_eq!(keys(&engine, Space::Meta, b"spare/").len(), 100);
    let mut closed = CausalContext::new();
    closed.close(dot_of_value(0).actor);
    (0..90).for_each(|key| replica.close(address(key).partition, &closed));
    (200..210).for_each(|key| bring_value(&mut replica, key));
    let is_open = |key: &u64| !replica.clock(address(*key).partition).contains(dot_of_value(*key));
    let open = (0..100).filter(is_open).count();
    assert!(open > 0);
    assert_eq!(keys(&engine, Space::Meta, b"spare/").len(), open);
}

#[test]
fn a_leftover_spare_does_not_hide_the_loss_of_a_value() {
    let mut engine = MemoryEngine::default();
    let mut replica = open(&engine);
    delete_value(&mut replica, 0);
    let [name] = keys(&engine, Space::Meta, b"spare/").try_into().unwrap();
    let mut left = Batch::new();
    left.put(
        Space::Meta,
        name.clone(),
        engine.get(Space::Meta, &name).unwrap().unwrap(),
    );
    let version = Version::new("later".into(), None, Vec::new(), Timestamp::default(), None);
    apply(&mut replica, 0, dot_of_value(7), Some(version), &CausalContext::new());
    engine.apply(left).unwrap();
    lose_record(&mut engine);
    open(&engine).read(&address(0)).unwrap_err();
}

#[test]
fn the_spares_of_a_partition_go_when_it_is_handed_over() {
    let engine = MemoryEngine::default();
    let mut replica = open(&engine);
    delete_value(&mut replica, 0);
    replica.forget(address(0).partition);
    replica.commit().unwrap();
    assert_eq!(keys(&engine, Space::Meta, b"spare/").len(), 0);
}

#[test]
fn spares_that_do_not_fit_into_memory_work_like_the_others() {
    const DELETES: u64 = 1000;
    // Each spare takes more than 40 kB.
    let actors = (10..4000).map(|node| Actor {
        node: node << 48,
        incarnation: 1,
    });
    let unseen: CausalContext = actors.map(|actor| Dot::new(actor, 1)).collect();
    let mut engine = MemoryEngine::default();
    let mut replica = open(&engine);
    for key in 0..DELETES {
        let dot = replica.next_dot(
            address(key).partition,
            Actor {
                node: 2,
                incarnation: 1,
            },
        );
        let mut seen = unseen.clone();
        seen.insert(dot_of_value(key));
        apply(&mut replica, key, dot, None, &seen);
    }
    let mut batch = Batch::new();
    for record in keys(&engine, Space::Object, b"") {
        batch.delete(Space::Object, record);
    }
    engine.apply(batch).unwrap();

    for replica in [&replica, &open(&engine)] {
        for key in 0..DELETES {
            assert!(
                replica
                    .read(&address(key))
                    .unwrap()
                    .context()
                    .contains(dot_of_value(key)),
                "{key}"
            );
        }
        let objects_of = |partition| {
            stream::read(replica, partition, None, &[1; SUB_RANGES], &mut (1 << 30))
                .unwrap()
                .objects
                .len()
        };
        assert_eq!(
            replica.clocks().partitions().map(objects_of).sum::<usize>() as u64,
            DELETES
        );
    }

    // A new value takes the place of a spare at once. The other spares go once nobody needs them.
    let version = Version::new("new".into(), None, Vec::new(), Timestamp::default(), None);
    apply(
        &mut replica,
        DELETES - 1,
        dot_of_value(DELETES),
        Some(version),
        &CausalContext::new(),
    );
    assert_eq!(keys(&engine, Space::Meta, b"spare/").len() as u64, DELETES - 1);
    let partitions: Vec<_> = replica.clocks().partitions().collect();
    partitions.into_iter().for_each(|partition| replica.forget(partition));
    for _ in 0..DELETES / 4 {
        replica.put_meta("something", &[]);
        replica.commit().unwrap();
    }
    assert_eq!(keys(&engine, Space::Meta, b"spare/").len(), 0);
}
