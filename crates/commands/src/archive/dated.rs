//! Selects the keys of a span for an import. An archive knows nothing of later changes, so only the values in the cluster can date them.
//!
//! A removal leaves no time there. It may have happened outside of the span, so such a key is kept unless the user says otherwise.

use std::collections::BTreeMap;

use annulus_backup::{Kept, Span, Verdict};
use annulus_client::Conflicts;
use serde_json::Value as Json;

use super::{Stored, compare::NO_TYPE, plan::Target};
use crate::when::When;

/// The span of an import.
#[derive(Clone, Copy)]
pub(crate) struct Dating {
    pub(crate) span: Span,
    /// Whether removals count as changes in the span.
    pub(crate) has_undated_deletes: bool,
}

impl Dating {
    /// Judges a key by its values in the cluster, which were read before `now_ms`.
    pub(super) fn judge(self, live: &[Stored], archived: &[Stored], target: Target, now_ms: u64) -> Verdict {
        let Dating {
            span,
            has_undated_deletes,
        } = self;
        let modified = |value: &Stored| Some(value.modified.as_deref()?.parse::<When>().ok()?.millis(0));
        let written_ms = live.iter().filter_map(modified).max();
        // A strong key has one value, so only a write can have replaced it.
        let is_replacement_dated = now_ms < span.until_ms || target.is_strong || span.trusts_values;
        match loss(live, archived, target.conflicts) {
            _ if written_ms > Some(span.until_ms) => Verdict::Outside,
            Loss::Removed if has_undated_deletes => Verdict::Undo,
            Loss::Removed => Verdict::Kept(Kept::UndatedDelete),
            _ if written_ms < Some(span.from_ms) => Verdict::Outside,
            Loss::Replaced if !is_replacement_dated => Verdict::Kept(Kept::UndatedOverwrite),
            Loss::Replaced | Loss::None => Verdict::Undo,
        }
    }
}

/// What a key lacks of what the archive has.
enum Loss {
    None,
    /// It has something else instead. A write may have replaced it. Or the write was concurrent, and a delete has removed only the old value.
    Replaced,
    /// It has no value, or lacks an entry.
    Removed,
}

fn loss(live: &[Stored], archived: &[Stored], conflicts: Conflicts) -> Loss {
    if live.is_empty() && !archived.is_empty() {
        return Loss::Removed;
    }
    let is_replaced = if matches!(conflicts, Conflicts::Set | Conflicts::Map) {
        let (live, archived) = (entries(live), entries(archived));
        if archived.keys().any(|name| !live.contains_key(name)) {
            return Loss::Removed;
        }
        archived.iter().any(|(name, value)| live[name] != *value)
    } else {
        let count = |values: &[Stored], one: &Stored| values.iter().filter(|other| are_alike(one, other)).count();
        archived.iter().any(|old| count(live, old) < count(archived, old))
    };
    if is_replaced { Loss::Replaced } else { Loss::None }
}

fn are_alike(one: &Stored, other: &Stored) -> bool {
    let [one, other] = [one, other].map(|value| {
        let content_type = value.content_type.as_deref().unwrap_or(NO_TYPE);
        (&value.value, content_type, &value.meta, &value.expires)
    });
    one == other
}

/// The fields of a map with their values, or the elements of a set.
fn entries(values: &[Stored]) -> BTreeMap<String, Json> {
    match values.first().map(Stored::parsed) {
        Some(Ok(Json::Array(elements))) => elements
            .iter()
            .map(|element| (element.to_string(), Json::Null))
            .collect(),
        Some(Ok(Json::Object(fields))) => fields.into_iter().collect(),
        _ => BTreeMap::new(),
    }
}
