//! Engine errors, classified by how a node must react.

use std::fmt;
use std::io;
use std::path::Path;

use bytes::Bytes;

use super::Space;

/// An error of a storage engine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EngineError {
    /// The disk or the quota is full. Reads still work if [`EngineError::usable`] says so.
    Full {
        /// What was being done.
        doing: &'static str,
        /// Whether the engine noticed before it wrote anything. It then stays usable.
        before_writing: bool,
        /// What the system said.
        detail: String,
    },
    /// The operating system reported an I/O error.
    Io {
        /// What was being done.
        doing: &'static str,
        /// The kind of I/O error.
        kind: io::ErrorKind,
        /// What the system said.
        detail: String,
    },
    /// A record is damaged. Its content is unknown: never treat it as absent.
    Damaged {
        /// The space of the record.
        space: Space,
        /// Its key.
        key: Bytes,
        /// What is wrong with it.
        detail: String,
    },
    /// The engine's own files are damaged.
    Corrupt {
        /// What the engine said.
        detail: String,
    },
    /// The engine's own files have a format that this version cannot read.
    OtherFormat {
        /// What the engine said.
        detail: String,
    },
    /// A key is longer than [`super::MAX_ENGINE_KEY_BYTES`]. Nothing was written.
    KeyTooLong {
        /// The space of the record.
        space: Space,
        /// Its length.
        bytes: usize,
    },
    /// The engine stopped after an earlier error and must be reopened.
    Failed {
        /// The earlier error.
        detail: String,
    },
}

impl EngineError {
    /// Whether the engine can still be used. If so, the failed call changed nothing.
    pub fn usable(&self) -> bool {
        match self {
            EngineError::Full { before_writing, .. } => *before_writing,
            EngineError::Damaged { .. } | EngineError::KeyTooLong { .. } => true,
            EngineError::Io { .. }
            | EngineError::Corrupt { .. }
            | EngineError::OtherFormat { .. }
            | EngineError::Failed { .. } => false,
        }
    }

    /// Whether stored data is damaged, so that only other nodes or a backup can restore it. False for a full disk, missing
    /// permissions, a lock, and a format of another version.
    pub fn is_damage(&self) -> bool {
        matches!(self, EngineError::Damaged { .. } | EngineError::Corrupt { .. })
    }

    /// Classifies a panic of an engine while it opened its files. Engines panic if files are damaged, but also if the system
    /// cannot start a thread.
    pub(super) fn from_panic(engine: &str) -> EngineError {
        match std::thread::Builder::new().spawn(|| {}) {
            Ok(_) => EngineError::Corrupt {
                detail: format!("{engine} panicked while it opened its files"),
            },
            Err(error) => EngineError::from_io("starting the engine's threads", &error),
        }
    }

    pub(super) fn missing(path: &Path) -> EngineError {
        EngineError::Corrupt {
            detail: format!("{} is missing", path.display()),
        }
    }

    /// The error of calls after one that has failed.
    pub(super) fn stopped() -> EngineError {
        EngineError::Failed {
            detail: "see the node's log".to_owned(),
        }
    }

    /// Classifies an I/O error.
    pub fn from_io(doing: &'static str, error: &io::Error) -> EngineError {
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => EngineError::Full {
                doing,
                before_writing: false,
                detail: error.to_string(),
            },
            kind => EngineError::Io {
                doing,
                kind,
                detail: error.to_string(),
            },
        }
    }
}

impl fmt::Display for EngineError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            EngineError::Full {
                doing,
                before_writing: true,
                detail,
            } => {
                write!(
                    f,
                    "the disk is full: no room for {doing} ({detail}); writes are refused until there is free space"
                )
            }
            EngineError::Full {
                doing,
                before_writing: false,
                detail,
            } => {
                write!(
                    f,
                    "the disk became full while {doing} ({detail}); free some space, and the engine is reopened"
                )
            }
            EngineError::Io { doing, detail, .. } => {
                write!(f, "{doing} failed: {detail}; check the disk, then restart the node")
            }
            EngineError::Damaged { space, key, detail } => write!(
                f,
                "the {} record \"{}\" is damaged: {detail}; it is recovered from the other owners",
                space.name(),
                key.escape_ascii()
            ),
            EngineError::Corrupt { detail } => write!(f, "the engine's files are damaged: {detail}"),
            EngineError::OtherFormat { detail } => write!(
                f,
                "this version cannot read the format of the engine's files ({detail}); use the version of annulus that wrote them"
            ),
            EngineError::KeyTooLong { space, bytes } => {
                write!(
                    f,
                    "a key of {bytes} bytes in the {} space is too long; nothing was written",
                    space.name()
                )
            }
            EngineError::Failed { detail } => {
                write!(
                    f,
                    "the engine stopped after an earlier error ({detail}) and must be reopened"
                )
            }
        }
    }
}

impl std::error::Error for EngineError {}
