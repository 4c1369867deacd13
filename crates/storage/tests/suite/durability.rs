//! Replica tests: damaged records, limits of hints, checkpoints, listings, and what a write costs on disk.

use std::ops::ControlFlow;

use annulus_causality::{Actor, CausalContext, ConflictPolicy, Dot, Object, Timestamp, Version};
use annulus_ring::{Address, Bucket, Key, NodeId, Partitions, Placement};
use annulus_storage::engine::memory::MemoryEngine;
use annulus_storage::engine::{Batch, Engine, Space};
use annulus_storage::{ApplyError, EngineError, HintError, LayoutError, MAX_COUNTER, Replica, expiry, index_check};

const ACTOR: Actor = Actor {
    node: 7,
    incarnation: 1,
};

fn address(key: &str) -> Address {
    Address::new(
        Bucket::parse("b").unwrap(),
        Key::parse(key.to_owned()).unwrap(),
        Placement::anywhere(3),
        Partitions::default(),
    )
}

fn open(engine: &MemoryEngine) -> Result<Replica<MemoryEngine>, EngineError> {
    Replica::open(engine.clone(), Partitions::default())
}

fn write(replica: &mut Replica<MemoryEngine>, key: &str, expires: Option<u64>) -> (Dot, Object) {
    let at = address(key);
    let dot = replica.next_dot(at.partition, ACTOR);
    let version = Version::new(
        b"value".to_vec().into(),
        None,
        Vec::new(),
        Timestamp::default(),
        expires,
    );
    let delta = replica
        .read(&at)
        .unwrap()
        .write(dot, Some(version), None, ConflictPolicy::Siblings);
    replica
        .apply(&at, delta.clone(), &CausalContext::from_iter([dot]))
        .unwrap();
    (dot, delta)
}

/// Flips one bit of every record of a space.
fn damage(engine: &MemoryEngine, space: Space) {
    let mut batch = Batch::new();
    engine
        .scan(space, &[], None, &mut |key, value| {
            let mut value = value.to_vec();
            *value.last_mut().unwrap() ^= 1;
            batch.put(space, key.to_vec(), value);
            ControlFlow::Continue(())
        })
        .unwrap();
    assert!(!batch.is_empty());
    engine.clone().apply(batch).unwrap();
}

fn engine_with_a_record_in_every_space() -> MemoryEngine {
    let engine = MemoryEngine::new();
    let mut replica = open(&engine).unwrap();
    let (dot, delta) = write(&mut replica, "k", None);
    replica
        .hints_mut()
        .add(NodeId(1), &address("k"), &CausalContext::from_iter([dot]), delta, 1)
        .unwrap();
    replica.put_meta("name", b"bytes");
    replica.commit().unwrap();
    engine
}

#[test]
fn a_damaged_object_is_not_absent() {
    let engine = engine_with_a_record_in_every_space();
    damage(&engine, Space::Object);
    let mut replica = open(&engine).unwrap();
    let error = replica.read(&address("k")).unwrap_err();
    assert!(
        matches!(
            error,
            EngineError::Damaged {
                space: Space::Object,
                ..
            }
        ),
        "{error}"
    );
    let dot = replica.next_dot(address("k").partition, ACTOR);
    let clock = replica.clock(address("k").partition).clone();
    let applied = replica.apply(&address("k"), Object::default(), &CausalContext::from_iter([dot]));
    assert!(matches!(applied, Err(ApplyError::Engine(EngineError::Damaged { .. }))));
    assert_eq!(
        *replica.clock(address("k").partition),
        clock,
        "the clock does not gain the dot of a failed write"
    );
    assert_eq!(replica.commit(), Ok(None));
}

#[test]
fn a_damaged_log_makes_partitions_recover() {
    let engine = engine_with_a_record_in_every_space();
    damage(&engine, Space::Log);
    let mut replica = open(&engine).unwrap();
    let at = address("k");
    let object = replica.read(&at).unwrap();
    assert_eq!(object.versions().len(), 1);
    assert_eq!(*replica.clock(at.partition), object.dots().collect());
    assert!(replica.is_recovering(at.partition) && replica.is_any_recovering());
    replica.commit().unwrap();
    assert!(
        open(&engine).unwrap().is_recovering(at.partition),
        "the partition is still recovering after a restart"
    );
}

#[test]
fn all_partitions_recover_if_the_record_of_which_do_is_damaged() {
    let engine = engine_with_a_record_in_every_space();
    let mut batch = Batch::new();
    batch.put(Space::Meta, b"doubts".to_vec(), b"no valid checksum".to_vec());
    engine.clone().apply(batch).unwrap();
    assert!(open(&engine).unwrap().is_recovering(address("k").partition));
}

