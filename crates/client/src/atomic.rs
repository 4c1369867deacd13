//! Atomic batches: reads and writes of keys with one tag in a strong bucket, which take effect together or not at all.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use http::Method;
use serde::{Deserialize, Serialize};

use crate::{
    answer::REVISION,
    batch::Answer,
    call::{Call, Kind},
    client::Client,
    encoding,
    error::Error,
    options::Options,
    path,
    touch::lifetime,
    value::{Condition, Put, Read},
};

/// One line of an [atomic batch](Client::atomic).
#[derive(Clone, Debug, Default, Serialize)]
pub struct Line {
    op: &'static str,
    #[serde(rename = "key_base64", with = "encoding")]
    key: Vec<u8>,
    #[serde(skip_serializing_if = "Option::is_none", with = "encoding::optional")]
    value: Option<Bytes>,
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    meta: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    by: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    if_match: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    if_none_match: Option<&'static str>,
}

impl Line {
    fn new(op: &'static str, key: &[u8]) -> Self {
        let key = key.to_vec();
        Self {
            op,
            key,
            ..Self::default()
        }
    }

    /// Reads a key.
    #[must_use]
    pub fn get(key: impl AsRef<[u8]>) -> Self {
        Self::new("get", key.as_ref())
    }

    /// Writes a value, under the condition of the `put`.
    #[must_use]
    pub fn put(key: impl AsRef<[u8]>, put: Put) -> Self {
        let condition = put.condition.or_unchanged(put.context.as_ref());
        let line = Self {
            value: Some(put.bytes),
            content_type: put.content_type,
            meta: put.meta,
            ttl: put.ttl.map(lifetime),
            expires: put.expires,
            ..Self::new("put", key.as_ref())
        };
        line.only_if(condition)
    }

    /// Deletes a key.
    #[must_use]
    pub fn delete(key: impl AsRef<[u8]>) -> Self {
        Self::new("delete", key.as_ref())
    }

    /// Adds to a counter, as [`Client::increment`] does.
    #[must_use]
    pub fn increment(key: impl AsRef<[u8]>, by: i64, ttl: Option<Duration>) -> Self {
        Self {
            by: Some(by),
            ttl: ttl.map(lifetime),
            ..Self::new("increment", key.as_ref())
        }
    }

    /// Only tests a condition.
    #[must_use]
    pub fn check(key: impl AsRef<[u8]>, condition: Condition) -> Self {
        Self::new("check", key.as_ref()).only_if(condition)
    }

    /// Sets the condition. If it does not hold, no line takes effect.
    #[must_use]
    pub fn only_if(mut self, condition: Condition) -> Self {
        (self.if_match, self.if_none_match) = condition.into_members();
        self
    }

    fn result(&self, text: &[u8]) -> Result<LineResult, String> {
        #[derive(Deserialize)]
        struct Counted {
            count: i128,
        }
        match self.op {
            "get" => match Answer::decode(text)? {
                (Answer::Read(read), _) => Ok(LineResult::Read(read)),
                _ => Err("the result of a get is not that of a read".to_owned()),
            },
            "increment" => serde_json::from_slice(text)
                .map(|Counted { count }| LineResult::Counted(count))
                .map_err(|error| error.to_string()),
            _ => Ok(LineResult::Done),
        }
    }
}

/// An atomic batch that has taken effect.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Committed {
    /// The revision of all keys that it has written. `None` if it has written none.
    pub revision: Option<u64>,
    /// One for each line.
    pub results: Vec<LineResult>,
}

/// The result of one [`Line`].
#[derive(Clone, Debug, PartialEq)]
#[allow(clippy::large_enum_variant, reason = "a batch has at most 100 of them")]
pub enum LineResult {
    /// What a `get` has found. All of them see the same moment.
    Read(Read),
    /// The new value of a counter.
    Counted(i128),
    /// The key was written or deleted, or the condition of a `check` holds.
    Done,
}

impl Client {
    /// Does all lines or none. The bucket must be strong, and all keys must have the same part in braces. A batch has at most 100 lines and
    /// 4 MiB, and each key once.
    ///
    /// ```no_run
    /// # use annulus_client::{Client, Condition, Line, Options, Put};
    /// # async fn example(client: Client) -> Result<(), annulus_client::Error> {
    /// let lines = [
    ///     Line::put("{eve}/order/7", Put::new("bread")).only_if(Condition::Absent),
    ///     Line::delete("{eve}/cart"),
    /// ];
    /// client.atomic("shop", &lines, &Options::default()).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`put`](Self::put). The status is 412 if a condition does not hold. Then [`Error::line`] says which one.
    pub async fn atomic(&self, bucket: &str, lines: &[Line], options: &Options) -> Result<Committed, Error> {
        #[derive(Serialize)]
        struct Sent<'s> {
            bucket: &'s str,
            #[serde(flatten)]
            line: &'s Line,
        }
        let operation = format!("atomic batch in {bucket}");
        let invalid = |why| Error::invalid(&operation, why);
        path::bucket(bucket).map_err(invalid)?;
        let mut body = Vec::new();
        for line in lines {
            serde_json::to_writer(&mut body, &Sent { bucket, line }).map_err(|error| invalid(error.to_string()))?;
            body.push(b'\n');
        }
        let mut path = "/v1/batch?atomic=true".to_owned();
        options.timeout_parameter(&mut path);
        let call = Call::new(operation, Method::POST, path);
        let mut call = call.body("application/x-ndjson", body).within(options);
        if lines.iter().any(|line| !matches!(line.op, "get" | "check")) {
            call.kind = Kind::GuardedWrite;
            call = self.transport.identify(call, bucket, options)?;
        }
        let reply = self.transport.succeed(call).await?;
        let texts = reply.body.split(|&byte| byte == b'\n').filter(|text| !text.is_empty());
        let texts: Vec<&[u8]> = texts.collect();
        if texts.len() != lines.len() {
            return Err(reply.unreadable(&format!("{} results for {} lines", texts.len(), lines.len())));
        }
        let results: Result<_, String> = lines.iter().zip(texts).map(|(line, text)| line.result(text)).collect();
        Ok(Committed {
            revision: crate::answer::number(&reply.headers, REVISION),
            results: results.map_err(|why| reply.unreadable(&why))?,
        })
    }
}
