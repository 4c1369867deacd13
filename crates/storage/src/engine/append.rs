//! An engine for large values that change often. It writes each of them once, and finds it with one read.
//!
//! - A batch is appended to the log with one write, and one `fdatasync` makes it durable (`log.rs`).
//! - An index in memory says where the log has each object (`index.rs`). It takes about 30 bytes for each.
//! - Small records are also in memory at first, and later in a fjall database (`small.rs`).
//! - Live records of segments that are mostly garbage are written again, as part of other batches (`cleaning.rs`).
//!
//! After a restart, the engine loads the last copy of the index (`snapshot.rs`), and applies the log since then again. Whatever fails,
//! the log has all that the database lacks.

mod cache_shares;
mod cleaning;
mod files;
mod index;
mod log;
mod place;
mod recent;
mod record;
mod segment;
mod small;
mod snapshot;
mod snapshotting;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;

use self::cache_shares::CacheShares;
use self::cleaning::Cleaning;
use self::index::{Found, HEAD_BYTES, Index, padded};
use self::log::{Log, Replayed};
use self::place::{Location, Position};
use self::recent::Recent;
use self::record::{Head, Record};
use self::small::Small;
use self::snapshotting::Snapshot;
use super::create::create_atomically;
use super::fetch::{BLOCK_BYTES, Fetch, Fetched, ReadTimes, SLOW_READ};
use super::fjall::{FjallEngine, FjallOptions};
use super::{
    Batch, Check, Engine, EngineError, EngineSize, FileCheck, Operation, Space, Stored, Syncer, Visit, check_free,
    checked, wait_for_release,
};

/// The directory of the database for small records.
const SMALL: &str = "small";

/// Background work runs once per this many bytes of batches.
const STEP_BYTES: usize = 32 << 10;

/// Bytes of live records to rewrite for each byte of a batch. As many bytes of small records move to the database.
const MOVED_PER_BYTE: usize = 2;

/// While cleaning, reading this many bytes counts as much as rewriting one.
const READ_PER_BYTE: usize = 8;

/// After a restart, changes are sorted and applied to the index in groups of this size.
const CHANGES_AT_ONCE: usize = 1 << 20;

/// The background work needs at least this much free disk space.
const WORK_BYTES: u64 = 1 << 20;

/// On a full disk, deletes leave this part of a segment unused. A node that starts has to write a little, and could not even serve reads
/// otherwise.
const KEPT_SHARE: u64 = 128;

/// Cleaning may fall behind by this part of a segment while it waits for the disk. Then batches wait for it.
const OWED_SHARE: u64 = 16;

/// Options of the engine.
#[derive(Clone, Copy, Debug)]
pub struct AppendOptions {
    /// The smallest size of a segment of the log, in bytes (default 64 MiB).
    pub segment_bytes: u64,
    /// The limit of its caches, in bytes (default 128 MiB). Small records take up to a quarter, and objects get the rest.
    pub cache_bytes: u64,
    /// While the disk has less free space than this (default 256 MiB), the log does not grow, and batches that do not fit into it fail with
    /// [`EngineError::Full`]. With less than a quarter of this, the background work stops, too.
    pub reserve_bytes: u64,
}

impl AppendOptions {
    /// Whether the disk has enough space for the background work. If it failed, the engine would have to be reopened.
    fn has_space_for_work(&self, path: &Path) -> bool {
        check_free(path, self.work_bytes()).is_ok()
    }

    fn work_bytes(&self) -> u64 {
        (self.reserve_bytes / 4).max(WORK_BYTES)
    }
}

impl Default for AppendOptions {
    fn default() -> AppendOptions {
        AppendOptions {
            segment_bytes: 64 << 20,
            cache_bytes: 128 << 20,
            reserve_bytes: 256 << 20,
        }
    }
}

