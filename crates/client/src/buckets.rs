//! Declares, lists and deletes buckets.

use annulus_api::Bucket;
use http::Method;
use serde::Deserialize;

use crate::{
    call::Call,
    client::Client,
    error::Error,
    transport::{Reply, Transport},
};

/// The buckets of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Buckets {
    /// The buckets, sorted by name.
    pub buckets: Vec<Bucket>,
    /// Whether all of them are here. If too many nodes are down, undeclared buckets can be missing.
    pub complete: bool,
}

impl Client {
    /// Declares a bucket. If it is declared already, settings that are left out stay as they are. To reset one, or to confirm fewer copies, use
    /// [`set_bucket`](Self::set_bucket).
    ///
    /// # Errors
    /// The status is 409 if the bucket contains keys, and their type or `consistency` would change, or they would lose copies.
    pub async fn declare_bucket(&self, name: &str, bucket: &Bucket) -> Result<(), Error> {
        declare(&self.transport, name, bucket).await.map(drop)
    }

    /// The same as [`declare_bucket`](Self::declare_bucket), but returns the stored declaration. Its `change` names the move that it has begun.
    ///
    /// # Errors
    /// As `declare_bucket`.
    pub async fn put_bucket(&self, name: &str, bucket: &Bucket) -> Result<Bucket, Error> {
        declare(&self.transport, name, bucket).await?.expect_json()
    }

    /// Returns a bucket's declaration.
    ///
    /// # Errors
    /// The status is 404 if the bucket is not declared.
    pub async fn bucket(&self, name: &str) -> Result<Bucket, Error> {
        let call = Call::named(format!("bucket {name}"), Method::GET, "bucket", name)?;
        let bucket: Bucket = self.transport.json(call).await?;
        self.transport.kinds.learn_declaration(name, &bucket);
        Ok(Bucket {
            name: name.to_owned(),
            ..bucket
        })
    }

    /// Removes an empty bucket's declaration.
    ///
    /// # Errors
    /// The status is 409 if the bucket contains keys.
    pub async fn delete_bucket(&self, name: &str) -> Result<(), Error> {
        let call = Call::named(format!("delete bucket {name}"), Method::DELETE, "bucket", name)?;
        self.transport.change(call).await.map(drop)
    }

    /// Returns all buckets that are declared or hold keys. See [`all_buckets`](Self::all_buckets) if none may be missing.
    ///
    /// # Errors
    /// If no node answered in time.
    pub async fn buckets(&self) -> Result<Vec<Bucket>, Error> {
        Ok(self.all_buckets().await?.buckets)
    }

    /// Returns all buckets that are declared or hold keys, and whether the list is complete.
    ///
    /// # Errors
    /// If no node answered in time.
    pub async fn all_buckets(&self) -> Result<Buckets, Error> {
        self.transport.fetch("list buckets", "/v1/buckets").await
    }
}

/// Nodes show some settings of a strong bucket that they refuse in its declaration.
fn declarable(bucket: &Bucket) -> Bucket {
    let mut bucket = bucket.clone();
    if bucket.survives.is_some() && bucket.consistency == Some(crate::Consistency::Strong) {
        (
            bucket.r,
            bucket.w,
            bucket.sloppy,
            bucket.durability,
            bucket.max_siblings,
        ) = (None, None, None, None, None);
    }
    bucket
}

async fn declare(transport: &Transport, name: &str, bucket: &Bucket) -> Result<Reply, Error> {
    let call = Call::named(format!("declare bucket {name}"), Method::PUT, "bucket", name)?;
    let reply = transport
        .change(call.writing_to(name)?.json(&declarable(bucket))?)
        .await?;
    if bucket.consistency.is_some() {
        transport.kinds.learn_declaration(name, bucket);
    } else if let Ok(stored) = serde_json::from_slice(&reply.body) {
        transport.kinds.learn_declaration(name, &stored);
    }
    Ok(reply)
}
