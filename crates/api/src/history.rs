//! What has happened lately: the load of the last hour, and the events that a node has seen.

use serde::{Deserialize, Serialize};

/// The requests for data in the last hour. Each node remembers its own, until it stops.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct History {
    /// The time that each sample covers.
    pub step_seconds: u64,
    /// The nodes whose requests are left out, because they have not answered.
    pub missing: Vec<String>,
    /// The oldest first. Times at which none of the nodes ran have no sample.
    pub samples: Vec<LoadSample>,
}

/// The requests for data in one step of a history.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct LoadSample {
    /// The end of the step, as RFC 3339.
    pub time: String,
    /// The number of nodes that remember it.
    pub nodes: usize,
    /// All requests.
    pub requests_per_second: f64,
    /// Those that failed through no fault of their client.
    pub errors_per_second: f64,
    /// The median latency. `None` without requests.
    pub p50_ms: Option<f64>,
    /// The 99th percentile. `None` without requests.
    pub p99_ms: Option<f64>,
}

/// What one node has seen since it started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct ClusterEvents {
    /// The node that answered.
    pub node: String,
    /// The last 500 events, the latest first.
    pub events: Vec<ClusterEvent>,
}

/// Something that has happened in the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct ClusterEvent {
    /// When the node noticed it, as RFC 3339.
    pub time: String,
    /// A fixed name, such as `node-down`.
    pub kind: String,
    /// The nodes that it is about.
    pub nodes: Vec<String>,
    /// What has happened.
    pub what: String,
}
