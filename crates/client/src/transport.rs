//! Sends requests and retries them where that is safe. Once an attempt may have written, the outcome stays unknown.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use annulus_api::Consistency;
use bytes::Bytes;
use http::{
    HeaderMap, HeaderValue, Request, StatusCode,
    header::{AUTHORIZATION, RETRY_AFTER},
};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use rand::RngExt;
use serde::de::DeserializeOwned;

use crate::{
    call::{Call, Kind},
    credentials::{Credentials, failed_handshake},
    error::{Cause, Error},
    nodes::{Node, Nodes},
    once::Kinds,
    owners::Owners,
    pool::Pool,
    problem::{Outcome, Problem},
    turns::Turns,
};

/// Maximum length of an answer. The largest regular one is 64 siblings of 1 MiB in base64, which is 86 MiB.
pub(crate) const MAX_ANSWER_BYTES: usize = 256 << 20;
/// Extra time for the node's own timeout error to arrive.
const GRACE: Duration = Duration::from_secs(1);
/// Statuses after which the same request may succeed later.
pub(crate) const TRANSIENT: [u16; 4] = [429, 502, 503, 504];
/// The pause for a `Retry-After` that is not a number of seconds.
const UNREADABLE_RETRY_AFTER: Duration = Duration::from_secs(1);

pub(crate) struct Reply {
    pub(crate) operation: String,
    pub(crate) node: String,
    /// The node's number in [`Nodes`].
    pub(crate) node_index: usize,
    pub(crate) attempts: u32,
    /// Whether a refused write may have taken effect, considering all attempts. `None` for reads.
    pub(crate) outcome: Option<Outcome>,
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
    /// The body of a successful answer to [`Kind::Stream`]. Then `body` is empty.
    pub(crate) stream: Option<Incoming>,
}

#[derive(Clone, Debug)]
pub(crate) struct RetryPolicy {
    pub(crate) deadline: Duration,
    /// Time limit for one attempt, so that a node that hangs does not use up the whole deadline.
    pub(crate) attempt: Duration,
    pub(crate) attempts: u32,
    /// The pause after the first round of attempts, and the longest one. It doubles each round, and half of it is random.
    pub(crate) pause: (Duration, Duration),
}

/// See [`Builder::on_unreached`](crate::Builder::on_unreached).
pub(crate) type OnUnreached = fn(&str, &[String]);

pub(crate) struct Transport {
    pub(crate) nodes: Nodes,
    pub(crate) owners: Owners,
    pub(crate) kinds: Kinds,
    pub(crate) policy: RetryPolicy,
    pub(crate) update_turns: Turns,
    pub(crate) credentials: Arc<Credentials>,
    on_unreached: Option<OnUnreached>,
    pool: Pool,
}

impl Transport {
    pub(crate) fn new(
        nodes: Nodes,
        policy: RetryPolicy,
        credentials: Arc<Credentials>,
        on_unreached: Option<OnUnreached>,
    ) -> Arc<Self> {
        let pool = Pool::new(credentials.tls.clone(), policy.attempt);
        Arc::new(Self {
            nodes,
            owners: Owners::default(),
            kinds: Kinds::default(),
            policy,
            update_turns: Turns::default(),
            credentials,
            on_unreached,
            pool,
        })
    }

