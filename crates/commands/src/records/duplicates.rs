//! Finds a key that comes twice among any number of keys. It sorts their hashes, in a temporary file if they are many.

use std::{
    cmp::Reverse,
    collections::BinaryHeap,
    fs::File,
    io::{self, BufWriter, Write as _},
    ops::Range,
    os::unix::fs::FileExt as _,
};

use xxhash_rust::xxh3::xxh3_128;

/// The hash of a key, and then its position in big endian, so that the bytes sort by both.
type Entry = [u8; HASH_BYTES + size_of::<u64>()];
const HASH_BYTES: usize = 16;

/// Keys that are sorted in memory. They take 24 MiB.
pub(super) const RUN: usize = 1 << 20;
/// Entries that are read from a run at a time. A billion keys then take 6 MiB.
const BLOCK: usize = 256;

pub(super) struct Duplicates {
    run: usize,
    count: u64,
    entries: Vec<Entry>,
    /// Sorted runs of `run` entries.
    spilled: Option<File>,
}

/// The positions of two equal keys. The first key has position 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pair {
    pub(super) first: u64,
    pub(super) second: u64,
}

impl Duplicates {
    pub(super) fn new(run: usize) -> Self {
        Self {
            run,
            count: 0,
            entries: Vec::new(),
            spilled: None,
        }
    }

    pub(super) fn add(&mut self, key: &[u8]) -> io::Result<()> {
        if self.entries.len() == self.run {
            self.spill()?;
        }
        let mut entry = Entry::default();
        entry[..HASH_BYTES].copy_from_slice(&xxh3_128(key).to_be_bytes());
        entry[HASH_BYTES..].copy_from_slice(&self.count.to_be_bytes());
        self.entries.push(entry);
        self.count += 1;
        Ok(())
    }

    fn spill(&mut self) -> io::Result<()> {
        let file = match self.spilled.take() {
            Some(file) => file,
            None => tempfile::tempfile()?,
        };
        self.entries.sort_unstable();
        let mut writer = BufWriter::new(self.spilled.insert(file));
        self.entries.drain(..).try_for_each(|entry| writer.write_all(&entry))?;
        writer.flush()
    }

    /// The pair whose second key comes first.
    pub(super) fn finish(mut self) -> io::Result<Option<Pair>> {
        let mut search = Search::default();
        if self.spilled.is_some() {
            self.spill()?;
        }
        match &self.spilled {
            Some(file) => merge(file, self.run as u64, self.count, &mut search)?,
            None => {
                self.entries.sort_unstable();
                self.entries.iter().for_each(|entry| search.see(*entry));
            }
        }
        Ok(search.found)
    }
}

/// Looks at the entries in their order.
#[derive(Default)]
struct Search {
    previous: Option<Entry>,
    found: Option<Pair>,
}

impl Search {
    fn see(&mut self, entry: Entry) {
        let position = |entry: Entry| u64::from_be_bytes(*entry.last_chunk().expect("an entry ends with its position"));
        if let Some(previous) = self.previous.replace(entry)
            && previous[..HASH_BYTES] == entry[..HASH_BYTES]
            && self.found.is_none_or(|found| position(entry) < found.second)
        {
            self.found = Some(Pair {
                first: position(previous),
                second: position(entry),
            });
        }
    }
}

fn merge(file: &File, run: u64, count: u64, search: &mut Search) -> io::Result<()> {
    let begin = |index| Run {
        unread: index * run..count.min((index + 1) * run),
        block: Vec::new(),
    };
    let mut runs: Vec<Run> = (0..count.div_ceil(run)).map(begin).collect();
    let mut heads = BinaryHeap::new();
    for (index, run) in runs.iter_mut().enumerate() {
        heads.extend(run.next(file)?.map(|entry| Reverse((entry, index))));
    }
    while let Some(Reverse((entry, index))) = heads.pop() {
        search.see(entry);
        heads.extend(runs[index].next(file)?.map(|entry| Reverse((entry, index))));
    }
    Ok(())
}

struct Run {
    /// Its entries in the file.
    unread: Range<u64>,
    /// The next one is the last.
    block: Vec<Entry>,
}

impl Run {
    fn next(&mut self, file: &File) -> io::Result<Option<Entry>> {
        if self.block.is_empty() {
            let count = (self.unread.end - self.unread.start).min(BLOCK as u64);
            self.block.resize(count as usize, Entry::default());
            file.read_exact_at(
                self.block.as_flattened_mut(),
                self.unread.start * size_of::<Entry>() as u64,
            )?;
            self.block.reverse();
            self.unread.start += count;
        }
        Ok(self.block.pop())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn find(keys: impl IntoIterator<Item = u32>, run: usize) -> Option<Pair> {
        let mut duplicates = Duplicates::new(run);
        for key in keys {
            duplicates.add(&key.to_be_bytes()).expect("added");
        }
        duplicates.finish().expect("finished")
    }

    #[test]
    fn runs_of_several_blocks_are_read_to_their_ends() {
        assert_eq!(find(0..2000, 700), None);
        for first in (0..2000).step_by(97) {
            let found = find((0..2000).chain([first]), 700).expect("a pair");
            assert_eq!((found.first, found.second), (first.into(), 2000));
        }
    }

    proptest! {
        #[test]
        fn the_first_repetition_is_found(keys in prop::collection::vec(0..400_u32, 0..40), run in 1..50_usize) {
            let pair = |second: usize| {
                let first = keys[..second].iter().position(|key| *key == keys[second])?;
                Some(Pair { first: first as u64, second: second as u64 })
            };
            prop_assert_eq!(find(keys.clone(), run), (0..keys.len()).find_map(pair));
        }
    }
}
