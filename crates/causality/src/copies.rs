//! An import or a restore writes a *copy* of a counter. A copy may include the counts of other buckets, so it must not be added to them.
//!
//! **The rule.** A copy counts beside a total of another bucket only if one of the two is *cleared* for the other. An export clears all
//! totals that count together at the source, and a link that trusts imports clears its totals for all others.
//!
//! A link refuses to bring an uncleared pair together. Two owners can still store one each at the same time, and then readers count only one.
//! ADR 36 has the reasons.

mod format_6;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use annulus_mutants::{Mutant, planted};
use annulus_sorting::{Gather as _, Order as _};

use crate::birth::{Birth, Origin};
use crate::counter::Held;
use crate::dot::{Actor, Dot};
use crate::linked::Export;
use crate::object::Object;
use crate::total::{Author, Total};
use crate::version::Version;

/// The metadata name of a total's [`Provenance`]. It sorts after the other names of a total.
const TAKEN_FROM: &str = "taken-from";
const COPIED: &str = "unknown";

/// The metadata name of a total's clearance: [`ANY`], or the [names](Held::name) of other totals.
const CLEARANCE: &str = "stands-beside";
const ANY: &str = "any";
/// Links store each copy with this word. A copy without it is of data format 5, and cleared for all totals.
const GUARDED: &str = "guarded";

/// Where the value of a reset comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Provenance {
    /// A client has chosen it.
    Chosen,
    /// It was read from a counter, so it may include what any bucket has counted.
    Copied,
}

impl Provenance {
    pub(crate) fn to_meta(self) -> (String, String) {
        let text = if self == Provenance::Copied { COPIED } else { "" };
        (TAKEN_FROM.to_owned(), text.to_owned())
    }
}

impl Version {
    /// Whether a total is a copy, or a counter of a strong bucket that began with a reset.
    pub fn has_provenance(&self) -> bool {
        self.provenance_meta().is_some()
    }

    pub(crate) fn provenance_meta(&self) -> Option<&(String, String)> {
        self.meta.last().filter(|(name, _)| name == TAKEN_FROM)
    }

    /// Whether a total began as the copy of a counter.
    pub fn began_as_copy(&self) -> bool {
        self.provenance_meta().is_some_and(|(_, text)| !text.is_empty())
    }

    /// Readers need no clearance for a copy that has only a [lineage](format_6).
    fn needs_clearance(&self) -> bool {
        self.provenance_meta().is_some_and(|(_, text)| text.contains(COPIED))
    }

    fn clearance(&self) -> impl Iterator<Item = &str> {
        let is_unguarded = self.needs_clearance() && self.words_in(CLEARANCE).all(|word| word != GUARDED);
        self.words_in(CLEARANCE).chain(is_unguarded.then_some(ANY))
    }
}

impl Held<'_> {
    /// Whether it began as a copy, and the copied amount was not deleted.
    pub fn is_copy(&self) -> bool {
        self.total.includes_reset && self.version.began_as_copy()
    }

    /// Where it was written, if it is stored in the bucket `own`.
    pub fn bucket(&self, own: Origin) -> Origin {
        self.total.origin.or(self.version.sharers().next()).unwrap_or(own)
    }

    /// It is the same in all buckets, and stays while the total grows.
    fn name(&self, own: Origin) -> String {
        let (bucket, Dot { actor, counter }) = (self.bucket(own).stem(), self.total.first);
        let Actor { node, incarnation } = actor;
        format!("{bucket:x}.{node:x}.{incarnation:x}.{counter:x}")
    }

    /// Whether this reset was made in `bucket`, or in one that follows it.
    pub fn follows(&self, bucket: Origin) -> bool {
        self.version.sharers().any(|sharer| bucket.stems_from(sharer))
    }

    /// Whether these are resets of linked buckets. The later one supersedes the other, if they are about the same part.
    pub fn competes_with(&self, other: &Held<'_>, own: Origin) -> bool {
        let (here, there) = (self.bucket(own), other.bucket(own));
        let are_linked = self.follows(there) || other.follows(here);
        self.total.is_reset() && other.total.is_reset() && are_linked && !here.stems_from(there)
    }
}

/// A total, with what decides whether it counts beside another one.
struct Judged<'a> {
    held: Held<'a>,
    /// The bucket that stores it.
    own: Origin,
    name: String,
    clearance: BTreeSet<&'a str>,
}

