//! The sled 0.34 engine. All spaces share one tree, so a batch is atomic across spaces. Syncs add the `fdatasync` that sled
//! lacks.
//!
//! How sled 0.34.7 behaves, according to its source, and what this file does about it:
//! - `flush` writes the log and calls `sync_file_range`, which syncs neither the file's metadata nor the disk's cache. So
//!   [`Syncer::sync`] flushes, and then calls `fdatasync` on its own handle of `db`.
//! - Pages larger than a quarter of a segment go to files under `blobs/`, which sled never syncs. Leaves split above 16 records,
//!   and inner pages above 256 keys. `CHUNK_BYTES` and `SEGMENT_BYTES` are chosen so that no page gets that large.
//! - Opening writes a snapshot of the page table as `snap.X.generating` and renames it. After a crash in between, the next start
//!   would prefer the unfinished snapshot and report it as corrupt. So it is deleted before opening.
//! - sled does not sync directories. That is done here after opening, before any write is acknowledged.
//! - A crash during the first opening leaves an empty `conf`, with which sled cannot open again. So the directory is created
//!   atomically.
//! - sled reuses segments whose pages were all rewritten. If the rewritten pages were not durable yet, power loss would also
//!   destroy old records. So [`SledEngine::apply`] syncs when too much was written since the last sync.
//! - A failed write poisons the engine. So free space is checked before each batch; see [`SledOptions`].
//! - If a batch fails halfway because a page cannot be read, dropping the engine would flush half of the batch. So the engine is
//!   leaked, and the process must be restarted.
//! - A batch waits for all reads in progress, because these hold a lock while they wait for the disk. So a fetch delays the next write.
//! - Its cache hides damage to the file, and it has no call that checks the file. So `sled/check.rs` opens a copy.
//! - `Mode` has no effect in this version.

mod check;

use std::cell::RefCell;
use std::collections::HashSet;
use std::fs::{self, File};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use bytes::{Bytes, BytesMut};
use sled::IVec;

use super::create::create_atomically;
use super::fetch::{BLOCK_BYTES, Fetch, Fetched, ReadTimes, SLOW_LOOKUP};
use super::release::wait_for_release;
use super::{
    Batch, Engine, EngineError, EngineSize, FileCheck, MAX_ENGINE_KEY_BYTES, Operation, Space, Stored, Syncer,
    USUAL_BATCH_BYTES, Visit, check_free,
};
use crate::directory::sync_directory;

/// The unit in which sled writes its log and reuses its file.
const SEGMENT_BYTES: usize = 4 << 20;

/// The longest piece of a value in one record of the tree. Longer values are split.
const CHUNK_BYTES: usize = 32 << 10;

/// sled writes larger pages as blobs (`MINIMUM_ITEMS_PER_SEGMENT`).
const BLOB_BYTES: usize = SEGMENT_BYTES / 4 - 64;

// A leaf with more than 16 records splits when it is next visited, and a merge adds fewer than 4. An inner page splits above 256
// keys.
const _: () = assert!(24 * (CHUNK_BYTES + MAX_ENGINE_KEY_BYTES + 64) < BLOB_BYTES);
const _: () = assert!(264 * (MAX_ENGINE_KEY_BYTES + 64) < BLOB_BYTES);

/// Limit of bytes written without a sync. sled reuses a segment two segments later at the earliest.
const UNSYNCED_BYTES: u64 = SEGMENT_BYTES as u64;

/// Free disk space is checked again after this many bytes.
const ROOM_CHECK_BYTES: u64 = 1 << 20;

/// Prefix of the keys of pieces. Other keys begin with the tag of a space, which is smaller.
const PIECE: u8 = 0x80;
const WHOLE_VALUE: u8 = 0;
const CUT_VALUE: u8 = 1;

/// Options of the engine.
#[derive(Clone, Copy, Debug)]
pub struct SledOptions {
    /// The limit of sled's page cache, in bytes (default 128 MiB).
    pub cache_bytes: u64,
    /// Batches fail with [`EngineError::Full`] while the disk has less free space than this (default 64 MiB). A full disk poisons
    /// sled, and sled needs some space to open again.
    pub reserve_bytes: u64,
}

