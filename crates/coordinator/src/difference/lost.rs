//! A delete cannot name the versions that its cluster has lost. So it leaves a time, and earlier versions die if a link brings them back.
//!
//! A slow clock can make a later write look earlier, so the time must never be the only proof. Either nothing was lost since the delete, or the
//! version is older than any clock can be slow. ADR 37 has the reasons.

use std::collections::BTreeSet;

use annulus_causality::{Birth, Export, MAX_SKEW, Object, Origin, Replaced, Version};

use super::Receiver;

/// The versions of an export that [`Object::cover_lost`] covers.
pub(super) fn deleted_while_lost(key: &Object, export: &Export, receiver: Receiver) -> BTreeSet<Birth> {
    let Some(replaced) = key.replaced() else {
        return BTreeSet::new();
    };
    let is_deleted = |(birth, version): &&(Birth, Version)| {
        let original = birth.of_original();
        let mut origins = [birth.origin, original.origin].into_iter();
        let is_covered = origins
            .any(|origin| (1..=surely_deleted_until(replaced, origin, receiver)).contains(&version.modified.millis));
        // If the original of a copy is here, it was not lost, or a repair has undone the delete.
        let has_original = || key.born(receiver.origin).any(|(_, held, _)| held == original);
        is_covered && !version.is_deduction() && !has_original()
    };
    export
        .versions()
        .iter()
        .filter(is_deleted)
        .map(|(birth, _)| *birth)
        .collect()
}

/// The latest time of a version that was certainly written before the delete.
fn surely_deleted_until(replaced: &Replaced, origin: Origin, receiver: Receiver) -> u64 {
    let until_ms = replaced.deleted_until(origin);
    // A cluster's own write returns only if it was lost. Without a loss since the delete, it is from before the delete.
    if origin == receiver.origin && until_ms >= receiver.before_loss_ms {
        until_ms
    } else {
        until_ms.saturating_sub(MAX_SKEW.as_millis() as u64)
    }
}
