//! Looks inside a cluster: the copies of a key, the state of all nodes, and a node's flight recorder.

use bytes::Bytes;
use http::Method;
use serde::{Deserialize, Serialize};

use crate::{
    admin::{Conflicts, Member, PeerLag, Storage},
    client::{Client, call, named},
    encoding::JsonKey,
    error::Error,
    path,
};

/// All copies of a key, compared with each other.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Explanation {
    /// The bucket.
    pub bucket: String,
    /// The key.
    pub key: JsonKey,
    /// Its partition.
    pub partition: usize,
    /// How the bucket resolves concurrent writes.
    pub conflicts: Conflicts,
    /// In the order of the preference list.
    pub owners: Vec<OwnerCopy>,
    /// Writes that other nodes keep for owners.
    pub hints: Vec<Hint>,
    /// How many values a reader would get from all copies and hints together.
    pub siblings: usize,
    /// All this in plain sentences, and what happens next.
    pub summary: String,
}

/// What one owner has of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnerCopy {
    /// The owner.
    pub node: String,
    /// Its region.
    pub region: String,
    /// `current`, `behind`, `recovering` or `unreachable`.
    pub state: String,
    /// Its versions, the latest last.
    pub versions: Vec<StoredVersion>,
    /// How many older versions are not listed.
    #[serde(default)]
    pub versions_omitted: usize,
    /// How many writes it lacks, at least.
    pub missing: usize,
}

/// A version without its value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredVersion {
    /// The same at all owners that have this version.
    pub id: String,
    /// When it was written, as RFC 3339.
    pub modified: String,
    /// The length of its value.
    pub bytes: u64,
    /// The node through which it was written.
    pub written_by: String,
    /// When it expires, as RFC 3339.
    pub expires: Option<String>,
    /// `live`, `replaced` or `expired`.
    pub state: String,
}

/// A node keeps writes of a key for an owner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hint {
    /// The node that keeps them.
    pub at: String,
    /// The owner that will get them.
    #[serde(rename = "for")]
    pub owner: String,
}

/// The whole cluster at one moment.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Overview {
    /// The node that answered.
    pub node: String,
    /// The cluster's ID.
    pub cluster: String,
    /// The ring's epoch.
    pub epoch: u64,
    /// The most urgent first. Empty if all is well.
    pub attention: Vec<Attention>,
    /// The sum over the nodes that have reported.
    pub load: Load,
    /// Sorted by name.
    pub nodes: Vec<NodeOverview>,
}

/// Something that an operator should know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attention {
    /// `critical`, `warning` or `note`.
    pub severity: String,
    /// A fixed name, such as `node-down`.
    pub kind: String,
    /// The nodes that it is about.
    pub nodes: Vec<String>,
    /// What is the matter.
    pub what: String,
    /// What to do.
    pub advice: String,
}

/// The requests for data in the last five seconds.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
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
pub struct NodeOverview {
    /// The same as in [`Client::cluster`].
    #[serde(flatten)]
    pub member: Member,
    /// Whether it stores data, or is getting its share.
    pub in_ring: bool,
    /// For how long the answering node has not heard it.
    pub silent_seconds: u64,
    /// `None` if it has not answered in time, or runs a version without reports.
    pub report: Option<NodeReport>,
}

/// What a node says about itself.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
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
pub struct HintsFor {
    /// The owner.
    #[serde(rename = "for")]
    pub owner: String,
    /// Their number.
    pub count: u64,
    /// Their size.
    pub bytes: u64,
}

impl Client {
    /// Compares all copies of a key. Unlike a read, this repairs nothing.
    ///
    /// # Errors
    /// If no node answered in time, or a node refused the request. A missing key is not an error.
    pub async fn explain(&self, bucket: &str, key: impl AsRef<[u8]>) -> Result<Explanation, Error> {
        let operation = named("explain", bucket, key.as_ref());
        let path = path::key("/v1/explain", bucket, key.as_ref()).map_err(|why| Error::invalid(&operation, why))?;
        self.fetch(&operation, path).await
    }

    /// Returns what all nodes report about themselves, and what needs attention.
    ///
    /// # Errors
    /// If no node answered in time, or the account may not monitor.
    pub async fn overview(&self) -> Result<Overview, Error> {
        self.fetch("overview", "/v1/overview".to_owned()).await
    }

    /// Returns the last events of the node that answers, as JSON lines.
    ///
    /// # Errors
    /// If no node answered in time, or the client is no administrator.
    pub async fn recording(&self) -> Result<Bytes, Error> {
        let call = call("recording".to_owned(), Method::GET, "/v1/recording".to_owned());
        Ok(self.transport.call(call).await?.expect_success()?.body)
    }
}
