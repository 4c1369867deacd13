//! A delete cannot name the versions that its cluster has lost. So it leaves a time, and earlier versions die if a link brings them back.
//!
//! A slow clock can make a later write look earlier, so the time must never be the only proof. Either nothing was lost since the delete, or the
//! version is older than any clock can be slow. ADR 37 has the reasons.

use annulus_mutants::{Mutant, planted};

use crate::birth::{Origin, Replaced};
use crate::difference::{Reach, Receiver};
use crate::linked::Admitted;
use crate::object::Object;
use crate::time::MAX_SKEW;

impl Object {
    /// Makes a delete of the whole key also cover versions that the bucket has `had`, and may have lost.
    pub fn cover_lost(&mut self, had: &Reach) {
        let times = had.0.iter().filter(|_| !planted(Mutant::DeleteMissesLostValue));
        for &(origin, until_ms) in times.filter(|(_, until_ms)| *until_ms > 0) {
            self.replaced.get_or_insert_default().delete_until(origin, until_ms);
        }
    }

    /// Notes which versions of an export [`Object::cover_lost`] covers.
    pub(crate) fn with_deleted(&self, mut admitted: Admitted, receiver: Receiver) -> Admitted {
        let Some(replaced) = self.replaced() else {
            return admitted;
        };
        for (birth, version) in &admitted.export.versions {
            let original = birth.of_original();
            let mut origins = [birth.origin, original.origin].into_iter();
            let is_covered = origins.any(|origin| {
                (1..=surely_deleted_until(replaced, origin, receiver)).contains(&version.modified.millis)
            });
            // If the original of a copy is here, it was not lost, or a repair has undone the delete.
            let has_original = || self.born(receiver.origin).any(|(_, held, _)| held == original);
            if is_covered && !version.is_deduction() && !has_original() {
                admitted.deleted.insert(*birth);
            }
        }
        admitted
    }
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
