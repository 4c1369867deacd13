//! The versions of a counter: totals, resets and deductions, and how they are stored.
//!
//! A node adds an increment to its total by replacing it. If somebody deletes that total at the same time, the new one survives, and includes
//! all that was deleted. So the delete leaves a *deduction*, which says what the total was. Readers subtract it from any total that includes it.
//! ADR 36 has the reasons.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::birth::Origin;
use crate::codec::{DecodeError, Reader, put_u8, put_varint};
use crate::copies::Provenance;
use crate::dot::{Actor, Dot};
use crate::time::Timestamp;
use crate::typed::{ChangeError, Coordinator};
use crate::version::Version;

/// Limit for the amount that one node has added to a counter, in either direction. It keeps the sum of all totals within an `i128`.
const MAX_AMOUNT: i128 = 1 << 96;

/// The metadata name of a total that has more than one increment. Its value names the first one.
const SINCE: &str = "since";
/// The metadata name of a reset. Its value is [`WHOLE`] or [`PART`], and then its [sharers](Version::sharers), separated by spaces.
const RESET: &str = "reset";
const WHOLE: &str = "whole";
const PART: &str = "part";
/// The metadata name of the [sources](Version::note_sources) of a reset.
const SOURCES: &str = "sources";
/// The metadata name of a deduction.
const DEDUCTION: &str = "deduction";

/// Who has written a total.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Author {
    Owner,
    Fallback,
    /// Nobody adds to such a total.
    Reset(Scope),
}

/// What a reset speaks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Scope {
    /// Whether its bucket had a link. See [`Version::sharers`].
    pub(crate) is_linked: bool,
    /// Whether it also supersedes those with another end.
    pub(crate) is_whole: bool,
}

/// The sum of the increments that one node has made from `first` to `last`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Total {
    /// `None` if the node belongs to this cluster.
    pub origin: Option<Origin>,
    /// Its first increment.
    pub first: Dot,
    /// Its last one.
    pub last: Dot,
    pub(crate) author: Author,
    /// The sum.
    pub amount: i128,
    /// Whether the amount includes one that a reset has set. In a strong bucket, increments are added to it.
    pub includes_reset: bool,
    /// When it expires, in milliseconds since the Unix epoch.
    pub end: Option<u64>,
}

impl Total {
    /// The total that a version is, if it is stored under this dot.
    pub fn of(dot: Dot, version: &Version) -> Option<Total> {
        let (tag, amount) = version.value.split_first()?;
        let amount = decode_amount(amount)?;
        let birth = version.birth();
        let last = birth.map_or(dot, |birth| birth.dot);
        let meta = version.meta.first().map(|(name, text)| (&**name, &**text));
        let author = match (tag, meta) {
            (0, Some((RESET, words))) => Author::Reset(Scope {
                is_linked: version.sharers().nth(1).is_some(),
                is_whole: words.starts_with(WHOLE),
            }),
            (0, _) => Author::Fallback,
            (1, _) => Author::Owner,
            _ => return None,
        };
        let since = meta.filter(|(name, _)| *name == SINCE);
        Some(Total {
            origin: birth.map(|birth| birth.origin),
            first: since.and_then(|(_, text)| parse_since(text, last)).unwrap_or(last),
            last,
            author,
            amount,
            includes_reset: matches!(author, Author::Reset(_)) || version.has_provenance(),
            end: version.expires,
        })
    }

    /// Whether a reset has written it, so that nobody adds to it.
    pub fn is_reset(&self) -> bool {
        matches!(self.author, Author::Reset(_))
    }

    /// Whether it is the reset of a bucket that had a link.
    pub fn is_linked_reset(&self) -> bool {
        matches!(self.author, Author::Reset(scope) if scope.is_linked)
    }

    /// The total with its origin named, if it is stored in the bucket `own`.
    pub fn in_bucket(mut self, own: Origin) -> Total {
        self.origin.get_or_insert(own);
        self
    }

