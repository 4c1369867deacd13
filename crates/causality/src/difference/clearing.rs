//! Gives the totals of an admitted export their [clearances](crate::clearance).

use std::collections::BTreeSet;

use annulus_sorting::Gather as _;

use super::{Caution, Difference, Receiver};
use crate::birth::{Birth, Origin};
use crate::clearance::{Clearance, Clearances};
use crate::counter::Held;
use crate::linked::{Admitted, Export};
use crate::object::Object;
use crate::total::Total;
use crate::version::Version;

impl Object {
    /// Allows the sum of the totals that the source has together, or any sum if the link trusts imports.
    ///
    /// # Errors
    /// If the source has two totals that nobody has cleared for each other.
    pub(super) fn grant_clearances(
        &self,
        admitted: &mut Admitted,
        caution: &Caution,
        receiver: Receiver,
    ) -> Result<(), Difference> {
        let here = self.versions().iter().map(|(_, version)| version);
        let mut all = here.chain(admitted.export.versions.iter().map(|(_, version)| version));
        // Without a copy of unknown origin, there are no pairs to look at.
        let mut merged = Object::default();
        if all.any(Version::is_unknown_copy) {
            merged = self.if_merged(receiver.origin, admitted);
            if self.gets_uncleared_pair(&merged, &admitted.export, caution, receiver) {
                return Err(Difference::UnknownCopy);
            }
        }
        let export = &mut admitted.export;
        let together = Vec::from_iter(
            merged
                .totals()
                .filter(|held| export.has_state_of(held, receiver.origin)),
        );
        let (mut clearances, mut wider) = (Clearances::stored_in(self), BTreeSet::new());
        for (birth, version) in &mut export.versions {
            let Some(total) = Total::of(birth.dot, version).map(|total| total.in_bucket(birth.origin)) else {
                continue;
            };
            // A repair brings back what this bucket has counted itself.
            let is_counted_here = birth.origin.stems_from(receiver.origin) && !version.has_lineage();
            let clearance = if caution.trusts_imports || is_counted_here {
                Clearance::for_any()
            } else if version.is_unknown_copy() {
                self.clearance_of_copy(total, &together, &clearances)
            } else {
                Clearance::for_totals(together.iter().copied().filter(|held| held.version.is_unknown_copy()))
            };
            match clearances.of_birth(*birth) {
                None => clearances.add(*birth, clearance.clone()),
                Some(stored) => wider.extend((!stored.covers(&clearance)).then_some(*birth)),
            }
            clearance.store_in(version);
        }
        let uncleared = merged.uncleared_pairs(&clearances, receiver.wall_ms);
        let births = uncleared.iter().flatten().filter_map(|held| held.version.birth());
        admitted.recleared = births.filter(|birth| wider.contains(birth)).gather();
        Ok(())
    }

    /// A copy is cleared for the totals that come together with it. In a strong bucket it grows, and keeps the clearance of its earlier state.
    fn clearance_of_copy(&self, copy: Total, together: &[Held<'_>], stored: &Clearances) -> Clearance {
        let earlier = self.totals().find(|held| copy.includes(&held.total));
        let before = earlier.and_then(|held| stored.of(&held));
        if before.is_some_and(Clearance::is_for_any) {
            return Clearance::for_any();
        }
        let cleared = self
            .totals()
            .filter(|held| earlier.is_some_and(|earlier| stored.allow(&earlier, held)));
        let all = cleared.chain(together.iter().copied());
        Clearance::for_totals(all.filter(|held| held.total.origin != copy.origin))
    }

    /// Whether the source has a pair that neither side has cleared. A merge would clear it, because both totals come together.
    fn gets_uncleared_pair(&self, merged: &Object, export: &Export, caution: &Caution, receiver: Receiver) -> bool {
        let Some(source) = caution.source.filter(|_| !caution.trusts_imports) else {
            return false;
        };
        let clearances = Clearances::stored_in(self).with_those_of(export);
        let is_here = |copy: &Held<'_>| self.totals().any(|held| copy.total.includes(&held.total));
        // What a bucket had counted before it got the copy was judged then.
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
    /// Whether it has this total, or an earlier state of it. `held` is stored in the bucket `receiver`.
    fn has_state_of(&self, held: &Held<'_>, receiver: Origin) -> bool {
        let total = held.total.in_bucket(receiver);
        let (origin, dot) = (total.origin.unwrap_or(receiver), total.last);
        let mut totals = (self.versions.iter())
            .filter_map(|(birth, version)| Some(Total::of(birth.dot, version)?.in_bucket(birth.origin)));
        self.has_live(receiver, Birth { origin, dot }) || totals.any(|earlier| total.includes(&earlier))
    }
}
