//! One request to a cluster, before it is sent. What cannot be sent is refused here.

use std::{fmt::Display, time::Duration};

use bytes::Bytes;
use http::{
    HeaderMap, HeaderValue, Method,
    header::{ACCEPT, CONTENT_TYPE, IF_MATCH, IF_NONE_MATCH, IntoHeaderName},
};
use serde::Serialize;

use crate::{
    answer::CONTEXT,
    error::Error,
    options::{OnUnknown, Options},
    path,
    problem::Outcome,
    value::{Condition, Context},
};

/// The kind of a request, which decides whether a retry is safe.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Asks for the state of a node at this moment. Never retried.
    Probe,
    /// Changes nothing. Always safe to retry.
    Read,
    /// A read whose successful answer is read while it arrives; see [`Reply::stream`](crate::transport::Reply::stream).
    Stream,
    /// A write that may be retried although an attempt may have taken effect.
    Write,
    /// A write that may be retried only while it is certain that no attempt has written anything, or if the nodes recognise the retry.
    GuardedWrite,
}

impl Kind {
    /// The kind of a write without a condition.
    pub(crate) fn of_write(options: &Options) -> Kind {
        match options.on_unknown {
            OnUnknown::Retry => Kind::Write,
            OnUnknown::Report => Kind::GuardedWrite,
        }
    }
}

pub(crate) struct Call {
    /// The name in error messages, such as `PUT photos/cat.jpg`.
    pub(crate) operation: String,
    pub(crate) kind: Kind,
    pub(crate) method: Method,
    pub(crate) path: String,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
    pub(crate) timeout: Option<Duration>,
    /// Overrides [`RetryPolicy::deadline`](crate::transport::RetryPolicy::deadline).
    pub(crate) deadline: Option<Duration>,
    /// Overrides [`RetryPolicy::attempts`](crate::transport::RetryPolicy::attempts).
    pub(crate) attempts: Option<u32>,
    /// The bucket of a write that has an idempotency key.
    pub(crate) once_in: Option<String>,
}

impl Call {
    /// A request without a body, with the client's default limits. `PUT`, `PATCH` and `DELETE` are writes.
    pub(crate) fn new(operation: impl Into<String>, method: Method, path: impl Into<String>) -> Call {
        let writes = matches!(method, Method::PUT | Method::PATCH | Method::DELETE);
        Call {
            operation: operation.into(),
            kind: if writes { Kind::Write } else { Kind::Read },
            headers: HeaderMap::from_iter(method.is_safe().then_some((ACCEPT, HeaderValue::from_static("*/*")))),
            method,
            path: path.into(),
            body: Bytes::new(),
            timeout: None,
            deadline: None,
            attempts: None,
            once_in: None,
        }
    }

    pub(crate) fn get(operation: impl Into<String>, path: impl Into<String>) -> Call {
        Call::new(operation, Method::GET, path)
    }

    /// A request about the bucket, account, link or consumer with this name. All of them have the same rules for names.
    pub(crate) fn named(operation: String, method: Method, what: &str, name: &str) -> Result<Call, Error> {
        let name = path::bucket(name).map_err(|why| Error::invalid(&operation, why.replace("bucket", what)))?;
        Ok(Call::new(operation, method, format!("/v1/{what}s/{name}")))
    }

    /// A request about a key below `root`, such as `/v1/kv`.
    pub(crate) fn of_key(
        verb: impl Display,
        method: Method,
        root: &str,
        bucket: &str,
        key: &[u8],
    ) -> Result<Call, Error> {
        let operation = named(verb, bucket, key);
        let path = path::key(root, bucket, key).map_err(|why| Error::invalid(&operation, why))?;
        Ok(Call::new(operation, method, path))
    }

    /// A `POST` that changes a key.
    pub(crate) fn operation(op: &str, bucket: &str, key: &[u8]) -> Result<Call, Error> {
        let call = Call::of_key(op, Method::POST, KEYS, bucket, key)?;
        Ok(call.writing_to(bucket)?.parameter("op", op))
    }

