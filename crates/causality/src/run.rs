//! Runs of consecutive dots: the internal representation of a causal context, and its public form, [`Span`].

use std::ops::RangeInclusive;

use crate::dot::{Actor, Dot};

/// A part of a [`CausalContext`](crate::CausalContext): the dots with these counters, of each of these incarnations.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    /// The node's identity in the cluster.
    pub node: u64,
    /// A single incarnation, or several if they are closed.
    pub incarnations: RangeInclusive<u64>,
    /// `1..=u64::MAX` if the incarnations are closed.
    pub counters: RangeInclusive<u64>,
}

impl Span {
    /// Whether the set contains all dots of these incarnations.
    pub fn is_closed(&self) -> bool {
        self.counters == (1..=u64::MAX)
    }

    /// The first and the last dot. In dot order, the span contains every dot between them.
    pub fn dots(&self) -> RangeInclusive<Dot> {
        let dot = |incarnation, counter| {
            let node = self.node;
            Dot::new(Actor { node, incarnation }, counter)
        };
        dot(*self.incarnations.start(), *self.counters.start())..=dot(*self.incarnations.end(), *self.counters.end())
    }
}

/// A range of consecutive dots of one node.
///
/// A dot's position is a 128-bit number: the incarnation in the upper half, the counter in the lower half. Counter 0 is
/// not a dot, and a run contains its position exactly if it contains that of counter 1. The last dot of an incarnation
/// is therefore adjacent to the first dot of the next, and runs behave like ranges of integers. No run ends at counter
/// 0, and none starts at counter 1.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
// The alignment of `u128` would pad its 40 bytes to 48.
#[repr(Rust, packed(8))]
pub(crate) struct Run {
    pub(crate) node: u64,
    pub(crate) start: u128,
    pub(crate) end: u128,
}

const fn position(incarnation: u64, counter: u64) -> u128 {
    (incarnation as u128) << 64 | counter as u128
}

impl Run {
    /// The counters `first..=last` of an actor, where `1 <= first <= last`.
    pub(crate) const fn of(actor: Actor, first: u64, last: u64) -> Self {
        debug_assert!(1 <= first && first <= last, "a run has a dot, and 0 is none");
        Self {
            node: actor.node,
            start: position(actor.incarnation, if first == 1 { 0 } else { first }),
            end: position(actor.incarnation, last),
        }
    }

    pub(crate) const fn all_of(actor: Actor) -> Self {
        Self::of(actor, 1, u64::MAX)
    }

    /// All incarnations of a node before this one. `None` for incarnation 0.
    pub(crate) fn before(node: u64, incarnation: u64) -> Option<Self> {
        let last = incarnation.checked_sub(1)?;
        Some(Self {
            node,
            start: 0,
            end: position(last, u64::MAX),
        })
    }

    pub(crate) fn is_before(&self, other: &Self) -> bool {
        (self.node, self.end) < (other.node, other.start)
    }

    /// Whether this run ends before the other starts, with a gap between them.
    pub(crate) fn is_apart_before(&self, other: &Self) -> bool {
        (self.node, self.end) < (other.node, other.start.saturating_sub(1))
    }

    pub(crate) fn covers(&self, other: &Self) -> bool {
        self.node == other.node && self.start <= other.start && other.end <= self.end
    }

    pub(crate) fn joined(&self, other: &Self) -> Self {
        debug_assert!(self.node == other.node, "a run belongs to one node");
        Self {
            node: self.node,
            start: self.start.min(other.start),
            end: self.end.max(other.end),
        }
    }

    pub(crate) const fn first_actor(&self) -> Actor {
        Actor {
            node: self.node,
            incarnation: (self.start >> 64) as u64,
        }
    }

    pub(crate) const fn last_actor(&self) -> Actor {
        Actor {
            node: self.node,
            incarnation: (self.end >> 64) as u64,
        }
    }

    pub(crate) fn begins_in_same_actor(&self, other: &Self) -> bool {
        self.first_actor() == other.first_actor()
    }

    /// The counter of the first dot and that of the last.
    pub(crate) fn counters(&self) -> (u64, u64) {
        ((self.start as u64).max(1), self.end as u64)
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.counters() == (1, u64::MAX)
    }

    /// Splits off the first piece. A piece belongs to one actor, or consists of closed incarnations.
    #[inline]
    pub(crate) fn split(self) -> (Self, Option<Self>) {
        let (first, last) = (self.first_actor().incarnation, self.last_actor().incarnation);
        let last_of_piece = match self.counters() {
            _ if first == last => return (self, None),
            (1, u64::MAX) => return (self, None),
            (1, _) => last - 1,
            _ => first,
        };
        let end = position(last_of_piece, u64::MAX);
        debug_assert!(self.start <= end && end < self.end, "both pieces have dots");
        let rest = Self { start: end + 1, ..self };
        (Self { end, ..self }, Some(rest))
    }

    #[inline]
    pub(crate) fn span(&self) -> Span {
        let (start, end) = self.counters();
        Span {
            node: self.node,
            incarnations: self.first_actor().incarnation..=self.last_actor().incarnation,
            counters: start..=end,
        }
    }
}
