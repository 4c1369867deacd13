//! The log: batches of records in segments, which are preallocated files.
//!
//! Each batch has the checksum of the previous one, so a reader notices where the log ends, even if the rest of the file holds older
//! batches. Each batch also says what was synced before it. So damage to what was synced is not taken for the end of the log.
//!
//! A segment without live records is used again. Then its blocks exist already, and a sync need not write the file system's journal.

use std::cell::RefCell;
use std::fs::{self, File};
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread::JoinHandle;

use bytes::Bytes;

use super::AppendOptions;
use super::cleaning::Cleaning;
use super::files::LogFiles;
use super::place::{Location, MOST_SEGMENTS, Position};
use super::record::{self, Record};
use super::segment::{
    BATCH_HEADER, BatchHeader, Header, Rest, SEGMENT_HEADER, Segment, Window, create_segment, open_segments, path_of,
    read_into, read_up_to, search, seed_of,
};
use crate::directory::FreeSpace;
use crate::engine::{EngineError, Syncer};

/// Limit of unsynced bytes when a batch begins.
const UNSYNCED_BYTES: u64 = 8 << 20;

/// After a restart, so much of the segment behind the end of the log is searched for batches. That is enough to find one that was written
/// after a sync, unless there are batches of more than 40 MiB.
const SEARCHED_BYTES: u64 = 96 << 20;

/// A new segment is this part of the log, within limits.
const SHARE: u64 = 64;
const LARGEST_SEGMENT: u64 = 1 << 30;

/// Unused segments that are kept. More of them are deleted.
const SPARE_SEGMENTS: usize = 4;

/// How much is read at once after a restart.
const REPLAY_BYTES: usize = 1 << 20;

#[derive(Debug)]
pub(super) struct Log {
    directory: PathBuf,
    /// By slot, which is also the name of the file.
    segments: Vec<Option<Segment>>,
    options: AppendOptions,
    salt: u64,
    /// A random number of this run. See [`BatchHeader::run`].
    run: u64,
    current: usize,
    end: Position,
    /// The next batch, with room for its header.
    pending: Vec<u8>,
    /// Batches since this position are read after a restart, so their segments must stay.
    pinned: Position,
    /// A running check of the files reads the batches since this position, so their segments must stay too.
    checked: RefCell<Weak<Position>>,
    /// A segment that is being created, so that no batch has to wait for it.
    creating: Option<Creating>,
    /// A segment whose file is being deleted, and its slot.
    deleting: Option<(usize, JoinHandle<io::Result<()>>)>,
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Creating {
    slot: usize,
    capacity: u64,
    created: JoinHandle<io::Result<File>>,
}

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    /// Held during a sync. If a write has failed, the system says so to only one of those who sync the file.
    turn: Mutex<()>,
}

#[derive(Debug, Default)]
struct State {
    /// The current segment. Earlier ones are synced.
    file: Option<Arc<File>>,
    /// Bytes written since the log was opened, and how many of them are synced.
    written: u64,
    synced: u64,
    has_failed: bool,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// What is found in the log after a restart.
pub(super) enum Replayed {
    /// The records that follow are in a batch that begins here.
    Batch(Position),
    Record(Record, Location),
    /// All records up to here are synced.
    Synced(Position),
}

pub(super) type Visit<'a> = dyn FnMut(Replayed) -> Result<(), EngineError> + 'a;

impl Log {
    pub(super) fn create(directory: &Path, options: &AppendOptions) -> io::Result<()> {
        let file = create_segment(directory, 0, options.segment_bytes)?;
        Header::new(Position::START, 0, random()).write(&file)?;
        file.sync_all()
    }

