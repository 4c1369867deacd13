//! The storage engine trait: ordered records in a few spaces, atomic batches, and a sync that makes them survive power loss.
//!
//! The `conformance!` suite (`engine/conformance.rs`) defines what an engine must do. Engines do not interpret records:
//! `record.rs` adds the framing and the checksums.

pub mod append;
#[cfg(test)]
pub(crate) mod conformance;
pub mod copy;
mod create;
mod error;
pub(crate) mod fetch;
mod file_check;
pub mod fjall;
pub mod memory;
mod release;
pub mod sled;
mod zeros;

use std::fmt;
use std::ops::ControlFlow;
use std::path::Path;

use bytes::Bytes;

pub use error::EngineError;
pub use fetch::{Fetch, Fetched};
pub use file_check::{FileCheck, Finding};
pub(crate) use release::wait_for_release;

use crate::directory::FreeSpace;

/// The longest key of a record, in bytes.
///
/// The sled engine relies on it to bound its inner pages. The replica's longest key holds a position, a bucket and a key of 1
/// KiB.
pub const MAX_ENGINE_KEY_BYTES: usize = 2048;

/// A keyspace of the engine. The discriminants are stored on disk: never renumber them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Space {
    /// Objects, ordered by position.
    Object = 1,
    /// Keys with a live version, in key order.
    Index = 2,
    /// The replication log: one record per committed batch, with the dots that it added.
    Log = 3,
    /// Hints: writes kept for owners that were unreachable.
    Hint = 4,
    /// Small named records: clock checkpoints, the layout, and what the node stores.
    Meta = 5,
    /// Objects with a version that expires, ordered by expiry time.
    Expiry = 6,
}

impl Space {
    /// All spaces, ordered by tag.
    pub const ALL: [Space; 6] = [
        Space::Object,
        Space::Index,
        Space::Log,
        Space::Hint,
        Space::Meta,
        Space::Expiry,
    ];

    /// The byte that identifies this space on disk.
    pub const fn tag(self) -> u8 {
        self as u8
    }

    /// The name shown in error messages.
    pub const fn name(self) -> &'static str {
        match self {
            Space::Object => "object",
            Space::Index => "index",
            Space::Log => "log",
            Space::Hint => "hint",
            Space::Meta => "meta",
            Space::Expiry => "expiry",
        }
    }
}

/// A batch of deletes is hardly ever larger. [`Engine::room`] asks for this much, because the node closes an engine that refuses a batch.
const USUAL_BATCH_BYTES: u64 = 64 << 10;

/// Checks that a batch has room on the disk, before anything is written.
fn check_free(directory: &Path, needed: u64) -> Result<(), EngineError> {
    let free = FreeSpace::of(directory).map_err(|error| EngineError::from_io("asking for free space", &error))?;
    free.shortage(needed).map_or(Ok(()), |shortage| {
        Err(EngineError::Full {
            doing: "a batch",
            before_writing: true,
            detail: format!("{}: {shortage}", directory.display()),
        })
    })
}

/// A change to one record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The space of the record.
    pub space: Space,
    /// The key, at most [`MAX_ENGINE_KEY_BYTES`].
    pub key: Bytes,
    /// The new value, or `None` to delete the record.
    pub value: Option<Bytes>,
}

/// Changes that are applied atomically. If two of them change the same record, the later one wins.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    operations: Vec<Operation>,
    bytes: usize,
}

impl Batch {
    /// An empty batch.
    pub fn new() -> Batch {
        Batch::default()
    }

    /// An empty batch with room for so many changes.
    pub(crate) fn with_capacity(changes: usize) -> Batch {
        Batch {
            operations: Vec::with_capacity(changes),
            bytes: 0,
        }
    }

    /// Writes a record, replacing any earlier value.
    pub fn put(&mut self, space: Space, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.push(Operation {
            space,
            key: key.into(),
            value: Some(value.into()),
        });
    }

