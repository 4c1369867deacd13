//! Decides which side of a join may have a [void write](Object::may_have_void_write), and then ignores the removals of that side.
//!
//! **The rule.** Only a disk that has missed a ballot can have a void write. Its partitions are recovering, and its hints are
//! [outdated](Replica::mark_hints_outdated). Such a partition neither answers reads nor coordinates writes, and requests do not see such hints. So a void
//! write meets the other owners' versions only in [`Replica::join_around_void_write`].

use annulus_causality::{CausalContext, Object};
use annulus_ring::PartitionId;

use super::{Replica, SCOPE_OFFSET};
use crate::engine::Engine;
use crate::log_index::KeyHash;

/// Where an object comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sender {
    /// A disk that has taken part in all ballots.
    Current,
    /// A partition that is recovering, or an outdated hint.
    Outdated,
}

/// An object, and the clock of its replica.
pub(super) type Side<'a> = (&'a Object, &'a CausalContext);

impl<E: Engine> Replica<E> {
    /// The join of a stored and a received object, if one of them may have a void write. `None` if the plain join is right.
    #[inline]
    pub(super) fn join_around_void_write(
        &self,
        (partition, key): (PartitionId, &[u8]),
        (ours, known): Side<'_>,
        (theirs, their_clock): Side<'_>,
        sender: Sender,
    ) -> Option<Object> {
        if self.is_recovering(partition)
            && ours.may_have_void_write(known, theirs, their_clock)
            && !self.has_new_removal((partition, key), ours, (theirs, their_clock))
        {
            return Some(theirs.clone().join_without_removals(their_clock, ours.clone()));
        }
        let is_theirs = sender == Sender::Outdated && theirs.may_have_void_write(their_clock, ours, known);
        is_theirs.then(|| ours.clone().join_without_removals(known, theirs.clone()))
    }

    /// Whether this replica has stored a removal for the key since it was opened, and the sender lacks it. That removal is not void, so it must hold.
    #[cold]
    fn has_new_removal(
        &self,
        (partition, key): (PartitionId, &[u8]),
        ours: &Object,
        (theirs, their_clock): Side<'_>,
    ) -> bool {
        let mut harmless = their_clock.clone();
        harmless.union(theirs.context());
        harmless.extend(ours.dots());
        let named = self
            .log_index
            .find(partition, &self.clocks.get(partition).difference(&harmless));
        let key = KeyHash::of(&key[SCOPE_OFFSET..]);
        named.is_some_and(|named| named.iter().any(|&(batch, of)| of == key && batch >= self.first_batch))
    }
}
