//! What a [`Shipper`](crate::Shipper) needs of the cluster, and of the machine that it runs on.

use std::collections::BTreeMap;
use std::time::Duration;

use annulus_coordinator::BackedUp;
use bytes::Bytes;

use crate::file::Salt;
use crate::header::Kind;

/// Why the cluster has not answered.
#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    /// It may answer later.
    #[error("{0}")]
    Away(String),
    /// It will not, unless somebody changes the rights or the command.
    #[error("{0}")]
    Refused(String),
}

/// What a cluster has beside its keys.
#[derive(Clone, Debug)]
pub struct Survey {
    /// The ID of the cluster.
    pub cluster: String,
    /// Its time, in milliseconds since the Unix epoch.
    pub wall_ms: u64,
    /// The survey has all that a majority had at this time. `None` if too few nodes have answered.
    pub complete_until_ms: Option<u64>,
    /// The buckets that are declared or hold keys.
    pub buckets: BTreeMap<String, Kind>,
    /// The declarations and accounts. The backup stores these bytes whenever they change.
    pub catalog: Bytes,
}

/// The cluster. See [`annulus_coordinator::BackupRequest`].
pub trait Source {
    /// Lists the buckets.
    async fn survey(&self) -> Result<Survey, SourceError>;

    /// Reads the next page of a bucket.
    async fn page(&self, bucket: &str, since: Option<&str>) -> Result<BackedUp, SourceError>;

    /// Lets the nodes keep their logs after these tokens, for the backup with this ID.
    async fn keep_log(&self, id: &str, tokens: BTreeMap<String, String>) -> Result<(), SourceError>;
}

/// The machine of a backup.
pub trait Machine {
    /// A monotonic clock.
    fn elapsed(&self) -> Duration;

    /// Its own time, in milliseconds since the Unix epoch. Points never have this time. It only restrains retention.
    fn wall_ms(&self) -> u64;

    /// Bytes that nobody can predict.
    fn random(&self) -> Salt;
}
