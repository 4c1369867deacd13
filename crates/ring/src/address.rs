//! An address is a key with its position and partition. A node computes it once, when a request arrives.

use crate::{Bucket, Key, Layout, PartitionId, Partitions, Placement, Position};

/// The [`Address::scope`] of a key. It is unambiguous because bucket names contain no zero byte.
pub fn scope(placement: Placement, bucket: &Bucket, key: &[u8]) -> Vec<u8> {
    [&[placement.number()], bucket.as_str().as_bytes(), &[0], key].concat()
}

/// A key with its position and partition.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Address {
    /// The bucket.
    pub bucket: Bucket,
    /// The key within the bucket.
    pub key: Key,
    /// The key's position on the ring.
    pub position: Position,
    /// The partition that contains the position. It has the bucket's placement.
    pub partition: PartitionId,
}

impl Address {
    /// Computes the address of `key` in a bucket that has this placement now. [`Layout::address`] finds that from the declared one.
    pub fn new(bucket: Bucket, key: Key, placement: Placement, partitions: Partitions) -> Address {
        let position = Position::within(placement, &bucket, &key);
        Address {
            partition: partitions.at(placement, position),
            bucket,
            key,
            position,
        }
    }

    /// Finds the key's partition again after partitions were divided.
    pub fn relocate(&mut self, layout: &Layout) {
        let placement = layout.placement_of(&self.bucket, self.partition.placement);
        self.partition = layout.partitions().at(placement, self.position);
    }

    /// Identifies the key: `number of the placement ‖ bucket ‖ 0 ‖ key`. Client tokens are bound to this. The number is part of it, because
    /// the partitions of another number use the same dots for other writes. A branch inherits its dots, so tokens outlast a split.
    pub fn scope(&self) -> Vec<u8> {
        scope(self.partition.placement, &self.bucket, self.key.as_bytes())
    }
}
