//! Decides whether an [`Export`] may be merged: what a source has lost must not be taken for deleted.
//!
//! An open range of the source's clock proves that it has had a version, and so does a birth that was replaced abroad. A closed span proves
//! nothing by itself, because it also covers writes that were lost before it was closed. The link knows when it can believe closed spans,
//! and says so in a [`Caution`]. ADR 37 has the reasons.

mod counters;
mod lost;
mod repair;

use std::collections::BTreeSet;

use annulus_causality::{
    Admitted, Birth, CausalContext, ConflictPolicy, Dot, Export, Object, Origin, Reach, Total, Version,
};
use annulus_mutants::{Mutant, planted};

/// What a link requires of a key before it merges it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Caution {
    /// The origin of the source's own writes, if it is known.
    pub source: Option<Origin>,
    /// How much the two sides must have in common.
    pub demand: Demand,
    /// Whether clients cannot write to the bucket.
    pub is_standby: bool,
    /// Whether the bucket has links beside this one.
    pub has_other_links: bool,
    /// Whether an operator has said that no [copy](annulus_causality::Provenance::Copied) of a counter includes what the other side has counted.
    pub trusts_imports: bool,
    /// Whose closed spans prove nothing.
    pub doubt: Doubt,
    /// Whether the link has a reason to doubt its source, and does not only verify it.
    pub is_source_doubted: bool,
    /// The source has had these versions, and may have forgotten their deletes.
    pub past_there: Reach,
    /// The same for this bucket.
    pub past_here: Reach,
    /// What to do with a difference. `None` to refuse the key.
    pub keep: Option<Keep>,
}

/// How much a bucket and its source must have in common. Each demand includes those before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Demand {
    /// Nothing. The export may come from an owner that is behind.
    #[default]
    Nothing,
    /// The source has not lost any of its writes that this bucket has.
    SourceIntact,
    /// This bucket has not lost any of its writes that the source has.
    BothIntact,
    /// Neither side has anything that the other one will not get.
    Equal,
}

/// The origins whose closed spans may cover lost writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Doubt {
    /// These. Usually there are none.
    About(Vec<Origin>),
    /// All.
    All,
}

impl Default for Doubt {
    fn default() -> Doubt {
        Doubt::About(Vec::new())
    }
}

/// How an operator resolves differences.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keep {
    /// The key becomes what the source has.
    Source,
    /// The key keeps what either side has written, in a form that the source can take.
    Both,
}

/// Why a key may not be merged. If there are several reasons, the least one counts, because it is the most certain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Difference {
    /// The key has a third cluster's version that the source lacks. No repair drops it, because that would spread to the clusters that need it.
    OfThirdCluster,
    /// A client has written the key here, and the source will not learn of that.
    WrittenHere,
    /// The source neither has a write that is here, nor knows it as replaced.
    LostThere,
    /// The source has a version that this bucket has lost or deleted. The delete may be long ago, or a repair at the source has undone it.
    LostHere,
    /// Both sides have totals of a counter that include the same increments, or resets that cannot both count.
    Uncountable,
    /// One side has the copy of a counter, which may include what the other side has counted.
    Copied,
    /// Only a closed span says that the source has replaced a version that is here. Or its delete may be one that a repair has undone.
    Unproven,
}

/// Where and when a key is merged.
#[derive(Clone, Copy, Debug)]
pub struct Receiver {
    /// The bucket.
    pub origin: Origin,
    /// Its `conflicts`.
    pub policy: ConflictPolicy,
    /// The time, in milliseconds since the Unix epoch. Expired versions make no difference.
    pub wall_ms: u64,
    /// The last millisecond before the cluster has last lost data.
    pub before_loss_ms: u64,
}

impl Doubt {
    fn concerns(&self, origin: Origin) -> bool {
        match self {
            Doubt::About(origins) => origins.contains(&origin),
            Doubt::All => true,
        }
    }
}

/// A version that only one side has.
#[derive(Clone, Copy)]
struct Stray<V> {
    birth: Birth,
    version: V,
    why: Difference,
}

/// A key here, and its export from a source.
struct Sides<'a> {
    here: &'a Object,
    there: &'a Export,
    /// The versions of the source that its readers depend on.
    effective_there: Vec<(Birth, &'a Version)>,
    caution: &'a Caution,
    receiver: Receiver,
}

