//! Finds a counter that would be added to its own copy, by the [lineage](crate::Lineage) that an import or a restore has given it.

use std::collections::BTreeMap;

use annulus_mutants::{Mutant, planted};
use annulus_sorting::Gather as _;

use super::{Caution, Difference, Receiver, Sides};
use crate::birth::{Birth, Origin, Replaced};
use crate::context::CausalContext;
use crate::lineage::LastIncrement;
use crate::linked::{Admitted, Export};
use crate::object::{ConflictPolicy, Object};
use crate::overlap::{Overlaps, Traced};
use crate::total::Total;

impl Object {
    /// Whether the export of a counter has a copy that is not here, not even in an earlier state.
    pub fn lacks_copy(&self, export: &Export, own: Origin) -> bool {
        let copies = export.versions.iter().filter(|(_, version)| version.has_lineage());
        let mut copies =
            copies.filter_map(|(birth, version)| Some(Total::of(birth.dot, version)?.in_bucket(birth.origin)));
        copies.any(|copy| !self.totals().any(|held| copy.includes(&held.total.in_bucket(own))))
    }

    /// Whether a merge would make readers leave out a total. No link may do that silently.
    pub(super) fn would_hide_total(&self, admitted: &Admitted, receiver: Receiver) -> bool {
        let hidden = |object: &Object| object.hidden_totals(receiver.wall_ms);
        has_secondhand_totals(self, &admitted.export, receiver)
            && hidden(&self.if_merged(receiver.origin, admitted)) > hidden(self)
    }

    /// Whether the export has versions of an origin that has none here.
    pub fn lacks_origin(&self, export: &Export, own: Origin) -> bool {
        let mut origins = export.versions.iter().map(|(birth, _)| birth.origin);
        origins.any(|origin| self.born(own).all(|(_, held, _)| held.origin != origin))
    }
}

impl Export {
    /// Whether it may have a copy of increments that were made in the bucket `own`, and that are not among the `seen` dots.
    pub fn may_copy_unseen_increments(&self, own: Origin, seen: &CausalContext, caution: &Caution) -> bool {
        let is_unseen = |last: &LastIncrement| match last.origin {
            Origin::UNKNOWN => !caution.trusts_imports && !caution.is_standby,
            origin => origin == own && !seen.contains(last.dot),
        };
        self.versions
            .iter()
            .any(|(_, version)| version.taken_from().increments().any(is_unseen))
    }

    /// Records in each copy which sources of the receiver it includes.
    pub(super) fn note_sources(&mut self, caution: &Caution) {
        for (_, copy) in self.versions.iter_mut().filter(|(_, version)| version.has_lineage()) {
            copy.note_sources(
                copy.taken_from()
                    .among(caution.other_sources.iter().chain(&caution.former_sources)),
            );
        }
    }
}

