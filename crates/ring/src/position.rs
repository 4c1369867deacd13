//! A key's position is a hash of its bucket and key. A partition is a range of positions; all partitions have equal size.

use crate::group::Group;
use std::fmt;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::key::{Bucket, Key, MAX_KEY_BYTES};
use crate::name::MAX_NAME_BYTES;
use crate::placement::{MAX_SPLITS, Placement};

/// The largest number of partitions in a ring.
pub const MAX_PARTITIONS: u32 = 1 << 16;

/// A key's place on the ring: the `xxh3_64` hash of the bucket's name, a zero byte, and the key.
///
/// Objects are stored in order of position, so each partition is one contiguous range on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Position(pub u64);

impl Position {
    /// Computes the position of a key.
    pub fn of(bucket: &Bucket, key: &Key) -> Position {
        Position::of_bytes(bucket, key.as_bytes())
    }

    /// The position of a key in a bucket with this placement. See [`Group`] for strong ones.
    pub fn within(placement: Placement, bucket: &Bucket, key: &Key) -> Position {
        let position = Position::of(bucket, key);
        if placement.is_strong() {
            Group::of(placement, bucket, key).place(position)
        } else {
            position
        }
    }

    pub(crate) fn of_bytes(bucket: &Bucket, key: &[u8]) -> Position {
        let bucket = bucket.as_str().as_bytes();
        // Zeroing a buffer for the longest possible key would cost more than hashing a typical key.
        match bucket.len() + 1 + key.len() {
            ..=USUAL_BYTES => hash::<USUAL_BYTES>(bucket, key),
            _ => hash::<{ MAX_NAME_BYTES + 1 + MAX_KEY_BYTES }>(bucket, key),
        }
    }
}

/// Most keys fit in this many bytes, including the bucket's name.
const USUAL_BYTES: usize = 128;