/// An engine with an append-only log. See the module.
pub struct AppendEngine {
    path: PathBuf,
    options: AppendOptions,
    log: Log,
    index: Index,
    small: Small,
    snapshot: Snapshot,
    cleaning: Option<Cleaning>,
    /// Cached keys of a segment that cleaning has found damaged. The cache may have their only good copy, so they are moved from there.
    stranded: Vec<Bytes>,
    /// The bytes that cleaning is behind.
    owed: usize,
    /// The segment in which the garbage was last counted.
    counted_in: u64,
    /// The bytes of batches since the last step of the background work.
    since_step: usize,
    recent: Recent,
    shares: CacheShares,
    /// The keys of cached records that a scan has found damaged on the disk.
    endangered: RefCell<BTreeSet<Bytes>>,
    /// The snapshot or the log after it is damaged. Without a new snapshot, the engine would not open again.
    needs_snapshot: Arc<AtomicBool>,
    /// How long reads from the log take: of single keys, and in scans.
    times: ReadTimes,
    scan_times: ReadTimes,
}

/// A record that a [`Fetch`] has read.
#[derive(Debug)]
pub(super) struct Loaded {
    head: [u8; HEAD_BYTES],
    at: Location,
    /// The number that its segment had.
    segment: u64,
    /// `None` if it is damaged, or the read has failed.
    record: Option<Record>,
}

impl AppendEngine {
    /// Opens the engine in a directory, or creates it.
    ///
    /// # Errors
    /// [`EngineError::Io`] also if another process uses the directory, [`EngineError::Corrupt`] if its files are damaged.
    pub fn open(path: &Path, options: AppendOptions) -> Result<AppendEngine, EngineError> {
        let shares = CacheShares::of(options.cache_bytes);
        let small = FjallOptions {
            cache_bytes: shares.small_limit(),
            reserve_bytes: 0,
            ..FjallOptions::default()
        };
        create_atomically(path, |unfinished| {
            let create = || {
                Log::create(unfinished, &options)?;
                snapshot::Writer::new(unfinished, Position::START)?.finish(Position::START)
            };
            create().map_err(|error| EngineError::from_io("creating the engine", &error))?;
            let small_path = unfinished.join(SMALL);
            drop(FjallEngine::open(&small_path, small)?);
            let released = std::fs::File::open(small_path.join("lock")).and_then(|lock| wait_for_release(&lock));
            released.map_err(|error| EngineError::from_io("creating the engine", &error))
        })?;
        // The database has a lock, so nothing changes if another process uses the engine.
        let mut small = Small::new(FjallEngine::open(&path.join(SMALL), small)?)?;
        let (mut index, (since, until)) = snapshot::load(path)?;
        // The database gets only changes that are synced in the log.
        let until = if until.is_before(&small.moved()) {
            small.moved()
        } else {
            until
        };
        let mut is_in_database = false;
        let mut changes = Vec::new();
        let mut log = Log::open(path, options, (since, until), &mut |replayed| {
            match replayed {
                Replayed::Batch(begin) => is_in_database = begin.is_before(&small.moved()),
                Replayed::Record(Record { head, key, value }, at) => match head.space {
                    Space::Object => {
                        let at = value.map(|_| at);
                        match key.first_chunk().filter(|_| !head.is_apart) {
                            Some(key) => changes.push((*key, at)),
                            None => {
                                index.set_all(&mut changes);
                                index.set(&key, true, at);
                            }
                        }
                        if changes.len() == CHANGES_AT_ONCE {
                            index.set_all(&mut changes);
                        }
                    }
                    _ if is_in_database => {}
                    // Otherwise these slices would keep whole batches in memory.
                    space => small.set(space, detached(&key), value.as_ref().map(detached)),
                },
                Replayed::Synced(end) if small.is_large() && options.has_space_for_work(path) => small.move_all(end)?,
                Replayed::Synced(_) => {}
            }
            Ok(())
        })?;
        index.set_all(&mut changes);
        index.locations().try_for_each(|at| log.retain(at))?;
        Ok(AppendEngine {
            path: path.to_owned(),
            options,
            log,
            index,
            recent: Recent::new(shares.object_limit(small.database().cached_bytes())),
            shares,
            small,
            snapshot: Snapshot::Since(0),
            cleaning: None,
            stranded: Vec::new(),
            owed: 0,
            counted_in: 0,
            since_step: 0,
            endangered: RefCell::default(),
            needs_snapshot: Arc::default(),
            times: ReadTimes::of_keys(SLOW_READ),
            scan_times: ReadTimes::of_scans(SLOW_READ),
        })
    }

