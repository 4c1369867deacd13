//! Changes of the ring in which machines take part.

use std::collections::{BTreeMap, BTreeSet};

use annulus_api as api;
use annulus_coordinator::Failure;
use annulus_membership::MemberState;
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

/// Gives members the machine that they run on, if the change adds them or another node of it. A node that was alone on its machine may have none
/// in the ring, and would get copies of the same keys as its neighbours. Returns a warning for each.
pub(super) fn adopt_machines(
    cluster: &Cluster,
    before: &BTreeMap<String, Member>,
    members: &mut BTreeMap<String, Member>,
) -> Vec<String> {
    let added = members.iter().filter(|(name, _)| !before.contains_key(*name));
    let added: BTreeSet<MachineName> = added.filter_map(|(_, member)| member.machine.clone()).collect();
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

/// The machine that a node names. If it has not been restarted since it got one, that of its further nodes: `--instance 2` of `n1` is called
/// `n1-2`, and has the same host.
fn machine_of<'a>(node: &MemberState<'a>, all: &[MemberState<'a>]) -> Option<&'a MachineName> {
    let host = |node: &MemberState<'a>| node.record.peer.rsplit_once(':').map(|(host, _)| host);
    let is_further = |other: &&MemberState<'a>| {
        let parts = other.member.name.as_str().rsplit_once('-');
        let is_numbered =
            |(first, number): (&str, &str)| first == node.member.name.as_str() && number.parse::<u8>().is_ok();
        parts.is_some_and(is_numbered) && host(other) == host(node)
    };
    let mut nodes = std::iter::once(node).chain(all.iter().filter(is_further));
    nodes.find_map(|node| node.member.machine.as_ref())
}

pub(super) fn warnings(cluster: &Cluster, next: &Ring) -> impl Iterator<Item = String> {
    let risks = cluster.risks_of_machines(next).into_iter();
    risks.map(|risk| format!("{}; {}", risk.what, risk.advice))
}
