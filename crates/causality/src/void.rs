//! Keeps a *void* write from taking the versions with it that it has replaced.
//!
//! A write is void if it was lost with its disks, and the owners have closed its incarnation without it. Such a disk may return. A plain join would
//! drop the write, because the owners' clocks cover it. It would also drop what the write has replaced, because the old disk covers that. The key would
//! then have neither value.
//!
//! Two concurrent removals can look the same. So these functions are only for an object whose disk may have missed a ballot.

use annulus_mutants::{Mutant, planted};

use crate::context::CausalContext;
use crate::dot::Dot;
use crate::object::Object;

impl Object {
    /// Whether this object may have a void write in place of a version of `current`. Each object comes with the clock of its replica.
    pub fn may_have_void_write(&self, my_clock: &CausalContext, current: &Self, their_clock: &CausalContext) -> bool {
        let has_closed = |object: &Self, clock: &CausalContext, dot: Dot| {
            clock.is_closed(dot.actor) || object.context.is_closed(dot.actor)
        };
        let is_void =
            |dot| has_closed(current, their_clock, dot) && !has_closed(self, my_clock, dot) && !current.has(dot);
        let is_replaced = |dot| self.covers(my_clock, dot) && !self.has(dot);
        self.dots().any(is_void) && current.dots().any(is_replaced) && !planted(Mutant::VoidWriteReplaces)
    }

    /// Like [`Object::join_stripped`], but `outdated` removes none of this object's versions.
    pub fn join_without_removals(self, my_clock: &CausalContext, outdated: Self) -> Self {
        let Self {
            mut versions, context, ..
        } = outdated;
        versions.retain(|(dot, _)| !self.covers(my_clock, *dot) && !self.has(*dot));
        let nothing = CausalContext::new();
        let unseen = Self::new(versions, nothing.clone());
        self.join_stripped(my_clock, unseen, &nothing).covering(&context)
    }

    fn has(&self, dot: Dot) -> bool {
        self.versions.binary_search_by_key(&dot, |(live, _)| *live).is_ok()
    }

    fn covers(&self, clock: &CausalContext, dot: Dot) -> bool {
        clock.contains(dot) || self.context.contains(dot)
    }
}
