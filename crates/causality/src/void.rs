//! Keeps a *void* write from taking the versions with it that it has replaced.
//!
//! A write is void if it was lost with its disks, and the owners have closed its incarnation without it. Such a disk may return. A plain join would
//! drop the write, because the owners' clocks cover it. It would also drop what the write has replaced, because the old disk covers that. The key would
//! then have neither value.
//!
//! Two concurrent removals can look the same. So ask for a void write only if a disk may have missed a ballot.

use annulus_mutants::{Mutant, planted};

use crate::context::CausalContext;
use crate::dot::Dot;
use crate::object::Object;

/// One side of a join.
#[derive(Clone, Copy, Debug)]
pub struct Side<'a> {
    /// Its object, which may be stripped.
    pub object: &'a Object,
    /// The clock that fills the object.
    pub clock: &'a CausalContext,
}

impl Side<'_> {
    /// Whether this side may have a void write in place of a version of the other one.
    pub fn may_have_void_write(self, other: Side<'_>) -> bool {
        let is_void = |dot| other.has_closed(dot) && !self.has_closed(dot) && !other.has(dot);
        let is_replaced = |dot| self.covers(dot) && !self.has(dot);
        self.object.dots().any(is_void) && other.object.dots().any(is_replaced) && !planted(Mutant::VoidWriteReplaces)
    }

    /// Like [`Object::join_stripped`], but `outdated` removes none of this side's versions.
    pub fn join_without_removals(self, outdated: &Object) -> Object {
        let unseen = outdated
            .versions
            .iter()
            .filter(|(dot, _)| !self.covers(*dot) && !self.has(*dot));
        let nothing = CausalContext::new();
        let unseen = Object::new(unseen.cloned().collect(), nothing.clone());
        let joined = self.object.clone().join_stripped(self.clock, unseen, &nothing);
        joined.covering(&outdated.context)
    }

    fn has(self, dot: Dot) -> bool {
        self.object
            .versions
            .binary_search_by_key(&dot, |(live, _)| *live)
            .is_ok()
    }

    fn covers(self, dot: Dot) -> bool {
        self.clock.contains(dot) || self.object.context.contains(dot)
    }

    fn has_closed(self, dot: Dot) -> bool {
        self.clock.is_closed(dot.actor) || self.object.context.is_closed(dot.actor)
    }
}