impl Sides<'_> {
    /// The totals here that have increments in common with a total of the source, or may have.
    pub(super) fn copied_totals(&self) -> BTreeMap<Birth, Difference> {
        if !has_secondhand_totals(self.here, self.there, self.receiver) {
            return BTreeMap::new();
        }
        let (own, there) = (self.receiver.origin, self.there.as_object());
        let deductions = self.here.deductions().chain(there.deductions());
        let overlaps = Overlaps {
            own,
            deleted: &Vec::from_iter(deductions.map(|(_, total)| total)),
        };
        let [ours, mut theirs] = [self.here, &there].map(|object| {
            let totals = object.live_totals(self.receiver.wall_ms).into_iter();
            Vec::from_iter(totals.map(|held| overlaps.trace(held)))
        });
        let birth = |traced: &Traced<'_>| self.birth_of(&traced.held.total);
        theirs.retain(|theirs| theirs.origin != own && !self.here.has_replaced(birth(theirs)));
        let nothing = Replaced::default();
        let (dead_here, dead_there) = (self.here.replaced().unwrap_or(&nothing), &self.there.replaced);
        let counts = |side: &[Traced<'_>], origin| side.iter().any(|total| total.origin.stems_from(origin));
        let is_gone_here = |origin| !counts(&ours, origin) && dead_here.has_deaths_of(dead_there, origin);
        let is_gone_there = |origin| !counts(&theirs, origin) && dead_there.has_deaths_of(dead_here, origin);
        let why = |ours: &Traced<'_>| {
            // Another link or an import may have stored it at the same time as one of theirs, through another owner.
            let may_have_raced = self.is_third(ours.origin) || ours.held.total.is_reset();
            let mut judged = theirs
                .iter()
                .filter(|theirs| may_have_raced || !self.is_held(birth(theirs)));
            let is_certain = judged.any(|theirs| {
                overlaps.between(ours, theirs)
                    || self.supersedes_too_much(ours, theirs, is_gone_here)
                    || self.supersedes_too_much(theirs, ours, is_gone_there)
            });
            if is_certain {
                return Some(Difference::Uncountable);
            }
            theirs
                .iter()
                .filter_map(|theirs| self.judge_unknown_copy(ours, theirs))
                .min()
        };
        ours.iter().filter_map(|ours| Some((birth(ours), why(ours)?))).gather()
    }

    /// Refuses two totals if one is a copy of unknown origin, and may include the other. It includes nothing that a bucket has counted or accepted while
    /// it had the copy.
    fn judge_unknown_copy(&self, ours: &Traced<'_>, theirs: &Traced<'_>) -> Option<Difference> {
        if !ours.adds_to(theirs) || planted(Mutant::UnknownCopyTrusted) {
            return None;
        }
        let own = self.receiver.origin;
        let is_state_of = |copy: &Traced<'_>, total: Total| {
            let (copy, total) = (copy.held.total.in_bucket(own), total.in_bucket(own));
            copy.includes(&total) || total.includes(&copy)
        };
        let is_new_there = || !self.totals_there().any(|total| is_state_of(ours, total));
        let is_new_here = || !self.here.totals().any(|held| is_state_of(theirs, held.total));
        let mut origins = ours.held.version.noted_sources().chain([ours.origin]);
        let is_unlinked = origins.any(|origin| self.caution.unlinked_sources.contains(&origin));
        if is_unlinked && theirs.taken_from.has_unknown_part() && is_new_here() {
            // That is how a source is replaced, so trust does not cover it.
            return Some(Difference::Uncountable);
        }
        // The bucket may have both because its link has trusted imports, or because two owners have stored one each at the same time.
        let may_be_unjudged = || {
            let has_both = |origins: &Vec<Origin>| origins.contains(&ours.origin) && origins.contains(&theirs.origin);
            self.caution.is_wary()
                && self.is_third(ours.origin)
                && (is_unlinked || !self.caution.relays.iter().any(has_both))
                && self.totals_there().all(|total| total.origin != Some(ours.origin))
        };
        let may_include = (ours.taken_from.has_unknown_part() && is_new_there())
            || (theirs.taken_from.has_unknown_part() && (is_new_here() || may_be_unjudged()));
        (may_include && !self.caution.trusts_imports).then_some(Difference::UnknownCopy)
    }

    /// Only the later of two competing resets counts. But that of one source must not take along what a hub's reset has of its other sources.
    /// `is_gone` says whether the side with the source's reset has replaced all counts of an origin.
    fn supersedes_too_much(
        &self,
        of_source: &Traced<'_>,
        of_hub: &Traced<'_>,
        is_gone: impl Fn(Origin) -> bool,
    ) -> bool {
        let rank = |traced: &Traced<'_>| traced.held.version.rank(traced.held.dot);
        // For example, the old primary of a promoted source.
        let is_predecessor = |source| {
            of_source.held.version.noted_sources().any(|noted| noted == source)
                && !self.comes_by_other_link(source)
                && is_gone(source)
        };
        let is_other = |source| source != of_hub.origin && !of_source.follows(source) && !is_predecessor(source);
        of_source.competes_with(of_hub)
            && rank(of_source) > rank(of_hub)
            && !of_source.follows(of_hub.origin)
            && of_hub.held.total.amount != 0
            && of_hub.held.version.noted_sources().any(is_other)
    }
}

/// Whether any total is a copy, or stands for those of other buckets. Most counters have none.
fn has_secondhand_totals(here: &Object, there: &Export, receiver: Receiver) -> bool {
    let versions = here.versions().iter().map(|(_, version)| version);
    let mut versions = versions.chain(there.versions.iter().map(|(_, version)| version));
    receiver.policy == ConflictPolicy::Counter
        && versions.any(|version| version.has_lineage() || version.noted_sources().next().is_some())
}
