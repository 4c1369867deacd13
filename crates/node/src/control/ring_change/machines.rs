//! Changes of the ring in which machines take part.

use std::collections::{BTreeMap, BTreeSet};

use annulus_api as api;
use annulus_coordinator::Failure;
use annulus_ring::{MachineName, Member, NodeId, NodeName, Ring, Topology};
use annulus_sorting::Gather as _;

use crate::cluster::Cluster;
use crate::cluster::machines::{machine_of, risks_of_machines};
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

/// Gives members the machine that they run on, if the change adds them or another node of it. A node that was alone on its machine may have none
/// in the ring, and would get copies of the same keys as its neighbours. Returns a warning for each.
pub(super) fn adopt_machines(
    cluster: &Cluster,
    before: &BTreeMap<String, Member>,
    members: &mut BTreeMap<String, Member>,
) -> Vec<String> {
    let added = members.iter().filter(|(name, _)| !before.contains_key(*name));
    let added: BTreeSet<MachineName> = added.filter_map(|(_, member)| member.machine.clone()).gather();
    let running = cluster.membership().members();
    let mut warnings = Vec::new();
    for node in &running {
        let name = node.member.name.as_str();
        if let Some(member) = members.get_mut(name).filter(|member| member.machine.is_none())
            && let Some(machine) = machine_of(node, &running)
            && (added.contains(machine) || !before.contains_key(name))
        {
            member.machine = Some(machine.clone());
            warnings.push(format!(
                "{name} runs on machine {machine}, so the ring puts it there too"
            ));
        }
    }
    warnings
}

pub(super) fn warnings(cluster: &Cluster, next: &Ring) -> impl Iterator<Item = String> {
    let risks = risks_of_machines(cluster, next).into_iter();
    risks.map(|risk| format!("{}; {}", risk.what, risk.advice))
}
