//! Why requests fail, and what became of their writes.

use annulus_causality::Timestamp;

/// What became of the write in a failed request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Nothing was written, and nothing will be.
    None,
    /// The write may have taken effect, or may still do so.
    Unknown,
}

/// Why a request failed. Each variant maps to one HTTP status and one problem type.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// `400`: the value of a parameter is not valid for this bucket or cluster.
    #[error("{parameter}: {detail}")]
    Invalid {
        /// The name of the parameter as the client wrote it.
        parameter: &'static str,
        /// What is wrong, and which values are valid.
        detail: String,
    },
    /// `400`: the `Annulus-Context` is malformed, forged, or belongs to another key or cluster.
    #[error("{detail}")]
    InvalidContext {
        /// What is wrong with it.
        detail: String,
    },
    /// `400`: the `Annulus-Session` is malformed, forged, or belongs to another cluster. Or the session has forgotten too much.
    #[error("{detail}")]
    InvalidSession {
        /// What is wrong with it.
        detail: String,
    },
    /// `400`: the token of a change feed is malformed or forged, or belongs to another bucket, cluster or part.
    #[error("{detail}")]
    InvalidFeedToken {
        /// What is wrong with it.
        detail: String,
    },
    /// `503`: no node can continue the change feed now.
    #[error("{detail}")]
    FeedUnavailable {
        /// Which nodes are missing.
        detail: String,
    },
    /// `410`: the changes after this token are no longer known.
    #[error("{detail}")]
    FeedTokenTooOld {
        /// Why, and what to do.
        detail: String,
    },
    /// A link has read writes of this cluster that the cluster has lost. Only links learn this, as [`NoPage::Restored`](crate::NoPage).
    #[error("this cluster was restored from a backup, and has lost writes that the token covers")]
    FeedRestored,
    /// `503`: enough owners answered, but until the deadline none of them knew all that the session has seen.
    #[error(
        "{answered} of {n} owners answered, but they lack {missing} of the writes that this session or context has seen in partition {partition}"
    )]
    SessionBehind {
        /// The key's partition, as numbered in `/v1/ring`.
        partition: u32,
        /// Writes to any key of the partition that the session has seen and no node that answered knows.
        missing: u64,
        /// The number of owners that answered.
        answered: u8,
        /// The number of owners.
        n: u8,
    },
    /// `404`: the bucket is not declared.
    #[error("bucket {bucket} is not declared")]
    NoSuchBucket {
        /// The name of the bucket.
        bucket: String,
    },
    /// `404`: there is no consumer with this name.
    #[error("there is no consumer {name}")]
    NoSuchConsumer {
        /// The name.
        name: String,
    },
    /// `404`: there is no link with this name.
    #[error("there is no link {name}")]
    NoSuchLink {
        /// The name.
        name: String,
    },
    /// `409`: the bucket is a standby, and takes no writes from clients.
    #[error(
        "bucket {bucket} is a standby of another cluster, and takes no writes; write there, or if that cluster is lost, promote it: annulus link promote {link}"
    )]
    Standby {
        /// The name of the bucket.
        bucket: String,
        /// The link that makes it a standby.
        link: String,
    },
    /// `404`: there is no account with this name.
    #[error("there is no account {name}")]
    NoSuchAccount {
        /// The name.
        name: String,
    },
    /// `401`: the client has no credentials, or they are not valid.
    #[error("{detail}")]
    Unauthenticated {
        /// What is wrong with them.
        detail: String,
    },
    /// `403`: the client lacks a right. This never depends on which keys exist.
    #[error("this needs {needed}")]
    Forbidden {
        /// The right, such as `the right to read in bucket carts`.
        needed: String,
    },
    /// `409`: the declaration would drop copies of keys, and its client has not confirmed that.
    #[error("bucket {bucket} has keys, and would lose {lost}")]
    NeedsConfirmation {
        /// The name of the bucket.
        bucket: String,
        /// What would go.
        lost: String,
    },
    /// `409`: a write is sent again, and after a restore it can neither count as done nor be done again.
    #[error(
        "this write was done, and a restore has undone a part of it, or one of two executions; nothing was written; read the keys, and send what \
         is still needed with a new Idempotency-Key"
    )]
    PartlyUndone,
    /// `409`: the declaration cannot be changed in this way, or removed, while the bucket holds keys.
    #[error("bucket {bucket} holds keys: {detail}")]
    BucketHoldsKeys {
        /// The name of the bucket.
        bucket: String,
        /// What was refused.
        detail: String,
    },
    /// `409`: the write would leave more siblings than the bucket allows.
    #[error("the write would leave the key with {siblings} siblings, and the limit is {limit}")]
    TooManySiblings {
        /// How many siblings the key would have, including the new value.
        siblings: usize,
        /// The bucket's `max_siblings`.
        limit: u16,
    },
    /// `400`: the operation does not apply to the keys of this bucket.
    #[error("bucket {bucket} does not take this: {detail}")]
    WrongOperation {
        /// The name of the bucket.
        bucket: String,
        /// Which operations apply.
        detail: String,
    },
    /// `409`: a counter, a set, a map, the siblings of a key or the declared buckets would exceed a limit.
    #[error("the request was refused: {detail}")]
    LimitReached {
        /// Which limit, and what to do.
        detail: String,
    },
    /// `404`: there is no such change of the ring.
    #[error("there is no ring change {id}")]
    NoSuchRingChange {
        /// The ID that was asked for.
        id: String,
    },
    /// `409`: the ring cannot be changed now.
    #[error("{detail}")]
    RingConflict {
        /// Why, and what to do.
        detail: String,
    },
    /// `412`: the condition of the write does not hold, or a counter has changed since the token of its delete.
    #[error("the condition does not hold")]
    ConditionFailed {
        /// The key's entity tag. `None` if it has no value.
        etag: Option<u128>,
        /// See [`Found::region`](crate::Found::region).
        region: Option<String>,
    },
    /// `409`: the write was stored, but some owner had another one that its coordinator had not seen. Without a condition, the client never
    /// gets this: its node writes again with the token.
    #[error(
        "this write has met another one, or its coordinator has failed, so the condition may not have held; this write may stay as a sibling; read the key \
         again"
    )]
    Contended {
        /// A context that covers both writes.
        token: String,
        /// The latest timestamp among their versions.
        latest: Timestamp,
    },
    /// `412`: the condition in a line of a transaction does not hold. Nothing was written.
    #[error("the condition in line {line} does not hold")]
    LineFailed {
        /// The number of the line, from 1.
        line: usize,
        /// The revision of its key. `None` if it has no value.
        revision: Option<u64>,
    },
    /// `422`: the idempotency key was used for another request.
    #[error(
        "this Idempotency-Key was used for another request; use a new key for each request, and the same one only for its retries"
    )]
    IdempotencyKeyReused,
    /// `409`: a strong bucket would follow another cluster, or a standby is asked for a key that no link can bring.
    #[error(
        "only the source has the keys of bucket {bucket} while it is strong: a strong bucket cannot follow another cluster, because the \
         writes of a link ignore conditions"
    )]
    StrongFollower {
        /// The name of the bucket.
        bucket: String,
    },
    /// `409`: a standby was promoted without the keys of a strong bucket.
    #[error(
        "bucket {bucket} was strong while this cluster was a standby, so no link has brought its keys; stop the programs that use it, run `annulus \
         bucket set {bucket} --consistency strong --accept-loss`, and restore what it lacks; leave out --consistency to keep it as it is"
    )]
    KeysLeftOut {
        /// The name of the bucket.
        bucket: String,
    },
    /// The keys of a strong bucket, or the metadata, have no leader, or that has not answered. `503` if nothing was written, and otherwise `504`.
    #[error("{detail}")]
    NoLeader {
        /// Why, and what to do.
        detail: String,
        /// What became of the write.
        outcome: Outcome,
    },
    /// `503`: too few replicas can answer.
    #[error("{}", too_few(*required, *answered, *n))]
    QuorumUnreachable {
        /// The number of answers that the request needs.
        required: u8,
        /// The number of answers that it got.
        answered: u8,
        /// The number of owners.
        n: u8,
        /// What became of the write.
        outcome: Outcome,
    },
    /// `503`: too few replicas can answer in one of the regions that must.
    #[error(
        "region {region} must answer with {required} copies, and only {answered} can: others are down, are catching up, or are still being made"
    )]
    RegionUnreachable {
        /// The region.
        region: String,
        /// The number of answers that the request needs from it.
        required: u8,
        /// The number that can answer.
        answered: u8,
        /// What became of the write.
        outcome: Outcome,
    },
    /// `504`: the deadline passed before enough replicas had answered.
    #[error("the deadline passed with {answered} of {required} required answers")]
    TimedOut {
        /// The number of answers that the request needs.
        required: u8,
        /// The number of answers that it got.
        answered: u8,
        /// What became of the write.
        outcome: Outcome,
    },
    /// The coordinator knows a version with a later timestamp than this write, and has not started the write. The node
    /// that the client reached restamps the write and forwards it again. The client gets a `503` only if that fails.
    #[error(
        "the write's timestamp is earlier than that of a version it would replace ({latest}): check the clocks of the nodes, and try again"
    )]
    StampBehind {
        /// The latest timestamp among the versions that the write would replace.
        latest: Timestamp,
    },
    /// `503`: this node does not serve at the moment, or the request must wait for other nodes.
    #[error("this node cannot do that now: {reason}")]
    NotReady {
        /// Why, and what to do.
        reason: String,
    },
    /// `503`: the disk is full or failing. Nothing was written.
    #[error("the node cannot write: {detail}")]
    StorageUnavailable {
        /// What is wrong, and what to do.
        detail: String,
    },
    /// `429`: the node is overloaded. Nothing was done.
    #[error("the node is overloaded: {detail}")]
    Overloaded {
        /// Which limit was reached.
        detail: String,
    },
    /// `500`: records of this key are damaged on so many replicas that no answer would be reliable.
    #[error("a stored record is damaged: {detail}")]
    Damaged {
        /// Which record.
        detail: String,
    },
}

fn too_few(required: u8, answered: u8, n: u8) -> String {
    let others = "others are down, or are catching up after a restart";
    if answered < required {
        format!("{required} replicas are required and only {answered} of {n} can answer: {others}")
    } else {
        format!(
            "{answered} of {n} replicas can answer, but too few of the further ones that a change of the ring or a region requires: {others}"
        )
    }
}

impl Failure {
    /// What became of the request. Failures without an outcome of their own have written nothing.
    pub fn outcome(&self) -> Outcome {
        match self {
            Failure::QuorumUnreachable { outcome, .. }
            | Failure::RegionUnreachable { outcome, .. }
            | Failure::NoLeader { outcome, .. }
            | Failure::TimedOut { outcome, .. } => *outcome,
            Failure::Contended { .. } => Outcome::Unknown,
            _ => Outcome::None,
        }
    }
}
