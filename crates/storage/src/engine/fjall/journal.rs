//! Checks fjall's journals before fjall opens them: cuts a torn tail to whole batches, and reports any other damage as an error.
//! Also checks them while the database is open.
//!
//! fjall 3.1 itself truncates a journal at the first entry that it cannot decode, even in a sealed journal or before batches that
//! were synced. And it fails to open if a batch decodes but has a wrong checksum, as a torn tail may.
//!
//! A journal consists of batches, followed by zeros up to its preallocated size. A batch is `Start(count, number)`, `count` times
//! `Item`, and `End(xxh3 of the items)`.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use xxhash_rust::xxh3::Xxh3;

use super::super::zeros::{used_length, written_end};
use super::super::{Batch, EngineError};

/// Limit of unsynced bytes in the journal when a batch begins. Damage followed by a whole batch at a greater distance is in the
/// synced part.
pub(super) const UNSYNCED_BYTES: u64 = 8 << 20;

const BUFFER_BYTES: usize = 256 << 10;

const START: u8 = 1;
const ITEM: u8 = 2;
const END: u8 = 3;
const NOT_COMPRESSED: u8 = 0;
const MAGIC: [u8; 4] = *b"FJL\x03";

/// Tag, number of items, batch number.
const START_BYTES: usize = 1 + 4 + 8;
/// Tag, value type, compression, keyspace, and the lengths of the key, the value and the compressed value.
const ITEM_BYTES: usize = 1 + 1 + 1 + 8 + 2 + 4 + 4;
/// Tag, checksum, magic.
const END_BYTES: usize = 1 + 8 + 4;

pub(super) fn length(batch: &Batch) -> u64 {
    (START_BYTES + batch.len() * ITEM_BYTES + batch.bytes() + END_BYTES) as u64
}

/// The active journal: the one with the highest number.
///
/// It contains all batches applied before this call, except those in older journals, which fjall has synced.
pub(super) fn newest(directory: &Path) -> io::Result<Option<(u64, PathBuf)>> {
    Ok(all(directory)?.pop())
}

/// Disk space used by the journals. Their length is greater, because they are preallocated.
pub(super) fn disk_bytes(directory: &Path) -> io::Result<u64> {
    let sizes = all(directory)?
        .into_iter()
        .filter_map(|(_, path)| fs::metadata(path).ok());
    Ok(sizes.map(|metadata| metadata.blocks() * 512).sum())
}

fn all(directory: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory)? {
        let name = entry?.file_name();
        let number = name.to_str().and_then(|name| name.strip_suffix(".jnl"));
        if let Some(number) = number.and_then(|number| number.parse().ok()) {
            found.push((number, directory.join(&name)));
        }
    }
    found.sort_unstable();
    Ok(found)
}

/// Checks all journals, and cuts the newest one after its last whole batch. Returns the number of the last batch. The database must not be open.
pub(super) fn repair(directory: &Path) -> Result<Option<u64>, EngineError> {
    let reading = |error: io::Error| EngineError::from_io("reading the journals", &error);
    let mut journals = all(directory).map_err(reading)?;
    let Some((_, path)) = journals.pop() else {
        return Ok(None);
    };
    let mut last = None;
    for (_, sealed) in journals {
        let end = find_end(&sealed).map_err(reading)?;
        if let Tail::Damage { at, .. } = end.tail {
            return Err(damaged(&sealed, at));
        }
        last = end.last_batch.or(last);
    }
    let end = find_end(&path).map_err(reading)?;
    let last = end.last_batch.or(last);
    write_again(&path, end.unsynced).map_err(|error| EngineError::from_io("writing the journal", &error))?;
    match end.tail {
        Tail::Zeros => Ok(last),
        Tail::Damage { at, synced: true } => Err(damaged(&path, at)),
        Tail::Damage { at, synced: false } => {
            tracing::warn!(
                journal = %path.display(),
                at,
                "The end of the journal is unreadable and was cut off. After a power failure, it held only writes that were \
                 not synced. Otherwise the disk has damaged it. Missing writes are fetched from other owners, if there are any."
            );
            cut(&path, at).map_err(|error| EngineError::from_io("cutting the journal", &error))?;
            Ok(last)
        }
    }
}

