//! Tests of the engine's files: torn tails, damage, snapshots, garbage, and keys with the same head.

#![allow(clippy::unwrap_used)]
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::ops::ControlFlow;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use tempfile::TempDir;

use super::*;
use crate::engine::conformance::{Medium, conformance};

struct Directory(TempDir);

impl Directory {
    fn engine(&self) -> PathBuf {
        self.0.path().join("engine")
    }

    fn options(&self) -> AppendOptions {
        AppendOptions {
            // Small, so that every history fills segments, cleans them and writes snapshots.
            segment_bytes: 256 << 10,
            // Small, so that many records are read from the log.
            cache_bytes: 256 << 10,
            reserve_bytes: 0,
        }
    }

    fn try_open(&self) -> Result<AppendEngine, EngineError> {
        AppendEngine::open(&self.engine(), self.options())
    }
}

impl Medium for Directory {
    type Opened = AppendEngine;

    fn empty() -> Directory {
        Directory(tempfile::tempdir().unwrap())
    }

    fn open(&self) -> AppendEngine {
        self.try_open().unwrap()
    }
}

conformance!(suite, Directory);

fn with_cache(place: &Directory, cache_bytes: u64) -> AppendEngine {
    let options = AppendOptions {
        cache_bytes,
        ..place.options()
    };
    AppendEngine::open(&place.engine(), options).unwrap()
}

/// An engine that reads every record from the log.
fn uncached(place: &Directory) -> AppendEngine {
    with_cache(place, 0)
}

fn put(engine: &mut AppendEngine, key: &[u8], value: &[u8]) {
    let mut batch = Batch::new();
    batch.put(Space::Object, key.to_vec(), value.to_vec());
    batch.put(Space::Meta, &b"last"[..], key.to_vec());
    engine.apply(batch).unwrap();
}

fn value(engine: &AppendEngine, key: &[u8]) -> Option<Vec<u8>> {
    engine.get(Space::Object, key).unwrap().map(|value| value.to_vec())
}

fn keys(engine: &AppendEngine) -> Vec<Vec<u8>> {
    let mut keys = Vec::new();
    let visit = &mut |key: &[u8], _: &[u8]| {
        keys.push(key.to_vec());
        ControlFlow::Continue(())
    };
    engine.scan(Space::Object, b"", None, visit).unwrap();
    keys
}

#[test]
fn keys_with_the_same_head_are_kept_apart() {
    let place = Directory::empty();
    let mut engine = place.open();
    let same = [
        &b"same head"[..],
        b"same head, first",
        b"same head, second",
        b"same",
        b"same head, third",
    ];
    for key in same {
        put(&mut engine, key, key);
    }
    assert_eq!(value(&engine, b"same head, fourth"), None);
    let mut sorted = same.to_vec();
    sorted.sort_unstable();
    for _ in 0..2 {
        assert!(same.iter().all(|key| value(&engine, key).as_deref() == Some(*key)));
        assert_eq!(keys(&engine), sorted);
        drop(engine);
        engine = place.open();
    }
    for (at, key) in same.iter().enumerate() {
        let mut batch = Batch::new();
        batch.delete(Space::Object, key.to_vec());
        engine.apply(batch).unwrap();
        assert_eq!(keys(&engine).len(), same.len() - at - 1);
    }
    put(&mut engine, b"same head again", b"");
    drop(engine);
    assert_eq!(keys(&place.open()), [b"same head again"]);
}

#[test]
fn garbage_is_cleaned_and_snapshots_shorten_the_log() {
    let place = Directory::empty();
    let mut engine = place.open();
    let key = |number: u32| format!("a key with number {number}").into_bytes();
    // 400 kB of live values, written 50 times.
    for round in 0..50_u32 {
        for number in (0..400).filter(|number| round == 0 || number % 10 != 3) {
            put(&mut engine, &key(number), &[round as u8; 1000]);
        }
        engine.syncer().sync().unwrap();
    }
    let size = engine.size().disk_bytes;
    assert!(size < 6 << 20, "{size} bytes on the disk");
    for _ in 0..2 {
        for number in 0..400 {
            let round = if number % 10 == 3 { 0 } else { 49 };
            assert_eq!(value(&engine, &key(number)), Some(vec![round; 1000]), "key {number}");
        }
        drop(engine);
        let begin = snapshot::load(&place.engine()).unwrap().1.0;
        assert!(begin.segment > 10, "the snapshot begins at {begin:?}");
        engine = place.open();
    }
}

