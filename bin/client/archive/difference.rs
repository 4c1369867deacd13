//! The changes that turn the present state of a counter, set or map into the archived one. What makes a key smaller comes first, so
//! that it stays within its limits.

use std::collections::{BTreeMap, BTreeSet};

use annulus_client::{Change, JsonKey};
use bytes::Bytes;

/// The most increments that restore one counter.
const INCREMENTS: usize = 100;

/// A single increment is at most an `i64`. A counter can be larger. `present` is `None` if the key is missing.
pub(super) fn counter(archived: i128, present: Option<i128>) -> Result<Vec<i64>, String> {
    if (archived, present) == (0, None) {
        return Ok(vec![1, -1]);
    }
    let present = present.unwrap_or_default();
    let too_far = || format!("the counter is at {present}, too far from {archived} to restore it");
    let mut rest = archived.checked_sub(present).ok_or_else(too_far)?;
    let mut changes = Vec::new();
    while rest != 0 {
        if changes.len() == INCREMENTS {
            return Err(too_far());
        }
        let by = i64::try_from(rest).unwrap_or(if rest < 0 { i64::MIN } else { i64::MAX });
        changes.push(by);
        rest -= i128::from(by);
    }
    Ok(changes)
}

pub(super) fn set(archived: Vec<JsonKey>, present: Vec<JsonKey>) -> Vec<Change> {
    let elements = |list: Vec<JsonKey>| list.into_iter().map(|element| element.0).collect::<BTreeSet<_>>();
    let (archived, present) = (elements(archived), elements(present));
    let added = archived
        .difference(&present)
        .map(|element| Change::Add(Bytes::copy_from_slice(element)));
    let removed = present
        .difference(&archived)
        .map(|element| Change::Remove(Bytes::copy_from_slice(element)));
    removed.chain(added).collect()
}

pub(super) fn map(archived: BTreeMap<String, JsonKey>, present: BTreeMap<String, JsonKey>) -> Vec<Change> {
    let removed = present.keys().filter(|field| !archived.contains_key(*field));
    let mut changes: Vec<Change> = removed.map(|field| Change::Unset(field.clone())).collect();
    let mut archived = Vec::from_iter(archived);
    archived.sort_by_key(|(field, value)| present.get(field).is_none_or(|old| old.0.len() < value.0.len()));
    for (field, value) in archived {
        if present.get(&field) != Some(&value) {
            changes.push(Change::Set {
                field,
                value: value.0.into(),
                content_type: None,
            });
        }
    }
    changes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(texts: &[&str]) -> Vec<JsonKey> {
        texts.iter().map(|text| JsonKey(text.as_bytes().to_vec())).collect()
    }

    #[test]
    fn only_differences_are_restored() {
        assert_eq!(counter(5, Some(7)), Ok(vec![-2]));
        assert_eq!(counter(5, Some(5)), Ok(vec![]));
        assert_eq!(counter(0, None), Ok(vec![1, -1]));
        assert_eq!(counter(i128::from(i64::MAX) + 1, Some(-1)), Ok(vec![i64::MAX, 2]));
        assert!(counter(i128::MAX, Some(-1)).is_err());
        assert!(counter(i128::MAX, None).is_err());
        let changes = set(keys(&["a", "b"]), keys(&["b", "c"]));
        assert_eq!(changes, [Change::Remove("c".into()), Change::Add("a".into())]);
        let document = |fields: &[&str], value: &str| -> BTreeMap<String, JsonKey> {
            let field = |field: &&str| ((*field).to_owned(), JsonKey(value.as_bytes().to_vec()));
            fields.iter().map(field).collect()
        };
        assert_eq!(map(document(&["a"], "1"), document(&["a"], "1")), []);
        assert_eq!(
            map(document(&[], "1"), document(&["a"], "1")),
            [Change::Unset("a".to_owned())]
        );
        assert_eq!(map(document(&["a"], "1"), document(&["a"], "2")).len(), 1);
    }
}
