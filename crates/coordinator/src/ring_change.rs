//! Requests to change the ring, and their answers.
//!
//! Types with `Serialize` or `Deserialize` are also the JSON of the HTTP API.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A change that a client asks for. It names nodes by their names.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RingChangeSpec {
    /// Nodes that join the ring and get a share of the data. They must already belong to the cluster.
    pub add: Vec<String>,
    /// Nodes that leave the ring. Other nodes copy their data first.
    pub remove: Vec<String>,
    /// Nodes that leave the ring because they will not return. Nobody waits for them, and writes that only they have are lost. If a change
    /// is already in progress, it only stops waiting for them.
    pub lost: Vec<String>,
    /// Nodes that leave the ring, each with the node that takes its place.
    pub replace: BTreeMap<String, String>,
    /// New settings of nodes.
    pub set: BTreeMap<String, MemberSettings>,
    /// For buckets with regions: how many copies live in which region. Not together with other changes.
    pub regions: BTreeMap<String, BTreeMap<String, u8>>,
    /// The regions that store the buckets without regions of their own. An empty list allows all.
    pub pin: Option<Vec<String>>,
    /// The new number of partitions. Partitions can only be halved.
    pub partitions: Option<u32>,
    /// Let the remaining nodes decide alone, because most of the voters are lost.
    pub recover: bool,
    /// Refuse the change unless the ring still has this epoch.
    pub if_epoch: Option<u64>,
}

/// New settings of a node in the ring. Those left out do not change.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct MemberSettings {
    /// The node's share of the data, relative to other nodes.
    pub capacity: Option<f64>,
    /// The node's zone.
    pub zone: Option<String>,
    /// The node's region.
    pub region: Option<String>,
}

/// What a change would move, or moves.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct RingPlanView {
    /// The ID of the change, once it has begun.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The epoch of the ring that it changes.
    pub epoch: u64,
    /// How much data moves in total.
    pub moves: MovesView,
    /// The nodes that receive data or whose number of copies changes, sorted by name.
    pub nodes: Vec<NodeMovesView>,
    /// How long the change takes. A cautious estimate.
    pub estimated_seconds: u64,
    /// What an operator should know before the change begins.
    pub warnings: Vec<String>,
}

/// How much data a change moves. A copy is one partition at one owner.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct MovesView {
    /// Copies that get a new owner.
    pub copies: u32,
    /// Their estimated size in bytes.
    pub bytes: u64,
    /// Their share of all copies, from 0 to 1.
    pub share: f64,
}

/// What a change moves from or to one node.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct NodeMovesView {
    /// The node.
    pub name: String,
    /// Its copies before the change.
    pub copies_before: usize,
    /// Its copies after the change.
    pub copies_after: usize,
    /// The estimated size of the copies that it receives.
    pub bytes_in: u64,
}

/// The state of a change.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct RingChangeView {
    /// The ID.
    pub id: String,
    /// `copying`, `joint`, `settled` or `cancelled`.
    pub state: &'static str,
    /// Copies that have arrived at their new owners.
    pub copies_moved: u32,
    /// Copies that get a new owner.
    pub copies: u32,
    /// The estimated size of the copies that have arrived.
    pub bytes_moved: u64,
    /// The estimated size of all copies that get a new owner.
    pub bytes: u64,
    /// The nodes that the change waits for.
    pub waiting_for: Vec<WaitingView>,
}

/// A node that a change waits for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct WaitingView {
    /// The node.
    pub node: String,
    /// Whether the node can be reached. If not, somebody must act.
    pub reachable: bool,
    /// What the node must still do, or why it cannot.
    pub why: String,
}
