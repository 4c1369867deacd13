//! All error responses of the API. Each failure maps to one status and one problem type (RFC 9457).
//!
//! `docs/errors.md` has a row for each [`Kind`], and a test compares the two.

use std::{
    borrow::Cow,
    fmt::Write as _,
    time::{Duration, SystemTime},
};

use annulus_coordinator::{Failure, Outcome};
use annulus_gateway::Refusal;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use http::{HeaderValue, StatusCode, header};
use serde::{Serialize, Serializer, ser::SerializeMap as _};
use serde_json::{Value, json};

use crate::response::{self, Body, Response};

/// The result of a route.
pub(crate) type Handled = Result<Response, Problem>;

/// A problem type: its slug, which never changes, its status and its title.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Kind {
    slug: &'static str,
    status: StatusCode,
    title: &'static str,
}

macro_rules! kinds {
    ($($name:ident = $slug:literal, $status:ident, $title:literal;)*) => {
        $(pub(crate) const $name: Kind = Kind { slug: $slug, status: StatusCode::$status, title: $title };)*
        #[cfg(test)]
        const ALL: &[Kind] = &[$($name),*];
    };
}

kinds! {
    MALFORMED_REQUEST = "malformed-request", BAD_REQUEST, "The request is not valid HTTP";
    INVALID_KEY = "invalid-key", BAD_REQUEST, "The key is not valid";
    INVALID_BUCKET = "invalid-bucket", BAD_REQUEST, "The bucket name is not valid";
    INVALID_PARAMETER = "invalid-parameter", BAD_REQUEST, "A parameter is not valid";
    UNKNOWN_PARAMETER = "unknown-parameter", BAD_REQUEST, "The parameter does not exist";
    INVALID_HEADER = "invalid-header", BAD_REQUEST, "A header is not valid";
    INVALID_CONTEXT = "invalid-context", BAD_REQUEST, "The Annulus-Context cannot be used for this request";
    INVALID_SESSION = "invalid-session", BAD_REQUEST, "The Annulus-Session cannot be used for this request";
    INVALID_FEED_TOKEN = "invalid-feed-token", BAD_REQUEST, "The token cannot be used for this feed";
    INVALID_JSON = "invalid-json", BAD_REQUEST, "The JSON is not valid";
    TLS_REQUIRED = "tls-required", BAD_REQUEST, "The port needs TLS";
    UNAUTHENTICATED = "unauthenticated", UNAUTHORIZED, "The request has no valid credentials";
    FORBIDDEN = "forbidden", FORBIDDEN, "The client may not do this";
    CROSS_SITE = "cross-site", FORBIDDEN, "Pages of other sites cannot write";
    FOREIGN_HOST = "foreign-host", FORBIDDEN, "The node does not know this name";
    NO_SUCH_KEY = "no-such-key", NOT_FOUND, "The key holds no value";
    NO_SUCH_BUCKET = "no-such-bucket", NOT_FOUND, "The bucket is not declared";
    NO_SUCH_CONSUMER = "no-such-consumer", NOT_FOUND, "There is no such consumer";
    NO_SUCH_LINK = "no-such-link", NOT_FOUND, "There is no such link";
    NO_SUCH_ACCOUNT = "no-such-account", NOT_FOUND, "There is no such account";
    NO_SUCH_ROUTE = "no-such-route", NOT_FOUND, "Nothing is served at this path";
    METHOD_NOT_ALLOWED = "method-not-allowed", METHOD_NOT_ALLOWED, "The path does not support this method";
    NO_SUCH_RING_CHANGE = "no-such-ring-change", NOT_FOUND, "There is no such change of the ring";
    RING_CONFLICT = "ring-conflict", CONFLICT, "The ring cannot be changed now";
    CERTIFICATE_IN_USE = "certificate-in-use", CONFLICT, "A node cannot revoke its own certificate";
    FEED_TOKEN_TOO_OLD = "feed-token-too-old", GONE, "The changes after this token are no longer known";
    BUCKET_HOLDS_KEYS = "bucket-holds-keys", CONFLICT, "The bucket holds keys";
    NEEDS_CONFIRMATION = "needs-confirmation", CONFLICT, "The change would drop copies";
    PARTLY_UNDONE = "partly-undone", CONFLICT, "A restore has undone a part of this write";
    STANDBY = "standby", CONFLICT, "The bucket is a standby";
    STRONG_FOLLOWER = "strong-follower", CONFLICT, "A strong bucket cannot follow another cluster";
    WRONG_OPERATION = "wrong-operation", BAD_REQUEST, "The bucket does not support this operation";
    LIMIT_REACHED = "limit-reached", CONFLICT, "A limit has been reached";
    UNRESOLVED_SIBLINGS = "unresolved-siblings", CONFLICT, "The key has several values";
    TOO_MANY_SIBLINGS = "too-many-siblings", CONFLICT, "The key has too many siblings";
    CONTENDED = "contended", CONFLICT, "Another write came at the same time";
    CONDITION_FAILED = "condition-failed", PRECONDITION_FAILED, "The condition does not hold";
    IDEMPOTENCY_KEY_REUSED = "idempotency-key-reused", UNPROCESSABLE_ENTITY, "The Idempotency-Key belongs to another request";
    EARLIER_LINE_FAILED = "earlier-line-failed", FAILED_DEPENDENCY, "An earlier line of the batch has failed";
    NOT_IN_RANGE = "not-in-range", RANGE_NOT_SATISFIABLE, "The value does not have these bytes";
    LENGTH_REQUIRED = "length-required", LENGTH_REQUIRED, "The length of the body is missing";
    VALUE_TOO_LARGE = "value-too-large", PAYLOAD_TOO_LARGE, "The value is too large";
    URI_TOO_LONG = "uri-too-long", URI_TOO_LONG, "The request target is too long";
    UNSUPPORTED_CONTENT_TYPE = "unsupported-content-type", UNSUPPORTED_MEDIA_TYPE, "The content type is not supported";
    UNSUPPORTED_CONTENT_ENCODING = "unsupported-content-encoding", UNSUPPORTED_MEDIA_TYPE, "Encoded bodies are not supported";
    UNSUPPORTED_EXPECTATION = "unsupported-expectation", EXPECTATION_FAILED, "The expectation is not supported";
    HEADERS_TOO_LARGE = "headers-too-large", REQUEST_HEADER_FIELDS_TOO_LARGE, "The headers are too large";
    OVERLOADED = "overloaded", TOO_MANY_REQUESTS, "The node is overloaded";
    ACCOUNT_LIMIT = "account-limit", TOO_MANY_REQUESTS, "The account has reached a limit";
    DAMAGED_RECORD = "damaged-record", INTERNAL_SERVER_ERROR, "A stored record is damaged";
    UNEXPECTED_ANSWER = "unexpected-answer", INTERNAL_SERVER_ERROR, "The node gave an unexpected answer";
    QUORUM_UNREACHABLE = "quorum-unreachable", SERVICE_UNAVAILABLE, "The quorum cannot be met";
    SESSION_BEHIND = "session-behind", SERVICE_UNAVAILABLE, "The replicas are behind the session";
    NOT_READY = "not-ready", SERVICE_UNAVAILABLE, "The node is not ready";
    STORAGE_UNAVAILABLE = "storage-unavailable", SERVICE_UNAVAILABLE, "The node cannot write to its disk";
    TOO_MANY_CONNECTIONS = "too-many-connections", SERVICE_UNAVAILABLE, "The node has too many connections";
    DEADLINE_PASSED = "deadline-passed", GATEWAY_TIMEOUT, "The deadline passed";
}

