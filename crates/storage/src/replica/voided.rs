//! Decides which side of a join may have a [void write](Side::may_have_void_write), and then ignores the removals of that side.
//!
//! A void write returns on a disk that has missed a ballot. The partitions of that disk are recovering, so they neither answer reads nor coordinate writes.
//! Its hints are [outdated](Replica::mark_hints_outdated), so reads and writes leave them out. Therefore the write meets the other owners' versions only
//! when a replica stores something.

use annulus_causality::{CausalContext, Object, Side};
use annulus_ring::PartitionId;
use bytes::Bytes;

use super::Replica;
use crate::engine::Engine;

/// Whether a received object may come from a disk that has missed a ballot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sender {
    /// Nothing suggests that.
    Current,
    /// It comes from a partition that is recovering, or from an outdated hint.
    Outdated,
}

impl<E: Engine> Replica<E> {
    /// The join of a stored and a received object, if one of them may have a void write. `None` if the plain join is right.
    #[inline]
    pub(super) fn join_around_void_write(
        &self,
        partition: PartitionId,
        key: &[u8],
        ours: Side<'_>,
        theirs: Side<'_>,
        sender: Sender,
    ) -> Option<Object> {
        if self.is_recovering(partition) && ours.may_have_void_write(theirs) {
            let joined = theirs.join_without_removals(ours.object);
            let deleted = self.deleted_in_recovery.get(key).cloned().unwrap_or_default();
            return Some(joined.join(Object::new(Vec::new(), deleted)));
        }
        let may_be_theirs = sender == Sender::Outdated && theirs.may_have_void_write(ours);
        may_be_theirs.then(|| ours.join_without_removals(theirs.object))
    }

    /// Remembers a delete that has reached a recovering partition, and has left a version that may be void. The delete itself is not, so it must hold.
    pub(super) fn note_delete_in_recovery(&mut self, key: &[u8], deleted: &CausalContext) {
        self.deleted_in_recovery
            .entry(Bytes::copy_from_slice(key))
            .or_default()
            .union(deleted);
    }
}