#[test]
fn a_torn_tail_is_cut_to_whole_batches() {
    for lost in [8, 500, 1010] {
        let place = Directory::empty();
        let mut engine = place.open();
        (1..=3).for_each(|number| put(&mut engine, &[number; 20], &[number; 1000]));
        let end = engine.log.end();
        drop(engine);
        let segment = File::options()
            .write(true)
            .open(place.engine().join("0.segment"))
            .unwrap();
        segment
            .write_all_at(&vec![0; lost], u64::from(end.offset) - lost as u64)
            .unwrap();
        let mut engine = place.open();
        assert_eq!(value(&engine, &[3; 20]), None, "{lost} bytes lost");
        assert_eq!(engine.get(Space::Meta, b"last").unwrap().unwrap(), [2; 20][..]);
        put(&mut engine, &[4; 20], b"new");
        drop(engine);
        assert_eq!(keys(&place.open()), [[1; 20], [2; 20], [4; 20]]);
    }
}

/// Overwrites a few bytes of a segment, and opens the engine.
fn open_damaged(place: &Directory, slot: usize, offset: u32, bytes: &[u8]) -> Result<AppendEngine, EngineError> {
    let segment = place.engine().join(format!("{slot}.segment"));
    let segment = File::options().write(true).open(segment).unwrap();
    segment.write_all_at(bytes, offset.into()).unwrap();
    place.try_open()
}

#[test]
fn damage_before_synced_batches_is_an_error() {
    for size in [10, 1 << 20, 30 << 20] {
        let place = Directory::empty();
        let mut engine = AppendEngine::open(&place.engine(), AppendOptions::default()).unwrap();
        put(&mut engine, &[0; 20], b"first");
        let damaged = engine.log.end().offset;
        put(&mut engine, &[1; 20], b"second");
        put(&mut engine, &[2; 20], &vec![1; size]);
        engine.syncer().sync().unwrap();
        put(&mut engine, &[3; 20], b"last");
        drop(engine);
        // A byte of the key. One of a checksum may be an `x` already.
        let error = open_damaged(&place, 0, damaged + 55, b"x").err().unwrap();
        assert!(matches!(error, EngineError::Corrupt { .. }), "{error}");
    }
}

/// The whole end of the log is gone, but the database has got small records from there.
#[test]
fn a_log_that_ends_before_the_database_is_an_error() {
    let place = Directory::empty();
    let mut engine = AppendEngine::open(&place.engine(), AppendOptions::default()).unwrap();
    while engine.small.moved().offset < 2 << 20 {
        let mut batch = Batch::new();
        let number = engine.log.end().offset.to_be_bytes();
        batch.put(Space::Index, number.to_vec(), vec![1; 10_000]);
        engine.apply(batch).unwrap();
        engine.syncer().sync().unwrap();
    }
    let rest = engine.log.end().offset as usize - (1 << 20);
    drop(engine);
    let error = open_damaged(&place, 0, 1 << 20, &vec![0; rest]).err().unwrap();
    assert!(matches!(error, EngineError::Corrupt { .. }), "{error}");
}

#[test]
fn a_segment_whose_beginning_is_lost_is_an_error() {
    let place = Directory::empty();
    let mut engine = place.open();
    let mut number = 0_u32;
    // The third segment, because nothing needs the first one after a snapshot.
    while engine.log.end().segment < 3 || engine.log.end().offset < 100_000 {
        number += 1;
        put(&mut engine, format!("key number {number}").as_bytes(), &[1; 1000]);
        engine.syncer().sync().unwrap();
    }
    let slot = engine.log.current();
    drop(engine);
    let error = open_damaged(&place, slot, 0, &[0; 4096]).err().unwrap();
    assert!(matches!(error, EngineError::Corrupt { .. }), "{error}");
}

