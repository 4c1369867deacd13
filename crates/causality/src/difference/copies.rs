//! Finds a counter that would be added to its own copy, by the [lineage](crate::Lineage) that an import or a restore has given it.

use std::collections::BTreeSet;

use super::{Caution, Sides};
use crate::birth::{Birth, Origin};
use crate::lineage::LastIncrement;
use crate::linked::Export;
use crate::object::{ConflictPolicy, Object};
use crate::overlap::{Overlaps, Traced};
use crate::total::Total;
use crate::version::Version;

impl Object {
    /// Whether the export of a counter has a copy that is not here, not even in an earlier state.
    pub fn lacks_copy(&self, export: &Export, own: Origin) -> bool {
        let copies = export.versions.iter().filter(|(_, version)| version.is_copy());
        let mut copies =
            copies.filter_map(|(birth, version)| Some(Total::of(birth.dot, version)?.in_bucket(birth.origin)));
        copies.any(|copy| !self.totals().any(|held| copy.includes(&held.total.in_bucket(own))))
    }

    /// Whether the export has versions of an origin that has none here.
    pub fn lacks_origin(&self, export: &Export, own: Origin) -> bool {
        let mut origins = export.versions.iter().map(|(birth, _)| birth.origin);
        origins.any(|origin| self.born(own).all(|(_, held, _)| held.origin != origin))
    }
}

impl Export {
    /// See [`Version::note_sources`].
    pub(super) fn note_sources(&mut self, caution: &Caution) {
        for (_, copy) in self.versions.iter_mut().filter(|(_, version)| version.is_copy()) {
            copy.note_sources(caution.other_sources.iter().chain(&caution.former_sources).copied());
        }
    }
}

impl Sides<'_> {
    /// The totals here that have increments in common with a total of the source.
    pub(super) fn copied_totals(&self) -> BTreeSet<Birth> {
        let here = self.here.versions().iter().map(|(_, version)| version);
        let mut versions = here.chain(self.live_there().map(|(_, version)| version));
        if self.receiver.policy != ConflictPolicy::Counter || !versions.any(|version| version.is_copy()) {
            return BTreeSet::new();
        }
        let (own, there) = (self.receiver.origin, self.there.as_object());
        let deductions = self.here.deductions().chain(there.deductions());
        let overlaps = Overlaps {
            own,
            deleted: &Vec::from_iter(deductions.map(|(_, total)| total)),
        };
        let [mut ours, mut theirs] = [self.here, &there].map(|object| {
            let totals = object.live_totals(self.receiver.wall_ms).into_iter();
            Vec::from_iter(totals.map(|held| overlaps.trace(held)))
        });
        let birth = |traced: &Traced<'_>| self.birth_of(&traced.held.total);
        theirs.retain(|theirs| theirs.origin != own && !self.here.has_replaced(birth(theirs)));
        ours.retain(|ours| {
            // Another link or an import may have stored it at the same time as one of theirs, through another owner.
            let may_have_raced = self.is_third(ours.origin) || ours.held.total.is_reset();
            let mut judged = theirs
                .iter()
                .filter(|theirs| may_have_raced || !self.is_held(birth(theirs)));
            judged.any(|theirs| {
                overlaps.between(ours, theirs) || supersedes_too_much(ours, theirs) || supersedes_too_much(theirs, ours)
            })
        });
        ours.iter().map(birth).collect()
    }

    /// Whether a version is the copy of increments that were made here, and that only owners which are away can have.
    pub(super) fn copies_unknown_total(&self, version: &Version) -> bool {
        let is_unknown =
            |last: &LastIncrement| last.origin == self.receiver.origin && !self.here.context().contains(last.dot);
        self.receiver.policy == ConflictPolicy::Counter && version.taken_from().increments().any(is_unknown)
    }
}

/// Only the later of two competing resets counts. But that of one source must not take along what a hub's copy has of its other sources.
fn supersedes_too_much(reset: &Traced<'_>, copy: &Traced<'_>) -> bool {
    let rank = |traced: &Traced<'_>| traced.held.version.rank(traced.held.dot);
    let mut sources = copy.held.version.sharers().skip(1);
    reset.competes_with(copy)
        && rank(reset) > rank(copy)
        && sources.any(|source| copy.taken_from.names(source) && !reset.follows(source))
}
