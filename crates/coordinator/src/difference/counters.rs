//! Finds the totals of a counter that a merge would count twice, or would drop although they stand for the counts of another source.

use std::collections::BTreeMap;

use annulus_causality::{Admitted, Birth, Clash, ConflictPolicy, Export, Held, Object, Total};

use super::{Caution, Demand, Difference, Receiver, Sides};

impl From<Clash> for Difference {
    fn from(clash: Clash) -> Difference {
        match clash {
            Clash::Overlap => Difference::Uncountable,
            Clash::UnclearedCopy => Difference::Copied,
        }
    }
}

impl Caution {
    /// Refuses a merge that would leave totals in [conflict](annulus_causality::Conflict).
    pub(super) fn check_sum(
        &self,
        key: &Object,
        admitted: &mut Admitted,
        receiver: Receiver,
    ) -> Result<(), Difference> {
        if !has_secondhand_totals(key, &admitted.export, receiver) {
            return Ok(());
        }
        let merged = key.if_merged(receiver.origin, admitted);
        for conflict in key.conflicts_after(&merged, receiver.origin, receiver.wall_ms) {
            if conflict.why == Clash::Overlap || !self.trusts_imports {
                return Err(conflict.why.into());
            }
            if conflict.is_hidden {
                let births = conflict.totals.iter().filter_map(|held| held.version.birth());
                admitted.recleared.extend(births);
            }
        }
        Ok(())
    }
}

impl Sides<'_> {
    /// The totals here that cannot be added to those of the source.
    pub(super) fn conflicting_totals(&self) -> BTreeMap<Birth, Difference> {
        let Receiver { origin, wall_ms, .. } = self.receiver;
        let mut found = BTreeMap::new();
        if self.may_have_unmarked_copy() {
            let own = self.here.totals().filter(|held| held.total.origin.is_none());
            found.extend(own.map(|held| (self.birth_of(&held.total), Difference::Uncountable)));
        }
        if !has_secondhand_totals(self.here, self.there, self.receiver) {
            return found;
        }
        // Trust does not help a bucket that must equal its source.
        let needs_trust = !self.caution.trusts_imports && self.caution.demand != Demand::Equal;
        let merged = self.here.if_merged(origin, &self.there.clone().into());
        let conflicts = self.here.conflicts_after(&merged, origin, wall_ms).into_iter();
        for conflict in conflicts.filter(|conflict| conflict.why == Clash::Overlap || needs_trust) {
            found.extend(
                conflict
                    .totals
                    .map(|held| (self.birth_of(&held.total), conflict.why.into())),
            );
        }
        found.extend(self.clashing_resets());
        found
    }

    /// Whether both sides have counted before they were linked, and one of them began with a reset. Its client may have copied the number from the
    /// other side.
    fn may_have_unmarked_copy(&self) -> bool {
        let Receiver {
            origin: own, wall_ms, ..
        } = self.receiver;
        let has_own = || self.here.totals().any(|held| held.total.origin.is_none());
        if self.receiver.policy != ConflictPolicy::Counter || !self.caution.is_wary() || !has_own() {
            return false;
        }
        let is_unknown_there = |total: &Total| {
            let birth = self.birth_of(total);
            total.origin.is_none() && !self.there.has_live(own, birth) && !self.there.has_dead(own, birth)
        };
        let is_unknown_here = |total: &Total| {
            total.origin.is_some_and(|origin| origin != own)
                && !self.here.totals().any(|held| total.includes(&held.total))
        };
        // What a reset or a delete here cancels cannot count twice.
        let merged = self.here.if_merged(own, &self.there.clone().into());
        let (mut ours, mut theirs) = (self.here.live_totals(wall_ms), merged.live_totals(wall_ms));
        ours.retain(|Held { total, .. }| is_unknown_there(total) && !(total.is_reset() && total.amount == 0));
        theirs.retain(|held| is_unknown_here(&held.total));
        let may_be_import =
            |held: &Held<'_>| held.total.includes_reset && !held.total.is_linked_reset() && !held.is_copy();
        !ours.is_empty() && !theirs.is_empty() && ours.iter().chain(&theirs).any(may_be_import)
    }

    /// Only the later of two competing resets counts. A source's reset must not supersede a hub's reset that includes the counts of other sources.
    fn clashing_resets(&self) -> BTreeMap<Birth, Difference> {
        let (own, wall_ms, there) = (self.receiver.origin, self.receiver.wall_ms, self.there.as_object());
        let takes_along = |of_source: &Held<'_>, of_hub: &Held<'_>| {
            let hub = of_hub.bucket(own);
            let is_other = |source| source != hub && !of_source.follows(source);
            of_source.competes_with(of_hub, own)
                && of_source.version.rank(of_source.dot) > of_hub.version.rank(of_hub.dot)
                && !of_source.follows(hub)
                && of_hub.total.amount != 0
                && of_hub.version.noted_sources().any(is_other)
        };
        let mut theirs = there.live_totals(wall_ms);
        theirs.retain(|held| held.bucket(own) != own && !self.here.has_replaced(self.birth_of(&held.total)));
        let clashes =
            |ours: &Held<'_>| (theirs.iter()).any(|theirs| takes_along(ours, theirs) || takes_along(theirs, ours));
        let clashing = self.here.live_totals(wall_ms).into_iter().filter(clashes);
        clashing
            .map(|held| (self.birth_of(&held.total), Difference::Uncountable))
            .collect()
    }
}

/// Whether a counter has totals of several buckets, and a reset that may stand for the counts of another one. Most counters do not.
fn has_secondhand_totals(here: &Object, there: &Export, receiver: Receiver) -> bool {
    let all = || {
        let here = here.born(receiver.origin).map(|(_, birth, version)| (birth, version));
        here.chain(there.versions().iter().map(|(birth, version)| (*birth, version)))
    };
    let mut origins = all().map(|(birth, _)| birth.origin);
    receiver.policy == ConflictPolicy::Counter
        && (origins.next()).is_some_and(|first| origins.any(|other| other != first))
        && all().any(|(_, version)| version.has_provenance() || version.noted_sources().next().is_some())
}
