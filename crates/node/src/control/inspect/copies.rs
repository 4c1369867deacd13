//! Compares the copies of a key. The truth is the join of all copies and hints that were shown.

mod joined;

use std::collections::BTreeMap;

use annulus_api as api;
use annulus_causality::Dot;
use annulus_coordinator::{CopyState, Explanation, Failure, OwnerCopy, VersionState, VersionView, is_forever};
use annulus_protocol::{Finding, KeyFinding, Refusal, VersionOutline};
use annulus_ring::{Address, Group, NodeId};
use annulus_sorting::{Gather as _, Order as _};

use self::joined::Joined;
use crate::catalog::Catalog;
use crate::cluster::Cluster;
use crate::cluster::disk_space::Stores;
use crate::control::inspect::summary::{Facts, summary};
use crate::data::strong::Groups;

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
    let findings: BTreeMap<NodeId, KeyFinding> = findings.into_iter().filter_map(about_key).gather();
    let copies = findings.values().flat_map(|finding| &finding.copy);
    let hinted = findings.values().map(|finding| &finding.hinted);
    let joined = Joined::of(&copies.chain(hinted).collect::<Vec<_>>());

    let owners = topology.preference_list(address.partition).owners;
    let copy_of = |owner: &NodeId| owner_copy(cluster, *owner, findings.get(owner), &joined);
    let policy = catalog.bucket_config(cluster, &address.bucket).conflicts;
    let placement = address.partition.placement;
    let group = placement.is_strong().then(|| Group::at(placement, address.position));
    // A key of a strong bucket expires only when its leader deletes it.
    let visible = joined.visible(|version| group.is_none() && is_expired(cluster, version), policy);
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
            .map(|node| cluster.disks.has_room(*node, Stores::Values))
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
    versions.order_by_key(|version| (version.modified, version.dot));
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

fn is_expired(cluster: &Cluster, version: &VersionOutline) -> bool {
    version
        .expires
        .is_some_and(|expires| expires <= cluster.time.wall_millis_of(version.modified))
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
        } else if is_expired(cluster, version) {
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
    views.order();
    views
}
