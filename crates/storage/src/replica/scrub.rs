//! Checks the stored objects against their checksums and fingerprints, in small steps between which writes go on.

use std::collections::BTreeSet;

use annulus_ring::PartitionId;
use bytes::Bytes;

use super::catch_up::read_object;
use super::{Replica, SCOPE_OFFSET};
use crate::engine::{Engine, EngineError, Fetch, FileCheck, Space};
use crate::fingerprint::{self, SubRange, Tally, sub_ranges};

/// One guess of what to fetch looks at this many sub-ranges at most.
const MAX_SUB_RANGES: usize = 64;

/// The result of one step of a scrub.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scrubbed {
    /// Bytes read.
    pub bytes: usize,
    /// The sub-range in which the next step goes on. `None` if the scrub is complete.
    pub next: Option<(PartitionId, u8)>,
    /// Partitions with damaged or missing records.
    pub damaged: BTreeSet<PartitionId>,
}

impl<E: Engine> Replica<E> {
    /// Stages the objects again that are damaged on the disk, but whole in the engine's cache. Returns their number.
    ///
    /// # Errors
    /// If the disk has no room for them. The next scrub finds them again.
    pub fn rewrite_endangered(&mut self) -> Result<usize, EngineError> {
        let endangered = self.engine.take_endangered();
        let count = endangered.len();
        if count > 0 {
            self.room()?;
        }
        for (key, frame) in endangered {
            if !self.staged.changes(Space::Object, &key) {
                self.stage_record(key, Some(frame));
            }
        }
        Ok(count)
    }

    /// See [`Engine::check_files`].
    pub fn check_files(&self) -> FileCheck {
        self.engine.check_files()
    }

    /// Commits a batch soon, even without changes, if the disk has room. An engine replaces damaged files only as part of a batch.
    pub fn request_batch(&mut self) {
        self.checkpoint_wanted |= self.room().is_ok();
    }

    /// Checks objects until about `max_bytes` were read. `from` is [`Scrubbed::next`] of the last step, or `None` for the first one.
    pub fn scrub(&self, from: Option<(PartitionId, u8)>, max_bytes: usize) -> Result<Scrubbed, EngineError> {
        self.check()?;
        let mut scrubbed = Scrubbed::default();
        let mut kept = self.fingerprints.take_tally(from);
        // A step that begins inside a sub-range also ends there, because only that sub-range was fetched.
        let stays = kept.is_some();
        for at @ (partition, index) in self.sub_ranges_from(from) {
            if scrubbed.bytes >= max_bytes || (stays && Some(at) != from) {
                scrubbed.next = Some(at);
                break;
            }
            let [next, until] = self.bounds_of(at);
            let mut tally = kept.take().unwrap_or(Tally { at, next, sum: 0 });
            let (frames, stopped) = self.frames(partition, &tally.next, &until, max_bytes - scrubbed.bytes)?;
            for (key, frame) in frames {
                scrubbed.bytes += key.len() + frame.len();
                match read_object(&key, frame) {
                    Ok(object) => tally.add(fingerprint::of(&key[SCOPE_OFFSET..], &object)),
                    Err(_) => _ = scrubbed.damaged.insert(partition),
                }
            }
            if let Some(next) = stopped {
                self.fingerprints.keep_tally(Tally { next, ..tally });
                scrubbed.next = Some(at);
                break;
            }
            if tally.sum != self.fingerprints(partition)[usize::from(index)] {
                scrubbed.damaged.insert(partition);
            }
        }
        Ok(scrubbed)
    }

    /// If the last step has ended inside a sub-range, the next one reads that from its start again.
    pub fn restart_sub_range(&mut self) {
        self.fingerprints.forget_tally();
    }

    /// Says what [`Replica::scrub`] will read.
    pub fn fetch_scrub(&self, from: Option<(PartitionId, u8)>, max_bytes: usize) -> Vec<Fetch> {
        // Twice as much, because engines also count the headers of records.
        let (mut fetches, mut left) = (Vec::new(), max_bytes.saturating_mul(2));
        if let Some(tally) = self.fingerprints.tally(from) {
            let [_, until] = self.bounds_of(tally.at);
            return self.engine.fetch_range(Space::Object, &tally.next, Some(&until), left);
        }
        let has_objects = |(partition, index): &SubRange| self.fingerprints(*partition)[usize::from(*index)] != 0;
        for at in self.sub_ranges_from(from).filter(has_objects).take(MAX_SUB_RANGES) {
            let [start, until] = self.bounds_of(at);
            let more = self.engine.fetch_range(Space::Object, &start, Some(&until), left);
            left = left.saturating_sub(more.iter().map(Fetch::bytes).sum());
            fetches.extend(more);
            if left == 0 {
                break;
            }
        }
        fetches
    }

    /// The smallest key of a sub-range, and the smallest one after it.
    fn bounds_of(&self, (partition, index): SubRange) -> [Bytes; 2] {
        [0, 1].map(|more| self.sub_range_start(partition, usize::from(index) + more))
    }

    /// The sub-ranges of the partitions with data, from this one on.
    fn sub_ranges_from(&self, from: Option<SubRange>) -> impl Iterator<Item = SubRange> {
        let (first, count) = (
            from.map(|(partition, _)| partition),
            sub_ranges(self.layout.partitions()) as u8,
        );
        let partitions = self
            .clocks
            .partitions()
            .filter(move |partition| Some(*partition) >= first);
        let all = partitions.flat_map(move |partition| (0..count).map(move |index| (partition, index)));
        all.filter(move |range| Some(*range) >= from)
    }
}
