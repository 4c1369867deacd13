//! Tests of the fjall engine's files: torn tails, damage, missing files and full disks.

#![allow(clippy::unwrap_used)]
use std::fs;
use std::io::{Read, Seek, SeekFrom, Write};

use proptest::prelude::*;
use tempfile::TempDir;

use super::*;
use crate::engine::conformance::{Medium, conformance};

struct Directory(TempDir);

impl Directory {
    fn engine(&self) -> PathBuf {
        self.0.path().join("engine")
    }

    fn try_open(&self) -> Result<FjallEngine, EngineError> {
        let options = FjallOptions {
            cache_bytes: 8 << 20,
            // Small, so that every history writes and compacts tables.
            memtable_bytes: 256 << 10,
            reserve_bytes: 0,
        };
        FjallEngine::open(&self.engine(), options)
    }

    fn newest_journal(&self) -> PathBuf {
        journal::newest(&self.engine()).unwrap().unwrap().1
    }
}

impl Medium for Directory {
    type Opened = FjallEngine;

    fn empty() -> Directory {
        Directory(tempfile::tempdir().unwrap())
    }

    fn open(&self) -> FjallEngine {
        self.try_open().unwrap()
    }
}

conformance!(suite, Directory);

fn apply(engine: &mut FjallEngine, number: u32, bytes: usize) {
    let mut batch = Batch::new();
    batch.put(Space::Log, number.to_be_bytes().to_vec(), vec![number as u8; bytes]);
    batch.put(Space::Meta, &b"last"[..], number.to_be_bytes().to_vec());
    engine.apply(batch).unwrap();
}

fn last(engine: &FjallEngine) -> Option<u32> {
    let last = engine.get(Space::Meta, b"last").unwrap();
    last.map(|bytes| u32::from_be_bytes(bytes[..].try_into().unwrap()))
}

fn batch_ends(path: &Path) -> Vec<usize> {
    let bytes = fs::read(path).unwrap();
    let windows = bytes.windows(4).enumerate();
    windows
        .filter_map(|(at, window)| (window == b"FJL\x03").then_some(at + 4))
        .collect()
}

fn overwrite(path: &Path, at: usize, bytes: &[u8]) {
    let mut file = File::options().write(true).open(path).unwrap();
    file.seek(SeekFrom::Start(at as u64)).unwrap();
    file.write_all(bytes).unwrap();
}

#[test]
fn a_torn_tail_is_cut_to_whole_batches() {
    // Offset after the second of three batches, and how many bytes are lost there: all of the third batch, its head, its middle,
    // its end.
    for (from, lost) in [(0, 20_000), (0, 1), (5000, 4096), (10_000, 10_000)] {
        let place = Directory::empty();
        let mut engine = place.open();
        (1..=3).for_each(|number| apply(&mut engine, number, 10_000));
        drop(engine);
        let journal = place.newest_journal();
        overwrite(&journal, batch_ends(&journal)[1] + from, &vec![0; lost]);
        let mut engine = place.open();
        assert_eq!(last(&engine), Some(2), "{lost} bytes lost at {from}");
        assert_eq!(engine.get(Space::Log, &3_u32.to_be_bytes()), Ok(None));
        apply(&mut engine, 4, 100);
        drop(engine);
        assert_eq!(last(&place.open()), Some(4));
    }
}

#[test]
fn damage_before_synced_batches_is_an_error() {
    let place = Directory::empty();
    let mut engine = FjallEngine::open(&place.engine(), FjallOptions::default()).unwrap();
    (1..=12).for_each(|number| apply(&mut engine, number, 1 << 20));
    drop(engine);
    let journal = place.newest_journal();
    for damage in [b"\0", b"\x02"] {
        overwrite(&journal, batch_ends(&journal)[1], damage);
        let error = place.try_open().err().unwrap();
        assert!(matches!(error, EngineError::Corrupt { .. }), "{error}");
    }
    overwrite(&journal, batch_ends(&journal)[1], b"\x01");
    assert_eq!(last(&place.open()), Some(12));
}