impl Default for SledOptions {
    fn default() -> SledOptions {
        SledOptions {
            cache_bytes: 128 << 20,
            reserve_bytes: 64 << 20,
        }
    }
}

/// An engine on a sled tree. See the module.
#[derive(Debug)]
pub struct SledEngine {
    db: sled::Db,
    shared: Arc<Shared>,
    path: PathBuf,
    options: SledOptions,
    /// Whether any value was ever split. Otherwise overwrites need not look for old pieces.
    cut: bool,
    room_checked_at: u64,
    times: ReadTimes,
    /// Exists while the files are checked.
    changes: RefCell<Weak<check::Changes>>,
}

#[derive(Debug)]
struct Shared {
    file: File,
    applied_bytes: AtomicU64,
    synced_bytes: AtomicU64,
    failed: AtomicBool,
}

impl Shared {
    fn check_usable(&self) -> Result<(), EngineError> {
        if self.failed.load(Ordering::Relaxed) {
            return Err(EngineError::stopped());
        }
        Ok(())
    }
}

impl SledEngine {
    /// Opens the engine in a directory, or creates it.
    ///
    /// # Errors
    /// [`EngineError::Io`] also if another process uses the directory, [`EngineError::Corrupt`] if sled cannot read its files.
    pub fn open(path: &Path, options: SledOptions) -> Result<SledEngine, EngineError> {
        let doing = "opening the engine";
        let io = |error: io::Error| EngineError::from_io(doing, &error);
        create_atomically(path, |unfinished| {
            drop(open_database(unfinished, options)?);
            let released = File::open(unfinished.join("db")).and_then(|db| wait_for_release(&db));
            released.and_then(|()| sync_files(unfinished)).map_err(io)
        })?;
        wait_for_release(&open_log(path)?).map_err(io)?;
        // A crash during a check leaves them.
        let _ = fs::remove_dir_all(path.join(check::COPIES));
        remove_unfinished_snapshots(path).map_err(io)?;
        check_configuration(path)?;
        let db = open_database(path, options)?;
        let file = File::options().read(true).write(true).open(path.join("db"));
        let file = file.map_err(io)?;
        sync_files(path).map_err(io)?;
        let cut = db
            .scan_prefix([PIECE])
            .next()
            .transpose()
            .map_err(|error| classify(doing, &error))?
            .is_some();
        let shared = Shared {
            file,
            applied_bytes: AtomicU64::new(0),
            synced_bytes: AtomicU64::new(0),
            failed: AtomicBool::new(false),
        };
        let path = path.to_owned();
        Ok(SledEngine {
            db,
            shared: Arc::new(shared),
            path,
            options,
            cut,
            room_checked_at: 0,
            times: ReadTimes::of_keys(SLOW_LOOKUP),
            changes: RefCell::default(),
        })
    }

    fn check_room(&mut self, bytes: usize) -> Result<(), EngineError> {
        let written = self.shared.applied_bytes.load(Ordering::Relaxed) + bytes as u64;
        if written < self.room_checked_at + ROOM_CHECK_BYTES && self.room_checked_at > 0 {
            return Ok(());
        }
        self.room_for(bytes as u64)?;
        self.room_checked_at = written;
        Ok(())
    }

    fn room_for(&self, bytes: u64) -> Result<(), EngineError> {
        // A batch is written about three times: in the log, in consolidated pages, and in the segments that it replaces.
        check_free(&self.path, self.options.reserve_bytes + 3 * bytes)
    }

    /// Syncs before the unsynced data exceeds what sled may overwrite when it reuses a segment.
    fn bound_unsynced(&self) -> Result<(), EngineError> {
        let unsynced =
            self.shared.applied_bytes.load(Ordering::Relaxed) - self.shared.synced_bytes.load(Ordering::Relaxed);
        if unsynced > UNSYNCED_BYTES {
            SledSyncer::of(self).sync()
        } else {
            Ok(())
        }
    }