    /// Opens the log, and visits all records since `from`. `until` is a later position that is certainly synced.
    pub(super) fn open(
        directory: &Path,
        options: AppendOptions,
        (from, until): (Position, Position),
        visit: &mut Visit<'_>,
    ) -> Result<Log, EngineError> {
        let mut log = Log {
            directory: directory.to_owned(),
            segments: open_segments(directory).map_err(reading)?,
            options,
            salt: 0,
            run: random(),
            current: 0,
            end: from,
            pending: vec![0; BATCH_HEADER],
            pinned: from,
            checked: RefCell::default(),
            creating: None,
            deleting: None,
            shared: Arc::default(),
        };
        log.current = log
            .find(from.segment)
            .ok_or_else(|| corrupt(from, "its segment is missing"))?;
        let header = Header::read(&log.segment(log.current)?.file).map_err(reading)?;
        log.salt = header.map_or(0, |header| header.salt);
        let (read, last) = log.replay(visit)?;
        log.check_end(until)?;
        log.write_again(last)
            .map_err(|error| EngineError::from_io("writing the log", &error))?;
        let file = Some(log.segment(log.current)?.file.clone());
        *log.shared.lock() = State {
            file,
            written: read,
            ..State::default()
        };
        log.segments
            .iter_mut()
            .flatten()
            .for_each(|segment| segment.emptied_at = read);
        Ok(log)
    }

    /// Checks that nothing that was synced is missing at the end of the log. `until` is a position that is certainly synced.
    fn check_end(&self, until: Position) -> Result<(), EngineError> {
        let end = self.end;
        let rest = |segment: &Segment, from: u32, number: u64| {
            let until = segment.capacity.min(u64::from(from) + SEARCHED_BYTES);
            search(&segment.file, (from.into(), until), from, seed_of(self.salt, number)).map_err(reading)
        };
        let rest_of_this = rest(self.segment(self.current)?, end.offset, end.segment)?;
        if rest_of_this == Rest::Synced || end.is_before(&until) {
            return Err(corrupt(end, "a batch is unreadable"));
        }
        for segment in self.segments.iter().flatten().filter(|segment| segment.number == 0) {
            if rest(segment, SEGMENT_HEADER, end.segment + 1)? == Rest::Synced {
                return Err(corrupt(end, "the header of the next segment is missing"));
            }
        }
        if rest_of_this == Rest::Unsynced {
            tracing::info!(
                "The log ends at byte {} of segment {}. What was written after that had not been synced, and is incomplete.",
                end.offset,
                end.segment
            );
        }
        Ok(())
    }

    /// Rewrites the last batches, because they may not be on disk. After a failed sync, they may exist only in the system's memory, and it
    /// would not write them by itself. `last` is where the last batch begins.
    fn write_again(&self, last: u32) -> io::Result<()> {
        let Some(segment) = &self.segments[self.current] else {
            return Ok(());
        };
        let from = u64::from(last).saturating_sub(UNSYNCED_BYTES);
        let bytes = read_up_to(&segment.file, from, (u64::from(self.end.offset) - from) as usize)?;
        segment.file.write_all_at(&bytes, from)
    }

    fn find(&self, number: u64) -> Option<usize> {
        let is_it = |segment: &Option<Segment>| segment.as_ref().is_some_and(|segment| segment.number == number);
        self.segments.iter().position(is_it)
    }

    fn segment(&self, slot: usize) -> Result<&Segment, EngineError> {
        let segment = self.segments.get(slot).and_then(Option::as_ref);
        segment
            .filter(|segment| segment.number > 0)
            .ok_or_else(|| EngineError::Corrupt {
                detail: format!("the segment {slot} of the log is missing"),
            })
    }

    /// Reads batches from `end` on, and moves it to the end of the log. Returns how many bytes it has read, and where the last batch begins.
    fn replay(&mut self, visit: &mut Visit<'_>) -> Result<(u64, u32), EngineError> {
        let (mut read, mut last) = (0, self.end.offset);
        loop {
            let segment = self.segment(self.current)?;
            let seed = seed_of(self.salt, segment.number);
            let mut window = Window::new(segment, REPLAY_BYTES);
            let mut end = self.end;
            while let Some((records, chain)) = window.batch(end.offset, seed, Some(end.chain)).map_err(reading)? {
                visit(Replayed::Batch(end))?;
                let begin = end.offset + BATCH_HEADER as u32;
                let length = records.len();
                for (offset, record) in record::all(records, seed) {
                    let location = Location::new(self.current, begin + offset, record.length());
                    visit(Replayed::Record(record, location))?;
                }
                last = end.offset;
                end = end.after_batch(length, chain);
                read += u64::from(end.offset - last);
            }
            self.end = end;
            // A segment begins only after the previous one is synced.
            let next = end.segment + 1;
            let Some(slot) = self.find(next) else {
                let has_later = self.segments.iter().flatten().any(|segment| segment.number > next);
                return if has_later {
                    Err(corrupt(end, "the next segment is missing"))
                } else {
                    Ok((read, last))
                };
            };
            let header = self.segments[slot].as_ref().map(|segment| Header::read(&segment.file));
            if header.transpose().map_err(reading)?.flatten() != Some(Header::after(end, self.salt)) {
                return Err(corrupt(end, "a batch is unreadable"));
            }
            visit(Replayed::Synced(end))?;
            (self.current, self.end, last) = (slot, end.next_segment(), SEGMENT_HEADER);
        }
    }

