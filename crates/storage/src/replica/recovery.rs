//! Recovery after damage: a partition that has lost data keeps in its clock only what its live versions prove, and is marked as
//! recovering.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use annulus_causality::{CausalContext, DecodeError, Reader, put_u8, put_varint};
use annulus_mutants::{Mutant, planted};
use annulus_ring::{Address, Layout, PartitionId};
use bytes::Bytes;

use super::catch_up::read_object;
use super::keys::partition_of;
use super::{CLOCKS, Replica, SCOPE_OFFSET, expiry, object_key, position_of};
use crate::engine::{Engine, EngineError, Space};
use crate::fingerprint::{self, SUB_RANGES, sub_range_of, sub_ranges};
use crate::index::{self, Liveness};
use crate::known_ranges::KnownRange;
use crate::record::{self, put_partition, read_partition};

const RECOVERING: &[u8] = b"doubts";

/// The partitions that are recovering: they may have lost data, and serve nothing until they have caught up with all other
/// owners.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct RecoveringPartitions {
    /// If true, all partitions are recovering except `exceptions`. If false, only `exceptions` are.
    all: bool,
    exceptions: BTreeSet<PartitionId>,
}

impl RecoveringPartitions {
    fn contains(&self, partition: PartitionId) -> bool {
        self.all != self.exceptions.contains(&partition)
    }

    /// Returns whether this changed anything.
    fn set(&mut self, partition: PartitionId, is_recovering: bool) -> bool {
        if self.all == is_recovering {
            self.exceptions.remove(&partition)
        } else {
            self.exceptions.insert(partition)
        }
    }

    fn divide(&mut self, layout: &Layout) {
        let wholes = std::mem::take(&mut self.exceptions).into_iter();
        self.exceptions = wholes.flat_map(|whole| layout.parts_of(whole)).collect();
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put_u8(out, u8::from(self.all));
        put_varint(out, self.exceptions.len() as u64);
        self.exceptions
            .iter()
            .for_each(|partition| put_partition(out, *partition));
    }

    fn decode(reader: &mut Reader) -> Result<RecoveringPartitions, DecodeError> {
        let all = reader.u8("recovering")? != 0;
        let count = reader.count(2, "recovering")?;
        let exceptions = (0..count).map(|_| read_partition(reader)).collect::<Result<_, _>>()?;
        Ok(RecoveringPartitions { all, exceptions })
    }
}

/// What a scan found: the dots and fingerprints of readable objects, and the keys of damaged ones.
#[derive(Debug, Default)]
struct Scan {
    dots: CausalContext,
    sums: [u64; SUB_RANGES],
    damaged: Vec<Bytes>,
}

impl<E: Engine> Replica<E> {
    pub(super) fn load_recovering(&mut self) -> Result<(), EngineError> {
        let payload = self.staged.read(&self.engine, Space::Meta, RECOVERING)?;
        let recovering =
            payload.map(|payload| record::decode(Space::Meta, RECOVERING, payload, RecoveringPartitions::decode));
        // If this record is damaged, any partition may be recovering.
        self.recovering = match recovering.transpose() {
            Ok(recovering) => recovering.unwrap_or_default(),
            Err(EngineError::Damaged { .. }) => RecoveringPartitions {
                all: true,
                exceptions: BTreeSet::new(),
            },
            Err(error) => return Err(error),
        };
        Ok(())
    }

    /// Whether a partition is recovering.
    pub fn is_recovering(&self, partition: PartitionId) -> bool {
        self.recovering.contains(partition)
    }

    /// Whether any partition is recovering.
    pub fn is_any_recovering(&self) -> bool {
        self.recovering.all || !self.recovering.exceptions.is_empty()
    }

    /// Marks all partitions as recovering, because the directory may lack writes that this node has acknowledged. Stored data is
    /// consistent and stays. Change feeds cannot continue from here after earlier changes.
    pub fn recover_all(&mut self) {
        self.forget_history();
        self.recovering = RecoveringPartitions {
            all: true,
            exceptions: BTreeSet::new(),
        };
        self.stage_recovering();
    }

    /// Ends the recovery of a partition that has caught up with all its other owners.
    pub fn finish_recovery(&mut self, partition: PartitionId) {
        if self.recovering.set(partition, false) {
            self.stage_recovering();
        }
        self.drop_covered_ranges(partition);
    }

    /// The parts of divided partitions are recovering if the whole was.
    pub(super) fn divide_recovering(&mut self, layout: &Layout) {
        self.recovering.divide(layout);
        if planted(Mutant::SplitEndsRecovery) {
            self.finish_all_recoveries();
        }
        self.stage_recovering();
    }