    /// Number of pieces of a record; 0 if it is not split.
    fn pieces_of(&self, tree_key: &[u8]) -> Result<u32, EngineError> {
        if !self.cut {
            return Ok(0);
        }
        let stored = self
            .db
            .get(tree_key)
            .map_err(|error| classify("reading a record", &error))?;
        Ok(stored.map_or(0, |stored| cut_length(&stored).map_or(0, pieces)))
    }

    fn translate(&mut self, batch: Batch) -> Result<sled::Batch, EngineError> {
        let mut out = sled::Batch::default();
        let mut stored = Vec::new();
        for Operation { space, key, value } in last_changes(batch) {
            let tree_key = tree_key(space, &key);
            let before = self.pieces_of(&tree_key)?;
            let after = match value {
                None => {
                    out.remove(tree_key.as_slice());
                    0
                }
                Some(value) if value.len() < CHUNK_BYTES => {
                    stored.clear();
                    stored.push(WHOLE_VALUE);
                    stored.extend_from_slice(&value);
                    out.insert(tree_key.as_slice(), stored.as_slice());
                    0
                }
                Some(value) => {
                    self.cut = true;
                    for (piece, bytes) in (0..).zip(value.chunks(CHUNK_BYTES)) {
                        out.insert(piece_key(&tree_key, piece), bytes);
                    }
                    let mut head = vec![CUT_VALUE];
                    head.extend_from_slice(&(value.len() as u64).to_be_bytes());
                    out.insert(tree_key.as_slice(), head);
                    pieces(value.len())
                }
            };
            for piece in after..before {
                out.remove(piece_key(&tree_key, piece));
            }
        }
        Ok(out)
    }

    /// Returns the value of a record, joined from its pieces if it was split.
    fn assemble(&self, tree_key: &[u8], stored: IVec) -> Result<Bytes, EngineError> {
        let damaged = |detail: &str| EngineError::Damaged {
            space: space_of(tree_key),
            key: Bytes::copy_from_slice(&tree_key[1..]),
            detail: detail.to_owned(),
        };
        match stored.first() {
            // Copy small values: that is cheaper than the allocation needed to share sled's buffer.
            Some(&WHOLE_VALUE) if stored.len() <= 512 => Ok(Bytes::copy_from_slice(&stored[1..])),
            Some(&WHOLE_VALUE) => Ok(Bytes::from_owner(stored).slice(1..)),
            Some(&CUT_VALUE) => {
                let length = cut_length(&stored).ok_or_else(|| damaged("its length is damaged"))?;
                let mut value = BytesMut::new();
                for piece in 0..pieces(length) {
                    let bytes = self.db.get(piece_key(tree_key, piece));
                    let bytes = bytes.map_err(|error| classify("reading a piece", &error))?;
                    value.extend_from_slice(&bytes.ok_or_else(|| damaged("one of its pieces is missing"))?);
                }
                if value.len() == length {
                    Ok(value.freeze())
                } else {
                    Err(damaged("its pieces have the wrong total length"))
                }
            }
            _ => Err(damaged("its type is unknown")),
        }
    }
}

