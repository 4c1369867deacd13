//! Says in a plan what is given up with the nodes that it declares lost.

use std::collections::BTreeMap;

use annulus_membership::Directory;
use annulus_ring::{NodeId, PartitionId, Placement, Ring, Topology};
use annulus_sorting::Gather as _;

use crate::catalog::Catalog;
use crate::cluster::Cluster;
use crate::cluster::empty::directory_of;
use crate::control::Control;
use crate::wording::all_of;

/// Names the buckets with partitions that only lost nodes have, those that lose most first.
pub(super) fn lost_partitions(cluster: &Cluster, catalog: &Catalog, topology: &Topology) -> Vec<String> {
    if topology.change().is_none_or(|change| change.lost.is_empty()) {
        return Vec::new();
    }
    let partitions = topology.ring().partitions();
    let is_lost = |partition: &PartitionId| topology.sources(*partition).next().is_none();
    let mut by_loss = BTreeMap::<usize, Vec<String>>::new();
    for (placement, names) in users_of_placements(cluster, catalog, topology.ring()) {
        let lost = partitions.ids(placement).filter(is_lost).count();
        by_loss.entry(lost).or_default().extend(names);
    }
    let warning = |(lost, names): (usize, Vec<String>)| {
        format!(
            "{lost} of {} partitions have copies only on lost nodes, and the data in them is lost: {}",
            partitions.count(),
            all_of(&names)
        )
    };
    by_loss.split_off(&1).into_iter().rev().map(warning).collect()
}

/// A refill waits for the owners that are down. If these are declared lost, it ends without them.
pub(super) fn unfilled_beside_lost(cluster: &Cluster, next: &Topology) -> Option<String> {
    let members = cluster.ring.members();
    let is_unfilled = |node: &&NodeId| !next.is_lost(**node) && directory_of(cluster, **node) != Directory::Filled;
    let unfilled: Vec<&NodeId> = members.iter().filter(is_unfilled).collect();
    let loses_any = members
        .iter()
        .any(|node| next.is_lost(*node) && !cluster.ring.is_lost(*node));
    (loses_any && !unfilled.is_empty()).then(|| {
        format!(
            "the refill of {} has not ended, so this also gives up what only earlier directories and the lost nodes have; if such a directory \
             still exists, for example on a volume that is not mounted, start its node on it first",
            cluster.names_of(unfilled)
        )
    })
}

/// Names the strong buckets in which lost nodes leave some group without a majority.
pub(super) fn closing_buckets(control: &Control<'_>, next: &Topology) -> Option<String> {
    let closes = |group| {
        let owners = control.cluster.ring.owners_of_group(group);
        let lost = owners.iter().filter(|owner| next.is_lost(**owner)).count();
        lost > 0 && 2 * lost >= owners.len()
    };
    let buckets = control.catalog.placements(control.cluster);
    let closing = buckets.filter(|(_, placement)| placement.is_strong() && next.groups_of(*placement).any(closes));
    let names: Vec<String> = closing.map(|(bucket, _)| format!("bucket {bucket}")).collect();
    (!names.is_empty()).then(|| {
        format!(
            "some keys of {} lose their majority, and answer 503 until you run `annulus ring recover --accept-loss`",
            all_of(&names)
        )
    })
}

/// The buckets of each placement that has copies, as a warning names them.
fn users_of_placements(cluster: &Cluster, catalog: &Catalog, ring: &Ring) -> BTreeMap<Placement, Vec<String>> {
    let mut names = BTreeMap::from([(
        cluster.ring.usual_placement(),
        vec!["all undeclared buckets".to_owned()],
    )]);
    let layout = ring.layout();
    let moved = layout.branches().flat_map(|branch| layout.buckets_in(branch));
    let moved = moved.map(|bucket| (bucket, catalog.bucket_config(cluster, bucket).placement));
    for (bucket, placement) in catalog.placements(cluster).chain(moved).gather::<BTreeMap<_, _>>() {
        names.entry(placement).or_default().push(format!("bucket {bucket}"));
    }
    names.retain(|placement, _| cluster.ring.copies_of(*placement) > 0);
    names
}