    /// Whether this is the other total, or has grown out of it.
    ///
    /// A node may have several totals at a time: one for the counter's window and one for ever, and the same as a fallback. An owner also takes
    /// over those of its earlier incarnations. A total may move to an earlier window, but never to a later one.
    pub fn includes(&self, other: &Total) -> bool {
        let is_within = self.first <= other.first && other.last <= self.last;
        let is_inherited = self.author == Author::Owner && self.last.actor != other.last.actor;
        self.origin == other.origin
            && is_within
            && (self.author == other.author || is_inherited)
            && self.end.is_some() == other.end.is_some()
            && self.end <= other.end
    }

    /// Whether both are the same write, whatever was deleted of it.
    pub(crate) fn is_same_state(&self, other: &Total) -> bool {
        (self.origin, self.last) == (other.origin, other.last)
    }

    /// The version that takes the place of this total when it is deleted. It has expired long ago, so it is neither shown nor listed.
    pub(crate) fn deduction(&self, modified: Timestamp) -> Version {
        debug_assert!(!self.is_reset(), "a reset cannot grow, so it needs no deduction");
        let mut value = Vec::new();
        put_u8(&mut value, u8::from(self.author == Author::Owner));
        for number in [self.origin.map(|origin| origin.0), self.end] {
            put_u8(&mut value, u8::from(number.is_some()));
            put_varint(&mut value, number.unwrap_or(0));
        }
        self.first.encode(&mut value);
        self.last.encode(&mut value);
        value.extend_from_slice(&self.amount.to_be_bytes());
        let meta = vec![(DEDUCTION.to_owned(), String::new())];
        Version::new(value.into(), None, meta, modified, Some(0))
    }

    fn decode_deducted(value: &Bytes) -> Result<Total, DecodeError> {
        let reader = &mut Reader::new(value.clone());
        let is_owner = reader.u8(DEDUCTION)? == 1;
        let mut optional = || {
            let is_some = reader.u8(DEDUCTION)? == 1;
            reader.varint(DEDUCTION).map(|number| is_some.then_some(number))
        };
        let (origin, end) = (optional()?.map(Origin), optional()?);
        let (first, last) = (Dot::decode(reader)?, Dot::decode(reader)?);
        let amount = value.last_chunk::<16>().and_then(|amount| decode_amount(amount));
        Ok(Total {
            origin,
            first,
            last,
            author: if is_owner { Author::Owner } else { Author::Fallback },
            amount: amount.ok_or_else(|| reader.malformed(DEDUCTION))?,
            includes_reset: false,
            end,
        })
    }
}

/// A total that has no dot yet.
pub(crate) struct NewTotal {
    /// The first increment, unless it is the only one.
    pub(crate) first: Option<Dot>,
    pub(crate) author: Author,
    pub(crate) amount: i128,
    pub(crate) end: Option<u64>,
}

impl NewTotal {
    /// The version that this coordinator writes.
    pub(crate) fn version(self, coordinator: Coordinator<'_>, provenance: Provenance) -> Version {
        let Coordinator { actor, modified, .. } = coordinator;
        let meta = match (self.author, self.first) {
            (Author::Reset(scope), _) => {
                let extent = if scope.is_whole { WHOLE } else { PART };
                let sharers = coordinator.sharers.iter().map(|origin| format!(" {:x}", origin.0));
                Some((
                    RESET.to_owned(),
                    std::iter::once(extent.to_owned()).chain(sharers).collect(),
                ))
            }
            (_, first) => first.map(|first| since(first, Some(actor))),
        };
        let copied = (provenance == Provenance::Copied).then(|| provenance.to_meta());
        let meta = meta.into_iter().chain(copied).collect();
        Version::new(encode_amount(self.author, self.amount), None, meta, modified, self.end)
    }
}

impl Version {
    /// The total that this version says was deleted. `None` if it is no deduction.
    pub fn deducted(&self) -> Option<Total> {
        let is_marked = self.expires == Some(0) && matches!(&self.meta[..], [(name, _)] if name == DEDUCTION);
        is_marked.then(|| Total::decode_deducted(&self.value).ok()).flatten()
    }