impl Caution {
    /// Whether the coordinator must first ask other owners. They may have a version that it lacks, and that the merge would remove.
    pub fn needs_other_owners(&self) -> bool {
        self.doubt != Doubt::default() || self.keep.is_some()
    }

    /// Whether the link may be meeting this key for the first time, or is checking it.
    fn is_wary(&self) -> bool {
        self.demand > Demand::Nothing || self.keep.is_some() || self.is_source_doubted
    }

    /// Checks an export before it is [merged](Object::merge). `key` is all that the coordinator knows of the key, filled.
    ///
    /// # Errors
    /// If the two sides differ in a way that this caution neither allows nor resolves.
    pub fn admit(&self, key: &Object, mut export: Export, receiver: Receiver) -> Result<Admitted, Difference> {
        if receiver.policy == ConflictPolicy::Counter {
            export.clear_for_import(receiver.origin, self.trusts_imports);
        }
        let mut admitted = self.resolve(key, export, receiver)?;
        admitted.deleted = lost::deleted_while_lost(key, &admitted.export, receiver);
        self.check_sum(key, &mut admitted, receiver)?;
        Ok(admitted)
    }

    fn resolve(&self, key: &Object, export: Export, receiver: Receiver) -> Result<Admitted, Difference> {
        let sides = Sides {
            here: key,
            there: &export,
            effective_there: export.effective(receiver.wall_ms, receiver.policy),
            caution: self,
            receiver,
        };
        let (only_here, only_there) = (sides.only_here(), sides.only_there());
        let reasons = only_here.iter().map(|stray| {
            if stray.why != Difference::Copied && sides.lives_elsewhere(stray.birth, stray.version.1) {
                Difference::OfThirdCluster
            } else {
                stray.why
            }
        });
        let mut decided = Admitted::default();
        match (reasons.chain(only_there.iter().map(|stray| stray.why)).min(), self.keep) {
            (None, _) => return Ok(export.into()),
            (Some(why), None) => return Err(why),
            (_, Some(Keep::Source)) => sides.keep_source(&only_here, &only_there, &mut decided)?,
            (_, Some(Keep::Both)) => sides.keep_both(&only_here, &only_there, &mut decided)?,
        }
        decided.export = export.join(decided.export);
        Ok(decided)
    }
}

impl<'a> Sides<'a> {
    /// The live versions here that the source should know, or that it would remove without proof.
    fn only_here(&self) -> Vec<Stray<(Dot, &'a Version)>> {
        let Sides {
            there,
            caution,
            receiver,
            ..
        } = *self;
        let own = receiver.origin;
        let expired = self.here.ineffective(receiver.wall_ms, receiver.policy);
        let conflicting = self.conflicting_totals();
        let is_hiding = self.hides_value_of_source(&expired);
        let gone_back = self.origins_gone_back();
        let why = |dot: Dot, birth: Birth, version: &Version| {
            if self.may_repeat_undone_delete(dot, birth) {
                return Some(Difference::Unproven);
            }
            if there.has_dead(own, birth) {
                let is_proven = there.replaced().is_abroad(birth) || !there.replaced().is_closed(birth);
                let is_doubted = caution.doubt.concerns(birth.origin) || gone_back.contains(&birth.origin);
                return (is_doubted && !is_proven && !planted(Mutant::ClosedSpanBelieved))
                    .then_some(Difference::Unproven);
            }
            let is_expected = caution.demand == Demand::Equal
                || (caution.demand > Demand::Nothing && caution.source == Some(birth.origin))
                || caution.past_there.includes(birth, version);
            if let Some(why) = conflicting.get(&birth) {
                Some(*why)
            } else if !is_expected {
                None
            } else if birth.origin == own {
                Some(Difference::WrittenHere)
            } else {
                Some(Difference::LostThere)
            }
        };
        let strays = self.here.born(own).filter_map(|(dot, birth, version)| {
            let deducted = version.deducted();
            if deducted.is_some_and(|deleted| self.names_lost_total(&deleted)) && !there.has_live(own, birth) {
                let (version, why) = ((dot, version), Difference::Uncountable);
                return Some(Stray { birth, version, why });
            }
            let applies_there = deducted.is_some_and(|deleted| self.applies_there(deleted));
            // This version would become visible if the source deleted the expired winner before this bucket does.
            let is_hidden_stray = caution.demand == Demand::Equal
                && (birth.origin == own || !there.has_dead(own, birth))
                && !version.is_expired(receiver.wall_ms);
            let may_matter = applies_there || (is_hidden_stray && receiver.policy == ConflictPolicy::LastWriteWins);
            let is_harmless = expired.contains(dot) && !may_matter && (!is_hiding || there.has_dead(own, birth));
            let is_settled = is_harmless || there.has_live(own, birth) || there.has_copy_of(birth);
            let why = if is_settled { None } else { why(dot, birth, version) }?;
            let version = (dot, version);
            Some(Stray { birth, version, why })
        });
        strays.collect()
    }

