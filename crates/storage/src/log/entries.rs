//! Decides what the log says about the dots that arrive for a key.

use annulus_causality::{CausalContext, Dot, Object};
use annulus_ring::{Layout, PartitionId};
use bytes::Bytes;

use super::{Cause, Done, Log, LogEntry};
use crate::clocks::Volume;
use crate::replica::SCOPE_OFFSET;

/// The dots that arrived for a key, and its object before and after.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Brought<'a> {
    pub(crate) key: &'a Bytes,
    pub(crate) dots: &'a CausalContext,
    pub(crate) before: &'a Object,
    pub(crate) after: &'a Object,
    pub(crate) source: Source<'a>,
}

/// What is known about the dots that arrive for a key.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Source<'a> {
    /// They may belong to any number of writes.
    Unknown,
    /// These belong to one write, and the others to versions that come with it.
    Write(&'a CausalContext),
    /// A node removes expired versions.
    Expiry,
    /// These merge the key from a linked cluster, and the others belong to versions that come with it.
    Merge {
        dots: &'a CausalContext,
        /// Whether feeds need no event if that changes nothing.
        may_be_quiet: bool,
    },
}

impl Log {
    /// Names the `new` dots of a key in the next batch. Without any, names the key if its versions change all the same.
    #[inline]
    pub(crate) fn add(&mut self, layout: &Layout, whole: PartitionId, brought: &Brought<'_>, new: &CausalContext) {
        debug_assert!(new.spans().all(|span| !span.is_closed()), "entries name open dots");
        if new.is_empty()
            && let Some(dot) = brought.first_difference()
        {
            self.push(layout, self.entry(whole, brought, new, dot, dot.counter), false);
        }
        // This covers all new dots: those of closed actors were rejected as implausible.
        for (index, (actor, counters)) in new.open_ranges().enumerate() {
            let first = Dot::new(actor, *counters.start());
            self.push(
                layout,
                self.entry(whole, brought, new, first, *counters.end()),
                index > 0,
            );
        }
    }

    /// The entry for the dots from `first` to the one with the counter `last`. `new` has all dots that the replica lacked.
    #[inline]
    fn entry(&self, whole: PartitionId, brought: &Brought<'_>, new: &CausalContext, first: Dot, last: u64) -> LogEntry {
        let counters = first.counter..=last;
        let is_written = |dot: Dot| dot.actor == first.actor && counters.contains(&dot.counter);
        let done = match brought.source {
            _ if brought.after.dots().any(is_written) => Done::Written,
            Source::Merge { may_be_quiet: true, .. } if brought.after.says_the_same_as(brought.before) => {
                Done::Unchanged
            }
            _ => brought.removal(self.wall_ms),
        };
        let cause = match brought.source {
            Source::Merge { dots, .. } if dots.contains(first) && dots.contains(Dot::new(first.actor, last)) => {
                Cause::Merge
            }
            _ if done == Done::Written => Cause::Any,
            Source::Write(own) if brought.after.dots().any(|dot| own.contains(dot) && new.contains(dot)) => {
                Cause::Incidental
            }
            Source::Expiry => Cause::Incidental,
            Source::Unknown | Source::Write(_) | Source::Merge { .. } => Cause::Any,
        };
        LogEntry {
            partition: whole,
            actor: first.actor,
            counters,
            scope: brought.key.slice(SCOPE_OFFSET..),
            done,
            cause,
        }
    }
}

impl Brought<'_> {
    /// A dot whose version was added or removed.
    fn first_difference(&self) -> Option<Dot> {
        let (before, after) = (self.before.dots(), self.after.dots());
        let removed = self.before.dots().find(|dot| after.clone().all(|other| other != *dot));
        removed.or_else(|| self.after.dots().find(|dot| before.clone().all(|other| other != *dot)))
    }

    fn removal(&self, wall_ms: u64) -> Done {
        let mut removed = self.before.versions().iter();
        let has_expired = !self.after.has_values()
            && self.before.has_values()
            && removed.all(|(_, version)| version.is_expired(wall_ms));
        if has_expired { Done::Expired } else { Done::Removed }
    }

    /// The size of these new writes. Values that were replaced before they arrived are not included.
    pub(crate) fn volume(&self, new: &CausalContext) -> Volume {
        let versions = self.after.versions().iter().filter(|(dot, _)| new.contains(*dot));
        let values: usize = versions.map(|(_, version)| version.value.len()).sum();
        Volume {
            writes: new.count(),
            bytes: (self.key.len() - SCOPE_OFFSET + values) as u64,
        }
    }
}
