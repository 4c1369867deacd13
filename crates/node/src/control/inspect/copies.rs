//! Compares the copies of a key. The truth is the join of all copies and hints that were shown.

use std::collections::{BTreeMap, BTreeSet};

use annulus_api as api;
use annulus_causality::{ConflictPolicy, Dot};
use annulus_coordinator::{CopyState, Explanation, Failure, OwnerCopy, VersionState, VersionView, is_forever};
use annulus_mutants::{Mutant, planted};
use annulus_protocol::{Finding, KeyFinding, Outline, Refusal, VersionOutline};
use annulus_ring::{Address, Group, NodeId};

use crate::catalog::Catalog;
use crate::cluster::Cluster;
use crate::cluster::disk_space::Stores;
use crate::control::inspect::summary::{Facts, summary};
use crate::data::strong::Groups;

/// The versions that survive the join of some outlines. The rule is that of `Object::join`.
struct Joined<'a> {
    live: BTreeMap<Dot, &'a VersionOutline>,
}

impl<'a> Joined<'a> {
    fn of(outlines: &[&'a Outline]) -> Joined<'a> {
        let all = outlines.iter().flat_map(|outline| &outline.versions);
        let mut live: BTreeMap<_, _> = all.map(|version| (version.dot, version)).collect();
        for outline in outlines {
            let held = dots(outline);
            live.retain(|dot, _| held.contains(dot) || !outline.context.contains(*dot));
        }
        Joined { live }
    }

    /// How many writes a copy lacks, at least. If it lacks no version but has one that was replaced, it has missed a delete.
    fn missing_in(&self, copy: &Outline) -> usize {
        let held = dots(copy);
        let lacked = self.live.keys().filter(|dot| !held.contains(dot)).count();
        let has_replaced = held.iter().any(|dot| !self.live.contains_key(dot));
        lacked.max(usize::from(has_replaced && !planted(Mutant::MissedDeleteUnexplained)))
    }

    /// The versions from which a reader's answer is made, the oldest first. The rule is that of `Object::visible`, except that all
    /// versions of a counter, set or map are returned.
    fn visible(&self, wall_ms: u64, policy: ConflictPolicy) -> Vec<&'a VersionOutline> {
        let mut versions: Vec<_> = self.live.values().copied().collect();
        versions.sort_by_key(|version| (version.modified, version.born_as.unwrap_or(version.dot)));
        if policy == ConflictPolicy::LastWriteWins {
            versions.drain(..versions.len().saturating_sub(1));
        }
        let mut seen = BTreeSet::new();
        versions.retain(|version| {
            !is_expired(version, wall_ms) && (policy.is_typed() || seen.insert(version.content_hash))
        });
        versions
    }
}

fn dots(outline: &Outline) -> BTreeSet<Dot> {
    outline.versions.iter().map(|version| version.dot).collect()
}

fn is_expired(version: &VersionOutline, wall_ms: u64) -> bool {
    version.expires.is_some_and(|expires| expires <= wall_ms)
}

pub(super) fn explanation(
    cluster: &Cluster,
    catalog: &Catalog,
    groups: &Groups,
    mut address: Address,
    findings: BTreeMap<NodeId, Finding>,
) -> Result<Explanation, Failure> {
    let topology = &cluster.formed()?.topology;
    address.relocate(topology.ring().layout());
    let about_key = |(node, finding)| match finding {
        Finding::Key(finding) => Some((node, *finding)),
        _ => None,
    };
    let findings: BTreeMap<NodeId, KeyFinding> = findings.into_iter().filter_map(about_key).collect();
    let copies = findings.values().flat_map(|finding| &finding.copy);
    let hinted = findings.values().map(|finding| &finding.hinted);
    let joined = Joined::of(&copies.chain(hinted).collect::<Vec<_>>());

    let owners = topology.preference_list(address.partition).owners;
    let copy_of = |owner: &NodeId| owner_copy(cluster, *owner, findings.get(owner), &joined);
    let policy = catalog.bucket_config(cluster, &address.bucket).conflicts;
    let placement = address.partition.placement;
    let group = placement.is_strong().then(|| Group::at(placement, address.position));
    // A key of a strong bucket expires only when its leader deletes it.
    let expired_until = if group.is_some() { 0 } else { cluster.wall_millis() };
    let visible = joined.visible(expired_until, policy);
    let mut explanation = Explanation {
        partition: address.partition.index,
        conflicts: policy,
        owners: owners.iter().map(copy_of).collect(),
        hints: hint_views(cluster, &findings),
        siblings: visible.len().min(if policy.is_typed() { 1 } else { usize::MAX }),
        summary: String::new(),
    };
    let view = |version: &&VersionOutline| version_view(cluster, version, &joined);
    let mut new_owners = topology.holders(address.partition);
    new_owners.retain(|node| !owners.contains(node));
    let facts = Facts {
        now_ms: cluster.wall_millis(),
        live: joined.live.values().map(view).collect(),
        visible: visible.iter().map(view).collect(),
        new_owners: new_owners.iter().map(|node| cluster.name_of(*node)).collect(),
        silences: owners
            .iter()
            .map(|node| cluster.membership().silence(*node, cluster.now()))
            .collect(),
        has_disk_space: owners
            .iter()
            .map(|node| cluster.has_disk_space(*node, Stores::Values))
            .collect(),
        group: group.map(|group| groups.view_of(cluster, group)),
    };
    explanation.summary = summary(&explanation, &facts);
    Ok(explanation)
}

fn owner_copy(cluster: &Cluster, owner: NodeId, finding: Option<&KeyFinding>, joined: &Joined<'_>) -> OwnerCopy {
    let copy = finding.map(|finding| &finding.copy);
    let outline = copy.and_then(|copy| copy.as_ref().ok());
    let missing = outline.map_or(0, |outline| joined.missing_in(outline));
    let mut versions: Vec<_> = outline.iter().flat_map(|outline| &outline.versions).collect();
    versions.sort_by_key(|version| (version.modified, version.dot));
    OwnerCopy {
        node: cluster.name_of(owner),
        region: cluster.region_of(owner).to_owned(),
        state: match copy {
            Some(Ok(_)) if missing == 0 => CopyState::Current,
            Some(Ok(_)) => CopyState::Behind,
            Some(Err(Refusal::Recovering | Refusal::Damaged)) => CopyState::Recovering,
            Some(Err(_)) | None => CopyState::Unreachable,
        },
        versions: versions
            .iter()
            .map(|version| version_view(cluster, version, joined))
            .collect(),
        missing,
    }
}

fn version_view(cluster: &Cluster, version: &VersionOutline, joined: &Joined<'_>) -> VersionView {
    let Dot { actor, counter } = version.dot;
    let node = cluster.name_of(NodeId(actor.node));
    VersionView {
        id: format!("{node}:{}:{counter}", actor.incarnation),
        modified_ms: version.modified.millis,
        expires_ms: version.expires.filter(|expires| !is_forever(*expires)),
        bytes: version.bytes,
        written_by: version.born_as.map_or(node, |_| "a linked cluster".to_owned()),
        state: if !joined.live.contains_key(&version.dot) {
            VersionState::Replaced
        } else if is_expired(version, cluster.wall_millis()) {
            VersionState::Expired
        } else {
            VersionState::Live
        },
    }
}

fn hint_views(cluster: &Cluster, findings: &BTreeMap<NodeId, KeyFinding>) -> Vec<api::Hint> {
    let mut views = Vec::new();
    for (at, finding) in findings {
        views.extend(finding.hinted_for.iter().map(|owner| api::Hint {
            at: cluster.name_of(*at),
            owner: cluster.name_of(*owner),
        }));
    }
    views.sort();
    views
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
                prop_assert_eq!(joined.visible(8, policy).len(), truth.visible(8, policy).len());
            }
            for (object, outline) in objects.iter().zip(&outlines) {
                prop_assert_eq!(joined.missing_in(outline) == 0, object.versions() == truth.versions());
            }
        }
    }
}