    /// Deletes a record. Does nothing if there is none.
    pub fn delete(&mut self, space: Space, key: impl Into<Bytes>) {
        self.push(Operation {
            space,
            key: key.into(),
            value: None,
        });
    }

    fn push(&mut self, operation: Operation) {
        self.bytes += operation.key.len() + operation.value.as_ref().map_or(0, Bytes::len);
        self.operations.push(operation);
    }

    /// The changes, in the order they were added.
    pub fn operations(&self) -> &[Operation] {
        &self.operations
    }

    /// Total size of all keys and values, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Number of changes.
    pub fn len(&self) -> usize {
        self.operations.len()
    }

    /// Whether there are no changes.
    pub fn is_empty(&self) -> bool {
        self.operations.is_empty()
    }

    fn check(&self) -> Result<(), EngineError> {
        match self
            .operations
            .iter()
            .find(|operation| operation.key.len() > MAX_ENGINE_KEY_BYTES)
        {
            None => Ok(()),
            Some(operation) => Err(EngineError::KeyTooLong {
                space: operation.space,
                bytes: operation.key.len(),
            }),
        }
    }
}

impl IntoIterator for Batch {
    type Item = Operation;
    type IntoIter = std::vec::IntoIter<Operation>;

    fn into_iter(self) -> Self::IntoIter {
        self.operations.into_iter()
    }
}

/// The size of an engine's data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EngineSize {
    /// Size of its files. For an engine in memory: size of its keys and values.
    pub disk_bytes: u64,
    /// Size of its present records, without those that were replaced or deleted. `disk_bytes` if it does not know.
    pub live_bytes: u64,
    /// The limit of its cache, in bytes; 0 if it has no cache.
    pub cache_limit_bytes: u64,
}

/// What an engine knows about its objects without asking the disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stored {
    /// The number of objects. `None` if the engine would have to count them.
    pub objects: Option<u64>,
    /// About how many bytes they take on disk, without replaced ones.
    pub bytes: u64,
}

/// Called by a scan with each key and value, until it returns `Break`.
pub type Visit<'a> = dyn FnMut(&[u8], &[u8]) -> ControlFlow<()> + 'a;

/// A storage engine. One thread uses it; only its [`Syncer`] and its [fetches](Fetch) may move to others.
pub trait Engine: Send {
    /// Reads a record's value.
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, EngineError>;

    /// Like [`Engine::get`], but fails if `check` rejects the value. An engine may skip the check for a cached value that it has written or checked.
    fn get_checked(&self, space: Space, key: &[u8], check: &Check<'_>) -> Result<Option<Bytes>, EngineError> {
        checked(self.get(space, key)?, check)
    }

    /// Whether reads have lately waited for the disk. If not, there is nothing to fetch.
    fn reads_wait(&self) -> bool {
        false
    }

    /// The same for reads of single keys. These can be fast while scans are slow, because scans also read records that no client uses.
    fn lookups_wait(&self) -> bool {
        self.reads_wait()
    }

    /// What another thread should read first, so that [`Engine::get`] does not wait for the disk.
    fn fetch(&self, _space: Space, _key: &[u8]) -> Option<Fetch> {
        None
    }

    /// The same for an [`Engine::scan`] that ends after about `max_bytes`.
    fn fetch_range(&self, _space: Space, _from: &[u8], _until: Option<&[u8]>, _max_bytes: usize) -> Vec<Fetch> {
        Vec::new()
    }

    /// Keeps what a fetch has read for a while, unless the record has changed since.
    fn keep(&self, _fetched: Fetched) {}