#[test]
fn damaged_metadata_and_indexes_are_reported() {
    let damaged = |space: Space| {
        let engine = engine_with_a_record_in_every_space();
        damage(&engine, space);
        open(&engine)
    };
    let error = damaged(Space::Meta).unwrap_err();
    assert!(
        matches!(&error, EngineError::Damaged { space: Space::Meta, .. }),
        "{error}"
    );
    let listing = damaged(Space::Index)
        .unwrap()
        .list(&address("k").bucket, Placement::anywhere(3), b"", b"", 9, 0);
    assert!(matches!(
        listing,
        Err(EngineError::Damaged {
            space: Space::Index,
            ..
        })
    ));
}

#[test]
fn stored_data_keeps_its_number_of_partitions() {
    let engine = engine_with_a_record_in_every_space();
    let asked = Partitions::new(64).unwrap();
    let mut replica = Replica::open(engine, asked).unwrap();
    assert_eq!(replica.layout().partitions().count(), 1024);
    let error = replica.set_layout(&asked.into()).unwrap_err();
    assert!(
        matches!(
            error,
            LayoutError::OtherPartitions {
                stored: 1024,
                asked: 64
            }
        ),
        "{error}"
    );
    assert_eq!(replica.layout().partitions().count(), 1024);
}

#[test]
fn an_empty_replica_can_change_its_number_of_partitions() {
    let engine = MemoryEngine::new();
    let mut replica = open(&engine).unwrap();
    replica.put_meta("name", b"value");
    replica.commit().unwrap();
    let asked = Partitions::new(64).unwrap();
    replica.set_layout(&asked.into()).unwrap();
    replica.commit().unwrap();
    assert_eq!(open(&engine).unwrap().layout().partitions(), asked);
}

#[test]
fn implausible_dots_are_rejected() {
    let mut replica = open(&MemoryEngine::new()).unwrap();
    let mut dots = CausalContext::new();
    dots.close(ACTOR);
    let error = replica.apply(&address("k"), Object::default(), &dots).unwrap_err();
    assert!(matches!(error, ApplyError::ImplausibleDot { .. }), "{error}");
    let dots = CausalContext::from_iter([Dot::new(ACTOR, MAX_COUNTER)]);
    replica.apply(&address("k"), Object::default(), &dots).unwrap();
    assert_eq!(replica.next_dot(address("k").partition, ACTOR).counter, MAX_COUNTER + 1);
}

#[test]
fn a_range_of_dots_is_one_log_entry() {
    let mut replica = open(&MemoryEngine::new()).unwrap();
    let mut dots = CausalContext::new();
    dots.insert_range(ACTOR, 3..=MAX_COUNTER);
    replica.apply(&address("k"), Object::default(), &dots).unwrap();
    replica.commit().unwrap();
    let mut entries = Vec::new();
    let visit = &mut |batch: annulus_storage::LogBatch| {
        entries.extend(batch.entries);
        ControlFlow::Continue(())
    };
    replica.changes().visit_batches(0, visit).unwrap();
    assert_eq!(entries.len(), 1);
    assert_eq!(entries[0].counters, 3..=MAX_COUNTER);
}

#[test]
fn clocks_survive_checkpoints_and_reopening() {
    let engine = MemoryEngine::new();
    let mut replica = open(&engine).unwrap();
    for number in 0..40_000 {
        write(&mut replica, &format!("key {number}"), None);
        if number % 7 == 0 {
            replica.commit().unwrap();
        }
    }
    let last = replica.commit().unwrap().unwrap();
    let mut again = open(&engine).unwrap();
    assert_eq!(again.size().partitions, replica.size().partitions);
    for number in 0..40_000 {
        let partition = address(&format!("key {number}")).partition;
        assert_eq!(again.clock(partition), replica.clock(partition));
    }
    write(&mut again, "one more", None);
    assert_eq!(again.commit(), Ok(Some(last + 1)));
}

#[test]
fn hints_are_bounded_for_each_owner() {
    let mut replica = open(&MemoryEngine::new()).unwrap();
    replica.set_hint_limit_bytes(1000);
    let (dot, delta) = write(&mut replica, "k", None);
    let dots = CausalContext::from_iter([dot]);
    let mut taken = 0;
    let error = loop {
        match replica
            .hints_mut()
            .add(NodeId(1), &address("k"), &dots, delta.clone(), 100)
        {
            Ok(_) => taken += 1,
            Err(error) => break error,
        }
    };
    assert!(
        matches!(
            error,
            HintError::Full {
                owner: NodeId(1),
                limit_bytes: 1000,
                ..
            }
        ),
        "{error}"
    );
    assert!((2..=5).contains(&taken), "{taken}");
    replica
        .hints_mut()
        .add(NodeId(2), &address("k"), &dots, Object::default(), 100)
        .unwrap();
    assert!(replica.hints().summary()[&NodeId(1)].bytes <= 1000);
    assert_eq!(replica.hints().overdue(99), []);
    let overdue = replica.hints().overdue(100);
    assert_eq!(overdue.len(), taken + 1);
    overdue
        .iter()
        .for_each(|hint| replica.hints_mut().forget(hint.owner, hint.sequence));
    assert_eq!(replica.size().hint_bytes, 0);
    assert!(replica.hints().is_empty());
}