/// The first batch after a crash is the same as one that was lost. What followed that one must not appear again.
#[test]
fn a_lost_batch_does_not_come_back() {
    let place = Directory::empty();
    let mut engine = place.open();
    put(&mut engine, b"the key a", b"a");
    let lost = engine.log.end().offset;
    put(&mut engine, b"the key b", b"b");
    put(&mut engine, b"the key c", b"c");
    drop(engine);
    let mut engine = open_damaged(&place, 0, lost, &[0; 8]).unwrap();
    assert_eq!(value(&engine, b"the key b"), None);
    put(&mut engine, b"the key b", b"b");
    drop(engine);
    assert_eq!(value(&place.open(), b"the key c"), None);
}

/// A client may store whatever it likes, also what looks like a part of the log.
#[test]
fn values_are_never_taken_for_batches() {
    let place = Directory::empty();
    let mut engine = place.open();
    put(&mut engine, b"the key a", &[1; 20_000]);
    let log = fs::read(place.engine().join("0.segment")).unwrap();
    let from_another_log = log[..engine.log.end().offset as usize].to_vec();
    drop(engine);
    let place = Directory::empty();
    let mut engine = place.open();
    // Segments are used again, so old values lie behind the end of the log.
    for _ in 0..200 {
        put(&mut engine, b"the key a", &from_another_log);
        engine.syncer().sync().unwrap();
    }
    assert!(engine.log.end().segment > 8);
    drop(engine);
    assert_eq!(value(&place.open(), b"the key a"), Some(from_another_log));
}

#[test]
fn a_failed_read_is_no_damage() {
    let place = Directory::empty();
    let mut engine = uncached(&place);
    put(&mut engine, b"the first key", b"value");
    let write_only = File::options()
        .write(true)
        .open(place.engine().join("0.segment"))
        .unwrap();
    engine.log.replace_file(write_only);
    let read = engine.get(Space::Object, b"the first key");
    assert!(matches!(read, Err(EngineError::Io { .. })), "{read:?}");
    let scan = engine.scan(Space::Object, &[], None, &mut |_, _| {
        panic!("the scan must not show a record")
    });
    assert!(matches!(scan, Err(EngineError::Io { .. })), "{scan:?}");
    drop(engine);
    assert_eq!(value(&place.open(), b"the first key"), Some(b"value".to_vec()));
}

#[test]
fn a_damaged_record_can_be_replaced() {
    let place = Directory::empty();
    let mut engine = uncached(&place);
    put(&mut engine, b"the first key", b"value");
    engine.log.replace_file(tempfile::tempfile().unwrap());
    assert!(engine.get(Space::Object, b"the first key").unwrap_err().is_damage());
    put(&mut engine, b"the first key", b"again");
    engine.room().unwrap();
}

#[test]
fn a_disk_without_space_accepts_deletes_and_restarts_while_the_log_has_room() {
    let place = Directory::empty();
    let mut engine = place.open();
    let key = |number: u32| format!("key number {number:05}").into_bytes();
    (0..20_000).for_each(|number| put(&mut engine, &key(number), b"value"));
    // Threads in the background decide where the log ends now. It must have room, so go on to the next segment.
    let segment = engine.log.end().segment;
    while engine.log.end().segment == segment {
        put(&mut engine, &key(0), b"value");
    }
    let options = AppendOptions {
        reserve_bytes: u64::MAX / 8,
        ..place.options()
    };
    // From now on, the disk counts as full.
    engine.options = options;
    let mut deleted = 0;
    while engine.room().is_ok() {
        let mut batch = Batch::new();
        batch.delete(Space::Object, key(deleted));
        engine.apply(batch).unwrap();
        deleted += 1;
    }
    assert!(deleted > 1000, "{deleted}");
    for start in 0..10_u8 {
        drop(engine);
        engine = AppendEngine::open(&place.engine(), options).unwrap();
        assert_eq!(value(&engine, &key(deleted - 1)), None);
        assert_eq!(value(&engine, &key(deleted)).as_deref(), Some(&b"value"[..]));
        let mut batch = Batch::new();
        batch.put(Space::Meta, &b"incarnation"[..], vec![start]);
        engine.apply(batch).unwrap();
        engine.syncer().sync().unwrap();
    }
    let error = (0..).find_map(|_| {
        let mut batch = Batch::new();
        batch.put(Space::Meta, &b"last"[..], vec![0; 100]);
        engine.apply(batch).err()
    });
    let error = error.unwrap();
    assert!(matches!(error, EngineError::Full { .. }) && error.usable(), "{error}");
    assert_eq!(
        engine.get(Space::Meta, b"incarnation").unwrap().as_deref(),
        Some(&[9][..])
    );
}

