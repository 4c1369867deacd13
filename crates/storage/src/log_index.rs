//! Finds the log batch that names a dot. Also tracks which batches are still needed, because some owner may lack dots that they
//! name.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::RangeInclusive;

use annulus_causality::{Actor, CausalContext};
use annulus_ring::{Layout, PartitionId, PartitionMap};
use xxhash_rust::xxh3::xxh3_64;

use crate::batch_set::BatchSet;
use crate::log::LogEntry;
use crate::tail_map::TailMap;

/// The batch that names the dots `start..=end` of an actor.
#[derive(Clone, Copy, Debug)]
struct Logged {
    end: u64,
    batch: u64,
    key: KeyHash,
}

/// Stands for the key of a log entry. Different keys may have the same hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct KeyHash(u64);

impl KeyHash {
    pub(crate) fn of(scope: &[u8]) -> KeyHash {
        KeyHash(xxh3_64(scope))
    }
}

/// The needed entries of one partition.
#[derive(Clone, Debug, Default)]
struct Entries {
    /// By actor and first counter.
    by_dot: TailMap<(Actor, u64), Logged>,
    /// About how many of them are not the first entry of their write. Only for reports.
    further: usize,
}

/// Counts the entries that some owner may lack.
#[derive(Debug, Default)]
struct Needed {
    /// By batch. No count is 0.
    counts: BTreeMap<u64, usize>,
    entries: usize,
    /// Batches without needed entries. The next checkpoint makes their records superfluous.
    free: Vec<u64>,
}

impl Needed {
    fn add(&mut self, batch: u64, entries: usize) {
        self.entries += entries;
        match self.counts.last_entry() {
            // This is the usual case, and needs no search.
            Some(mut last) if *last.key() == batch => *last.get_mut() += entries,
            _ => *self.counts.entry(batch).or_default() += entries,
        }
    }

    fn release(&mut self, batch: u64) {
        debug_assert!(self.counts.contains_key(&batch), "an entry is released once");
        self.entries -= 1;
        if let Entry::Occupied(mut count) = self.counts.entry(batch) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
                self.free.push(batch);
            }
        }
    }
}

/// The entries of the log that some owner may be missing.
#[derive(Debug, Default)]
pub struct LogIndex {
    partitions: PartitionMap<Entries>,
    needed: Needed,
    /// Batches whose records no owner needs. Change feeds may still need them.
    superfluous: BatchSet,
}

impl LogIndex {
    /// A *further* entry belongs to the same write as the one before it. A forwarded write can have two dots (ADR 16).
    pub(crate) fn insert(&mut self, partition: PartitionId, entry: &LogEntry, batch: u64, is_further: bool) {
        let logged = Logged {
            end: *entry.counters.end(),
            batch,
            key: KeyHash::of(&entry.scope),
        };
        // Count the new entry before releasing the former one. If both belong to this batch, the batch must not become free in between.
        self.needed.add(batch, 1);
        let Entries { by_dot, further } = self.partitions.get_or_default(partition);
        *further += usize::from(is_further);
        if let Some(former) = by_dot.insert((entry.actor, *entry.counters.start()), logged) {
            self.needed.release(former.batch);
        }
    }

    /// About how many writes so many of a partition's recent dots are.
    pub fn writes_among(&self, partition: PartitionId, dots: u64) -> u64 {
        let further = self.partitions.get(partition).map_or(0, |entries| entries.further);
        let share = (u128::from(dots) * further as u128).checked_div(self.length(partition) as u128);
        (dots - share.unwrap_or(0).min(dots.into()) as u64).max(dots.min(1))
    }

    /// Call this after the last entry of a batch. If none of its entries is needed, its record can be deleted.
    pub(crate) fn close_batch(&mut self, batch: u64) {
        if !self.needed.counts.contains_key(&batch) {
            self.needed.free.push(batch);
        }
    }

    /// Drops the entries whose dots all owners have. `everywhere` contains these dots. It does not visit the other entries,
    /// of which there are many while an owner is away.
    pub(crate) fn release(&mut self, partition: PartitionId, everywhere: &CausalContext) {
        for span in everywhere.spans() {
            let (first, last) = span.dots().into_inner();
            let within = (first.actor, first.counter)..=(last.actor, last.counter);
            self.release_if(partition, within, |logged| logged.end <= last.counter);
        }
    }

    /// Gives each part of a divided partition all entries of the whole one. The clock of each part contains all these dots, so its owners
    /// may lack any of them.
    pub(crate) fn divide(&mut self, layout: &Layout) {
        for (whole, entries) in self.partitions.take_all() {
            let parts: Vec<PartitionId> = layout.parts_of(whole).collect();
            for (_, logged) in entries.by_dot.range(..) {
                self.needed.add(logged.batch, parts.len() - 1);
            }
            self.partitions
                .extend(parts.into_iter().map(|part| (part, entries.clone())));
        }
    }

    pub(crate) fn forget(&mut self, partition: PartitionId) {
        for (_, logged) in self.partitions.remove(partition).unwrap_or_default().by_dot.range(..) {
            self.needed.release(logged.batch);
        }
    }

    pub(crate) fn forget_entry(&mut self, partition: PartitionId, actor: Actor, start: u64, batch: u64) {
        self.release_if(partition, (actor, start)..=(actor, start), |logged| {
            logged.batch == batch
        });
    }

