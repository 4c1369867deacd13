//! What all nodes report about themselves, and what needs attention.

use serde::{Deserialize, Serialize};

use crate::{Availability, Member, PeerLag, Storage};

/// The whole cluster at one moment.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct Overview {
    /// The node that answered.
    pub node: String,
    /// The cluster's ID.
    pub cluster: String,
    /// The ring's epoch.
    pub epoch: u64,
    /// Whether all data can be read and written. `None` if the node knows no ring yet.
    pub availability: Option<Availability>,
    /// The most urgent first. Empty if all is well.
    pub attention: Vec<Attention>,
    /// The sum over the nodes that have reported.
    pub load: Load,
    /// Sorted by name.
    pub nodes: Vec<NodeOverview>,
}

/// Something that an operator should know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct Attention {
    /// `critical`, `warning` or `note`.
    #[cfg_attr(feature = "openapi", schemars(extend("enum" = ["critical", "warning", "note"])))]
    pub severity: String,
    /// A fixed name, such as `node-down`.
    pub kind: String,
    /// The nodes that it is about.
    pub nodes: Vec<String>,
    /// What is the matter.
    pub what: String,
    /// What to do. Backticks mark commands.
    pub advice: String,
}

/// The requests for data in the last five seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct Load {
    /// All requests.
    pub requests_per_second: f64,
    /// Those that failed through no fault of their client.
    pub errors_per_second: f64,
    /// The median latency. `None` without requests.
    pub p50_ms: Option<f64>,
    /// The 99th percentile. `None` without requests.
    pub p99_ms: Option<f64>,
}

/// A member, as the answering node sees it and as it sees itself.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct NodeOverview {
    /// The same as in the list of members.
    #[serde(flatten)]
    pub member: Member,
    /// Whether it stores data, or is getting its share.
    pub in_ring: bool,
    /// For how long the answering node has not heard it.
    pub silent_seconds: u64,
    /// `None` if it has not answered in time.
    pub report: Option<NodeReport>,
}

/// What a node says about itself.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct NodeReport {
    /// Why it is not ready.
    pub not_ready: Option<String>,
    /// For how long its process has run.
    pub uptime_seconds: u64,
    /// The requests of its clients.
    pub load: Load,
    /// What it stores.
    pub storage: Storage,
    /// The number of its partitions that are recovering.
    pub partitions_recovering: usize,
    /// The first 256 of them.
    pub recovering: Vec<usize>,
    /// The other owners whose data differs.
    pub peers: Vec<PeerLag>,
    /// The members of the ring that it does not reach.
    pub unreached: Vec<String>,
    /// The hints that it keeps.
    pub hints: Vec<HintsFor>,
    /// What else its operator should know.
    pub warnings: Vec<String>,
}

/// The hints that a node keeps for one owner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct HintsFor {
    /// The owner.
    #[serde(rename = "for")]
    pub owner: String,
    /// Their number.
    pub count: u64,
    /// Their size.
    pub bytes: u64,
}
