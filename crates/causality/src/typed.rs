//! Counters, sets and maps, built from ordinary versions.
//!
//! Each version is one contribution: what one actor has added to a counter, one element of a set, or the value of one field of
//! a map. Replicas store and join these versions like any others, so replicas that have incorporated the same operations show
//! the same result.
//!
//! **A delta covers only the versions that it replaces.** All other versions of the key stay.
//!
//! **Each increment counts once.** The value of a counter is the sum of its versions. An actor adds an increment to its own
//! previous total and replaces that total, but only if it is certain to know the latest one ([`Standing`]). Otherwise it starts
//! a new version. No actor adds to another node's total: if two actors did so concurrently, that total would count twice.
//!
//! **A counter can have a window.** The first increment with a `ttl` begins it, and all totals in it expire at its end ([`Lifetime`]).
//!
//! **A reset counts once, however often it is made.** It writes the difference to the other totals as a total of its own, to which nobody adds. Of
//! such totals with the same end, only the latest one counts.
//!
//! The types follow Shapiro et al., "A comprehensive study of Convergent and Commutative Replicated Data Types" (2011). The use
//! of dots follows Almeida et al., "Delta State Replicated Data Types" (2018).

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroI64;

use annulus_mutants::{Mutant, planted};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use serde_json::{Map, Value, json};

use crate::birth::Replaced;
use crate::context::CausalContext;
use crate::dot::{Actor, Dot};
use crate::object::{ConflictPolicy, Object};
use crate::time::Timestamp;
use crate::version::Version;

/// Longest element of a set, in bytes: 64 KiB.
pub const MAX_ELEMENT_BYTES: usize = 64 << 10;

/// Longest name of a field of a map, in bytes.
pub const MAX_FIELD_BYTES: usize = 256;

/// Maximum number of elements of a set or fields of a map. Concurrent versions count separately. Every operation and every read
/// processes all entries.
pub const MAX_ENTRIES: usize = 10_000;

/// Largest total size of the elements of a set, or of the names and values of a map: 1 MiB, like a single value.
pub const MAX_COLLECTION_BYTES: usize = 1 << 20;

/// Limit for the amount that one actor has added to a counter, in either direction. It keeps the sum of all actors'
/// totals within an `i128`.
const MAX_TOTAL: i128 = 1 << 96;

/// An element of a set: 1 to [`MAX_ELEMENT_BYTES`] bytes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Element(Bytes);

impl Element {
    /// Checks the length. `None` if the element is empty or too long.
    pub fn parse(bytes: Bytes) -> Option<Element> {
        (1..=MAX_ELEMENT_BYTES).contains(&bytes.len()).then_some(Element(bytes))
    }

    /// The bytes of the element.
    pub fn as_bytes(&self) -> &Bytes {
        &self.0
    }
}

/// The name of a map's field: 1 to [`MAX_FIELD_BYTES`] bytes of text.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Field(String);

impl Field {
    /// Checks the length. `None` if the name is empty or too long.
    pub fn parse(name: String) -> Option<Field> {
        (1..=MAX_FIELD_BYTES).contains(&name.len()).then_some(Field(name))
    }

    /// The name.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// One operation on a counter, a set or a map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds to a counter. The amount may be negative.
    Increment(NonZeroI64),
    /// Gives this value to the part of a counter that ends with the operation's [`Lifetime`]. Increments that the coordinator does not know yet
    /// still count.
    Reset(i128),
    /// Adds an element to a set.
    Add(Element),
    /// Removes an element from a set.
    Remove(Element),
    /// Sets a field of a map.
    Set {
        /// The name of the field.
        field: Field,
        /// The value, which may be empty.
        value: Bytes,
        /// The media type, exactly as the client sent it.
        content_type: Option<String>,
    },
    /// Removes a field from a map.
    Unset(Field),
}

impl Change {
    /// The type of keys that this operation applies to.
    pub fn policy(&self) -> ConflictPolicy {
        match self {
            Change::Increment(_) | Change::Reset(_) => ConflictPolicy::Counter,
            Change::Add(_) | Change::Remove(_) => ConflictPolicy::Set,
            Change::Set { .. } | Change::Unset(_) => ConflictPolicy::Map,
        }
    }