    /// Ends all recoveries: every partition that this node owns has caught up.
    pub fn finish_all_recoveries(&mut self) {
        self.recovering = RecoveringPartitions::default();
        self.stage_recovering();
    }

    /// Stores the set with the next batch. It can be large, and many partitions may start or end to recover at once.
    fn stage_recovering(&mut self) {
        self.has_recovering_changed = true;
    }

    pub(super) fn stage_changed_recovering(&mut self) {
        if !std::mem::take(&mut self.has_recovering_changed) {
            return;
        }
        let frame = record::seal(Space::Meta, RECOVERING, |out| self.recovering.encode(out));
        self.staged.put(Space::Meta, Bytes::from_static(RECOVERING), frame);
    }

    /// Notes that the index record of this key is damaged. [`Replica::recover`] of its partition repairs it.
    pub fn mark_index_damaged(&mut self, address: &Address) {
        self.lost.get_mut().insert(object_key(address));
    }

    /// Marks a partition as recovering, because some of its records are damaged or missing.
    ///
    /// The partition's clock is reduced to the dots of its live versions. Sub-ranges that match their fingerprints keep the old
    /// clock as a known range; without it, their objects would forget which versions they replaced. Damaged records are deleted,
    /// and the indexes list the others. [`Replica::check_index`] then removes keys whose objects have vanished.
    ///
    /// If all sub-ranges match, the clock is still true, and stays. Other owners then see from it which deletes only this one has.
    /// A [shelved](Replica::shelve) partition gets its clock back without being read.
    pub fn recover(&mut self, partition: PartitionId) -> Result<(), EngineError> {
        self.check()?;
        // From now on, the log names what the partition receives. It does not name what was lost, or what happened while this node was no
        // owner.
        self.add_gap(partition);
        let fingerprints = self.fingerprints(partition);
        let was_empty =
            self.clocks.get(partition).is_empty() && fingerprints == [0; SUB_RANGES] && self.lost.get_mut().is_empty();
        let is_restored = was_empty && self.take_from_shelf(partition);
        if is_restored || (was_empty && !(self.may_have_objects(partition) && self.has_objects(partition)?)) {
            // The usual case for a partition that this node has just been given.
            self.recovering.set(partition, true);
            self.stage_recovering();
            return Ok(());
        }
        let mut scan = Scan::default();
        let mut intact = [false; SUB_RANGES];
        for (index, fingerprint) in fingerprints
            .into_iter()
            .take(sub_ranges(self.layout.partitions()))
            .enumerate()
        {
            let damaged = scan.damaged.len();
            self.scan_sub_range(partition, index, &mut scan)?;
            intact[index] = scan.damaged.len() == damaged && scan.sums[index] == fingerprint;
        }
        let is_whole = intact[..sub_ranges(self.layout.partitions())]
            .iter()
            .all(|is_intact| *is_intact);
        if !is_whole {
            self.keep_intact_ranges(partition, intact);
            self.reset_to(partition, scan);
        }
        let is_here = |key: &Bytes| partition_of(key, &self.layout) == Some(partition);
        let lost = self.lost.get_mut().extract_if(.., |key| is_here(key));
        lost.for_each(|key| self.staged.delete(Space::Index, index::scope_of(&key)));
        self.unchecked.add(partition);
        self.recovering.set(partition, true);
        self.stage_recovering();
        // This comes last. Even if it fails, the partition must recover, because its clock was reduced.
        self.rebuild_indexes(partition)
    }

    /// Keeps the partition's clock as a known range for each intact sub-range, before the clock is reduced.
    fn keep_intact_ranges(&mut self, partition: PartitionId, intact: [bool; SUB_RANGES]) {
        let clock = self.clocks.get(partition).clone();
        for (index, is_intact) in intact
            .into_iter()
            .take(sub_ranges(self.layout.partitions()))
            .enumerate()
        {
            let (from, until) = (
                self.sub_range_start(partition, index),
                self.sub_range_start(partition, index + 1),
            );
            if !is_intact {
                self.known_ranges.forget(partition, &from, &until);
            } else if !clock.is_empty() {
                let clock = clock.clone();
                self.known_ranges.add(partition, KnownRange { from, until, clock });
            }
        }
        self.stage_known_ranges(partition);
    }

    fn rebuild_indexes(&mut self, partition: PartitionId) -> Result<(), EngineError> {
        for index in 0..sub_ranges(self.layout.partitions()) {
            let (from, until) = (
                self.sub_range_start(partition, index),
                self.sub_range_start(partition, index + 1),
            );
            let (frames, _) = self.frames(partition, &from, &until, usize::MAX)?;
            for (key, frame) in frames {
                let object = read_object(&key, frame)?;
                match Liveness::of(&object) {
                    Liveness::Deleted => self.stage_deleted(&key),
                    liveness => index::stage(&mut self.staged, &key, Liveness::Absent, liveness),
                }
                expiry::stage(&mut self.staged, &key, None, &object);
            }
        }
        Ok(())
    }

