//! Damages each file of an open engine, and compares the check with what a restart finds.

#![allow(clippy::unwrap_used)]
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::*;
use crate::engine::append::{AppendEngine, AppendOptions};
use crate::engine::copy::contents;
use crate::engine::fjall::{FjallEngine, FjallOptions};
use crate::engine::sled::{SledEngine, SledOptions};
use crate::engine::zeros::used_length;
use crate::engine::{Batch, Engine, Space};

fn open_append(path: &Path) -> Result<AppendEngine, EngineError> {
    let options = AppendOptions {
        segment_bytes: 256 << 10,
        cache_bytes: 8 << 20,
        reserve_bytes: 0,
    };
    AppendEngine::open(path, options)
}

fn open_fjall(path: &Path) -> Result<FjallEngine, EngineError> {
    let options = FjallOptions {
        cache_bytes: 8 << 20,
        memtable_bytes: 256 << 10,
        reserve_bytes: 0,
    };
    FjallEngine::open(path, options)
}

fn open_sled(path: &Path) -> Result<SledEngine, EngineError> {
    SledEngine::open(path, SledOptions::default())
}

fn write(engine: &mut impl Engine, keys: std::ops::Range<u32>) {
    for key in keys {
        let mut batch = Batch::new();
        batch.put(Space::Object, key.to_be_bytes().repeat(3), vec![1 | key as u8; 3000]);
        batch.put(Space::Meta, &b"last"[..], key.to_be_bytes().to_vec());
        engine.apply(batch).unwrap();
    }
}

fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let files = entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] });
    files.collect()
}

/// The start of a file. Journals are much longer, but have only zeros after it.
fn start_of(path: &Path) -> Vec<u8> {
    let mut bytes = vec![0; 2 << 20];
    let length = File::open(path).unwrap().read_at(&mut bytes, 0).unwrap();
    bytes.truncate(length);
    bytes
}

fn overwrite(path: &Path, at: usize, bytes: &[u8]) {
    let file = File::options().write(true).open(path).unwrap();
    file.write_all_at(bytes, at as u64).unwrap();
}

/// Whether a restart would find what the open engine has, except for objects that a scan reports as damaged.
fn would_reopen<E: Engine>(engine: &E, directory: &Path, open: impl Fn(&Path) -> Result<E, EngineError>) -> bool {
    let copy = tempfile::tempdir().unwrap();
    for path in files(directory) {
        let to = copy.path().join(path.strip_prefix(directory).unwrap());
        fs::create_dir_all(to.parent().unwrap()).unwrap();
        fs::write(to, start_of(&path)).unwrap();
    }
    for keyspace in ["keyspaces", "small/keyspaces"].map(|name| fs::read_dir(copy.path().join(name))) {
        for entry in keyspace.into_iter().flatten() {
            fs::create_dir_all(entry.unwrap().path().join("tables")).unwrap();
        }
    }
    let last = |engine: &E| engine.get(Space::Meta, b"last");
    open(copy.path()).is_ok_and(|reopened| match contents(&reopened) {
        Err(EngineError::Damaged { space, .. }) => space == Space::Object && last(&reopened) == last(engine),
        found => found == contents(engine),
    })
}

/// Returns the files in which the check has found damage.
fn damage_each_file<E: Engine>(engine: &E, directory: &Path, open: impl Fn(&Path) -> Result<E, EngineError>) -> String {
    assert_eq!(engine.check_files().wait(), Finding::Whole);
    assert!(would_reopen(engine, directory, &open));
    let mut found = String::new();
    let mut judge = |path: &Path, damage: &str| match engine.check_files().wait() {
        Finding::Failed(_) => found += &format!("{}\n", path.display()),
        _ => assert!(would_reopen(engine, directory, &open), "{}: {damage}", path.display()),
    };
    for path in files(directory) {
        let whole = start_of(&path);
        let used = used_length(&whole);
        for at in [0, used / 2, used.saturating_sub(1)].into_iter().filter(|_| used > 0) {
            overwrite(&path, at, &[whole[at] ^ 4]);
            judge(&path, &format!("a wrong bit at {at}"));
            overwrite(&path, at, &whole[at..=at]);
        }
        overwrite(&path, 0, &vec![0; used]);
        judge(&path, "zeros");
        overwrite(&path, 0, &whole[..used]);
        let away = directory.with_file_name("away");
        fs::rename(&path, &away).unwrap();
        judge(&path, "missing");
        fs::rename(&away, &path).unwrap();
    }
    found
}