    fn release_if(
        &mut self,
        partition: PartitionId,
        starts: RangeInclusive<(Actor, u64)>,
        matches: impl Fn(&Logged) -> bool,
    ) {
        if let Some(Entries { by_dot, further }) = self.partitions.get_mut(partition) {
            let before = by_dot.len();
            by_dot.remove_if(starts, matches, |logged| self.needed.release(logged.batch));
            *further = (*further * by_dot.len()).div_ceil(before.max(1));
            if by_dot.is_empty() {
                self.partitions.remove(partition);
            }
        }
    }

    /// The batch and the key of each entry that names some of the missing dots, oldest first. `None` if the log does not name all of them.
    pub(crate) fn find(&self, partition: PartitionId, missing: &CausalContext) -> Option<Vec<(u64, KeyHash)>> {
        let mut named = Vec::new();
        for span in missing.spans() {
            let by_dot = &self.partitions.get(partition).filter(|_| !span.is_closed())?.by_dot;
            let actor = span.dots().start().actor;
            let (start, end) = span.counters.into_inner();
            let before = by_dot.range(..(actor, start)).next_back();
            let before = before.filter(|((of, _), logged)| *of == actor && logged.end >= start);
            let mut found_to = start - 1;
            for ((_, first), logged) in before.into_iter().chain(by_dot.range((actor, start)..=(actor, end))) {
                if first.saturating_sub(1) > found_to {
                    return None;
                }
                found_to = found_to.max(logged.end);
                named.push((logged.batch, logged.key));
            }
            if found_to < end {
                return None;
            }
        }
        named.sort_by_key(|(batch, _)| *batch);
        Some(named)
    }

    /// The batches with an entry for this key that names one of these dots.
    pub(crate) fn batches_of(&self, partition: PartitionId, key: KeyHash, dots: &CausalContext) -> Vec<u64> {
        let Some(Entries { by_dot, .. }) = self.partitions.get(partition) else {
            return Vec::new();
        };
        let entries = dots.spans().flat_map(|span| {
            let (first, last) = span.dots().into_inner();
            let from_last = by_dot.range(..=(last.actor, last.counter)).rev();
            from_last.take_while(move |((actor, _), logged)| *actor == first.actor && logged.end >= first.counter)
        });
        entries
            .filter_map(|(_, logged)| (logged.key == key).then_some(logged.batch))
            .collect()
    }

    /// The first batch that names the beginning of one of these ranges. `None` if one of the beginnings is no longer named.
    pub(crate) fn first_batch(
        &self,
        partition: PartitionId,
        ranges: impl Iterator<Item = (Actor, RangeInclusive<u64>)>,
    ) -> Option<u64> {
        let by_dot = &self.partitions.get(partition)?.by_dot;
        let batches = ranges.map(|(actor, counters)| {
            let start = *counters.start();
            let ((of, _), logged) = by_dot.range(..=(actor, start)).next_back()?;
            (of == actor && logged.end >= start).then_some(logged.batch)
        });
        batches.collect::<Option<Vec<u64>>>()?.into_iter().min()
    }

    /// All dots that the log names for a partition. Takes time for each of them.
    pub fn dots(&self, partition: PartitionId) -> CausalContext {
        let mut dots = CausalContext::new();
        let entries = self.partitions.get(partition).into_iter();
        for ((actor, start), logged) in entries.flat_map(|entries| entries.by_dot.range(..)) {
            dots.insert_range(actor, start..=logged.end);
        }
        dots
    }

    /// The partitions that have entries.
    pub fn partitions(&self) -> impl Iterator<Item = PartitionId> + '_ {
        self.partitions.iter().map(|(partition, _)| partition)
    }

    /// The number of all entries.
    pub fn entries(&self) -> usize {
        self.needed.entries
    }

    pub(crate) fn oldest_batch(&self) -> Option<u64> {
        debug_assert_eq!(self.entries() == 0, self.needed.counts.is_empty(), "no count is 0");
        self.needed.counts.keys().next().copied()
    }

    /// The number of entries of one partition.
    pub fn length(&self, partition: PartitionId) -> usize {
        self.partitions.get(partition).map_or(0, |entries| entries.by_dot.len())
    }

    /// The number of batches up to `trimmed_to` whose records can be deleted, and of those that need a checkpoint first.
    pub(crate) fn free_batches(&self, trimmed_to: u64) -> u64 {
        self.needed.free.len() as u64 + self.superfluous.count_until(trimmed_to)
    }

    /// The record of this batch is superfluous, and all earlier ones are.
    pub(crate) fn add_superfluous(&mut self, batch: u64) {
        self.superfluous.insert(batch);
    }

    /// The clocks of all batches so far are stored elsewhere.
    pub(crate) fn note_checkpoint(&mut self) {
        for batch in self.needed.free.drain(..) {
            self.superfluous.insert(batch);
        }
    }

    /// Takes some of the batches up to `trimmed_to` whose records can be deleted.
    pub(crate) fn take_superfluous(&mut self, trimmed_to: u64, most: usize) -> impl Iterator<Item = u64> + '_ {
        std::iter::from_fn(move || self.superfluous.pop_until(trimmed_to)).take(most)
    }
}
