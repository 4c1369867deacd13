//! The members of a cluster, its ring and its regions.

use serde::{Deserialize, Serialize};

/// The members of a cluster, as one node sees them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct Cluster {
    /// The cluster's id. Empty before the cluster has formed.
    pub cluster: String,
    /// The ring's epoch.
    pub epoch: u64,
    /// The name of the node that answered.
    pub node: String,
    /// All members that it knows, sorted by name.
    pub nodes: Vec<Member>,
}

/// A member of a cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct Member {
    /// Its name.
    pub name: String,
    /// Its liveness according to the node that answered.
    pub state: Liveness,
    /// Its address for clients.
    pub http: String,
    /// Its address for other nodes.
    pub peer: String,
    /// Its region.
    pub region: String,
    /// Its zone.
    pub zone: String,
    /// The machine that it shares with other nodes, if it names one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<String>,
    /// Its share of the data, relative to the other members.
    pub capacity: f64,
    /// Whether it is one of the nodes of which a majority must agree to each change of the ring.
    pub votes: bool,
    /// The version of its software.
    pub version: String,
    /// Why it and the node that answered do not reach each other.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

/// The failure detector's judgement of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Liveness {
    /// The member was heard from recently.
    Alive,
    /// The member has been silent for unusually long, or the connection to it broke.
    Suspect,
    /// The member has been silent for so long that requests do not wait for it.
    Down,
    /// A state that this client does not know.
    #[serde(other)]
    #[cfg_attr(feature = "openapi", schemars(skip))]
    Unknown,
}

impl std::fmt::Display for Liveness {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(match self {
            Self::Alive => "alive",
            Self::Suspect => "suspect",
            Self::Down => "down",
            Self::Unknown => "unknown",
        })
    }
}

/// The ring of one epoch, with the owners of each partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct Ring {
    /// The epoch.
    pub epoch: u64,
    /// The number of partitions.
    pub partitions: usize,
    /// The number of owners of each partition.
    pub n: usize,
    /// The names of all nodes in the ring.
    pub members: Vec<String>,
    /// The regions that store the buckets without `regions` of their own. Empty if all do.
    pub pin: Vec<String>,
    /// The owners of each partition in these buckets, or in the one that was asked for, in the order of the preference list.
    pub owners: Vec<Vec<String>>,
}

impl Ring {
    /// Whether a node belongs to the ring. Outside the pinned regions, it stores only buckets that name its region.
    #[must_use]
    pub fn has(&self, node: &str) -> bool {
        self.members.iter().any(|name| name == node)
    }
}

/// The place of a key on the ring.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct Location {
    /// The ring's epoch.
    pub epoch: u64,
    /// The partition that contains the key.
    pub partition: usize,
    /// The key's position on the ring, as 16 hexadecimal digits.
    #[cfg_attr(feature = "openapi", schemars(pattern("^[0-9a-f]{16}$")))]
    pub position: String,
    /// The owners, in the order of the preference list.
    pub owners: Vec<String>,
    /// The fallbacks for owners that are down, in order.
    pub fallbacks: Vec<String>,
    /// The key's group, if its bucket is strong.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<KeyGroup>,
}

/// The keys of strong buckets that share one log and one leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct KeyGroup {
    /// Its number, from 0 to 255.
    pub number: u8,
    /// The node that decides its reads and writes. `None` if the node that answered reaches none.
    pub leader: Option<String>,
    /// The nodes of which a majority must agree. Empty if the node that answered has no copy.
    pub voters: Vec<String>,
}

/// The regions of a cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct Regions {
    /// Sorted by name.
    pub regions: Vec<Region>,
}

/// A region, as one node sees it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct Region {
    /// Its name.
    #[serde(rename = "region")]
    pub name: String,
    /// The names of its nodes.
    pub nodes: Vec<String>,
    /// Whether the node that answered reaches one of them.
    pub state: RegionState,
    /// Since when it has reached none of them, as RFC 3339.
    pub away_since: Option<String>,
    /// The age in seconds of the oldest write that the region of the node that answered has, and that this region lacks.
    pub behind_seconds: f64,
    /// About how many bytes such writes have.
    pub behind_bytes: u64,
    /// How many milliseconds a message from the node that answered takes, there and back. `None` if that is not known.
    pub round_trip_ms: Option<f64>,
}

/// Whether a region can be reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum RegionState {
    /// At least one of its nodes can be reached.
    Reachable,
    /// None of its nodes can be reached.
    Away,
    /// A state that this client does not know.
    #[serde(other)]
    #[cfg_attr(feature = "openapi", schemars(skip))]
    Unknown,
}

/// What a node says to an orchestrator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct Status {
    /// `alive` or `ready`.
    pub status: String,
    /// What an operator should know, such as a full disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}
