//! Says whether two totals of a counter have increments in common, because at least one is a copy. Their [lineages](Lineage) show that.
//!
//! A link refuses to bring two such totals together. They can still meet, if two owners store one each at the same time. Then readers count only one.

use std::cmp::Reverse;

use annulus_mutants::{Mutant, planted};
use annulus_sorting::Order as _;

use crate::birth::Origin;
use crate::clearance::Clearances;
use crate::counter::Held;
use crate::lineage::{ANY, LastIncrement, Lineage};
use crate::object::Object;
use crate::total::{Author, Total};

/// A total that counts, with where its amount comes from.
pub(crate) struct Traced<'a> {
    pub(crate) held: Held<'a>,
    pub(crate) origin: Origin,
    pub(crate) taken_from: Lineage,
}

impl Traced<'_> {
    /// The buckets whose counts come or came here, as far as this total shows.
    fn sources(&self) -> impl Iterator<Item = Origin> {
        let version = self.held.version;
        version.sharers().chain(version.noted_sources()).chain([self.origin])
    }

    /// Whether this reset was made in `bucket`, or in one that follows it.
    pub(crate) fn follows(&self, bucket: Origin) -> bool {
        self.held.version.sharers().any(|sharer| bucket.stems_from(sharer))
    }

    /// Whether these are resets of linked buckets. The later one supersedes the other, if they are about the same part.
    pub(crate) fn competes_with(&self, other: &Traced<'_>) -> bool {
        let are_linked = self.follows(other.origin) || other.follows(self.origin);
        self.held.total.is_reset() && other.held.total.is_reset() && are_linked && !self.origin.stems_from(other.origin)
    }

    /// Whether these are totals of two buckets, and neither supersedes the other.
    pub(crate) fn adds_to(&self, other: &Traced<'_>) -> bool {
        let is_same_bucket = self.held.total.origin == other.held.total.origin || self.origin.stems_from(other.origin);
        !is_same_bucket && !self.competes_with(other)
    }

    fn is_apart_from(&self, other: &Traced<'_>) -> bool {
        self.spares(other) || other.spares(self)
    }

    /// Whether this is the reset of one part, and was meant to leave the other total as it is.
    fn spares(&self, other: &Traced<'_>) -> bool {
        matches!(self.held.total.author, Author::Reset(scope) if !scope.is_whole)
            && self.held.total.end != other.held.total.end
            && (self.held.total.origin.is_none() || self.follows(other.origin))
    }

    /// Whether either total is a copy of unknown origin, and no link has allowed their sum.
    fn lacks_clearance(&self, other: &Traced<'_>, clearances: &Clearances) -> bool {
        (self.taken_from.has_unknown_part() || other.taken_from.has_unknown_part())
            && self.adds_to(other)
            && !clearances.allow(&self.held, &other.held)
    }

    /// Whether this is a reset that competes with one in a strong bucket. Neither can supersede the other, because increments are added to that one.
    fn competes_with_strong(&self, other: &Traced<'_>) -> bool {
        let is_strong_reset = other.held.total.includes_reset && !other.held.total.is_reset();
        is_strong_reset && self.follows(other.origin) && !self.spares(other) && self.held.total.amount != 0
    }
}

/// What is known of a counter, beside its totals.
pub(crate) struct Overlaps<'a> {
    /// The bucket.
    pub(crate) own: Origin,
    /// The totals that deductions name.
    pub(crate) deleted: &'a [Total],
}

