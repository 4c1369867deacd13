//! The changes that turn the present state of a set or a map into the archived one. What makes a key smaller comes first, so
//! that it stays within its limits.

use std::collections::{BTreeMap, BTreeSet};

use annulus_client::{Change, JsonKey};
use bytes::Bytes;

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
