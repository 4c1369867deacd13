//! Messages with which the owners of a partition find and fetch missing writes. They compare hashes of clocks, then the clocks
//! that differ, and then send the missing objects.

use annulus_causality::{CausalContext, Object};
use annulus_ring::{Bucket, Key, PartitionId};
use bytes::Bytes;

/// Each partition is divided into this many equal sub-ranges, each with its own fingerprint.
pub const SUB_RANGES: usize = 16;

/// One hash for the clocks and contents of a range of partitions. Only partitions that both nodes own are included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockRange {
    /// The first partition.
    pub first: PartitionId,
    /// The number of partitions in the range.
    pub count: u32,
    /// Equal on both nodes if all clocks and contents are equal.
    pub hash: u64,
}

/// The sender's clock of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionClock {
    /// The partition.
    pub partition: PartitionId,
    /// The partition's clock.
    pub clock: CausalContext,
    /// The sum of the fingerprints of its sub-ranges.
    pub contents: u64,
}

/// A request for everything in a partition that the requester's clock does not contain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Want {
    /// The partition.
    pub partition: PartitionId,
    /// The requester's clock. It may be empty if the request continues a stream.
    pub clock: CausalContext,
    /// Streams the whole partition, piece by piece. Used if the log no longer covers all missing writes.
    pub stream: Option<StreamWant>,
}

impl Want {
    /// Whether this asks for a later piece of a stream. Such a request needs no clock, which would be large: in the middle of a stream,
    /// it has a gap for about every other key.
    pub fn continues_stream(&self) -> bool {
        self.stream.as_ref().is_some_and(|stream| stream.from.is_some())
    }
}

/// The next piece of a partition to stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamWant {
    /// The record at which the piece starts. `None` for the first piece.
    pub from: Option<Bytes>,
    /// The requester's fingerprints. The sender skips sub-ranges with equal fingerprints.
    pub fingerprints: [u64; SUB_RANGES],
}

/// The object of one key, for an owner that lacks some of its writes.
///
/// If partitions were divided, the key may lie in another part of the whole. Then the object is empty, and only the dots count.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CaughtObject {
    /// The object's bucket.
    pub bucket: Bucket,
    /// The object's key.
    pub key: Key,
    /// The missing dots of this key, except those of the versions.
    pub dots: CausalContext,
    /// The versions. The receiver adds the clock of [`CaughtPart`] to their context.
    pub object: Object,
}

/// The answer to one [`Want`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caught {
    /// The partition.
    pub partition: PartitionId,
    /// The data, or why there is none.
    pub part: CaughtPart,
    /// Whether the partition is recovering at the sender, which may then have writes that were closed out.
    pub is_recovering: bool,
}

/// The missing data of one partition, or a part of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CaughtPart {
    /// This node cannot answer now. Try again later.
    Refused,
    /// The log no longer covers all missing writes. Stream the whole partition instead.
    LogShort,
    /// The objects of missing writes, found in the log.
    Objects {
        /// What the sender knows of these keys.
        clock: CausalContext,
        /// The objects.
        objects: Vec<CaughtObject>,
        /// Whether more objects are missing. If so, send another request.
        more: bool,
    },
    /// One piece of the streamed partition.
    Streamed {
        /// The sender's current clock.
        clock: CausalContext,
        /// The record at which the piece starts. Everything before it is equal on both nodes.
        from: Bytes,
        /// The record at which the next piece starts. `None` at the end of the partition.
        until: Option<Bytes>,
        /// The objects of this piece.
        objects: Vec<CaughtObject>,
    },
}
