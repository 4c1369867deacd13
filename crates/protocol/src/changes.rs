//! Messages with which a node collects the changes of a bucket from the nodes that store them.

use std::time::Duration;

use annulus_causality::CausalContext;
use annulus_causality::ConflictPolicy;
use annulus_coordinator::{KeyEvent, LogPlace, Part, Values};
use annulus_ring::{Bucket, NodeId, Placement};
use bytes::Bytes;

/// A request for the changes of the keys that the receiver serves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pull {
    /// The epoch in which the keys were divided among the sources.
    pub epoch: u64,
    /// The bucket.
    pub bucket: Bucket,
    /// The bucket's placement. The receiver refuses the request if it knows another one.
    pub placement: Placement,
    /// Return only changes of keys with this prefix.
    pub prefix: Bytes,
    /// Return only changes of these keys.
    pub part: Part,
    /// Whether to send the values.
    pub values: Values,
    /// These nodes serve the keys that they own. The receiver serves the others that it owns.
    pub before: Vec<NodeId>,
    /// Where to begin.
    pub from: PullFrom,
    /// The largest number of events to return.
    pub limit: u32,
    /// Other sources close the gaps that the receiver's log has before this batch; see [`Pulled::gaps`].
    pub gaps_end: u64,
    /// In a strong bucket: the receiver answers only once it has applied those of these dots that belong to its groups.
    pub at_least: CausalContext,
}

/// Where a [`Pull`] begins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PullFrom {
    /// With the next change.
    End,
    /// At this place in the receiver's log.
    Log(LogPlace),
    /// With the present state of this key. Later keys follow, in order.
    Keys(Bytes),
}

/// The answer to a [`Pull`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pulled {
    /// The events.
    pub events: Vec<KeyEvent>,
    /// The place after them in the sender's log. If the keys were asked for, the end of the log when they were read.
    pub until: LogPlace,
    /// The first key that is left, if keys were asked for.
    pub next_key: Option<Bytes>,
    /// Whether `until` was the end of the log.
    pub is_complete: bool,
    /// For each other node that shares keys with the sender: the sender had everything that this node had at this place. `None` if the
    /// sender does not know.
    pub covered: Vec<(NodeId, Option<LogPlace>)>,
    /// The sender's log does not name all changes of these partitions since the asked place, so another source must. If there are any, the
    /// answer has no events, and the gaps end before `until`.
    pub gaps: Vec<u32>,
    /// The `conflicts` by which the sender has shown keys with siblings, if there were any.
    pub siblings_shown_by: Option<ConflictPolicy>,
    /// Only for a backup of an eventual bucket: up to `until`, the sender's log has every write that a majority of its key's owners had so long
    /// before the log was read. `None` if the sender does not know.
    pub lag: Option<Duration>,
    /// See [`Served::behind`](annulus_coordinator::Served::behind).
    pub behind: Option<Duration>,
}