    pub(crate) async fn call(&self, call: Call) -> Result<Reply, Error> {
        let end = Instant::now() + call.deadline.unwrap_or(self.policy.deadline);
        let mut tried = Vec::new();
        let mut outcome = matches!(call.kind, Kind::Write | Kind::GuardedWrite).then_some(Outcome::None);
        let (mut attempts, mut round) = (0, 0);
        loop {
            let owner = match attempts {
                0 => self.owner(&call),
                _ => None,
            };
            let Some((index, node)) = owner.or_else(|| self.nodes.next(&tried)) else {
                tried.clear();
                continue;
            };
            tried.push(index);
            attempts += 1;
            let attempt = self.attempt(node, &call, end).await;
            match &attempt {
                Ok(_) => self.nodes.answered(index),
                Err(_) => self.nodes.failed(index),
            }
            if let Ok(reply) = &attempt {
                self.learn(&call, reply);
            }
            if outcome.is_some() && may_have_written(&attempt) {
                outcome = Some(Outcome::Unknown);
            } else if call.once_in.is_some() && attempt.as_ref().is_ok_and(is_remembered_refusal) {
                outcome = Some(Outcome::None);
            }
            let done = attempts >= call.attempts.unwrap_or(self.policy.attempts);
            let pause = match &attempt {
                Ok(reply) if !is_transient(reply.status) => Duration::MAX,
                Ok(reply) => self.pause(round).max(retry_after(&reply.headers)),
                // Try the other nodes immediately, and pause only after all of them have failed.
                Err(_) if tried.len() < self.nodes.urls().count() => Duration::ZERO,
                Err(_) => self.pause(round),
            };
            let mut goes_on = !done
                && Instant::now().checked_add(pause).is_some_and(|next| next < end)
                && (call.may_retry(outcome) || self.would_recognise(&call, end).await);
            if goes_on && !pause.is_zero() {
                round += 1;
                tokio::time::sleep(pause).await;
            }
            // If this process was frozen, the nodes may have forgotten the idempotency key.
            goes_on &= call.once_in.is_none() || Instant::now() < end;
            if !goes_on {
                return match attempt {
                    Ok(reply) => Ok(Reply {
                        node_index: index,
                        attempts,
                        outcome,
                        ..reply
                    }),
                    Err(cause) => Err(Error::at(&call.operation, &node.url, cause)
                        .with_attempts(attempts)
                        .with_outcome(outcome)),
                };
            }
        }
    }

    /// Returns only a successful answer.
    pub(crate) async fn succeed(&self, call: Call) -> Result<Reply, Error> {
        self.call(call).await?.expect_success()
    }

    /// Returns the document of a successful answer.
    pub(crate) async fn json<T: DeserializeOwned>(&self, call: Call) -> Result<T, Error> {
        self.call(call).await?.expect_json()
    }

    pub(crate) async fn fetch<T: DeserializeOwned>(&self, operation: &str, path: &str) -> Result<T, Error> {
        self.json(Call::get(operation, path)).await
    }

    /// Changes a bucket or a link, and reports the nodes that have not confirmed it.
    pub(crate) async fn change(&self, call: Call) -> Result<Reply, Error> {
        let reply = self.succeed(call).await?;
        if let Some(report) = self.on_unreached
            && let names @ [_, ..] = &reply.unreached()[..]
        {
            report(&reply.operation, names);
        }
        Ok(reply)
    }

    fn learn(&self, call: &Call, reply: &Reply) {
        let bucket = call.once_in.as_deref().or_else(|| call.bucket());
        if let Some((bucket, kind)) = bucket.zip(reply.consistency()) {
            self.kinds.learn(bucket, kind);
        }
    }

    fn owner(&self, call: &Call) -> Option<(usize, &Node)> {
        let owner = if self.kinds.is_strong(call.bucket()?) {
            self.owners.leader(&call.path)?
        } else {
            self.owners
                .best(&call.path, call.kind == Kind::Read, || self.nodes.take_turn())?
        };
        self.nodes.healthy(owner)
    }

    /// Sends the request again if its credentials are refused, and their files have new ones.
    pub(crate) async fn attempt(&self, node: &Node, call: &Call, end: Instant) -> Result<Reply, Cause> {
        let is_private = node.is_private || self.credentials.given.is_network_private;
        loop {
            let limit = call.timeout.map_or(self.policy.attempt, |timeout| timeout + GRACE);
            let limit = limit.min(end.saturating_duration_since(Instant::now()));
            let token = self
                .credentials
                .authorization()
                .filter(|value| is_private || is_of_backup(value));
            let reply = tokio::time::timeout(limit, self.send(node, call, token.clone())).await;
            let reply = reply.unwrap_or(Err(Cause::TimedOut(limit)))?;
            match reply.status {
                StatusCode::UNAUTHORIZED if self.finds_other_credentials(token, end).await => continue,
                StatusCode::UNAUTHORIZED => {}
                // These say nothing about the token.
                status if status.is_server_error() || call.kind == Kind::Probe => {}
                _ => self.credentials.on_accepted(),
            }
            return Ok(reply);
        }
    }