#[test]
fn a_damaged_hint_does_not_block_the_others() {
    let engine = MemoryEngine::new();
    let mut replica = open(&engine).unwrap();
    let dots = CausalContext::new();
    let hint = |replica: &mut Replica<MemoryEngine>| {
        replica
            .hints_mut()
            .add(NodeId(1), &address("k"), &dots, Object::default(), 100)
            .unwrap();
        replica.commit().unwrap();
    };
    hint(&mut replica);
    damage(&engine, Space::Hint);
    hint(&mut replica);
    assert!(
        replica.hints().joined(&address("k")).is_err(),
        "a damaged hint does not read as absent"
    );
    assert_eq!(replica.hints_mut().drop_damaged(), [Some(NodeId(1))]);
    replica.hints().joined(&address("k")).unwrap();
    assert_eq!(replica.hints().after(NodeId(1), 0, 0).unwrap().len(), 1);
    replica.commit().unwrap();
    let last = replica.hints().after(NodeId(1), 0, 0).unwrap()[0].sequence;
    damage(&engine, Space::Hint);

    let mut replica = open(&engine).unwrap();
    assert!(replica.hints().is_empty());
    hint(&mut replica);
    assert_eq!(replica.hints_mut().drop_damaged(), [Some(NodeId(1))]);
    replica.commit().unwrap();
    let left = open(&engine).unwrap().hints().after(NodeId(1), 0, 0).unwrap();
    assert_eq!(left.len(), 1);
    assert!(
        left[0].sequence > last,
        "the damaged hint's sequence number is not used again"
    );
    assert_eq!(replica.hints_mut().drop_damaged(), []);
}

#[test]
fn recovery_rebuilds_the_indexes_of_a_partition() {
    let engine = MemoryEngine::new();
    let mut replica = open(&engine).unwrap();
    write(&mut replica, "k", Some(50));
    replica.commit().unwrap();
    let mut batch = annulus_storage::engine::Batch::new();
    let visit = &mut |key: &[u8], _: &[u8]| {
        batch.delete(Space::Expiry, key.to_vec());
        ControlFlow::Continue(())
    };
    engine.scan(Space::Expiry, b"", None, visit).unwrap();
    // A damaged index record of a key that does not exist.
    batch.put(Space::Index, address("absent").scope(), &b"damaged"[..]);
    engine.clone().apply(batch).unwrap();
    damage(&engine, Space::Index);
    let bucket = address("k").bucket;
    replica
        .list(&bucket, Placement::anywhere(3), b"", b"", 9, 0)
        .unwrap_err();
    replica.read(&address("absent")).unwrap_err();
    for key in ["k", "absent"] {
        replica.mark_index_damaged(&address(key));
        replica.recover(address(key).partition).unwrap();
    }
    replica.commit().unwrap();
    assert_eq!(
        replica
            .list(&bucket, Placement::anywhere(3), b"", b"", 9, 0)
            .unwrap()
            .keys,
        [address("k").key]
    );
    assert_eq!(expiry::eventual_keys(&replica, None, 99, 9).unwrap().len(), 1);
    assert!(replica.read(&address("absent")).unwrap().versions().is_empty());
}

