//! The file with the position of a connector. It is replaced atomically, so that it is always complete.

use std::{
    fs::{self, File, TryLockError},
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};

/// The position file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum PositionError {
    /// It cannot be read.
    #[error("cannot read the position file {path}: {error}")]
    Read {
        /// The file.
        path: PathBuf,
        /// Why.
        error: io::Error,
    },
    /// It cannot be written. The file still has the last position.
    #[error("cannot write the position file {path}: {error}")]
    Write {
        /// The file.
        path: PathBuf,
        /// Why.
        error: io::Error,
    },
    /// Another connector uses it.
    #[error("{holder} uses the position file {path}. Stop it, or use another file")]
    InUse {
        /// The file.
        path: PathBuf,
        /// The process of the other connector.
        holder: String,
    },
    /// It belongs to a connector with another source or target.
    #[error("the position file {path} belongs to {found}, not to {expected}: use another file")]
    Other {
        /// The file.
        path: PathBuf,
        /// The source and target in the file.
        found: String,
        /// The source and target of this connector.
        expected: String,
    },
}

/// What a connector has done.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Position {
    /// The source and the target, so that a file is not used for another pair by mistake.
    pub(crate) route: String,
    /// The target has stored everything before this token of the feed. `None` before the first one.
    pub(crate) token: Option<String>,
    /// The ID of the target. A file may lack it.
    pub(crate) target_id: Option<String>,
    /// The mark of the last claim of the target. A file may lack it.
    pub(crate) claim: Option<String>,
    /// Whether the token is in the middle of a snapshot.
    pub(crate) in_snapshot: bool,
    /// The target may have keys from before this mark that the bucket no longer has.
    pub(crate) clean_before: Option<String>,
}

impl Position {
    /// The stored position. A new one if the file does not exist.
    pub(crate) fn load(path: &Path, route: &str) -> Result<Self, PositionError> {
        let error = |error| PositionError::Read {
            path: path.to_owned(),
            error,
        };
        let file = match File::open(path) {
            Ok(file) => file,
            Err(missing) if missing.kind() == io::ErrorKind::NotFound => {
                return Ok(Self {
                    route: route.to_owned(),
                    ..Self::default()
                });
            }
            Err(other) => return Err(error(other)),
        };
        // A file of another kind is refused at its first bytes, however large it is.
        let position: Self =
            serde_json::from_reader(io::BufReader::new(file)).map_err(|invalid| error(invalid.into()))?;
        if position.route == route {
            return Ok(position);
        }
        Err(PositionError::Other {
            path: path.to_owned(),
            found: position.route,
            expected: route.to_owned(),
        })
    }

    /// Replaces the file. After a power failure, it has the old or the new position.
    pub(crate) fn store(&self, path: &Path) -> Result<(), PositionError> {
        let store = || {
            let new = path.with_added_extension("new");
            let mut file = File::create(&new)?;
            file.write_all(&serde_json::to_vec(self)?)?;
            file.sync_all()?;
            fs::rename(&new, path)?;
            let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
            File::open(folder.unwrap_or(Path::new(".")))?.sync_all()
        };
        store().map_err(|error| PositionError::Write {
            path: path.to_owned(),
            error,
        })
    }
}

/// Keeps other connectors from using a position file, until the result is dropped or the process dies.
pub(crate) fn lock(path: &Path) -> Result<File, PositionError> {
    // The position file itself is replaced each time.
    let lock = path.with_added_extension("lock");
    let failed = |error| PositionError::Write {
        path: lock.clone(),
        error,
    };
    let mut options = File::options();
    let mut file = options.create(true).append(true).open(&lock).map_err(failed)?;
    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            let holder = fs::read_to_string(&lock).unwrap_or_default();
            return Err(PositionError::InUse {
                path: path.to_owned(),
                holder: if holder.is_empty() {
                    "another process".to_owned()
                } else {
                    holder
                },
            });
        }
        Err(TryLockError::Error(error)) => return Err(failed(error)),
    }
    let holder = format!("process {}", std::process::id());
    let written = file.set_len(0).and_then(|()| file.write_all(holder.as_bytes()));
    written.map_err(failed).map(|()| file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_belongs_to_one_source_and_target() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("position");
        let mut position = Position::load(&path, "a to b").expect("a new position");
        assert_eq!(position.token, None);
        position.token = Some("t".to_owned());
        position.store(&path).expect("stored");
        assert_eq!(Position::load(&path, "a to b").expect("the same"), position);
        assert!(matches!(
            Position::load(&path, "a to c"),
            Err(PositionError::Other { .. })
        ));
        fs::write(&path, "{").expect("a damaged file");
        assert!(matches!(
            Position::load(&path, "a to b"),
            Err(PositionError::Read { .. })
        ));
    }

    #[test]
    fn only_one_connector_uses_a_file() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("position");
        let held = lock(&path).expect("free");
        let refused = lock(&path).expect_err("in use").to_string();
        let holder = format!("process {} uses the position file", std::process::id());
        assert!(refused.starts_with(&holder), "{refused}");
        drop(held);
        lock(&path).expect("free again");
    }
}
