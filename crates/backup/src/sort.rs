//! Sorts more records than fit into memory. Sorted runs go to a temporary file that has no name, so nothing stays if the process is killed.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{self, Write as _};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;

use annulus_causality::{DecodeError, Reader, put_bytes, put_varint};
use bytes::Bytes;

/// The records of one run take this much memory.
pub(crate) const RUN_BYTES: usize = 48 << 20;
/// While the runs are merged, each has one block in memory.
const BLOCK_BYTES: usize = 64 << 10;

/// One state of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    /// Records are sorted by this, and otherwise stay in the order in which they were added.
    pub(crate) name: Bytes,
    pub(crate) file: u64,
    pub(crate) generation: u64,
    pub(crate) object: Bytes,
}

enum Content {
    InMemory(Bytes),
    InFile { offset: u64, length: usize },
}

struct Block {
    last_name: Vec<u8>,
    content: Content,
}

pub(crate) struct Sorter {
    run_bytes: usize,
    /// The encoded records of the run that grows, and where each one's name and the whole of it are.
    buffer: Vec<u8>,
    index: Vec<(Range<usize>, Range<usize>)>,
    sorted: Sorted,
    file_bytes: u64,
}

#[derive(Default)]
pub(crate) struct Sorted {
    file: Option<File>,
    runs: Vec<Vec<Block>>,
}

impl Sorter {
    pub(crate) fn new(run_bytes: usize) -> Sorter {
        Sorter {
            run_bytes,
            buffer: Vec::new(),
            index: Vec::new(),
            sorted: Sorted::default(),
            file_bytes: 0,
        }
    }

    pub(crate) fn add(&mut self, name: &[u8], (file, generation): (u64, u64), object: &[u8]) -> io::Result<()> {
        let start = self.buffer.len();
        put_bytes(&mut self.buffer, name);
        let name = self.buffer.len() - name.len()..self.buffer.len();
        put_varint(&mut self.buffer, file);
        put_varint(&mut self.buffer, generation);
        put_bytes(&mut self.buffer, object);
        self.index.push((name, start..self.buffer.len()));
        if self.buffer.len() + size_of_val(&self.index[..]) < self.run_bytes {
            return Ok(());
        }
        if self.sorted.file.is_none() {
            self.sorted.file = Some(tempfile::tempfile()?);
        }
        self.end_run()
    }

    /// If a single run was enough, it stays in memory.
    pub(crate) fn finish(mut self) -> io::Result<Sorted> {
        self.end_run().map(|()| self.sorted)
    }

    fn end_run(&mut self) -> io::Result<()> {
        let buffer = &self.buffer;
        self.index
            .sort_by(|one, other| buffer[one.0.clone()].cmp(&buffer[other.0.clone()]));
        let (mut run, mut block) = (Vec::new(), Vec::new());
        for (at, (name, record)) in self.index.iter().enumerate() {
            block.extend_from_slice(&buffer[record.clone()]);
            if block.len() < BLOCK_BYTES && at + 1 < self.index.len() {
                continue;
            }
            let content = match &mut self.sorted.file {
                None => Content::InMemory(Bytes::copy_from_slice(&block)),
                Some(file) => {
                    file.write_all(&block)?;
                    let (offset, length) = (self.file_bytes, block.len());
                    self.file_bytes += length as u64;
                    Content::InFile { offset, length }
                }
            };
            let last_name = buffer[name.clone()].to_vec();
            run.push(Block { last_name, content });
            block.clear();
        }
        self.sorted.runs.push(run);
        self.buffer.clear();
        self.index.clear();
        Ok(())
    }
}

impl Sorted {
    /// The records whose names are not less than `start`.
    pub(crate) fn from(&self, start: &[u8]) -> io::Result<Merge<'_>> {
        let mut merge = Merge {
            file: self.file.as_ref(),
            cursors: Vec::new(),
            heap: BinaryHeap::new(),
        };
        for (number, run) in self.runs.iter().enumerate() {
            merge.cursors.push(Cursor {
                blocks: &run[run.partition_point(|block| &block.last_name[..] < start)..],
                reader: Reader::new(Bytes::new()),
            });
            merge.advance(number)?;
        }
        while merge.peek().is_some_and(|name| name < start) {
            merge.pop()?;
        }
        Ok(merge)
    }
}

struct Cursor<'a> {
    /// Those after the one that is being read.
    blocks: &'a [Block],
    reader: Reader,
}

/// Reads all runs at once.
pub(crate) struct Merge<'a> {
    file: Option<&'a File>,
    cursors: Vec<Cursor<'a>>,
    /// The next name of each run. The rest of its record is next in the run's reader.
    heap: BinaryHeap<Reverse<(Bytes, usize)>>,
}

impl Merge<'_> {
    /// The name of the next record.
    pub(crate) fn peek(&self) -> Option<&[u8]> {
        self.heap.peek().map(|next| &next.0.0[..])
    }

    /// The record is a part of its block, so copy what you keep.
    pub(crate) fn pop(&mut self) -> io::Result<Option<Record>> {
        let Some(Reverse((name, run))) = self.heap.pop() else {
            return Ok(None);
        };
        let record = rest(name, &mut self.cursors[run].reader).map_err(io::Error::other)?;
        self.advance(run)?;
        debug_assert!(
            self.peek().is_none_or(|next| *next >= *record.name),
            "each run is sorted"
        );
        Ok(Some(record))
    }

    fn advance(&mut self, run: usize) -> io::Result<()> {
        let cursor = &mut self.cursors[run];
        if cursor.reader.is_empty() {
            let Some(block) = cursor.blocks.split_off_first() else {
                return Ok(());
            };
            cursor.reader = Reader::new(match &block.content {
                Content::InMemory(bytes) => bytes.clone(),
                Content::InFile { offset, length } => {
                    let mut bytes = vec![0; *length];
                    let file = self.file.expect("a block in the file has been written to it");
                    file.read_exact_at(&mut bytes, *offset)?;
                    bytes.into()
                }
            });
        }
        let name = cursor.reader.bytes("name").map_err(io::Error::other)?;
        self.heap.push(Reverse((name, run)));
        Ok(())
    }
}

fn rest(name: Bytes, reader: &mut Reader) -> Result<Record, DecodeError> {
    Ok(Record {
        name,
        file: reader.varint("file")?,
        generation: reader.varint("generation")?,
        object: reader.bytes("object")?,
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use proptest::{collection::vec, prelude::*};

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn equals_a_stable_sort(
            given in vec((vec(0..3_u8, 0..4), 0..40_000_usize), 0..40),
            start in vec(0..3_u8, 0..3),
            run_bytes in prop_oneof![Just(1), Just(200_000), Just(RUN_BYTES)],
        ) {
            let (mut sorter, mut expected) = (Sorter::new(run_bytes), Vec::new());
            for (file, (name, size)) in (0..).zip(given) {
                let record = Record { name: name.into(), file, generation: 7, object: vec![file as u8; size].into() };
                sorter.add(&record.name, (file, 7), &record.object).unwrap();
                expected.extend((record.name >= start).then_some(record));
            }
            expected.sort_by(|one, other| one.name.cmp(&other.name));
            let sorted = sorter.finish().unwrap();
            let mut merge = sorted.from(&start).unwrap();
            prop_assert!(std::iter::from_fn(|| merge.pop().unwrap()).eq(expected));
        }
    }
}
