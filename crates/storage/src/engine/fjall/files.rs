//! Checks that fjall's files exist, and that those of an open database are whole.
//!
//! Each keyspace has a directory. Its file `current` names a manifest, and has the manifest's checksum. The manifest lists tables and files of large values,
//! which never change, with their checksums. fjall 3.1 writes all these checksums (xxh3, 128 bits), but does not compare them.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use fjall::AbstractTree;
use xxhash_rust::xxh3::Xxh3;

use super::{FjallEngine, first_batches, journal, last_in_tables};
use crate::engine::file_check::Abandoned;
use crate::engine::{EngineError, Space};

/// The keyspace that fjall creates for itself, and one per space.
const KEYSPACES: usize = 1 + Space::ALL.len();

const FORMAT: u8 = 3;

const BUFFER_BYTES: usize = 256 << 10;

/// A file that never changes, but may be deleted.
#[derive(Clone, Debug)]
pub(super) struct ImmutableFile {
    path: PathBuf,
    checksum: u128,
}

impl FjallEngine {
    /// Lists the files, and fails if one is missing. Returns a function that reads them, while the database keeps writing.
    pub(in crate::engine) fn prepare_check(
        &self,
    ) -> Result<impl FnOnce(&Abandoned) -> Result<(), EngineError> + use<>, EngineError> {
        let directory = self.shared.path.clone();
        check_required(&directory)?;
        let last_in_tables = last_in_tables(&self.keyspaces);
        let journals = journal::open_all(&directory).map_err(reading)?;
        // Take the memtables after opening the journals: fjall deletes a journal only when its batches are in tables.
        // Sealed memtables are left out, because fjall is about to write them to tables.
        let memtables = self
            .keyspaces
            .each_ref()
            .map(|keyspace| keyspace.tree.active_memtable());
        let (next, immutable) = (self.database.seqno(), self.immutable_files()?);
        Ok(move |abandoned: &Abandoned| {
            let stored = journal::check(&journals, next)?;
            journal::check_end(stored.last().copied(), last_in_tables)?;
            let is_lost = |number: u64| number < next && stored.binary_search(&number).is_err();
            if memtables
                .into_iter()
                .any(|memtable| memtable.iter().any(|record| is_lost(record.key.seqno)))
            {
                let detail = format!("the journals in {} lack some batches", directory.display());
                return Err(EngineError::Corrupt { detail });
            }
            (0..KEYSPACES).try_for_each(|number| check_manifest(&keyspace_path(&directory, number), abandoned))?;
            immutable.iter().try_for_each(|file| file.check(abandoned))
        })
    }

    fn immutable_files(&self) -> Result<Vec<ImmutableFile>, EngineError> {
        let mut files = self.own_keyspace.clone();
        // fjall deletes no file of a version that is in use.
        let versions = self
            .keyspaces
            .each_ref()
            .map(|keyspace| keyspace.tree.current_version());
        for version in &versions {
            files.extend(version.iter_tables().map(|table| ImmutableFile {
                path: table.path.to_path_buf(),
                checksum: table.checksum().into_u128(),
            }));
            files.extend(version.blob_files.iter().map(|values| ImmutableFile {
                path: values.path().to_owned(),
                checksum: values.checksum().into_u128(),
            }));
        }
        files.iter().try_for_each(|file| check_exists(&file.path))?;
        Ok(files)
    }
}

impl ImmutableFile {
    /// A file that was deleted since it was listed passes, because a compaction has copied its data.
    fn check(&self, abandoned: &Abandoned) -> Result<(), EngineError> {
        match checksum_of(&self.path, abandoned)? {
            Some(found) if found != self.checksum => Err(damaged(&self.path)),
            _ => Ok(()),
        }
    }
}

/// The tables of fjall's own keyspace, which its API does not list. Call this after opening; they do not change later.
pub(super) fn of_own_keyspace(directory: &Path) -> Result<Vec<ImmutableFile>, EngineError> {
    let mut found = Vec::new();
    for entry in fs::read_dir(keyspace_path(directory, 0).join("tables")).map_err(reading)? {
        let path = entry.map_err(reading)?.path();
        found.extend(checksum_of(&path, &Abandoned::default())?.map(|checksum| ImmutableFile { path, checksum }));
    }
    Ok(found)
}

fn keyspace_path(directory: &Path, number: usize) -> PathBuf {
    directory.join("keyspaces").join(number.to_string())
}

fn check_manifest(keyspace: &Path, abandoned: &Abandoned) -> Result<(), EngineError> {
    let path = keyspace.join("current");
    let current = fs::read(&path).map_err(reading)?;
    let (number, rest) = current.split_first_chunk().ok_or_else(|| damaged(&path))?;
    let checksum = rest.first_chunk().ok_or_else(|| damaged(&path))?;
    let manifest = keyspace.join(format!("v{}", u64::from_le_bytes(*number)));
    let is_whole = checksum_of(&manifest, abandoned)? == Some(u128::from_le_bytes(*checksum));
    // If `current` has changed, fjall may have deleted the old manifest.
    if is_whole || fs::read(&path).map_err(reading)? != current {
        Ok(())
    } else {
        Err(EngineError::Corrupt {
            detail: format!(
                "{} does not match the checksum in {}",
                manifest.display(),
                path.display()
            ),
        })
    }
}

/// `None` if there is no such file.
fn checksum_of(path: &Path, abandoned: &Abandoned) -> Result<Option<u128>, EngineError> {
    let mut file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened.map_err(reading)?,
    };
    let (mut hash, mut buffer) = (Xxh3::new(), vec![0; BUFFER_BYTES]);
    loop {
        abandoned.stop_if_set()?;
        match file.read(&mut buffer) {
            Ok(0) => return Ok(Some(hash.digest128())),
            Ok(length) => hash.update(&buffer[..length]),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(reading(error)),
        }
    }
}

/// Fails if a file is missing or emptied. fjall would silently treat it as a new one.
pub(super) fn check_required(directory: &Path) -> Result<(), EngineError> {
    let keyspaces = (0..KEYSPACES).map(|number| keyspace_path(directory, number).join("current"));
    let mut required = keyspaces.chain([directory.join("version"), directory.join("lock")]);
    required.try_for_each(|path| check_exists(&path))?;
    check_version(&directory.join("version"))?;
    first_batches::check(directory)?;
    // Without a journal, fjall numbers its batches from 0 again, and the next restart skips them as old ones.
    let newest = journal::newest(directory).map_err(reading)?;
    newest
        .map(drop)
        .ok_or_else(|| EngineError::missing(&directory.join("*.jnl")))
}

fn check_exists(path: &Path) -> Result<(), EngineError> {
    match fs::metadata(path) {
        Ok(_) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Err(EngineError::missing(path)),
        Err(error) => Err(EngineError::from_io("looking for the engine's files", &error)),
    }
}

/// Checks the format version, because fjall reports an unknown one like a damaged file.
fn check_version(path: &Path) -> Result<(), EngineError> {
    let version = fs::read(path).map_err(|error| EngineError::from_io("reading the engine's version", &error))?;
    match version.strip_prefix(b"FJL") {
        Some([FORMAT, ..]) => Ok(()),
        Some([number, ..]) => Err(EngineError::OtherFormat {
            detail: format!("they have fjall's format {number}, and this version reads format {FORMAT}"),
        }),
        _ => Err(damaged(path)),
    }
}

fn damaged(path: &Path) -> EngineError {
    EngineError::Corrupt {
        detail: format!("{} has a wrong checksum or header", path.display()),
    }
}

fn reading(error: io::Error) -> EngineError {
    EngineError::from_io("reading the engine's files", &error)
}
