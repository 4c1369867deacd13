//! Batches: many independent operations in few requests. Time limits apply to each request, so a batch may have any size.

use std::{collections::BTreeMap, time::Duration};

use annulus_api::{Durability, Quorum};
use bytes::Bytes;
use http::{HeaderMap, Method};
use serde::{Deserialize, Serialize, Serializer};

use crate::{
    answer::{Sibling, revision_of},
    call::{Call, Kind},
    client::Client,
    encoding,
    error::Error,
    options::Options,
    problem::{Outcome, Problem},
    touch::lifetime,
    transport::Transport,
    value::{Condition, Context, Put, Read, Served, Value},
};

/// A request ends when it has so many operations, or so many bytes. A node works on 16 at a time, so it answers within the default time limit even
/// if each one crosses to another region.
const REQUEST_OPERATIONS: usize = 200;
const REQUEST_BYTES: usize = 1 << 20;

/// One line of a batch.
#[derive(Clone, Debug, Serialize)]
#[serde(tag = "op", rename_all = "lowercase")]
pub enum Operation {
    /// Write a value.
    Put {
        /// The bucket.
        bucket: String,
        /// The key, any bytes.
        #[serde(rename = "key_base64", with = "encoding")]
        key: Vec<u8>,
        /// The value.
        #[serde(with = "encoding")]
        value: Bytes,
        /// Its content type.
        #[serde(skip_serializing_if = "Option::is_none")]
        content_type: Option<String>,
        /// Metadata, stored as `Annulus-Meta-*`.
        #[serde(skip_serializing_if = "BTreeMap::is_empty")]
        meta: BTreeMap<String, String>,
        /// The value expires after this time. `Duration::MAX` means never. Default: that of the bucket.
        #[serde(skip_serializing_if = "Option::is_none", serialize_with = "milliseconds")]
        ttl: Option<Duration>,
        /// The context of an earlier read or write. The write replaces the versions that it covers.
        #[serde(skip_serializing_if = "is_not_causal")]
        context: Option<Context>,
    },
    /// Read a key.
    Get {
        /// The bucket.
        bucket: String,
        /// The key, any bytes.
        #[serde(rename = "key_base64", with = "encoding")]
        key: Vec<u8>,
    },
    /// Delete a key.
    Delete {
        /// The bucket.
        bucket: String,
        /// The key, any bytes.
        #[serde(rename = "key_base64", with = "encoding")]
        key: Vec<u8>,
        /// The context of an earlier read or write. The delete removes the versions that it covers.
        #[serde(skip_serializing_if = "is_not_causal")]
        context: Option<Context>,
    },
}

fn milliseconds<S: Serializer>(ttl: &Option<Duration>, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&lifetime(ttl.unwrap_or_default()))
}

/// The context of a strong bucket is sent as a condition.
fn is_not_causal(context: &Option<Context>) -> bool {
    context.as_ref().is_none_or(Context::is_strong)
}

impl Operation {
    fn context(&self) -> Option<&Context> {
        match self {
            Self::Put { context, .. } | Self::Delete { context, .. } => context.as_ref(),
            Self::Get { .. } => None,
        }
    }

    pub(crate) fn is_write(&self) -> bool {
        !matches!(self, Self::Get { .. })
    }
}

/// An operation with the members that [`Operation`] does not have.
#[derive(Serialize)]
struct Sent<'s> {
    #[serde(flatten)]
    operation: &'s Operation,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires: Option<&'s str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    if_match: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    if_none_match: Option<&'s str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    r: Option<Quorum>,
    #[serde(skip_serializing_if = "Option::is_none")]
    w: Option<Quorum>,
    #[serde(skip_serializing_if = "Option::is_none")]
    durability: Option<Durability>,
    #[serde(skip_serializing_if = "Option::is_none")]
    sloppy: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    timeout: Option<String>,
}

impl<'s> Sent<'s> {
    fn new(operation: &'s Operation, condition: &Condition, options: &Options) -> Self {
        let writes = operation.is_write();
        let (if_match, if_none_match) = condition.or_unchanged(operation.context()).into_members();
        Self {
            operation,
            expires: None,
            if_match,
            if_none_match,
            r: options.r.filter(|_| !writes),
            w: options.w.filter(|_| writes),
            durability: options.durability.filter(|_| writes),
            sloppy: options.sloppy,
            timeout: options
                .timeout
                .map(|timeout| format!("{}ms", timeout.as_millis().max(1))),
        }
    }
}

