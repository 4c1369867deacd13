//! Opens the data directory of a stopped node, and copies its engine. The directory itself is never changed.

use std::fs::{self, File, TryLockError};
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::directory::{DirectoryError, FORMAT_VERSION, Identity, engines_in, holder_of, io_error};

/// The oldest format that can be read.
const OLDEST_FORMAT: u32 = 3;
/// A copy can be cancelled after each piece of this size.
const PIECE_BYTES: u64 = 64 << 20;

/// The data directory of a stopped node. No node can start with it until this is dropped.
#[derive(Debug)]
pub struct StoppedDirectory {
    path: PathBuf,
    identity: Identity,
    engine: String,
    _lock: Option<File>,
}

impl StoppedDirectory {
    /// Opens the directory, and changes nothing in it.
    ///
    /// # Errors
    /// If a node uses it, if it has no data, or if its format is unknown.
    pub fn open(path: &Path) -> Result<StoppedDirectory, DirectoryError> {
        let identity = Identity::read_any(path)?.ok_or_else(|| DirectoryError::Missing { path: path.to_owned() })?;
        match identity.format {
            OLDEST_FORMAT..=FORMAT_VERSION => {}
            found => {
                return Err(DirectoryError::UnknownFormat {
                    path: path.to_owned(),
                    found,
                });
            }
        }
        let lock = lock(path)?;
        let engine = match &engines_in(path)?[..] {
            [] => return Err(DirectoryError::NoData { path: path.to_owned() }),
            [engine] => engine.clone(),
            [first, second, ..] => {
                return Err(DirectoryError::TwoEngines {
                    path: path.to_owned(),
                    first: first.clone(),
                    second: second.clone(),
                });
            }
        };
        Ok(StoppedDirectory {
            path: path.to_owned(),
            identity,
            engine,
            _lock: lock,
        })
    }

    /// Its path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The version of its format.
    pub fn format(&self) -> u32 {
        self.identity.format
    }

    /// The name of the node.
    pub fn node(&self) -> &str {
        &self.identity.node
    }

    /// The ID of the cluster, if the node has ever been in one.
    pub fn cluster(&self) -> Option<&str> {
        self.identity.cluster.as_deref()
    }

    /// The name of its engine.
    pub fn engine(&self) -> &str {
        &self.engine
    }

    /// How much space its engine takes on the disk, in bytes.
    ///
    /// # Errors
    /// If its files cannot be listed.
    pub fn engine_bytes(&self) -> Result<u64, DirectoryError> {
        let path = self.engine_path();
        disk_bytes(&path).map_err(io_error("listing", &path))
    }

    /// Copies the engine to a new directory, so that it can be opened there. Engines write when they are opened.
    ///
    /// Calls `go_on` now and then, and stops with [`io::ErrorKind::Interrupted`] if it returns false.
    ///
    /// # Errors
    /// If a file cannot be read or written.
    pub fn copy_engine(&self, to: &Path, go_on: &dyn Fn() -> bool) -> Result<(), DirectoryError> {
        let path = self.engine_path();
        copy_all(&path, to, go_on).map_err(io_error("copying", &path))
    }

    fn engine_path(&self) -> PathBuf {
        self.path.join(format!("engine-{}", self.engine))
    }
}

/// Locks the directory without writing to it. A directory without a lock file was never used, or is a backup.
fn lock(path: &Path) -> Result<Option<File>, DirectoryError> {
    let lock_path = path.join("LOCK");
    let mut file = match File::open(&lock_path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(io_error("opening", &lock_path)(error)),
    };
    match file.try_lock_shared() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Err(DirectoryError::InUse {
            path: path.to_owned(),
            holder: holder_of(&mut file),
        }),
        Err(TryLockError::Error(error)) => Err(io_error("locking", &lock_path)(error)),
    }
}

fn disk_bytes(path: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        bytes += if metadata.is_dir() {
            disk_bytes(&entry.path())?
        } else {
            // The size would count the holes of sparse files.
            metadata.blocks() * 512
        };
    }
    Ok(bytes)
}

fn copy_all(from: &Path, to: &Path, go_on: &dyn Fn() -> bool) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let to = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_all(&entry.path(), &to, go_on)?
        } else {
            copy_file(&entry.path(), &to, go_on)?
        }
    }
    Ok(())
}

fn copy_file(from: &Path, to: &Path, go_on: &dyn Fn() -> bool) -> io::Result<()> {
    let (from, mut to) = (File::open(from)?, File::create(to)?);
    let (size, mut copied) = (from.metadata()?.len(), 0);
    while copied < size {
        if !go_on() {
            return Err(io::ErrorKind::Interrupted.into());
        }
        // Holes stay holes. Not all file systems know theirs.
        let data = rustix::fs::seek(&from, rustix::fs::SeekFrom::Data(copied));
        let start = match data {
            Ok(start) => start,
            Err(rustix::io::Errno::NXIO) => break,
            Err(_) => copied,
        };
        for file in [&from, &to] {
            rustix::fs::seek(file, rustix::fs::SeekFrom::Start(start))?;
        }
        let piece = io::copy(&mut (&from).take(PIECE_BYTES), &mut to)?;
        if piece == 0 {
            break;
        }
        copied = start + piece;
    }
    to.set_len(size)
}
