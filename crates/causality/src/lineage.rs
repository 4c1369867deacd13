//! Names the increments that a number includes. It travels with a counter through archives and backups, so that no link adds a copy to its
//! original. ADR 36 has the reasons.

use std::collections::BTreeSet;
use std::fmt;

use crate::birth::{Birth, Origin};
use crate::codec::{DecodeError, Reader, put_u8, put_varint};
use crate::counter::Held;
use crate::dot::{Actor, Dot};
use crate::object::Object;
use crate::total::Total;
use crate::version::Version;

/// The metadata name of a total that is a copy. It sorts after the other names of a total.
const TAKEN_FROM: &str = "taken-from";

/// The metadata name of the [sources](Version::note_sources) of a reset.
const SOURCES: &str = "sources";

/// A longer lineage is replaced by one that names [`ANY`], so that it fits in a URL.
const MAX_TOTALS: usize = 64;

/// Stands for every bucket.
pub(crate) const ANY: Origin = Origin::NOBODY;

/// For each node that has counted a part of a number, its last increment. It is empty for a number that a client has chosen.
///
/// ```
/// use annulus_causality::Lineage;
///
/// // Each has a bucket, a node, an incarnation, a counter, and whether it expires.
/// let lineage = Lineage::parse("b.1.1.7.0-a.2.1.1.1-b.1.1.9.0").unwrap();
/// assert_eq!(lineage.to_string(), "b.1.1.9.0-a.2.1.1.1");
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lineage(Box<[LastIncrement]>);

/// A node has one total for the counter's window, and one for ever. A lineage names the last increment of each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LastIncrement {
    pub(crate) expires: bool,
    pub(crate) origin: Origin,
    pub(crate) dot: Dot,
}

impl LastIncrement {
    const ANYWHERE: LastIncrement = LastIncrement {
        expires: false,
        origin: ANY,
        dot: Dot::new(
            Actor {
                node: 0,
                incarnation: 0,
            },
            1,
        ),
    };

    const UNKNOWN: LastIncrement = LastIncrement {
        origin: Origin::UNKNOWN,
        ..LastIncrement::ANYWHERE
    };

    /// Whether it may have been made in this bucket.
    pub(crate) fn is_in(&self, bucket: Origin) -> bool {
        self.origin == ANY || self.origin.stems_from(bucket)
    }
}

impl Lineage {
    /// The lineage of a copy that does not say where it was counted, as text. Copies of that copy inherit it.
    pub const UNKNOWN: &str = "unknown";

    fn of(increments: impl IntoIterator<Item = LastIncrement>) -> Lineage {
        let mut latest_first = Vec::from_iter(BTreeSet::from_iter(increments).into_iter().rev());
        latest_first.dedup_by_key(|last| (last.expires, last.origin, last.dot.actor.node));
        if latest_first.len() > MAX_TOTALS {
            latest_first.retain(|last| *last == LastIncrement::UNKNOWN);
            latest_first.insert(0, LastIncrement::ANYWHERE);
        }
        Lineage(latest_first.into_iter().rev().collect())
    }

