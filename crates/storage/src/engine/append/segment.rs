//! The files of the log: what a segment and a batch look like, and how they are read.
//!
//! A segment begins with its number, the checksum of the last batch before it, and where that batch ended. A batch begins with its length,
//! what was synced before it, the checksum of the previous batch, and its own.
//!
//! All checksums depend on the segment's number and on a random number of the engine, its *salt*. So neither an older batch nor a value
//! that a client has made up passes for a batch.

use std::fs::{self, File};
use std::io;
use std::num::NonZeroU64;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use rustix::fs::{Advice, FallocateFlags};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::place::{MOST_SEGMENTS, Position};
use crate::directory::sync_directory;
use crate::engine::zeros::{used_length, written_end};

const SEGMENT_MAGIC: [u8; 8] = *b"ANNULOG\x02";
pub(super) const SEGMENT_HEADER: u32 = 48;
pub(super) const BATCH_HEADER: usize = 40;
/// Batches begin at multiples of this, so that they can be searched for.
const ALIGNMENT: usize = 8;

/// How much is read at once in a search.
const SEARCH_BYTES: usize = 1 << 20;

/// The beginning of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) number: u64,
    /// The checksum of the last batch before it.
    pub(super) chain: u64,
    /// Where the previous segment ended.
    pub(super) previous_end: u32,
    pub(super) salt: u64,
}

#[derive(Clone, Debug)]
pub(super) struct Segment {
    pub(super) file: Arc<File>,
    /// 0 if it was never used.
    pub(super) number: u64,
    pub(super) capacity: u64,
    /// The live records and their length.
    pub(super) records: u64,
    pub(super) bytes: u64,
    /// How much had been written to the log when the last live record went.
    pub(super) emptied_at: u64,
    /// Whether a part of it is unreadable.
    pub(super) is_spoiled: bool,
}

impl Segment {
    pub(super) fn new(file: File, number: u64, capacity: u64) -> Segment {
        Segment {
            file: Arc::new(file),
            number,
            capacity,
            records: 0,
            bytes: 0,
            emptied_at: 0,
            is_spoiled: false,
        }
    }
}

/// The beginning of a batch.
#[derive(Clone, Copy, Debug)]
pub(super) struct BatchHeader {
    /// The length of its records.
    pub(super) length: u32,
    /// When it was written, the segment was synced up to this offset.
    pub(super) synced: u32,
    /// A random number, chosen each time the log is opened. If a lost batch is written again, its checksum differs, so the batches that
    /// followed the lost one no longer fit.
    pub(super) run: u64,
    /// The checksum of the previous batch.
    pub(super) previous: u64,
}

impl BatchHeader {
    /// Writes the header in front of the records, and returns the checksum of the batch. `seed` is that of the segment.
    pub(super) fn put(&self, batch: &mut [u8], seed: u64) -> u64 {
        let (header, records) = batch.split_at_mut(BATCH_HEADER);
        header[..4].copy_from_slice(&self.length.to_le_bytes());
        header[4..8].copy_from_slice(&self.synced.to_le_bytes());
        header[8..16].copy_from_slice(&self.run.to_le_bytes());
        header[16..24].copy_from_slice(&self.previous.to_le_bytes());
        header[24..32].copy_from_slice(&xxh3_64_with_seed(records, seed).to_le_bytes());
        let chain = xxh3_64_with_seed(&header[..32], seed);
        header[32..].copy_from_slice(&chain.to_le_bytes());
        chain
    }

    /// Parses a header, and returns it with the checksums of the records and of the whole batch. `None` if these bytes are not a valid
    /// header.
    fn parse(header: &[u8], seed: u64) -> Option<(BatchHeader, u64, u64)> {
        let (word, half) = (|at| word_at(header, at), |at| word_at(header, at) as u32);
        let chain = word(32);
        (xxh3_64_with_seed(&header[..32], seed) == chain).then(|| {
            let header = BatchHeader {
                length: half(0),
                synced: half(4),
                run: word(8),
                previous: word(16),
            };
            (header, word(24), chain)
        })
    }
}

/// Where the next batch begins.
pub(super) fn aligned(offset: usize) -> usize {
    offset.next_multiple_of(ALIGNMENT)
}

