//! Finds the versions that can be deleted because they have expired. Deleting them never changes what readers see.

use crate::context::CausalContext;
use crate::dot::Dot;
use crate::object::{ConflictPolicy, Object};

impl Object {
    /// The dots that a delete may cover at this wall-clock time (milliseconds since the Unix epoch) because their
    /// versions have expired. Empty if there is nothing to delete. [`Object::visible`] returns the same before and
    /// after such a delete, at any later time too.
    ///
    /// Under [`ConflictPolicy::LastWriteWins`], an expired winner is deleted together with all versions that it hides.
    /// If they stayed, one with a later expiry would become visible.
    ///
    /// ```
    /// use annulus_causality::{Actor, CausalContext, ConflictPolicy, Dot, Object, Timestamp, Version};
    ///
    /// let dot = Dot::new(Actor { node: 7, incarnation: 1 }, 1);
    /// let version = Version::new("value".into(), None, Vec::new(), Timestamp::default(), Some(5_000));
    /// let object = Object::new(vec![(dot, version)], CausalContext::from_iter([dot]));
    /// assert!(object.expired(4_999, ConflictPolicy::Siblings).is_empty());
    /// assert!(object.expired(5_000, ConflictPolicy::Siblings).contains(dot));
    /// ```
    pub fn expired(&self, wall_ms: u64, policy: ConflictPolicy) -> CausalContext {
        let is_won =
            policy == ConflictPolicy::LastWriteWins && self.winner().is_some_and(|winner| winner.is_expired(wall_ms));
        let expired = self.versions().iter();
        let expired = expired.filter(|(_, version)| is_won || version.is_expired(wall_ms));
        expired.map(|(dot, _)| *dot).collect()
    }

    /// The delta that deletes the versions that are [`expired`](Object::expired) at this time.
    ///
    /// Each linked cluster deletes its own copy of an expired version, so that delete is not passed on. The losers of an expired `lww` winner are
    /// different: other clusters may never see the winner. So their delete is passed on.
    pub fn expire(mut self, dot: Dot, expired: &CausalContext, wall_ms: u64) -> Self {
        let expired_everywhere = self
            .versions
            .iter()
            .filter(|(dot, version)| expired.contains(*dot) && version.is_expired(wall_ms));
        for birth in expired_everywhere.filter_map(|(_, version)| version.birth()) {
            let replaced = self.replaced.get_or_insert_default();
            replaced
                .births
                .add(birth.origin, &CausalContext::from_iter([birth.dot]));
        }
        self.write(dot, None, Some(expired), ConflictPolicy::Siblings)
    }

    /// The earliest expiry of all versions, in milliseconds since the Unix epoch. `None` if none expires.
    pub fn first_expiry(&self) -> Option<u64> {
        self.versions().iter().filter_map(|(_, version)| version.expires).min()
    }
}
