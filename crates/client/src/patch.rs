//! Changes some settings of a bucket, and leaves the others as they are.

use std::collections::BTreeMap;

use annulus_api::{Bucket, Conflicts, Consistency, Durability, Quorum};
use http::Method;
use serde::{Serialize, Serializer};

use crate::{call::Call, client::Client, error::Error};

/// What happens to one setting of a bucket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Patch<T> {
    /// It stays as it is.
    #[default]
    Keep,
    /// It gets the cluster's default.
    Reset,
    /// It gets this value.
    Set(T),
}

impl<T> Patch<T> {
    fn is_kept(&self) -> bool {
        matches!(self, Patch::Keep)
    }
}

impl<T: Serialize> Serialize for Patch<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Patch::Set(value) => serializer.serialize_some(value),
            Patch::Keep | Patch::Reset => serializer.serialize_none(),
        }
    }
}

/// New values for some settings of a bucket. [`Bucket`] explains the settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct BucketPatch {
    /// Whether reads and writes are linearizable.
    #[serde(skip_serializing_if = "Patch::is_kept")]
    pub consistency: Patch<Consistency>,
    /// Number of replicas of each key.
    #[serde(skip_serializing_if = "Patch::is_kept")]
    pub n: Patch<u8>,
    /// Number of replicas in each region. Regions that are left out get none.
    #[serde(skip_serializing_if = "Patch::is_kept")]
    pub regions: Patch<BTreeMap<String, u8>>,
    /// The region whose nodes coordinate writes.
    #[serde(skip_serializing_if = "Patch::is_kept")]
    pub home: Patch<String>,
    /// Number of replicas that must answer a read.
    #[serde(skip_serializing_if = "Patch::is_kept")]
    pub r: Patch<Quorum>,
    /// Number of replicas that must acknowledge a write.
    #[serde(skip_serializing_if = "Patch::is_kept")]
    pub w: Patch<Quorum>,
    /// Whether fallbacks may replace owners that are down.
    #[serde(skip_serializing_if = "Patch::is_kept")]
    pub sloppy: Patch<bool>,
    /// What a replica must do before it acknowledges a write.
    #[serde(skip_serializing_if = "Patch::is_kept")]
    pub durability: Patch<Durability>,
    /// How concurrent writes are resolved.
    #[serde(skip_serializing_if = "Patch::is_kept")]
    pub conflicts: Patch<Conflicts>,
    /// How long values are kept, such as `24h`.
    #[serde(skip_serializing_if = "Patch::is_kept")]
    pub ttl: Patch<String>,
    /// Maximum number of siblings of a key.
    #[serde(skip_serializing_if = "Patch::is_kept")]
    pub max_siblings: Patch<u32>,
    /// Lets a strong bucket serve again after a standby was promoted without its keys.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub accept_loss: bool,
    /// Allows a bucket that has keys to lose copies or a region.
    #[serde(skip)]
    pub confirm: bool,
}

impl Client {
    /// Changes the settings of a bucket that `patch` names, and returns the whole declaration. A bucket that is not declared yet has the
    /// defaults of all others.
    ///
    /// ```no_run
    /// # use annulus_client::{BucketPatch, Client, Patch, Quorum};
    /// # async fn example(client: Client) -> Result<(), annulus_client::Error> {
    /// let patch = BucketPatch { w: Patch::Set(Quorum::All), ttl: Patch::Reset, ..BucketPatch::default() };
    /// client.set_bucket("carts", &patch).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The status is 409 if the bucket contains keys, and their type or `consistency` would change, or they would lose copies without `confirm`.
    pub async fn set_bucket(&self, name: &str, patch: &BucketPatch) -> Result<Bucket, Error> {
        let call = Call::named(format!("set bucket {name}"), Method::PATCH, "bucket", name)?.writing_to(name)?;
        let call = call.json(patch)?.optional("confirm", patch.confirm.then_some("true"));
        let bucket = self.transport.change(call).await?.expect_json()?;
        self.transport.kinds.learn_declaration(name, &bucket);
        Ok(bucket)
    }
}