    fn of_totals<'a>(totals: impl IntoIterator<Item = Held<'a>>, own: Origin) -> Lineage {
        Lineage::of(totals.into_iter().flat_map(|held| {
            let last = LastIncrement {
                expires: held.total.end.is_some(),
                origin: held.total.origin.unwrap_or(own),
                dot: held.total.last,
            };
            held.taken_from().0.into_iter().chain([last])
        }))
    }

    /// Reads what `to_string` has written, unless that is empty.
    pub fn parse(text: &str) -> Option<Lineage> {
        let last = |text: &str| {
            if text == Lineage::UNKNOWN {
                return Some(LastIncrement::UNKNOWN);
            }
            let numbers: Option<Vec<u64>> = text.split('.').map(|hex| u64::from_str_radix(hex, 16).ok()).collect();
            let [origin, node, incarnation, counter @ (1..), expires @ (0 | 1)] = numbers?[..] else {
                return None;
            };
            Some(LastIncrement {
                expires: expires == 1,
                origin: Origin(origin),
                dot: Dot::new(Actor { node, incarnation }, counter),
            })
        };
        text.split('-').map(last).collect::<Option<Vec<_>>>().map(Lineage::of)
    }

    /// Appends the encoding.
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.0.len() as u64);
        for &LastIncrement { expires, origin, dot } in &self.0 {
            put_u8(out, u8::from(expires));
            Birth { origin, dot }.encode(out);
        }
    }

    /// Reads the encoding of [`Lineage::encode`].
    pub fn decode(reader: &mut Reader) -> Result<Lineage, DecodeError> {
        const LEAST_ENTRY_BYTES: usize = 5;
        let mut increments = Vec::new();
        for _ in 0..reader.count(LEAST_ENTRY_BYTES, "lineage")? {
            let expires = match reader.u8("lineage")? {
                flag @ (0 | 1) => flag == 1,
                _ => return Err(reader.malformed("lineage")),
            };
            let Birth { origin, dot } = Birth::decode(reader)?;
            increments.push(LastIncrement { expires, origin, dot });
        }
        Ok(Lineage(increments.into()))
    }

    pub(crate) fn increments(&self) -> impl Iterator<Item = &LastIncrement> {
        self.0.iter()
    }

    pub(crate) fn names(&self, bucket: Origin) -> bool {
        self.increments().any(|last| last.is_in(bucket))
    }

    /// Whether it names no increment.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a part of the number has an [unknown](Lineage::UNKNOWN) origin.
    pub(crate) fn has_unknown_part(&self) -> bool {
        self.0.contains(&LastIncrement::UNKNOWN)
    }

    /// Those of these buckets that it names for certain.
    pub(crate) fn among<'a>(&self, buckets: impl IntoIterator<Item = &'a Origin>) -> Vec<Origin> {
        let buckets = buckets.into_iter().copied();
        buckets
            .filter(|bucket| self.is_exact() && self.names(*bucket))
            .collect()
    }

    /// Whether it names each total, and was not too long for that.
    fn is_exact(&self) -> bool {
        self.increments().all(|last| last.origin != ANY)
    }

    /// Without the totals that it names only because it was too long.
    pub(crate) fn without_guesses(self) -> Lineage {
        if self.is_exact() {
            return self;
        }
        Lineage::of(self.has_unknown_part().then_some(LastIncrement::UNKNOWN))
    }

    /// The metadata of a total that has this lineage.
    pub(crate) fn to_meta(&self) -> (String, String) {
        (TAKEN_FROM.to_owned(), self.to_string())
    }
}

impl fmt::Display for Lineage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, last) in self.0.iter().enumerate() {
            write!(f, "{}{last}", if at == 0 { "" } else { "-" })?;
        }
        Ok(())
    }
}

impl fmt::Display for LastIncrement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if *self == LastIncrement::UNKNOWN {
            return f.write_str(Lineage::UNKNOWN);
        }
        let Actor { node, incarnation } = self.dot.actor;
        let (origin, counter, expires) = (self.origin.0, self.dot.counter, u8::from(self.expires));
        write!(f, "{origin:x}.{node:x}.{incarnation:x}.{counter:x}.{expires}")
    }
}

impl Version {
    pub(crate) fn lineage_meta(&self) -> Option<&(String, String)> {
        self.meta.last().filter(|(name, _)| name == TAKEN_FROM)
    }

    /// Whether a total began as the copy of a counter. In a strong bucket, each reset counts as one, even if its lineage is empty.
    pub(crate) fn has_lineage(&self) -> bool {
        self.lineage_meta().is_some()
    }

    /// The lineage of the counter that a total was taken from. Empty if it is no copy.
    pub(crate) fn taken_from(&self) -> Lineage {
        self.lineage_meta()
            .and_then(|(_, text)| Lineage::parse(text))
            .unwrap_or_default()
    }

    /// Records that the amount of a reset stands for counts of these sources. A read cannot see the links of a bucket, and a link cannot see what a
    /// reset has replaced.
    pub(crate) fn note_sources(&mut self, sources: impl IntoIterator<Item = Origin>) {
        let all = BTreeSet::from_iter(sources.into_iter().chain(self.noted_sources()));
        self.set_words(SOURCES, all.iter().map(|origin| format!("{:x}", origin.0)));
    }

    /// See [`Version::note_sources`].
    pub(crate) fn noted_sources(&self) -> impl Iterator<Item = Origin> {
        self.origins_in(SOURCES)
    }

    /// The lineage of a strong counter that is stored under `dot` in the bucket `own`.
    pub fn lineage(&self, dot: Dot, own: Origin) -> Lineage {
        let held = Total::of(dot, self).map(|total| Held {
            dot,
            version: self,
            total,
        });
        Lineage::of_totals(held, own)
    }
}

impl Held<'_> {
    /// Whether it began as a copy, and the copied amount was not deleted.
    pub(crate) fn is_copy(&self) -> bool {
        self.total.includes_reset && self.version.has_lineage()
    }

    /// Like [`Version::taken_from`], unless the copied amount was deleted.
    pub(crate) fn taken_from(&self) -> Lineage {
        if self.total.includes_reset {
            self.version.taken_from()
        } else {
            Lineage::default()
        }
    }
}

impl Object {
    /// The lineage of a counter in the bucket `own` at this time.
    pub fn lineage(&self, wall_ms: u64, own: Origin) -> Lineage {
        Lineage::of_totals(self.counted(wall_ms), own)
    }
}
