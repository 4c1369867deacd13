//! A simulated disk. Synced batches survive power loss. Of the unsynced batches, only the first few survive.
//!
//! This is how a log with checksums behaves: when it is read again, the first torn batch and all later ones are dropped.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use annulus_ring::NodeId;
use annulus_storage::engine::memory::Records;
use annulus_storage::engine::{Batch, EngineSize, Operation, Space, Stored, Visit};
use annulus_storage::{Engine, EngineError, Fetch, Fetched, FileCheck, Finding, Syncer};
use bytes::Bytes;

/// A node with less free space than this refuses even deletes. Real engines have a reserve, too.
const RESERVE: usize = 64 << 10;

/// A disk that outlives the process writing to it. All clones share the same contents.
#[derive(Clone, Debug)]
pub(crate) struct Disk {
    /// The node that the data directory belongs to.
    owner: NodeId,
    shared: Arc<Mutex<State>>,
    /// Decides which records are not in memory. `None` if all are.
    cold: Option<Cell<u64>>,
}

#[derive(Clone, Debug, Default)]
struct State {
    records: Records,
    /// For each unsynced batch, the operations that undo it, oldest batch first.
    unsynced: Vec<Vec<Operation>>,
    /// Number of batches applied so far.
    applied: u64,
    capacity_bytes: Option<u64>,
    write_error: bool,
    sync_error: bool,
    read_error: bool,
    /// So many more checks of the files fail.
    failing_checks: u64,
}

/// A position in the sequence of batches. A sync covers all batches up to the mark taken when it began.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Mark(u64);

impl Disk {
    pub(crate) fn of(owner: NodeId) -> Disk {
        Disk {
            owner,
            shared: Arc::default(),
            cold: None,
        }
    }

    pub(crate) fn owner(&self) -> NodeId {
        self.owner
    }

    /// # Errors
    /// If the disk belongs to another node.
    pub(crate) fn open(&self, asked: NodeId) -> Result<Disk, String> {
        if self.owner == asked {
            Ok(self.clone())
        } else {
            Err(format!("the directory belongs to {}, not to {asked}", self.owner))
        }
    }

    /// From now on, this handle finds records at random not to be in memory.
    pub(crate) fn make_cold(&mut self, seed: u64) {
        self.cold = Some(Cell::new(seed));
    }

    /// So many fetches at most. They change nothing, and the world decides how long each takes.
    fn some_fetches(&self, most: u64) -> impl Iterator<Item = Fetch> {
        let count = self.cold.as_ref().map_or(0, |dice| {
            dice.set(xxhash_rust::xxh3::xxh3_64(&dice.get().to_le_bytes()));
            dice.get() % (most + 1)
        });
        (0..count).map(|_| Fetch::new(1 << 10, Fetched::default))
    }

    pub(crate) fn mark(&self) -> Mark {
        Mark(self.state().applied)
    }

    /// Completes a sync that began at `mark`.
    pub(crate) fn sync_to(&self, mark: Mark) -> Result<(), String> {
        let mut state = self.state();
        if std::mem::take(&mut state.write_error) || state.sync_error {
            return Err("EIO in fdatasync".to_owned());
        }
        let since = (state.applied - mark.0) as usize;
        let covered = state.unsynced.len().saturating_sub(since);
        state.unsynced.drain(..covered);
        Ok(())
    }

    pub(crate) fn unsynced(&self) -> usize {
        self.state().unsynced.len()
    }

    /// Loses power. Of the unsynced batches, only the first `kept` survive.
    pub(crate) fn lose_power(&self, kept: usize) {
        let mut state = self.state();
        let kept = kept.min(state.unsynced.len());
        for batch in state.unsynced.split_off(kept).into_iter().rev() {
            for operation in batch.into_iter().rev() {
                state.records.write(operation);
            }
        }
        state.unsynced.clear();
        state.write_error = false;
        state.read_error = false;
    }

    /// Makes the next batch or sync fail.
    pub(crate) fn fail_next_write(&self) {
        self.state().write_error = true;
    }

    /// Sets whether all syncs fail.
    pub(crate) fn set_sync_error(&self, fails: bool) {
        self.state().sync_error = fails;
    }

    /// Sets whether all reads fail.
    pub(crate) fn set_read_error(&self, fails: bool) {
        self.state().read_error = fails;
    }