    fn write(&mut self, batch: Batch) -> Result<(), EngineError> {
        self.since_step += batch.bytes() + batch.len() * small::CHANGE_BYTES;
        for Operation { space, key, value } in batch {
            if space == Space::Object {
                self.write_object(key, value)?;
            } else {
                let head = Head { space, is_apart: false };
                self.log.add(head, &key, value.as_deref());
                self.small.set(space, key, value);
            }
        }
        let mut step = 0;
        if self.since_step >= STEP_BYTES {
            let bytes = std::mem::take(&mut self.since_step);
            self.log.add_created();
            if self.options.has_space_for_work(&self.path) {
                step = bytes;
            }
        }
        self.clean(step * MOVED_PER_BYTE)?;
        self.log.commit()?;
        if self.needs_snapshot.load(Ordering::Relaxed) && self.has_space_for_snapshot() {
            self.needs_snapshot.store(false, Ordering::Relaxed);
            self.write_whole_snapshot()?;
        }
        match step {
            0 => Ok(()),
            _ => self.continue_work(step),
        }
    }

    fn write_object(&mut self, key: Bytes, value: Option<Bytes>) -> Result<(), EngineError> {
        let cached = self.recent.find(&key);
        let is_apart = match cached.unwrap_or_else(|| self.index.find(&key)) {
            Found::Apart(None) | Found::Head(None) if value.is_none() => return Ok(()),
            Found::Apart(_) => true,
            Found::Head(None) => false,
            Found::Head(Some(_)) if cached.is_some() => false,
            Found::Head(Some(at)) => match self.read(padded(&key), at)? {
                // From now on, the index keeps both keys whole.
                Some(other) if other.key != key => {
                    if value.is_none() {
                        return Ok(());
                    }
                    self.put_again(&other.key, true, other.value.as_deref())?;
                    true
                }
                // The record is damaged. It almost certainly belongs to this key, because keys hardly ever share their first nine bytes.
                _ => false,
            },
        };
        let at = self.put(&key, is_apart, value.as_deref())?;
        let head = Head::of_object(is_apart);
        self.recent.replace(at, Record { head, key, value });
        Ok(())
    }

    /// Reads an object's record. Caches it only if `check` is given and passes.
    fn read_object(&self, key: &[u8], check: Option<&Check<'_>>) -> Result<Option<Bytes>, EngineError> {
        if let Some(value) = self.recent.get(key) {
            return Ok(Some(value));
        }
        let Some(at) = self.index.find(key).location() else {
            return Ok(None);
        };
        let record = self.read(padded(key), at)?.ok_or_else(|| damaged(key))?;
        let value = record.value.clone().filter(|_| record.key == key);
        if let (Some(value), Some(check)) = (&value, check) {
            check(value)?;
            self.recent.remove_fetched(at);
            self.recent.replace(at, record);
        }
        Ok(value)
    }

    fn read_small(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let value = self.small.get(space, key)?;
        self.make_room_for_small(BLOCK_BYTES + value.as_ref().map_or(0, Bytes::len));
        Ok(value)
    }

    /// Shrinks the cache of objects as the database's cache grows. Call it with about the bytes that were read there.
    fn make_room_for_small(&self, read_bytes: usize) {
        if self.shares.is_due_after(read_bytes) {
            let used = self.small.database().cached_bytes();
            self.recent.shrink_to(self.shares.object_limit(used));
        }
    }

    /// Reads a record that the index refers to. `None` if it is damaged.
    fn read(&self, head: [u8; HEAD_BYTES], at: Location) -> Result<Option<Record>, EngineError> {
        match self.recent.peek(head, at) {
            Some(record) => Ok(Some(record)),
            None => self.read_disk(at, &self.times),
        }
    }

