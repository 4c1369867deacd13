//! Records which totals a link has allowed beside a [copy of unknown origin](crate::Lineage::UNKNOWN).
//!
//! No lineage says whether such a copy includes another total, so a link judges each pair. But two owners can store one each at the same time.
//! Nobody has cleared that pair, and [readers count only one of them](crate::overlap). ADR 36 has the reasons.

use std::collections::{BTreeMap, BTreeSet};

use annulus_mutants::{Mutant, planted};
use annulus_sorting::Gather as _;

use crate::birth::Birth;
use crate::counter::Held;
use crate::dot::Actor;
use crate::linked::Export;
use crate::object::Object;
use crate::total::Author;
use crate::version::Version;

/// The metadata name of a clearance. It sorts after the name that says what a total is, and before its lineage.
const CLEARANCE: &str = "stands-beside";

/// The word for a total that may be added to all others.
const ANY: &str = "any";

/// The word for a copy that may be added only to cleared totals. Exports omit it, because the receiver grants its own clearances.
const GUARDED: &str = "guarded";

/// What a total may be added to: [`ANY`], or the [names](Held::name) of other totals.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Clearance(BTreeSet<String>);

impl Clearance {
    pub(crate) fn for_any() -> Clearance {
        Clearance([ANY.to_owned()].into())
    }

    pub(crate) fn for_totals<'a>(totals: impl IntoIterator<Item = Held<'a>>) -> Clearance {
        Clearance(totals.into_iter().filter_map(|held| held.name()).gather())
    }

    fn written_in(version: &Version) -> Clearance {
        Clearance(version.words_in(CLEARANCE).map(str::to_owned).gather())
    }

    /// The clearance of a stored version. A stored copy without [`GUARDED`] may be added to any total.
    fn of_stored(version: &Version) -> Clearance {
        let mut clearance = Clearance::written_in(version);
        if !clearance.0.remove(GUARDED) && version.birth().is_some() && version.is_unknown_copy() {
            return Clearance::for_any();
        }
        clearance
    }

    pub(crate) fn is_for_any(&self) -> bool {
        self.0.contains(ANY)
    }

    pub(crate) fn covers(&self, other: &Clearance) -> bool {
        self.is_for_any() || other.0.is_subset(&self.0)
    }

    /// Records it in a version that is about to be stored.
    pub(crate) fn store_in(mut self, version: &mut Version) {
        if !self.is_for_any() && version.is_unknown_copy() {
            self.0.insert(GUARDED.to_owned());
        }
        version.set_words(CLEARANCE, self.0);
    }
}

impl Object {
    /// Writes down what readers here assume, because the bucket that gets this counter cannot tell.
    pub(crate) fn export_clearances(&mut self) {
        let for_copies = Clearance::for_totals(self.totals().filter(|held| held.version.is_unknown_copy()));
        if for_copies.0.is_empty() {
            return;
        }
        let assumed = |held: Held<'_>| match held.total.author {
            _ if held.total.origin.is_some() => Clearance::of_stored(held.version),
            _ if !held.version.has_lineage() => for_copies.clone(),
            Author::Reset(scope) if !scope.is_whole => {
                Clearance::for_totals(self.totals().filter(|other| other.total.end != held.total.end))
            }
            _ => Clearance::default(),
        };
        let mut clearances = BTreeMap::from_iter(self.totals().map(|held| (held.dot, assumed(held))));
        for (dot, version) in &mut self.versions {
            version.set_words(CLEARANCE, clearances.remove(dot).unwrap_or_default().0);
        }
    }
}

impl Version {
    pub(crate) fn is_unknown_copy(&self) -> bool {
        self.taken_from().has_unknown_part()
    }

    /// Adds the clearance with which the same birth was stored under another dot. Only in counters can their metadata differ.
    pub(crate) fn join_clearance(&mut self, twin: &Version) {
        if self.meta != twin.meta {
            let (mine, theirs) = (Clearance::written_in(self), Clearance::written_in(twin));
            self.set_words(CLEARANCE, &mine.0 | &theirs.0);
        }
    }
}

impl Held<'_> {
    /// It is the same in all buckets, and stays while the total grows. `None` for local increments, because a key does not know its bucket.
    fn name(&self) -> Option<String> {
        let bucket = self.version.sharers().next().or(self.total.origin)?.stem();
        let Actor { node, incarnation } = self.total.first.actor;
        Some(format!(
            "{bucket:x}.{node:x}.{incarnation:x}.{:x}",
            self.total.first.counter
        ))
    }
}

/// The clearances of the totals that links have brought to a counter.
#[derive(Default)]
pub(crate) struct Clearances(BTreeMap<Birth, Clearance>);

impl Clearances {
    pub(crate) fn stored_in(object: &Object) -> Clearances {
        let mut clearances = Clearances::default();
        for (_, version) in object.versions() {
            if let Some(birth) = version.birth() {
                clearances.add(birth, Clearance::of_stored(version));
            }
        }
        clearances
    }

    pub(crate) fn with_those_of(mut self, export: &Export) -> Clearances {
        for (birth, version) in &export.versions {
            self.add(*birth, Clearance::written_in(version));
        }
        self
    }

    pub(crate) fn add(&mut self, birth: Birth, clearance: Clearance) {
        self.0.entry(birth).or_default().0.extend(clearance.0);
    }

    pub(crate) fn of(&self, total: &Held<'_>) -> Option<&Clearance> {
        self.of_birth(total.version.birth()?)
    }

    pub(crate) fn of_birth(&self, birth: Birth) -> Option<&Clearance> {
        self.0.get(&birth)
    }

    /// Whether a link has cleared one of two totals for the other.
    pub(crate) fn allow(&self, one: &Held<'_>, other: &Held<'_>) -> bool {
        let is_cleared = |total, beside: &Held<'_>| {
            self.of(total).is_some_and(|clearance| {
                clearance.is_for_any() || beside.name().is_some_and(|name| clearance.0.contains(&name))
            })
        };
        is_cleared(one, other) || is_cleared(other, one) || planted(Mutant::UnknownCopyTrusted)
    }
}
