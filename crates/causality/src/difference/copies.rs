//! Finds a counter that would be added to its own copy, by the [`Lineage`] that an import or a restore has given it.

use std::collections::BTreeSet;

use super::Sides;
use crate::birth::{Birth, Origin};
use crate::counter::Held;
use crate::lineage::{ANY, Lineage};
use crate::linked::Export;
use crate::object::{ConflictPolicy, Object};
use crate::total::Total;

impl Object {
    /// Whether the export of a counter has a copy that is not here.
    pub fn lacks_copy(&self, export: &Export, own: Origin) -> bool {
        let mut copies = export.versions.iter().filter(|(_, version)| version.is_copy());
        copies.any(|(birth, _)| self.born(own).all(|(_, held, _)| held != *birth))
    }

    /// Whether the export has versions of an origin that has none here.
    pub fn lacks_origin(&self, export: &Export, own: Origin) -> bool {
        let mut origins = export.versions.iter().map(|(birth, _)| birth.origin);
        origins.any(|origin| self.born(own).all(|(_, held, _)| held.origin != origin))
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
        let there = self.there.as_object();
        let [ours, mut theirs] = [self.here, &there].map(|object| object.counted(self.receiver.wall_ms));
        theirs.retain(|held| {
            let birth = self.birth_of(&held.total);
            birth.origin != self.receiver.origin && !self.here.has_replaced(birth)
        });
        let deductions = self.here.deductions().chain(there.deductions());
        let deleted = Vec::from_iter(deductions.map(|(_, total)| self.with_origin(total)));
        let overlaps = |ours: &&Held<'_>| {
            // Two links can merge a key at the same time, through different owners. So a hub also judges the totals that it has already.
            let is_third = self.is_third(self.birth_of(&ours.total).origin);
            let mut judged = theirs
                .iter()
                .filter(|theirs| is_third || !self.is_held(self.birth_of(&theirs.total)));
            judged.any(|theirs| self.overlap(ours, theirs, &deleted))
        };
        ours.iter()
            .filter(overlaps)
            .map(|held| self.birth_of(&held.total))
            .collect()
    }

    /// Whether one total is a copy of the other, or both are copies from a bucket whose counts come or came here.
    fn overlap(&self, one: &Held<'_>, other: &Held<'_>, deleted: &[Total]) -> bool {
        let origin = |held: &Held<'_>| self.birth_of(&held.total).origin;
        let follows = |one: &Held<'_>, other| one.version.sharers().any(|sharer| sharer == origin(other));
        // Only the later one of such resets counts.
        let compete = one.total.is_reset() && other.total.is_reset() && (follows(one, other) || follows(other, one));
        if compete || origin(one).stems_from(origin(other)) {
            return false;
        }
        let [in_one, in_other] = [one, other].map(|held| held.version.taken_from());
        let sources = self.caution.other_sources.iter().chain(&self.caution.former_sources);
        let mut sources = sources.copied().chain([origin(one), origin(other)]);
        let names = |lineage: &Lineage, source| lineage.births().iter().any(|last| is_in(*last, source));
        in_one
            .births()
            .iter()
            .any(|last| self.still_counts(other, *last, deleted))
            || in_other
                .births()
                .iter()
                .any(|last| self.still_counts(one, *last, deleted))
            || sources.any(|source| names(&in_one, source) && names(&in_other, source))
    }

    /// Whether a total counts an increment that a node has made up to `last`. An import deducts those that its bucket has, and no others.
    fn still_counts(&self, held: &Held<'_>, last: Birth, deleted: &[Total]) -> bool {
        let total = self.with_origin(held.total);
        let is_of_writer =
            |total: &Total| is_in(last, self.birth_of(total).origin) && total.last.actor.node == last.dot.actor.node;
        let has_deduction = deleted.iter().any(|part| total.includes(part));
        if held.version.is_strong_total() {
            is_in(last, self.birth_of(&total).origin)
        } else if last.origin == ANY {
            !has_deduction
        } else {
            let is_deducted = has_deduction && deleted.iter().any(|part| is_of_writer(part) && part.last >= last.dot);
            is_of_writer(&total) && total.first <= last.dot && !is_deducted
        }
    }

    fn with_origin(&self, mut total: Total) -> Total {
        total.origin.get_or_insert(self.receiver.origin);
        total
    }
}

/// Whether the increment that a lineage names may have been made in this bucket.
fn is_in(last: Birth, bucket: Origin) -> bool {
    last.origin == ANY || last.origin.stems_from(bucket)
}
