//! The files in a place: numbered ones, which never change, and `latest`.
//!
//! `latest` is a header without a body. It has the points since the newest numbered file, while nothing has changed. It also saves listing all
//! files. A backup is whole without it.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;
use futures_util::future::join_all;

use crate::error::Error;
use crate::file::{Cipher, Head, damaged, head_bytes};
use crate::header::Header;
use crate::place::Place;

pub(crate) const LATEST: &str = "latest";
const SUFFIX: &str = ".backup";
/// Most headers are shorter.
const USUAL_HEAD_BYTES: usize = 16 << 10;
/// So many files, or so many bytes, are read at the same time.
const FILES_AT_ONCE: usize = 32;
const BYTES_AT_ONCE: u64 = 32 << 20;

pub(crate) fn name_of(number: u64) -> String {
    format!("{number:012}{SUFFIX}")
}

/// Whether a backup has files with such a name.
pub fn is_file_of_backup(name: &str) -> bool {
    name == LATEST || name.contains(SUFFIX)
}

pub(crate) struct Files<P> {
    pub(crate) place: P,
    pub(crate) cipher: Option<Box<dyn Cipher>>,
}

/// The newest state of a backup.
#[derive(Debug)]
pub(crate) struct Newest {
    pub(crate) header: Header,
    /// That of file `header.number`.
    pub(crate) checksum: String,
    /// Why the files after that one cannot be read, if there are any.
    pub(crate) damage: Option<Error>,
    /// Whether `latest` names a later file, which is gone.
    pub(crate) is_cut: bool,
}

impl<P: Place> Files<P> {
    /// The sizes of the numbered files from this one on.
    pub(crate) async fn list(&self, first: u64) -> Result<BTreeMap<u64, u64>, Error> {
        let numbered = |(name, size): (String, u64)| {
            let number = name.strip_suffix(SUFFIX)?.parse().ok()?;
            (name == name_of(number)).then_some((number, size))
        };
        let names = self.place.list(&name_of(first.saturating_sub(1))).await?;
        Ok(names.into_iter().filter_map(numbered).collect())
    }

    /// The sizes of these files. Fails if one is missing or empty.
    pub(crate) async fn list_all(&self, numbers: RangeInclusive<u64>) -> Result<BTreeMap<u64, u64>, Error> {
        let mut sizes = self.list(*numbers.start()).await?;
        sizes.retain(|number, _| numbers.contains(number));
        match first_lost(numbers, &sizes) {
            Some(number) if sizes.contains_key(&number) => Err(damaged(&name_of(number), "it is empty")),
            Some(number) => Err(Error::Missing(name_of(number))),
            None => Ok(sizes),
        }
    }

    pub(crate) async fn exists(&self, number: u64) -> Result<bool, Error> {
        Ok(self.place.read(&name_of(number), Some(1)).await?.is_some())
    }

    async fn read(&self, name: &str, limit: Option<usize>) -> Result<Bytes, Error> {
        let content = self.place.read(name, limit).await?;
        content.ok_or_else(|| Error::Missing(name.to_owned()))
    }

    fn head_of(&self, number: u64, content: &[u8]) -> Result<Head, Error> {
        let name = name_of(number);
        let head = Head::decode(&name, content, self.cipher.as_deref())?;
        if head.header.number != number {
            return Err(damaged(
                &name,
                format!("it is a copy of {}", name_of(head.header.number)),
            ));
        }
        Ok(head)
    }

    pub(crate) async fn head(&self, number: u64) -> Result<Head, Error> {
        let name = name_of(number);
        let mut start = self.read(&name, Some(USUAL_HEAD_BYTES)).await?;
        if head_bytes(&start) > start.len() {
            start = self.read(&name, Some(head_bytes(&start))).await?;
        }
        self.head_of(number, &start)
    }

    /// A numbered file, and its body.
    pub(crate) async fn whole(&self, number: u64) -> Result<(Head, Bytes), Error> {
        self.unpack(number, &self.read(&name_of(number), None).await?)
    }

    fn unpack(&self, number: u64, content: &[u8]) -> Result<(Head, Bytes), Error> {
        let head = self.head_of(number, content)?;
        let body = head.body(&name_of(number), content, self.cipher.as_deref())?;
        Ok((head, body))
    }

    pub(crate) async fn latest(&self) -> Result<Head, Error> {
        let content = self.read(LATEST, None).await?;
        let head = Head::decode(LATEST, &content, self.cipher.as_deref())?;
        head.body(LATEST, &content, self.cipher.as_deref()).map(|_| head)
    }