    #[cfg(test)]
    pub(super) fn replace_file(&mut self, file: File) {
        self.segments[self.current].as_mut().expect("the current segment").file = Arc::new(file);
    }

    #[cfg(test)]
    pub(super) fn current(&self) -> usize {
        self.current
    }

    pub(super) fn end(&self) -> Position {
        self.end
    }

    /// How many bytes were written since the log was opened.
    pub(super) fn written(&self) -> u64 {
        self.shared.lock().written
    }

    pub(super) fn is_synced(&self, written: u64) -> bool {
        self.shared.lock().synced >= written
    }

    /// Segments before this position are no longer needed for a restart.
    pub(super) fn pin(&mut self, position: Position) {
        self.pinned = position;
    }

    pub(super) fn files(&self) -> LogFiles {
        let since = Arc::new(self.pinned);
        self.checked.replace(Arc::downgrade(&since));
        LogFiles {
            segments: self.segments.clone(),
            salt: self.salt,
            since,
            end: self.end,
        }
    }

    /// Whether a restart would read the batch that has this place.
    pub(super) fn replays(&self, at: Location) -> bool {
        let pinned = (self.pinned.segment, self.pinned.offset);
        self.number_at(at)
            .is_some_and(|segment| (segment, at.offset()) >= pinned)
    }

    pub(super) fn fail(&self) {
        self.shared.lock().has_failed = true;
    }

    pub(super) fn has_failed(&self) -> bool {
        self.shared.lock().has_failed
    }

    pub(super) fn syncer(&self) -> LogSyncer {
        LogSyncer(self.shared.clone())
    }

    /// Prepares a batch of about so many bytes.
    ///
    /// # Errors
    /// If there is no room. No batch was changed then.
    pub(super) fn begin(&mut self, bytes: u64) -> Result<(), EngineError> {
        let needed = bytes + BATCH_HEADER as u64;
        let segment = self.segment(self.current)?;
        if u64::from(self.end.offset) + needed > segment.capacity {
            // Then the header of the next segment proves that this one is whole.
            self.syncer().sync()?;
            let rolled = self.roll(needed);
            rolled.map_err(|error| match EngineError::from_io("a new segment", &error) {
                EngineError::Full { doing, detail, .. } => EngineError::Full {
                    doing,
                    before_writing: true,
                    detail,
                },
                error => error,
            })?;
        }
        if self.unsynced() > UNSYNCED_BYTES {
            self.syncer().sync()
        } else {
            Ok(())
        }
    }

    /// Whether a batch of this size fits into a segment that exists.
    pub(super) fn has_room(&self, bytes: u64) -> bool {
        let needed = bytes + BATCH_HEADER as u64 + u64::from(SEGMENT_HEADER);
        let is_in_current = self.capacity(self.current) >= u64::from(self.end.offset) + needed;
        is_in_current || self.empty().any(|(slot, _)| self.capacity(slot) >= needed)
    }

    fn capacity(&self, slot: usize) -> u64 {
        self.segments[slot].as_ref().map_or(0, |segment| segment.capacity)
    }

    fn unsynced(&self) -> u64 {
        let shared = self.shared.lock();
        shared.written - shared.synced
    }

