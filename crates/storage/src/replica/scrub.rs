//! Checks the stored objects against their checksums and fingerprints, in small steps between which writes go on.

use std::collections::BTreeSet;

use annulus_ring::PartitionId;
use bytes::Bytes;

use super::catch_up::read_object;
use super::{Replica, SCOPE_OFFSET};
use crate::engine::{Engine, EngineError, Fetch, Space};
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
    /// Checks objects until about `max_bytes` were read. `from` is [`Scrubbed::next`] of the last step, or `None` for the first one.
    pub fn scrub(&self, from: Option<(PartitionId, u8)>, max_bytes: usize) -> Result<Scrubbed, EngineError> {
        self.check()?;
        let mut scrubbed = Scrubbed::default();
        for at @ (partition, index) in self.sub_ranges_from(from) {
            if scrubbed.bytes >= max_bytes {
                scrubbed.next = Some(at);
                break;
            }
            let (mut tally, until) = self.rest_of(at, from);
            let (frames, stopped) = self.frames(&tally.next, &until, max_bytes - scrubbed.bytes)?;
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

    /// Says what [`Replica::scrub`] will read.
    pub fn fetch_scrub(&self, from: Option<(PartitionId, u8)>, max_bytes: usize) -> Vec<Fetch> {
        // Engines count their own bytes too.
        let (mut fetches, mut left) = (Vec::new(), max_bytes.saturating_mul(2));
        let has_objects = |(partition, index): &SubRange| self.fingerprints(*partition)[usize::from(*index)] != 0;
        for at in self.sub_ranges_from(from).filter(has_objects).take(MAX_SUB_RANGES) {
            let (tally, until) = self.rest_of(at, from);
            let more = self.engine.fetch_range(Space::Object, &tally.next, Some(&until), left);
            left = left.saturating_sub(more.iter().map(Fetch::bytes).sum());
            fetches.extend(more);
            if left == 0 {
                break;
            }
        }
        fetches
    }

    /// What earlier steps have checked of a sub-range, and its end.
    fn rest_of(&self, at @ (partition, index): SubRange, from: Option<SubRange>) -> (Tally, Bytes) {
        let [next, until] = [0, 1].map(|more| self.sub_range_start(partition, usize::from(index) + more));
        let kept = self
            .fingerprints
            .tally()
            .filter(|kept| kept.at == at && from == Some(at));
        (kept.unwrap_or(Tally { at, next, sum: 0 }), until)
    }

    /// The sub-ranges of the partitions with data, from this one on.
    fn sub_ranges_from(&self, from: Option<SubRange>) -> impl Iterator<Item = SubRange> {
        let (first, count) = (from.map(|(partition, _)| partition), sub_ranges(self.partitions) as u8);
        let partitions = self
            .clocks
            .partitions()
            .filter(move |partition| Some(*partition) >= first);
        let all = partitions.flat_map(move |partition| (0..count).map(move |index| (partition, index)));
        all.filter(move |range| Some(*range) >= from)
    }
}
