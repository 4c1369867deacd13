//! What nodes ask each other for on behalf of clients. Deadlines refer to the receiver's clock.

use std::sync::Arc;

use annulus_causality::{Abridged, Dot, Instant, Object};
use annulus_coordinator::{Durability, KeyRequest, Omit};
use annulus_ring::{Bucket, NodeId, Placement};
use bytes::Bytes;

use crate::message::{Asks, Delta, RequestId, WireKey, WriteIdentity};

/// Asks a replica to store a delta.
#[derive(Clone, Debug, PartialEq)]
pub struct PeerWrite {
    /// The request number.
    pub request: u64,
    /// The receiver refuses the request after this time.
    pub deadline: Instant,
    /// The sender's epoch.
    pub epoch: u64,
    /// Whether the delta must be on disk before the answer.
    pub durability: Durability,
    /// If set, the receiver is a fallback and stores the delta as a hint for this owner.
    pub hint_for: Option<NodeId>,
    /// The delta.
    pub delta: Arc<Delta>,
    /// For some changes of a set or a map: the whole key after the change. The owner stores this instead of the delta's object, which has only
    /// the changed entry.
    pub abridged: Option<Arc<Abridged>>,
    /// Set if the coordinator must know what the write has missed.
    pub inquiry: Option<Inquiry>,
}

/// Asks an owner whether it has a write that the coordinator has not seen.
#[derive(Clone, Debug, PartialEq)]
pub struct Inquiry {
    /// The owner is a witness if it would count in this read.
    pub read: Asks,
    /// What the write promises.
    pub promise: Promise,
}

/// What a write promises its client beyond being stored.
#[derive(Clone, Debug, PartialEq)]
pub enum Promise {
    /// Later reads see it. So it needs witnesses: another owner may yet be given back an older directory that proves to be its original.
    /// If it replaces a value, it replaces that value's touches too.
    IsSeen,
    /// It has no context, and replaces every write that was acknowledged before it began.
    ReplacesEarlier,
    /// It has a condition, which holds for these versions. No other conditional write replaces them too.
    OnlyWinner(Vec<Dot>),
    /// It changes only the expiry of these versions, and does not bring them back if another write has replaced them.
    Touches(Vec<Dot>),
}

/// An owner's answer to an [`Inquiry`]. The default says nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Testimony {
    /// Whether the owner has every write that it has acknowledged. Otherwise the absence of `missed` proves nothing.
    pub is_witness: bool,
    /// The owner's object, if it has a write that the coordinator has not seen.
    pub missed: Option<Box<Object>>,
}

/// Asks an owner in another region to store a delta and to pass it on, so that it crosses the network between the regions once.
#[derive(Clone, Debug, PartialEq)]
pub struct PeerRelay {
    /// The owners that get it from the receiver. They answer the sender themselves.
    pub on: Vec<NodeId>,
    /// What the receiver and the others are asked.
    pub write: PeerWrite,
}

/// Asks a replica for a key.
#[derive(Clone, Debug, PartialEq)]
pub struct PeerRead {
    /// The request number.
    pub request: u64,
    /// The receiver refuses the request after this time.
    pub deadline: Instant,
    /// The sender's epoch.
    pub epoch: u64,
    /// The key.
    pub at: WireKey,
    /// What the answer may leave out, because the sender has it.
    pub omit: Omit,
    /// Whether to read an owner's object or a fallback's hints.
    pub asks: Asks,
}

/// Asks an owner to coordinate a client's request.
#[derive(Clone, Debug, PartialEq)]
pub struct PeerForward {
    /// Identifies the request. All attempts have the same ID.
    pub id: RequestId,
    /// The number of this attempt.
    pub attempt: u32,
    /// The receiver must not start after this time, because the sender then tries another owner.
    pub start_by: Instant,
    /// The client's deadline.
    pub deadline: Instant,
    /// The write's identity. `None` for a read.
    pub identity: Option<Box<WriteIdentity>>,
    /// The request.
    pub request: KeyRequest,
    /// The [version](crate::BucketRecord::version) that the sender has used for the request, or 0 if it knows none.
    pub declared: u64,
    /// Whether the answer should have the coordinator's steps.
    pub is_explained: bool,
}

/// Asks for a page of the keys that the receiver stores.
#[derive(Clone, Debug, PartialEq)]
pub struct PeerList {
    /// The request number.
    pub request: u64,
    /// The receiver refuses the request after this time.
    pub deadline: Instant,
    /// The sender's epoch.
    pub epoch: u64,
    /// The bucket.
    pub bucket: Bucket,
    /// Its placement, as the sender knows it.
    pub placement: Placement,
    /// Its seal, as the sender knows it. The receiver must know the same.
    pub seal: Option<u64>,
    /// Return only keys with this prefix.
    pub prefix: Bytes,
    /// Return only keys from this one on, inclusive.
    pub start: Bytes,
    /// The largest number of keys to return.
    pub limit: u32,
    /// Whether the listing is strict. A restarted node refuses a strict listing until it has caught up with all other owners.
    pub is_strict: bool,
    /// Whether to list the keys that have only expired versions or deductions, too.
    pub with_hidden: bool,
}