    /// Whether the operation replaces only what its client has seen, if the client sends a context. The coordinator
    /// must then know those versions.
    pub fn replaces_seen(&self) -> bool {
        matches!(self, Change::Remove(_) | Change::Set { .. } | Change::Unset(_))
    }
}

/// Which of its earlier totals a coordinator may add an increment to. It must be certain that it has not replaced that
/// total since.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// An owner adds to its latest total if the counter of that total's dot is greater than `after`. An older total may be
    /// outdated: the latest one may have been lost with a damaged record, and an earlier one restored from another owner.
    Owner {
        /// The counter in the actor's last dot when damage was last found, or 0 if none was found since the actor started.
        after: u64,
    },
    /// A fallback knows only the hints that it still holds. One of them may contain an old total whose replacement was
    /// already delivered. It therefore adds only to its very last total, and only if that is still there.
    Fallback {
        /// The dot of the last total that this actor wrote for the key as a fallback, if it remembers.
        last: Option<Dot>,
    },
}

/// How long an increment counts. Times are in milliseconds since the Unix epoch.
///
/// A window begins with its first increment. Further ones do not prolong it. Nodes that begin a window concurrently give it different ends. The
/// earliest one that a coordinator knows then applies to all that it has added.
///
/// Increments that never expire have a total of their own, which stays when the window ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lifetime {
    /// Until the end of the counter's window. For ever if it has none.
    OfTheCounter,
    /// Until the end of the counter's window. If it has none, this increment begins one with this end.
    Window(u64),
    /// For ever.
    Endless,
}

/// The value of a counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Count {
    /// The sum of all increments. 0 if there are none.
    pub value: i128,
    /// When the counter is 0 again, in milliseconds since the Unix epoch. `None` if some part never expires.
    pub expires: Option<u64>,
}

impl Count {
    fn of(live: &[&Version]) -> Count {
        let totals = live.iter().filter_map(|version| Total::of(version));
        let ends = live.iter().map(|version| version.expires);
        Count {
            value: totals.map(|total| total.amount).sum(),
            expires: ends
                .collect::<Option<Vec<u64>>>()
                .and_then(|ends| ends.into_iter().max()),
        }
    }
}

/// Why an operation was refused. Nothing was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// The total of one actor would exceed its limit.
    #[error("the counter would exceed its range")]
    Overflow,
    /// The set or map would have more than [`MAX_ENTRIES`] entries.
    #[error("the key would hold more than {MAX_ENTRIES} entries")]
    TooMany,
    /// The set or map would be larger than [`MAX_COLLECTION_BYTES`].
    #[error("the key would hold more than {MAX_COLLECTION_BYTES} bytes")]
    TooLarge,
}

/// The result of an operation: a new version, if any, and the dots that it replaces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contribution {
    version: Option<Version>,
    context: CausalContext,
    /// The births of the replaced versions that came from other clusters. An owner that never had such a version must know them. Otherwise
    /// it would add the version again when a link repeats it.
    replaced: Option<Box<Replaced>>,
}

impl Contribution {
    /// The delta, to be stored here and sent to the other owners. `dot` must be a new dot of the coordinator.
    pub fn under(self, dot: Dot) -> Object {
        let Contribution {
            version,
            mut context,
            replaced,
        } = self;
        context.insert(dot);
        Object {
            versions: version.into_iter().map(|version| (dot, version)).collect(),
            context,
            replaced,
        }
    }
}

/// What one actor has added to a counter, either as an owner or as a fallback.
#[derive(Clone, Copy)]
struct Total {
    as_owner: bool,
    amount: i128,
}

impl Total {
    fn of(version: &Version) -> Option<Total> {
        let (standing, amount) = version.value.split_first()?;
        let amount = i128::from_be_bytes(amount.try_into().ok()?);
        let as_owner = match standing {
            0 => false,
            1 => true,
            _ => return None,
        };
        (-MAX_TOTAL..=MAX_TOTAL)
            .contains(&amount)
            .then_some(Total { as_owner, amount })
    }