    fn is_third(&self, origin: Origin) -> bool {
        let mut both = self.caution.source.into_iter().chain([self.receiver.origin]);
        !both.any(|side| origin.stems_from(side))
    }

    /// Whether a version that the source lacks is a third cluster's, and nothing says that it was deleted.
    fn lives_elsewhere(&self, birth: Birth, version: &Version) -> bool {
        self.is_third(birth.origin)
            && !self.caution.past_there.includes(birth, version)
            && !self.there.has_dead(self.receiver.origin, birth)
    }

    /// Whether a version that was [withdrawn](annulus_causality::Replaced::has_withdrawals) here may have been deleted since. Only its origin can say.
    fn may_have_missed_delete(&self, birth: Birth) -> bool {
        let must_equal = self.caution.is_standby && !self.caution.has_other_links;
        let was_withdrawn = self
            .here
            .replaced()
            .is_some_and(|replaced| replaced.has_withdrawn(birth));
        was_withdrawn && self.is_third(birth.origin) && !must_equal
    }

    /// Whether a standby's source may only be repeating the delete of a drill, which it has heard of before a repair undid it here.
    fn may_repeat_undone_delete(&self, dot: Dot, birth: Birth) -> bool {
        self.caution.demand >= Demand::BothIntact
            && self.here.is_revived(dot)
            && self.is_third(birth.origin)
            && self.there.replaced().is_abroad(birth)
    }

    fn is_held(&self, birth: Birth) -> bool {
        self.here.born(self.receiver.origin).any(|(_, held, _)| held == birth)
    }

    fn birth_of(&self, total: &Total) -> Birth {
        let (origin, dot) = (total.origin.unwrap_or(self.receiver.origin), total.last);
        Birth { origin, dot }
    }

    fn totals_there(&self) -> impl Iterator<Item = Total> {
        self.live_there()
            .filter_map(|(birth, version)| Some(Total::of(birth.dot, version)?.in_bucket(birth.origin)))
    }

    /// Whether the source has a total that includes one which was deleted here.
    fn applies_there(&self, deleted: Total) -> bool {
        let deleted = deleted.in_bucket(self.receiver.origin);
        self.totals_there().any(|total| total.includes(&deleted))
    }

    /// Whether the source may have lost a total that was deleted here, and has an earlier state of it. Its node could go on from there, and more
    /// would be subtracted than it has counted.
    fn names_lost_total(&self, deleted: &Total) -> bool {
        let is_over = deleted.end.is_some_and(|end| end <= self.receiver.wall_ms);
        let is_checked = !is_over && (self.caution.demand > Demand::Nothing || self.caution.is_source_doubted);
        let Some(origin) = deleted
            .origin
            .filter(|origin| is_checked && self.caution.source == Some(*origin))
        else {
            return false;
        };
        let (birth, replaced) = (
            Birth {
                origin,
                dot: deleted.last,
            },
            self.there.replaced(),
        );
        let is_unproven = self.caution.is_source_doubted && replaced.is_closed(birth) && !replaced.is_abroad(birth);
        // Within one incarnation, a total only grows.
        let includes_deleted = |total: Total| total.last.actor == birth.dot.actor && total.includes(deleted);
        let is_known = self.totals_there().any(includes_deleted) || (replaced.contains(birth) && !is_unproven);
        let is_earlier = |total: Total| {
            total.origin == deleted.origin
                && total.first <= deleted.first
                && total.last.actor.node == birth.dot.actor.node
        };
        let may_grow = |total: &Total| !total.is_reset() && total.end.is_some() == deleted.end.is_some();
        !is_known && self.totals_there().filter(may_grow).any(is_earlier)
    }

