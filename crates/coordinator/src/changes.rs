//! Requests for the changes of a bucket, and their answers.

use std::ops::RangeInclusive;
use std::sync::OnceLock;
use std::time::Duration;

use annulus_causality::{Export, Object, Origin, Version};
use annulus_ring::{Bucket, Key, Position};
use bytes::Bytes;

use crate::backup::HiddenChanges;

/// Most events in one page of changes, without the marks of a snapshot.
pub const MAX_CHANGES: usize = 1000;

/// A request for one page of a bucket's changes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChangesRequest {
    /// The bucket.
    pub bucket: Bucket,
    /// Where the page begins.
    pub since: Since,
    /// Return only changes of keys with this prefix. May be empty.
    pub prefix: Bytes,
    /// Return only changes of these keys.
    pub part: Part,
    /// Whether events have values.
    pub values: Values,
    /// Return at most this many events, from 1 to [`MAX_CHANGES`].
    pub limit: usize,
    /// If there is no change yet, wait this long for the first one.
    pub wait: Duration,
}

/// Where a page of changes begins.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Since {
    /// With the present state of the bucket.
    Beginning,
    /// With the next change.
    Now,
    /// Where an earlier page ended.
    Token(String),
}

/// Whether events have values.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Values {
    /// They have values.
    Included,
    /// The `value` of each version is empty.
    LeftOut,
    /// Each event is a [`KeyState::Exported`], for a linked cluster.
    Exported {
        /// The bucket that follows.
        receiver: Origin,
        /// A page of the present state has events for these keys even if they do not exist.
        held: HeldKeys,
        /// What the link tells about itself.
        follower: Follower,
    },
    /// Each event is a [`KeyState::Digest`], for a link of this cluster. Only for [`Since::Beginning`].
    Digests {
        /// The page begins with this key.
        from: Bytes,
    },
    /// Each event is a [`KeyState::Object`], for a backup.
    Objects,
}

impl Values {
    /// Whether the reader joins what it gets, like a replica. A cluster that has lost writes must not serve it as if it had not.
    pub fn are_joined(&self) -> bool {
        matches!(self, Values::Exported { .. } | Values::Objects)
    }

    /// Whether events show keys as a read does, by the bucket's `conflicts`.
    pub fn are_shown(&self) -> bool {
        matches!(self, Values::Included | Values::LeftOut)
    }

    /// Whether all owners of a key must answer, instead of one.
    pub fn needs_all_owners(&self) -> bool {
        matches!(self, Values::Exported { held, .. } if matches!(held.asked, Asked::Named | Asked::Ends))
    }
}

/// What a link tells its source about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Follower {
    /// The link has compared all keys since this [loss](crate::Losses::last) of the source.
    pub checked_loss: u64,
    /// The token of [`Asked::Ends`], if the link waits until it has read so far.
    pub barrier: Option<String>,
}

/// The keys that a linked cluster has, from the beginning of a page on.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct HeldKeys {
    /// The keys.
    pub keys: Vec<Key>,
    /// It may have further ones from here on, so the page must end before. `None` if it has no others.
    pub until: Option<Bytes>,
    /// Which keys the page has.
    pub asked: Asked,
}

/// Which keys a link wants in a page of the present state.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Asked {
    /// All that either side has.
    #[default]
    All,
    /// Those that differ. With the digest of each held key; see [`KeyState::Digest`].
    Differing(Vec<u64>),
    /// Only the held ones, as all of their owners together know them, and with all values.
    Named,
    /// None. The token says where the log of each node ends.
    Ends,
}

/// One of several equal parts of a feed, numbered from 1. Each key belongs to one part.
///
/// ```
/// use annulus_coordinator::Part;
///
/// let half = Part::new(1, 2).unwrap();
/// assert!(Part::new(2, 4).unwrap().is_within(half));
/// assert!(!Part::new(3, 4).unwrap().is_within(half));
/// assert!(half.is_within(Part::WHOLE));
/// assert_eq!(Part::new(3, 2), None);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Part {
    number: u32,
    of: u32,
}

impl Part {
    /// The whole feed.
    pub const WHOLE: Part = Part { number: 1, of: 1 };
    /// A feed can be divided into this many parts.
    pub const MOST: u32 = 1024;

