//! All copies of one key.

use serde::{Deserialize, Serialize};

use crate::{Conflicts, JsonKey};

/// All copies of a key, compared with each other.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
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
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct OwnerCopy {
    /// The owner.
    pub node: String,
    /// Its region.
    pub region: String,
    /// `current`, `behind`, `recovering` or `unreachable`.
    #[cfg_attr(feature = "openapi", schemars(extend("enum" = ["current", "behind", "recovering", "unreachable"])))]
    pub state: String,
    /// Its versions, the latest last. At most 1024.
    pub versions: Vec<StoredVersion>,
    /// How many older versions are not listed.
    pub versions_omitted: usize,
    /// How many writes it lacks, at least.
    pub missing: usize,
}

/// A version without its value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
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
    /// `live`, `expired`, or `replaced` if another node knows of a write or delete that has replaced it.
    #[cfg_attr(feature = "openapi", schemars(extend("enum" = ["live", "replaced", "expired"])))]
    pub state: String,
}

/// A node keeps writes of a key for an owner.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct Hint {
    /// The node that keeps them.
    pub at: String,
    /// The owner that will get them.
    #[serde(rename = "for")]
    pub owner: String,
}