#[test]
fn fjall_finds_all_damage_that_a_restart_would_find() {
    let place = tempfile::tempdir().unwrap();
    let directory = place.path().join("engine");
    let mut engine = open_fjall(&directory).unwrap();
    write(&mut engine, 0..20);
    engine.write_tables(Space::Object);
    write(&mut engine, 20..30);
    let found = damage_each_file(&engine, &directory, open_fjall);
    for kind in [".jnl", "/0/tables/", "/1/tables/", "/1/blobs/", "/1/current", "/1/v"] {
        assert!(found.contains(kind), "{kind} in {found}");
    }
}

#[test]
fn append_finds_all_damage_that_a_restart_would_find() {
    let place = tempfile::tempdir().unwrap();
    let directory = place.path().join("engine");
    let mut engine = open_append(&directory).unwrap();
    write(&mut engine, 0..300);
    // That ends its background work.
    drop(engine);
    let engine = open_append(&directory).unwrap();
    let found = damage_each_file(&engine, &directory, open_append);
    for kind in ["0.segment", "3.segment", "snapshot", ".jnl"] {
        assert!(found.contains(kind), "{kind} in {found}");
    }
}

#[test]
fn append_replaces_a_damaged_snapshot_and_skips_a_damaged_log() {
    for (file, at) in [("snapshot", 20), ("0.segment", 60)] {
        let place = tempfile::tempdir().unwrap();
        let directory = place.path().join("engine");
        let mut engine = open_append(&directory).unwrap();
        write(&mut engine, 0..5);
        overwrite(&directory.join(file), at, b"xxxx");
        assert!(matches!(engine.check_files().wait(), Finding::Failed(_)), "{file}");
        write(&mut engine, 5..6);
        assert_eq!(engine.check_files().wait(), Finding::Whole);
        assert!(would_reopen(&engine, &directory, open_append));
    }
}

#[test]
fn fjall_finds_batches_that_are_missing_before_later_ones() {
    let place = tempfile::tempdir().unwrap();
    let directory = place.path().join("engine");
    let mut engine = open_fjall(&directory).unwrap();
    write(&mut engine, 0..2);
    File::create(directory.join("0.jnl")).unwrap();
    write(&mut engine, 2..4);
    assert!(matches!(engine.check_files().wait(), Finding::Failed(_)));
}

#[test]
fn sled_finds_all_damage_that_a_restart_would_find() {
    let place = tempfile::tempdir().unwrap();
    let directory = place.path().join("engine");
    write(&mut open_sled(&directory).unwrap(), 0..20);
    let mut engine = open_sled(&directory).unwrap();
    write(&mut engine, 20..30);
    engine.syncer().sync().unwrap();
    let found = damage_each_file(&engine, &directory, open_sled);
    for kind in ["db", "snap"] {
        assert!(found.contains(kind), "{kind} in {found}");
    }
    assert_eq!(files(&directory.join("copies")), [] as [PathBuf; 0]);
}

/// sled opens such a file without an error, and has the latest batches.
#[test]
fn sled_finds_damage_in_an_old_segment() {
    let place = tempfile::tempdir().unwrap();
    let directory = place.path().join("engine");
    let mut engine = open_sled(&directory).unwrap();
    write(&mut engine, 0..3000);
    assert_eq!(engine.check_files().wait(), Finding::Whole);
    let length = fs::metadata(directory.join("db")).unwrap().len() as usize;
    for start in (0..length / 2).step_by(4 << 20) {
        overwrite(&directory.join("db"), start + 1000, b"xxxx");
    }
    assert!(matches!(engine.check_files().wait(), Finding::Failed(_)));
}

/// Writes and deletes so much that fjall deletes its first journal, and the others use segments again.
fn check_while_writing(mut engine: impl Engine) {
    let mut written = 0_u32;
    while written < 800 {
        let mut check = engine.check_files();
        while check.poll() == Finding::Pending || !written.is_multiple_of(100) {
            let mut batch = Batch::new();
            batch.put(
                Space::Object,
                vec![written as u8],
                vec![written as u8; 100_000 + written as usize],
            );
            batch.delete(Space::Object, vec![(written + 7) as u8]);
            engine.apply(batch).unwrap();
            written += 1;
        }
        assert_eq!(check.wait(), Finding::Whole);
    }
}

#[test]
fn writes_during_the_check_are_no_damage() {
    let place = tempfile::tempdir().unwrap();
    check_while_writing(open_append(&place.path().join("append")).unwrap());
    check_while_writing(open_fjall(&place.path().join("fjall")).unwrap());
    check_while_writing(open_sled(&place.path().join("sled")).unwrap());
}
