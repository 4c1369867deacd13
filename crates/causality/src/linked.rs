//! How a key crosses from one cluster to another.
//!
//! Between clusters, a key is two sets that only grow: the births that were seen, and those that are dead. So exports can be merged in any
//! order, by any way and any number of times. Within a cluster, a version from elsewhere gets a dot like any other, and keeps its
//! [`Birth`]. ADR 35 has the reasons.

use std::collections::BTreeSet;

use annulus_mutants::{Mutant, planted};
use annulus_sorting::{Gather as _, Order as _};
use xxhash_rust::xxh3::Xxh3;

use crate::birth::{Birth, Births, Origin, Reach, Replaced};
use crate::codec::{DecodeError, Reader, put_varint};
use crate::context::CausalContext;
use crate::dot::{Actor, Dot};
use crate::object::{ConflictPolicy, Object};
use crate::version::Version;

/// All that one cluster knows of a key, in terms that the cluster which asked for it understands.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Export {
    /// The live versions, ascending by birth, except those that were born at the receiver.
    pub(crate) versions: Vec<(Birth, Version)>,
    /// The dots of the live versions that were born at the receiver. It needs no values of them.
    echoed: CausalContext,
    pub(crate) replaced: Replaced,
}

/// An export that may be merged, with what its link has decided about the differences.
#[derive(Clone, Debug, Default)]
pub struct Admitted {
    /// What the source has sent, and what a repair adds to that.
    pub export: Export,
    /// The dots of versions here that must go.
    pub dropped: CausalContext,
    /// The versions of the export that must be added, although they are dead here or were born here.
    pub revived: BTreeSet<Birth>,
    /// The versions of the export that a client has [deleted here while they were lost](Object::cover_lost).
    pub deleted: BTreeSet<Birth>,
    /// The totals of the export that are here, and must be stored again with a wider clearance.
    pub recleared: BTreeSet<Birth>,
}

impl From<Export> for Admitted {
    fn from(export: Export) -> Admitted {
        Admitted {
            export,
            ..Admitted::default()
        }
    }
}

/// What an export has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MergeEffect {
    /// It was an echo or a repetition, or has arrived by another way before.
    Known,
    /// It has added or removed versions, or tells of a delete that must be passed on.
    Applied,
    /// It has added a version beside one that stays.
    Concurrent,
    /// A hub has got the copy of a counter. Another link may be bringing the original through another owner, so this one must look again.
    CopyAdded,
}

/// The write that merges an export.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Merge {
    /// The delta, filled.
    pub object: Object,
    /// One new dot for each added version, or a single one if there is none.
    pub dots: CausalContext,
    /// What it changes.
    pub effect: MergeEffect,
}

impl Object {
    /// The key as the bucket `receiver` needs it. `self` is filled, and stored in the bucket `own`.
    pub fn export(mut self, policy: ConflictPolicy, own: Origin, receiver: Origin) -> Export {
        if policy == ConflictPolicy::Counter {
            self.clear_for_export(own);
        }
        let Object {
            versions,
            context,
            replaced,
        } = self;
        let mut replaced = replaced.map(|replaced| *replaced).unwrap_or_default();
        let live = versions.iter().map(|(dot, _)| *dot).collect();
        replaced.births.add(own, &context.difference(&live));
        let mut revived = Births::default();
        for (dot, version) in &versions {
            if let Some(birth) = version.birth().filter(|_| replaced.is_revived(*dot)) {
                revived.insert(birth);
            }
        }
        replaced.announce_revived(&revived);
        replaced.take(Origin::WITHDRAWN);
        debug_assert!(
            replaced.births.origins().all(|origin| origin != Origin::NOBODY),
            "marks of local dots stay in their cluster"
        );
        let born = |(dot, mut version): (Dot, Version)| {
            let birth = version.birth.take().map_or(Birth { origin: own, dot }, |birth| *birth);
            version.translate_deduction(|origin| origin.or(Some(own)));
            // Revisions and dots mean nothing in the follower.
            (version.revision, version.touched) = (None, None);
            (birth, version)
        };
        let mut versions: Vec<(Birth, Version)> = versions.into_iter().map(born).collect();
        sort_by_birth(&mut versions);
        let echoed = versions.extract_if(.., |(birth, _)| {
            birth.origin == receiver && !planted(Mutant::EchoApplied)
        });
        let echoed = echoed.map(|(birth, _)| birth.dot).collect();
        Export {
            versions,
            echoed,
            replaced,
        }
    }

