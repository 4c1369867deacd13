//! Remembers the first batch of each journal, so that a journal that has lost its beginning does not pass for a new one.
//!
//! fjall writes each keyspace to tables at a different time. If the journal is lost, a batch survives in some keyspaces only.
//!
//! The mark is an empty file, named like `3.first-1042` for batch 1042 in `3.jnl`. A missing mark only means that nothing is checked.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use super::journal;
use crate::engine::EngineError;

const SEPARATOR: &str = ".first-";

struct Mark {
    path: PathBuf,
    journal: PathBuf,
    batch: u64,
}

fn marks(directory: &Path) -> io::Result<Vec<Mark>> {
    let parse = |path: PathBuf| {
        let (journal, batch) = path.file_name()?.to_str()?.split_once(SEPARATOR)?;
        let (journal, batch) = (directory.join(format!("{journal}.jnl")), batch.parse().ok()?);
        Some(Mark { path, journal, batch })
    };
    let paths = fs::read_dir(directory)?.map(|entry| entry.map(|entry| entry.path()));
    paths.filter_map(|path| path.map(parse).transpose()).collect()
}

/// Marks a batch that is synced, and removes the marks of deleted journals.
pub(super) fn mark(directory: &Path, journal: u64, batch: u64) -> io::Result<()> {
    File::create(directory.join(format!("{journal}{SEPARATOR}{batch}")))?;
    let mut old = marks(directory)?.into_iter().filter(|mark| !mark.journal.exists());
    old.try_for_each(|mark| fs::remove_file(mark.path))
}

/// Fails if a journal no longer begins with its first batch.
pub(super) fn check(directory: &Path) -> Result<(), EngineError> {
    let reading = |error: io::Error| EngineError::from_io("reading the journals", &error);
    for mark in marks(directory).map_err(reading)? {
        let first = match File::open(&mark.journal) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            opened => opened.and_then(|file| journal::first_batch(&file)).map_err(reading)?,
        };
        if first != Some(mark.batch) {
            let detail = format!("the journal {} has lost its beginning", mark.journal.display());
            return Err(EngineError::Corrupt { detail });
        }
    }
    Ok(())
}
