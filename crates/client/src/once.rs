//! Makes a write to a strong bucket take effect once, however often it is sent. Eventual buckets recognise no retry, so the client
//! must know which kind a bucket is.

use std::{
    collections::HashMap,
    sync::{PoisonError, RwLock},
    time::{Duration, Instant},
};

use annulus_api::{Bucket, Consistency};
use http::{HeaderValue, Method, StatusCode};
use rand::RngExt;

use crate::{
    call::Call,
    error::Error,
    options::Options,
    transport::{Reply, Transport},
};

const KEY: &str = "idempotency-key";
const TTL: &str = "idempotency-ttl";

/// An answer is remembered so much longer than the call may last, because the last attempt may be delayed on its way.
const MARGIN: Duration = Duration::from_secs(30);
/// Nodes remember an answer for at most 24 hours, so no call may last longer than this.
const LONGEST_CALL: Duration = Duration::from_secs(23 * 3600);
/// Time for a node to show a declaration, which it has in memory.
const QUESTION_LIMIT: Duration = Duration::from_secs(2);
/// With more buckets, the client forgets all of them, and learns them again.
const MAX_BUCKETS: usize = 10_000;

/// The kind that each bucket had in the last answer about it.
#[derive(Default)]
pub(crate) struct Kinds(RwLock<HashMap<String, Consistency>>);

impl Kinds {
    pub(crate) fn of(&self, bucket: &str) -> Option<Consistency> {
        let kinds = self.0.read().unwrap_or_else(PoisonError::into_inner);
        kinds.get(bucket).copied()
    }

    pub(crate) fn is_strong(&self, bucket: &str) -> bool {
        self.of(bucket) == Some(Consistency::Strong)
    }

    pub(crate) fn learn(&self, bucket: &str, kind: Consistency) {
        if self.of(bucket) == Some(kind) {
            return;
        }
        let mut kinds = self.0.write().unwrap_or_else(PoisonError::into_inner);
        if kinds.len() >= MAX_BUCKETS {
            kinds.clear();
        }
        kinds.insert(bucket.to_owned(), kind);
    }

    pub(crate) fn learn_declaration(&self, bucket: &str, declaration: &Bucket) {
        self.learn(bucket, declaration.consistency.unwrap_or(Consistency::Eventual));
    }
}

/// 128 random bits as text.
pub(crate) fn random_id() -> String {
    format!("{:032x}", rand::rng().random::<u128>())
}

impl Transport {
    /// Gives a write to this bucket its idempotency key, unless it would be of no use.
    pub(crate) fn identify(&self, mut call: Call, bucket: &str, options: &Options) -> Result<Call, Error> {
        let deadline = call.deadline.unwrap_or(self.policy.deadline).min(LONGEST_CALL);
        let key = match &options.idempotency_key {
            Some(key) => key.clone(),
            None if self.kinds.of(bucket) == Some(Consistency::Eventual) => return Ok(call),
            None => {
                let ttl = HeaderValue::try_from(format!("{}s", (deadline + MARGIN).as_secs()));
                call.headers.insert(TTL, ttl.expect("digits and a letter are valid"));
                random_id()
            }
        };

        call.deadline = Some(deadline);
        call.once_in = Some(bucket.to_owned());
        call.header(KEY, "idempotency key", Some(&key))
    }

    /// Whether the nodes would recognise a write that may have taken effect, if it is sent again.
    pub(crate) async fn would_recognise(&self, call: &Call, end: Instant) -> bool {
        let Some(bucket) = &call.once_in else {
            return false;
        };
        let was_strong = self.kinds.is_strong(bucket);
        // If the bucket has become eventual since, the condition still prevents a second write.
        if was_strong && call.has_condition() {
            return true;
        }
        let Ok(question) = Call::named(call.operation.clone(), Method::GET, "bucket", bucket) else {
            return false;
        };
        // Most buckets are eventual, and their errors must not come much later because of this question.
        let rounds = if was_strong { self.policy.attempts } else { 1 };
        for round in 1..=rounds {
            if let Some(kind) = self.ask_each_node(&question, end).await {
                self.kinds.learn(bucket, kind);
                return kind == Consistency::Strong;
            }
            let pause = self.pause(round);
            if round == rounds || Instant::now() + pause >= end {
                break;
            }
            tokio::time::sleep(pause).await;
        }
        false
    }

    async fn ask_each_node(&self, question: &Call, end: Instant) -> Option<Consistency> {
        let mut tried = Vec::new();
        while let Some((index, node)) = self.nodes.next(&tried) {
            tried.push(index);
            let end = end.min(Instant::now() + QUESTION_LIMIT);
            if let Some(kind) = self.attempt(node, question, end).await.ok().as_ref().and_then(declared) {
                return Some(kind);
            }
        }
        None
    }
}

/// What the answer to a GET of a declaration says.
fn declared(reply: &Reply) -> Option<Consistency> {
    if reply.status == StatusCode::NOT_FOUND {
        return Some(Consistency::Eventual);
    }
    let bucket: Bucket = reply.expect_json().ok()?;
    Some(bucket.consistency.unwrap_or(Consistency::Eventual))
}