    /// Goes on in another segment.
    fn roll(&mut self, needed: u64) -> io::Result<()> {
        let needed = needed + u64::from(SEGMENT_HEADER);
        let creating = self.finish_creating();
        let unused = self.unused().find(|slot| self.capacity(*slot) >= needed);
        let slot = match unused {
            Some(slot) => slot,
            None => {
                creating?;
                self.begin_segment(needed)?;
                self.finish_creating()?.ok_or(io::ErrorKind::NotFound)?
            }
        };
        let Some(segment) = &mut self.segments[slot] else {
            return Err(io::ErrorKind::NotFound.into());
        };
        let next = self.end.next_segment();
        Header::after(self.end, self.salt).write(&segment.file)?;
        segment.number = next.segment;
        segment.is_spoiled = false;
        self.shared.lock().file = Some(segment.file.clone());
        (self.current, self.end) = (slot, next);
        Ok(())
    }

    /// The slots of the segments that can be used again.
    fn unused(&self) -> impl Iterator<Item = usize> {
        let synced = self.shared.lock().synced;
        let is_unused = move |(slot, segment): (usize, &Segment)| (segment.emptied_at <= synced).then_some(slot);
        self.empty().filter_map(is_unused)
    }

    /// The segments that can be used again after a sync, and their slots.
    fn empty(&self) -> impl Iterator<Item = (usize, &Segment)> {
        let slots = self.segments.iter().enumerate();
        let others = slots.filter_map(|(slot, segment)| Some((slot, segment.as_ref()?)));
        let needed = self.checked.borrow().upgrade().map_or(self.pinned, |since| *since);
        others.filter(move |(slot, segment)| {
            *slot != self.current && segment.records == 0 && segment.number < needed.segment
        })
    }

    /// Adds the segment that was being created, once it exists.
    pub(super) fn add_created(&mut self) {
        if self
            .creating
            .as_ref()
            .is_some_and(|creating| creating.created.is_finished())
        {
            // If it could not be created, the batch that needs it says so.
            let _ = self.finish_creating();
        }
    }

    /// Begins to create the next segment in time, if none can be used again. Deletes surplus ones, one after the other.
    pub(super) fn tend_segments(&mut self) {
        self.delete_surplus();
        let is_half_full = u64::from(self.end.offset) > self.capacity(self.current) / 2;
        if is_half_full && self.creating.is_none() && self.unused().next().is_none() {
            // If this fails, the batch that needs the segment says so.
            let _ = self.begin_segment(0);
        }
    }

    fn delete_surplus(&mut self) {
        if self.deleting.as_ref().is_some_and(|(_, thread)| !thread.is_finished()) {
            return;
        }
        self.deleting = None;
        let surplus = self.unused().nth(SPARE_SEGMENTS);
        if let Some(slot) = surplus {
            let path = path_of(&self.directory, slot);
            // Freeing a large file can take a second. If there is no thread, the segment stays.
            let deleted = std::thread::Builder::new()
                .name("annulus-segment".to_owned())
                .spawn(move || fs::remove_file(path));
            if let Ok(thread) = deleted {
                self.segments[slot] = None;
                self.deleting = Some((slot, thread));
            }
        }
    }

    /// Begins to create a segment of at least this size.
    fn begin_segment(&mut self, needed: u64) -> io::Result<()> {
        let all: u64 = self.segments.iter().flatten().map(|segment| segment.capacity).sum();
        let smallest = self.options.segment_bytes;
        let room = FreeSpace::of(&self.directory)?
            .bytes
            .saturating_sub(self.options.reserve_bytes);
        // On a disk that is almost full, a small segment is better than none.
        let capacity = (all / SHARE).clamp(smallest, LARGEST_SEGMENT).min(room);
        let capacity = capacity.max(smallest / SHARE).max(needed);
        let is_deleting = |slot| self.deleting.as_ref().is_some_and(|(deleting, _)| *deleting == slot);
        let mut slots = self.segments.iter().enumerate();
        let free = slots.find_map(|(slot, segment)| (segment.is_none() && !is_deleting(slot)).then_some(slot));
        let slot = free.unwrap_or(self.segments.len());
        if slot == MOST_SEGMENTS {
            return Err(io::Error::other("the log has too many segments"));
        }
        let directory = self.directory.clone();
        let created = std::thread::Builder::new()
            .name("annulus-segment".to_owned())
            .spawn(move || create_segment(&directory, slot, capacity))?;
        self.creating = Some(Creating {
            slot,
            capacity,
            created,
        });
        Ok(())
    }