    /// [`AppendEngine::read`] for a scan. The scrub must also find damage to cached records, so they are compared with the disk. While the disk is
    /// slow, `keep` compares them instead.
    fn read_for_scan(&self, head: [u8; HEAD_BYTES], at: Location) -> Result<Option<Record>, EngineError> {
        let Some(cached) = self.recent.peek(head, at) else {
            return self.read_disk(at, &self.scan_times);
        };
        if !self.scans_wait() {
            self.compare(at, &cached, self.read_disk(at, &self.scan_times)?.as_ref());
        }
        Ok(Some(cached))
    }

    fn compare(&self, at: Location, cached: &Record, on_disk: Option<&Record>) {
        if on_disk != Some(cached) {
            self.endangered.borrow_mut().insert(cached.key.clone());
            self.note_damage_at(at);
        }
    }

    fn note_damage_at(&self, at: Location) {
        self.needs_snapshot.fetch_or(self.log.replays(at), Ordering::Relaxed);
    }

    fn scans_wait(&self) -> bool {
        self.times.are_slow() || self.scan_times.are_slow()
    }

    fn read_disk(&self, at: Location, times: &ReadTimes) -> Result<Option<Record>, EngineError> {
        if let Some(record) = self.recent.fetched(at) {
            return Ok(Some(record));
        }
        let record = if times.are_slow() {
            // A fetch may have brought it into the system's cache, so its time says nothing.
            self.log.read(at)?
        } else {
            times.measure(at.length(), || self.log.read(at))?
        };
        if record.is_none() {
            self.note_damage_at(at);
        }
        Ok(record)
    }

    /// `None` if the record was fetched already.
    fn fetch_at(&self, head: [u8; HEAD_BYTES], at: Location, times: &ReadTimes) -> Option<Fetch> {
        if self.recent.is_fetched(at) {
            return None;
        }
        let (segment, read) = (self.log.number_at(at)?, self.log.reader(at)?);
        let times = times.clone();
        Some(Fetch::into_buffer(at.length(), move |buffer| {
            let record = times.measure(at.length(), || read(buffer));
            Fetched(Some(Loaded {
                head,
                at,
                segment,
                record,
            }))
        }))
    }

    /// Gives a record another place in the log.
    fn put_again(&mut self, key: &Bytes, is_apart: bool, value: Option<&[u8]>) -> Result<(), EngineError> {
        let at = self.put(key, is_apart, value)?;
        self.recent.relocate(key, at, is_apart);
        Ok(())
    }

    /// Adds an object's record to the batch, and changes the index. The caller must replace or relocate the key in the cache.
    fn put(&mut self, key: &Bytes, is_apart: bool, value: Option<&[u8]>) -> Result<Location, EngineError> {
        let head = Head::of_object(is_apart);
        let at = self.log.add(head, key, value);
        let new = value.map(|_| at);
        if let Some(before) = self.index.set(key, is_apart, new) {
            self.log.release(before);
            self.recent.remove_fetched(before);
        }
        new.map_or(Ok(()), |new| self.log.retain(new))?;
        Ok(at)
    }