    /// Refuses to write to the buckets `.` and `..`. Proxies resolve such parts of a path, so the request would reach something else. Keys that
    /// are stored there can still be read and deleted.
    pub(crate) fn writing_to(self, bucket: &str) -> Result<Call, Error> {
        if matches!(bucket, "." | "..") {
            return Err(self.invalid(format!("invalid bucket name {bucket:?}: it has a meaning in paths")));
        }
        Ok(self)
    }

    pub(crate) fn kind(self, kind: Kind) -> Call {
        Call { kind, ..self }
    }

    /// Takes the time limits and the number of attempts from the options.
    pub(crate) fn within(mut self, options: &Options) -> Call {
        (self.timeout, self.deadline, self.attempts) = (options.timeout, options.deadline, options.attempts);
        self
    }

    pub(crate) fn parameter(self, name: &str, value: impl AsRef<[u8]>) -> Call {
        self.optional(name, Some(value))
    }

    /// Adds a parameter if it has a value.
    pub(crate) fn optional(mut self, name: &str, value: Option<impl AsRef<[u8]>>) -> Call {
        if let Some(value) = value {
            path::parameter(&mut self.path, name, value);
        }
        self
    }

    /// Adds a header if it has a value. An error calls it `what`.
    pub(crate) fn header(mut self, name: impl IntoHeaderName, what: &str, value: Option<&str>) -> Result<Call, Error> {
        if let Some(value) = value {
            let value = header(what, value).map_err(|why| self.invalid(why))?;
            self.headers.insert(name, value);
        }
        Ok(self)
    }

    /// Adds the headers for a context and a condition.
    pub(crate) fn guarded(self, context: Option<&Context>, condition: &Condition) -> Result<Call, Error> {
        let causal = context.filter(|context| !context.is_strong());
        let call = self.header(CONTEXT, "context", causal.map(Context::as_str))?;
        match &condition.or_unchanged(context) {
            Condition::Always => Ok(call),
            Condition::Matches(etag) => call.header(IF_MATCH, "entity tag", Some(etag)),
            Condition::Absent => call.header(IF_NONE_MATCH, "entity tag", Some("*")),
        }
    }

    pub(crate) fn has_condition(&self) -> bool {
        self.headers.contains_key(IF_MATCH) || self.headers.contains_key(IF_NONE_MATCH)
    }

    pub(crate) fn body(mut self, media_type: &'static str, body: impl Into<Bytes>) -> Call {
        self.headers.insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
        self.body = body.into();
        self
    }

    pub(crate) fn json(self, document: &impl Serialize) -> Result<Call, Error> {
        let body = serde_json::to_vec(document).map_err(|error| self.invalid(error.to_string()))?;
        Ok(self.body("application/json", body))
    }

    pub(crate) fn invalid(&self, why: impl Into<String>) -> Error {
        Error::invalid(&self.operation, why)
    }

    /// The bucket of a request about a key.
    pub(crate) fn bucket(&self) -> Option<&str> {
        Some(self.path.strip_prefix("/v1/kv/")?.split_once('/')?.0)
    }

    pub(crate) fn may_retry(&self, outcome: Option<Outcome>) -> bool {
        match self.kind {
            Kind::Probe => false,
            Kind::Read | Kind::Stream | Kind::Write => true,
            Kind::GuardedWrite => outcome != Some(Outcome::Unknown),
        }
    }
}

/// The path below which keys are read and written.
pub(crate) const KEYS: &str = "/v1/kv";

/// The name of a request about a key, for error messages.
pub(crate) fn named(verb: impl Display, bucket: &str, key: &[u8]) -> String {
    format!("{verb} {bucket}/{}", key.escape_ascii())
}

pub(crate) fn header(what: &str, value: &str) -> Result<HeaderValue, String> {
    HeaderValue::from_bytes(value.as_bytes()).map_err(|_| format!("{what} {value:?} contains a control character"))
}