/// The seed of all checksums in a segment.
pub(super) fn seed_of(salt: u64, number: u64) -> u64 {
    xxh3_64_with_seed(&number.to_le_bytes(), salt)
}

/// A part of a segment in memory.
#[derive(Clone, Debug)]
pub(super) struct Window {
    file: Arc<File>,
    /// How much is read at once.
    size: usize,
    begin: u64,
    bytes: Bytes,
}

impl Window {
    pub(super) fn new(segment: &Segment, size: usize) -> Window {
        Window {
            file: segment.file.clone(),
            size,
            begin: 0,
            bytes: Bytes::new(),
        }
    }

    /// `None` if these bytes are not in memory.
    fn part(&self, offset: u64, length: usize) -> Option<Bytes> {
        let begin = offset.checked_sub(self.begin)? as usize;
        (begin + length <= self.bytes.len()).then(|| self.bytes.slice(begin..begin + length))
    }

    fn take(&mut self, offset: u64, length: usize) -> io::Result<Option<Bytes>> {
        if let Some(part) = self.part(offset, length) {
            return Ok(Some(part));
        }
        self.bytes = read_up_to(&self.file, offset, length.max(self.size))?;
        self.begin = offset;
        Ok(self.part(offset, length))
    }

    /// Whether [`Window::batch`] needs no read.
    pub(super) fn has_batch(&self, offset: u32, seed: u64) -> bool {
        self.part(offset.into(), BATCH_HEADER).is_some_and(|header| {
            let length = BatchHeader::parse(&header, seed).map_or(0, |(header, ..)| header.length as usize);
            self.part(offset.into(), BATCH_HEADER + length).is_some()
        })
    }

    /// Reads the records of a batch, and returns them with its checksum. `None` if there is no whole batch that follows `previous`.
    pub(super) fn batch(&mut self, offset: u32, seed: u64, previous: Option<u64>) -> io::Result<Option<(Bytes, u64)>> {
        let header = self.take(offset.into(), BATCH_HEADER)?;
        let Some((header, sum, chain)) = header.and_then(|header| BatchHeader::parse(&header, seed)) else {
            return Ok(None);
        };
        if previous.is_some_and(|previous| previous != header.previous) {
            return Ok(None);
        }
        let batch = self.take(offset.into(), BATCH_HEADER + header.length as usize)?;
        Ok(batch
            .map(|batch| batch.slice(BATCH_HEADER..))
            .filter(|records| xxh3_64_with_seed(records, seed) == sum)
            .map(|records| (records, chain)))
    }
}

/// What follows the end of the log in its segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rest {
    Nothing,
    /// Batches that may never have been synced.
    Unsynced,
    /// A batch whose header proves that data behind the apparent end was synced. So the log is damaged there.
    Synced,
}

/// Searches for batches between these offsets. `end` is where the log ends.
pub(super) fn search(file: &File, (from, until): (u64, u64), end: u32, seed: u64) -> io::Result<Rest> {
    let mut rest = Rest::Nothing;
    let mut at = aligned(from as usize) as u64;
    let written = until.min(written_end(file));
    while at < written {
        let bytes = read_up_to(file, at, SEARCH_BYTES + BATCH_HEADER)?;
        let searched = SEARCH_BYTES.min(bytes.len().saturating_sub(BATCH_HEADER));
        for begin in (0..searched.min(used_length(&bytes))).step_by(ALIGNMENT) {
            // Most of a segment is records or zeros. This is faster than their checksums.
            let synced = word_at(&bytes, begin) >> 32;
            if synced < u64::from(SEGMENT_HEADER) || synced > at + begin as u64 {
                continue;
            }
            match BatchHeader::parse(&bytes[begin..begin + BATCH_HEADER], seed) {
                Some((header, ..)) if header.synced > end => return Ok(Rest::Synced),
                Some(_) => rest = Rest::Unsynced,
                None => {}
            }
        }
        if bytes.len() < SEARCH_BYTES {
            break;
        }
        at += SEARCH_BYTES as u64;
    }
    // Most of this is empty. While it is cached in large pages, each small write there makes a whole one dirty.
    let _ = rustix::fs::fadvise(file, from, NonZeroU64::new(until - from.min(until)), Advice::DontNeed);
    Ok(rest)
}

fn word_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(std::array::from_fn(|byte| bytes[at + byte]))
}

