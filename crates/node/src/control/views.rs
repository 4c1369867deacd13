//! What clients see of the members and of the ring.

use crate::data::strong::Groups;
use annulus_api as api;
use annulus_coordinator::{Answer, Recording, Reply};
use annulus_membership::Liveness;
use annulus_ring::Group;
use annulus_ring::{Bucket, Key, NodeId, Placement, Topology};
use annulus_sorting::Gather as _;

use crate::catalog::Catalog;
use crate::cluster::Cluster;
use crate::outbox::Outbox;

pub(crate) fn cluster_view(cluster: &Cluster) -> api::Cluster {
    let voters = cluster.topology().map(Topology::voters).unwrap_or_default();
    // A node can get its machine by the change that is in progress.
    let next_machine = |node| cluster.topology()?.final_ring().member(node)?.machine.as_ref();
    let nodes = cluster.shown_members().map(|(state, member)| api::Member {
        name: member.name.as_str().to_owned(),
        state: match state.liveness {
            Liveness::Alive => api::Liveness::Alive,
            Liveness::Suspect => api::Liveness::Suspect,
            Liveness::Down => api::Liveness::Down,
        },
        http: state.record.http.clone(),
        peer: state.record.peer.clone(),
        region: member.region.clone(),
        zone: member.zone.clone(),
        machine: member
            .machine
            .as_ref()
            .or(next_machine(member.id()))
            .map(ToString::to_string),
        capacity: member.capacity.as_f64(),
        votes: voters.contains(&state.record.id()),
        version: state.record.version.clone(),
        problem: cluster.why_peer_is_ignored(state.record.id()).or(state.problem),
    });
    api::Cluster {
        cluster: cluster
            .formed()
            .ok()
            .map(|formed| formed.id.to_string())
            .unwrap_or_default(),
        epoch: cluster.epoch(),
        node: cluster.settings().name.as_str().to_owned(),
        nodes: nodes.collect(),
    }
}

pub(crate) fn locate(cluster: &Cluster, catalog: &Catalog, groups: &Groups, bucket: &Bucket, key: &Key) -> Reply {
    let formed = cluster.formed()?;
    let address = cluster.address(bucket, key, catalog.bucket_config(cluster, bucket).placement)?;
    let list = formed.topology.preference_list(address.partition);
    let names = |nodes: &[NodeId]| nodes.iter().map(|&node| cluster.name_of(node)).collect();
    let placement = address.partition.placement;
    let group = placement.is_strong().then(|| Group::at(placement, address.position));
    Ok(Answer::Located(api::Location {
        epoch: formed.topology.epoch(),
        partition: address.partition.index as usize,
        // As a JSON number, 64 bits would lose precision in many clients.
        position: format!("{:016x}", address.position.0),
        owners: names(list.owners),
        fallbacks: names(if group.is_some() { &[] } else { list.fallbacks }),
        group: group.map(|group| groups.view_of(cluster, group)),
    }))
}

/// A copy of the flight recorder's content.
pub(crate) fn recording_view(cluster: &Cluster, outbox: &Outbox) -> Recording {
    let members = cluster.membership().members().into_iter();
    let names = members.map(|member| (member.record.id().0, member.record.member.name.to_string()));
    outbox.recording(
        cluster.settings().name.to_string(),
        cluster.wall_millis(),
        names.gather(),
    )
}

pub(crate) fn ring_view(topology: &Topology, placement: Placement) -> api::Ring {
    let ring = topology.ring();
    let name = |node: &NodeId| {
        ring.member(*node)
            .map(|member| member.name.as_str().to_owned())
            .unwrap_or_default()
    };
    let owners = |index| {
        ring.preference_list(ring.partitions().id(placement, index))
            .owners
            .iter()
            .map(name)
            .collect()
    };
    api::Ring {
        epoch: topology.epoch(),
        partitions: ring.partitions().count() as usize,
        n: ring.copies_of(placement).into(),
        members: ring.members().iter().map(|member| member.name.to_string()).collect(),
        pin: ring.pin().regions().map(str::to_owned).collect(),
        owners: (0..ring.partitions().count()).map(owners).collect(),
    }
}