    fn to_bytes(self) -> Bytes {
        let mut bytes = vec![u8::from(self.as_owner)];
        bytes.extend_from_slice(&self.amount.to_be_bytes());
        bytes.into()
    }
}

/// The only metadata name of a total that a reset has written.
const RESET: &str = "reset";

fn is_reset(version: &Version) -> bool {
    matches!(&version.meta[..], [(name, _)] if name == RESET)
}

/// The only metadata name of a map's versions.
const FIELD: &str = "field";

/// The field that a version belongs to. `None` if the version does not belong to a map.
fn field_of(version: &Version) -> Option<&str> {
    match &version.meta[..] {
        [(name, field)] if name == FIELD => Some(field),
        _ => None,
    }
}

impl Object {
    /// The contribution of an operation. `self` is all that its coordinator, `actor`, knows of the key, filled.
    ///
    /// Removing an element and changing a field replace the known versions of that element or field. If the client sent a
    /// context, `seen`, they replace only the versions that it covers. Adding an element replaces all of its known versions.
    ///
    /// Only increments and resets have a `lifetime`. `modified` must be later than the timestamps of all known versions.
    ///
    /// # Errors
    /// [`ChangeError`] if the key would exceed a limit. An operation that does not make the key larger is never refused.
    pub fn change(
        &self,
        change: &Change,
        coordinator: (Actor, Standing),
        (modified, lifetime): (Timestamp, Lifetime),
        seen: Option<&CausalContext>,
    ) -> Result<Contribution, ChangeError> {
        let is_seen = |dot: Dot| seen.is_none_or(|seen| seen.contains(dot));
        let (replaced, version): (Vec<&(Dot, Version)>, Option<Version>) = match change {
            Change::Increment(by) => return self.increment(*by, coordinator, modified, lifetime),
            Change::Reset(to) => return self.reset(*to, modified, lifetime),
            Change::Add(element) => {
                let version = Version::new(element.as_bytes().clone(), None, Vec::new(), modified, None);
                (self.of_element(element, |_| true), Some(version))
            }
            Change::Remove(element) => (self.of_element(element, is_seen), None),
            Change::Set {
                field,
                value,
                content_type,
            } => {
                let meta = vec![(FIELD.to_owned(), field.as_str().to_owned())];
                let version = Version::new(value.clone(), content_type.clone(), meta, modified, None);
                (self.of_field(field, is_seen), Some(version))
            }
            Change::Unset(field) => (self.of_field(field, is_seen), None),
        };
        if let Some(version) = &version {
            self.check_growth(&replaced, version)?;
        }
        let context = replaced.iter().map(|(dot, _)| *dot).collect();
        let mut births: Option<Box<Replaced>> = None;
        for birth in replaced.iter().filter_map(|(_, version)| version.birth()) {
            births.get_or_insert_default().pass_on(birth);
        }
        Ok(Contribution {
            version,
            context,
            replaced: births,
        })
    }

    fn increment(
        &self,
        by: NonZeroI64,
        (actor, standing): (Actor, Standing),
        modified: Timestamp,
        lifetime: Lifetime,
    ) -> Result<Contribution, ChangeError> {
        let now = self.time_of_totals(modified.millis);
        let expires = self.end_of_increment(lifetime, now);
        let inherited = self.inherited(actor, standing);
        let mut replaced = self.own_totals(actor, standing, &inherited);
        replaced.retain(|((_, version), _)| version.expires.is_some() == expires.is_some());
        let is_counted = |version: &Version| !version.is_expired(now) || planted(Mutant::ExpiredTotalAddedTo);
        let counted = replaced.iter().filter(|((_, version), _)| is_counted(version));
        let amount = counted.map(|(_, total)| total.amount).sum::<i128>() + i128::from(by.get());
        if !(-MAX_TOTAL..=MAX_TOTAL).contains(&amount) {
            return Err(ChangeError::Overflow);
        }
        // Only this actor replaces its totals. A replica that missed an earlier delta learns from this context that the old totals are gone.
        let mut context = self.gone(actor);
        context.union(&inherited.difference(&self.dots().collect()));
        context.extend(replaced.iter().map(|((dot, _), _)| *dot));
        let as_owner = matches!(standing, Standing::Owner { .. });
        let value = Total { as_owner, amount }.to_bytes();
        Ok(Contribution {
            version: Some(Version::new(value, None, Vec::new(), modified, expires)),
            context,
            replaced: None,
        })
    }

