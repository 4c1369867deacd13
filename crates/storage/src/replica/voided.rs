//! Decides which side of a join may have a [void write](Side::may_have_void_write), and then ignores the removals of that side.
//!
//! A void write returns on a disk that has missed a ballot. The partitions of that disk are recovering, so they neither answer reads nor coordinate writes.
//! Its hints are [outdated](crate::HintsMut::mark_outdated), so reads and writes leave them out. Therefore the write meets the other owners' versions only
//! when a replica stores something.

use annulus_causality::{CausalContext, Object, Side};
use annulus_ring::PartitionId;
use bytes::Bytes;

use super::Replica;
use crate::engine::Engine;
use crate::log::{Brought, Source};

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
            let removed = self.real_removals.get(key).cloned().unwrap_or_default();
            return Some(joined.join(Object::new(Vec::new(), removed)));
        }
        let may_be_theirs = sender == Sender::Outdated && theirs.may_have_void_write(ours);
        may_be_theirs.then(|| ours.join_without_removals(theirs.object))
    }

    /// Remembers what a delta has removed from a key of a recovering partition, if no void write can have done that. These removals hold, even if a
    /// remaining version is void. `deleted` is the context of a new delete, which may cover a value that is no longer here.
    ///
    /// Other writes from current owners need no note: they bring the closed incarnations along, and so the void write is gone.
    pub(super) fn note_real_removals(&mut self, brought: Brought<'_>, deleted: Option<CausalContext>, sender: Sender) {
        let Brought {
            key,
            before,
            after,
            source,
            ..
        } = brought;
        let mut removed = deleted.unwrap_or_default();
        if matches!(source, Source::Unknown) {
            let [before, after]: [CausalContext; 2] = [before, after].map(|object| object.dots().collect());
            // A void write would bring its version.
            if sender == Sender::Current || after.is_subset(&before) {
                removed.union(&before.difference(&after));
            }
        }
        let is_old = |dot| before.versions().binary_search_by_key(&dot, |(old, _)| *old).is_ok();
        if !removed.is_empty() && after.dots().any(is_old) {
            self.real_removals
                .entry(Bytes::copy_from_slice(key))
                .or_default()
                .union(&removed);
        }
    }
}