    /// Waits for the segment that is being created, and returns its slot.
    fn finish_creating(&mut self) -> io::Result<Option<usize>> {
        let Some(Creating {
            slot,
            capacity,
            created,
        }) = self.creating.take()
        else {
            return Ok(None);
        };
        let file = created
            .join()
            .map_err(|_| io::Error::other("a thread has panicked"))??;
        let segment = Some(Segment::new(file, 0, capacity));
        match self.segments.get_mut(slot) {
            Some(free) => *free = segment,
            None => self.segments.push(segment),
        }
        Ok(Some(slot))
    }

    /// Adds a record to the batch.
    pub(super) fn add(&mut self, head: record::Head, key: &[u8], value: Option<&[u8]>) -> Location {
        let offset = self.end.offset + self.pending.len() as u32;
        let seed = seed_of(self.salt, self.end.segment);
        let length = record::put(&mut self.pending, seed, head, key, value);
        Location::new(self.current, offset, length)
    }

    /// Writes the batch.
    pub(super) fn commit(&mut self) -> Result<(), EngineError> {
        let begin = self.end.offset;
        let header = BatchHeader {
            length: (self.pending.len() - BATCH_HEADER) as u32,
            synced: (u64::from(begin).saturating_sub(self.unsynced()) as u32).max(SEGMENT_HEADER),
            run: self.run,
            previous: self.end.chain,
        };
        let chain = header.put(&mut self.pending, seed_of(self.salt, self.end.segment));
        let segment = self.segment(self.current)?;
        let written = segment.file.write_all_at(&self.pending, self.end.offset.into());
        written.map_err(|error| EngineError::from_io("writing the log", &error))?;
        self.end = self.end.after_batch(self.pending.len() - BATCH_HEADER, chain);
        self.shared.lock().written += u64::from(self.end.offset - begin);
        self.pending.truncate(BATCH_HEADER);
        // A large batch needs its memory only once.
        self.pending.shrink_to(REPLAY_BYTES);
        Ok(())
    }

    /// Reads a record. `Ok(None)` if it is damaged.
    ///
    /// # Errors
    /// If the disk fails. That is no damage: damaged records are deleted, but the disk may return this one later.
    pub(super) fn read(&self, at: Location) -> Result<Option<Record>, EngineError> {
        let pending = (at.slot() == self.current && at.offset() >= self.end.offset)
            .then(|| (at.offset() - self.end.offset) as usize);
        if let Some(begin) = pending {
            let bytes = self.pending.get(begin..).unwrap_or_default();
            let seed = seed_of(self.salt, self.end.segment);
            return Ok(record::parse(&Bytes::copy_from_slice(bytes), seed));
        }
        let segment = self.segment(at.slot())?;
        let seed = seed_of(self.salt, segment.number);
        read_record(&segment.file, at, seed, vec![0; at.length()])
            .map_err(|error| EngineError::from_io("reading the log", &error))
    }

    /// A function that reads a record into a buffer, on any thread.
    pub(super) fn reader(&self, at: Location) -> Option<impl FnOnce(Vec<u8>) -> Option<Record> + use<>> {
        let segment = self.segment(at.slot()).ok()?;
        let (file, seed) = (segment.file.clone(), seed_of(self.salt, segment.number));
        Some(move |buffer| read_record(&file, at, seed, buffer).ok().flatten())
    }

    /// The number of the segment that has this place now.
    pub(super) fn number_at(&self, at: Location) -> Option<u64> {
        self.segment(at.slot()).ok().map(|segment| segment.number)
    }

    /// Counts a record that the index refers to.
    ///
    /// # Errors
    /// If its segment is missing.
    pub(super) fn retain(&mut self, at: Location) -> Result<(), EngineError> {
        self.segment(at.slot())?;
        if let Some(segment) = &mut self.segments[at.slot()] {
            segment.records += 1;
            segment.bytes += at.length() as u64;
        }
        Ok(())
    }

    /// The index no longer refers to this record.
    pub(super) fn release(&mut self, at: Location) {
        if let Some(segment) = self.segments.get_mut(at.slot()).and_then(Option::as_mut) {
            segment.records = segment.records.saturating_sub(1);
            segment.bytes = segment.bytes.saturating_sub(at.length() as u64);
            if segment.records == 0 {
                segment.emptied_at = self.shared.lock().written + self.pending.len() as u64;
            }
        }
    }

