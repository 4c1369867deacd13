//! Counters. The value of a counter is the sum of its [totals](crate::total), less what was deleted of them.
//!
//! **Each increment counts once.** An actor adds an increment to its own previous total and replaces that total, but only if it is certain to
//! know the latest one ([`Standing`]). Otherwise it starts a new one. No actor adds to another node's total: if two actors did so
//! concurrently, that total would count twice. A total is *outgrown*, and ignored, if a later one includes it. Both can be live, because a
//! node with a damaged disk forgets what its totals have replaced.
//!
//! **A counter can have a window.** The first increment with a `ttl` begins it, and all totals in it expire at its end ([`Lifetime`]).
//!
//! **A delete removes exactly the increments that it has seen.** It leaves a deduction for each total that another actor may still add to.
//!
//! **A reset counts once, however often it is made.** It deletes all totals, or those with one end, and writes one to which nobody adds. Of concurrent
//! ones, only the latest counts.

mod writing;

use std::cell::LazyCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use annulus_mutants::{Mutant, planted};
use annulus_sorting::{Gather as _, Order as _};

use crate::birth::Origin;
use crate::context::CausalContext;
use crate::copies::without_conflicts;
use crate::dot::Dot;
use crate::object::Object;
use crate::total::{Author, Total};
use crate::version::Version;

/// Which of its earlier totals a coordinator may add an increment to. It must be certain that it has not replaced that
/// total since.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// An owner adds to its latest total if the counter of that total's dot is greater than `after`. An older total may be
    /// outdated: the latest one may have been lost with a damaged record, and an earlier one restored from another owner.
    Owner {
        /// The counter in the actor's last dot when damage was last found, or 0 if none was found since the actor started.
        after: u64,
    },
    /// A fallback knows only the hints that it still holds. One of them may contain an old total whose replacement was
    /// already delivered. It therefore adds only to its very last total, and only if that is still there.
    Fallback {
        /// The dot of the last total that this actor wrote for the key as a fallback, if it remembers.
        last: Option<Dot>,
    },
}

/// How long an increment or a reset counts. Times are in milliseconds since the Unix epoch.
///
/// A window begins with its first increment. Further ones do not prolong it. Nodes that begin a window concurrently give it different ends. The
/// earliest one that a coordinator knows then applies to all that it has added.
///
/// Increments that never expire have a total of their own, which stays when the window ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lifetime {
    /// Until the end of the counter's window. For ever if it has none.
    OfTheCounter,
    /// Until the end of the counter's window. If it has none, this operation begins one with this end.
    Window(u64),
    /// Only for a reset: until exactly this time. Totals with another end stay.
    Until(u64),
    /// For ever. A reset leaves the totals that expire.
    Endless,
}

/// The value of a counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Count {
    /// The sum of all increments. 0 if there are none.
    pub value: i128,
    /// When the counter is 0 again, in milliseconds since the Unix epoch. `None` if some part never expires.
    pub expires: Option<u64>,
}

impl Count {
    fn of(totals: &[Held<'_>]) -> Count {
        let ends: Option<Vec<u64>> = totals.iter().map(|held| held.total.end).collect();
        Count {
            value: totals.iter().map(|held| held.total.amount).sum(),
            expires: ends.and_then(|ends| ends.into_iter().max()),
        }
    }
}

/// A total that a key holds.
#[derive(Clone, Copy, Debug)]
pub struct Held<'a> {
    /// Its dot in this cluster.
    pub dot: Dot,
    /// How it is stored.
    pub version: &'a Version,
    /// What it says.
    pub total: Total,
}

/// The buckets of the resets that are later than the one that is being judged.
#[derive(Default)]
struct LaterResets {
    written_in: BTreeSet<Origin>,
    sharers: BTreeSet<Origin>,
}

impl LaterResets {
    /// Two resets compete if the bucket of one gets the writes of the other's.
    fn compete_with(&self, reset: &Version) -> bool {
        reset.sharers().next().is_some_and(|own| self.sharers.contains(&own))
            || reset.sharers().any(|bucket| self.written_in.contains(&bucket))
    }
}

impl Object {
    /// The value of a counter at this wall-clock time (milliseconds since the Unix epoch).
    pub fn count(&self, wall_ms: u64) -> Count {
        Count::of(&self.counted(wall_ms))
    }

