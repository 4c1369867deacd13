//! Changes of the ring: adding, removing, replacing and resizing nodes, and halving partitions.

mod machines;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub use self::machines::MachineFlaw;

/// A change of the ring. It names nodes by their names. `machine:NAME` stands for the nodes of that machine.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct RingChange {
    /// Nodes that join the ring and get a share of the data. They must already belong to the cluster.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub add: Vec<String>,
    /// Nodes that leave the ring. Other nodes copy their data first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub remove: Vec<String>,
    /// Nodes that leave the ring because they will not return. Nobody waits for them, and writes that only they have are lost. A change in
    /// progress no longer waits for them. If its new ring includes one of them, it is cancelled, and another change removes them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub lost: Vec<String>,
    /// Nodes that leave the ring, each with the node that takes its place.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub replace: BTreeMap<String, String>,
    /// New settings of nodes.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub set: BTreeMap<String, MemberSettings>,
    /// Buckets that move, each with its number of copies. They give up their regions. Together only with `regions`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[cfg_attr(feature = "openapi", schemars(extend("additionalProperties" = {
        "type": "integer", "format": "int32", "minimum": 1, "maximum": 16
    })))]
    pub n: BTreeMap<String, u8>,
    /// Buckets that move, each with its number of copies in each region. Together only with `n`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[cfg_attr(feature = "openapi", schemars(extend("additionalProperties" = {
        "type": "object",
        "additionalProperties": {"type": "integer", "format": "int32", "minimum": 1, "maximum": 16}
    })))]
    pub regions: BTreeMap<String, BTreeMap<String, u8>>,
    /// The regions that store the buckets without `regions` of their own. An empty list allows all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pin: Option<Vec<String>>,
    /// The new number of partitions: 2, 4, 8 or 16 times the present one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schemars(range(min = 1)))]
    pub partitions: Option<usize>,
    /// Let the remaining nodes decide alone, because most of the voters are lost. It also overrules an earlier recovery that only a lost node knows.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub recover: bool,
    /// Open the keys that have lost most of their copies, with what the remaining copies have. Acknowledged writes may be lost.
    /// Alone, or together with `recover`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub accept_loss: bool,
    /// Refuse the change unless the ring still has this epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub if_epoch: Option<u64>,
}

/// New settings of a node in the ring. Those that are `None` do not change.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct MemberSettings {
    /// The node's share of the data, relative to other nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schemars(range(min = 0.01, max = 1000)))]
    pub capacity: Option<f64>,
    /// The node's zone.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// The machine that the node shares with others. The empty text means none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub machine: Option<String>,
    /// The node's region. If all nodes of a region get the same new one, the region is renamed, also in buckets and in the pin.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
}

/// What a change would move, or moves.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct RingPlan {
    /// The ID of the change, once it has begun. `accept_loss` alone is done at once, and has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The epoch of the ring that it changes.
    pub epoch: u64,
    /// How much data moves in total.
    pub moves: Moves,
    /// The nodes that receive data or whose number of copies changes, sorted by name.
    pub nodes: Vec<NodeMoves>,
    /// How long the change takes. A cautious estimate.
    pub estimated_seconds: u64,
    /// What an operator should know before the change begins.
    pub warnings: Vec<String>,
}

/// How much data a change moves. A copy is one partition at one owner.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct Moves {
    /// Copies that get a new owner.
    pub copies: u64,
    /// Their estimated size in bytes.
    pub bytes: u64,
    /// Their share of all copies, from 0 to 1.
    pub share: f64,
}

/// What a change moves from or to one node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct NodeMoves {
    /// The node.
    pub name: String,
    /// Its copies before the change.
    pub copies_before: u64,
    /// Its copies after the change.
    pub copies_after: u64,
    /// The estimated size of the copies that it receives.
    pub bytes_in: u64,
}

/// The state of a change.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct RingChangeStatus {
    /// Its ID.
    pub id: String,
    /// `copying`, `joint`, `settled` or `cancelled`.
    #[cfg_attr(feature = "openapi", schemars(extend("enum" = ["copying", "joint", "settled", "cancelled"])))]
    pub state: String,
    /// Copies that have arrived at their new owners.
    pub copies_moved: u64,
    /// Copies that get a new owner.
    pub copies: u64,
    /// The estimated size of the copies that have arrived.
    pub bytes_moved: u64,
    /// The estimated size of all copies that get a new owner.
    pub bytes: u64,
    /// The nodes that the change waits for.
    pub waiting_for: Vec<Waiting>,
}

impl RingChangeStatus {
    /// Whether the change has neither settled nor been cancelled.
    #[must_use]
    pub fn is_in_progress(&self) -> bool {
        matches!(self.state.as_str(), "copying" | "joint")
    }
}

/// A node that a change waits for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct Waiting {
    /// The node.
    pub node: String,
    /// Whether the node can be reached. If not, somebody must act.
    pub reachable: bool,
    /// What the node must still do, or why it cannot.
    pub why: String,
}

/// The changes of the ring that a node remembers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct RingChanges {
    /// The latest first.
    pub changes: Vec<RingChangeStatus>,
}