impl Engine for SledEngine {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let tree_key = tree_key(space, key);
        let stored = self.times.measure(0, || self.db.get(&tree_key));
        match stored.map_err(|error| classify("reading a record", &error))? {
            None => Ok(None),
            Some(stored) => self.assemble(&tree_key, stored).map(Some),
        }
    }

    fn reads_wait(&self) -> bool {
        self.times.are_slow()
    }

    /// Brings the record's page into sled's cache, but not the pieces of a large value.
    fn fetch(&self, space: Space, key: &[u8]) -> Option<Fetch> {
        self.reads_wait().then(|| {
            let (db, times, tree_key) = (self.db.clone(), self.times.clone(), tree_key(space, key));
            Fetch::new(BLOCK_BYTES, move || {
                // The read that follows reports an error.
                let _ = times.measure(0, || db.get(tree_key));
                Fetched::default()
            })
        })
    }

    fn scan(&self, space: Space, from: &[u8], until: Option<&[u8]>, visit: &mut Visit<'_>) -> Result<(), EngineError> {
        if until.is_some_and(|until| until <= from) {
            return Ok(());
        }
        let end = until.map_or_else(|| vec![space.tag() + 1], |until| tree_key(space, until));
        for record in self.db.range(tree_key(space, from)..end) {
            let (tree_key, stored) = record.map_err(|error| classify("scanning", &error))?;
            let flow = match stored.first() {
                Some(&WHOLE_VALUE) => visit(&tree_key[1..], &stored[1..]),
                _ => visit(&tree_key[1..], &self.assemble(&tree_key, stored)?),
            };
            if flow.is_break() {
                break;
            }
        }
        Ok(())
    }

    fn check_files(&self) -> FileCheck {
        self.begin_file_check()
    }

    fn apply(&mut self, batch: Batch) -> Result<(), EngineError> {
        batch.check()?;
        self.shared.check_usable()?;
        let bytes = batch.bytes();
        self.check_room(bytes)?;
        self.bound_unsynced()?;
        let changes = self.changes.get_mut().upgrade();
        let _applying = changes.as_ref().map(|changes| changes.note(&batch));
        let batch = self.translate(batch)?;
        if let Err(error) = self.db.apply_batch(batch) {
            self.shared.failed.store(true, Ordering::Relaxed);
            std::mem::forget(self.db.clone());
            return Err(classify("writing a batch", &error));
        }
        self.shared.applied_bytes.fetch_add(bytes as u64, Ordering::Release);
        Ok(())
    }

    fn room(&self) -> Result<(), EngineError> {
        self.shared.check_usable()?;
        self.room_for(USUAL_BATCH_BYTES)
    }

    fn syncer(&self) -> Box<dyn Syncer> {
        Box::new(SledSyncer::of(self))
    }

    fn size(&self) -> EngineSize {
        let bytes = self.db.size_on_disk().unwrap_or(0);
        EngineSize {
            disk_bytes: bytes,
            live_bytes: bytes,
            cache_limit_bytes: self.options.cache_bytes,
        }
    }

    fn stored(&self) -> Stored {
        Stored {
            objects: None,
            bytes: self.size().live_bytes,
        }
    }
}

struct SledSyncer {
    db: sled::Db,
    shared: Arc<Shared>,
}

impl SledSyncer {
    fn of(engine: &SledEngine) -> SledSyncer {
        SledSyncer {
            db: engine.db.clone(),
            shared: engine.shared.clone(),
        }
    }
}

impl Syncer for SledSyncer {
    fn sync(&mut self) -> Result<(), EngineError> {
        let applied = self.shared.applied_bytes.load(Ordering::Acquire);
        let flushed = self.db.flush().map_err(|error| classify("flushing", &error));
        let synced = flushed.and_then(|_| {
            self.shared
                .file
                .sync_data()
                .map_err(|error| EngineError::from_io("fdatasync", &error))
        });
        match synced {
            Ok(()) => {
                self.shared.synced_bytes.fetch_max(applied, Ordering::Release);
            }
            // Do not retry: the kernel may have dropped the dirty pages, and a second `fdatasync` would succeed without them.
            Err(_) => self.shared.failed.store(true, Ordering::Relaxed),
        }
        synced
    }
}

/// Classifies an error. sled keeps only the kind of an I/O error, not its number.
fn classify(doing: &'static str, error: &sled::Error) -> EngineError {
    match error {
        sled::Error::Io(error) if error.kind() != io::ErrorKind::UnexpectedEof => EngineError::from_io(doing, error),
        // A file is shorter than sled expects.
        sled::Error::Io(error) => EngineError::Corrupt {
            detail: format!("{doing}: {error}"),
        },
        sled::Error::Corruption { at, .. } => EngineError::Corrupt {
            detail: match at {
                Some(at) => format!("{doing}: sled has found damage at {at:?}"),
                None => format!("{doing}: sled has found damage"),
            },
        },
        sled::Error::Unsupported(detail) => EngineError::OtherFormat {
            detail: format!("{doing}: {detail}"),
        },
        other => EngineError::Failed {
            detail: format!("{doing}: {other}"),
        },
    }
}