pub(super) fn read_up_to(file: &File, offset: u64, length: usize) -> io::Result<Bytes> {
    read_into(file, offset, vec![0; length])
}

/// The result is shorter than the buffer if the file ends.
pub(super) fn read_into(file: &File, offset: u64, mut bytes: Vec<u8>) -> io::Result<Bytes> {
    let mut filled = 0;
    while filled < bytes.len() {
        match file.read_at(&mut bytes[filled..], offset + filled as u64) {
            Ok(0) => break,
            Ok(read) => filled += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    bytes.truncate(filled);
    Ok(bytes.into())
}

pub(super) fn path_of(directory: &Path, slot: usize) -> PathBuf {
    directory.join(format!("{slot}.segment"))
}

pub(super) fn create_segment(directory: &Path, slot: usize, capacity: u64) -> io::Result<File> {
    let path = path_of(directory, slot);
    let created = File::options()
        .read(true)
        .write(true)
        .create(true)
        .truncate(true)
        .open(&path);
    let created = created.and_then(|file| reserve(file, capacity));
    if created.is_err() {
        // Otherwise it would keep the space that there was.
        let _ = fs::remove_file(path);
    }
    let file = created?;
    file.sync_all()?;
    sync_directory(directory)?;
    Ok(file)
}

fn reserve(file: File, capacity: u64) -> io::Result<File> {
    if let Err(error) = rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, capacity) {
        // Not every file system can do it. Then syncs are slower.
        match io::Error::from(error) {
            error if error.kind() == io::ErrorKind::Unsupported => file.set_len(capacity)?,
            error => return Err(error),
        }
    }
    Ok(file)
}

pub(super) fn open_segments(directory: &Path) -> io::Result<Vec<Option<Segment>>> {
    let mut segments = Vec::new();
    for entry in fs::read_dir(directory)? {
        let name = entry?.file_name();
        let slot = name.to_str().and_then(|name| name.strip_suffix(".segment"));
        let Some(slot) = slot
            .and_then(|slot| slot.parse::<usize>().ok())
            .filter(|slot| *slot < MOST_SEGMENTS)
        else {
            continue;
        };
        let file = File::options().read(true).write(true).open(path_of(directory, slot))?;
        let number = Header::read(&file)?.map_or(0, |header| header.number);
        let capacity = file.metadata()?.len();
        if segments.len() <= slot {
            segments.resize_with(slot + 1, || None);
        }
        segments[slot] = Some(Segment::new(file, number, capacity));
    }
    Ok(segments)
}

impl Header {
    /// The header of the segment that begins at this position. `previous_end` is where the previous segment ended.
    pub(super) fn new(position: Position, previous_end: u32, salt: u64) -> Header {
        Header {
            number: position.segment,
            chain: position.chain,
            previous_end,
            salt,
        }
    }

    /// The header of the segment that follows one that ends at this position.
    pub(super) fn after(end: Position, salt: u64) -> Header {
        Header::new(end.next_segment(), end.offset, salt)
    }

    pub(super) fn write(&self, file: &File) -> io::Result<()> {
        let mut header = Vec::from(SEGMENT_MAGIC);
        for word in [self.number, self.chain, self.previous_end.into(), self.salt] {
            header.extend_from_slice(&word.to_le_bytes());
        }
        header.extend_from_slice(&xxh3_64(&header).to_le_bytes());
        file.write_all_at(&header, 0)
    }

    /// `None` if the segment was never used.
    ///
    /// # Errors
    /// [`io::ErrorKind::InvalidData`] if the header is damaged.
    pub(super) fn read(file: &File) -> io::Result<Option<Header>> {
        let header = read_up_to(file, 0, SEGMENT_HEADER as usize)?;
        if header.len() < SEGMENT_HEADER as usize || header.iter().all(|byte| *byte == 0) {
            return Ok(None);
        }
        let (word, sum) = (|at| word_at(&header, at), word_at(&header, 40));
        if header[..8] != SEGMENT_MAGIC || xxh3_64(&header[..40]) != sum {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the header of a segment is damaged",
            ));
        }
        Ok(Some(Header {
            number: word(8),
            chain: word(16),
            previous_end: word(24) as u32,
            salt: word(32),
        }))
    }
}