impl Kind {
    /// Creates a problem of this type. `detail` explains this case to a person.
    pub(crate) fn because(self, detail: impl Into<Cow<'static, str>>) -> Problem {
        Problem {
            kind: self,
            detail: detail.into(),
            facts: Vec::new(),
            headers: Vec::new(),
            retry_seconds: 1,
        }
    }
}

/// An error response. Its facts are members that programs can read.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Problem {
    kind: Kind,
    detail: Cow<'static, str>,
    facts: Vec<(&'static str, Value)>,
    headers: Vec<(http::HeaderName, HeaderValue)>,
    /// When to retry, if the problem is likely to pass.
    retry_seconds: u8,
}

impl Problem {
    /// Adds a fact. It replaces an earlier one of the same name.
    pub(crate) fn fact(mut self, name: &'static str, value: impl Into<Value>) -> Self {
        self.facts.retain(|(earlier, _)| *earlier != name);
        self.facts.push((name, value.into()));
        self
    }

    /// Adds `Annulus-Region` if the bucket has regions.
    pub(crate) fn in_region(self, region: Option<&str>) -> Problem {
        match region.and_then(response::region_value) {
            Some(value) => self.header(response::REGION, value),
            None => self,
        }
    }

    /// Adds a header to the response.
    pub(crate) fn header(mut self, name: http::HeaderName, value: HeaderValue) -> Self {
        self.headers.push((name, value));
        self
    }