    /// Leaves the totals of actors as they are. If it replaced one while its actor adds to it, all of that total would come back.
    fn reset(&self, to: i128, modified: Timestamp, lifetime: Lifetime) -> Result<Contribution, ChangeError> {
        let expires = match lifetime {
            Lifetime::Window(end) => Some(end),
            Lifetime::OfTheCounter | Lifetime::Endless => None,
        };
        let added = self
            .totals()
            .filter(|version| version.expires == expires && !is_reset(version));
        let added: i128 = added.filter_map(Total::of).map(|total| total.amount).sum();
        let amount = to
            .checked_sub(added)
            .filter(|amount| (-MAX_TOTAL..=MAX_TOTAL).contains(amount));
        let total = Total {
            as_owner: false,
            amount: amount.ok_or(ChangeError::Overflow)?,
        };
        let (replaced, others): (Vec<_>, Vec<_>) = self
            .versions()
            .iter()
            .partition(|(_, version)| version.expires == expires && is_reset(version));
        if replaced.is_empty() && others.len() >= MAX_ENTRIES {
            return Err(ChangeError::TooMany);
        }
        let meta = vec![(RESET.to_owned(), String::new())];
        Ok(Contribution {
            version: Some(Version::new(total.to_bytes(), None, meta, modified, expires)),
            context: replaced.iter().map(|(dot, _)| *dot).collect(),
            replaced: None,
        })
    }

    /// When an increment expires that is made at this time. `None` if it never does.
    fn end_of_increment(&self, lifetime: Lifetime, now: u64) -> Option<u64> {
        let counted = self.totals().filter(|version| !version.is_expired(now));
        let window = counted.filter_map(|version| version.expires).min();
        match lifetime {
            Lifetime::Window(end) if planted(Mutant::WindowProlonged) => Some(end),
            // By this node's clock, the given end may have passed already. Then the window ends at once, but not before it begins.
            Lifetime::Window(end) => window.or(Some(end.max(now + 1))),
            Lifetime::OfTheCounter => window,
            Lifetime::Endless => None,
        }
    }

    /// The time by which the totals of a counter expire: the wall clock, or the time of the latest increment if that is later.
    ///
    /// An increment may have begun a new window by a clock that is ahead of this one. Then the former window must not be counted again.
    fn time_of_totals(&self, wall_ms: u64) -> u64 {
        let times = self.totals().map(|version| version.modified);
        let plausible = times.filter(|modified| !modified.is_too_far(wall_ms));
        plausible.map(|modified| modified.millis).fold(wall_ms, u64::max)
    }

    /// The totals of a counter, including expired ones. A total from another cluster counts once, even if two coordinators have stored it.
    fn totals(&self) -> impl Iterator<Item = &Version> {
        let mut seen = BTreeSet::new();
        let mut is_first = move |birth| seen.insert(birth) || planted(Mutant::TotalCountsTwice);
        let mut latest_resets = BTreeMap::new();
        for (dot, version) in self.versions().iter().filter(|(_, version)| is_reset(version)) {
            let latest = latest_resets.entry(version.expires).or_insert(version.rank(*dot));
            *latest = version.rank(*dot).max(*latest);
        }
        let is_current = move |(dot, version): &&(Dot, Version)| {
            !is_reset(version) || latest_resets.get(&version.expires) == Some(&version.rank(*dot))
        };
        let versions = self.versions().iter().filter(is_current).map(|(_, version)| version);
        versions.filter(move |version| Total::of(version).is_some() && version.birth().is_none_or(&mut is_first))
    }

    /// The actor's dots that are known here and have no live version.
    fn gone(&self, actor: Actor) -> CausalContext {
        let mut seen = CausalContext::new();
        let ranges = self.context().ranges_of(actor);
        ranges.for_each(|counters| seen.insert_range(actor, counters));
        seen.difference(&self.dots().collect())
    }