    /// Makes the next checks of the files fail, as if the engine needed a while to replace a damaged one.
    pub(crate) fn fail_checks(&self, count: u64) {
        self.state().failing_checks = count;
    }

    /// Ends all errors. Lost and damaged records stay as they are.
    pub(crate) fn mend(&self) {
        let mut state = self.state();
        state.write_error = false;
        state.sync_error = false;
        state.read_error = false;
    }

    /// Limits the size of all keys and values, in bytes. `None` removes the limit.
    pub(crate) fn set_capacity(&self, bytes: Option<u64>) {
        self.state().capacity_bytes = bytes;
    }

    /// Free space, as the file system reports it.
    pub(crate) fn free_bytes(&self) -> u64 {
        let state = self.state();
        let free = |capacity: u64| capacity.saturating_sub(state.records.bytes());
        state.capacity_bytes.map_or(u64::MAX, free)
    }

    pub(crate) fn used_bytes(&self) -> u64 {
        self.state().records.bytes()
    }

    /// A separate disk with the same contents.
    pub(crate) fn copy(&self) -> Disk {
        let mut state = self.state().clone();
        state.unsynced.clear();
        state.capacity_bytes = None;
        Disk {
            shared: Arc::new(Mutex::new(state)),
            ..Disk::of(self.owner)
        }
    }

    /// A separate disk with what would survive if power were lost now.
    pub(crate) fn after_power_loss(&self) -> Disk {
        let state = self.state().clone();
        let disk = Disk {
            shared: Arc::new(Mutex::new(state)),
            ..Disk::of(self.owner)
        };
        disk.lose_power(0);
        disk
    }

    pub(crate) fn become_copy_of(&self, other: &Disk) {
        let copied = other.copy().state().clone();
        let mut state = self.state();
        let capacity_bytes = state.capacity_bytes;
        *state = State {
            capacity_bytes,
            ..copied
        };
    }

    pub(crate) fn wipe(&self) {
        *self.state() = State::default();
    }

    /// Flips a bit in one record of a space.
    pub(crate) fn rot(&self, space: Space, place: u64) {
        self.change(space, place, |_, value| {
            let mut bytes = value.to_vec();
            if let Some(last) = bytes.last_mut() {
                *last ^= 1;
            }
            Some(bytes.into())
        });
    }

    /// The same for one of the node's own records, whose name begins with `prefix`.
    pub(crate) fn rot_meta(&self, prefix: &[u8], place: u64) {
        let records = self.records(Space::Meta);
        let places = (0..).zip(records.keys()).filter(|(_, key)| key.starts_with(prefix));
        let places: Vec<u64> = places.map(|(place, _)| place).collect();
        if let Some(place) = place.checked_rem(places.len() as u64) {
            self.rot(Space::Meta, places[place as usize]);
        }
    }

    pub(crate) fn records(&self, space: Space) -> BTreeMap<Bytes, Bytes> {
        self.state().records.of(space).clone()
    }

    pub(crate) fn lose(&self, space: Space, place: u64) {
        self.change(space, place, |_, _| None);
    }

    /// Overwrites a record with the value of another one.
    pub(crate) fn misdirect(&self, space: Space, place: u64, other: u64) {
        self.change(space, place, |records, value| {
            let other = (other % records.len() as u64) as usize;
            records.values().nth(other).or(Some(value)).cloned()
        });
    }

    /// Changes a record without a batch, as failing hardware does.
    fn change(&self, space: Space, place: u64, change: impl FnOnce(&BTreeMap<Bytes, Bytes>, &Bytes) -> Option<Bytes>) {
        let mut state = self.state();
        let records = state.records.of(space);
        let place = (place % (records.len() as u64).max(1)) as usize;
        let Some((key, value)) = records.iter().nth(place) else {
            return;
        };
        let value = change(records, value);
        let key = key.clone();
        state.records.write(Operation { space, key, value });
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn room_for(&self, bytes: usize) -> Result<(), EngineError> {
        self.records.room_for(bytes, self.capacity_bytes)
    }

    fn check_read(&self) -> Result<(), EngineError> {
        if !self.read_error {
            Ok(())
        } else {
            Err(input_output_error("a read"))
        }
    }
}

fn input_output_error(doing: &'static str) -> EngineError {
    EngineError::Io {
        doing,
        kind: io::ErrorKind::Other,
        detail: "EIO".to_owned(),
    }
}

impl Engine for Disk {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let state = self.state();
        state.check_read()?;
        Ok(state.records.of(space).get(key).cloned())
    }