    /// Names the line of an atomic batch, from 1.
    pub(crate) fn in_line(mut self, line: usize) -> Self {
        self.detail = format!("line {line}: {}", self.detail).into();
        self.fact("line", line).outcome(Outcome::None)
    }

    /// Adds what the client should do.
    pub(crate) fn advise(mut self, advice: &str) -> Self {
        self.detail = format!("{}; {advice}", self.detail).into();
        self
    }

    pub(crate) fn outcome(self, outcome: Outcome) -> Self {
        let outcome = match outcome {
            Outcome::None => "none",
            Outcome::Unknown => "unknown",
        };
        self.fact("outcome", outcome)
    }

    pub(crate) fn detail(&self) -> &str {
        &self.detail
    }

    /// Whether the node had too much to do. A refusal because of an account's limits is none.
    pub(crate) fn is_overload(&self) -> bool {
        self.kind.slug == OVERLOADED.slug
    }

    pub(crate) fn status(&self) -> StatusCode {
        self.kind.status
    }

    /// Sets the time after which the client should retry.
    pub(crate) fn retry_after(mut self, pause: Duration) -> Self {
        self.retry_seconds = pause.as_secs_f64().ceil() as u8;
        self
    }

    /// The time after which the client should retry.
    pub(crate) fn pause(&self) -> Duration {
        Duration::from_secs(self.retry_seconds.into())
    }

    /// Whether the same request may succeed later.
    pub(crate) fn is_likely_to_pass(&self) -> bool {
        matches!(
            self.kind.status,
            StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT
        )
    }

    /// The value of `Retry-After`, in seconds, for problems that are likely to pass.
    fn retry_after_header(&self) -> Option<HeaderValue> {
        matches!(
            self.kind.status,
            StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE
        )
        .then(|| HeaderValue::from(u16::from(self.retry_seconds)))
    }

    pub(crate) fn into_response(self) -> Response {
        let mut response = response::typed(
            self.status(),
            "application/problem+json",
            Body::full(response::to_json(&self)),
        );
        let headers = response.headers_mut();
        if let Some(seconds) = self.retry_after_header() {
            headers.insert(header::RETRY_AFTER, seconds);
        }
        headers.extend(self.headers);
        response
    }

    /// The bytes of a complete HTTP/1.1 response that closes the connection. For errors that occur before hyper has
    /// parsed a request.
    pub(crate) fn to_last_response(&self) -> Bytes {
        let status = self.status();
        let reason = status.canonical_reason().unwrap_or_default();
        let date = httpdate::fmt_http_date(SystemTime::now());
        let body = response::to_json(self);
        let mut head = format!(
            "HTTP/1.1 {} {reason}\r\ncontent-type: application/problem+json\r\n",
            status.as_u16()
        );
        // Writing to a String cannot fail.
        if self.retry_after_header().is_some() {
            let _ = write!(head, "retry-after: {}\r\n", self.retry_seconds);
        }
        let _ = write!(
            head,
            "content-length: {}\r\nconnection: close\r\ndate: {date}\r\n\r\n",
            body.len()
        );
        let mut bytes = head.into_bytes();
        bytes.extend_from_slice(&body);
        bytes.into()
    }
}

impl Serialize for Problem {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(4 + self.facts.len()))?;
        map.serialize_entry("type", &format_args!("urn:annulus:problem:{}", self.kind.slug))?;
        map.serialize_entry("title", self.kind.title)?;
        map.serialize_entry("status", &self.kind.status.as_u16())?;
        map.serialize_entry("detail", &self.detail)?;
        for (name, value) in &self.facts {
            map.serialize_entry(name, value)?;
        }
        map.end()
    }
}

pub(crate) fn not_ready(detail: String, reason: String) -> Problem {
    NOT_READY.because(detail).fact("reason", reason).outcome(Outcome::None)
}

