//! Counters, sets and maps, built from ordinary versions.
//!
//! Each version is one contribution: what one actor has added to a counter, one element of a set, or the value of one field of
//! a map. Replicas store and join these versions like any others, so replicas that have incorporated the same operations show
//! the same result.
//!
//! **A delta covers only the versions that it replaces.** All other versions of the key stay.
//!
//! The types follow Shapiro et al., "A comprehensive study of Convergent and Commutative Replicated Data Types" (2011). The use
//! of dots follows Almeida et al., "Delta State Replicated Data Types" (2018).

use std::collections::BTreeMap;
use std::num::NonZeroI64;

use annulus_sorting::Order as _;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use serde_json::{Map, Value, json};

use crate::birth::{Origin, Replaced};
use crate::context::CausalContext;
use crate::copies::Provenance;
use crate::counter::{Lifetime, Standing, parts_of};
use crate::dot::{Actor, Dot};
use crate::object::{ConflictPolicy, Object};
use crate::replacement::Replacement;
use crate::time::Timestamp;
use crate::total::Total;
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
    /// Gives this value to a counter, or to the part of it that the operation's [`Lifetime`] selects. Increments that the coordinator does not
    /// know yet still count.
    Reset(i128, Provenance),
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
    /// Gives the key new contents.
    Replace(Box<Replacement>),
}

impl Change {
    /// The type of keys that this operation applies to.
    pub fn policy(&self) -> ConflictPolicy {
        match self {
            Change::Increment(_) | Change::Reset(..) => ConflictPolicy::Counter,
            Change::Add(_) | Change::Remove(_) => ConflictPolicy::Set,
            Change::Set { .. } | Change::Unset(_) => ConflictPolicy::Map,
            Change::Replace(replacement) => replacement.contents.policy(),
        }
    }

    /// Whether the coordinator must first read from a majority, to know all that the operation replaces.
    pub fn must_read_first(&self) -> bool {
        matches!(self, Change::Reset(..) | Change::Replace(_))
    }

    /// Whether it removes an element or a field.
    pub fn is_removal(&self) -> bool {
        matches!(self, Change::Remove(_) | Change::Unset(_))
    }

    /// Whether the operation replaces only what its client has seen, if the client sends a context. The coordinator
    /// must then know those versions.
    pub fn replaces_seen(&self) -> bool {
        matches!(self, Change::Remove(_) | Change::Set { .. } | Change::Unset(_))
    }
}

/// The node that begins an operation.
#[derive(Clone, Copy, Debug)]
pub struct Coordinator<'a> {
    /// Who it is.
    pub actor: Actor,
    /// Which totals it may add to.
    pub standing: Standing,
    /// The time of the operation. It must be later than the timestamps of all versions that the coordinator knows.
    pub modified: Timestamp,
    /// The bucket, and then all others whose writes it gets. Only resets need this.
    pub sharers: &'a [Origin],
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

/// The result of an operation: its new versions, and the dots that it replaces.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Contribution {
    pub(crate) versions: Vec<Version>,
    pub(crate) context: CausalContext,
    /// The births of the replaced versions that came from other clusters. An owner that never had such a version must know them. Otherwise
    /// it would add the version again when a link repeats it.
    pub(crate) replaced: Option<Box<Replaced>>,
}

impl Contribution {
    /// Adds nothing yet, and replaces these versions.
    pub(crate) fn replacing<'a>(versions: impl IntoIterator<Item = &'a (Dot, Version)>) -> Contribution {
        let mut contribution = Contribution::default();
        for (dot, version) in versions {
            contribution.context.insert(*dot);
            if let Some(birth) = version.birth() {
                contribution.replaced.get_or_insert_default().pass_on(birth);
            }
        }
        contribution
    }

    /// Whether all versions of the key stay.
    pub fn replaces_nothing(&self) -> bool {
        self.context.is_empty()
    }

    /// The delta, to be stored here and sent to the other owners. It takes a new dot of the coordinator for each version, or one if there is none.
    pub fn under(self, mut next_dot: impl FnMut() -> Dot) -> Object {
        let Contribution {
            versions,
            mut context,
            replaced,
        } = self;
        let versions: Vec<_> = versions.into_iter().map(|version| (next_dot(), version)).collect();
        if versions.is_empty() {
            context.insert(next_dot());
        }
        debug_assert!(
            versions.is_sorted_by(|one, next| one.0 < next.0),
            "later versions get later dots"
        );
        context.extend(versions.iter().map(|(dot, _)| *dot));
        Object {
            replaced,
            ..Object::new(versions, context)
        }
    }
}

/// The only metadata name of a map's versions.
const FIELD: &str = "field";

/// The field that a version belongs to. `None` if the version does not belong to a map.
pub(crate) fn field_of(version: &Version) -> Option<&str> {
    match &version.meta[..] {
        [(name, field)] if name == FIELD => Some(field),
        _ => None,
    }
}

