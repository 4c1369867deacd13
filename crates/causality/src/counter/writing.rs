//! What an increment, a reset or a delete of a counter writes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroI64;

use annulus_mutants::{Mutant, planted};
use annulus_sorting::{Gather as _, Order as _};

use super::{Held, Lifetime, Standing};
use crate::birth::{Origin, Replaced};
use crate::context::CausalContext;
use crate::copies::Provenance;
use crate::dot::{Actor, Dot};
use crate::object::Object;
use crate::total::{Author, NewTotal, Scope, Total, checked};
use crate::typed::{ChangeError, Contribution, Coordinator, MAX_ENTRIES, Writer};
use crate::version::Version;

/// A key keeps the deductions of at most this many totals of one owner. Otherwise it would grow with each delete while a member is away.
const KEPT_DEDUCTIONS: usize = 8;

impl Object {
    /// The contribution that deletes the versions of a counter that `seen` covers. `self` is all that its coordinator knows of the key, filled.
    ///
    /// `None` if a total has grown since. Nobody knows any more how much of it was seen.
    pub fn delete_counter(&self, seen: &CausalContext, coordinator: Coordinator<'_>) -> Option<Contribution> {
        let has_grown = |Held { dot, total, .. }| {
            // A token does not name the dots of other clusters, and may leave out those of earlier incarnations.
            let may_be_seen = seen.contains(total.first) || total.origin.is_some() || total.first.actor != dot.actor;
            !seen.contains(dot) && total.first != total.last && may_be_seen
        };
        (!self.totals().any(has_grown)).then(|| Writer { key: self, coordinator }.remove_totals(seen))
    }
}