impl From<Refusal> for Problem {
    fn from(refusal: Refusal) -> Self {
        let of_credentials = refusal.of_credentials().unwrap_or_default();
        let problem = match refusal {
            Refusal::Failed(failure) => return failure.into(),
            Refusal::Unexpected => return unexpected(),
            Refusal::SeveralCredentials => {
                return INVALID_HEADER.because(of_credentials).fact("header", "authorization");
            }
            Refusal::KeptWriting(outcome) => {
                return DEADLINE_PASSED
                    .because("others kept writing this key; retry")
                    .outcome(outcome);
            }
            Refusal::NotServing => {
                return NOT_READY.because("this node does not serve; the reason is told only to clients that it knows");
            }
            Refusal::TlsRequired => TLS_REQUIRED.because(of_credentials),
            Refusal::Overloaded(pause) => OVERLOADED
                .because("too many requests are in progress; nothing was done, so retry")
                .retry_after(pause),
            Refusal::TooManyFeeds(limit) => {
                let detail = format!(
                    "{limit} requests wait for changes on this node, which is the most that it allows; nothing was done, so close some \
                     or use another node"
                );
                OVERLOADED.because(detail).fact("limit", limit)
            }
            Refusal::AccountLimit {
                name,
                limit,
                what,
                wait,
            } => ACCOUNT_LIMIT
                .because(format!(
                    "account {name} may have {limit} {what} at each node; nothing was done"
                ))
                .fact("limit", limit.get())
                .retry_after(wait),
            Refusal::CertificateInUse => CERTIFICATE_IN_USE.because(
                "this node uses that certificate; give the node a new one first, or send the request to another node",
            ),
        };
        problem.outcome(Outcome::None)
    }
}

/// The node's answer does not match the request. This is a bug, but the client still gets a response.
pub(crate) fn unexpected() -> Problem {
    UNEXPECTED_ANSWER.because("the node's answer does not match the request; this is a bug, please report it")
}

impl From<Failure> for Problem {
    fn from(failure: Failure) -> Self {
        let detail = failure.to_string();
        match failure {
            Failure::Invalid { parameter, .. } => INVALID_PARAMETER.because(detail).fact("parameter", parameter),
            Failure::InvalidContext { .. } => INVALID_CONTEXT.because(detail),
            Failure::InvalidSession { .. } => INVALID_SESSION.because(detail),
            Failure::InvalidFeedToken { .. } => INVALID_FEED_TOKEN.because(detail),
            Failure::FeedTokenTooOld { .. } | Failure::FeedRestored => FEED_TOKEN_TOO_OLD.because(detail),
            Failure::FeedUnavailable { .. } => NOT_READY.because(detail).outcome(Outcome::None),
            Failure::SessionBehind {
                partition,
                missing,
                answered,
                n,
            } => {
                let advice = format!(
                    "{detail}; retry, read the key again for a new context, or start a new session with \
                     `Annulus-Session: new`, which may not see these writes yet"
                );
                SESSION_BEHIND
                    .because(advice)
                    .fact("partition", partition)
                    .fact("missing", missing)
                    .fact("answered", answered)
                    .fact("n", n)
                    .outcome(Outcome::None)
                    .header(response::REPLICAS, response::replicas(answered, n))
            }
            Failure::NoSuchBucket { bucket } => NO_SUCH_BUCKET.because(detail).fact("bucket", bucket),
            Failure::NoSuchConsumer { name } => NO_SUCH_CONSUMER.because(detail).fact("consumer", name),
            Failure::NoSuchLink { name } => NO_SUCH_LINK.because(detail).fact("link", name),
            Failure::Standby { bucket, link } => STANDBY
                .because(detail)
                .fact("bucket", bucket)
                .fact("link", link)
                .outcome(Outcome::None),
            Failure::NoSuchAccount { name } => NO_SUCH_ACCOUNT.because(detail).fact("account", name),
            Failure::Unauthenticated { .. } => UNAUTHENTICATED.because(detail).outcome(Outcome::None).header(
                header::WWW_AUTHENTICATE,
                HeaderValue::from_static("Bearer realm=\"annulus\""),
            ),
            Failure::Forbidden { .. } => FORBIDDEN.because(detail).outcome(Outcome::None),
            Failure::BucketHoldsKeys { bucket, .. } => BUCKET_HOLDS_KEYS.because(detail).fact("bucket", bucket),
            Failure::NeedsConfirmation { bucket, lost } => NEEDS_CONFIRMATION
                .because(format!(
                    "{detail}; nothing was changed; if you want that, add ?confirm=true"
                ))
                .fact("bucket", bucket)
                .fact("lost", lost),
            Failure::PartlyUndone => PARTLY_UNDONE.because(detail),
            Failure::NoSuchRingChange { id } => NO_SUCH_RING_CHANGE.because(detail).fact("id", id),
            Failure::RingConflict { .. } => RING_CONFLICT.because(detail).fact("outcome", "none"),
            Failure::TooManySiblings { siblings, limit } => {
                let advice = format!(
                    "{detail}; read the key, merge its siblings, and write the result with the Annulus-Context of that read"
                );
                TOO_MANY_SIBLINGS
                    .because(advice)
                    .fact("siblings", siblings)
                    .fact("limit", limit)
            }
            Failure::WrongOperation { bucket, .. } => WRONG_OPERATION.because(detail).fact("bucket", bucket),
            Failure::LimitReached { .. } => LIMIT_REACHED.because(detail),
            Failure::ConditionFailed { etag, region } => condition_failed(etag).in_region(region.as_deref()),
            Failure::Contended { .. } => CONTENDED.because(detail).outcome(Outcome::Unknown),
            Failure::LineFailed { line, revision } => condition_failed(revision.map(u128::from)).in_line(line),
            Failure::IdempotencyKeyReused => IDEMPOTENCY_KEY_REUSED.because(detail).outcome(Outcome::None),
            Failure::StrongFollower { bucket } => STRONG_FOLLOWER.because(detail).fact("bucket", bucket),
            Failure::KeysLeftOut { bucket } => STRONG_FOLLOWER
                .because(detail)
                .fact("bucket", bucket)
                .outcome(Outcome::None),
            Failure::NoLeader { outcome, .. } => match outcome {
                Outcome::None => QUORUM_UNREACHABLE.because(detail).outcome(outcome),
                Outcome::Unknown => DEADLINE_PASSED.because(detail).outcome(outcome),
            },
            Failure::QuorumUnreachable {
                required,
                answered,
                n,
                outcome,
            } => QUORUM_UNREACHABLE
                .because(detail)
                .fact("required", required)
                .fact("answered", answered)
                .fact("n", n)
                .outcome(outcome)
                .header(response::REPLICAS, response::replicas(answered, n)),
            Failure::RegionUnreachable {
                region,
                required,
                answered,
                outcome,
            } => QUORUM_UNREACHABLE
                .because(detail)
                .fact("region", region)
                .fact("required", required)
                .fact("answered", answered)
                .outcome(outcome),
            Failure::TimedOut {
                required,
                answered,
                outcome,
            } => DEADLINE_PASSED
                .because(detail)
                .fact("required", required)
                .fact("answered", answered)
                .outcome(outcome),
            Failure::StampBehind { .. } => NOT_READY.because(detail).outcome(Outcome::None),
            Failure::NotReady { reason } => not_ready(detail, reason),
            Failure::StorageUnavailable { .. } => STORAGE_UNAVAILABLE.because(detail).outcome(Outcome::None),
            Failure::Overloaded { .. } => OVERLOADED.because(detail).outcome(Outcome::None),
            Failure::Damaged { .. } => DAMAGED_RECORD.because(detail),
        }
    }
}

