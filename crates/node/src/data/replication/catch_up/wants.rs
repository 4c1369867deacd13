//! The partitions to request from one co-owner, ordered by time. The node looks at them in every turn, and they may be all
//! partitions.

use std::collections::{BTreeMap, BTreeSet};

use annulus_causality::{CausalContext, Instant};
use annulus_ring::PartitionId;

/// A new stream goes first until this many have begun. Otherwise, other requests could keep it waiting for ever.
const FEWEST_STREAMS: usize = 4;

/// A partition of which the peer has something that this node lacks.
#[derive(Debug)]
pub(super) struct Wanted {
    /// The peer's clock when this node noticed that, or the first one of a later epoch. A node that has all of it has caught up with the peer.
    pub(super) clock: CausalContext,
    /// When to request it.
    pub(super) due: Instant,
    means: Means,
    /// When it was first due.
    pub(super) since: Instant,
}

/// How a partition is fetched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Means {
    /// Single dots, from the peer's log.
    Log,
    /// All of it, because the peer's log does not reach back far enough.
    StreamInsteadOfLog,
    /// All of it, because the contents differ in ways that no dot shows.
    Stream,
}

impl Wanted {
    pub(super) fn from_log(clock: CausalContext, due: Instant) -> Wanted {
        Wanted {
            clock,
            due,
            means: Means::Log,
            since: due,
        }
    }

    pub(super) fn streamed(clock: CausalContext, due: Instant) -> Wanted {
        Wanted {
            means: Means::Stream,
            ..Wanted::from_log(clock, due)
        }
    }

    pub(super) fn is_streamed(&self) -> bool {
        self.means != Means::Log
    }

    /// Its queue in [`Wants::by_due`].
    fn queue(&self, has_begun: bool) -> usize {
        usize::from(self.is_streamed() && !has_begun)
    }
}

#[derive(Debug, Default)]
pub(super) struct Wants {
    by_partition: BTreeMap<PartitionId, Wanted>,
    /// The second queue has the streams that have not begun. They come last, so that few partitions are half streamed at a time: their
    /// clocks are large, and they serve nothing.
    by_due: [BTreeSet<(Instant, PartitionId)>; 2],
    /// The partitions of which a piece has arrived.
    begun: BTreeSet<PartitionId>,
}

impl Wants {
    pub(super) fn get(&self, partition: PartitionId) -> Option<&Wanted> {
        self.by_partition.get(&partition)
    }

    pub(super) fn insert(&mut self, partition: PartitionId, wanted: Wanted) {
        self.remove(partition);
        debug_assert!(!self.begun.contains(&partition), "only wanted streams have begun");
        self.by_due[wanted.queue(false)].insert((wanted.due, partition));
        self.by_partition.insert(partition, wanted);
    }

    pub(super) fn remove(&mut self, partition: PartitionId) {
        if let Some(wanted) = self.by_partition.remove(&partition) {
            let was_queued = self.by_due[wanted.queue(self.begun.remove(&partition))].remove(&(wanted.due, partition));
            debug_assert!(was_queued, "each wanted partition is in its queue");
        }
    }

    pub(super) fn keep_only(&mut self, is_wanted: impl Fn(PartitionId) -> bool) {
        self.by_partition.retain(|partition, _| is_wanted(*partition));
        self.begun.retain(|partition| is_wanted(*partition));
        for queue in &mut self.by_due {
            queue.retain(|(_, partition)| is_wanted(*partition));
        }
    }

    /// Does nothing if the partition is not wanted.
    fn update(&mut self, partition: PartitionId, change: impl FnOnce(&mut Wanted)) {
        if let Some(wanted) = self.by_partition.get_mut(&partition) {
            let has_begun = self.begun.contains(&partition);
            let was_queued = self.by_due[wanted.queue(has_begun)].remove(&(wanted.due, partition));
            debug_assert!(was_queued, "each wanted partition is in its queue");
            change(wanted);
            self.by_due[wanted.queue(has_begun)].insert((wanted.due, partition));
        }
    }

    pub(super) fn reschedule(&mut self, partition: PartitionId, due: Instant) {
        self.update(partition, |wanted| wanted.due = due);
    }

    pub(super) fn set_clock(&mut self, partition: PartitionId, clock: &CausalContext) {
        self.update(partition, |wanted| wanted.clock.clone_from(clock));
    }

    pub(super) fn on_piece(&mut self, partition: PartitionId) {
        if let Some(wanted) = self.by_partition.get(&partition)
            && self.begun.insert(partition)
        {
            self.by_due[wanted.queue(false)].remove(&(wanted.due, partition));
            self.by_due[wanted.queue(true)].insert((wanted.due, partition));
        }
    }

    pub(super) fn on_log_short(&mut self, partition: PartitionId) {
        self.change_means(partition, Means::Log, Means::StreamInsteadOfLog);
    }

    /// Another peer has streamed the partition, so this one's log may now reach back far enough. A second stream would bring each sub-range
    /// again that has a single write more.
    pub(super) fn on_streamed_by_another(&mut self, partition: PartitionId) {
        self.change_means(partition, Means::StreamInsteadOfLog, Means::Log);
    }

    fn change_means(&mut self, partition: PartitionId, from: Means, to: Means) {
        if self.get(partition).is_some_and(|wanted| wanted.means == from) {
            self.update(partition, |wanted| wanted.means = to);
        }
    }

    pub(super) fn next_due(&self) -> Option<Instant> {
        self.by_due
            .iter()
            .filter_map(BTreeSet::first)
            .map(|(due, _)| *due)
            .min()
    }

    /// Up to `most` partitions that are due from each queue, the longest overdue first.
    pub(super) fn due(&self, now: Instant, most: usize) -> impl Iterator<Item = PartitionId> + '_ {
        let due = |queue: usize| {
            self.by_due[queue]
                .iter()
                .take(most)
                .take_while(move |(due, _)| *due <= now)
        };
        let ahead = usize::from(self.begun.len() < FEWEST_STREAMS);
        let due = due(1).take(ahead).chain(due(0)).chain(due(1).skip(ahead));
        due.map(|(_, partition)| *partition)
    }
}

#[cfg(test)]
mod tests {
    use annulus_ring::{Partitions, Placement};

    use super::*;

    #[test]
    fn a_new_stream_goes_first_only_while_few_have_begun() {
        let id = |index| Partitions::default().id(Placement::anywhere(3), index);
        let (mut wants, now) = (Wants::default(), Instant::ZERO);
        wants.insert(id(0), Wanted::from_log(CausalContext::new(), now));
        (1..=6).for_each(|index| wants.insert(id(index), Wanted::streamed(CausalContext::new(), now)));
        let order = |wants: &Wants| wants.due(now, 10).map(|partition| partition.index).collect::<Vec<_>>();
        assert_eq!(order(&wants), [1, 0, 2, 3, 4, 5, 6]);
        (3..=6).for_each(|index| wants.on_piece(id(index)));
        assert_eq!(order(&wants), [0, 3, 4, 5, 6, 1, 2]);
        wants.remove(id(3));
        assert_eq!(order(&wants), [1, 0, 4, 5, 6, 2]);
    }
}