    /// The dots of the earlier incarnations of an owner's node, if all of them are closed. The owner then includes their totals
    /// in its own.
    ///
    /// Closed incarnations have the same versions on all owners, and no further ones can arrive. An incarnation that is still
    /// open may already have included an earlier one's total in its own, unknown to this one. The total would then count twice.
    ///
    /// Nothing is included either if this incarnation's own total may have been damaged. That total may already include the
    /// earlier ones, and may come back from a hint.
    fn inherited(&self, actor: Actor, standing: Standing) -> CausalContext {
        let finished = CausalContext::closed_below(actor.node, actor.incarnation);
        if standing == (Standing::Owner { after: 0 }) && finished.is_subset(self.context()) {
            finished
        } else {
            CausalContext::new()
        }
    }

    /// The totals that this actor may replace by one that includes them.
    fn own_totals(&self, actor: Actor, standing: Standing, inherited: &CausalContext) -> Vec<(&(Dot, Version), Total)> {
        let is_own = |known: Dot, total: Total| match standing {
            _ if planted(Mutant::CounterFoldsOthers) => true,
            Standing::Owner { after } => {
                let is_last = total.as_owner && known.actor == actor && known.counter > after;
                is_last || inherited.contains(known)
            }
            Standing::Fallback { .. } if planted(Mutant::OldTotalAddedTo) => !total.as_owner && known.actor == actor,
            Standing::Fallback { last } => !total.as_owner && last == Some(known) && known.actor == actor,
        };
        let totals = self
            .versions()
            .iter()
            // A total from another cluster has a dot of the node that stored it. But only its origin adds to it.
            .filter(|(_, version)| version.birth().is_none() || planted(Mutant::ForeignTotalAddedTo))
            .filter(|(_, version)| !is_reset(version))
            .filter_map(|version| Some((version, Total::of(&version.1)?)));
        totals.filter(|((known, _), total)| is_own(*known, *total)).collect()
    }

    fn of_element(&self, element: &Element, is_seen: impl Fn(Dot) -> bool) -> Vec<&(Dot, Version)> {
        let versions = self.versions().iter();
        versions
            .filter(|(dot, version)| version.value == element.0 && is_seen(*dot))
            .collect()
    }

    fn of_field(&self, field: &Field, is_seen: impl Fn(Dot) -> bool) -> Vec<&(Dot, Version)> {
        let versions = self.versions().iter();
        versions
            .filter(|(dot, version)| field_of(version) == Some(field.as_str()) && is_seen(*dot))
            .collect()
    }

    fn check_growth(&self, replaced: &[&(Dot, Version)], new: &Version) -> Result<(), ChangeError> {
        let size = |version: &Version| version.value.len() + field_of(version).map_or(0, str::len);
        let freed: usize = replaced.iter().map(|(_, version)| size(version)).sum();
        let bytes: usize = self.versions().iter().map(|(_, version)| size(version)).sum();
        if replaced.is_empty() && self.versions().len() >= MAX_ENTRIES {
            return Err(ChangeError::TooMany);
        }
        if size(new) > freed && bytes - freed + size(new) > MAX_COLLECTION_BYTES {
            return Err(ChangeError::TooLarge);
        }
        Ok(())
    }

    /// What a reader gets. For values this is [`Object::visible`]. A counter, a set or a map is one JSON document, or
    /// nothing if no version contributes to it.
    pub fn shown(&self, wall_ms: u64, policy: ConflictPolicy) -> Vec<Version> {
        let live = self.visible(wall_ms, policy);
        if !policy.is_typed() {
            return live.into_iter().cloned().collect();
        }
        let Some(modified) = live.iter().map(|version| version.modified).max() else {
            return Vec::new();
        };
        let (document, expires) = match policy {
            ConflictPolicy::Counter => {
                let Count { value, expires } = Count::of(&live);
                (value.to_string(), expires)
            }
            ConflictPolicy::Set => (elements(&live).to_string(), None),
            _ => (fields(&live).to_string(), None),
        };
        let content_type = Some("application/json".to_owned());
        vec![Version::new(
            document.into(),
            content_type,
            Vec::new(),
            modified,
            expires,
        )]
    }

