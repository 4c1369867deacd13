//! Reads and writes for programs that copy keys exactly, such as `annulus export` and `annulus import`.

use bytes::Bytes;
use http::{Method, StatusCode};
use serde::Deserialize;

use crate::{
    answer::Sibling,
    call::{Call, KEYS},
    client::Client,
    error::Error,
    options::Options,
    value::{Condition, Context, Value, Written},
};

/// Everything that a copy of a key needs.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Exact {
    /// The values, the oldest first. Empty if the key is missing. A value that was stored without a content type has none.
    pub values: Vec<Value>,
    /// For a counter, its sum for each time at which a part of it expires. For other keys, values that equal one of `values`, but expire later.
    pub parts: Vec<Value>,
    /// Only a counter has it. Pass it on with the value, to mark that as a copy. No link then adds the copy to its original.
    pub lineage: Option<String>,
    /// The causal context of the read.
    pub context: Context,
}

impl Client {
    /// Reads a key as it is stored.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn get_exact(&self, bucket: &str, key: impl AsRef<[u8]>, options: &Options) -> Result<Exact, Error> {
        #[derive(Default, Deserialize)]
        struct Body {
            siblings: Vec<Sibling>,
            parts: Vec<Sibling>,
            lineage: Option<String>,
        }
        let call = Call::of_key("GET", Method::GET, KEYS, bucket, key.as_ref())?.parameter("siblings", "exact");
        let reply = self.scope.read(&self.transport, call, options).await?;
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
        Ok(Exact {
            values,
            parts,
            lineage: body.lineage,
            context,
        })
    }

    /// Gives a counter this value. Its window stays, and so do concurrent increments. Unlike an increment, it can be repeated.
    ///
    /// # Errors
    /// As [`put`](Self::put).
    pub async fn reset_counter(
        &self,
        bucket: &str,
        key: impl AsRef<[u8]>,
        to: i128,
        options: &Options,
    ) -> Result<Written, Error> {
        let call = Call::operation("reset", bucket, key.as_ref())?.parameter("to", to.to_string());
        self.scope.write(&self.transport, bucket, call, options).await
    }

    /// Like [`reset_counter`](Self::reset_counter), for the part of a counter that expires at this time, in the format of [`Value::expires`], or
    /// never. Other parts stay. `lineage` is [that of the value](Exact::lineage).
    ///
    /// # Errors
    /// As [`reset_counter`](Self::reset_counter).
    pub async fn reset_part(
        &self,
        bucket: &str,
        key: impl AsRef<[u8]>,
        to: i128,
        expires: Option<&str>,
        lineage: Option<&str>,
        options: &Options,
    ) -> Result<Written, Error> {
        let (name, end) = expires.map_or(("ttl", "never"), |expires| ("expires", expires));
        let call = Call::operation("reset", bucket, key.as_ref())?.parameter("to", to.to_string());
        let call = call.parameter(name, end).optional("lineage", lineage);
        self.scope.write(&self.transport, bucket, call, options).await
    }

    /// Gives a counter, a set or a map new contents in one step, if it has not changed since it was `read`.
    ///
    /// For a set or a map, `contents` is JSON as a read returns it. For a counter, it has the sum of each part under its time of expiry, such as
    /// `{"never":5}`, and `lineage` is [that of the sums](Exact::lineage).
    ///
    /// # Errors
    /// As [`reset_counter`](Self::reset_counter). The status is 412 if the key has changed.
    pub async fn replace_contents(
        &self,
        bucket: &str,
        key: impl AsRef<[u8]>,
        contents: Bytes,
        lineage: Option<&str>,
        read: &Exact,
        options: &Options,
    ) -> Result<Written, Error> {
        let etag = read.values.first().and_then(|value| value.etag.clone());
        let condition = etag.map_or(Condition::Absent, Condition::Matches);
        let call = Call::operation("replace", bucket, key.as_ref())?.optional("lineage", lineage);
        let mut call = call.guarded(Some(&read.context), &condition)?;
        call.body = contents;
        self.scope.write(&self.transport, bucket, call, options).await
    }
}