#[test]
fn an_engine_that_is_in_use_is_not_touched() {
    let place = Directory::empty();
    let engine = place.open();
    let unfinished = place.engine().join("snapshot.new");
    fs::write(&unfinished, "").unwrap();
    assert!(place.try_open().is_err());
    assert!(unfinished.exists());
    drop(engine);
}

#[test]
fn a_damaged_record_is_never_absent() {
    let place = Directory::empty();
    let mut engine = uncached(&place);
    put(&mut engine, b"the first key", b"value");
    put(&mut engine, b"the second key", b"value");
    // The first bytes of the first record.
    let segment = File::options()
        .write(true)
        .open(place.engine().join("0.segment"))
        .unwrap();
    segment.write_all_at(b"xxxxxxxxxxxxxxxxx", 90).unwrap();
    let error = engine.get(Space::Object, b"the first key").unwrap_err();
    assert!(matches!(error, EngineError::Damaged { .. }), "{error}");
    put(&mut engine, b"the first key", b"again");
    assert_eq!(value(&engine, b"the first key").as_deref(), Some(&b"again"[..]));
}

/// Offsets in the first segment: the header of its first batch, and the key and the value of its first record.
const IN_HEADER: u64 = 60;
const IN_KEY: u64 = 100;
const IN_VALUE: u64 = 500;

/// An engine with one key, whose record is whole in the cache, and damaged on the disk.
fn with_endangered(place: &Directory, key: &[u8], offset: u64) -> AppendEngine {
    let mut engine = with_cache(place, 1 << 20);
    put(&mut engine, key, &[1; 1000]);
    engine.syncer().sync().unwrap();
    overwrite_first_segment(place, offset, b"xxxx");
    engine
}

fn overwrite_first_segment(place: &Directory, offset: u64, bytes: &[u8]) {
    let segment = File::options().write(true).open(place.engine().join("0.segment"));
    segment.unwrap().write_all_at(bytes, offset).unwrap();
}

/// Writes much garbage. Later segments keep more live records, so the first one is cleaned first.
fn clean_first_segment(engine: &mut AppendEngine) {
    for number in 0..4000_u32 {
        let kept = if number > 300 && number % 50 == 0 { number } else { 0 };
        put(engine, format!("{kept:04} is its number").as_bytes(), &[2; 1000]);
        engine.syncer().sync().unwrap();
    }
}

#[test]
fn cleaning_moves_the_cached_copy_of_a_damaged_record() {
    for offset in [IN_HEADER, IN_KEY, IN_VALUE] {
        let (place, key) = (Directory::empty(), b"the damaged key");
        let mut engine = with_endangered(&place, key, offset);
        let before = engine.index.find(key).location();
        clean_first_segment(&mut engine);
        assert_ne!(engine.index.find(key).location(), before, "{offset}");
        drop(engine);
        assert_eq!(value(&place.open(), key), Some(vec![1; 1000]), "{offset}");
    }
}

#[test]
fn a_record_stays_in_the_cache_when_cleaning_moves_it() {
    let (place, key) = (Directory::empty(), b"the moved key");
    let mut engine = with_cache(&place, 1 << 20);
    put(&mut engine, key, &[1; 1000]);
    let before = engine.index.find(key).location();
    clean_first_segment(&mut engine);
    let after = engine.index.find(key).location();
    assert_ne!(after, before);
    assert_eq!(engine.recent.find(key).and_then(|found| found.location()), after);
}