fn tree_key(space: Space, key: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(1 + key.len());
    out.push(space.tag());
    out.extend_from_slice(key);
    out
}

/// The key of a piece. It is unambiguous, because the added parts have fixed lengths.
fn piece_key(tree_key: &[u8], piece: u32) -> Vec<u8> {
    let mut out = Vec::with_capacity(tree_key.len() + 5);
    out.push(PIECE);
    out.extend_from_slice(tree_key);
    out.extend_from_slice(&piece.to_be_bytes());
    out
}

fn space_of(tree_key: &[u8]) -> Space {
    let tag = tree_key.first().copied();
    Space::ALL
        .into_iter()
        .find(|space| Some(space.tag()) == tag)
        .unwrap_or(Space::Meta)
}

fn cut_length(stored: &[u8]) -> Option<usize> {
    let (&kind, length) = stored.split_first()?;
    let length = u64::from_be_bytes(length.try_into().ok()?);
    (kind == CUT_VALUE).then_some(usize::try_from(length).ok()?)
}

fn pieces(length: usize) -> u32 {
    u32::try_from(length.div_ceil(CHUNK_BYTES)).unwrap_or(u32::MAX)
}

/// Keeps only the last change to each record. sled would do so itself, but would leave the pieces of earlier values behind.
fn last_changes(batch: Batch) -> Vec<Operation> {
    let mut operations = batch.operations;
    if operations
        .iter()
        .any(|operation| operation.value.as_ref().is_some_and(|value| value.len() >= CHUNK_BYTES))
    {
        let mut seen = HashSet::with_capacity(operations.len());
        operations.reverse();
        operations.retain(|operation| seen.insert((operation.space, operation.key.clone())));
    }
    operations
}

/// Opens the file `db` for reading. A missing file is damage, although sled would create an empty one.
fn open_log(directory: &Path) -> Result<File, EngineError> {
    let path = directory.join("db");
    File::open(&path).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => EngineError::missing(&path),
        _ => EngineError::from_io("opening the engine", &error),
    })
}

fn open_database(path: &Path, options: SledOptions) -> Result<sled::Db, EngineError> {
    let config = sled::Config::new()
        .path(path)
        .segment_size(SEGMENT_BYTES)
        .cache_capacity(options.cache_bytes)
        .flush_every_ms(None);
    catch_unwind(AssertUnwindSafe(|| config.open()))
        .map_err(|_| EngineError::from_panic("sled"))?
        .map_err(|error| classify("opening the engine", &error))
}

/// Reports a configuration that is not text as damage. sled would take it for the format of an early version, which annulus has
/// never used. The last four bytes are a checksum.
fn check_configuration(path: &Path) -> Result<(), EngineError> {
    let bytes = match fs::read(path.join("conf")) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(EngineError::from_io("reading the engine's configuration", &error)),
    };
    match std::str::from_utf8(&bytes[..bytes.len().saturating_sub(4)]) {
        Ok(_) => Ok(()),
        Err(error) => Err(EngineError::Corrupt {
            detail: format!("its configuration is not text: {error}"),
        }),
    }
}