impl Client {
    /// Sends independent operations in few requests, one after the other. The answers have the same order. Some operations may fail while others
    /// succeed.
    ///
    /// The options apply to each operation, except for `stale`. The deadline and the number of attempts limit each request, not the whole call.
    ///
    /// # Errors
    /// If a request got no valid answer. All, some or none of the writes may then have taken effect.
    pub async fn batch(&self, operations: &[Operation], options: &Options) -> Result<Vec<Answer>, Error> {
        self.batch_served(operations, options).await.map(only_answers)
    }

    /// Like [`batch`](Self::batch). Also returns which region has answered each operation. Only a read says how far it is behind.
    ///
    /// # Errors
    /// As [`batch`](Self::batch).
    pub async fn batch_served(
        &self,
        operations: &[Operation],
        options: &Options,
    ) -> Result<Vec<(Answer, Served)>, Error> {
        let lines = operations
            .iter()
            .map(|operation| Sent::new(operation, &Condition::Always, options));
        self.transport.send_lines(lines.collect(), options).await
    }

    /// Writes keys of one bucket as a [`batch`](Self::batch), with their conditions and times of expiry.
    ///
    /// # Errors
    /// As [`batch`](Self::batch).
    pub async fn put_many(
        &self,
        bucket: &str,
        puts: &[(impl AsRef<[u8]>, Put)],
        options: &Options,
    ) -> Result<Vec<Answer>, Error> {
        let operations = puts.iter().map(|(key, put)| Operation::Put {
            bucket: bucket.to_owned(),
            key: key.as_ref().to_vec(),
            value: put.bytes.clone(),
            content_type: put.content_type.clone(),
            meta: put.meta.clone(),
            ttl: put.ttl,
            context: put.context.clone(),
        });
        let operations: Vec<Operation> = operations.collect();
        let lines = operations.iter().zip(puts).map(|(operation, (_, put))| Sent {
            expires: put.expires.as_deref(),
            ..Sent::new(operation, &put.condition, options)
        });
        self.transport
            .send_lines(lines.collect(), options)
            .await
            .map(only_answers)
    }
}

