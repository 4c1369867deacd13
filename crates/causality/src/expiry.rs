//! Finds the versions that can be deleted because they have expired. Deleting them never changes what readers see.

use std::borrow::Cow;
use std::cell::LazyCell;

use crate::context::CausalContext;
use crate::dot::Dot;
use crate::object::{ConflictPolicy, Object};
use crate::time::Timestamp;
use crate::version::Version;

/// A time in which a bucket had another policy than now. What expired then is judged by that policy, because that is what readers have seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Era {
    /// `siblings` or `lww`.
    pub policy: ConflictPolicy,
    /// When it ended, in milliseconds since the Unix epoch.
    pub until_ms: u64,
}

impl Object {
    /// The dots that a delete may cover at this wall-clock time (milliseconds since the Unix epoch) because their
    /// versions have expired. Empty if there is nothing to delete. [`Object::visible`] returns the same before and
    /// after such a delete, at any later time too.
    ///
    /// Under [`ConflictPolicy::LastWriteWins`], an expired winner is deleted together with all versions that it hides.
    /// If they stayed, one with a later expiry would become visible. Likewise, an expired total of a counter goes with those that it supersedes.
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
        let is_over = |version: &Version| match version.deducted() {
            Some(deleted) => deleted.end.is_some_and(|end| end <= wall_ms),
            None => is_won || version.is_expired(wall_ms),
        };
        let expired = self.versions().iter().filter(|(_, version)| is_over(version));
        let expired = expired.map(|(dot, _)| *dot).collect();
        match policy {
            ConflictPolicy::Counter => self.with_included_totals(self.with_superseded_resets(expired)),
            _ => expired,
        }
    }

    /// The dots of the versions whose own expiry has not come at this time.
    pub fn unexpired(&self, wall_ms: u64) -> impl Iterator<Item = Dot> {
        let versions = self.versions().iter();
        versions.filter_map(move |(dot, version)| (!version.is_expired(wall_ms)).then_some(*dot))
    }

    /// Marks a new version as a touch of the write here that has its content. If several writes have it, a context that covers only one of
    /// them must not remove the touch, so it gets no mark.
    pub fn mark_touch(&self, touch: &mut Version) {
        let same = self.versions.iter().filter(|(_, version)| version.same_content(touch));
        let mut writes = same.map(|(dot, version)| version.touched().unwrap_or(*dot));
        let only = writes.next().filter(|first| writes.all(|other| other == *first));
        touch.touched = only.map(Box::new);
    }

    /// The dots of the versions that only give another expiry to one of these writes, and are not among them.
    pub fn touches_of(&self, writes: &CausalContext) -> CausalContext {
        let touches = self.versions.iter().filter(|(dot, version)| {
            version.touched().is_some_and(|first| writes.contains(first)) && !writes.contains(*dot)
        });
        touches.map(|(dot, _)| *dot).collect()
    }

    /// The dots of the versions that make no difference to readers at this time.
    pub fn ineffective(&self, wall_ms: u64, policy: ConflictPolicy) -> CausalContext {
        let mut dots = self.expired(wall_ms, policy);
        dots.extend(self.unapplied_deductions().map(|(dot, _)| dot));
        if policy == ConflictPolicy::Counter {
            // Not the outgrown totals. They would count again if a repair removed only the later one.
            dots.union(&self.superseded_resets());
        }
        dots
    }

    /// The dots that have [expired](Object::expired) in these eras, which are in order, and not after this time.
    pub fn expired_in(&self, eras: &[Era], wall_ms: u64) -> CausalContext {
        let mut expired = CausalContext::new();
        if eras.is_empty() || self.first_expiry().is_none() {
            return expired;
        }
        for era in eras {
            let was_there =
                |(dot, version): &&(Dot, Version)| version.modified.millis <= era.until_ms && !expired.contains(*dot);
            let versions = self.versions().iter().filter(was_there).cloned().collect();
            let then = Object::new(versions, CausalContext::new());
            expired.union(&then.expired(era.until_ms.min(wall_ms), era.policy));
        }
        expired
    }

    /// The object without the versions that have expired in these eras.
    pub fn without_expired_in(&self, eras: &[Era], wall_ms: u64) -> Cow<'_, Object> {
        let expired = self.expired_in(eras, wall_ms);
        let mut object = Cow::Borrowed(self);
        if !expired.is_empty() {
            object.to_mut().versions.retain(|(dot, _)| !expired.contains(*dot));
        }
        object
    }

    /// The object with each expiry moved by the milliseconds that `delay` returns for the version's timestamp. `None` if none moves.
    pub fn postponed(&self, delay: impl Fn(Timestamp) -> i64) -> Option<Object> {
        let moves =
            |version: &Version| version.expires.is_some() && !version.is_deduction() && delay(version.modified) != 0;
        let mut object = self
            .versions
            .iter()
            .any(|(_, version)| moves(version))
            .then(|| self.clone())?;
        for (_, version) in object.versions.iter_mut().filter(|(_, version)| moves(version)) {
            version.postpone(delay(version.modified));
        }
        Some(object)
    }

    /// The delta that deletes the versions that are [`expired`](Object::expired) at this time.
    ///
    /// Each linked cluster deletes its own copy of an expired version, so that delete is not passed on. The losers of an expired `lww` winner are
    /// different: other clusters may never see the winner. So their delete is passed on, and so is that of a deduction.
    pub fn expire(mut self, dot: Dot, expired: &CausalContext, wall_ms: u64) -> Self {
        let expired_everywhere = self
            .versions
            .iter()
            .filter(|(dot, version)| expired.contains(*dot) && version.is_expired(wall_ms) && !version.is_deduction());
        for birth in expired_everywhere.filter_map(|(_, version)| version.birth()) {
            let replaced = self.replaced.get_or_insert_default();
            replaced
                .births
                .add(birth.origin, &CausalContext::from_iter([birth.dot]));
        }
        self.write(dot, None, Some(expired), ConflictPolicy::Siblings)
    }

    /// The earliest time at which a version expires, or may be [removable](Object::removable_deductions), in milliseconds since the Unix epoch. `None`
    /// if there is no such time.
    pub fn first_expiry(&self) -> Option<u64> {
        let removable = LazyCell::new(|| self.removable_deductions().collect::<CausalContext>());
        let expiry = |(dot, version): &(Dot, Version)| match version.deducted() {
            None => version.expires,
            Some(deleted) if removable.contains(*dot) => {
                Some(version.modified.millis.min(deleted.end.unwrap_or(u64::MAX)))
            }
            Some(deleted) => deleted.end,
        };
        self.versions().iter().filter_map(expiry).min()
    }
}
