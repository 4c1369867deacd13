//! The keys under which objects are stored. Only this module finds the partition of such a key.

use annulus_ring::{Address, Bucket, Key, Layout, PartitionId, Placement, Position};
use bytes::Bytes;
use smallvec::SmallVec;

use crate::fingerprint::{first_position, sub_ranges};

/// In an object's key, the number of the placement (1 byte) and the position (8 bytes) come before `bucket ‖ 0 ‖ key`.
pub(crate) const SCOPE_OFFSET: usize = 9;

/// Objects are ordered by position, so that each partition lies in one range of keys, whatever the number of partitions. The branches of a
/// placement share these ranges.
pub(crate) fn object_key(address: &Address) -> Bytes {
    Bytes::copy_from_slice(&inline_object_key(address))
}

/// [`object_key`] for a caller that clones it. A key of usual length shares one allocation with its reference count.
pub(super) fn shared_object_key(address: &Address) -> Bytes {
    Bytes::from_owner(inline_object_key(address))
}

/// The smallest key of an object at this position.
pub(super) fn first_key(placement: Placement, position: u64) -> Bytes {
    [&[placement.number()][..], &position.to_be_bytes()].concat().into()
}

/// An object's key. One of usual length needs no allocation.
pub(super) type InlineKey = SmallVec<u8, 96>;

/// [`object_key`] for a caller that does not share it.
#[inline]
pub(super) fn inline_object_key(address: &Address) -> InlineKey {
    let mut out = SmallVec::new();
    out.push(address.partition.placement.number());
    out.extend_from_slice_copy(&address.position.0.to_be_bytes());
    out.extend_from_slice_copy(address.bucket.as_str().as_bytes());
    out.push(0);
    out.extend_from_slice_copy(address.key.as_bytes());
    out
}

pub(super) fn position_of(object_key: &[u8]) -> Position {
    let bytes = object_key[1..SCOPE_OFFSET].try_into();
    Position(u64::from_be_bytes(bytes.expect("an object's key holds its position")))
}

/// The placement of an object's key. `None` if the key is damaged.
pub(crate) fn placement_of(object_key: &[u8], layout: &Layout) -> Option<Placement> {
    let declared = Placement::numbered(*object_key.first()?)?;
    let scope = object_key.get(SCOPE_OFFSET..)?;
    if layout.partitions().splits() == 0 {
        return Some(declared);
    }
    let bucket = scope.split(|byte| *byte == 0).next()?;
    Some(layout.placement_of_name(bucket, declared))
}

/// The partition of an object's key. `None` if the key is damaged.
pub(super) fn partition_of(object_key: &[u8], layout: &Layout) -> Option<PartitionId> {
    let placement = placement_of(object_key, layout)?;
    Some(layout.partitions().at(placement, position_of(object_key)))
}

/// The address in an object's key. `None` if the key is damaged.
pub(crate) fn address_of(object_key: &Bytes, layout: &Layout) -> Option<Address> {
    let placement = Placement::numbered(*object_key.first()?)?;
    let scope = (object_key.len() > SCOPE_OFFSET).then(|| object_key.slice(SCOPE_OFFSET..))?;
    parse_scope(placement, &scope, layout)
}

/// Parses `placement ‖ bucket ‖ 0 ‖ key`, as in the index. `None` if it is invalid.
pub(crate) fn parse_listed(listed: &Bytes, layout: &Layout) -> Option<Address> {
    parse_scope(Placement::numbered(*listed.first()?)?, &listed.slice(1..), layout)
}

/// Parses `bucket ‖ 0 ‖ key`. `None` if it is invalid.
pub(crate) fn parse_scope(placement: Placement, scope: &Bytes, layout: &Layout) -> Option<Address> {
    let end = scope.iter().position(|byte| *byte == 0)?;
    let bucket = Bucket::parse(std::str::from_utf8(&scope[..end]).ok()?).ok()?;
    let key = Key::parse(scope.slice(end + 1..)).ok()?;
    Some(layout.address(bucket, key, placement))
}

/// The smallest key of a sub-range. After the last one, the partition's end.
pub(super) fn sub_range_start(layout: &Layout, partition: PartitionId, index: usize) -> Bytes {
    if index >= sub_ranges(layout.partitions()) {
        return partition_end(layout, partition);
    }
    let position = first_position(partition.index, index as u8, layout.partitions());
    first_key(partition.placement, position.0)
}

/// The smallest key after the partition.
pub(super) fn partition_end(layout: &Layout, partition: PartitionId) -> Bytes {
    let (_, last) = layout.partitions().range(partition.index);
    let mut key = vec![partition.placement.number()];
    match last.0.checked_add(1) {
        Some(next) => key.extend_from_slice(&next.to_be_bytes()),
        None => key[0] = partition.placement.number() + 1,
    }
    key.into()
}

/// The smallest key of a sub-range, and the smallest one after it.
pub(super) fn bounds_of(layout: &Layout, partition: PartitionId, index: usize) -> [Bytes; 2] {
    [index, index + 1].map(|index| sub_range_start(layout, partition, index))
}

/// The smallest key of a partition, and the smallest one after it.
pub(super) fn range_of(layout: &Layout, partition: PartitionId) -> (Bytes, Bytes) {
    (sub_range_start(layout, partition, 0), partition_end(layout, partition))
}