impl Transport {
    async fn send_lines(&self, lines: Vec<Sent<'_>>, options: &Options) -> Result<Vec<(Answer, Served)>, Error> {
        let (mut answers, mut body) = (Vec::with_capacity(lines.len()), Vec::new());
        for (index, line) in lines.iter().enumerate() {
            serde_json::to_writer(&mut body, line).map_err(|error| Error::invalid("batch", error.to_string()))?;
            body.push(b'\n');
            let (earlier, these) = lines[..=index].split_at(answers.len());
            if these.len() < REQUEST_OPERATIONS && body.len() < REQUEST_BYTES && index + 1 < lines.len() {
                continue;
            }
            match self.send_request(these, std::mem::take(&mut body), options).await {
                Ok(more) => answers.extend(more),
                Err(error) if earlier.iter().any(|line| line.operation.is_write()) => {
                    return Err(error.with_outcome(Some(Outcome::Unknown)));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(answers)
    }

    async fn send_request(
        &self,
        lines: &[Sent<'_>],
        body: Vec<u8>,
        options: &Options,
    ) -> Result<Vec<(Answer, Served)>, Error> {
        let kind = if lines
            .iter()
            .any(|line| line.if_match.is_some() || line.if_none_match.is_some())
        {
            Kind::GuardedWrite
        } else if lines.iter().any(|line| line.operation.is_write()) {
            Kind::of_write(options)
        } else {
            Kind::Read
        };
        let call = Call::new("batch", Method::POST, "/v1/batch").kind(kind);
        let mut call = call.body("application/x-ndjson", body).within(options);
        // A short timeout is meant for one operation.
        call.timeout.take_if(|timeout| *timeout <= self.policy.attempt);
        let reply = self.succeed(call).await?;
        let results = reply.body.split(|&byte| byte == b'\n').filter(|line| !line.is_empty());
        match results.map(Answer::decode).collect::<Result<Vec<_>, _>>() {
            Ok(answers) if answers.len() == lines.len() => Ok(answers
                .into_iter()
                .zip(lines)
                .map(|((answer, served), line)| (answer.of(line.operation), served))
                .collect()),
            Ok(answers) => Err(reply.unreadable(&format!("{} lines for {} operations", answers.len(), lines.len()))),
            Err(why) => Err(reply.unreadable(&why)),
        }
    }
}

fn only_answers(answers: Vec<(Answer, Served)>) -> Vec<Answer> {
    answers.into_iter().map(|(answer, _)| answer).collect()
}

/// The result of one operation.
#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    /// A PUT or DELETE was acknowledged.
    Written {
        /// The context for the next write. It covers this write. In a strong bucket, it has the [revision](Context::revision).
        context: Context,
    },
    /// A GET was answered. The key may be missing.
    Read(Read),
    /// The operation was refused, or it failed.
    Failed(Problem),
}

#[derive(Deserialize)]
pub(crate) struct Line {
    status: u16,
    context: Option<Context>,
    revision: Option<u64>,
    etag: Option<String>,
    siblings: Option<Vec<Sibling>>,
    problem: Option<Problem>,
    region: Option<String>,
    behind: Option<u64>,
}

impl Answer {
    fn of(self, operation: &Operation) -> Self {
        match (self, operation) {
            (Self::Written { context }, Operation::Delete { .. }) => Self::Written {
                context: context.of_delete(),
            },
            (answer, _) => answer,
        }
    }

    /// Decodes one line of an answer.
    pub(crate) fn decode(line: &[u8]) -> Result<(Self, Served), String> {
        let mut head: Line = serde_json::from_slice(line).map_err(|error| error.to_string())?;
        let revision = head.revision.or_else(|| revision_of(head.etag.as_deref()?));
        head.context = head.context.or(revision.map(Context::at));
        let context = || {
            head.context
                .clone()
                .ok_or_else(|| format!("status {} without a context", head.status))
        };
        let served = Served {
            region: head.region,
            behind: head.behind.map(Duration::from_secs),
        };
        let value_of = |sibling: Sibling, context: &Context| Value {
            region: served.region.clone(),
            ..sibling.into_value(context, &HeaderMap::new())
        };
        let answer = match head.status {
            204 => Self::Written { context: context()? },
            200 => {
                let value: Sibling = serde_json::from_slice(line).map_err(|error| error.to_string())?;
                Self::Read(Read::One(value_of(value, &context()?)))
            }
            300 => {
                let context = context()?;
                let siblings = head
                    .siblings
                    .filter(|siblings| !siblings.is_empty())
                    .ok_or("status 300 without siblings")?;
                let values = siblings.into_iter().map(|sibling| value_of(sibling, &context));
                Self::Read(Read::Siblings(values.collect()))
            }
            404 if head.context.is_some() => Self::Read(Read::None { context: context()? }),
            status => head
                .problem
                .map(Self::Failed)
                .ok_or_else(|| format!("status {status} without a problem"))?,
        };
        Ok((answer, served))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operation_is_encoded_as_one_json_line() {
        let put = Operation::Put {
            bucket: "b".into(),
            key: vec![0xff],
            value: Bytes::from_static(b"hi"),
            content_type: None,
            meta: BTreeMap::new(),
            ttl: Some(Duration::from_secs(2)),
            context: Some(Context::new("t")),
        };
        let line = serde_json::to_string(&put).expect("serializable");
        assert_eq!(
            line,
            r#"{"op":"put","bucket":"b","key_base64":"/w==","value":"aGk=","ttl":"2000ms","context":"t"}"#
        );
    }

    #[test]
    fn answers_are_decoded_by_status() {
        let decode = |line: &str| Answer::decode(line.as_bytes()).map(|(answer, _)| answer);
        assert_eq!(
            decode(r#"{"status":204,"context":"c"}"#),
            Ok(Answer::Written {
                context: Context::new("c")
            })
        );
        let Ok(Answer::Read(Read::One(value))) =
            decode(r#"{"status":200,"value":"aGk=","content_type":"text/plain","context":"c"}"#)
        else {
            panic!("a value was expected");
        };
        assert_eq!(value.bytes, "hi");
        let siblings = r#"{"status":300,"siblings":[{"value":"YQ=="},{"value":"Yg=="}],"context":"c"}"#;
        assert!(matches!(decode(siblings), Ok(Answer::Read(Read::Siblings(values))) if values.len() == 2));
        let refused = r#"{"status":400,"problem":{"type":"malformed","title":"Malformed","status":400}}"#;
        assert!(matches!(decode(refused), Ok(Answer::Failed(problem)) if problem.status == 400));
        for bad in [
            "",
            "{}",
            r#"{"status":200,"context":"c"}"#,
            r#"{"status":300,"siblings":[],"context":"c"}"#,
        ] {
            assert!(decode(bad).is_err(), "{bad}");
        }
    }
}
