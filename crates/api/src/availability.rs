//! Whether all data can be read and written, and how many copies are missing.

use serde::{Deserialize, Serialize};

/// What a GET and a PUT with the settings of their bucket can do through the node that answered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct Availability {
    /// `critical` if some requests fail. `warning` if copies are missing, or the answer is in doubt. Otherwise `good`.
    #[cfg_attr(feature = "openapi", schemars(extend("enum" = ["critical", "warning", "good"])))]
    pub severity: String,
    /// The answer, in two sentences.
    pub summary: String,
    /// Whether the values of all keys can be read.
    pub is_readable: bool,
    /// Whether all keys can be written. The buckets of a standby cannot.
    pub is_writable: bool,
    /// The number of copies of partitions that the ring has for all buckets. Buckets with the same owners share them.
    pub copies: u64,
    /// Those on nodes that do not serve or cannot be reached, and those that are recovering.
    pub copies_missing: u64,
    /// The buckets that lack copies or refuse requests, the worst first.
    pub affected: Vec<Affected>,
    /// Why the answer may be inexact, or different at other nodes.
    pub caveats: Vec<String>,
}

/// Buckets that have the same owners and settings, and so the same trouble.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct Affected {
    /// The first 256 of them, sorted by name.
    pub buckets: Vec<String>,
    /// The number of the others.
    pub buckets_omitted: usize,
    /// Whether the buckets without a declaration are among them. They are not named.
    pub undeclared: bool,
    /// The number of their partitions. For strong buckets, all figures count groups instead.
    pub partitions: u64,
    /// The partitions whose keys cannot be read.
    pub unreadable: u64,
    /// The partitions in which fewer than `r` owners answer. A read returns a value that it finds, which may be old. Otherwise it fails.
    pub below_quorum: u64,
    /// The partitions whose keys cannot be written.
    pub unwritable: u64,
    /// The number of copies of their partitions that are missing.
    pub copies_missing: u64,
    /// How many copies are left of the partition with the fewest.
    pub fewest_copies: u64,
    /// Other regions whose nodes cannot serve all keys, although the node that answered can.
    pub failing_regions: Vec<String>,
    /// All this, in sentences.
    pub what: String,
}