#[test]
fn objects_get_the_cache_that_small_records_leave() {
    const LIMIT: u64 = 8 << 20;
    let numbers = || (0..12_000_u32).map(u32::to_be_bytes);
    let look_up = |engine: &AppendEngine| numbers().for_each(|key| drop(engine.get(Space::Hint, &key).unwrap()));
    let scan = |engine: &AppendEngine| {
        let visit = &mut |_: &[u8], _: &[u8]| ControlFlow::Continue(());
        engine.scan(Space::Hint, &[], None, visit).unwrap();
    };
    for read_small_records in [&look_up as &dyn Fn(&AppendEngine), &scan] {
        let place = Directory::empty();
        let mut engine = with_cache(&place, LIMIT);
        let mut batch = Batch::new();
        for key in numbers() {
            batch.put(Space::Object, key.repeat(3), vec![1; 600]);
            batch.put(Space::Hint, key.to_vec(), vec![2; 300]);
        }
        engine.apply(batch).unwrap();
        assert!(engine.recent.bytes() > LIMIT / 20 * 19);

        engine.small.move_all(engine.log.end()).unwrap();
        engine.small.database().write_tables(Space::Hint);
        read_small_records(&engine);
        let (objects, small) = (engine.recent.bytes(), engine.small.database().cached_bytes());
        assert!(small > LIMIT / 16, "{small}");
        assert!(
            (LIMIT / 100 * 97..LIMIT / 100 * 101).contains(&(objects + small)),
            "{objects} + {small}"
        );
    }
}

#[test]
fn cleaning_never_copies_what_the_disk_has_misread() {
    let (place, key) = (Directory::empty(), b"the misread key");
    let mut engine = with_endangered(&place, key, IN_VALUE);
    engine.recent.remove(key);
    clean_first_segment(&mut engine);
    assert!(engine.log.is_spoiled(0));
    overwrite_first_segment(&place, IN_VALUE, &[1; 4]);
    assert_eq!(value(&engine, key), Some(vec![1; 1000]));
}

#[test]
fn the_engine_opens_after_a_recent_record_was_written_again_from_the_cache() {
    let (place, key) = (Directory::empty(), b"the damaged key");
    let mut engine = with_endangered(&place, key, IN_VALUE);
    put(&mut engine, b"a later key", b"value");
    assert_eq!(keys(&engine).len(), 2);
    let [(key, cached)] = engine.take_endangered().try_into().unwrap();
    put(&mut engine, &key, &cached);
    drop(engine);
    let engine = place.open();
    assert_eq!(value(&engine, &key), Some(vec![1; 1000]));
    assert_eq!(keys(&engine).len(), 2);
    assert_eq!(engine.get(Space::Meta, b"last"), Ok(Some(key)));
}

#[test]
fn the_engine_opens_after_a_recent_record_with_a_damaged_key_was_replaced() {
    let (place, key) = (Directory::empty(), b"the damaged key");
    let mut engine = with_endangered(&place, key, IN_KEY);
    put(&mut engine, b"a later key", b"value");
    engine.syncer().sync().unwrap();
    engine.recent.remove(key);
    engine.get(Space::Object, key).unwrap_err();
    put(&mut engine, key, b"recovered");
    drop(engine);
    let engine = place.open();
    assert_eq!(value(&engine, key).as_deref(), Some(&b"recovered"[..]));
    assert_eq!(keys(&engine).len(), 2);
}

#[test]
fn a_value_from_the_disk_is_checked_until_it_has_passed() {
    let (place, key) = (Directory::empty(), b"the first key");
    let mut engine = place.open();
    let fails = |engine: &AppendEngine| engine.get_checked(Space::Object, key, &|_| Err(damaged(key))).is_err();
    put(&mut engine, key, b"value");
    assert!(!fails(&engine), "it has never left the memory");
    drop(engine);
    let engine = place.open();
    assert!(value(&engine, key).is_some());
    assert!(fails(&engine) && fails(&engine));
    assert!(engine.get_checked(Space::Object, key, &|_| Ok(())).is_ok());
    assert!(!fails(&engine));
}

#[test]
fn small_records_that_were_lost_before_later_ones_are_an_error() {
    let place = Directory::empty();
    let mut engine = place.open();
    for key in [b"a", b"b"] {
        File::create(place.engine().join("small/0.jnl")).unwrap();
        put(&mut engine, key, b"v");
        engine.syncer().sync().unwrap();
        engine.small.move_all(engine.log.end()).unwrap();
    }
    drop(engine);
    assert!(matches!(place.try_open(), Err(EngineError::Corrupt { .. })));
}

