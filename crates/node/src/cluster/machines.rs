//! Finds out when the loss of one machine would do more harm than that of one node.

use std::collections::{BTreeMap, BTreeSet};

use annulus_membership::{Liveness, MemberState};
use annulus_ring::{MachineName, Ring};
use annulus_sorting::Gather as _;

use crate::cluster::Cluster;

/// What an operator should know about the machines.
#[derive(Debug)]
pub(crate) struct MachineRisk {
    pub(crate) what: String,
    pub(crate) advice: String,
}

/// The machine that a node names. If it has not been restarted since it got one, that of its further nodes: `--instance 2` of `n1` is called
/// `n1-2`, and has the same host.
pub(crate) fn machine_of<'a>(node: &MemberState<'a>, all: &[MemberState<'a>]) -> Option<&'a MachineName> {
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

pub(crate) fn risks_of_machines(cluster: &Cluster, ring: &Ring) -> Vec<MachineRisk> {
    let mut risks = Vec::new();
    let mut add = |what: String, advice: String| risks.push(MachineRisk { what, advice });
    if ring.has_too_few_machines() {
        let what = "there are fewer machines than copies, in the cluster or in a region, so the loss of one machine can lose acknowledged writes";
        add(what.to_owned(), "add machines".to_owned());
    } else if let Some(machine) = ring.machine_with_half_of_the_nodes() {
        add(
            format!("machine {machine} has half of the nodes or more, so buckets cannot be declared while it is down"),
            "run more nodes on the other machines".to_owned(),
        );
    }
    let mut spellings = BTreeMap::new();
    let machines: BTreeSet<_> = ring
        .members()
        .iter()
        .filter_map(|member| member.machine.as_ref())
        .gather();
    for machine in machines {
        if let Some(other) = spellings.insert(machine.as_str().to_ascii_lowercase(), machine) {
            add(
                format!("machines {other} and {machine} differ only in case, but count as two"),
                format!("if they are one, use `annulus ring set machine:{other} --machine {machine}`"),
            );
        }
    }
    // A node that was removed and stopped is still a member.
    let mut running = cluster.membership.members();
    running.retain(|node| node.liveness != Liveness::Down || ring.member(node.member.id()).is_some());
    for node in &running {
        let name = &node.member.name;
        if let (Some(machine), Some(member)) = (machine_of(node, &running), ring.member(node.member.id()))
            && member.machine.as_ref() != Some(machine)
        {
            add(
                format!("node {name} runs on machine {machine}, but the ring does not put it there"),
                format!("use `annulus ring set {name} --machine {machine}`, or correct its option"),
            );
        }
    }
    risks
}