impl Judged<'_> {
    fn bucket(&self) -> Origin {
        self.held.bucket(self.own)
    }

    /// Whether this is the reset of one part, and was meant to leave the other total as it is.
    fn spares(&self, other: &Judged<'_>) -> bool {
        matches!(self.held.total.author, Author::Reset(scope) if !scope.is_whole)
            && self.held.total.end != other.held.total.end
            && (self.held.total.origin.is_none() || self.held.follows(other.bucket()))
    }

    /// Whether this reset competes with one in a strong bucket. Neither can supersede the other, because increments are added to that one.
    fn competes_with_strong(&self, other: &Judged<'_>) -> bool {
        let is_strong_reset = other.held.total.includes_reset && !other.held.total.is_reset();
        is_strong_reset && self.held.follows(other.bucket()) && !self.spares(other) && self.held.total.amount != 0
    }

    /// Why the sum of two totals may be wrong. The caller decides whether trust allows it. `deleted` are the totals that deductions name.
    fn conflict(&self, other: &Judged<'_>, deleted: &[Total]) -> Option<Clash> {
        let either = |holds: &dyn Fn(&Judged<'_>, &Judged<'_>) -> bool| holds(self, other) || holds(other, self);
        let is_same_bucket =
            self.held.total.origin == other.held.total.origin || self.bucket().stems_from(other.bucket());
        if is_same_bucket || self.held.competes_with(&other.held, self.own) || planted(Mutant::CopyAddedToOriginal) {
            None
        } else if either(&|one, other| one.competes_with_strong(other))
            || format_6::overlap(&self.held, &other.held, deleted)
        {
            Some(Clash::Overlap)
        } else {
            let is_cleared = either(&|one, other| one.clearance.contains(other.name.as_str()));
            (either(&|one, _| one.held.is_copy()) && !is_cleared).then_some(Clash::UnclearedCopy)
        }
    }

    /// Whether readers that count this total leave out the other one.
    fn hides(&self, other: &Judged<'_>, deleted: &[Total]) -> bool {
        let is_spared = self.spares(other) || other.spares(self);
        let Some(why) = self.conflict(other, deleted).filter(|_| !is_spared) else {
            return false;
        };
        let needs_clearance = |total: &Judged<'_>| total.held.is_copy() && total.held.version.needs_clearance();
        let is_trusted = self.clearance.contains(ANY) || other.clearance.contains(ANY);
        // A link asks all owners for such counts before it stores a copy.
        let is_counted_here = self.held.total.origin.is_none() && !self.held.is_copy();
        why == Clash::Overlap || ((needs_clearance(self) || needs_clearance(other)) && !is_trusted && !is_counted_here)
    }
}

/// Why the sum of two totals may be wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Clash {
    /// They include the same increments, or are resets that cannot both count.
    Overlap,
    /// One is a copy, and neither is cleared for the other.
    UnclearedCopy,
}

/// Two totals whose sum may be wrong.
#[derive(Debug)]
pub struct Conflict<'a> {
    /// The two.
    pub totals: [Held<'a>; 2],
    /// What is wrong with them.
    pub why: Clash,
    /// Whether readers leave out one of the two.
    pub is_hidden: bool,
}

/// Of two totals in conflict, keeps one: that of this bucket, or else the latest copy. Readers then see what they would if a link had refused
/// the other one.
pub(crate) fn without_conflicts<'a>(key: &'a Object, mut totals: Vec<Held<'a>>, deleted: &[Total]) -> Vec<Held<'a>> {
    let was_set = |held: &Held<'_>| held.total.includes_reset && held.version.has_provenance();
    let has_one_origin = totals.iter().all(|held| held.total.origin == totals[0].total.origin);
    if has_one_origin || !totals.iter().any(was_set) {
        return totals;
    }
    totals.order_by_key(|held| Reverse((held.total.origin.is_none(), was_set(held), held.version.rank(held.dot))));
    let mut kept: Vec<Judged<'_>> = Vec::new();
    // A key does not know its own bucket.
    for next in judged(key, totals, Origin::NOBODY) {
        if !kept.iter().any(|kept| kept.hides(&next, deleted)) {
            kept.push(next);
        }
    }
    debug_assert!(!kept.is_empty(), "of totals in conflict, one counts");
    kept.into_iter().map(|total| total.held).collect()
}

fn judged<'a>(key: &'a Object, totals: Vec<Held<'a>>, own: Origin) -> Vec<Judged<'a>> {
    // One birth may be stored under several dots, each with its own clearance.
    let mut clearances = BTreeMap::<Birth, BTreeSet<&str>>::new();
    for (_, version) in key.versions() {
        if let Some(birth) = version.birth() {
            clearances.entry(birth).or_default().extend(version.clearance());
        }
    }
    let judged = totals.into_iter().map(|held| Judged {
        held,
        own,
        name: held.name(own),
        clearance: (held.version.birth().and_then(|birth| clearances.remove(&birth))).unwrap_or_default(),
    });
    judged.collect()
}

