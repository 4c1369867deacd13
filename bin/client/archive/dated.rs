//! Selects the keys of a span for an import. An archive knows nothing of later changes, so only the values in the cluster can date them.
//!
//! A removal leaves no time there. So once the span has ended, nothing comes back that a client may have removed after it.

use std::collections::BTreeMap;

use annulus_backup::{Kept, Span};
use annulus_client::Conflicts;
use serde_json::Value as Json;

use super::{Entry, Stored, plan::Target};
use crate::client::{report::Outcome, when::When};

/// Fails unless there is no span, or the key has last changed in it. The error has an outcome if the user should hear of it.
pub(super) fn select(
    span: Option<Span>,
    live: &[Stored],
    wanted: &Entry,
    target: Target,
    now_ms: u64,
) -> Result<(), Option<Outcome>> {
    let Some(span) = span else {
        return Ok(());
    };
    let modified = |value: &Stored| Some(value.modified.as_deref()?.parse::<When>().ok()?.millis(0));
    let written_ms = live.iter().filter_map(modified).max();
    let is_written = written_ms.is_some_and(|written_ms| span.contains(written_ms));
    // What is missing may have been removed only just.
    let has_ended = !span.contains(now_ms + 1);
    let kept = |why| Err(Some(Outcome::Kept(why)));
    match loss(live, &wanted.values, target.conflicts) {
        Loss::Removed if !has_ended => Ok(()),
        Loss::Removed if written_ms <= Some(span.until_ms) => kept(Kept::Undated),
        // A strong key has one value, so only a write can have replaced it.
        Loss::Replaced if is_written && has_ended && !target.is_strong && !span.trusts_values => {
            kept(Kept::MaybeDeleted)
        }
        _ if is_written => Ok(()),
        _ => Err(None),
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

fn loss(live: &[Stored], wanted: &[Stored], conflicts: Conflicts) -> Loss {
    if live.is_empty() && !wanted.is_empty() {
        return Loss::Removed;
    }
    let is_replaced = if matches!(conflicts, Conflicts::Set | Conflicts::Map) {
        let (live, wanted) = (entries(live), entries(wanted));
        if wanted.keys().any(|name| !live.contains_key(name)) {
            return Loss::Removed;
        }
        wanted.iter().any(|(name, value)| live[name] != *value)
    } else {
        wanted
            .iter()
            .any(|old| live.iter().all(|value| value.value != old.value))
    };
    if is_replaced { Loss::Replaced } else { Loss::None }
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