    /// Merges an export. `self` is all that the coordinator knows of the key, filled, in the bucket `own`.
    ///
    /// There is a write even if the export changes nothing here. Another owner may have a version that it removes, or lack one that an earlier
    /// attempt has stored only here.
    pub fn merge(&self, own: Origin, export: impl Into<Admitted>, mut next_dot: impl FnMut() -> Dot) -> Merge {
        let Admitted {
            export,
            dropped,
            revived,
            deleted,
            recleared,
        } = export.into();
        let removals = export.removals(self, own).covering(&dropped);
        let mut object = self.clone().join(removals);
        let staying = object.versions.len();
        let held: BTreeSet<Birth> = object
            .versions
            .iter()
            .filter_map(|(_, version)| version.birth())
            .gather();
        let mut dots = CausalContext::new();
        for (birth, mut version) in export.versions {
            // Only this cluster's clocks say which of its own versions exist.
            let is_own = birth.origin == own && !planted(Mutant::EchoApplied);
            let is_known = |birth| held.contains(&birth) || object.has_replaced(birth);
            let is_recleared = recleared.contains(&birth);
            let is_revived = revived.contains(&birth) || (is_recleared && (is_own || object.has_replaced(birth)));
            let is_new = !(is_own || is_known(birth) || is_known(birth.of_copy()));
            if is_new && !is_revived && deleted.contains(&birth) {
                object.replaced.get_or_insert_default().pass_on(birth);
            } else if is_new || is_revived || is_recleared {
                debug_assert!(version.birth.is_none(), "an export names each birth only once");
                version.birth = Some(Box::new(birth));
                // A stored deduction may name no origin.
                version.translate_deduction(|origin| origin.or(Some(birth.origin)).filter(|origin| *origin != own));
                let dot = next_dot();
                debug_assert!(!dots.contains(dot), "each added version has a dot of its own");
                dots.insert(dot);
                object.versions.push((dot, version));
                if is_revived {
                    object.replaced.get_or_insert_default().revive(dot, birth);
                }
            }
        }
        object.versions.order_by_key(|(dot, _)| *dot);
        let effect = match (dots.is_empty(), staying) {
            (true, _) if object.says_the_same_as(self) => MergeEffect::Known,
            (true, _) | (false, 0) => MergeEffect::Applied,
            (false, _) => MergeEffect::Concurrent,
        };
        if dots.is_empty() {
            dots.insert(next_dot());
        }
        object.context.union(&dots);
        Merge { object, dots, effect }
    }

    /// The live versions with their dots and births, if the key is in the bucket `own`.
    pub fn born(&self, own: Origin) -> impl Iterator<Item = (Dot, Birth, &Version)> {
        let versions = self.versions.iter();
        versions.map(move |&(dot, ref version)| (dot, version.birth().unwrap_or(Birth { origin: own, dot }), version))
    }

