//! Checks the stored objects against their checksums and fingerprints, in small steps between which writes go on.

use std::collections::BTreeSet;

use annulus_ring::PartitionId;

use super::keys::bounds_of;
use super::reading::read_object;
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
    pub next: Option<SubRange>,
    /// Partitions with damaged or missing records.
    pub damaged: BTreeSet<PartitionId>,
}

/// Stages the objects again that are damaged on the disk, but whole in the engine's cache. Returns their number.
///
/// # Errors
/// If the disk has no room for them. The next scrub finds them again.
pub fn rewrite_endangered(replica: &mut Replica<impl Engine>) -> Result<usize, EngineError> {
    let endangered = replica.disk.take_endangered();
    let count = endangered.len();
    if count > 0 {
        replica.disk.room()?;
    }
    for (key, frame) in endangered {
        if !replica.disk.is_staged(Space::Object, &key) {
            replica.stage_record(key, Some(frame));
        }
    }
    Ok(count)
}

/// Checks objects until about `max_bytes` were read. `from` is [`Scrubbed::next`] of the last step, or `None` for the first one.
pub fn step(replica: &Replica<impl Engine>, from: Option<SubRange>, max_bytes: usize) -> Result<Scrubbed, EngineError> {
    replica.disk.check()?;
    let mut scrubbed = Scrubbed::default();
    let mut kept = replica.fingerprints.take_tally(from);
    // A step that begins inside a sub-range also ends there, because only that sub-range was fetched.
    let stays = kept.is_some();
    for at @ (partition, index) in sub_ranges_from(replica, from) {
        if scrubbed.bytes >= max_bytes || (stays && Some(at) != from) {
            scrubbed.next = Some(at);
            break;
        }
        let [next, until] = bounds_of(&replica.layout, partition, index.into());
        let mut tally = kept.take().unwrap_or(Tally { at, next, sum: 0 });
        debug_assert_eq!(tally.at, at, "a tally goes on only in its own sub-range");
        let (frames, stopped) = replica.frames(partition, &tally.next, &until, max_bytes - scrubbed.bytes)?;
        for (key, frame) in frames {
            scrubbed.bytes += key.len() + frame.len();
            match read_object(&key, frame) {
                Ok(object) => tally.add(fingerprint::of(&key[SCOPE_OFFSET..], &object)),
                Err(_) => _ = scrubbed.damaged.insert(partition),
            }
        }
        if let Some(next) = stopped {
            replica.fingerprints.keep_tally(Tally { next, ..tally });
            scrubbed.next = Some(at);
            break;
        }
        if tally.sum != replica.fingerprints(partition)[usize::from(index)] {
            scrubbed.damaged.insert(partition);
        }
    }
    debug_assert!(scrubbed.next.is_none() || scrubbed.next >= from, "it goes forward");
    Ok(scrubbed)
}

/// If the last step has ended inside a sub-range, the next one reads that from its start again.
pub fn restart_sub_range(replica: &mut Replica<impl Engine>) {
    replica.fingerprints.forget_tally();
}

/// Says what [`step`] will read.
pub fn fetch(replica: &Replica<impl Engine>, from: Option<SubRange>, max_bytes: usize) -> Vec<Fetch> {
    // Twice as much, because engines also count the headers of records.
    let (mut fetches, mut left) = (Vec::new(), max_bytes.saturating_mul(2));
    if let Some(tally) = replica.fingerprints.tally(from) {
        let [_, until] = bounds_of(&replica.layout, tally.at.0, tally.at.1.into());
        return replica.disk.fetch_objects(&tally.next, Some(&until), left);
    }
    let has_objects = |(partition, index): &SubRange| replica.fingerprints(*partition)[usize::from(*index)] != 0;
    for at in sub_ranges_from(replica, from).filter(has_objects).take(MAX_SUB_RANGES) {
        let [start, until] = bounds_of(&replica.layout, at.0, at.1.into());
        let more = replica.disk.fetch_objects(&start, Some(&until), left);
        left = left.saturating_sub(more.iter().map(Fetch::bytes).sum());
        fetches.extend(more);
        if left == 0 {
            break;
        }
    }
    fetches
}

/// The sub-ranges of the partitions with data, from this one on.
fn sub_ranges_from(replica: &Replica<impl Engine>, from: Option<SubRange>) -> impl Iterator<Item = SubRange> {
    let count = sub_ranges(replica.layout.partitions()) as u8;
    let first = from.map(|(partition, _)| partition);
    let partitions = replica.clocks.partitions().filter(move |of| Some(*of) >= first);
    let all = partitions.flat_map(move |partition| (0..count).map(move |index| (partition, index)));
    all.filter(move |range| Some(*range) >= from)
}
