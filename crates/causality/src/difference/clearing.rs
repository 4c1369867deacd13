//! Gives the totals of an admitted export their [clearances](crate::clearance).

use super::{Caution, Difference, Receiver};
use crate::birth::{Birth, Origin};
use crate::clearance::{Clearance, Clearances};
use crate::counter::Held;
use crate::linked::{Admitted, Export};
use crate::object::Object;
use crate::total::Total;

impl Object {
    /// Clears each total for the copies that its source has, or for all if the link trusts imports.
    ///
    /// # Errors
    /// If the source has two totals that nobody has cleared for each other.
    pub(super) fn clear_totals(
        &self,
        admitted: &mut Admitted,
        caution: &Caution,
        receiver: Receiver,
    ) -> Result<(), Difference> {
        let own = receiver.origin;
        let here = self.versions().iter().map(|(_, version)| version);
        let mut all = here.chain(admitted.export.versions.iter().map(|(_, version)| version));
        let has_unknown_copy = all.any(|version| version.taken_from().has_unknown_part());
        let merged = if has_unknown_copy {
            self.if_merged(own, admitted)
        } else {
            Object::default()
        };
        let stored = Clearances::stored_in(self);
        if has_unknown_copy && self.gets_uncleared_pair(&merged, &admitted.export, caution, receiver) {
            return Err(Difference::UnknownCopy);
        }
        let copies = merged
            .totals()
            .filter(|held| held.is_copy() && admitted.export.has_state_of(held, own));
        let for_copies = Clearance::for_copies(&Vec::from_iter(copies));
        let uncleared = merged.uncleared_pairs(&stored, receiver.wall_ms);
        for (birth, version) in &mut admitted.export.versions {
            let Some(total) = Total::of(birth.dot, version).map(|total| total.in_bucket(birth.origin)) else {
                continue;
            };
            let needs_no_judge = if version.taken_from().has_unknown_part() {
                let mut earlier_states = self.totals().filter(|held| total.includes(&held.total));
                receiver.has_old_nodes || earlier_states.any(|held| stored.of(&held).is_some_and(Clearance::is_for_any))
            } else {
                // A repair brings back what this bucket has counted itself.
                birth.origin.stems_from(own) && !version.has_lineage()
            };
            let clearance = if caution.trusts_imports || needs_no_judge {
                Clearance::for_any()
            } else {
                for_copies.clone()
            };
            let is_outdated = |held: &Held<'_>| {
                held.version.birth() == Some(*birth) && stored.of(held).is_some_and(|old| !old.covers(&clearance))
            };
            if uncleared.iter().flatten().any(is_outdated) {
                admitted.recleared.insert(*birth);
            }
            clearance.store_in(version);
        }
        Ok(())
    }

    /// Whether the source has a pair that neither side has cleared. A merge would clear it, because both totals come together.
    fn gets_uncleared_pair(&self, merged: &Object, export: &Export, caution: &Caution, receiver: Receiver) -> bool {
        let Some(source) = caution.source.filter(|_| !caution.trusts_imports) else {
            return false;
        };
        let mut clearances = Clearances::stored_in(self);
        for (birth, version) in &export.versions {
            clearances.add(*birth, Clearance::written_in(version));
        }
        let is_here = |copy: &Held<'_>| self.totals().any(|held| copy.total.includes(&held.total));
        // A bucket takes a copy only if it has counted nothing, so no copy that it has includes its own counts.
        let is_later = |total: &Held<'_>, copy: &Held<'_>| {
            let has_had_copy = total.total.origin.map_or(is_here(copy), |origin| origin == source);
            has_had_copy && !total.is_copy()
        };
        let is_there = |held| export.has_state_of(held, receiver.origin);
        let pairs = merged.uncleared_pairs(&clearances, receiver.wall_ms);
        pairs
            .iter()
            .any(|[copy, total]| is_there(copy) && is_there(total) && !is_later(total, copy))
    }
}

impl Export {
    /// Whether it has a total of the bucket `receiver`, or an earlier state of it.
    fn has_state_of(&self, held: &Held<'_>, receiver: Origin) -> bool {
        let total = held.total.in_bucket(receiver);
        let (origin, dot) = (total.origin.unwrap_or(receiver), total.last);
        let mut totals = (self.versions.iter())
            .filter_map(|(birth, version)| Some(Total::of(birth.dot, version)?.in_bucket(birth.origin)));
        self.has_live(receiver, Birth { origin, dot }) || totals.any(|earlier| total.includes(&earlier))
    }
}