/// Opens the journals, oldest first. They stay readable if fjall deletes them.
pub(super) fn open_all(directory: &Path) -> io::Result<Vec<(PathBuf, File)>> {
    let mut journals = Vec::new();
    for (_, path) in all(directory)? {
        match File::open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            opened => journals.push((path, opened?)),
        }
    }
    Ok(journals)
}

/// Checks the journals of an open database, and returns the numbers of their batches in ascending order. Batches from number `next` on may be half written.
pub(super) fn check(journals: &[(PathBuf, File)], next: u64) -> Result<Vec<u64>, EngineError> {
    let reading = |error: io::Error| EngineError::from_io("reading the journals", &error);
    // The upper bound keeps garbage from passing for a later batch.
    let is_later = |number: u64| (next..next + u64::from(u32::MAX)).contains(&number);
    let mut numbers = Vec::new();
    for (path, file) in journals {
        let (mut input, mut at) = (BufReader::with_capacity(BUFFER_BYTES, file), 0);
        while let Some(batch) = read_batch(&mut input).map_err(reading)? {
            // No checksum covers the number.
            if numbers.last() >= Some(&batch.number) {
                return Err(damaged(path, at));
            }
            numbers.push(batch.number);
            at += batch.length;
        }
        if !has_only_zeros(file, at).map_err(reading)? && !number_at(file, at).is_some_and(is_later) {
            return Err(damaged(path, at));
        }
    }
    Ok(numbers)
}

/// The number of the first batch, if it is whole. This moves the file's position.
pub(super) fn first_batch(mut file: &File) -> io::Result<Option<u64>> {
    file.rewind()?;
    Ok(read_batch(&mut BufReader::new(file))?.map(|batch| batch.number))
}

/// Fails if tables have a later batch than the journals. A power loss cannot cause that, because fjall syncs the journal first.
pub(super) fn check_end(last: Option<u64>, last_in_tables: Option<u64>) -> Result<(), EngineError> {
    if last.is_some() && last < last_in_tables {
        let detail = "the journals have lost their end".to_owned();
        return Err(EngineError::Corrupt { detail });
    }
    Ok(())
}

/// The number of the batch that begins here, even if the rest of it is missing.
fn number_at(file: &File, at: u64) -> Option<u64> {
    let mut start = [0; START_BYTES];
    file.read_exact_at(&mut start, at).ok()?;
    (start[0] == START).then(|| number_in(&start))
}

fn number_in(start: &[u8; START_BYTES]) -> u64 {
    u64::from_le_bytes(std::array::from_fn(|byte| start[5 + byte]))
}

fn damaged(path: &Path, at: u64) -> EngineError {
    EngineError::Corrupt {
        detail: format!("the journal {} is damaged at byte {at}", path.display()),
    }
}

/// If a sync has failed, this part may be only in the system's memory, and the system would not write it by itself.
fn write_again(path: &Path, part: Range<u64>) -> io::Result<()> {
    let file = File::options().read(true).write(true).open(path)?;
    let mut bytes = vec![0; (part.end - part.start) as usize];
    file.read_exact_at(&mut bytes, part.start)?;
    file.write_all_at(&bytes, part.start)
}

fn cut(path: &Path, at: u64) -> io::Result<()> {
    let file = File::options().write(true).open(path)?;
    file.set_len(at)?;
    file.sync_all()
}

enum Tail {
    /// Only zeros follow the last whole batch.
    Zeros,
    /// Something else follows. `synced` if a later batch proves that it had been synced.
    Damage { at: u64, synced: bool },
}

/// How a journal ends.
struct End {
    /// The number of the last whole batch.
    last_batch: Option<u64>,
    /// The bytes of the whole batches that may be unsynced.
    unsynced: Range<u64>,
    tail: Tail,
}