    /// The totals that count at this time, each without what was deleted of it.
    pub(crate) fn counted(&self, wall_ms: u64) -> Vec<Held<'_>> {
        let deleted = self.deleted_totals();
        without_conflicts(self, self.totals_after_deductions(&deleted, wall_ms), &deleted)
    }

    /// The totals that would count at this time if none were in [conflict](crate::Conflict), each without what was deleted of it.
    pub fn live_totals(&self, wall_ms: u64) -> Vec<Held<'_>> {
        self.totals_after_deductions(&self.deleted_totals(), wall_ms)
    }

    fn totals_after_deductions(&self, deleted: &[Total], wall_ms: u64) -> Vec<Held<'_>> {
        let now = self.time_of_totals(wall_ms);
        let mut totals = self.current_totals();
        totals.retain_mut(|Held { version, total, .. }| {
            let is_deleted = deleted.iter().any(|part| part.includes(total));
            for part in deleted {
                if total.includes(part) {
                    total.amount -= part.amount;
                    total.includes_reset = false;
                }
            }
            !is_deleted && (!version.is_expired(now) || planted(Mutant::ExpiredShown))
        });
        totals
    }

    /// The totals that deductions name, except those that another one of them includes. Concurrent deletes may have seen the same increments.
    pub(crate) fn deleted_totals(&self) -> Vec<Total> {
        let mut all: Vec<(Dot, Total)> = self.deductions().collect();
        extract_included(&mut all);
        all.into_iter().map(|(_, deleted)| deleted).collect()
    }

    pub(crate) fn deductions(&self) -> impl Iterator<Item = (Dot, Total)> {
        let versions = self.versions().iter();
        versions.filter_map(|(dot, version)| Some((*dot, version.deducted()?)))
    }

    /// All totals, also expired ones.
    pub fn totals(&self) -> impl Iterator<Item = Held<'_>> {
        self.versions().iter().filter_map(|&(dot, ref version)| {
            let total = Total::of(dot, version)?;
            Some(Held { dot, version, total })
        })
    }

    /// The totals except resets, to which nobody adds.
    fn growing_totals(&self) -> impl Iterator<Item = (Dot, Total)> {
        let growing = self.totals().filter(|held| !held.total.is_reset());
        growing.map(|held| (held.dot, held.total))
    }

    /// The totals that are not superseded. A total from another cluster is there once, even if two coordinators have stored it.
    fn current_totals(&self) -> Vec<Held<'_>> {
        let (mut seen, mut superseded) = (BTreeSet::new(), self.superseded_resets());
        superseded.union(&self.outgrown_totals());
        let mut is_first = move |birth| seen.insert(birth) || planted(Mutant::TotalCountsTwice);
        let current = self.totals().filter(|held| !superseded.contains(held.dot));
        current
            .filter(|held| held.version.birth().is_none_or(&mut is_first))
            .collect()
    }

    /// The dots of the totals that a later one includes.
    fn outgrown_totals(&self) -> CausalContext {
        if self.versions().len() < 2 {
            return CausalContext::new();
        }
        let mut all: Vec<(Dot, Total)> = self.growing_totals().collect();
        let included = extract_included(&mut all);
        // The second copy of a total from another cluster has not grown out of the first.
        let birth = |(_, total): &(Dot, Total)| (total.origin, total.last);
        let widest = LazyCell::new(|| all.iter().map(birth).gather::<BTreeSet<_>>());
        let outgrown = included.iter().filter(|total| !widest.contains(&birth(total)));
        outgrown.map(|(dot, _)| *dot).collect()
    }

    /// The dots of the resets that do not count, because a later one competes with them.
    pub(crate) fn superseded_resets(&self) -> CausalContext {
        let mut resets: Vec<Held<'_>> = self.totals().filter(|held| held.total.is_reset()).collect();
        resets.order_by_key(|held| Reverse(held.version.rank(held.dot)));
        let (mut of_whole, mut of_parts) = (LaterResets::default(), BTreeMap::<_, LaterResets>::new());
        let mut superseded = CausalContext::new();
        // A reset from another cluster may be stored under several dots, and does not supersede itself.
        for twins in resets.chunk_by(|one, other| one.total == other.total) {
            let Held { version, total, .. } = twins[0];
            let of_part = of_parts.entry(total.end).or_default();
            if of_whole.compete_with(version) || of_part.compete_with(version) {
                superseded.union(&twins.iter().map(|twin| twin.dot).collect());
            }
            let is_whole = matches!(total.author, Author::Reset(scope) if scope.is_whole);
            let later = if is_whole { &mut of_whole } else { of_part };
            later.written_in.extend(version.sharers().next());
            later.sharers.extend(version.sharers());
        }
        debug_assert!(
            resets.first().is_none_or(|latest| !superseded.contains(latest.dot)),
            "the latest reset counts"
        );
        superseded
    }

    /// If the dots that are about to be removed include a reset, adds the superseded resets. Otherwise one of those could count again.
    pub(crate) fn with_superseded_resets(&self, mut dots: CausalContext) -> CausalContext {
        if self
            .totals()
            .any(|held| held.total.is_reset() && dots.contains(held.dot))
        {
            dots.union(&self.superseded_resets());
        }
        dots
    }

    /// Extends the dots that are about to be removed by each total that a removed total or deduction includes. Otherwise it would count again.
    pub fn with_included_totals(&self, mut dots: CausalContext) -> CausalContext {
        let removed = self.growing_totals().chain(self.deductions());
        let removed: Vec<_> = removed.filter(|(dot, _)| dots.contains(*dot)).collect();
        for (dot, total) in self.growing_totals() {
            if !dots.contains(dot) && removed.iter().any(|(_, wider)| wider.includes(&total)) {
                dots.insert(dot);
            }
        }
        dots
    }

    /// The deductions that apply to no total here. They wait for one that may still arrive.
    pub(crate) fn unapplied_deductions(&self) -> impl Iterator<Item = (Dot, Total)> {
        let totals = LazyCell::new(|| self.totals().map(|held| held.total).collect::<Vec<_>>());
        self.deductions()
            .filter(move |(_, deleted)| !totals.iter().any(|total| total.includes(deleted)))
    }

    /// The dots of the deductions that can be removed once all owners have them, and no concurrent total can arrive. Only the cluster that
    /// wrote a total can know that.
    pub fn removable_deductions(&self) -> impl Iterator<Item = Dot> {
        let own = self
            .unapplied_deductions()
            .filter(|(_, deleted)| deleted.origin.is_none());
        own.map(|(dot, _)| dot)
    }

    /// The time by which the totals of a counter expire: the wall clock, or the time of the latest increment if that is later.
    ///
    /// An increment may have begun a new window by a clock that is ahead of this one. Then the former window must not be counted again.
    fn time_of_totals(&self, wall_ms: u64) -> u64 {
        let times = self.totals().map(|held| held.version.modified);
        let plausible = times.filter(|modified| !modified.is_too_far(wall_ms));
        plausible.map(|modified| modified.millis).fold(wall_ms, u64::max)
    }
}