/// Copies both parts into one buffer, because hashing contiguous bytes is several times faster than a streaming hasher.
fn hash<const ROOM: usize>(bucket: &[u8], key: &[u8]) -> Position {
    let mut buffer = [0u8; ROOM];
    let end = bucket.len() + 1 + key.len();
    buffer[..bucket.len()].copy_from_slice(bucket);
    buffer[bucket.len() + 1..end].copy_from_slice(key);
    Position(xxh3_64(&buffer[..end]))
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// How often the partitions of a ring can be halved.
pub const MAX_HALVINGS: u8 = 4;

/// How a ring divides all positions into partitions. The number of partitions is a power of two, up to [`MAX_PARTITIONS`].
///
/// ```
/// use annulus_ring::{Partitions, Placement, Position};
/// let (partitions, placement) = (Partitions::new(4)?, Placement::anywhere(3));
/// let last = partitions.at(placement, Position(0xC000_0000_0000_0000));
/// assert_eq!((last, last.index), (partitions.id(placement, 3), 3));
/// assert!(Partitions::new(1000).is_err());
/// # Ok::<(), annulus_ring::PartitionsError>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "u32", into = "u32")]
pub struct Partitions {
    /// The binary logarithm of the count, from 0 to 16.
    bits: u8,
    /// How often the partitions were halved since the cluster was formed.
    halvings: u8,
    /// How often buckets were split off. See [`Layout`](crate::Layout).
    splits: u8,
}

/// The number of partitions is not a power of two, or out of range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("partitions must be a power of two from 1 to {MAX_PARTITIONS}, not {got}")]
pub struct PartitionsError {
    /// The number given.
    pub got: u32,
}

impl Partitions {
    /// Validates that the count is a power of two in range.
    pub const fn new(count: u32) -> Result<Partitions, PartitionsError> {
        if !count.is_power_of_two() || count > MAX_PARTITIONS {
            return Err(PartitionsError { got: count });
        }
        Ok(Partitions {
            bits: count.trailing_zeros() as u8,
            halvings: 0,
            splits: 0,
        })
    }

    /// These partitions, halved until there are `count`. `None` if `count` is not a power of two, is less than the present number, or
    /// needs more than [`MAX_HALVINGS`].
    pub fn halved_to(self, count: u32) -> Option<Partitions> {
        let bits = Partitions::new(count).ok()?.bits;
        let halvings = self.halvings + bits.checked_sub(self.bits)?;
        (halvings <= MAX_HALVINGS).then_some(Partitions { bits, halvings, ..self })
    }

    /// The partitions with which the cluster was formed.
    pub fn original(self) -> Partitions {
        Partitions {
            bits: self.bits - self.halvings,
            halvings: 0,
            splits: 0,
        }
    }

    /// Whether these partitions result from dividing the `earlier` ones any number of times. True if both are equal.
    pub fn is_divided_from(self, earlier: Partitions) -> bool {
        self.splits >= earlier.splits && earlier.after_splits(self.splits).halved_to(self.count()) == Some(self)
    }

    /// How often buckets were split off.
    pub fn splits(self) -> u8 {
        self.splits
    }

    pub(crate) fn after_splits(self, splits: u8) -> Partitions {
        Partitions { splits, ..self }
    }

    /// A number that rises with each division of a cluster's partitions.
    pub fn divisions(self) -> u8 {
        self.bits + self.splits
    }

    /// How many leading bits the positions in a partition have in common.
    pub fn bits(self) -> u8 {
        self.bits
    }

    /// The number of partitions.
    pub fn count(self) -> u32 {
        1 << self.bits
    }

    /// The partition with this index, for buckets with this placement.
    pub const fn id(self, placement: Placement, index: u32) -> PartitionId {
        PartitionId {
            placement,
            bits: self.bits,
            splits: self.splits,
            index,
        }
    }

    /// All partitions for buckets with this placement.
    pub fn ids(self, placement: Placement) -> impl Iterator<Item = PartitionId> {
        (0..self.count()).map(move |index| self.id(placement, index))
    }

    /// The partition that contains a position. Its index is the top bits of the position.
    pub fn at(self, placement: Placement, position: Position) -> PartitionId {
        self.id(placement, ((u128::from(position.0) << self.bits) >> 64) as u32)
    }

    /// The partition that contains the first position of `other`, which may be larger or smaller. It has the same placement:
    /// see [`Layout::whole_in`](crate::Layout::whole_in).
    pub fn containing(self, other: PartitionId) -> PartitionId {
        let index = match self.bits.checked_sub(other.bits) {
            Some(finer) => other.index << finer,
            None => other.index >> (other.bits - self.bits),
        };
        self.id(other.placement, index)
    }

    /// All partitions that have positions in common with `other`, which may be larger or smaller. They have the same placement:
    /// see [`Layout::parts_of`](crate::Layout::parts_of).
    pub fn overlapping(self, other: PartitionId) -> impl Iterator<Item = PartitionId> + Clone {
        let first = self.containing(other);
        let count = 1 << self.bits.saturating_sub(other.bits);
        (first.index..first.index + count).map(move |index| self.id(other.placement, index))
    }

    /// The first and last position of a partition, both inclusive. `index` must be less than [`Partitions::count`].
    pub fn range(self, index: u32) -> (Position, Position) {
        debug_assert!(index < self.count(), "there is no such partition");
        let width = 1u128 << (64 - self.bits);
        let first = u128::from(index) * width;
        (Position(first as u64), Position((first + (width - 1)) as u64))
    }
}

impl Default for Partitions {
    /// 1024 partitions. That is enough to balance 200 nodes, and the whole ring still fits in one message.
    fn default() -> Partitions {
        Partitions {
            bits: 10,
            halvings: 0,
            splits: 0,
        }
    }
}

impl TryFrom<u32> for Partitions {
    type Error = PartitionsError;
    fn try_from(count: u32) -> Result<Partitions, PartitionsError> {
        Partitions::new(count)
    }
}

impl From<Partitions> for u32 {
    fn from(partitions: Partitions) -> u32 {
        partitions.count()
    }
}

/// Identifies a partition: a range of positions, for all buckets with the same [`Placement`].
///
/// The ID also contains the number of partitions and of splits. So a part and its whole have different IDs, even if both have the same
/// index. [`Partitions::id`] creates an ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PartitionId {
    /// The placement of its buckets.
    pub placement: Placement,
    /// The binary logarithm of the number of partitions.
    bits: u8,
    /// See [`Partitions::splits`].
    splits: u8,
    /// The index of the range, from 0.
    pub index: u32,
}