#[test]
fn damage_in_a_sealed_journal_is_an_error() {
    let place = Directory::empty();
    let mut engine = place.open();
    apply(&mut engine, 1, 10_000);
    drop(engine);
    let sealed = place.newest_journal();
    let next = sealed.with_file_name("7.jnl");
    fs::copy(&sealed, &next).unwrap();
    overwrite(&sealed, 5000, b"x");
    let error = place.try_open().err().unwrap();
    assert!(matches!(error, EngineError::Corrupt { .. }), "{error}");
}

/// Otherwise the log would have batches that the other spaces lack.
#[test]
fn a_journal_that_has_lost_synced_batches_is_an_error() {
    for (kept, later) in [(0, 0), (0, 1), (1, 0)] {
        let place = Directory::empty();
        // After a restart, fjall appends to whatever the journal has.
        drop(place.open());
        let mut engine = place.open();
        (1..=3).for_each(|number| apply(&mut engine, number, 100));
        engine.syncer().sync().unwrap();
        engine.write_tables(Space::Log);
        let journal = place.newest_journal();
        let length = batch_ends(&journal)[..kept].last().copied().unwrap_or(0);
        let file = File::options().write(true).open(journal).unwrap();
        file.set_len(length as u64).unwrap();
        (0..later).for_each(|number| apply(&mut engine, 4 + number, 100));
        assert!(matches!(engine.check_files().wait(), Finding::Failed(_)));
        drop(engine);
        let error = place.try_open().err().unwrap();
        assert!(matches!(error, EngineError::Corrupt { .. }), "{error}");
    }
}

#[test]
fn missing_files_are_an_error() {
    for missing in ["version", "0.jnl", "keyspaces/0/current", "keyspaces/3/current"] {
        let place = Directory::empty();
        let mut engine = place.open();
        apply(&mut engine, 1, 10);
        drop(engine);
        fs::remove_file(place.engine().join(missing)).unwrap();
        let error = place.try_open().err().unwrap();
        assert!(matches!(error, EngineError::Corrupt { .. }), "{error}");
    }
}

fn with_tables() -> Directory {
    let place = Directory::empty();
    let mut engine = place.open();
    for number in 0..200 {
        apply(&mut engine, number, 4000);
    }
    for space in Space::ALL {
        engine.keyspace(space).rotate_memtable_and_wait().unwrap();
    }
    drop(engine);
    place
}

fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let files = entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] });
    files.collect()
}

#[test]
fn empty_cut_and_missing_files_are_damage() {
    let place = with_tables();
    let read = |path: PathBuf| (fs::read(&path).unwrap(), path);
    let whole: Vec<(Vec<u8>, PathBuf)> = files(&place.engine()).into_iter().map(read).collect();
    // The files of one keyspace stand for those of the others.
    let log = format!("keyspaces/{}/", Space::Log as u8);
    let is_tried = |path: &Path| path.to_str().unwrap().contains(&log) || !path.to_str().unwrap().contains("keyspaces");
    for (content, damaged) in whole.iter().filter(|(_, path)| is_tried(path)) {
        for left in [Some(0), Some(content.len() / 2), None] {
            fs::remove_dir_all(place.engine()).unwrap();
            for (content, path) in &whole {
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, content).unwrap();
            }
            match left {
                Some(length) => fs::write(damaged, &content[..length]).unwrap(),
                None => fs::remove_file(damaged).unwrap(),
            }
            if let Err(error) = place.try_open() {
                assert!(error.is_damage(), "{}, {left:?} bytes left: {error}", damaged.display());
            }
        }
    }
}

#[test]
fn records_of_a_damaged_table_are_not_absent() {
    let place = with_tables();
    let tables = fs::read_dir(place.engine().join("keyspaces/3/tables")).unwrap();
    for table in tables {
        let path = table.unwrap().path();
        let mut byte = [0];
        let mut file = File::open(&path).unwrap();
        file.seek(SeekFrom::Start(1000)).unwrap();
        file.read_exact(&mut byte).unwrap();
        overwrite(&path, 1000, &[byte[0] ^ 1]);
    }
    let engine = place.open();
    let read = (0..200_u32).map(|number| engine.get(Space::Log, &number.to_be_bytes()));
    let read = read.collect::<Vec<_>>();
    assert!(
        read.iter()
            .any(|value| matches!(value, Err(EngineError::Damaged { .. })))
    );
    assert!(!read.contains(&Ok(None)));
}