    fn scan(&self, space: Space, from: &[u8], until: Option<&[u8]>, visit: &mut Visit<'_>) -> Result<(), EngineError> {
        let state = self.state();
        state.check_read()?;
        state.records.scan(space, from, until, visit);
        Ok(())
    }

    fn reads_wait(&self) -> bool {
        self.cold.is_some()
    }

    fn fetch(&self, _: Space, _: &[u8]) -> Option<Fetch> {
        self.some_fetches(1).next()
    }

    fn fetch_range(&self, _: Space, _: &[u8], _: Option<&[u8]>, _: usize) -> Vec<Fetch> {
        self.some_fetches(2).collect()
    }

    fn check_files(&self) -> FileCheck {
        let mut state = self.state();
        if state.failing_checks == 0 && !state.read_error {
            return FileCheck::finished(Finding::Whole);
        }
        state.failing_checks = state.failing_checks.saturating_sub(1);
        FileCheck::finished(Finding::Failed(input_output_error("a check")))
    }

    fn apply(&mut self, batch: Batch) -> Result<(), EngineError> {
        let mut state = self.state();
        if std::mem::take(&mut state.write_error) {
            return Err(input_output_error("a batch"));
        }
        state.room_for(batch.bytes())?;
        let mut undo = Vec::with_capacity(batch.len());
        for operation in batch {
            undo.push(state.records.write(operation));
        }
        state.unsynced.push(undo);
        state.applied += 1;
        Ok(())
    }

    fn room(&self) -> Result<(), EngineError> {
        self.state().room_for(RESERVE)
    }

    fn is_behind(&self) -> bool {
        self.state().unsynced.len() > 1
    }

    /// Does nothing, because the world simulates the duration of syncs and calls [`Disk::sync_to`] itself.
    fn syncer(&self) -> Box<dyn Syncer> {
        Box::new(NoSyncer)
    }

    fn size(&self) -> EngineSize {
        let bytes = self.state().records.bytes();
        EngineSize {
            disk_bytes: bytes,
            live_bytes: bytes,
            cache_limit_bytes: 0,
        }
    }

    fn stored(&self) -> Stored {
        self.state().records.stored()
    }
}

struct NoSyncer;

impl Syncer for NoSyncer {
    fn sync(&mut self) -> Result<(), EngineError> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(disk: &mut Disk, key: &'static [u8], value: &'static [u8]) {
        let mut batch = Batch::new();
        batch.put(Space::Object, key, value);
        disk.apply(batch).expect("a healthy disk");
    }

    fn get(disk: &Disk, key: &[u8]) -> Option<Bytes> {
        disk.get(Space::Object, key).expect("a healthy disk")
    }

    #[test]
    fn power_loss_keeps_synced_batches_and_a_prefix_of_the_others() {
        for kept in 0..=3 {
            let mut disk = Disk::of(NodeId(1));
            put(&mut disk, b"a", b"0");
            let mark = disk.mark();
            put(&mut disk, b"a", b"1");
            disk.sync_to(mark).expect("a healthy disk");
            put(&mut disk, b"b", b"2");
            put(&mut disk, b"a", b"3");
            disk.lose_power(kept);
            let expected = [("0", None), ("1", None), ("1", Some("2")), ("3", Some("2"))][kept];
            assert_eq!(get(&disk, b"a").as_deref(), Some(expected.0.as_bytes()));
            assert_eq!(get(&disk, b"b").as_deref(), expected.1.map(str::as_bytes));
        }
    }

    #[test]
    fn a_full_disk_refuses_the_whole_batch() {
        let mut disk = Disk::of(NodeId(1));
        disk.set_capacity(Some(1));
        let mut batch = Batch::new();
        batch.put(Space::Object, &b"a"[..], &b"1"[..]);
        assert!(disk.apply(batch).is_err_and(|error| error.usable()));
        assert_eq!(disk.used_bytes(), 0);
    }
}