    pub(super) fn disk_bytes(&self) -> u64 {
        self.segments.iter().flatten().map(|segment| segment.capacity).sum()
    }

    /// The size of the segments with live records, and of these records.
    pub(super) fn used(&self) -> (u64, u64) {
        let used = || self.segments.iter().flatten().filter(|segment| segment.records > 0);
        (
            used().map(|segment| segment.capacity).sum(),
            used().map(|segment| segment.bytes).sum(),
        )
    }

    /// The segment with the smallest part of live records, if at least a quarter of it is garbage.
    pub(super) fn emptiest(&self) -> Option<Cleaning> {
        let sealed = self.segments.iter().enumerate().filter_map(|(slot, segment)| {
            let segment = segment.as_ref()?;
            let is_sealed = (1..self.pinned.segment).contains(&segment.number) && !segment.is_spoiled;
            (is_sealed && segment.records > 0 && segment.bytes * 4 < segment.capacity * 3)
                .then(|| (segment.bytes * 1000 / segment.capacity, slot))
        });
        let (_, slot) = sealed.min()?;
        let segment = self.segments[slot].as_ref()?;
        Some(Cleaning::new(slot, segment, seed_of(self.salt, segment.number)))
    }

    /// Whether cleaning could not read all live records of the segment in this slot.
    pub(super) fn is_spoiled(&self, slot: usize) -> bool {
        self.segment(slot).is_ok_and(|segment| segment.is_spoiled)
    }

    /// The records of the next batch. `None` at the end of the segment, if the rest is unreadable, and if the slot has another segment now.
    pub(super) fn next_batch(&mut self, cleaning: &mut Cleaning) -> Option<Vec<(Record, Location)>> {
        let segment = self.segments.get_mut(cleaning.slot).and_then(Option::as_mut);
        let segment = segment.filter(|segment| segment.number == cleaning.number)?;
        let records = cleaning.next_batch();
        if records.is_none() {
            segment.is_spoiled = segment.records > 0;
        }
        records
    }
}

/// `None` if the record is damaged.
fn read_record(file: &File, at: Location, seed: u64, buffer: Vec<u8>) -> io::Result<Option<Record>> {
    read_into(file, at.offset().into(), buffer).map(|bytes| record::parse(&bytes, seed))
}

impl Drop for Log {
    fn drop(&mut self) {
        // The threads must not change the files of a log that is opened next.
        let _ = self.finish_creating();
        if let Some((_, thread)) = self.deleting.take() {
            let _ = thread.join();
        }
    }
}

/// Makes the batches of the log durable.
#[derive(Debug)]
pub(super) struct LogSyncer(Arc<Shared>);

impl Syncer for LogSyncer {
    fn sync(&mut self) -> Result<(), EngineError> {
        let _turn = self.0.turn.lock().unwrap_or_else(PoisonError::into_inner);
        let (file, written) = {
            let state = self.0.lock();
            if state.has_failed {
                return Err(EngineError::stopped());
            }
            (state.file.clone(), state.written)
        };
        let synced = file.map_or(Ok(()), |file| file.sync_data());
        let mut state = self.0.lock();
        match synced {
            Ok(()) => {
                state.synced = written;
                Ok(())
            }
            // Do not retry: the kernel may have dropped the dirty pages, and a second `fdatasync` would succeed without them.
            Err(error) => {
                state.has_failed = true;
                Err(EngineError::from_io("fdatasync", &error))
            }
        }
    }
}

/// A random number from the operating system.
fn random() -> u64 {
    RandomState::new().hash_one(0)
}

pub(super) fn reading(error: io::Error) -> EngineError {
    match error.kind() {
        io::ErrorKind::InvalidData => EngineError::Corrupt {
            detail: error.to_string(),
        },
        _ => EngineError::from_io("reading the log", &error),
    }
}

pub(super) fn corrupt(at: Position, why: &str) -> EngineError {
    EngineError::Corrupt {
        detail: format!(
            "the log is damaged at byte {} of segment {}: {why}",
            at.offset, at.segment
        ),
    }
}