fn find_end(path: &Path) -> io::Result<End> {
    let mut input = BufReader::with_capacity(BUFFER_BYTES, File::open(path)?);
    let (mut at, mut last, mut last_batch) = (0, 0, None);
    while let Some(batch) = read_batch(&mut input)? {
        (last, at, last_batch) = (at, at + batch.length, Some(batch.number));
    }
    let tail = if has_only_zeros(input.get_ref(), at)? {
        Tail::Zeros
    } else {
        input.seek(SeekFrom::Start(at))?;
        let mut rest = Vec::new();
        input.read_to_end(&mut rest)?;
        let synced = has_batch(&rest[..used_length(&rest)], UNSYNCED_BYTES as usize + 1);
        Tail::Damage { at, synced }
    };
    Ok(End {
        last_batch,
        unsynced: last.saturating_sub(UNSYNCED_BYTES)..at,
        tail,
    })
}

/// This moves the file's position.
fn has_only_zeros(mut file: &File, from: u64) -> io::Result<bool> {
    let length = written_end(file).saturating_sub(from);
    file.seek(SeekFrom::Start(from))?;
    let mut input = BufReader::with_capacity(BUFFER_BYTES, file.take(length));
    loop {
        let bytes = input.fill_buf()?;
        let length = bytes.len();
        if length == 0 || used_length(bytes) > 0 {
            return Ok(length == 0);
        }
        input.consume(length);
    }
}

/// Whether a whole batch begins in `bytes` at `from` or later. A batch can only begin after the magic that ends the previous one.
fn has_batch(bytes: &[u8], from: usize) -> bool {
    let later = bytes.get(from.saturating_sub(MAGIC.len())..).unwrap_or_default();
    later
        .windows(MAGIC.len())
        .enumerate()
        .filter(|(_, window)| *window == MAGIC)
        .any(|(at, _)| matches!(read_batch(&mut &later[at + MAGIC.len()..]), Ok(Some(_))))
}

struct WholeBatch {
    number: u64,
    length: u64,
}

/// `None` if there is no whole batch.
fn read_batch(input: &mut impl Read) -> io::Result<Option<WholeBatch>> {
    match try_batch(input) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        read => read,
    }
}

fn try_batch(input: &mut impl Read) -> io::Result<Option<WholeBatch>> {
    let start = read::<START_BYTES>(input)?;
    if start[0] != START {
        return Ok(None);
    }
    let mut length = (START_BYTES + END_BYTES) as u64;
    let mut hash = Xxh3::new();
    for _ in 0..u32::from_le_bytes([start[1], start[2], start[3], start[4]]) {
        let head = read::<ITEM_BYTES>(input)?;
        if head[0] != ITEM || head[2] != NOT_COMPRESSED {
            return Ok(None);
        }
        hash.update(&head);
        let key = u16::from_le_bytes([head[11], head[12]]);
        let value = u32::from_le_bytes([head[17], head[18], head[19], head[20]]);
        let body = u64::from(key) + u64::from(value);
        hash_bytes(input, body, &mut hash)?;
        length += ITEM_BYTES as u64 + body;
    }
    let end = read::<END_BYTES>(input)?;
    let whole = end[0] == END && end[1..9] == hash.digest().to_le_bytes() && end[9..] == MAGIC;
    let number = number_in(&start);
    Ok(whole.then_some(WholeBatch { number, length }))
}

fn read<const N: usize>(input: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    input.read_exact(&mut bytes)?;
    Ok(bytes)
}

fn hash_bytes(input: &mut impl Read, mut count: u64, hash: &mut Xxh3) -> io::Result<()> {
    let mut piece = [0; 4096];
    while count > 0 {
        let piece = &mut piece[..count.min(4096) as usize];
        input.read_exact(piece)?;
        hash.update(piece);
        count -= piece.len() as u64;
    }
    Ok(())
}
