//! Joins the outlines of the copies of a key.

use std::collections::{BTreeMap, BTreeSet};

use annulus_causality::{ConflictPolicy, Dot};
use annulus_mutants::{Mutant, planted};
use annulus_protocol::{Outline, VersionOutline};
use annulus_sorting::{Gather as _, Order as _};

/// The versions that survive the join of some outlines. The rule is that of `Object::join`.
pub(super) struct Joined<'a> {
    pub(super) live: BTreeMap<Dot, &'a VersionOutline>,
}

impl<'a> Joined<'a> {
    pub(super) fn of(outlines: &[&'a Outline]) -> Joined<'a> {
        let all = outlines.iter().flat_map(|outline| &outline.versions);
        let mut live: BTreeMap<_, _> = all.map(|version| (version.dot, version)).gather();
        for outline in outlines {
            let held = dots(outline);
            live.retain(|dot, _| held.contains(dot) || !outline.context.contains(*dot));
        }
        Joined { live }
    }

    /// How many writes a copy lacks, at least. If it lacks no version but has one that was replaced, it has missed a delete.
    pub(super) fn missing_in(&self, copy: &Outline) -> usize {
        let held = dots(copy);
        let lacked = self.live.keys().filter(|dot| !held.contains(dot)).count();
        let has_replaced = held.iter().any(|dot| !self.live.contains_key(dot));
        lacked.max(usize::from(has_replaced && !planted(Mutant::MissedDeleteUnexplained)))
    }

    /// The versions from which a reader's answer is made, the oldest first. The rule is that of `Object::visible`, except that all
    /// versions of a counter, set or map are returned.
    pub(super) fn visible(
        &self,
        is_expired: impl Fn(&VersionOutline) -> bool,
        policy: ConflictPolicy,
    ) -> Vec<&'a VersionOutline> {
        let mut versions: Vec<_> = self.live.values().copied().collect();
        versions.order_by_key(|version| (version.modified, version.born_as.unwrap_or(version.dot)));
        if policy == ConflictPolicy::LastWriteWins {
            versions.drain(..versions.len().saturating_sub(1));
        }
        let mut seen = BTreeSet::new();
        versions.retain(|version| !is_expired(version) && (policy.is_typed() || seen.insert(version.content_hash)));
        versions
    }
}

pub(super) fn dots(outline: &Outline) -> BTreeSet<Dot> {
    outline.versions.iter().map(|version| version.dot).gather()
}

#[cfg(test)]
mod tests {
    use annulus_causality::{Actor, Object, Timestamp, Version};
    use proptest::prelude::*;

    use super::*;

    /// Three replicas after some writes, deletes and exchanges.
    fn replicas(steps: &[(usize, usize, u8)]) -> [Object; 3] {
        let mut replicas: [Object; 3] = Default::default();
        for (&(at, from, what), counter) in steps.iter().zip(1..) {
            let actor = Actor {
                node: at as u64,
                incarnation: 1,
            };
            let modified = Timestamp {
                millis: counter % 5,
                ..Timestamp::default()
            };
            let expires = (what == 3).then_some(counter);
            let version = (what > 1).then(|| Version::new(vec![what].into(), None, Vec::new(), modified, expires));
            replicas[at] = match what {
                0 => replicas[at].clone().join(replicas[from].clone()),
                _ => {
                    let seen = replicas[from].context();
                    replicas[at].write(Dot::new(actor, counter), version, Some(seen), ConflictPolicy::Siblings)
                }
            };
        }
        replicas
    }

    proptest! {
        #[test]
        fn outlines_tell_the_same_as_objects(steps in prop::collection::vec((0..3usize, 0..3usize, 0..5u8), 0..16)) {
            let objects = replicas(&steps);
            let outlines = objects.each_ref().map(Outline::of);
            let joined = Joined::of(&outlines.each_ref());
            let truth = objects.iter().cloned().fold(Object::default(), Object::join);
            prop_assert!(joined.live.keys().copied().eq(truth.dots()));
            for policy in [ConflictPolicy::Siblings, ConflictPolicy::LastWriteWins] {
                prop_assert_eq!(joined.visible(|version| version.expires.is_some_and(|expires| expires <= 8), policy).len(), truth.visible(8, policy).len());
            }
            for (object, outline) in objects.iter().zip(&outlines) {
                prop_assert_eq!(joined.missing_in(outline) == 0, object.versions() == truth.versions());
            }
        }
    }
}
