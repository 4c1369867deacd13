//! Lets a part of a link for all buckets ask its source only when it is its turn. A turn is one request, and the merges of its answer.

use std::time::Duration;

use annulus_causality::Instant;
use annulus_protocol::{LinkPosition, StandbyLink};

use crate::control::links::runner::{Errand, Runner, Step};
use crate::control::links::{Runs, Tools};

/// What a part may do in its next turn.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Turn {
    /// The address that answers now.
    pub(crate) address: usize,
    /// What the whole link knows. It counts only for a part that knows of no standby link itself.
    pub(crate) standby_link: Option<StandbyLink>,
    /// The source may hold the request for so long at most.
    pub(crate) longest_wait: Duration,
    /// So many parts share the merges that one link may have in progress.
    pub(crate) sharers: usize,
}

#[derive(Debug, Default)]
pub(super) struct Turns {
    /// Whether a turn is just beginning.
    pub(super) is_granted: bool,
    /// When the last page of changes was asked for, if it has reached the present.
    pub(super) present_at: Option<Instant>,
    /// Whether the source should learn the position. The whole link tells it.
    pub(super) owes_confirmation: bool,
    /// The present or the last turn.
    pub(super) last: Option<Turn>,
}

impl Runner {
    pub(in crate::control::links) fn take_turn(&mut self, tools: &mut Tools<'_>, turn: Turn) {
        debug_assert!(self.ready_at().is_some(), "a turn begins between two pages");
        if self.failures == 0 {
            self.address = turn.address;
        }
        let source = &mut self.progress.source;
        source.standby_link = source.standby_link.or(turn.standby_link);
        (self.turns.is_granted, self.turns.last) = (true, Some(turn));
        self.resume_if_due(tools);
        self.turns.is_granted = false;
    }

    /// When it could begin its next turn. `None` during one.
    pub(crate) fn ready_at(&self) -> Option<Instant> {
        match self.step {
            Step::Paused { until, page: None } => Some(until),
            _ => None,
        }
    }

    /// The bucket has all that the source had at this time, and there is nothing else to do.
    pub(crate) fn idle_since(&self) -> Option<Instant> {
        let progress = &self.progress;
        let follows = matches!(progress.position, LinkPosition::Following(_)) && !progress.is_copying;
        let is_done = self.check.is_none() && self.task().is_none() && self.failures == 0;
        self.turns.present_at.filter(|_| follows && is_done)
    }

    /// Whether its last request has found no further change.
    pub(crate) fn has_reached_present(&self) -> bool {
        self.turns.present_at.is_some() && self.last_errand == Errand::Follow
    }

    pub(crate) fn take_confirmation(&mut self) -> bool {
        std::mem::take(&mut self.turns.owes_confirmation)
    }

    /// The whole link has finished this order, so a part that is new, or whose report was lost, must not begin it.
    pub(crate) fn skip_order(&mut self, order: u64) {
        self.progress.checks.order = self.progress.checks.order.max(order);
    }
}