    /// For a reset, see [`Coordinator::sharers`].
    pub(crate) fn sharers(&self) -> impl Iterator<Item = Origin> {
        self.origins_in(RESET)
    }

    /// Records that the amount of a reset stands for counts of these sources. A link cannot see what a reset has replaced.
    pub(crate) fn note_sources(&mut self, sources: &BTreeSet<Origin>) {
        self.set_words(SOURCES, sources.iter().map(|origin| format!("{:x}", origin.0)));
    }

    /// The sources for whose counts the amount of a reset stands.
    pub fn noted_sources(&self) -> impl Iterator<Item = Origin> {
        self.origins_in(SOURCES)
    }

    /// The origins in the metadata with this name. Words that are not hexadecimal, such as [`WHOLE`], are skipped.
    fn origins_in(&self, name: &str) -> impl Iterator<Item = Origin> {
        self.words_in(name)
            .filter_map(|word| u64::from_str_radix(word, 16).ok().map(Origin))
    }

    pub(crate) fn words_in(&self, name: &str) -> impl Iterator<Item = &str> {
        let named = self.meta.iter().filter(move |(any, _)| any == name);
        named.flat_map(|(_, words)| words.split(' '))
    }

    /// Sets the metadata entry `name` of a total, or removes it if there are no words.
    pub(crate) fn set_words(&mut self, name: &str, words: impl IntoIterator<Item = String>) {
        let words = Vec::from_iter(words);
        if self.words_in(name).ne(words.iter().map(String::as_str)) {
            let others = self.meta.iter().filter(|(any, _)| any != name).cloned();
            let meta = others
                .chain((!words.is_empty()).then(|| (name.to_owned(), words.join(" "))))
                .collect();
            let birth = self.birth.take();
            *self = Version::new(self.value.clone(), None, meta, self.modified, self.expires);
            self.birth = birth;
        }
    }

    /// Whether it only records that a part of a counter was deleted.
    pub fn is_deduction(&self) -> bool {
        self.deducted().is_some()
    }

    /// A deduction names its total like a version names its birth: the origin is left out in the cluster of that origin. So it is translated
    /// whenever it leaves or enters a cluster.
    pub(crate) fn translate_deduction(&mut self, translate: impl FnOnce(Option<Origin>) -> Option<Origin>) {
        if let Some(total) = self.deducted() {
            let origin = translate(total.origin);
            let birth = self.birth.take();
            *self = Total { origin, ..total }.deduction(self.modified);
            self.birth = birth;
        }
    }
}

/// The value of a total's version.
pub(crate) fn encode_amount(author: Author, amount: i128) -> Bytes {
    debug_assert!(checked(amount).is_ok(), "readers ignore an amount beyond the limit");
    [&[u8::from(author == Author::Owner)][..], &amount.to_be_bytes()]
        .concat()
        .into()
}

pub(crate) fn checked(amount: i128) -> Result<i128, ChangeError> {
    let is_within = (-MAX_AMOUNT..=MAX_AMOUNT).contains(&amount);
    is_within.then_some(amount).ok_or(ChangeError::Overflow)
}

pub(crate) fn decode_amount(bytes: &[u8]) -> Option<i128> {
    checked(i128::from_be_bytes(bytes.try_into().ok()?)).ok()
}

/// The metadata that names the first increment of a total. It is shorter if the total's `writer` is known to have made that increment.
pub(crate) fn since(first: Dot, writer: Option<Actor>) -> (String, String) {
    let text = if writer == Some(first.actor) {
        first.counter.to_string()
    } else {
        format!("{}:{}", first.actor.incarnation, first.counter)
    };
    (SINCE.to_owned(), text)
}

fn parse_since(text: &str, last: Dot) -> Option<Dot> {
    let (incarnation, counter) = match text.split_once(':') {
        Some((incarnation, counter)) => (incarnation.parse().ok()?, counter),
        None => (last.actor.incarnation, text),
    };
    let first = Dot::new(
        Actor {
            incarnation,
            ..last.actor
        },
        counter.parse().ok()?,
    );
    (first.counter > 0 && first <= last).then_some(first)
}