impl Writer<'_> {
    pub(crate) fn increment(&self, by: NonZeroI64, lifetime: Lifetime) -> Result<Contribution, ChangeError> {
        let now = self.key.time_of_totals(self.coordinator.modified.millis);
        let end = self.end_of(lifetime, now);
        let inherited = self.inherited();
        let mut replaced = self.own_totals(&inherited);
        replaced.retain(|held| held.total.end.is_some() == end.is_some());
        let outgrown = self.key.outgrown_totals();
        let is_counted = |held: &&Held<'_>| !outgrown.contains(held.dot) && !held.version.is_expired(now);
        let counted = || replaced.iter().filter(is_counted).map(|held| held.total);
        let total = NewTotal {
            first: counted().map(|total| total.first).min(),
            author: match self.coordinator.standing {
                Standing::Owner { .. } => Author::Owner,
                Standing::Fallback { .. } => Author::Fallback,
            },
            amount: checked(counted().map(|total| total.amount).sum::<i128>() + i128::from(by.get()))?,
            end,
        };
        // Only this actor replaces its totals. A replica that missed an earlier delta learns from this context that the old totals are gone.
        let mut context = self.gone();
        context.union(&inherited.difference(&self.key.dots().collect()));
        context.extend(replaced.iter().map(|held| held.dot));
        Ok(Contribution {
            versions: vec![total.version(self.coordinator, Provenance::Chosen)],
            context,
            replaced: None,
        })
    }

    pub(crate) fn reset(
        &self,
        to: i128,
        provenance: Provenance,
        lifetime: Lifetime,
    ) -> Result<Contribution, ChangeError> {
        let scope = Scope {
            is_linked: self.coordinator.sharers.len() > 1,
            is_whole: matches!(lifetime, Lifetime::OfTheCounter | Lifetime::Window(_)),
        };
        let end = self.end_of(lifetime, self.key.time_of_totals(self.coordinator.modified.millis));
        let replaced = self.key.totals().filter(|held| scope.is_whole || held.total.end == end);
        let replaced: CausalContext = replaced.map(|held| held.dot).collect();
        if replaced.is_empty() && self.key.totals().count() >= MAX_ENTRIES {
            return Err(ChangeError::TooMany);
        }
        let total = NewTotal {
            first: None,
            author: Author::Reset(scope),
            amount: checked(to)?,
            end,
        };
        let mut version = total.version(self.coordinator, provenance);
        version.note_sources(&self.sources_of_reset(&replaced));
        debug_assert_eq!(
            version.began_as_copy(),
            provenance == Provenance::Copied,
            "a copy keeps its mark"
        );
        let mut contribution = self.remove_totals(&self.key.with_superseded_resets(replaced));
        contribution.versions.push(version);
        Ok(contribution)
    }

    /// Replaces all totals by one for each end. Only the first supersedes concurrent resets of the whole counter. The others get later dots, so it
    /// does not supersede them.
    pub(crate) fn reset_parts(
        &self,
        parts: &BTreeMap<Option<u64>, i128>,
        provenance: Provenance,
    ) -> Result<Contribution, ChangeError> {
        let replaced = self.key.totals().map(|held| held.dot).collect();
        let sources = self.sources_of_reset(&replaced);
        let mut contribution = self.remove_totals(&replaced);
        for (at, (end, sum)) in parts.iter().enumerate() {
            let total = NewTotal {
                first: None,
                author: Author::Reset(Scope {
                    is_linked: self.coordinator.sharers.len() > 1,
                    is_whole: at == 0,
                }),
                amount: checked(*sum)?,
                end: *end,
            };
            let mut version = total.version(self.coordinator, provenance);
            version.note_sources(&sources);
            contribution.versions.push(version);
        }
        Ok(contribution)
    }

    /// The sources whose counts a reset replaces. It may also make up for those that were deleted before.
    fn sources_of_reset(&self, replaced: &CausalContext) -> BTreeSet<Origin> {
        let totals = self.key.totals().filter(|held| replaced.contains(held.dot));
        let of_totals = totals.flat_map(|held| held.version.noted_sources().chain(held.total.origin));
        let deleted = self.key.replaced().into_iter().flat_map(Replaced::origins_abroad);
        of_totals.chain(deleted).gather()
    }

    /// Removes the versions with these dots. A deduction stays, unless it is outdated or a removed total includes it.
    fn remove_totals(&self, dots: &CausalContext) -> Contribution {
        let mut going = dots.difference(&self.key.deductions().map(|(dot, _)| dot).collect());
        going.union(&self.outdated_deductions());
        let going = self.key.with_included_totals(going);
        let removed: Vec<Held<'_>> = self.key.totals().filter(|held| going.contains(held.dot)).collect();
        let is_included = |deleted: Total| removed.iter().any(|held| held.total.includes(&deleted));
        let goes =
            |(dot, version): &&(Dot, Version)| going.contains(*dot) || version.deducted().is_some_and(is_included);
        // A fallback may deliver the hint of this removal before that of its total, and then add to the total again.
        let own = match self.coordinator.standing {
            Standing::Owner { .. } => self.own_totals(&self.inherited()),
            Standing::Fallback { .. } => Vec::new(),
        };
        let may_grow = |held: &&Held<'_>| {
            !held.total.is_reset() && own.iter().all(|own| own.dot != held.dot) && !planted(Mutant::NothingDeducted)
        };
        let deductions = removed.iter().filter(may_grow);
        Contribution {
            versions: (deductions.map(|held| held.total.deduction(self.coordinator.modified))).collect(),
            ..Contribution::replacing(self.key.versions().iter().filter(goes))
        }
    }

    /// The dots of the deductions that are no longer needed. Their owner has begun [`KEPT_DEDUCTIONS`] newer totals, and adds to no older one.
    fn outdated_deductions(&self) -> CausalContext {
        let mut unapplied: Vec<(Dot, Total)> = self.key.unapplied_deductions().collect();
        unapplied.retain(|(_, total)| total.author == Author::Owner);
        let writer = |total: &Total| (total.origin, total.last.actor, total.end.is_some());
        unapplied.order_by_key(|(_, total)| (writer(total), Reverse(total.first)));
        let of_writers = unapplied.chunk_by(|(_, one), (_, other)| writer(one) == writer(other));
        let outdated = of_writers.flat_map(|deductions| {
            let of_totals = deductions.chunk_by(|(_, one), (_, other)| one.first == other.first);
            of_totals.skip(KEPT_DEDUCTIONS).flatten()
        });
        outdated.map(|(dot, _)| *dot).collect()
    }

    /// When a total expires that is written at this time. `None` if it never does.
    fn end_of(&self, lifetime: Lifetime, now: u64) -> Option<u64> {
        let ends = self.key.totals().filter_map(|held| held.total.end);
        let window = ends.filter(|end| *end > now).min();
        match lifetime {
            Lifetime::Window(end) if planted(Mutant::WindowProlonged) => Some(end),
            // By this node's clock, the given end may have passed already. Then the window ends at once, but not before it begins.
            Lifetime::Window(end) => window.or(Some(end.max(now + 1))),
            Lifetime::OfTheCounter => window,
            Lifetime::Until(end) => Some(end),
            Lifetime::Endless => None,
        }
    }

    /// The actor's dots that are known here and have no live version.
    fn gone(&self) -> CausalContext {
        let actor = self.coordinator.actor;
        let mut seen = CausalContext::new();
        let ranges = self.key.context().ranges_of(actor);
        ranges.for_each(|counters| seen.insert_range(actor, counters));
        seen.difference(&self.key.dots().collect())
    }

    /// The dots of the earlier incarnations of an owner's node, if all of them are closed. The owner then includes their totals
    /// in its own.
    ///
    /// Closed incarnations have the same versions on all owners, and no further ones can arrive. An incarnation that is still
    /// open may already have included an earlier one's total in its own, unknown to this one. The total would then count twice.
    ///
    /// Nothing is included either if this incarnation's own total may have been damaged. That total may already include the
    /// earlier ones, and may come back from a hint. Nor is anything included while a deduction of this node applies to no total. It
    /// would be subtracted from the new one.
    fn inherited(&self) -> CausalContext {
        let Actor { node, incarnation } = self.coordinator.actor;
        let finished = CausalContext::closed_below(node, incarnation);
        let is_of_node = |total: &Total| total.origin.is_none() && total.last.actor.node == node;
        let has_gap = || self.key.unapplied_deductions().any(|(_, deleted)| is_of_node(&deleted));
        if self.coordinator.standing == (Standing::Owner { after: 0 })
            && finished.is_subset(self.key.context())
            && !has_gap()
        {
            finished
        } else {
            CausalContext::new()
        }
    }

    /// The totals that this actor may replace by one that includes them.
    fn own_totals(&self, inherited: &CausalContext) -> Vec<Held<'_>> {
        let is_own = |Held { dot, total, .. }: &Held<'_>| {
            let is_by = |author| total.author == author && dot.actor == self.coordinator.actor;
            match self.coordinator.standing {
                _ if planted(Mutant::CounterFoldsOthers) => true,
                Standing::Owner { after } => (is_by(Author::Owner) && dot.counter > after) || inherited.contains(*dot),
                Standing::Fallback { last } => {
                    is_by(Author::Fallback) && (last == Some(*dot) || planted(Mutant::OldTotalAddedTo))
                }
            }
        };
        self.key
            .totals()
            // A total from another cluster has a dot of the node that stored it. But only its origin adds to it.
            .filter(|held| held.total.origin.is_none())
            .filter(|held| !held.total.is_reset() && is_own(held))
            .collect()
    }
}