    async fn finds_other_credentials(&self, refused: Option<HeaderValue>, end: Instant) -> bool {
        match refused {
            _ if self.pool.renew(&self.credentials) => true,
            Some(token) => self.credentials.finds_another_token(&token, end).await,
            None => false,
        }
    }

    async fn send(&self, node: &Node, call: &Call, authorization: Option<HeaderValue>) -> Result<Reply, Cause> {
        let mut request = Request::new(Full::new(call.body.clone()));
        *request.method_mut() = call.method.clone();
        *request.uri_mut() = node
            .uri(&call.path)
            .map_err(|error| Cause::Invalid(error.to_string()))?;
        *request.headers_mut() = call.headers.clone();
        request
            .headers_mut()
            .extend(authorization.map(|value| (AUTHORIZATION, value)));
        let response = self
            .pool
            .request(request)
            .await
            .map_err(|error| match failed_handshake(&error) {
                Some(why) => {
                    self.pool.renew(&self.credentials);
                    Cause::Unreachable(why)
                }
                None if error.is_connect() => Cause::Unreachable(innermost(&error)),
                None => Cause::Lost(innermost(&error)),
            })?;
        let (parts, body) = response.into_parts();
        let (body, stream) = if call.kind == Kind::Stream && parts.status.is_success() {
            (Bytes::new(), Some(body))
        } else {
            let body = Limited::new(body, MAX_ANSWER_BYTES).collect().await;
            let body = body.map_err(|error| Cause::Lost(innermost(error.as_ref())))?;
            (body.to_bytes(), None)
        };
        Ok(Reply {
            operation: call.operation.clone(),
            node: node.url.clone(),
            node_index: 0,
            attempts: 1,
            outcome: None,
            status: parts.status,
            headers: parts.headers,
            body,
            stream,
        })
    }

    /// Exponential back-off. Half of it is random, so that clients that failed together do not retry together.
    pub(crate) fn pause(&self, round: u32) -> Duration {
        let (first, longest) = self.policy.pause;
        let whole = first
            .saturating_mul(1_u32.checked_shl(round).unwrap_or(u32::MAX))
            .min(longest);
        whole.mul_f64(rand::rng().random_range(0.5..=1.0))
    }
}

fn is_transient(status: StatusCode) -> bool {
    TRANSIENT.contains(&status.as_u16())
}

/// Whether a strong bucket has refused the condition of a write. All attempts with the same idempotency key get that answer.
fn is_remembered_refusal(reply: &Reply) -> bool {
    reply.status == StatusCode::PRECONDITION_FAILED
        && (reply.consistency() == Some(Consistency::Strong)
            || Problem::decode(reply.status, &reply.body).number("line").is_some())
}

fn may_have_written(attempt: &Result<Reply, Cause>) -> bool {
    match attempt {
        Ok(reply) if reply.status.is_success() => false,
        Ok(reply) => Problem::decode(reply.status, &reply.body).write_outcome() == Outcome::Unknown,
        Err(Cause::Unreachable(_) | Cause::Invalid(_)) => false,
        Err(_) => true,
    }
}

pub(crate) fn retry_after(headers: &HeaderMap) -> Duration {
    let Some(value) = headers.get(RETRY_AFTER) else {
        return Duration::ZERO;
    };
    value
        .to_str()
        .ok()
        .and_then(|text| text.trim().parse().ok())
        .map_or(UNREADABLE_RETRY_AFTER, Duration::from_secs)
}

/// The innermost source of an error. It says what happened ("Connection refused"), the outer ones only add context.
pub(crate) fn innermost(error: &(dyn std::error::Error + 'static)) -> String {
    let mut error = error;
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

/// Whether an `Authorization` header has the token of `annulus backup serve`.
fn is_of_backup(authorization: &HeaderValue) -> bool {
    let token = authorization.as_bytes().strip_prefix(b"Bearer ");
    token.is_some_and(|token| token.starts_with(annulus_api::BACKUP_TOKEN_PREFIX.as_bytes()))
}