    /// Writes live records again until their segment has none, if too much of the log is garbage.
    fn clean(&mut self, share: usize) -> Result<(), EngineError> {
        let may_wait = self.owed as u64 > self.options.segment_bytes / OWED_SHARE;
        let repaid = self.owed.min(share);
        self.owed -= repaid;
        let mut bytes = share + repaid;
        while bytes > 0 {
            if let Some(key) = self.stranded.pop() {
                if let (Some(found), Some(value)) = (self.recent.find(&key), self.recent.get(&key)) {
                    bytes = bytes.saturating_sub(key.len() + value.len());
                    self.put_again(&key, matches!(found, Found::Apart(_)), Some(&value))?;
                }
                continue;
            }
            let Some(mut cleaning) = self.cleaning.take().or_else(|| self.next_to_clean()) else {
                self.owed = 0;
                return Ok(());
            };
            if !may_wait && !cleaning.is_read() {
                (self.cleaning, self.owed) = (Some(cleaning), self.owed + bytes);
                return Ok(());
            }
            let begin = cleaning.offset;
            let Some(records) = self.log.next_batch(&mut cleaning) else {
                if self.log.is_spoiled(cleaning.slot) {
                    self.stranded = self.recent.keys_in(cleaning.slot);
                }
                self.counted_in = 0;
                continue;
            };
            bytes = bytes.saturating_sub((cleaning.offset - begin) as usize / READ_PER_BYTE);
            self.cleaning = Some(cleaning);
            for (Record { head, key, value }, at) in records {
                let (is_apart, found) = match self.index.find(&key) {
                    Found::Head(found) => (false, found),
                    Found::Apart(found) => (true, found),
                };
                if head.space == Space::Object && found == Some(at) {
                    bytes = bytes.saturating_sub(at.length());
                    self.put_again(&detached(&key), is_apart, value.as_deref())?;
                }
            }
        }
        Ok(())
    }

    /// Looks for garbage, once in each segment.
    fn next_to_clean(&mut self) -> Option<Cleaning> {
        let current = self.log.end().segment;
        if self.counted_in == current {
            return None;
        }
        self.counted_in = current;
        let (used, live) = self.log.used();
        let is_dirty = used - live.min(used) > live / 2 + 4 * self.options.segment_bytes;
        is_dirty.then(|| self.log.emptiest())?
    }

    /// Moves small records to the database, writes the snapshot, and prepares the next segment, a little after each batch.
    fn continue_work(&mut self, bytes: usize) -> Result<(), EngineError> {
        self.log.tend_segments();
        let written = self.log.written();
        if self.small.is_moving() {
            if self.log.is_synced(self.small.moves_after()) {
                self.small.move_some(bytes * MOVED_PER_BYTE)?;
            }
        } else if self.small.is_large() {
            self.small.begin_to_move(written, self.log.end());
        }
        self.continue_snapshot(bytes, written)
    }

    fn room_for(&self, bytes: u64) -> Result<(), EngineError> {
        // Existing segments already have their disk space. So deletes and restarts still work on a full disk.
        if self.log.has_room(bytes) {
            Ok(())
        } else {
            check_free(&self.path, self.options.reserve_bytes + bytes)
        }
    }

    fn check_usable(&self) -> Result<(), EngineError> {
        if self.log.has_failed() {
            Err(EngineError::stopped())
        } else {
            Ok(())
        }
    }
}

