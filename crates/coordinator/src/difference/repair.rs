//! Resolves the differences of a key as an operator has ordered.

use std::collections::BTreeSet;

use annulus_causality::{Admitted, Birth, ConflictPolicy, Dot, Origin, Total, Version};
use annulus_mutants::{Mutant, planted};

use super::{Demand, Difference, Sides, Stray};

impl Sides<'_> {
    pub(super) fn keep_source(
        &self,
        only_here: &[Stray<(Dot, &Version)>],
        only_there: &[Stray<()>],
        decided: &mut Admitted,
    ) -> Result<(), Difference> {
        let own = self.receiver.origin;
        for stray in only_here {
            let (_, version) = stray.version;
            if self.lives_elsewhere(stray.birth, version) && !planted(Mutant::RepairDeletesForThirdCluster) {
                return Err(Difference::OfThirdCluster);
            }
            // This reset includes the counts of another link, which would not bring them again.
            if self.caution.has_other_links && version.noted_sources().any(|source| self.is_third(source)) {
                return Err(Difference::Uncountable);
            }
        }
        // An import has deducted the totals that its copy replaces.
        let drops_copy_of = |origin| {
            only_here
                .iter()
                .any(|stray| stray.birth.origin == origin && stray.version.1.began_as_copy())
        };
        // A deduction that has had no effect so far would hide a total that comes back.
        let deductions = self.here.born(own).filter(|(_, birth, version)| {
            let is_expected = self.caution.demand == Demand::Equal
                || self.caution.source == Some(birth.origin)
                || drops_copy_of(birth.origin);
            let is_needed = self.there.has_live(own, *birth) || self.lives_elsewhere(*birth, version);
            version.is_deduction() && is_expected && !is_needed
        });
        let strays = only_here.iter().map(|stray| stray.version);
        for (dot, version) in strays.chain(deductions.map(|(dot, _, version)| (dot, version))) {
            decided.dropped.insert(dot);
            if let Some(birth) = version.birth() {
                // Not abroad: if the origin finds the version again, it keeps it.
                decided.export.add_dead(birth);
            }
        }
        let births = only_there.iter().map(|stray| stray.birth);
        decided.revived = births
            .filter(|birth| birth.origin == own || self.here.has_replaced(*birth))
            .collect();
        // A write that the source has lost may have replaced any of its versions. One that a later write of the same node follows stays dead.
        let staying = self.here.born(own).filter(|(dot, ..)| !decided.dropped.contains(*dot));
        let writers: BTreeSet<_> = staying.map(|(_, birth, _)| writer(birth)).collect();
        let dead_here = self.live_there().map(|(birth, _)| birth).filter(|birth| {
            (birth.origin == own || self.here.has_replaced(*birth)) && !writers.contains(&writer(*birth))
        });
        decided.revived.extend(dead_here);
        Ok(())
    }

    /// Versions that their origin has not lost stay as they are, because the source can take them.
    pub(super) fn keep_both(
        &self,
        only_here: &[Stray<(Dot, &Version)>],
        only_there: &[Stray<()>],
        decided: &mut Admitted,
    ) -> Result<(), Difference> {
        let mut reasons = only_here.iter().map(|stray| stray.why);
        if let Some(why) = reasons.find(|why| matches!(why, Difference::Uncountable | Difference::Copied)) {
            return Err(why);
        }
        let is_lost = |stray: &&Stray<(Dot, &Version)>| {
            stray.why == Difference::Unproven
                || self.caution.source == Some(stray.birth.origin)
                || self.caution.past_there.includes(stray.birth, stray.version.1)
        };
        for &Stray {
            birth,
            version: (dot, version),
            why,
        } in only_here.iter().filter(is_lost)
        {
            let is_uncountable = |total| self.may_overlap(&total, why) || self.has_deduction_of(&total);
            if self.receiver.policy == ConflictPolicy::Counter && Total::of(dot, version).is_some_and(is_uncountable) {
                return Err(Difference::Uncountable);
            }
            decided.export.replace_by_copy(birth, version);
            decided.dropped.insert(dot);
        }
        // Stored data may lack a deduction that was removed like an expired value.
        let applies_here = |birth: Birth| {
            let deleted = self
                .live_there()
                .filter(|(live, _)| *live == birth)
                .find_map(|(_, version)| version.deducted());
            deleted.is_some_and(|deleted| self.here.totals().any(|held| held.total.includes(&deleted)))
        };
        for &Stray { birth, why, .. } in only_there {
            match why {
                Difference::LostThere if applies_here(birth) => _ = decided.revived.insert(birth),
                Difference::LostThere => decided.export.pass_on(birth),
                Difference::LostHere if birth.origin == self.receiver.origin => _ = decided.revived.insert(birth),
                _ => {}
            }
        }
        Ok(())
    }

    /// Whether either side has deleted a part of this total. The deduction would not apply to a copy.
    fn has_deduction_of(&self, total: &Total) -> bool {
        let there = self.there.versions().iter().map(|(_, version)| version);
        let versions = self.here.versions().iter().map(|(_, version)| version).chain(there);
        versions
            .filter_map(Version::deducted)
            .any(|deleted| total.includes(&deleted))
    }

    /// Whether a total of the source may include increments of a lost one. A node adds only to its own totals, and to those of its earlier
    /// incarnations only once they are closed.
    fn may_overlap(&self, total: &Total, why: Difference) -> bool {
        let lost = self.birth_of(total);
        let overlaps = |birth: Birth| {
            let original = birth.of_original();
            if writer(original) == writer(lost) {
                // Another follower has brought it back, and may have been ahead of this one.
                return !self.is_held(birth) && !self.is_held(original) && !self.is_proven_dead_here(original);
            }
            writer(birth) == writer(lost) && (why == Difference::Unproven || self.here.has_replaced(birth))
        };
        let mut totals = self.live_there().filter(|(_, version)| !version.is_deduction());
        // An import may have brought the lost increments back.
        let includes_reset =
            |birth: Birth, version| Total::of(birth.dot, version).is_some_and(|total| total.includes_reset);
        // A strong bucket goes on from an earlier state of the lost total at once.
        let is_continued = self.totals_there().any(|there| there.includes(total));
        (is_continued
            || totals
                .any(|(birth, version)| overlaps(birth) || (includes_reset(birth, version) && !self.is_held(birth))))
            && !planted(Mutant::LostTotalCountsTwice)
    }
}

/// The bucket and the node that have written a version.
fn writer(birth: Birth) -> (Origin, u64) {
    (birth.origin, birth.dot.actor.node)
}