#[test]
fn missing_and_altered_files_are_errors() {
    for (name, is_removed) in [
        ("snapshot", true),
        ("snapshot", false),
        ("0.segment", true),
        ("0.segment", false),
    ] {
        let place = Directory::empty();
        let mut engine = place.open();
        put(&mut engine, b"some key", b"value");
        drop(engine);
        let path = place.engine().join(name);
        if is_removed {
            fs::remove_file(path).unwrap();
        } else {
            let file = File::options().write(true).open(path).unwrap();
            file.write_all_at(b"x", 20).unwrap();
        }
        let error = place.try_open().err().unwrap();
        assert!(error.is_damage(), "{name}: {error}");
    }
}

/// An engine without a cache, whose reads have been slow.
fn slow(place: &Directory) -> AppendEngine {
    let engine = uncached(place);
    make_slow(&engine);
    engine
}

fn make_slow(engine: &AppendEngine) {
    (0..8).for_each(|_| engine.times.note(Some(std::time::Duration::from_secs(1))));
}

#[test]
fn slow_scans_do_not_make_lookups_wait() {
    let place = Directory::empty();
    let engine = uncached(&place);
    (0..8).for_each(|_| engine.scan_times.note(Some(std::time::Duration::from_secs(1))));
    assert!(engine.reads_wait() && !engine.lookups_wait());
    make_slow(&engine);
    assert!(engine.lookups_wait());
}

#[test]
fn a_fetched_record_is_read_without_the_disk() {
    let place = Directory::empty();
    let mut engine = slow(&place);
    (1..=9).for_each(|number| put(&mut engine, &[number; 20], &[number; 1000]));
    assert!(engine.fetch(Space::Object, &[10; 20]).is_none());
    let mut fetches = engine.fetch_range(Space::Object, &[2; 20], None, 2500);
    fetches.extend(engine.fetch(Space::Object, &[9; 20]));
    fetches.into_iter().for_each(|fetch| engine.keep(fetch.prepare()()));
    engine.log.replace_file(tempfile::tempfile().unwrap());
    let is_known = |number: &u8| engine.get(Space::Object, &[*number; 20]) == Ok(Some(vec![*number; 1000].into()));
    assert_eq!(Vec::from_iter((1..=9).filter(is_known)), [2, 3, 4, 9]);
}

#[test]
fn on_a_slow_disk_only_fetches_compare_cached_records() {
    let (place, key) = (Directory::empty(), Bytes::from_static(b"the first key"));
    let mut engine = place.open();
    put(&mut engine, &key, b"value");
    make_slow(&engine);
    engine.log.replace_file(tempfile::tempfile().unwrap());
    assert_eq!(keys(&engine), [&key[..]]);
    assert_eq!(engine.take_endangered(), []);
    let fetches = engine.fetch_range(Space::Object, b"", None, 1000);
    fetches.into_iter().for_each(|fetch| engine.keep(fetch.prepare()()));
    assert_eq!(engine.take_endangered(), [(key, Bytes::from_static(b"value"))]);
}

#[test]
fn a_late_fetch_never_shows_an_old_value() {
    let place = Directory::empty();
    let mut engine = slow(&place);
    let (key, mut late) = ([1; 20], BTreeMap::new());
    // Segments are used again, so the key comes back to its former places.
    let mut returns = 0;
    for round in 0..5000_u32 {
        let new = round.to_be_bytes().repeat(250);
        put(&mut engine, &key, &new);
        engine.syncer().sync().unwrap();
        make_slow(&engine);
        let at = engine.index.find(&key).location().unwrap().bits();
        let fetched = engine.fetch(Space::Object, &key).unwrap().prepare()();
        if let Some(former) = late.insert(at, fetched) {
            returns += 1;
            engine.keep(former);
        }
        assert_eq!(value(&engine, &key), Some(new));
        if returns == 10 {
            return;
        }
    }
    panic!("no place was used again");
}