    /// A hash of the births of the versions that readers depend on. It is the same in all clusters that have these versions, unless one
    /// hides a total. `None` if there are none.
    pub fn digest_of_births(&self, own: Origin, wall_ms: u64, policy: ConflictPolicy) -> Option<u64> {
        // The losers of an expired winner count, because they may outlast it.
        let policy = if policy.is_typed() {
            policy
        } else {
            ConflictPolicy::Siblings
        };
        let ineffective = self.ineffective(wall_ms, policy);
        let live = self.born(own).filter(|(dot, _, _)| !ineffective.contains(*dot));
        let births: BTreeSet<Birth> = live.map(|(_, birth, _)| birth).gather();
        let mut hash = Xxh3::new();
        for Birth { origin, dot } in &births {
            let words = [origin.0, dot.actor.node, dot.actor.incarnation, dot.counter];
            hash.update(words.map(u64::to_be_bytes).as_flattened());
        }
        // Another cluster may have the same totals and a clearance for them, so a check must merge the key.
        if policy == ConflictPolicy::Counter && self.live_totals(wall_ms).len() > self.counted(wall_ms).len() {
            hash.update(&own.0.to_be_bytes());
        }
        (!births.is_empty()).then(|| hash.digest())
    }

    /// The size of the values after a [merge](Object::merge), if that is above the limit and larger than both sides are now.
    pub fn size_if_merge_exceeds(&self, own: Origin, admitted: &Admitted, limit: usize) -> Option<usize> {
        fn size<T>(versions: &[(T, Version)]) -> usize {
            versions.iter().map(|(_, version)| version.value.len()).sum()
        }
        let (here, there) = (size(&self.versions), size(&admitted.export.versions));
        let limit = limit.max(here).max(there);
        if here + there <= limit {
            return None;
        }
        Some(size(&self.if_merged(own, admitted).versions)).filter(|merged| *merged > limit)
    }

    /// The key after a [merge](Object::merge), only to be looked at.
    pub fn if_merged(&self, own: Origin, admitted: &Admitted) -> Object {
        // Real dots that are never written would leave holes in the clock.
        let mut counter = 0;
        let any_dot = || {
            counter += 1;
            place(counter)
        };
        self.merge(own, admitted.clone(), any_dot).object
    }

    /// Whether linked clusters that have merged `other` would learn nothing from this object that they need.
    pub fn says_the_same_as(&self, other: &Object) -> bool {
        let to_pass_on = |object: &Object| object.replaced().map(Replaced::to_pass_on).unwrap_or_default();
        self.dots().eq(other.dots()) && (to_pass_on(self) == to_pass_on(other) || planted(Mutant::DeleteNotPassedOn))
    }

    /// Whether `origin` is the only other bucket of which the key knows. Then no merge can have brought anything that is news there.
    pub fn knows_only(&self, origin: Origin) -> bool {
        let live = self.versions.iter().filter_map(|(_, version)| version.birth());
        let dead = self
            .replaced()
            .into_iter()
            .flat_map(|replaced| replaced.births.origins());
        let mut origins = live.map(|birth| birth.origin).chain(dead).peekable();
        origins.peek().is_some() && (origins.all(|other| other == origin) || planted(Mutant::NewsTakenForEcho))
    }

    /// Makes a delete of the whole key also cover versions that the bucket has `had`, and may have lost.
    pub fn cover_lost(&mut self, had: &Reach) {
        let times = had.0.iter().filter(|_| !planted(Mutant::DeleteMissesLostValue));
        for &(origin, until_ms) in times.filter(|(_, until_ms)| *until_ms > 0) {
            self.replaced.get_or_insert_default().delete_until(origin, until_ms);
        }
    }

    /// What the key remembers of other clusters. `None` if nothing.
    pub fn replaced(&self) -> Option<&Replaced> {
        self.replaced.as_deref()
    }

    /// The object without what it remembers of other clusters.
    pub fn without_replaced(self) -> Object {
        Object { replaced: None, ..self }
    }

    /// Whether this version of another cluster is dead here.
    pub fn has_replaced(&self, birth: Birth) -> bool {
        self.replaced().is_some_and(|replaced| replaced.births.contains(birth))
    }

    /// Whether a repair has added the version with this dot, although its birth was dead.
    pub fn is_revived(&self, dot: Dot) -> bool {
        self.replaced().is_some_and(|replaced| replaced.is_revived(dot))
    }