    /// Adds a sub-range's objects to a scan.
    fn scan_sub_range(&self, partition: PartitionId, index: usize, scan: &mut Scan) -> Result<(), EngineError> {
        let [from, until] = [index, index + 1].map(|index| self.sub_range_start(partition, index));
        let (frames, _) = self.frames(partition, &from, &until, usize::MAX)?;
        frames
            .into_iter()
            .for_each(|(key, frame)| self.scan_record(key, frame, scan));
        Ok(())
    }

    /// # Errors
    /// If a sub-range does not match its fingerprint.
    pub(super) fn check_sub_range(&self, partition: PartitionId, index: usize) -> Result<(), EngineError> {
        let mut scan = Scan::default();
        self.scan_sub_range(partition, index, &mut scan)?;
        if scan.damaged.is_empty() && scan.sums[index] == self.fingerprints(partition)[index] {
            return Ok(());
        }
        Err(record::damaged(
            Space::Object,
            &self.sub_range_start(partition, index),
            "the records that follow do not match their fingerprint",
        ))
    }

    fn scan_record(&self, key: Bytes, frame: Bytes, scan: &mut Scan) {
        match read_object(&key, frame) {
            Ok(object) => {
                let sum = &mut scan.sums[usize::from(sub_range_of(position_of(&key), self.layout.partitions()))];
                *sum = sum.wrapping_add(fingerprint::of(&key[SCOPE_OFFSET..], &object));
                scan.dots.extend(object.dots());
            }
            Err(_) => scan.damaged.push(key),
        }
    }

    /// Reduces a partition's state to what was proved, and drops its log.
    fn reset_to(&mut self, partition: PartitionId, scan: Scan) {
        for key in scan.damaged {
            self.engine.note_damaged(&key);
            self.staged.delete(Space::Index, index::scope_of(&key));
            self.stage_record(key, None);
        }
        self.streams.remove(&partition);
        self.log_index.forget(partition);
        self.clocks.set(partition, scan.dots);
        self.fingerprints.set(partition, scan.sums);
        // The log cannot express that a clock became smaller, so write a checkpoint.
        self.checkpoint_wanted = true;
    }

    /// Rebuilds all clocks from the live versions after the clocks or the log were damaged. Marks all partitions as recovering.
    pub(super) fn rebuild(&mut self) -> Result<(), EngineError> {
        self.clocks.reset();
        self.log_index.reset();
        self.fingerprints.reset();
        let mut last = 0;
        let mut logged = Vec::new();
        self.engine.scan(Space::Log, &[], None, &mut |key, _| {
            last = key.try_into().map_or(last, u64::from_be_bytes);
            logged.push(Bytes::copy_from_slice(key));
            ControlFlow::Continue(())
        })?;
        self.next_batch = self.next_batch.max(last + 1);
        logged.into_iter().for_each(|key| self.staged.delete(Space::Log, key));
        let mut scans = BTreeMap::<PartitionId, Scan>::new();
        self.engine.scan(Space::Object, &[], None, &mut |key, frame| {
            if let Some(partition) = partition_of(key, &self.layout) {
                let scan = scans.entry(partition).or_default();
                self.scan_record(Bytes::copy_from_slice(key), Bytes::copy_from_slice(frame), scan);
            }
            ControlFlow::Continue(())
        })?;
        self.staged.delete(Space::Meta, Bytes::from_static(CLOCKS));
        for partition in self.known_ranges.reset() {
            self.stage_known_ranges(partition);
        }
        for (partition, scan) in scans {
            self.reset_to(partition, scan);
        }
        self.checkpoint_wanted = true;
        self.recover_all();
        tracing::warn!(
            "The clocks or the log on disk are damaged. All partitions are now recovering from their other owners."
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use annulus_ring::{Partitions, Placement};

    use super::*;

    #[test]
    fn a_partition_recovers_until_it_is_finished() {
        let (one, other) = (
            Partitions::default().id(Placement::anywhere(3), 1),
            Partitions::default().id(Placement::anywhere(3), 2),
        );
        let mut recovering = RecoveringPartitions::default();
        assert!(recovering.set(one, true));
        assert!(!recovering.set(one, true));
        assert!(recovering.contains(one) && !recovering.contains(other));
        recovering.all = true;
        recovering.exceptions.clear();
        assert!(recovering.set(one, false) && !recovering.set(one, false));
        assert!(!recovering.contains(one) && recovering.contains(other));
    }
}
