//! Checks the files of an open database: opens a copy of them, and compares its records with those of the database.
//!
//! sled has no call for that, and its cache hides damage. Opening the files themselves again would discard what only the cache still has. The
//! comparison is needed because sled skips the rest of a damaged segment without an error.

use std::collections::HashSet;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use xxhash_rust::xxh3::xxh3_128;

use super::{
    PIECE, SEGMENT_BYTES, Shared, SledEngine, SledOptions, check_configuration, classify, open_database, tree_key,
};
use crate::directory::FreeSpace;
use crate::engine::file_check::Abandoned;
use crate::engine::{Batch, EngineError, FileCheck, Finding};

/// The directory of the copies, inside that of the engine.
pub(super) const COPIES: &str = "copies";

const CACHE_BYTES: u64 = 16 << 20;

/// Batches wait while the last segments are copied. That step begins when only so many are left, or after so many rounds.
const LAST_SEGMENTS: usize = 4;
const ROUNDS: usize = 8;

/// A checksum, the segment's place in the log, and what was stable then. sled inverts the bits of these numbers, except the highest.
type Header = [u8; 20];

/// The hashes of the keys that batches have changed since the copy was complete. A batch holds the lock while it is applied.
#[derive(Debug, Default)]
pub(super) struct Changes(Mutex<HashSet<u128>>);

impl Changes {
    fn lock(&self) -> MutexGuard<'_, HashSet<u128>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Keep the result until the batch is applied.
    pub(super) fn note(&self, batch: &Batch) -> MutexGuard<'_, HashSet<u128>> {
        let mut keys = self.lock();
        let changed = batch.operations().iter();
        keys.extend(changed.map(|change| xxh3_128(&tree_key(change.space, &change.key))));
        keys
    }

    fn contains(&self, key: &[u8]) -> bool {
        let record = key.strip_prefix(&[PIECE]).and_then(<[u8]>::split_last_chunk::<4>);
        self.lock()
            .contains(&xxh3_128(record.map_or(key, |(record, _)| record)))
    }
}

struct Check {
    db: sled::Db,
    shared: Arc<Shared>,
    changes: Arc<Changes>,
    directory: PathBuf,
    copy: PathBuf,
}

impl SledEngine {
    pub(super) fn begin_file_check(&self) -> FileCheck {
        static CHECKS: AtomicU64 = AtomicU64::new(0);
        // The node stops storing values at twice the engine's reserve.
        let needed = self.db.size_on_disk().unwrap_or(0) + 4 * self.options.reserve_bytes;
        if let Some(shortage) = FreeSpace::of(&self.path).ok().and_then(|free| free.shortage(needed)) {
            return FileCheck::finished(Finding::NoRoom(shortage));
        }
        // An abandoned check may still be running.
        let number = CHECKS.fetch_add(1, Ordering::Relaxed);
        let check = Check {
            db: self.db.clone(),
            shared: self.shared.clone(),
            changes: Arc::default(),
            directory: self.path.clone(),
            copy: self.path.join(COPIES).join(number.to_string()),
        };
        self.changes.replace(Arc::downgrade(&check.changes));
        FileCheck::spawn(move |abandoned| check.run(abandoned))
    }
}

impl Check {
    fn run(&self, abandoned: &Abandoned) -> Result<(), EngineError> {
        fs::create_dir_all(&self.copy).map_err(copying)?;
        self.copy_segments(abandoned)?;
        copy_other_files(&self.directory, &self.copy).map_err(copying)?;
        check_configuration(&self.copy)?;
        let options = SledOptions {
            cache_bytes: CACHE_BYTES,
            ..SledOptions::default()
        };
        let copy = open_database(&self.copy, options)?;
        self.compare(&self.db, &copy, abandoned)?;
        self.compare(&copy, &self.db, abandoned)
    }

    /// Copies the file `db` in rounds, while batches go on. A segment changes only while it is the newest one, and gets another header if it is reused.
    fn copy_segments(&self, abandoned: &Abandoned) -> Result<(), EngineError> {
        let mut from = super::open_log(&self.directory)?;
        let mut to = File::create(self.copy.join("db")).map_err(copying)?;
        // This brings the headers into the system's cache, before batches wait for them.
        headers(&from).map_err(copying)?;
        let mut copied: Vec<Header> = Vec::new();
        for round in 1.. {
            let mut changes = self.changes.lock();
            // After a failure, a flush could write half of a batch.
            self.shared.check_usable()?;
            self.db.flush().map_err(|error| classify("flushing", &error))?;
            changes.clear();
            let present = headers(&from).map_err(copying)?;
            let growing = newest(&copied);
            let is_stale =
                |segment: &usize| copied.get(*segment) != Some(&present[*segment]) || growing == Some(*segment);
            let stale: Vec<usize> = (0..present.len()).filter(is_stale).collect();
            let pause = (stale.len() <= LAST_SEGMENTS || round == ROUNDS).then_some(changes);
            for segment in stale {
                abandoned.stop_if_set()?;
                copy_segment(&mut from, &mut to, segment).map_err(copying)?;
            }
            if pause.is_some() {
                break;
            }
            copied = present;
        }
        let length = from.metadata().map_err(copying)?.len();
        to.set_len(length).map_err(copying)
    }

    /// Checks that `other` has all records of `one`, unless they have changed.
    fn compare(&self, one: &sled::Db, other: &sled::Db, abandoned: &Abandoned) -> Result<(), EngineError> {
        let reading = |error: sled::Error| classify("comparing it with a copy", &error);
        for record in one.iter() {
            abandoned.stop_if_set()?;
            let (key, value) = record.map_err(reading)?;
            if other.get(&key).map_err(reading)? != Some(value) && !self.changes.contains(&key) {
                let detail = format!("a restart would find other records in {}", self.directory.display());
                return Err(EngineError::Corrupt { detail });
            }
        }
        Ok(())
    }
}

impl Drop for Check {
    fn drop(&mut self) {
        // Otherwise the next opening removes it.
        let _ = fs::remove_dir_all(&self.copy);
    }
}

fn headers(file: &File) -> io::Result<Vec<Header>> {
    let starts = (0..file.metadata()?.len()).step_by(SEGMENT_BYTES);
    let read = |start| {
        let mut header = Header::default();
        match file.read_exact_at(&mut header, start) {
            Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => Err(error),
            _ => Ok(header),
        }
    };
    starts.map(read).collect()
}

/// The segment that sled was writing to. Unused ones have only zeros.
fn newest(headers: &[Header]) -> Option<usize> {
    let inverted_place = |segment: &usize| u64::from_le_bytes(std::array::from_fn(|byte| headers[*segment][4 + byte]));
    let used = (0..headers.len()).filter(|segment| headers[*segment] != Header::default());
    used.min_by_key(inverted_place)
}

fn copy_segment(from: &mut File, to: &mut File, segment: usize) -> io::Result<()> {
    let start = SeekFrom::Start((segment * SEGMENT_BYTES) as u64);
    from.seek(start)?;
    to.seek(start)?;
    io::copy(&mut from.take(SEGMENT_BYTES as u64), to).map(drop)
}

/// The configuration and the snapshot. sled writes them only while it opens.
fn copy_other_files(from: &Path, to: &Path) -> io::Result<()> {
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        if entry.file_type()?.is_file() && entry.file_name() != "db" {
            fs::copy(entry.path(), to.join(entry.file_name()))?;
        }
    }
    Ok(())
}

fn copying(error: io::Error) -> EngineError {
    EngineError::Io {
        doing: "copying the engine's files to check them",
        kind: error.kind(),
        detail: error.to_string(),
    }
}