    /// What a copy needs beyond [`Object::shown`] to expire like this key.
    ///
    /// For a counter, that is the sum of its totals for each end, as JSON. Siblings with equal content are shown as the oldest of them. For these,
    /// it is the one that expires last, if that is another one.
    pub fn parts(&self, wall_ms: u64, policy: ConflictPolicy) -> Vec<Version> {
        match policy {
            ConflictPolicy::Counter => {
                let mut by_end: BTreeMap<Option<u64>, Vec<&Version>> = BTreeMap::new();
                for total in self.contributions(wall_ms, policy) {
                    by_end.entry(total.expires).or_default().push(total);
                }
                let part = |(end, totals): (Option<u64>, Vec<&Version>)| {
                    let modified = totals.iter().map(|total| total.modified).max().unwrap_or_default();
                    let sum = Count::of(&totals).value.to_string();
                    Version::new(sum.into(), None, Vec::new(), modified, end)
                };
                by_end.into_iter().map(part).collect()
            }
            ConflictPolicy::Siblings if self.versions().len() > 1 => {
                let end = |version: &Version| version.expires.unwrap_or(u64::MAX);
                let outliving = |shown: &Version| {
                    let all = self.versions().iter().map(|(_, version)| version);
                    let later = all.filter(|version| end(version) > end(shown) && version.same_content(shown));
                    later.max_by_key(|version| end(version)).cloned()
                };
                self.visible(wall_ms, policy)
                    .into_iter()
                    .filter_map(outliving)
                    .collect()
            }
            _ => Vec::new(),
        }
    }

    /// The value of a counter at this wall-clock time (milliseconds since the Unix epoch).
    pub fn count(&self, wall_ms: u64) -> Count {
        Count::of(&self.contributions(wall_ms, ConflictPolicy::Counter))
    }

    /// The versions that contribute to a counter, a set or a map. If a field has concurrent values, only the one with
    /// the greatest (modified, dot) contributes.
    ///
    /// A node that did not know the bucket's declaration yet may have written an ordinary value. It is ignored, except
    /// in a set.
    pub(crate) fn contributions(&self, wall_ms: u64, policy: ConflictPolicy) -> Vec<&Version> {
        let versions = self.versions().iter();
        match policy {
            ConflictPolicy::Counter => {
                let now = self.time_of_totals(wall_ms);
                let is_counted = |version: &&Version| !version.is_expired(now) || planted(Mutant::ExpiredShown);
                self.totals().filter(is_counted).collect()
            }
            ConflictPolicy::Map => {
                let mut winners: BTreeMap<&str, (Timestamp, Dot, &Version)> = BTreeMap::new();
                for (dot, version) in versions {
                    let Some(field) = field_of(version) else { continue };
                    let (modified, dot) = version.rank(*dot);
                    let claim = (modified, dot, version);
                    let winner = winners.entry(field).or_insert(claim);
                    if (winner.0, winner.1) < (claim.0, claim.1) {
                        *winner = claim;
                    }
                }
                winners.into_values().map(|(_, _, version)| version).collect()
            }
            _ => versions.map(|(_, version)| version).collect(),
        }
    }
}

fn elements(live: &[&Version]) -> Value {
    let mut elements: Vec<&Bytes> = live.iter().map(|version| &version.value).collect();
    elements.sort_unstable();
    elements.dedup();
    elements.into_iter().map(json_value).collect()
}

fn fields(live: &[&Version]) -> Value {
    let named = live
        .iter()
        .filter_map(|version| Some((field_of(version)?.to_owned(), json_value(&version.value))));
    Value::Object(named.collect::<Map<_, _>>())
}

/// A string if the bytes are UTF-8, otherwise an object with the base64 encoding.
fn json_value(bytes: &Bytes) -> Value {
    match std::str::from_utf8(bytes) {
        Ok(text) => text.into(),
        Err(_) => json!({ "base64": STANDARD.encode(bytes) }),
    }
}
