//! Keeps a write that counts as never having happened from taking the values with it that it replaced.
//!
//! If a disk is lost with the only copy of a write, the other owners close the write's incarnation without it. A copy of that disk may return.
//! A plain join would drop the write, because their clocks cover it. It would also drop what the write replaced, because this clock covers that.
//! The key would then have neither value.

use std::collections::BTreeSet;

use annulus_causality::{CausalContext, Dot, Object};
use annulus_ring::PartitionId;

use super::{Replica, SCOPE_OFFSET};
use crate::engine::Engine;
use crate::log_index::KeyHash;

/// Finds such writes in a recovering partition, while another owner streams it.
pub(super) struct Voided<'a> {
    theirs: &'a CausalContext,
    /// The keys of all writes that the sender lacks.
    ahead: BTreeSet<KeyHash>,
}

impl<E: Engine> Replica<E> {
    /// `None` if there can be no such writes, or if the log cannot tell them from others.
    pub(super) fn voided<'a>(&self, partition: PartitionId, theirs: &'a CausalContext) -> Option<Voided<'a>> {
        if !self.is_recovering(partition) {
            return None;
        }
        let unshared = self.clocks.get(partition).difference(theirs);
        let named = self.log_index.find(partition, &unshared)?;
        let ahead = named.into_iter().map(|(_, key)| key).collect();
        Some(Voided { theirs, ahead })
    }
}

impl Voided<'_> {
    /// Whether the sender's object must take the place of `ours`. `known` is what this replica has incorporated for the key.
    ///
    /// The sender's clock covers every write that this replica has of the key. If it had got them all, it would not have a version that is
    /// replaced here.
    pub(super) fn is_in(&self, key: &[u8], (ours, known): (&Object, &CausalContext), sent: &Object) -> bool {
        let lacks = |object: &Object, dot: Dot| object.dots().all(|live| live != dot);
        let is_void = |dot: Dot| self.theirs.is_closed(dot.actor) && !known.is_closed(dot.actor) && lacks(sent, dot);
        let is_replaced = |dot: Dot| (known.contains(dot) || ours.context().contains(dot)) && lacks(ours, dot);
        ours.dots().any(is_void)
            && sent.dots().any(is_replaced)
            && !self.ahead.contains(&KeyHash::of(&key[SCOPE_OFFSET..]))
    }
}
