//! The keys of a strong placement are divided into groups, each with a log of its own.

use std::fmt;

use crate::key::{Bucket, Key};
use crate::placement::Placement;
use crate::position::{PartitionId, Partitions, Position};

/// The keys of a strong placement whose [tags](Key::tag) have the same first byte in their position.
///
/// A key's position is that byte, a zero byte, and 48 bits of the hash of the whole key. A ring has at most 2^16 partitions, so a group always
/// lies in one of them, however often they are halved.
///
/// ```
/// use annulus_ring::{Bucket, Group, Key, Placement};
///
/// let (placement, bank) = (Placement::anywhere(3).strong(), Bucket::parse("bank")?);
/// let group = |key| Key::parse(key).map(|key| Group::of(placement, &bank, &key));
/// assert_eq!(group("{eve}/cart")?, group("points/{eve}")?);
/// assert_eq!(group("{eve}/cart")?, group("eve")?);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Group {
    /// A strong placement.
    pub placement: Placement,
    /// Its number in the placement.
    pub index: u8,
}

impl Group {
    /// The group of a key.
    pub fn of(placement: Placement, bucket: &Bucket, key: &Key) -> Group {
        let index = if bucket.is_internal() {
            key.as_bytes()[0]
        } else {
            Position::of_bytes(bucket, key.tag()).0.to_be_bytes()[0]
        };
        Group { placement, index }
    }

    /// The group of all keys that begin with `prefix`. `None` unless the prefix has a whole tag in braces.
    pub fn of_prefix(placement: Placement, bucket: &Bucket, prefix: &[u8]) -> Option<Group> {
        let index = Position::of_bytes(bucket, in_braces(prefix)?).0.to_be_bytes()[0];
        Some(Group { placement, index })
    }

    /// The group of a key with this position.
    pub fn at(placement: Placement, position: Position) -> Group {
        let index = position.0.to_be_bytes()[0];
        Group { placement, index }
    }

    /// The partition that contains all its keys.
    pub fn partition(self, partitions: Partitions) -> PartitionId {
        partitions.at(self.placement, self.place(Position(0)))
    }

    /// The position in this group of a key with this hash.
    pub(crate) fn place(self, hash: Position) -> Position {
        Position(u64::from(self.index) << 56 | hash.0 >> 16)
    }
}

impl fmt::Display for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.index, self.placement)
    }
}

impl Key {
    /// The key's first part in braces that is not empty, or else the whole key. In a strong bucket, keys with the same tag can change together.
    ///
    /// ```
    /// use annulus_ring::Key;
    /// assert_eq!(Key::parse("{}/{eve}/{cart}")?.tag(), b"eve");
    /// assert_eq!(Key::parse("{eve")?.tag(), b"{eve");
    /// # Ok::<(), annulus_ring::KeyError>(())
    /// ```
    pub fn tag(&self) -> &[u8] {
        in_braces(self.as_bytes()).unwrap_or(self.as_bytes())
    }
}

fn in_braces(mut rest: &[u8]) -> Option<&[u8]> {
    loop {
        rest = &rest[rest.iter().position(|byte| *byte == b'{')? + 1..];
        match rest.iter().position(|byte| *byte == b'}')? {
            0 => {}
            end => return Some(&rest[..end]),
        }
    }
}

impl Bucket {
    /// The bucket in which groups keep records of their own. The first byte of a key is the index of its group. Clients cannot declare a bucket
    /// with this name, so it is never strong.
    pub fn internal() -> Bucket {
        Bucket::parse(INTERNAL).expect("a dot is a valid name")
    }

    /// Whether this is [`Bucket::internal`].
    pub fn is_internal(&self) -> bool {
        self.as_str() == INTERNAL
    }
}

const INTERNAL: &str = ".";
