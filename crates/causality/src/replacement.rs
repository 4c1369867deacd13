//! Gives a counter, a set or a map new contents in one operation. Nobody sees a state in between, and a client that dies leaves none.

use std::collections::{BTreeMap, BTreeSet};

use annulus_sorting::Gather as _;
use bytes::Bytes;

use crate::copies::Provenance;
use crate::object::ConflictPolicy;
use crate::typed::{
    ChangeError, Contribution, Element, Field, MAX_COLLECTION_BYTES, MAX_ENTRIES, Writer, field_of, version_of_field,
};
use crate::version::Version;

/// New contents for a key that has not changed since it was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replacement {
    /// The entity tag that the key must have. `None` if it must be missing. The coordinator checks it.
    pub etag: Option<u128>,
    /// What the key has afterwards.
    pub contents: Contents,
}

/// All that a counter, a set or a map has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Contents {
    /// For each part, when it expires, and its sum.
    Counter(Vec<(Option<u64>, i128)>, Provenance),
    /// The elements.
    Set(Vec<Element>),
    /// The fields with their values.
    Map(Vec<(Field, Bytes)>),
}

impl Contents {
    /// The type of keys that can have them.
    pub fn policy(&self) -> ConflictPolicy {
        match self {
            Contents::Counter(..) => ConflictPolicy::Counter,
            Contents::Set(_) => ConflictPolicy::Set,
            Contents::Map(_) => ConflictPolicy::Map,
        }
    }

    /// Their size, as [`MAX_COLLECTION_BYTES`] counts it.
    pub fn bytes(&self) -> usize {
        match self {
            Contents::Counter(parts, _) => parts.len() * size_of::<i128>(),
            Contents::Set(elements) => elements.iter().map(|element| element.as_bytes().len()).sum(),
            Contents::Map(fields) => fields
                .iter()
                .map(|(field, value)| field.as_str().len() + value.len())
                .sum(),
        }
    }

    /// Checks that one key can hold them.
    ///
    /// # Errors
    /// [`ChangeError`] names the limit.
    pub fn check_limits(&self) -> Result<(), ChangeError> {
        let entries = match self {
            Contents::Counter(parts, _) => parts.len(),
            Contents::Set(elements) => elements.len(),
            Contents::Map(fields) => fields.len(),
        };
        if entries > MAX_ENTRIES {
            Err(ChangeError::TooMany)
        } else if self.bytes() > MAX_COLLECTION_BYTES {
            Err(ChangeError::TooLarge)
        } else {
            Ok(())
        }
    }
}

impl Writer<'_> {
    /// Elements and fields that are as they should be keep their versions.
    pub(crate) fn replace(&self, contents: &Contents) -> Result<Contribution, ChangeError> {
        contents.check_limits()?;
        match contents {
            Contents::Counter(parts, provenance) => self.reset_parts(&parts.iter().copied().gather(), *provenance),
            Contents::Set(elements) => Ok(self.replace_elements(elements)),
            Contents::Map(fields) => Ok(self.replace_fields(fields)),
        }
    }

    fn replace_elements(&self, elements: &[Element]) -> Contribution {
        let modified = self.coordinator.modified;
        let wanted: BTreeSet<&Bytes> = elements.iter().map(Element::as_bytes).gather();
        let present = self.key.contributions(modified.millis, ConflictPolicy::Set);
        let present: BTreeSet<&Bytes> = present.into_iter().map(|version| &version.value).gather();
        let added = wanted.difference(&present);
        let removed = self.key.versions().iter();
        Contribution {
            versions: added
                .map(|&element| Version::new(element.clone(), None, Vec::new(), modified, None))
                .collect(),
            ..Contribution::replacing(removed.filter(|(_, version)| !wanted.contains(&version.value)))
        }
    }

    fn replace_fields(&self, fields: &[(Field, Bytes)]) -> Contribution {
        let modified = self.coordinator.modified;
        let mut missing: BTreeMap<&str, &Bytes> = fields.iter().map(|(field, value)| (field.as_str(), value)).gather();
        let mut right = BTreeSet::new();
        for version in self.key.contributions(modified.millis, ConflictPolicy::Map) {
            if let Some(field) = field_of(version).filter(|field| missing.get(field) == Some(&&version.value)) {
                missing.remove(field);
                right.insert(field);
            }
        }
        let is_wrong = |version: &Version| field_of(version).is_none_or(|field| !right.contains(field));
        Contribution {
            versions: missing
                .into_iter()
                .map(|(field, value)| version_of_field(field, value.clone(), None, modified))
                .collect(),
            ..Contribution::replacing(self.key.versions().iter().filter(|(_, version)| is_wrong(version)))
        }
    }
}