impl Object {
    /// Whether the export of a counter has a copy that is not here, not even in an earlier state.
    pub fn lacks_copy(&self, export: &Export, own: Origin) -> bool {
        let copies = export.versions.iter().filter(|(_, version)| version.began_as_copy());
        let mut copies =
            copies.filter_map(|(birth, version)| Some(Total::of(birth.dot, version)?.in_bucket(birth.origin)));
        copies.any(|copy| !self.totals().any(|held| copy.includes(&held.total.in_bucket(own))))
    }

    /// Whether the export has versions of an origin that has none here.
    pub fn lacks_origin(&self, export: &Export, own: Origin) -> bool {
        let mut origins = export.versions.iter().map(|(birth, _)| birth.origin);
        origins.any(|origin| self.born(own).all(|(_, held, _)| held.origin != origin))
    }

    /// The conflicts that a merge would leave, except between totals that count now and would go on counting. `self` is the key before the merge.
    pub fn conflicts_after<'a>(&self, merged: &'a Object, own: Origin, wall_ms: u64) -> Vec<Conflict<'a>> {
        let names = |key: &Object| -> BTreeSet<_> { key.counted(wall_ms).iter().map(|held| held.name(own)).gather() };
        let (before, after) = (names(self), names(merged));
        let (mut totals, deleted) = (
            judged(merged, merged.live_totals(wall_ms), own),
            merged.deleted_totals(),
        );
        // A new copy may include this bucket's own counts. Another cluster's trust must not clear it for them.
        let counted_here = totals.iter().filter(|total| total.held.total.origin.is_none());
        let counted_here: BTreeSet<String> = counted_here.map(|total| total.name.clone()).gather();
        for new in (totals.iter_mut()).filter(|total| total.held.is_copy() && !before.contains(&total.name)) {
            new.clearance.retain(|name| !counted_here.contains(*name));
        }
        let pairs =
            (totals.iter().enumerate()).flat_map(|(at, one)| totals[..at].iter().map(move |other| [one, other]));
        let conflicts = pairs.filter_map(|pair| {
            let counts_in = |names: &BTreeSet<String>| pair.iter().all(|total| names.contains(&total.name));
            let is_hidden = !counts_in(&after);
            let why = pair[0]
                .conflict(pair[1], &deleted)
                .filter(|_| is_hidden || !counts_in(&before))?;
            let totals = pair.map(|total| total.held);
            Some(Conflict { totals, why, is_hidden })
        });
        conflicts.collect()
    }

    /// Clears the totals that count together in the bucket `own` for each other, and for nothing else.
    pub(crate) fn clear_for_export(&mut self, own: Origin) {
        let has_copy = self.versions().iter().any(|(_, version)| version.began_as_copy());
        // An expired total may still count for a receiver whose clock is behind.
        let counted = if has_copy { self.counted(0) } else { Vec::new() };
        let clearance = |held: Held<'_>| {
            let counts = counted.iter().any(|other| other.total.is_same_state(&held.total));
            let others = (counted.iter())
                .filter(|other| counts && other.total.origin != held.total.origin)
                .filter(|other| held.is_copy() || other.is_copy());
            (held.dot, Vec::from_iter(others.map(|other| other.name(own))))
        };
        let mut clearances = BTreeMap::from_iter(self.totals().map(clearance));
        for (dot, version) in &mut self.versions {
            version.set_words(CLEARANCE, clearances.remove(dot).unwrap_or_default());
            if version.began_as_copy() {
                version.set_words(TAKEN_FROM, [COPIED.to_owned()]);
            }
        }
    }
}

impl Export {
    /// Completes the clearances of its totals, before the bucket `own` stores them.
    pub fn clear_for_import(&mut self, own: Origin, trusts_imports: bool) {
        for (birth, version) in &mut self.versions {
            // A repair brings back what this bucket has counted itself.
            let is_counted_here = birth.origin.stems_from(own) && !version.began_as_copy();
            let is_trusted = (trusts_imports || is_counted_here) && !version.is_deduction();
            let added = [is_trusted.then_some(ANY), version.began_as_copy().then_some(GUARDED)];
            let words = version.words_in(CLEARANCE).chain(added.into_iter().flatten());
            let words = Vec::from_iter(words.map(str::to_owned));
            version.set_words(CLEARANCE, words);
        }
    }
}
