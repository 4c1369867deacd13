//! Finds a counter that would be added to its own copy, by the [lineage](crate::Lineage) that an import or a restore has given it.

use std::collections::BTreeSet;

use super::Sides;
use crate::birth::{Birth, Origin};
use crate::counter::Held;
use crate::lineage::{ANY, LastIncrement};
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
        if origin(one).stems_from(origin(other)) {
            return false;
        }
        let are_resets = one.total.is_reset() && other.total.is_reset();
        if are_resets && (follows(one, origin(other)) || follows(other, origin(one))) {
            return supersedes_too_much(one, other) || supersedes_too_much(other, one);
        }
        let [in_one, in_other] = [one, other].map(|held| held.version.taken_from());
        let direct = self.caution.other_sources.iter().chain(&self.caution.former_sources);
        let mut sources = (direct.copied().chain([origin(one), origin(other)]))
            .chain(one.version.sharers().chain(other.version.sharers()))
            .chain(deleted.iter().filter_map(|part| part.origin));
        in_one.increments().any(|last| self.still_counts(other, last, deleted))
            || in_other.increments().any(|last| self.still_counts(one, last, deleted))
            || sources.any(|source| in_one.names(source) && in_other.names(source))
    }

    /// Whether a total counts an increment that a node has made up to `last`. An import deducts those that its bucket has, and no others.
    fn still_counts(&self, held: &Held<'_>, last: &LastIncrement, deleted: &[Total]) -> bool {
        let (total, is_in_bucket) = (
            self.with_origin(held.total),
            last.is_in(self.birth_of(&held.total).origin),
        );
        let mut deductions = deleted.iter().filter(|part| total.includes(part));
        if held.version.is_strong_total() {
            is_in_bucket
        } else if last.origin == ANY {
            deductions.next().is_none()
        } else {
            let is_same_total =
                is_in_bucket && total.last.actor.node == last.dot.actor.node && total.end.is_some() == last.expires;
            is_same_total && total.first <= last.dot && deductions.all(|part| part.last < last.dot)
        }
    }

    fn with_origin(&self, mut total: Total) -> Total {
        total.origin.get_or_insert(self.receiver.origin);
        total
    }
}

/// Whether the bucket of a reset got the writes of this one.
fn follows(reset: &Held<'_>, bucket: Origin) -> bool {
    reset.version.sharers().any(|sharer| sharer == bucket)
}

/// Only the later of two competing resets counts. But that of one source must not take along what a hub's copy has of its other sources.
fn supersedes_too_much(reset: &Held<'_>, copy: &Held<'_>) -> bool {
    let (lineage, mut sources) = (copy.version.taken_from(), copy.version.sharers().skip(1));
    reset.version.rank(reset.dot) > copy.version.rank(copy.dot)
        && sources.any(|source| lineage.names(source) && !follows(reset, source))
}