    /// Finishes a join or a write. `removed` are the versions from other clusters that it has removed by their dots.
    ///
    /// Two coordinators may have stored one birth under two dots. So a birth is dead once any of its copies is removed, and then all of them go.
    /// One exception is a copy whose incarnation `is_closed`: if it was on a lost disk, closing has removed it, and no client. The other is
    /// one that was [withdrawn](Replaced::has_withdrawals).
    #[cold]
    pub(crate) fn reconcile_births(&mut self, mut removed: Vec<(Dot, Birth)>, is_closed: impl Fn(Dot) -> bool) {
        let mut replaced = self.replaced.take().unwrap_or_default();
        removed.retain(|(dot, _)| !replaced.is_withdrawn(*dot));
        // A revived version goes only with another revived copy of it.
        let revived = removed.iter().filter(|(dot, _)| replaced.is_revived(*dot));
        let dead_again: BTreeSet<Birth> = revived.map(|(_, birth)| *birth).gather();
        if !removed.is_empty() {
            let held: BTreeSet<Birth> = self.versions.iter().filter_map(|(_, version)| version.birth()).gather();
            let dead = removed
                .into_iter()
                .filter(|(dot, birth)| !(held.contains(birth) && is_closed(*dot)));
            dead.for_each(|(_, birth)| replaced.replace_here(birth));
        }
        let is_dead = |dot, birth| {
            let is_spared = replaced.is_revived(dot) && !dead_again.contains(&birth);
            replaced.births.contains(birth) && !is_spared
        };
        self.versions
            .retain(|(dot, version)| !version.birth().is_some_and(|birth| is_dead(*dot, birth)));
        self.replaced = (!replaced.is_empty()).then_some(replaced);
    }
}

impl Export {
    /// The live versions, except those that were born at the receiver.
    pub fn versions(&self) -> &[(Birth, Version)] {
        &self.versions
    }

    /// The dots of the live versions that were born at the receiver.
    pub fn echoed(&self) -> &CausalContext {
        &self.echoed
    }

    /// The versions that are dead.
    pub fn replaced(&self) -> &Replaced {
        &self.replaced
    }

    /// Adds a dead birth. Its origin keeps the version, if it has it.
    pub fn add_dead(&mut self, birth: Birth) {
        self.replaced.births.insert(birth);
    }

    /// Adds a birth that is dead for its origin too.
    pub fn pass_on(&mut self, birth: Birth) {
        self.replaced.pass_on(birth);
    }

    /// Replaces a version that its origin has lost by a [copy](Birth::of_copy).
    pub fn replace_by_copy(&mut self, birth: Birth, version: &Version) {
        let mut copy = version.clone();
        copy.birth = None;
        self.versions.push((birth.of_copy(), copy));
        sort_by_birth(&mut self.versions);
        self.pass_on(birth);
    }

    /// Only what it says about versions that are gone.
    #[must_use]
    pub fn without_values(self) -> Export {
        Export {
            replaced: self.replaced,
            ..Export::default()
        }
    }

    /// What two owners of the key know together.
    pub fn join(mut self, other: Export) -> Export {
        self.replaced.union(&other.replaced);
        self.echoed.union(&other.echoed);
        self.versions.extend(other.versions);
        self.versions
            .retain(|(birth, _)| !self.replaced.births.contains(*birth));
        sort_by_birth(&mut self.versions);
        self
    }

