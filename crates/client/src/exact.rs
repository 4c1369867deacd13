//! Reads and writes for programs that copy keys exactly, such as `annulus export` and `annulus import`.

use bytes::Bytes;
use http::{HeaderMap, Method, StatusCode};
use serde::Deserialize;

use crate::{
    answer::Sibling,
    client::{Client, key_path, named},
    error::Error,
    options::Options,
    path,
    value::{Context, Value, Written},
};

/// Everything that a copy of a key needs.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Exact {
    /// The values, the oldest first. Empty if the key is missing. A value that was stored without a content type has none.
    pub values: Vec<Value>,
    /// For a counter, its sum for each time at which a part of it expires. For other keys, values that equal one of `values`, but expire later.
    /// Empty if a node of an earlier version has coordinated the read.
    pub parts: Vec<Value>,
    /// The causal context of the read.
    pub context: Context,
}

impl Client {
    /// Reads a key as it is stored.
    ///
    /// # Errors
    /// As [`get`](Self::get). The status is 400 if the node has an earlier version.
    pub async fn get_exact(&self, bucket: &str, key: impl AsRef<[u8]>, options: &Options) -> Result<Exact, Error> {
        #[derive(Default, Deserialize)]
        struct Body {
            siblings: Vec<Sibling>,
            parts: Vec<Sibling>,
        }
        let operation = named(Method::GET, bucket, key.as_ref());
        let mut path = key_path(&operation, bucket, key.as_ref())?;
        path::parameter(&mut path, "siblings", "exact");
        let reply = self.read_path(operation, Method::GET, path, options).await?;
        let body = if reply.status == StatusCode::NOT_FOUND && reply.is_about_a_key() {
            Body::default()
        } else {
            reply.expect_json()?
        };
        let context = reply.context()?;
        let [values, parts] = [body.siblings, body.parts].map(|list| {
            let values = list.into_iter().map(|value| value.into_value(&context, &reply.headers));
            values.collect()
        });
        Ok(Exact { values, parts, context })
    }

    /// Gives a value to the part of a counter that expires at this time, in the format of [`Value::expires`], or never. Other parts stay, and so do
    /// concurrent increments. Unlike an increment, it can be repeated.
    ///
    /// # Errors
    /// As [`put`](Self::put). The status is 400 while a node has an earlier version.
    pub async fn reset_counter(
        &self,
        bucket: &str,
        key: impl AsRef<[u8]>,
        to: i128,
        expires: Option<&str>,
        options: &Options,
    ) -> Result<Written, Error> {
        let operation = named("reset", bucket, key.as_ref());
        let mut path = key_path(&operation, path::writable(&operation, bucket)?, key.as_ref())?;
        path::parameter(&mut path, "op", "reset");
        path::parameter(&mut path, "to", to.to_string());
        match expires {
            Some(expires) => path::parameter(&mut path, "expires", expires),
            None => path::parameter(&mut path, "ttl", "never"),
        }
        self.write(operation, Method::POST, path, HeaderMap::new(), Bytes::new(), options)
            .await
    }
}