/// A scrub finds the loss by a fingerprint, and does not learn which key it was.
#[test]
fn a_vanished_key_is_absent_and_not_listed_after_recovery() {
    let engine = MemoryEngine::new();
    let mut replica = open(&engine).unwrap();
    let (lost, bucket) = (address("lost"), address("k").bucket);
    let partition = lost.partition;
    let beside = (0..).map(|number| format!("{number}"));
    let beside = beside
        .map(|key| address(&key))
        .find(|address| address.partition == partition);
    let beside = beside.unwrap().key;
    for key in ["lost", std::str::from_utf8(beside.as_bytes()).unwrap(), "elsewhere"] {
        write(&mut replica, key, None);
    }
    replica.commit().unwrap();
    let mut batch = Batch::new();
    let visit = &mut |key: &[u8], _: &[u8]| {
        if key.ends_with(b"lost") {
            batch.delete(Space::Object, key.to_vec());
        }
        ControlFlow::Continue(())
    };
    engine.scan(Space::Object, b"", None, visit).unwrap();
    engine.clone().apply(batch).unwrap();

    let mut replica = open(&engine).unwrap();
    replica.recover(partition).unwrap();
    replica.finish_recovery(partition);
    replica.commit().unwrap();
    let mut replica = open(&engine).unwrap();
    let listed = |replica: &Replica<MemoryEngine>| {
        replica
            .list(&bucket, Placement::anywhere(3), b"", b"", 9, 0)
            .unwrap()
            .keys
    };
    let expected = [beside, address("elsewhere").key];
    assert_eq!(listed(&replica), expected, "although the index still has the key");
    assert!(replica.read(&lost).unwrap().versions().is_empty());
    while !index_check::is_done(&replica) {
        index_check::step(&mut replica, 1).unwrap();
    }
    replica.commit().unwrap();
    let replica = open(&engine).unwrap();
    assert!(index_check::is_done(&replica));
    assert_eq!(listed(&replica), expected);
    assert!(replica.read(&lost).unwrap().versions().is_empty());
}

#[test]
fn forgetting_a_hint_twice_does_not_drop_a_newer_one() {
    let engine = MemoryEngine::new();
    let mut replica = open(&engine).unwrap();
    let dots = CausalContext::new();
    replica
        .hints_mut()
        .add(NodeId(1), &address("k"), &dots, Object::default(), 100)
        .unwrap();
    let first = replica.hints().after(NodeId(1), 0, 0).unwrap()[0].sequence;
    replica.hints_mut().forget(NodeId(1), first);
    replica
        .hints_mut()
        .add(NodeId(1), &address("k"), &dots, Object::default(), 100)
        .unwrap();
    replica.hints_mut().forget(NodeId(1), first);
    assert_eq!(replica.hints().after(NodeId(1), 0, 0).unwrap().len(), 1);
}

#[test]
fn listing_expired_keys_does_bounded_work_per_page() {
    let mut replica = open(&MemoryEngine::new()).unwrap();
    for number in 0..5000 {
        write(&mut replica, &format!("{number:04}"), Some(10));
    }
    replica.commit().unwrap();
    write(&mut replica, "9999", None);
    let bucket = address("k").bucket;
    let (mut start, mut pages, mut keys) = (Vec::new(), 0, Vec::new());
    loop {
        let page = replica
            .list(&bucket, Placement::anywhere(3), b"", &start, 3, 10)
            .unwrap();
        keys.extend(page.keys);
        pages += 1;
        match page.resume {
            Some(key) => start = key.as_bytes().to_vec(),
            None => break,
        }
    }
    assert_eq!(pages, 5, "each page examines about a thousand keys");
    assert_eq!(keys, [Key::parse("9999").unwrap()]);
    assert_eq!(
        replica
            .list(&bucket, Placement::anywhere(3), b"", b"", 3, 9)
            .unwrap()
            .keys
            .len(),
        3
    );
}

#[test]
fn puts_of_one_batch_share_a_log_record() {
    let engine = MemoryEngine::new();
    let mut replica = open(&engine).unwrap();
    let records = |space| {
        let mut count = 0;
        engine
            .scan(space, &[], None, &mut |_, _| {
                count += 1;
                ControlFlow::Continue(())
            })
            .map(|()| count)
    };
    for number in 0..32 {
        write(&mut replica, &format!("key {number}"), None);
    }
    replica.commit().unwrap();
    assert_eq!(
        (records(Space::Object), records(Space::Log), records(Space::Index)),
        (Ok(32), Ok(1), Ok(32))
    );
    for number in 0..32 {
        write(&mut replica, &format!("key {number}"), None);
    }
    let staged = replica.size().staged_bytes;
    assert!(staged < 32 * 200, "{staged} bytes: the index is not written again");
    replica.commit().unwrap();
    assert_eq!((records(Space::Object), records(Space::Log)), (Ok(32), Ok(2)));
}

#[test]
fn deleted_keys_leave_no_records() {
    let engine = MemoryEngine::new();
    let mut replica = open(&engine).unwrap();
    write(&mut replica, "k", None);
    replica.commit().unwrap();
    let dot = replica.next_dot(address("k").partition, ACTOR);
    let delta = replica
        .read(&address("k"))
        .unwrap()
        .write(dot, None, None, ConflictPolicy::Siblings);
    replica
        .apply(&address("k"), delta, &CausalContext::from_iter([dot]))
        .unwrap();
    replica.commit().unwrap();
    for space in [Space::Object, Space::Index] {
        engine
            .scan(space, &[], None, &mut |key, _| panic!("{key:?} is left"))
            .unwrap();
    }
}