    /// Fails with [`Error::Empty`] if there is no numbered file.
    pub(crate) async fn newest(&self) -> Result<Newest, Error> {
        let latest = unless_flawed(self.latest().await)?.map(|head| head.header);
        let named = latest.as_ref().map_or(0, |latest| latest.number);
        let mut numbers = self.list(named).await?;
        if numbers.is_empty() {
            numbers = self.list(0).await?;
        }
        let (last, mut damage) = (*numbers.keys().next_back().ok_or(Error::Empty)?, None);
        while let Some((number, _)) = numbers.pop_last() {
            match self.head(number).await {
                Ok(Head { header, checksum, .. }) => {
                    let latest = latest.filter(|latest| latest.previous == checksum);
                    return Ok(Newest {
                        header: latest.unwrap_or(header),
                        checksum,
                        damage,
                        is_cut: named > last,
                    });
                }
                // Retention has deleted all before it, or too much is lost.
                Err(Error::Missing(_)) if numbers.is_empty() => break,
                Err(error) if error.is_about_a_file() => damage = damage.or(Some(error)),
                Err(error) => return Err(error),
            }
            if numbers.is_empty() {
                numbers = self.list(0).await?;
                numbers.split_off(&number);
            }
        }
        Err(damage.unwrap_or(Error::Empty))
    }

    /// The header of the last of these files whose time is not after `time_ms`. A flawed file does no harm unless it may be that one.
    pub(crate) async fn last_until(&self, numbers: RangeInclusive<u64>, time_ms: u64) -> Result<Option<Header>, Error> {
        let (mut low, mut high, mut found) = (*numbers.start(), numbers.end() + 1, None);
        while low < high {
            let middle = low + (high - low) / 2;
            let (mut readable, mut flaw) = (None, None);
            for number in (middle..high).chain((low..middle).rev()) {
                match self.head(number).await {
                    Ok(head) => readable = Some(head.header),
                    Err(error) if error.is_about_a_file() => flaw = flaw.or(Some(error)),
                    Err(error) => return Err(error),
                }
                if readable.is_some() {
                    break;
                }
            }
            match readable {
                Some(header) if header.time_ms <= time_ms => (low, found) = (header.number + 1, Some(header)),
                Some(header) => high = header.number,
                None => return Err(flaw.expect("some file was tried")),
            }
        }
        Ok(found)
    }

    /// Passes on these files in order, each with its size. A file that does not follow the one before it counts as damaged.
    pub(crate) async fn scan(
        &self,
        sizes: impl IntoIterator<Item = (u64, u64)>,
        mut visit: impl FnMut(u64, u64, Result<(Header, Bytes), Error>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let (mut sizes, mut previous) = (sizes.into_iter().peekable(), None::<(u64, String)>);
        while sizes.peek().is_some() {
            let mut bytes = 0;
            let mut batch = Vec::new();
            while batch.len() < FILES_AT_ONCE
                && bytes < BYTES_AT_ONCE
                && let Some((number, size)) = sizes.next()
            {
                bytes += size;
                batch.push((number, size, name_of(number)));
            }
            let contents = join_all(batch.iter().map(|(_, _, name)| self.read(name, None))).await;
            for ((number, size, name), content) in batch.into_iter().zip(contents) {
                let before = previous.take().filter(|(before, _)| before + 1 == number);
                let file = content
                    .and_then(|content| self.unpack(number, &content))
                    .and_then(|(head, body)| {
                        previous = Some((number, head.checksum));
                        if before.is_some_and(|(_, checksum)| checksum != head.header.previous) {
                            let why = format!(
                                "it does not follow {}; one of the two is from another backup",
                                name_of(number - 1)
                            );
                            return Err(damaged(&name, why));
                        }
                        Ok((head.header, body))
                    });
                visit(number, size, file)?;
            }
        }
        Ok(())
    }
}

/// The first of these files that is missing or empty. A copy that was interrupted leaves such files.
pub(crate) fn first_lost(mut numbers: RangeInclusive<u64>, sizes: &BTreeMap<u64, u64>) -> Option<u64> {
    numbers.find(|number| sizes.get(number).is_none_or(|size| *size == 0))
}

/// `None` for a file that is missing or damaged.
pub(crate) fn unless_flawed<T>(read: Result<T, Error>) -> Result<Option<T>, Error> {
    match read {
        Err(error) if error.is_about_a_file() => Ok(None),
        read => read.map(Some),
    }
}
