//! Why a data directory cannot be used.

use std::io;
use std::path::PathBuf;

use super::{FORMAT_VERSION, OLDEST_TO_START};

/// Why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    /// Another process uses it.
    #[error("the data directory {path} is in use by {holder}; stop that process, or use another directory")]
    InUse {
        /// The directory.
        path: PathBuf,
        /// "process 123", or "another process" if its ID could not be read.
        holder: String,
    },
    /// It belongs to another node.
    #[error(
        "the data directory {path} belongs to node \"{found}\", not to \"{asked}\"; start the node with that \
         name, or use another directory"
    )]
    OtherNode {
        /// The directory.
        path: PathBuf,
        /// Whose it is.
        found: String,
        /// The name that was asked for.
        asked: String,
    },
    /// It belongs to another cluster.
    #[error("the data directory {path} belongs to cluster {found}, not to {asked}; use another directory")]
    OtherCluster {
        /// The directory.
        path: PathBuf,
        /// Whose it is.
        found: String,
        /// The cluster that this node belongs to.
        asked: String,
    },
    /// It is a copy that cannot count as moved.
    #[error(
        "the data directory {path} was copied from a node that had not stopped cleanly, so it may lack writes; start without --moved, and the \
         other nodes refill it"
    )]
    NotStopped {
        /// The directory.
        path: PathBuf,
    },
    /// It was written by a newer version.
    #[error(
        "the data directory {path} has format {found}, but this version of annulus reads only formats \
         {OLDEST_TO_START} to {FORMAT_VERSION}; use a newer version"
    )]
    NewerFormat {
        /// The directory.
        path: PathBuf,
        /// Its format.
        found: u32,
    },
    /// Its format is too old to start a node with.
    #[error(
        "the data directory {path} has format {found}, but this version of annulus needs format {OLDEST_TO_START} or later. Stop all nodes, save \
         their data with `annulus export FILE --archive --data-dir DIR --data-dir DIR…`, start with new directories, and run `annulus \
         import FILE`"
    )]
    OlderFormat {
        /// The directory.
        path: PathBuf,
        /// Its format.
        found: u32,
    },
    /// It has a format that cannot even be read while the node is stopped.
    #[error(
        "the data directory {path} has format {found}, and this version of annulus reads formats 3 to {FORMAT_VERSION}"
    )]
    UnknownFormat {
        /// The directory.
        path: PathBuf,
        /// Its format.
        found: u32,
    },
    /// It has no data.
    #[error("the data directory {path} has no data: its node has never stored anything there")]
    NoData {
        /// The directory.
        path: PathBuf,
    },
    /// It holds data of another engine.
    #[error(
        "the data directory {path} holds data of the engine {found}, not of {asked}; start the node with --engine {found}. \
         `annulus migrate` can move data to another engine on disk"
    )]
    OtherEngine {
        /// The directory.
        path: PathBuf,
        /// The engine whose data it holds.
        found: String,
        /// The requested engine.
        asked: String,
    },
    /// It holds data of two engines.
    #[error(
        "the data directory {path} holds data of the engines {first} and {second}: `annulus migrate` was interrupted just before its \
         end. Run it again"
    )]
    TwoEngines {
        /// The directory.
        path: PathBuf,
        /// One of the engines.
        first: String,
        /// The other one.
        second: String,
    },
    /// There is no data directory.
    #[error("{path} is no data directory of annulus: it has no file \"identity\"")]
    Missing {
        /// The path.
        path: PathBuf,
    },
    /// There is already a damaged engine that was set aside.
    #[error(
        "{path} holds a damaged engine that was set aside earlier, and only one is kept. If the disk \
         has damaged data again, replace the disk. If you know what happened, delete {path} and start the node again"
    )]
    SetAsideBefore {
        /// The directory of the earlier one.
        path: PathBuf,
    },
    /// Its path leads to another directory, or to none.
    #[error(
        "{path} is no longer the data directory that this process opened: its file system was unmounted, or it was moved. \
         Put it back, and the node continues by itself. If it does not, restart the node"
    )]
    Away {
        /// Its path.
        path: PathBuf,
    },
    /// The identity file is invalid.
    #[error("{path} is invalid ({detail}); restore it from a backup, or use another directory")]
    Unreadable {
        /// The identity file.
        path: PathBuf,
        /// What is wrong with it.
        detail: String,
    },
    /// The operating system reported an error.
    #[error("{doing} {path} failed: {error}")]
    Io {
        /// What was being done.
        doing: &'static str,
        /// The file.
        path: PathBuf,
        /// The error.
        error: io::Error,
    },
}