impl Engine for AppendEngine {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        match space {
            Space::Object => self.read_object(key, None),
            _ => self.read_small(space, key),
        }
    }

    fn get_checked(&self, space: Space, key: &[u8], check: &Check<'_>) -> Result<Option<Bytes>, EngineError> {
        match space {
            Space::Object => self.read_object(key, Some(check)),
            _ => checked(self.read_small(space, key)?, check),
        }
    }

    fn reads_wait(&self) -> bool {
        self.scans_wait() || self.small.database().reads_wait()
    }

    fn lookups_wait(&self) -> bool {
        self.times.are_slow() || self.small.database().lookups_wait()
    }

    fn fetch(&self, space: Space, key: &[u8]) -> Option<Fetch> {
        match space {
            Space::Object if self.times.are_slow() && self.recent.find(key).is_none() => {
                self.fetch_at(padded(key), self.index.find(key).location()?, &self.times)
            }
            Space::Object => None,
            _ => self.small.fetch(space, key),
        }
    }

    fn fetch_range(&self, space: Space, from: &[u8], until: Option<&[u8]>, max_bytes: usize) -> Vec<Fetch> {
        if space != Space::Object {
            return self.small.database().fetch_range(space, from, until, max_bytes);
        }
        if !self.scans_wait() || until.is_some_and(|until| until <= from) {
            return Vec::new();
        }
        let mut bytes = 0;
        let places = self.index.range(from, until).take_while(|(_, at)| {
            let is_wanted = bytes < max_bytes;
            bytes += at.length();
            is_wanted
        });
        places
            .filter_map(|(head, at)| self.fetch_at(head, at, &self.scan_times))
            .collect()
    }

    fn keep(&self, Fetched(loaded): Fetched) {
        // Meanwhile the key may have been written, and the segment used again.
        let Some(loaded) = loaded.filter(|loaded| self.log.number_at(loaded.at) == Some(loaded.segment)) else {
            return;
        };
        if let Some(cached) = self.recent.peek(loaded.head, loaded.at) {
            self.compare(loaded.at, &cached, loaded.record.as_ref());
        }
        if let Some(record) = loaded.record
            && self.index.find(&record.key).location() == Some(loaded.at)
        {
            self.recent.insert_fetched(loaded.at, record);
        }
    }

    fn scan(&self, space: Space, from: &[u8], until: Option<&[u8]>, visit: &mut Visit<'_>) -> Result<(), EngineError> {
        if until.is_some_and(|until| until <= from) {
            return Ok(());
        }
        if space != Space::Object {
            self.make_room_for_small(BLOCK_BYTES);
            return self.small.scan(space, from, until, &mut |key, value| {
                self.make_room_for_small(key.len() + value.len());
                visit(key, value)
            });
        }
        for (head, at) in self.index.range(from, until) {
            let Some(record) = self.read_for_scan(head, at)? else {
                // The caller sees a damaged record, because no checksum fits to this key and value.
                let is_inside = head[..] >= *from && until.is_none_or(|until| head[..] < *until);
                if is_inside && visit(&head, &[]).is_break() {
                    break;
                }
                continue;
            };
            let is_inside = record.key >= from && until.is_none_or(|until| record.key < until);
            if let Some(value) = record.value.filter(|_| is_inside)
                && visit(&record.key, &value).is_break()
            {
                break;
            }
        }
        Ok(())
    }

    fn take_endangered(&mut self) -> Vec<(Bytes, Bytes)> {
        let cached = |key: Bytes| self.recent.get(&key).map(|value| (key, value));
        self.endangered.take().into_iter().filter_map(cached).collect()
    }

    fn note_damaged(&self, key: &[u8]) {
        if let Some(at) = self.index.find(key).location() {
            self.note_damage_at(at);
        }
    }

    fn check_files(&self) -> FileCheck {
        self.begin_file_check()
    }

    fn apply(&mut self, batch: Batch) -> Result<(), EngineError> {
        batch.check()?;
        self.check_usable()?;
        let bytes = batch.bytes() as u64 + batch.len() as u64 * record::HEADER_BYTES as u64;
        self.room_for(bytes)?;
        self.log.begin(bytes)?;
        // After an error, the index is ahead of the log.
        self.write(batch).inspect_err(|_| self.log.fail())
    }

    fn room(&self) -> Result<(), EngineError> {
        self.check_usable()?;
        self.room_for(self.options.segment_bytes / KEPT_SHARE)
    }

    fn is_behind(&self) -> bool {
        self.small.database().is_behind()
    }

    fn syncer(&self) -> Box<dyn Syncer> {
        Box::new(self.log.syncer())
    }

    fn size(&self) -> EngineSize {
        let small = self.small.database().size().disk_bytes;
        EngineSize {
            disk_bytes: self.log.disk_bytes() + small,
            live_bytes: self.log.used().1 + small,
            cache_limit_bytes: self.options.cache_bytes,
        }
    }

    fn stored(&self) -> Stored {
        Stored {
            objects: Some(self.index.len() as u64),
            bytes: self.log.used().1,
        }
    }
}

fn detached(bytes: &Bytes) -> Bytes {
    Bytes::copy_from_slice(bytes)
}

fn damaged(key: &[u8]) -> EngineError {
    EngineError::Damaged {
        space: Space::Object,
        key: Bytes::copy_from_slice(key),
        detail: "its record in the log is damaged".to_owned(),
    }
}

#[cfg(test)]
mod tests;

#[cfg(test)]
mod histories;
