//! Reads the keys of a point. Every file that it needs is read and checked before the first key comes out.

use std::io;

use bytes::Bytes;

use crate::backup::{Backup, Point};
use crate::body::{Section, sections, state};
use crate::error::Error;
use crate::file::damaged;
use crate::files::name_of;
use crate::place::Place;
use crate::sort::{Merge, RUN_BYTES, Sorted, Sorter};
use crate::timeline::{Change, StoredKey, Timeline};

/// Some keys of a bucket.
#[derive(Clone, Debug)]
pub enum Wanted {
    /// Those that begin with these bytes, which may be none.
    Prefix(Vec<u8>),
    /// This one.
    Key(Vec<u8>),
}

impl Wanted {
    /// All keys.
    pub const ALL: Wanted = Wanted::Prefix(Vec::new());

    /// Whether a key is among them.
    pub fn has(&self, key: &[u8]) -> bool {
        match self {
            Wanted::Prefix(prefix) => key.starts_with(prefix),
            Wanted::Key(wanted) => key == wanted,
        }
    }
}

/// Which keys to read.
#[derive(Clone, Debug)]
pub struct Selection {
    /// `None` for all buckets.
    pub bucket: Option<String>,
    /// The keys in each of them.
    pub keys: Wanted,
}

/// Which points to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Points {
    /// Only the given one.
    One,
    /// All later ones too.
    UntilNewest,
}

/// The sorted records of some keys.
pub struct Keys {
    sorted: Sorted,
    timeline: Timeline,
}

/// [`Keys`] that can still get records.
pub(crate) struct Unsorted {
    sorter: Sorter,
    pub(crate) timeline: Timeline,
}

impl Unsorted {
    /// Adds the wanted keys of a file. `is_needed` selects its pages by bucket and generation.
    pub(crate) fn add(
        &mut self,
        file: u64,
        body: Bytes,
        wanted: &Wanted,
        is_needed: impl Fn(&str, u64) -> bool,
    ) -> Result<(), Error> {
        let mut name = Vec::new();
        for section in sections(body) {
            if let Section::Page {
                bucket,
                generation,
                keys,
            } = section.map_err(|error| damaged(&name_of(file), error))?
                && is_needed(&bucket, generation)
            {
                for (key, object) in keys.iter().filter(|(key, _)| wanted.has(key)) {
                    write_name(&mut name, &bucket, key);
                    self.sorter.add(&name, (file, generation), object)?;
                }
            }
        }
        Ok(())
    }

    pub(crate) fn sort(self) -> Result<Keys, Error> {
        Ok(Keys {
            sorted: self.sorter.finish()?,
            timeline: self.timeline,
        })
    }
}

impl<P: Place> Backup<P> {
    /// Reads and checks the files of a point. `progress` gets the bytes that are done, and their total.
    pub async fn keys(
        &self,
        point: &Point,
        selection: &Selection,
        points: Points,
        progress: &dyn Fn(u64, u64),
    ) -> Result<Keys, Error> {
        self.unsorted(point, selection, points, progress).await?.sort()
    }

    pub(crate) async fn unsorted(
        &self,
        point: &Point,
        selection: &Selection,
        points: Points,
        progress: &dyn Fn(u64, u64),
    ) -> Result<Unsorted, Error> {
        let is_selected = |bucket: &str| selection.bucket.as_ref().is_none_or(|selected| selected == bucket);
        let own = point.header.number;
        let last = match points {
            Points::One => own,
            Points::UntilNewest => self
                .check_newest()
                .map(|()| self.newest().map_or(own, |newest| newest.file.max(own)))?,
        };
        // A generation that is still incomplete at the point may be that of later ones.
        let generations = point.header.buckets.iter().filter(|(bucket, _)| is_selected(bucket));
        let generations =
            generations.flat_map(|(_, both)| both.current.iter().chain(both.next.iter().filter(|_| last > own)));
        let first = generations.map(|generation| generation.start).fold(own, u64::min);
        let sizes = self.files.list_all(first..=last).await?;
        let is_needed = |bucket: &str, file: u64, generation: u64| {
            let current = point.buckets.get(bucket).map(|current| current.id);
            let is_later = || last > own && (file > own || current < Some(generation));
            is_selected(bucket) && (current == Some(generation) || is_later())
        };
        let mut unsorted = Unsorted {
            sorter: Sorter::new(RUN_BYTES),
            timeline: Timeline::default(),
        };
        let (mut done, total) = (0, sizes.values().sum());
        let scanned = self.files.scan(sizes, |number, size, file| {
            let (header, body) = file?;
            if number == own || (number > own && header.own_point().is_some()) {
                unsorted.timeline.add(
                    &header,
                    if number == own { point.time_ms } else { header.time_ms },
                    is_selected,
                );
            }
            unsorted.add(number, body, &selection.keys, |bucket, generation| {
                is_needed(bucket, number, generation)
            })?;
            done += size;
            progress(done, total);
            Ok(())
        });
        scanned.await.map(|()| unsorted)
    }
}

/// No bucket's name has the byte 0, so the keys of each bucket stay together.
fn write_name(name: &mut Vec<u8>, bucket: &str, key: &[u8]) {
    name.clear();
    [bucket.as_bytes(), &[0], key]
        .iter()
        .for_each(|part| name.extend_from_slice(part));
}

impl Keys {
    /// The keys of a bucket from `start` on, in order. Do not go on after an error.
    pub fn of_bucket<'a>(
        &'a self,
        bucket: &'a str,
        start: &[u8],
    ) -> Result<impl Iterator<Item = Result<StoredKey, Error>> + use<'a>, Error> {
        let mut merge = self.merge_from(bucket, start)?;
        Ok(std::iter::from_fn(move || {
            self.next_key(&mut merge, bucket, |_| {}).transpose()
        }))
    }

    /// Passes on the changes of the first key of a bucket, the oldest first.
    pub fn changes_of_first(&self, bucket: &str, on_change: impl FnMut(Change<'_>)) -> Result<(), Error> {
        self.next_key(&mut self.merge_from(bucket, b"")?, bucket, on_change)
            .map(drop)
    }

    fn merge_from(&self, bucket: &str, start: &[u8]) -> io::Result<Merge<'_>> {
        let mut name = Vec::new();
        write_name(&mut name, bucket, start);
        self.sorted.from(&name)
    }

    fn next_key(
        &self,
        merge: &mut Merge<'_>,
        bucket: &str,
        on_change: impl FnMut(Change<'_>),
    ) -> Result<Option<StoredKey>, Error> {
        let Some(key) = key_in(merge, bucket).map(Bytes::copy_from_slice) else {
            return Ok(None);
        };
        let mut replay = self.timeline.replay(bucket, key.clone(), on_change);
        while key_in(merge, bucket) == Some(&key)
            && let Some(record) = merge.pop()?
        {
            let decoded = state(Bytes::copy_from_slice(&record.object));
            let (object, hidden) = decoded.map_err(|error| damaged(&name_of(record.file), error))?;
            replay.add(record.file, record.generation, object, &hidden);
        }
        Ok(Some(replay.finish()))
    }
}

/// The key of the next record, if that is in this bucket.
fn key_in<'m>(merge: &'m Merge<'_>, bucket: &str) -> Option<&'m [u8]> {
    merge.peek()?.strip_prefix(bucket.as_bytes())?.strip_prefix(&[0])
}
