//! The index of objects: where the log has the latest record of each key.
//!
//! Most keys take 16 bytes and their share of a tree: nine bytes of the key, and the record's location. For objects, these nine bytes
//! are the number of copies and the position, which is a hash of the whole key. So they almost always differ. Reading a record shows
//! whether it belongs to the key. Keys that do share nine bytes are kept *apart*, whole.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use super::place::Location;

/// The first bytes of a key that decide where the index keeps it.
pub(super) const HEAD_BYTES: usize = 9;

#[derive(Debug, Default)]
pub(super) struct Index {
    /// By the first byte of the key, and the next eight.
    heads: BTreeMap<u8, BTreeMap<u64, Location>>,
    /// Keys that are shorter than a head, and those whose head belongs to several keys.
    apart: BTreeMap<Bytes, Location>,
}

/// The head of a key, and its new location. `None` if the key was deleted.
pub(super) type Change = ([u8; HEAD_BYTES], Option<Location>);

/// Where the index would have a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Found {
    /// The record may belong to another key with the same head.
    Head(Option<Location>),
    Apart(Option<Location>),
}

impl Found {
    pub(super) fn location(self) -> Option<Location> {
        let (Found::Head(at) | Found::Apart(at)) = self;
        at
    }
}

impl Index {
    pub(super) fn find(&self, key: &[u8]) -> Found {
        match head_of(key) {
            Some((first, rest)) if !self.is_shared(&key[..HEAD_BYTES]) => {
                let heads = self.heads.get(&first);
                Found::Head(heads.and_then(|heads| heads.get(&rest)).copied())
            }
            _ => Found::Apart(self.apart.get(key).copied()),
        }
    }

    /// Whether the keys with this head are kept apart.
    fn is_shared(&self, head: &[u8]) -> bool {
        let from = (Bound::Included(head), Bound::Unbounded);
        let first = self.apart.range::<[u8], _>(from).next();
        first.is_some_and(|(key, _)| key.starts_with(head))
    }

    /// Changes the location of a key, and returns the previous one. `None` removes the key.
    pub(super) fn set(&mut self, key: &Bytes, is_apart: bool, at: Option<Location>) -> Option<Location> {
        let head = head_of(key);
        match (is_apart, at) {
            (false, Some(at)) => head.and_then(|(first, rest)| self.heads.entry(first).or_default().insert(rest, at)),
            (false, None) => self.remove_head(head),
            (true, None) => self.apart.remove(key),
            (true, Some(at)) => {
                let before = self.remove_head(head);
                self.apart.insert(key.clone(), at).or(before)
            }
        }
    }

    /// Applies changes to keys that are not apart. In the order of their heads, this is several times as fast.
    pub(super) fn set_all(&mut self, changes: &mut Vec<Change>) {
        changes.sort_by_key(|(head, _)| *head);
        for (head, at) in changes.drain(..) {
            let (first, rest) = split(head);
            match at {
                Some(at) => self.heads.entry(first).or_default().insert(rest, at),
                None => self.remove_head(Some((first, rest))),
            };
        }
    }

    fn remove_head(&mut self, head: Option<(u8, u64)>) -> Option<Location> {
        let (first, rest) = head?;
        self.heads.get_mut(&first)?.remove(&rest)
    }

    pub(super) fn len(&self) -> usize {
        self.heads.values().map(BTreeMap::len).sum::<usize>() + self.apart.len()
    }

    pub(super) fn locations(&self) -> impl Iterator<Item = Location> {
        let heads = self.heads.values().flat_map(BTreeMap::values);
        heads.chain(self.apart.values()).copied()
    }

    /// The records of the keys from `from` to `until`, in key order, each with the head of its key. The first and last ones may be
    /// outside.
    pub(super) fn range<'a>(
        &'a self,
        from: &'a [u8],
        until: Option<&'a [u8]>,
    ) -> impl Iterator<Item = ([u8; HEAD_BYTES], Location)> + 'a {
        let mut heads = self
            .heads(padded(from), until.map_or([u8::MAX; HEAD_BYTES], padded))
            .peekable();
        let apart = (Bound::Included(from), until.map_or(Bound::Unbounded, Bound::Excluded));
        let mut apart = self.apart.range::<[u8], _>(apart).peekable();
        std::iter::from_fn(move || {
            let is_head_next = match (heads.peek(), apart.peek()) {
                (Some((head, _)), Some((key, _))) => head[..] < key[..],
                (head, _) => head.is_some(),
            };
            if is_head_next {
                heads.next()
            } else {
                apart.next().map(|(key, at)| (padded(key), *at))
            }
        })
    }

    /// The heads between these two, including both.
    pub(super) fn heads(
        &self,
        from: [u8; HEAD_BYTES],
        until: [u8; HEAD_BYTES],
    ) -> impl Iterator<Item = ([u8; HEAD_BYTES], Location)> {
        let ((first, from), (last, until)) = (split(from), split(until));
        self.heads.range(first..=last).flat_map(move |(byte, heads)| {
            let from = if *byte == first { from } else { 0 };
            let until = if *byte == last { until } else { u64::MAX };
            let byte = *byte;
            heads
                .range(from..=until)
                .map(move |(rest, at)| (join(byte, *rest), *at))
        })
    }

    /// The keys that are kept apart, from this one on.
    pub(super) fn apart(&self, from: &[u8]) -> impl Iterator<Item = (&Bytes, Location)> {
        let range = (Bound::Included(from), Bound::Unbounded);
        self.apart.range::<[u8], _>(range).map(|(key, at)| (key, *at))
    }

    /// Adds heads in ascending order.
    pub(super) fn extend(&mut self, heads: Vec<([u8; HEAD_BYTES], Location)>) {
        let mut heads = heads.into_iter().map(|(head, at)| (split(head), at)).peekable();
        while let Some(((first, _), _)) = heads.peek() {
            let first = *first;
            let same = std::iter::from_fn(|| heads.next_if(|((byte, _), _)| *byte == first));
            let same: BTreeMap<u64, Location> = same.map(|((_, rest), at)| (rest, at)).collect();
            self.heads.entry(first).or_default().extend(same);
        }
    }
}

fn head_of(key: &[u8]) -> Option<(u8, u64)> {
    key.first_chunk::<HEAD_BYTES>().map(|head| split(*head))
}

fn split([first, rest @ ..]: [u8; HEAD_BYTES]) -> (u8, u64) {
    (first, u64::from_be_bytes(rest))
}

fn join(first: u8, rest: u64) -> [u8; HEAD_BYTES] {
    let mut head = [first; HEAD_BYTES];
    head[1..].copy_from_slice(&rest.to_be_bytes());
    head
}

/// The smallest head of a key that is not less than this one.
pub(super) fn padded(key: &[u8]) -> [u8; HEAD_BYTES] {
    std::array::from_fn(|at| key.get(at).copied().unwrap_or(0))
}
