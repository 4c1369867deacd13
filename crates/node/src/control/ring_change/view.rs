//! Describes the changes of the ring for clients: what moves, how much has moved, and what a change waits for.

use std::collections::BTreeMap;

use annulus_api as api;
use annulus_ring::{Moves, NodeId, RingChange, Stage, Topology};

use super::awaited::{awaited, unfinished_at};
use crate::cluster::Cluster;
use crate::data::store::Store;

/// All changes, latest first.
pub(crate) fn change_views(cluster: &Cluster, store: &Store) -> Vec<api::RingChangeStatus> {
    let Some(topology) = cluster.topology() else {
        return Vec::new();
    };
    let current = topology
        .change()
        .map(|change| current_view(cluster, store, topology, change));
    let past = topology.past().iter().rev().map(|past| {
        let state = if past.is_cancelled { "cancelled" } else { "settled" };
        view(past.id, state, past.moves, if past.is_cancelled { 0.0 } else { 1.0 })
    });
    current.into_iter().chain(past).collect()
}

pub(crate) fn change_view(cluster: &Cluster, store: &Store, id: &str) -> Option<api::RingChangeStatus> {
    change_views(cluster, store).into_iter().find(|view| view.id == id)
}

fn current_view(cluster: &Cluster, store: &Store, topology: &Topology, change: &RingChange) -> api::RingChangeStatus {
    let (state, moved) = match change.stage {
        _ if change.is_cancelled => ("cancelled", 0.0),
        Stage::Copying => {
            let gained = gained(topology, change);
            let all: u64 = gained.values().sum();
            // A node that does not know this epoch yet has copied nothing.
            let left = gained
                .iter()
                .map(|(&member, &gained)| unfinished_at(cluster, store, member).unwrap_or(gained).min(gained));
            ("copying", 1.0 - left.sum::<u64>() as f64 / all.max(1) as f64)
        }
        // Nothing is copied while partitions are divided.
        Stage::Announced | Stage::SharingClocks | Stage::SharingCounters => ("copying", 0.0),
        Stage::WritingBoth | Stage::ReadingNew => ("joint", 1.0),
    };
    let waiting = |member, why| api::Waiting {
        node: cluster.name_of(member),
        reachable: cluster.is_reachable(member),
        why,
    };
    let mut awaited = awaited(cluster, store);
    let leaves_next = |member: &NodeId| cluster.topology().is_some_and(|topology| topology.leaves_next(*member));
    if awaited.iter().any(leaves_next) {
        awaited.extend(cluster.silence.absent());
    }
    let mut waiting_for: Vec<_> = awaited
        .into_iter()
        .map(|member| waiting(member, why_waiting(cluster, store, member)))
        .collect();
    // An empty list would say that the cancellation has ended.
    if change.is_cancelled && waiting_for.is_empty() {
        let why = "a majority of the voters must still agree that the cancellation has ended";
        waiting_for.extend(
            cluster
                .ring
                .voters()
                .iter()
                .map(|voter| waiting(*voter, why.to_owned())),
        );
    }
    api::RingChangeStatus {
        waiting_for,
        ..view(change.id, state, change.moves, moved)
    }
}

/// `machine:NAME` if a member shares its machine, and none of the nodes there can be reached.
fn silent_machine(cluster: &Cluster, member: NodeId) -> Option<String> {
    let ring = cluster.topology()?.ring();
    let machine = ring.member(member)?.machine.as_ref()?;
    let nodes = ring
        .members()
        .iter()
        .filter(|other| other.machine.as_ref() == Some(machine));
    let is_silent = nodes.clone().count() > 1 && nodes.clone().all(|node| !cluster.is_reachable(node.id()));
    is_silent.then(|| format!("machine:{machine}"))
}

fn why_waiting(cluster: &Cluster, store: &Store, member: NodeId) -> String {
    if let Some(reason) = cluster.why_peer_is_ignored(member) {
        return reason;
    }
    if !cluster.is_reachable(member) {
        return format!(
            "it cannot be reached; start it; only if it will never return, use `annulus ring remove --lost {}`, which loses writes that \
             only it has",
            silent_machine(cluster, member).unwrap_or_else(|| cluster.name_of(member))
        );
    }
    let change = cluster.topology().and_then(Topology::change);
    match unfinished_at(cluster, store, member) {
        None => "it has not stored the current stage yet".to_owned(),
        Some(_) if cluster.topology().is_some_and(Topology::gives_back) => {
            "new owners may have the last copies of some writes, because an old owner is down, has restarted, has lost data or is still checking its records".to_owned()
        }
        Some(left) if change.is_some_and(is_splitting) => {
            format!("it must still read its data before a bucket can leave its placement ({left} partitions left)")
        }
        Some(left) if change.is_some_and(|change| change.stage > Stage::Copying) => format!(
            "it must still copy data, check its records or deliver hints ({left} left); if this number does not fall, see `annulus overview` and its log"
        ),
        Some(left) => format!(
            "it must still copy data or deliver hints ({left} left); if this number does not fall, look at its log"
        ),
    }
}

fn is_splitting(change: &RingChange) -> bool {
    change.stage == Stage::Announced && change.next.partitions().splits() > change.partitions_before.splits()
}

/// `moved` is the part that has moved, from 0 to 1.
fn view(id: u64, state: &str, moves: Moves, moved: f64) -> api::RingChangeStatus {
    api::RingChangeStatus {
        id: id.to_string(),
        state: state.to_owned(),
        copies_moved: (f64::from(moves.copies) * moved) as u64,
        copies: moves.copies.into(),
        bytes_moved: (moves.bytes as f64 * moved) as u64,
        bytes: moves.bytes,
        waiting_for: Vec::new(),
    }
}

/// How many partitions each new owner gets. Partitions of buckets with different `n` count separately.
fn gained(topology: &Topology, change: &RingChange) -> BTreeMap<NodeId, u64> {
    let old = topology.ring();
    let mut gained = BTreeMap::new();
    for (owner, count) in old
        .placements()
        .flat_map(|placement| change.next.gained_since(old, placement))
    {
        *gained.entry(owner).or_default() += u64::from(count);
    }
    gained
}
