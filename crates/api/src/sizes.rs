//! Estimates of the sizes of buckets.

use serde::{Deserialize, Serialize};

/// The sizes of buckets, estimated from samples of their keys.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct BucketSizes {
    /// The declared buckets, and the others that the samples have found, sorted by name. A bucket is left out if no owner has given a sample.
    pub buckets: Vec<BucketSize>,
}

/// The size of one copy of a bucket.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(schemars::JsonSchema))]
pub struct BucketSize {
    /// Its name.
    pub bucket: String,
    /// The number of its stored keys. Keys that were deleted or have expired count until their records are removed.
    pub keys: u64,
    /// The size of their records, without indexes and logs.
    pub bytes: u64,
    /// How many of its keys the sample has. The usual error is one divided by the square root of this.
    pub sampled_keys: u64,
    /// The share of all possible keys that the sample covers. If it is 1, all keys were counted.
    pub sampled_share: f64,
}
