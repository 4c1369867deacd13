//! Changes of the ring in which machines take part.

use std::collections::{BTreeMap, BTreeSet};

use annulus_api as api;
use annulus_coordinator::Failure;
use annulus_ring::{MachineName, Member, NodeId, NodeName, Ring, Topology};

use crate::cluster::Cluster;
use crate::control::ring_change::plan::invalid;
use crate::control::views::cluster_view;

/// The same change, with the nodes of each machine in the place of `machine:NAME`.
pub(super) fn with_node_names(
    cluster: &Cluster,
    topology: &Topology,
    spec: &api::RingChange,
) -> Result<api::RingChange, Failure> {
    let is_in_ring = |name: &str| NodeName::parse(name).is_ok_and(|name| topology.member(NodeId::of(&name)).is_some());
    spec.with_node_names(&cluster_view(cluster).nodes, is_in_ring)
        .map_err(|flaw| invalid(flaw.parameter, flaw.detail))
}

/// A node that was alone on its machine may have no machine in the ring. If it now runs with the same one as a node that is added, it gets that.
/// Otherwise the two could own the same keys. Returns a warning for each.
pub(super) fn name_those_of_older_members(
    cluster: &Cluster,
    before: &BTreeMap<String, Member>,
    members: &mut BTreeMap<String, Member>,
) -> Vec<String> {
    let added = members.iter().filter(|(name, _)| !before.contains_key(*name));
    let machines: BTreeSet<MachineName> = added.filter_map(|(_, member)| member.machine.clone()).collect();
    let mut warnings = Vec::new();
    for running in cluster.membership().members().into_iter().map(|state| state.member) {
        if let Some(machine) = running.machine.as_ref().filter(|machine| machines.contains(machine))
            && let Some(member) = members.get_mut(running.name.as_str())
            && member.machine.is_none()
        {
            member.machine = Some(machine.clone());
            let name = &member.name;
            warnings.push(format!(
                "{name} runs with --machine {machine}, so the ring puts it on that machine too"
            ));
        }
    }
    warnings
}

/// A warning if one machine gets several copies of a key.
pub(super) fn too_few(next: &Ring) -> Option<String> {
    // The planner spreads all partitions over equally many machines.
    let shares = |placement| next.share_a_machine(next.preference_list(next.partitions().id(placement, 0)).owners);
    next.placements().any(shares).then(|| {
        "there are fewer machines than copies, so the loss of one machine can lose acknowledged writes; add machines".to_owned()
    })
}
