//! Names the increments that a number includes. It travels with a counter through archives and backups, so that no link adds a copy to its
//! original. ADR 36 has the reasons.

use std::collections::BTreeSet;
use std::fmt;

use crate::birth::{Birth, Origin};
use crate::dot::{Actor, Dot};
use crate::object::Object;
use crate::version::Version;

/// The metadata name of a total that is a copy. It sorts after the other names of a total.
const TAKEN_FROM: &str = "taken-from";

/// A longer lineage is replaced by one that has only [`ANY`], so that it fits in a URL.
const MAX_WRITERS: usize = 64;

/// Stands for every bucket.
pub(crate) const ANY: Origin = Origin::NOBODY;

/// For each node that has counted a part of a number, its last increment. It is empty for a number that a client has chosen.
///
/// ```
/// use annulus_causality::Lineage;
///
/// // Each has a bucket, a node, an incarnation and a counter.
/// let lineage = Lineage::parse("b.1.1.7-a.2.1.1-b.1.1.9").unwrap();
/// assert_eq!(lineage.to_string(), "a.2.1.1-b.1.1.9");
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lineage(Box<[Birth]>);

impl Lineage {
    /// Reads what `to_string` has written, unless that is empty.
    pub fn parse(text: &str) -> Option<Lineage> {
        let birth = |text: &str| {
            let numbers: Option<Vec<u64>> = text.split('.').map(|hex| u64::from_str_radix(hex, 16).ok()).collect();
            let [origin, node, incarnation, counter] = numbers?.try_into().ok()?;
            let (origin, dot) = (Origin(origin), Dot::new(Actor { node, incarnation }, counter));
            (counter > 0).then_some(Birth { origin, dot })
        };
        text.split('-').map(birth).collect()
    }

    /// The last increments, in order.
    pub fn births(&self) -> &[Birth] {
        &self.0
    }

    /// Whether it names no increment.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds a strong bucket. Its only total includes all earlier ones, so no dot needs to be named.
    #[must_use]
    pub fn with_strong(self, origin: Origin) -> Lineage {
        self.0.into_iter().chain([without_dot(origin)]).collect()
    }

    /// The metadata of a total that has this lineage.
    pub(crate) fn to_meta(&self) -> Option<(String, String)> {
        (!self.is_empty()).then(|| (TAKEN_FROM.to_owned(), self.to_string()))
    }
}

fn without_dot(origin: Origin) -> Birth {
    let dot = Dot::new(
        Actor {
            node: 0,
            incarnation: 0,
        },
        1,
    );
    Birth { origin, dot }
}

impl FromIterator<Birth> for Lineage {
    fn from_iter<T: IntoIterator<Item = Birth>>(births: T) -> Lineage {
        let mut latest_first = Vec::from_iter(BTreeSet::from_iter(births).into_iter().rev());
        latest_first.dedup_by_key(|birth| (birth.origin, birth.dot.actor.node));
        if latest_first.len() > MAX_WRITERS {
            return Lineage([without_dot(ANY)].into());
        }
        Lineage(latest_first.into_iter().rev().collect())
    }
}

impl fmt::Display for Lineage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, Birth { origin, dot }) in self.0.iter().enumerate() {
            let (separator, Actor { node, incarnation }) = (if at == 0 { "" } else { "-" }, dot.actor);
            write!(
                f,
                "{separator}{:x}.{node:x}.{incarnation:x}.{:x}",
                origin.0, dot.counter
            )?;
        }
        Ok(())
    }
}

impl Version {
    /// Whether a total began as the copy of a counter.
    pub(crate) fn is_copy(&self) -> bool {
        self.meta.last().is_some_and(|(name, _)| name == TAKEN_FROM)
    }

    /// The lineage of the counter that a total was taken from. Empty if it is no copy.
    pub fn taken_from(&self) -> Lineage {
        let meta = self.meta.last().filter(|_| self.is_copy());
        meta.and_then(|(_, text)| Lineage::parse(text)).unwrap_or_default()
    }
}

impl Object {
    /// The lineage of a counter in the bucket `own` at this time.
    pub fn lineage(&self, wall_ms: u64, own: Origin) -> Lineage {
        let births = self.counted(wall_ms).into_iter().flat_map(|held| {
            let (origin, dot) = (held.total.origin.unwrap_or(own), held.total.last);
            held.version.taken_from().0.into_iter().chain([Birth { origin, dot }])
        });
        births.collect()
    }
}