/// Refuses a header, and says why.
pub(crate) fn invalid_header(name: impl std::fmt::Display, why: &str) -> Problem {
    let problem = INVALID_HEADER.because(format!("{name}: {why}"));
    problem.fact("header", name.to_string())
}

/// `412` with the key's current entity tag.
pub(crate) fn condition_failed(etag: Option<u128>) -> Problem {
    let Some(etag) = etag else {
        return CONDITION_FAILED
            .because("the key holds no value")
            .fact("etag", Value::Null);
    };
    let text = response::etag_text(etag);
    CONDITION_FAILED
        .because(format!("the key's current entity tag is {text}"))
        .fact("etag", text)
        .header(header::ETAG, response::etag(etag))
}

/// Bytes as JSON: a string if they are UTF-8, otherwise `{"base64":"…"}`.
pub(crate) fn json_bytes(bytes: &[u8]) -> Value {
    match std::str::from_utf8(bytes) {
        Ok(text) => text.into(),
        Err(_) => json!({ "base64": STANDARD.encode(bytes) }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_catalogue_lists_every_problem_type() {
        let catalogue = include_str!("../../../docs/errors.md");
        for kind in ALL {
            let row = format!("| `{}` | `{}` |", kind.slug, kind.status.as_u16());
            assert!(catalogue.contains(&row), "docs/errors.md has no row {row}");
        }
        let rows = catalogue.lines().filter(|line| line.starts_with("| `")).count();
        assert_eq!(
            rows,
            ALL.len(),
            "docs/errors.md has rows for problem types that do not exist"
        );
    }

    #[test]
    fn slugs_are_unique() {
        for (at, kind) in ALL.iter().enumerate() {
            assert!(ALL[..at].iter().all(|other| other.slug != kind.slug), "{}", kind.slug);
        }
    }
}