impl PartitionId {
    /// The first one in order.
    pub const MIN: PartitionId = PartitionId {
        placement: Placement::anywhere(1),
        bits: 0,
        splits: 0,
        index: 0,
    };

    /// Identifies the partition, together with the number of its placement. Without splits, it is the index plus the number of partitions.
    pub fn number(self) -> u32 {
        u32::from(self.placement.branch()) << BRANCH_SHIFT
            | u32::from(self.splits) << SPLITS_SHIFT
            | 1 << self.bits
            | self.index
    }

    /// The reverse of [`PartitionId::number`]. Only the number of `declared` counts. `None` if there can be no such partition.
    pub fn numbered(declared: Placement, number: u32) -> Option<PartitionId> {
        let (branch, rest) = ((number >> BRANCH_SHIFT) as u8, number % (1 << BRANCH_SHIFT));
        let (splits, range) = ((rest >> SPLITS_SHIFT) as u8, rest % (1 << SPLITS_SHIFT));
        let bits = range.checked_ilog2()?;
        (branch <= splits && splits <= MAX_SPLITS).then_some(PartitionId {
            placement: declared.with_branch(branch)?,
            bits: bits as u8,
            splits,
            index: range - (1 << bits),
        })
    }

    /// Partitions whose IDs are like this one. They do not know how often they were halved.
    pub(crate) fn among(self) -> Partitions {
        Partitions {
            bits: self.bits,
            halvings: 0,
            splits: self.splits,
        }
    }

    /// How often buckets had been split off when this partition existed.
    pub fn splits(self) -> u8 {
        self.splits
    }

    /// Whether `other` has the same placement, is no older, and lies in this range.
    pub(crate) fn spans(self, other: PartitionId) -> bool {
        let finer = other.bits.checked_sub(self.bits);
        self.placement == other.placement
            && self.splits <= other.splits
            && finer.is_some_and(|finer| other.index >> finer == self.index)
    }

    /// The part of this partition that contains a position, if parts are as small as `other`. This partition if it is no larger.
    #[must_use]
    pub fn narrowed_like(self, other: PartitionId, position: Position) -> PartitionId {
        let bits = self.bits.max(other.bits);
        Partitions { bits, ..self.among() }.at(self.placement, position)
    }

    /// Whether it is so small that it can never be halved.
    pub fn is_smallest(self) -> bool {
        1 << self.bits == MAX_PARTITIONS
    }

    /// The [smallest](PartitionId::is_smallest) part of this partition that contains a position.
    #[must_use]
    pub fn smallest_part(self, position: Position) -> PartitionId {
        let bits = MAX_PARTITIONS.ilog2() as u8;
        self.narrowed_like(PartitionId { bits, ..self }, position)
    }

    /// Whether this is one of `partitions`. A part or a whole of one of them is not.
    pub fn is_one_of(self, partitions: Partitions) -> bool {
        (self.bits, self.splits) == (partitions.bits, partitions.splits) && self.index < partitions.count()
    }
}

/// Where the number of splits and the branch begin in [`PartitionId::number`].
const SPLITS_SHIFT: u32 = MAX_PARTITIONS.ilog2() + 1;
const BRANCH_SHIFT: u32 = 24;

impl fmt::Display for PartitionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.index, self.placement)
    }
}