/// For each end, the sum of the totals that have it, as JSON.
pub(crate) fn parts_of(counted: Vec<Held<'_>>) -> Vec<Version> {
    let mut by_end: BTreeMap<Option<u64>, Vec<Held<'_>>> = BTreeMap::new();
    for held in counted {
        by_end.entry(held.total.end).or_default().push(held);
    }
    let part = |(end, totals): (Option<u64>, Vec<Held<'_>>)| {
        let modified = totals.iter().map(|held| held.version.modified).max();
        let sum = Count::of(&totals).value.to_string();
        Version::new(sum.into(), None, Vec::new(), modified.unwrap_or_default(), end)
    };
    by_end.into_iter().map(part).collect()
}

/// Takes out the totals that another one includes. Of equal ones, the first stays.
fn extract_included(totals: &mut Vec<(Dot, Total)>) -> Vec<(Dot, Total)> {
    totals.order_by_key(|(_, total)| (total.origin, total.first, Reverse(total.last)));
    let mut overlapping = Vec::<Total>::new();
    let is_included = |(_, total): &mut (Dot, Total)| {
        overlapping.retain(|other| other.origin == total.origin && other.last >= total.first);
        let is_included = overlapping.iter().any(|other| other.includes(total));
        if !is_included {
            overlapping.push(*total);
        }
        is_included
    };
    totals.extract_if(.., is_included).collect()
}