pub(crate) fn version_of_field(
    field: &str,
    value: Bytes,
    content_type: Option<String>,
    modified: Timestamp,
) -> Version {
    let meta = vec![(FIELD.to_owned(), field.to_owned())];
    Version::new(value, content_type, meta, modified, None)
}

/// A coordinator, with all that it knows of the key that it changes.
pub(crate) struct Writer<'a> {
    pub(crate) key: &'a Object,
    pub(crate) coordinator: Coordinator<'a>,
}

impl Writer<'_> {
    fn check_growth(&self, replaced: &[&(Dot, Version)], new: &Version) -> Result<(), ChangeError> {
        let size = |version: &Version| version.value.len() + field_of(version).map_or(0, str::len);
        let freed: usize = replaced.iter().map(|(_, version)| size(version)).sum();
        let bytes: usize = self.key.versions().iter().map(|(_, version)| size(version)).sum();
        if replaced.is_empty() && self.key.versions().len() >= MAX_ENTRIES {
            return Err(ChangeError::TooMany);
        }
        if size(new) > freed && bytes - freed + size(new) > MAX_COLLECTION_BYTES {
            return Err(ChangeError::TooLarge);
        }
        Ok(())
    }
}

impl Object {
    /// The contribution of an operation. `self` is all that its coordinator knows of the key, filled.
    ///
    /// Removing an element and changing a field replace the known versions of that element or field. If the client sent a
    /// context, `seen`, they replace only the versions that it covers. Adding an element replaces all of its known versions.
    ///
    /// Only increments and resets have a `lifetime`.
    ///
    /// # Errors
    /// [`ChangeError`] if the key would exceed a limit. An operation that does not make the key larger is never refused, except a replacement.
    pub fn change(
        &self,
        change: &Change,
        coordinator: Coordinator<'_>,
        lifetime: Lifetime,
        seen: Option<&CausalContext>,
    ) -> Result<Contribution, ChangeError> {
        let (modified, writer) = (coordinator.modified, Writer { key: self, coordinator });
        let is_seen = |dot: Dot| seen.is_none_or(|seen| seen.contains(dot));
        let (replaced, version): (Vec<&(Dot, Version)>, Option<Version>) = match change {
            Change::Increment(by) => return writer.increment(*by, lifetime),
            Change::Reset(to, provenance) => return writer.reset(*to, *provenance, lifetime),
            Change::Replace(replacement) => return writer.replace(&replacement.contents),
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
                let version = version_of_field(field.as_str(), value.clone(), content_type.clone(), modified);
                (self.of_field(field, is_seen), Some(version))
            }
            Change::Unset(field) => (self.of_field(field, is_seen), None),
        };
        if let Some(version) = &version {
            writer.check_growth(&replaced, version)?;
        }
        Ok(Contribution {
            versions: version.into_iter().collect(),
            ..Contribution::replacing(replaced)
        })
    }

    /// Whether the operation is a removal of an element or a field that this object does not have.
    pub fn has_nothing_to_remove(&self, change: &Change) -> bool {
        match change {
            Change::Remove(element) => self.of_element(element, |_| true).is_empty(),
            Change::Unset(field) => self.of_field(field, |_| true).is_empty(),
            _ => false,
        }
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

    /// What a reader gets. For values this is [`Object::visible`]. A counter, a set or a map is one JSON document.
    ///
    /// A node that did not know the bucket's declaration yet may have taken a value of another type. A set shows it as an element. A counter or a map
    /// hides it only if there is something else to show.
    pub fn shown(&self, wall_ms: u64, policy: ConflictPolicy) -> Vec<Version> {
        if !policy.is_typed()
            && let [(_, only)] = &self.versions[..]
            && only.expires.is_none()
        {
            return vec![only.clone()];
        }
        let live = self.visible(wall_ms, policy);
        if !policy.is_typed() {
            return live.into_iter().cloned().collect();
        }
        let Some(modified) = live.iter().map(|version| version.modified).max() else {
            let mut others = self.clone();
            let is_total = |(dot, version): &(Dot, Version)| Total::of(*dot, version).is_some();
            others
                .versions
                .retain(|version| policy != ConflictPolicy::Counter || !is_total(version));
            return others.shown(wall_ms, ConflictPolicy::Siblings);
        };
        let (document, expires) = match policy {
            ConflictPolicy::Counter => {
                let count = self.count(wall_ms);
                (count.value.to_string(), count.expires)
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
            ConflictPolicy::Counter => parts_of(self.counted(wall_ms)),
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

    /// The versions that contribute to a counter, a set or a map. If a field has concurrent values, only the one with
    /// the greatest (modified, dot) contributes.
    pub(crate) fn contributions(&self, wall_ms: u64, policy: ConflictPolicy) -> Vec<&Version> {
        // Elements and fields never expire. But the bucket may have had another type, and have got this one when all its keys had expired.
        let versions = self
            .versions()
            .iter()
            .filter(|(_, version)| !version.is_expired(wall_ms));
        match policy {
            ConflictPolicy::Counter => self.counted(wall_ms).iter().map(|counted| counted.version).collect(),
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
    elements.order();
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