impl Overlaps<'_> {
    /// A key does not know its own bucket. So it is left to links to refuse the copy of a local total.
    fn for_readers(deleted: &[Total]) -> Overlaps<'_> {
        let own = Origin::NOBODY;
        Overlaps { own, deleted }
    }

    pub(crate) fn trace<'a>(&self, mut held: Held<'a>) -> Traced<'a> {
        held.total.includes_reset &= self.deductions_of(held.total).next().is_none();
        Traced {
            held,
            origin: (held.total.origin.or(held.version.sharers().next())).unwrap_or(self.own),
            taken_from: held.taken_from(),
        }
    }

    /// Whether one total is a copy of the other, or both are copies from a source.
    pub(crate) fn between(&self, one: &Traced<'_>, other: &Traced<'_>) -> bool {
        if !one.adds_to(other) || planted(Mutant::CopyAddedToOriginal) {
            return false;
        }
        let repeats = |copy: &Traced<'_>, original| {
            let mut increments = copy.taken_from.increments();
            increments.any(|last| self.still_counts(original, last)) || copy.competes_with_strong(original)
        };
        let mut sources = (one.sources().chain(other.sources()))
            .chain(self.deleted.iter().map(|part| part.origin.unwrap_or(self.own)));
        repeats(one, other)
            || repeats(other, one)
            || sources.any(|source| one.taken_from.names(source) && other.taken_from.names(source))
    }

    /// Whether a total counts an increment that a node has made up to `last`. An import deducts those that its bucket has, and no others.
    fn still_counts(&self, traced: &Traced<'_>, last: &LastIncrement) -> bool {
        let total = traced.held.total;
        let mut deductions = self.deductions_of(total);
        if last.origin == ANY {
            return deductions.next().is_none();
        }
        let is_same_total = last.is_in(traced.origin)
            && total.last.actor.node == last.dot.actor.node
            && total.end.is_some() == last.expires;
        is_same_total && total.first <= last.dot && deductions.all(|part| part.last < last.dot)
    }

    fn deductions_of(&self, total: Total) -> impl Iterator<Item = &Total> {
        let total = total.in_bucket(self.own);
        self.deleted
            .iter()
            .filter(move |part| total.includes(&part.in_bucket(self.own)))
    }
}

impl Object {
    /// Of totals that may overlap, keeps one: that of this bucket, or else the latest copy. Readers then see what they would if a link had refused
    /// the others.
    pub(crate) fn without_overlaps<'a>(&self, mut totals: Vec<Held<'a>>, deleted: &[Total]) -> Vec<Held<'a>> {
        let is_own = |held: &Held<'_>| held.total.origin.is_none();
        let has_one_origin = totals.iter().all(|held| held.total.origin == totals[0].total.origin);
        if has_one_origin || !totals.iter().any(Held::is_copy) {
            return totals;
        }
        let (overlaps, clearances) = (Overlaps::for_readers(deleted), Clearances::stored_in(self));
        totals.order_by_key(|held| Reverse((is_own(held), held.is_copy(), held.version.rank(held.dot))));
        let mut kept: Vec<Traced<'_>> = Vec::new();
        for mut next in totals.into_iter().map(|held| overlaps.trace(held)) {
            // An overlong lineage matches every total, so readers ignore it.
            next.taken_from = next.taken_from.without_guesses();
            let hides = |kept: &Traced<'_>| {
                // A link asks all owners for such counts before it stores a copy of unknown origin.
                let is_counted_here = is_own(&kept.held) && !kept.held.is_copy();
                let may_overlap = !is_counted_here && kept.lacks_clearance(&next, &clearances);
                (may_overlap || overlaps.between(kept, &next)) && !kept.is_apart_from(&next)
            };
            if !kept.iter().any(hides) {
                kept.push(next);
            }
        }
        kept.into_iter().map(|traced| traced.held).collect()
    }

    /// Each copy of unknown origin, with each total of another bucket that is not cleared for it.
    pub(crate) fn uncleared_pairs(&self, clearances: &Clearances, wall_ms: u64) -> Vec<[Held<'_>; 2]> {
        let deleted = self.deleted_totals();
        let overlaps = Overlaps::for_readers(&deleted);
        let totals = Vec::from_iter(self.live_totals(wall_ms).into_iter().map(|held| overlaps.trace(held)));
        let copies = totals.iter().filter(|total| total.taken_from.has_unknown_part());
        copies
            .flat_map(|copy| totals.iter().map(move |total| (copy, total)))
            .filter(|(copy, total)| copy.lacks_clearance(total, clearances) && !copy.is_apart_from(total))
            .map(|(copy, total)| [copy.held, total.held])
            .collect()
    }
}