    /// Visits the records with `from <= key < until` in key order, until `visit` breaks. Without `until`, scans to the end of the
    /// space.
    ///
    /// If an object's key is unreadable, the scan goes on, and shows the first bytes of the key with an empty value.
    fn scan(&self, space: Space, from: &[u8], until: Option<&[u8]>, visit: &mut Visit<'_>) -> Result<(), EngineError>;

    /// The keys and values of objects that scans have found damaged on the disk, while the cache still has them whole. They must be applied again.
    fn take_endangered(&mut self) -> Vec<(Bytes, Bytes)> {
        Vec::new()
    }

    /// The value of this object is damaged, and the next batch removes it. An engine that would read it again when it opens must prevent that.
    fn note_damaged(&self, _key: &[u8]) {}

    /// Begins to check that the engine would open again with all batches so far. The default is for engines without files.
    fn check_files(&self) -> FileCheck {
        FileCheck::finished(Finding::Whole)
    }

    /// Applies a batch atomically. Reads see it at once; it is durable after a sync that begins later.
    ///
    /// After an error, [`EngineError::usable`] says whether the engine can continue or must be reopened.
    fn apply(&mut self, batch: Batch) -> Result<(), EngineError>;

    /// Checks that the disk has room for another batch, so that a full disk is noticed before work is done.
    fn room(&self) -> Result<(), EngineError> {
        Ok(())
    }

    /// Whether earlier batches still keep it busy. Many more of them would make the next one wait, so work that nobody waits for
    /// should slow down.
    fn is_behind(&self) -> bool {
        false
    }

    /// A handle that makes applied batches durable. It may be used on another thread.
    fn syncer(&self) -> Box<dyn Syncer>;

    /// The size of its data. May ask the file system.
    fn size(&self) -> EngineSize;

    /// The number and size of its objects. Fast enough for each scrape of the metrics.
    fn stored(&self) -> Stored;
}

impl fmt::Debug for dyn Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Engine")
    }
}

/// Says whether a value is damaged.
pub type Check<'a> = dyn Fn(&[u8]) -> Result<(), EngineError> + 'a;

fn checked(value: Option<Bytes>, check: &Check<'_>) -> Result<Option<Bytes>, EngineError> {
    value.map(|value| check(&value).map(|()| value)).transpose()
}

impl Engine for Box<dyn Engine> {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        (**self).get(space, key)
    }

    fn get_checked(&self, space: Space, key: &[u8], check: &Check<'_>) -> Result<Option<Bytes>, EngineError> {
        (**self).get_checked(space, key, check)
    }

    fn reads_wait(&self) -> bool {
        (**self).reads_wait()
    }

    fn lookups_wait(&self) -> bool {
        (**self).lookups_wait()
    }

    fn fetch(&self, space: Space, key: &[u8]) -> Option<Fetch> {
        (**self).fetch(space, key)
    }

    fn fetch_range(&self, space: Space, from: &[u8], until: Option<&[u8]>, max_bytes: usize) -> Vec<Fetch> {
        (**self).fetch_range(space, from, until, max_bytes)
    }

    fn keep(&self, fetched: Fetched) {
        (**self).keep(fetched);
    }

    fn scan(&self, space: Space, from: &[u8], until: Option<&[u8]>, visit: &mut Visit<'_>) -> Result<(), EngineError> {
        (**self).scan(space, from, until, visit)
    }

    fn take_endangered(&mut self) -> Vec<(Bytes, Bytes)> {
        (**self).take_endangered()
    }

    fn note_damaged(&self, key: &[u8]) {
        (**self).note_damaged(key);
    }

    fn check_files(&self) -> FileCheck {
        (**self).check_files()
    }

    fn apply(&mut self, batch: Batch) -> Result<(), EngineError> {
        (**self).apply(batch)
    }

    fn room(&self) -> Result<(), EngineError> {
        (**self).room()
    }

    fn is_behind(&self) -> bool {
        (**self).is_behind()
    }

    fn syncer(&self) -> Box<dyn Syncer> {
        (**self).syncer()
    }

    fn size(&self) -> EngineSize {
        (**self).size()
    }

    fn stored(&self) -> Stored {
        (**self).stored()
    }
}

/// Makes applied batches durable.
pub trait Syncer: Send {
    /// Returns once all batches applied before the call survive power loss.
    fn sync(&mut self) -> Result<(), EngineError>;
}
