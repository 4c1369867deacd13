//! The status of nodes and clusters, the ring, and bucket declarations.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    options::{Durability, Quorum},
    problem::Problem,
};

/// The members of a cluster, as one node sees them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Cluster {
    /// The cluster's id. Empty before the cluster has formed.
    #[serde(default)]
    pub cluster: String,
    /// The ring's epoch.
    #[serde(default)]
    pub epoch: u64,
    /// The name of the node that answered.
    pub node: String,
    /// All members that it knows.
    pub nodes: Vec<Member>,
}

/// A member of a cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Member {
    /// Its name.
    pub name: String,
    /// Its liveness according to the node that answered.
    pub state: Liveness,
    /// Its address for clients.
    #[serde(default)]
    pub http: String,
    /// Its address for other nodes.
    #[serde(default)]
    pub peer: String,
    /// Its region.
    #[serde(default)]
    pub region: String,
    /// Its zone.
    #[serde(default)]
    pub zone: String,
    /// Its share of the data, relative to the other members.
    #[serde(default)]
    pub capacity: f64,
    /// Whether it is one of the nodes of which a majority must agree to each change of the ring. Earlier versions do not say.
    #[serde(default)]
    pub votes: bool,
    /// The version of its software.
    #[serde(default)]
    pub version: String,
    /// Why it and the node that answered do not reach each other.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

/// The failure detector's judgement of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Liveness {
    /// The member was heard from recently.
    Alive,
    /// The member has been silent for unusually long, or the link to it broke.
    Suspect,
    /// The member has been silent for so long that requests do not wait for it.
    Down,
    /// A state that this client does not know.
    #[serde(other)]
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

/// The writes that a node and its co-owners are missing. All numbers are 0 if the replicas are equal.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Replication {
    /// The name of the node that answered.
    pub node: String,
    /// Entries in its log that some owner may still be missing.
    pub log_entries: u64,
    /// Partitions that are recovering. The node does not answer for their keys until their data has been copied back.
    pub partitions_recovering: u64,
    /// The co-owners of its partitions.
    pub peers: Vec<PeerLag>,
    /// The partitions whose replicas differ.
    pub partitions: Vec<PartitionLag>,
    /// What the node stores. `None` if its version does not tell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage: Option<Storage>,
}

/// What a node stores, and the free space on its disk.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Storage {
    /// Its keys, including deleted and expired ones that are not removed yet. `None` if its engine cannot tell.
    pub keys: Option<u64>,
    /// About how many bytes they take.
    pub bytes: u64,
    /// Free bytes on its file system.
    pub free_bytes: u64,
    /// With less free space, it stores no new values.
    pub min_free_bytes: u64,
    /// Whether its disk is too full for new values. It still serves all requests, and other owners store the values.
    pub is_full: bool,
}

impl Replication {
    /// The number of writes that this node is missing.
    pub fn missing(&self) -> u64 {
        self.partitions.iter().map(|lag| lag.ahead).sum()
    }
}

/// The differences between a node and one of its co-owners.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PeerLag {
    /// The name of the co-owner.
    pub name: String,
    /// Writes that the co-owner is missing.
    pub behind: u64,
    /// Writes that the answering node is missing.
    pub ahead: u64,
    /// Partitions that differ.
    pub partitions: u64,
}

/// The differences between the replicas of one partition.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PartitionLag {
    /// The replication factor. Buckets with different ones have separate partitions.
    pub n: u8,
    /// The number of the partition.
    pub partition: u32,
    /// Entries in its log that some owner may still be missing.
    pub log_entries: u64,
    /// For how long there has been at least one such entry, in seconds.
    pub log_age_seconds: u64,
    /// Whether the partition is recovering; see [`Replication::partitions_recovering`].
    pub recovering: bool,
    /// Writes that some other owner is missing.
    pub behind: u64,
    /// Writes that the answering node is missing.
    pub ahead: u64,
}

/// Whether a node is ready to serve requests.
#[derive(Clone, Debug, PartialEq)]
pub enum Readiness {
    /// The node is ready.
    Ready,
    /// The node is not ready. The problem says why.
    NotReady(Problem),
}

/// The ring of one epoch, with the owners of each partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ring {
    /// The epoch.
    pub epoch: u64,
    /// The number of partitions.
    pub partitions: usize,
    /// The number of owners of each partition.
    pub n: usize,
    /// The names of all nodes in the ring. Earlier versions do not say: use [`Ring::has`].
    #[serde(default)]
    pub members: Vec<String>,
    /// The regions that store the buckets without [regions](Bucket::regions) of their own. Empty if all do.
    #[serde(default)]
    pub pin: Vec<String>,
    /// The owners of each partition in these buckets, in the order of the preference list.
    pub owners: Vec<Vec<String>>,
}

impl Ring {
    /// Whether a node belongs to the ring. Outside the pinned regions, it stores only buckets that name its region.
    #[must_use]
    pub fn has(&self, node: &str) -> bool {
        let mut nodes = self.members.iter().chain(self.owners.iter().flatten());
        nodes.any(|name| name == node)
    }
}

/// The place of a key on the ring.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Location {
    /// The ring's epoch.
    pub epoch: u64,
    /// The partition that contains the key.
    pub partition: usize,
    /// The key's position on the ring, as 16 hexadecimal digits.
    pub position: String,
    /// The owners, in the order of the preference list.
    pub owners: Vec<String>,
    /// The fallbacks for owners that are down, in order.
    #[serde(default)]
    pub fallbacks: Vec<String>,
}

/// How a bucket resolves concurrent writes of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Conflicts {
    /// Keeps all values until a later write replaces them.
    Siblings,
    /// Keeps the value with the latest timestamp.
    Lww,
    /// The keys are counters. All increments are added up.
    Counter,
    /// The keys are sets. If an element is added and removed concurrently, it stays.
    Set,
    /// The keys are maps. Each field keeps the value with the latest timestamp.
    Map,
}

/// A bucket's declaration. Options that are not set have the cluster's default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bucket {
    /// The bucket's name. Ignored by [`Client::declare_bucket`](crate::Client::declare_bucket).
    #[serde(default, alias = "bucket", skip_serializing)]
    pub name: String,
    /// Number of replicas of each key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub n: Option<u8>,
    /// Number of replicas in each region. Without it, `n` replicas live anywhere.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub regions: Option<BTreeMap<String, u8>>,
    /// The region whose nodes coordinate writes. Without it, the nodes near the client do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub home: Option<String>,
    /// Number of replicas that must answer a read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub r: Option<Quorum>,
    /// Number of replicas that must acknowledge a write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub w: Option<Quorum>,
    /// Whether fallbacks may replace owners that are down (sloppy quorum).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sloppy: Option<bool>,
    /// What a replica must do before it acknowledges a write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub durability: Option<Durability>,
    /// How concurrent writes are resolved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conflicts: Option<Conflicts>,
    /// How long values are kept, such as `24h`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl: Option<String>,
    /// Maximum number of siblings of a key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_siblings: Option<u32>,
    /// Whether the bucket is declared. Others are listed because they hold keys, and have the defaults. Ignored by
    /// [`Client::declare_bucket`](crate::Client::declare_bucket).
    #[serde(default = "yes", skip_serializing)]
    pub declared: bool,
}

/// Nodes mark only undeclared buckets.
fn yes() -> bool {
    true
}

/// The buckets of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Buckets {
    /// The buckets, sorted by name.
    pub buckets: Vec<Bucket>,
    /// Whether all of them are here. If too many nodes are down, undeclared buckets can be missing. Nodes of earlier versions never list
    /// them.
    #[serde(default)]
    pub complete: bool,
}
