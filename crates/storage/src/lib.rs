//! A node's durable state: storage engines behind one trait, the replica, its log and its hints.
//!
//! What it guarantees:
//! - A partition's clock contains a dot only if the write is stored here, or was replaced by a write that is. Objects, indexes,
//!   log and clocks change in one atomic batch ([`Replica::commit`]).
//! - A committed batch survives power loss once a [`engine::Syncer::sync`] that began after the commit has returned.
//! - A damaged or lost record never reads as a missing key. Each record carries a checksum over its key and value, and the index
//!   lists all live keys.
//! - A partition that has lost data is durably marked as recovering until it has caught up with all its other owners.
//! - The log names every write that another owner may be missing. If it is too short for that, the whole partition is streamed.
//! - A data directory is used by one process at a time, and belongs to one node and one cluster ([`DataDirectory`]).
//!
//! All calls are synchronous. Reads and commits run on the node's thread, because waking another thread costs more than an
//! engine's read. Syncs, and the [`Fetch`] of a record that is not in memory, run on threads that the runtime provides.

mod batch_set;
mod batch_times;
mod clocks;
mod digests;
pub mod directory;
mod disk;
pub mod engine;
mod fingerprint;
mod hints;
mod history;
mod index;
mod known_ranges;
mod log;
mod log_index;
mod record;
mod replica;

pub mod stopped;
mod tail_map;
mod transaction;

pub use clocks::{Clocks, Volume, clock_hash};
pub use directory::DataDirectory;
pub use disk::Disk;
pub use engine::{Engine, EngineError, Fetch, Fetched, FileCheck, Finding, Syncer};
pub use fingerprint::{SUB_RANGES, SubRange};
pub use hints::{DEFAULT_HINT_LIMIT_BYTES, Hint, HintCount, HintError, Hints, HintsMut, OverdueHint};
pub use history::DEFAULT_HISTORY_BYTES;
pub use index::{Deletion, Page};
pub use log::{
    Cause, Changes, DEFAULT_LOG_LIMIT, Done, Log, LogBatch, LogEntry, LogPosition, LoggedChange, LoggedChanges,
};
pub use log_index::LogIndex;
pub use replica::expiry::Expiring;
pub use replica::sampling::Sample;
pub use replica::scrub::Scrubbed;
pub use replica::stream::{StreamRequest, Streamed, StreamedPart};
pub use replica::supply::Supply;
pub use replica::{
    Applied, ApplyError, Brings, GroupEntry, GroupState, IndexPage, LayoutError, MAX_COUNTER, Replica, ReplicaSize,
    Sender, Shelf, StoredGroup, Supplied, deleted, discard, expiry, index_check, sampling, scrub, splitting, stream,
    supply,
};
pub use transaction::{Frontier, KeyWrite, Writes};