    /// Part `number` of `of` parts. `None` if there is no such part.
    pub const fn new(number: u32, of: u32) -> Option<Part> {
        if 1 <= number && number <= of && of <= Part::MOST {
            Some(Part { number, of })
        } else {
            None
        }
    }

    /// The part's number, from 1.
    pub const fn number(self) -> u32 {
        self.number
    }

    /// The number of parts.
    pub const fn of(self) -> u32 {
        self.of
    }

    /// The positions of the part's keys on the ring.
    pub fn positions(self) -> RangeInclusive<Position> {
        let start = |number: u32| (u128::from(number) << 64).div_ceil(u128::from(self.of));
        let last = start(self.number) - 1;
        Position(start(self.number - 1) as u64)..=Position(last as u64)
    }

    /// Whether any position from `first` to `last` belongs to this part.
    pub fn overlaps(self, first: Position, last: Position) -> bool {
        let positions = self.positions();
        first <= *positions.end() && *positions.start() <= last
    }

    /// Whether all keys of this part belong to the other one.
    pub fn is_within(self, other: Part) -> bool {
        let (inner, outer) = (self.positions(), other.positions());
        outer.contains(inner.start()) && outer.contains(inner.end())
    }
}

/// A page of changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangesPage {
    /// The events. Those of one key are in order.
    pub events: Vec<Event>,
    /// The next page begins here. Everything before it has been sent.
    pub token: String,
    /// While the present state is being sent: the first key that is left.
    pub next_key: Option<Bytes>,
    /// Whether the next page can follow at once. This may be true even if this page has no events.
    pub has_more: bool,
    /// If [all owners were asked](Values::needs_all_owners): whether all have answered, and no node has hints for them.
    pub is_unanimous: bool,
    /// In a strong bucket: whether the events up to `token` have no part of a transaction without the rest.
    pub is_whole: bool,
    /// Only for [`Values::Objects`], and without `has_more`: the events up to `token` have every write that a majority of its key's owners had
    /// at this time, in milliseconds since the Unix epoch. `None` if no such time is known.
    pub complete_until_ms: Option<u64>,
    /// `None` if the bucket has no regions, or is strong.
    pub served: Option<crate::Served>,
    /// The events as JSON lines.
    pub lines: Rendered,
    /// The events as server-sent events.
    pub server_sent: Rendered,
}

/// Bytes that are made from a page for its first reader, and shared with all others. Equal pages may differ in them.
#[derive(Clone, Debug, Default)]
pub struct Rendered(OnceLock<Bytes>);

impl Rendered {
    /// Returns the bytes. Only the first call runs `render`.
    pub fn get_or_render(&self, render: impl FnOnce() -> Bytes) -> Bytes {
        self.0.get_or_init(render).clone()
    }
}

impl PartialEq for Rendered {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Rendered {}

/// Something that happened to a bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The present state of the bucket follows. Keys that do not appear before [`Event::SnapshotEnd`] do not exist.
    SnapshotBegin,
    /// The present state of the bucket is complete. Changes follow.
    SnapshotEnd,
    /// A key changed.
    Key(KeyEvent),
}

/// The state of a key after a change. Several changes in short succession may be one event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyEvent {
    /// The key.
    pub key: Key,
    /// Identifies the state. An event that is sent again has the same ID.
    pub id: u128,
    /// The `Annulus-Context` of this state.
    pub token: String,
    /// The new state.
    pub state: KeyState,
    /// In a strong bucket: the revision of the value, or one at which the key had none. There, `token` is empty.
    pub revision: Option<u64>,
}

/// The state of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyState {
    /// It has these versions.
    Present {
        /// The entity tag, as in the answer to a GET.
        etag: u128,
        /// The versions, as in the answer to a GET. There is at least one.
        versions: Vec<Version>,
    },
    /// It has none.
    Absent {
        /// What removed the last one.
        reason: Removal,
    },
    /// All that is known of it. See [`Values::Exported`].
    Exported(Box<Export>),
    /// Which versions it has. See [`annulus_causality::Object::digest_of_births`].
    Digest(u64),
    /// Its filled object, and the changes in the page's part of the log that the object does not show.
    Object(Box<(Object, HiddenChanges)>),
}

/// Why a key has no value any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Removal {
    /// A client deleted it.
    Deleted,
    /// It expired.
    Expired,
}
