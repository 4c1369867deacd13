//! What one node stores and serves, and how far it differs from the other owners.

use serde::{Deserialize, Serialize};

/// The writes that a node and its co-owners are missing. All numbers are 0 if the replicas are equal.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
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
    /// What the node stores.
    pub storage: Storage,
    /// The state of strong buckets. Left out if the cluster has never had one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub groups: Option<Groups>,
}

/// The groups among which the keys of strong buckets are divided, as one node sees them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct Groups {
    /// All groups of the cluster.
    pub all: u64,
    /// Those of which this node has a copy.
    pub held: u64,
    /// Those that it leads.
    pub led: u64,
    /// Those whose copy here is not complete, or does not vote yet.
    pub catching_up: u64,
    /// Those for which it has reached no working leader for some seconds. Their keys get `503` here.
    pub without_leader: u64,
    /// Those among them whose copies are mostly lost, or contradict each other. Only `annulus ring recover --accept-loss` opens them.
    pub closed: u64,
}

impl Replication {
    /// The number of writes that this node is missing.
    pub fn missing(&self) -> u64 {
        self.partitions.iter().map(|lag| lag.ahead).sum()
    }
}

/// What a node stores, and the free space on its disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct Storage {
    /// Its keys, including deleted and expired ones that are not removed yet, and remembered answers of strong buckets. `None` if its engine cannot tell.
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

/// The differences between a node and one of its co-owners.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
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
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct PartitionLag {
    /// The replication factor. Buckets with different ones have separate partitions.
    pub n: u8,
    /// The number of the partition.
    pub partition: u32,
    /// Entries in its log that some owner may still be missing.
    pub log_entries: u64,
    /// For how long there has been at least one such entry, in seconds.
    pub log_age_seconds: u64,
    /// Whether the partition is recovering. Until it has recovered, the node does not answer for it.
    pub recovering: bool,
    /// Writes that some other owner is missing.
    pub behind: u64,
    /// Writes that the answering node is missing.
    pub ahead: u64,
}

/// What the clients of one node have read and written. The node forgets it after one to two days, and when it restarts.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct Traffic {
    /// The name of the node.
    pub node: String,
    /// Its region.
    pub region: String,
    /// When it began to count, as RFC 3339. `None` if it does not count, because the ring has only one region.
    pub since: Option<String>,
    /// How many seconds ago that was.
    pub counted_seconds: f64,
    /// The buckets with requests, sorted by name. At most 4096.
    pub buckets: Vec<BucketTraffic>,
}

/// The requests for keys of one bucket that succeeded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct BucketTraffic {
    /// The bucket.
    pub bucket: String,
    /// The number of reads.
    pub reads: u64,
    /// The number of writes, deletes and operations.
    pub writes: u64,
    /// The size of the keys that were read, and of their values.
    pub read_bytes: u64,
    /// The size of the keys that were written, and of their new values.
    pub written_bytes: u64,
}