    /// The delta that removes what is dead in this export.
    ///
    /// A version that was born here goes only if it was replaced abroad. Whatever else the export says about it is an echo of this cluster's
    /// clock. If that differs from the key here, this cluster has lost the write that replaced the version, and nothing would be left.
    fn removals(&self, key: &Object, own: Origin) -> Object {
        let mut replaced = self.replaced.clone();
        replaced.take(Origin::NOBODY);
        let mut dots = replaced.take(own);
        for (dot, birth, version) in key.born(own) {
            if self.has_copy_of(birth) || (key.is_revived(dot) && self.has_dead(own, birth)) {
                dots.insert(dot);
                version
                    .birth()
                    .into_iter()
                    .for_each(|birth| replaced.births.insert(birth));
            }
        }
        let mut delta = Object::new(Vec::new(), dots);
        delta.replaced = (!replaced.is_empty()).then(|| Box::new(replaced));
        delta
    }

    /// An object with the live versions. Their dots are their places in the export.
    pub fn as_object(&self) -> Object {
        let stored = |(number, (birth, version)): (u64, &(Birth, Version))| {
            let mut version = version.clone();
            version.birth = Some(Box::new(*birth));
            (place(number), version)
        };
        Object::new((1..).zip(&self.versions).map(stored).collect(), CausalContext::new())
    }

    /// The live versions that readers depend on.
    pub fn effective(&self, wall_ms: u64, policy: ConflictPolicy) -> Vec<(Birth, &Version)> {
        let ineffective = self.as_object().ineffective(wall_ms, policy);
        let places = (1..).map(place).zip(&self.versions);
        let effective = places.filter(|(dot, _)| !ineffective.contains(*dot));
        effective.map(|(_, (birth, version))| (*birth, version)).collect()
    }

    /// Whether the version is live, with its value or as an echo.
    pub fn has_live(&self, receiver: Origin, birth: Birth) -> bool {
        self.has_value(birth) || (birth.origin == receiver && self.echoed.contains(birth.dot))
    }

    /// Whether a merge would remove this version at the receiver.
    pub fn has_dead(&self, receiver: Origin, birth: Birth) -> bool {
        if birth.origin == receiver {
            self.replaced.is_abroad(birth)
        } else {
            self.replaced.births.contains(birth)
        }
    }

    /// Whether a repair has replaced this version by a [copy](Birth::of_copy).
    pub fn has_copy_of(&self, birth: Birth) -> bool {
        self.has_value(birth.of_copy()) || self.replaced.births.contains(birth.of_copy())
    }

    fn has_value(&self, birth: Birth) -> bool {
        self.versions.binary_search_by_key(&birth, |(live, _)| *live).is_ok()
    }

    /// Appends the encoding.
    pub fn encode(&self, out: &mut Vec<u8>) {
        debug_assert!(
            self.versions.is_sorted_by(|one, next| one.0 < next.0),
            "the decoder needs ascending births"
        );
        put_varint(out, self.versions.len() as u64);
        for (birth, version) in &self.versions {
            birth.encode(out);
            version.encode(out);
        }
        self.echoed.encode(out);
        self.replaced.encode(out);
    }

    /// Reads the encoding of [`Export::encode`]. Values are slices of the reader's bytes.
    pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        const LEAST_VERSION_BYTES: usize = 10;
        let mut versions: Vec<(Birth, Version)> = Vec::new();
        for _ in 0..reader.count(LEAST_VERSION_BYTES, "export")? {
            let (birth, version) = (Birth::decode(reader)?, Version::decode(reader)?);
            if version.birth.is_some() || versions.last().is_some_and(|(last, _)| *last >= birth) {
                return Err(reader.malformed("export"));
            }
            versions.push((birth, version));
        }
        Ok(Self {
            versions,
            echoed: CausalContext::decode(reader)?,
            replaced: Replaced::decode(reader)?,
        })
    }
}

/// Leaves one version of each birth.
fn sort_by_birth(versions: &mut Vec<(Birth, Version)>) {
    versions.order_by_key(|(birth, _)| *birth);
    versions.dedup_by_key(|(birth, _)| *birth);
}

/// A dot that no write has, for a version that is only looked at.
fn place(number: u64) -> Dot {
    let (node, incarnation) = (0, 1);
    Dot::new(Actor { node, incarnation }, number)
}