#[test]
fn an_incomplete_database_is_created_again() {
    let place = Directory::empty();
    let unfinished = place.engine().with_extension("unfinished");
    fs::create_dir_all(&unfinished).unwrap();
    fs::write(unfinished.join("0.jnl"), b"half").unwrap();
    let mut engine = place.open();
    apply(&mut engine, 1, 10);
    assert!(!unfinished.exists());
}

#[test]
fn a_sync_covers_the_active_journal() {
    let place = Directory::empty();
    let mut engine = FjallEngine::open(&place.engine(), FjallOptions::default()).unwrap();
    let mut syncer = FjallSyncer::of(&engine.shared);
    for number in 0..120 {
        apply(&mut engine, number, 1 << 20);
        let (newest, _) = journal::newest(&place.engine()).unwrap().unwrap();
        syncer.sync().unwrap();
        assert!(syncer.journal.as_ref().unwrap().0 >= newest);
    }
    assert!(syncer.journal.as_ref().unwrap().0 > 0, "the journal never became full");
    drop(engine);
    assert_eq!(last(&place.open()), Some(119));
}

#[test]
fn a_full_disk_rejects_batches_but_not_reads() {
    let place = Directory::empty();
    let options = FjallOptions {
        reserve_bytes: u64::MAX / 8,
        ..FjallOptions::default()
    };
    let mut engine = FjallEngine::open(&place.engine(), options).unwrap();
    let mut batch = Batch::new();
    batch.put(Space::Meta, &b"k"[..], &b"v"[..]);
    for error in [engine.room().unwrap_err(), engine.apply(batch).unwrap_err()] {
        assert!(error.usable(), "{error}");
    }
    assert_eq!(engine.get(Space::Meta, b"k"), Ok(None));
    engine.syncer().sync().unwrap();
}

#[test]
fn opening_twice_fails() {
    let place = Directory::empty();
    let _engine = place.open();
    let error = place.try_open().err().unwrap();
    assert!(matches!(error, EngineError::Io { .. }), "{error}");
}

proptest! {
    #[test]
    fn prop_stored_keys_keep_the_order(
        one in prop::collection::vec(0..3_u8, 0..5),
        other in prop::collection::vec(0..3_u8, 0..5),
    ) {
        let stored = stored_key(&one);
        prop_assert_eq!(original_key(&stored), &one[..]);
        prop_assert!(!stored.is_empty());
        prop_assert_eq!(stored.cmp(&stored_key(&other)), one.cmp(&other));
    }
}

#[test]
fn full_memtables_are_sealed_before_the_next_commit() {
    let directory = Directory::empty();
    let mut engine = directory.open();
    for number in 0..3000_u32 {
        let mut batch = Batch::new();
        batch.put(Space::Log, number.to_be_bytes().to_vec(), vec![7; 200]);
        engine.apply(batch).unwrap();
        let size = engine.keyspace(Space::Log).tree.active_memtable().size();
        // The memtable may exceed its limit by one batch.
        assert!(
            size < engine.options.memtable_bytes(Space::Log) + 1024,
            "batch {number}: {size}"
        );
    }
}

#[test]
fn damage_found_by_a_compaction_is_reported() {
    let place = with_tables();
    for table in fs::read_dir(place.engine().join("keyspaces/3/tables")).unwrap() {
        overwrite(&table.unwrap().path(), 1000, &[0xa5; 64]);
    }
    let mut engine = place.open();
    let write = |number: u32| {
        let mut batch = Batch::new();
        batch.put(Space::Log, (number % 200).to_be_bytes().to_vec(), vec![7; 4000]);
        engine.apply(batch)
    };
    let error = (0..100_000).map(write).find_map(Result::err).unwrap();
    assert!(matches!(error, EngineError::Corrupt { .. }), "{error}");
}

#[test]
fn files_of_another_version_are_not_damaged() {
    let place = Directory::empty();
    drop(place.open());
    for version in [2, 4, 9] {
        overwrite(&place.engine().join("version"), 3, &[version]);
        let error = place.try_open().err().unwrap();
        assert!(matches!(error, EngineError::OtherFormat { .. }), "{version}: {error}");
    }
}