    /// Whether an expired `lww` winner here would hide a value that the source shows, and would take it along when it is removed.
    fn hides_value_of_source(&self, expired: &CausalContext) -> bool {
        let shown_there = || {
            self.live_there()
                .map(|(birth, version)| (version.modified, birth.dot))
                .max()
        };
        let mut versions = self.here.versions().iter().filter(|(dot, _)| expired.contains(*dot));
        self.receiver.policy == ConflictPolicy::LastWriteWins
            && shown_there().is_some_and(|shown| versions.any(|(dot, version)| version.rank(*dot) > shown))
    }

    /// The live versions of the source that a merge would not add, although it should, or that it must not add.
    fn only_there(&self) -> Vec<Stray<()>> {
        let Sides { here, caution, .. } = *self;
        let own = self.receiver.origin;
        let held: BTreeSet<Birth> = here.born(own).map(|(_, birth, _)| birth).collect();
        let must_equal = caution.demand == Demand::Equal;
        let why_own = |birth: Birth| {
            if here.context().contains(birth.dot) || here.has_replaced(birth) {
                must_equal.then_some(Difference::WrittenHere)
            } else {
                (caution.demand >= Demand::BothIntact).then_some(Difference::LostHere)
            }
        };
        let why = |birth: Birth, version: &Version| {
            if birth.origin == own {
                why_own(birth)
            } else if caution.is_standby && here.has_replaced(birth) && self.there.replaced().is_announced(birth) {
                Some(Difference::LostHere)
            } else if here.replaced().is_some_and(|replaced| replaced.is_abroad(birth)) {
                must_equal.then_some(Difference::WrittenHere)
            } else if here.has_replaced(birth) {
                let is_of_source = caution.source == Some(birth.origin);
                // No owner that is merely behind sends this. The source was restored, and uses an incarnation that it had closed.
                let is_reopened = here.replaced().is_some_and(|replaced| replaced.is_closed(birth))
                    && !self.there.replaced().is_closed(birth);
                let is_checked = caution.demand > Demand::Nothing || is_reopened;
                (must_equal || (is_of_source && is_checked)).then_some(Difference::LostThere)
            } else if !held.contains(&birth.of_original()) && self.is_proven_dead_here(birth.of_original()) {
                // A follower that was behind has brought it back to its origin.
                Some(Difference::LostThere)
            } else {
                let may_be_deleted = caution.past_here.includes(birth, version) || self.may_have_missed_delete(birth);
                may_be_deleted.then_some(Difference::LostHere)
            }
        };
        let with_values = self.live_there().filter(|(birth, _)| !held.contains(birth));
        let with_values = with_values.map(|(birth, version)| (birth, why(birth, version)));
        // An echo can name any number of dots. The first one that is not held stands for all: a repair gets the values.
        let held_own = held.iter().filter(|birth| birth.origin == own);
        let unheld = self
            .there
            .echoed()
            .difference(&held_own.map(|birth| birth.dot).collect());
        let echoes = [unheld.difference(here.context()), unheld];
        let echoes = echoes.iter().filter_map(|dots| dots.spans().next()).map(|span| {
            let (origin, dot) = (own, *span.dots().start());
            (Birth { origin, dot }, why_own(Birth { origin, dot }))
        });
        let strays = with_values.chain(echoes).filter_map(|(birth, why)| {
            let (version, why) = ((), why?);
            Some(Stray { birth, version, why })
        });
        strays.collect()
    }

    fn is_proven_dead_here(&self, birth: Birth) -> bool {
        self.here.replaced().is_some_and(|replaced| {
            replaced.is_abroad(birth) || (replaced.contains(birth) && !replaced.is_closed(birth))
        })
    }

    fn live_there(&self) -> impl Iterator<Item = (Birth, &'a Version)> {
        self.effective_there.iter().copied()
    }

    /// The origins that have once said of a version that it was replaced, although the source has it now. They may have lost what replaced it.
    fn origins_gone_back(&self) -> BTreeSet<Origin> {
        let Some(replaced) = self.here.replaced() else {
            return BTreeSet::new();
        };
        let live = self.live_there().map(|(birth, _)| birth);
        live.filter(|birth| replaced.contains(*birth) && !replaced.is_abroad(*birth))
            .map(|birth| birth.origin)
            .collect()
    }
}