fn remove_unfinished_snapshots(path: &Path) -> io::Result<()> {
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        if name.starts_with("snap.") && name.ends_with(".generating") {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Syncs the files that opening created, and their names.
fn sync_files(path: &Path) -> io::Result<()> {
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            File::open(entry.path())?.sync_all()?;
        } else {
            sync_directory(&entry.path())?;
        }
    }
    sync_directory(path)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use tempfile::TempDir;

    use super::*;
    use crate::engine::conformance::{Medium, conformance};

    struct Directory(TempDir);

    impl Directory {
        fn engine(&self) -> PathBuf {
            self.0.path().join("engine")
        }
    }

    impl Medium for Directory {
        type Opened = SledEngine;

        fn empty() -> Directory {
            Directory(tempfile::tempdir().unwrap())
        }

        fn open(&self) -> SledEngine {
            SledEngine::open(
                &self.engine(),
                SledOptions {
                    cache_bytes: 8 << 20,
                    ..SledOptions::default()
                },
            )
            .unwrap()
        }
    }

    conformance!(suite, Directory);

    /// sled never syncs blob files, so no page may get large enough to become one.
    #[test]
    fn the_largest_keys_and_values_create_no_blobs() {
        let place = Directory::empty();
        let mut engine = place.open();
        for number in 0..1500_u32 {
            let mut key = vec![b'k'; MAX_ENGINE_KEY_BYTES];
            key[MAX_ENGINE_KEY_BYTES / 2..][..4].copy_from_slice(&number.wrapping_mul(2_654_435_761).to_be_bytes());
            key[..4].copy_from_slice(&number.wrapping_mul(2_654_435_761).to_be_bytes());
            let mut batch = Batch::new();
            let size = if number < 300 { CHUNK_BYTES - 1 } else { 10 };
            batch.put(Space::Object, key, vec![number as u8; size]);
            engine.apply(batch).unwrap();
        }
        engine.syncer().sync().unwrap();
        assert_eq!(fs::read_dir(place.engine().join("blobs")).unwrap().count(), 0);
    }

    #[test]
    fn an_unfinished_snapshot_is_ignored() {
        let place = Directory::empty();
        let mut engine = place.open();
        let mut batch = Batch::new();
        batch.put(Space::Meta, &b"k"[..], &b"v"[..]);
        engine.apply(batch).unwrap();
        drop(engine);
        fs::write(
            place.engine().join("snap.FFFFFFFFFFFFFFFF.generating"),
            b"half a snapshot",
        )
        .unwrap();
        assert_eq!(place.open().get(Space::Meta, b"k").unwrap().as_deref(), Some(&b"v"[..]));
    }

    #[test]
    fn a_full_disk_rejects_batches_but_not_reads() {
        let place = Directory::empty();
        drop(place.open());
        let options = SledOptions {
            reserve_bytes: u64::MAX / 8,
            ..SledOptions::default()
        };
        let mut engine = SledEngine::open(&place.engine(), options).unwrap();
        let mut batch = Batch::new();
        batch.put(Space::Meta, &b"k"[..], &b"v"[..]);
        for error in [engine.room().unwrap_err(), engine.apply(batch).unwrap_err()] {
            assert!(
                matches!(
                    error,
                    EngineError::Full {
                        before_writing: true,
                        ..
                    }
                ),
                "{error}"
            );
            assert!(error.usable());
        }
        assert_eq!(engine.get(Space::Meta, b"k"), Ok(None));
        engine.syncer().sync().unwrap();
    }

    #[test]
    fn a_garbled_snapshot_is_an_error() {
        let place = Directory::empty();
        let mut engine = place.open();
        let mut batch = Batch::new();
        batch.put(Space::Meta, &b"k"[..], &b"v"[..]);
        engine.apply(batch).unwrap();
        drop(engine);
        drop(place.open());
        let snapshot = fs::read_dir(place.engine()).unwrap().map(|entry| entry.unwrap().path());
        let snapshot = snapshot
            .filter(|path| path.to_string_lossy().contains("snap."))
            .last()
            .unwrap();
        fs::write(snapshot, b"not a snapshot at all").unwrap();
        let error = SledEngine::open(&place.engine(), SledOptions::default()).unwrap_err();
        assert!(matches!(error, EngineError::Corrupt { .. }), "{error}");
    }

    #[test]
    fn opening_twice_fails() {
        let place = Directory::empty();
        let _engine = place.open();
        let error = SledEngine::open(&place.engine(), SledOptions::default()).unwrap_err();
        assert!(matches!(error, EngineError::Io { .. }), "{error}");
    }
}
