//! Recovery after damage: a partition that has lost data keeps in its clock only what its live versions prove, and is marked as
//! recovering.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use annulus_causality::CausalContext;
use annulus_ring::{Address, Layout, PartitionId};
use bytes::Bytes;

use super::keys::{bounds_of, partition_of, sub_range_start};
use super::reading::read_object;
use super::shelf::Shelved;
use super::{CLOCKS, Replica, SCOPE_OFFSET, discard, expiry, object_key, position_of};
use crate::engine::{Engine, EngineError, Space};
use crate::fingerprint::{self, SUB_RANGES, sub_range_of, sub_ranges};
use crate::index::{self, Liveness};
use crate::known_ranges::KnownRange;
use crate::record;

/// What a scan found: the dots and fingerprints of readable objects, and the keys of damaged ones.
#[derive(Debug, Default)]
struct Scan {
    dots: CausalContext,
    sums: [u64; SUB_RANGES],
    damaged: Vec<Bytes>,
}

impl Scan {
    fn add_sub_range(
        &mut self,
        replica: &Replica<impl Engine>,
        of: PartitionId,
        index: usize,
    ) -> Result<(), EngineError> {
        let [from, until] = bounds_of(&replica.layout, of, index);
        for (key, frame) in replica.frames(of, &from, &until, usize::MAX)?.0 {
            self.add(&replica.layout, &key, frame);
        }
        Ok(())
    }

    fn add(&mut self, layout: &Layout, key: &[u8], frame: Bytes) {
        match read_object(key, frame) {
            Ok(object) => {
                let sum = &mut self.sums[usize::from(sub_range_of(position_of(key), layout.partitions()))];
                *sum = sum.wrapping_add(fingerprint::of(&key[SCOPE_OFFSET..], &object));
                self.dots.extend(object.dots());
            }
            Err(_) => self.damaged.push(Bytes::copy_from_slice(key)),
        }
    }
}

impl<E: Engine> Replica<E> {
    /// Whether a partition is recovering.
    pub fn is_recovering(&self, partition: PartitionId) -> bool {
        self.recovering.contains(partition)
    }

    /// Whether any partition is recovering.
    pub fn is_any_recovering(&self) -> bool {
        !self.recovering.is_empty()
    }

    /// Marks all partitions as recovering, because the directory may lack writes that this node has acknowledged. Stored data is
    /// consistent and stays. Change feeds cannot continue from here after earlier changes.
    pub fn recover_all(&mut self) {
        self.log.forget_history();
        self.recovering.set_all(true);
    }

    /// Ends the recovery of a partition that has caught up with all its other owners.
    pub fn finish_recovery(&mut self, partition: PartitionId) {
        self.recovering.set(partition, false);
        self.known_ranges
            .drop_covered(&mut self.disk, partition, self.clocks.get(partition));
    }

    /// Ends all recoveries: every partition that this node owns has caught up.
    pub fn finish_all_recoveries(&mut self) {
        self.recovering.set_all(false);
    }

    /// Notes that the index record of this key is damaged. [`Replica::recover`] of its partition repairs it.
    pub fn mark_index_damaged(&mut self, address: &Address) {
        self.lost.get_mut().insert(object_key(address));
    }

    /// Marks a partition as recovering, because some of its records are damaged or missing.
    ///
    /// The partition's clock is reduced to the dots of its live versions. Sub-ranges that match their fingerprints keep the old
    /// clock as a known range; without it, their objects would forget which versions they replaced. Damaged records are deleted,
    /// and the indexes list the others. [`crate::index_check::step`] then removes keys whose objects have vanished.
    ///
    /// If all sub-ranges match, the clock is still true, and stays. Other owners then see from it which deletes only this one has.
    /// A [shelved](Replica::shelve) partition gets its clock back without being read.
    pub fn recover(&mut self, partition: PartitionId) -> Result<(), EngineError> {
        self.disk.check()?;
        debug_assert!(
            partition.is_one_of(self.layout.partitions()),
            "its parts recover instead"
        );
        // From now on, the log names what the partition receives. It does not name what was lost, or what happened while this node was no
        // owner.
        self.log.add_gap(partition);
        let fingerprints = self.fingerprints(partition);
        let was_empty =
            self.clocks.get(partition).is_empty() && fingerprints == [0; SUB_RANGES] && self.lost.get_mut().is_empty();
        let is_restored = was_empty && take_from_shelf(self, partition);
        if is_restored || (was_empty && !discard::has_objects(self, partition)?) {
            // The usual case for a partition that this node has just been given.
            self.recovering.set(partition, true);
            return Ok(());
        }
        let (mut scan, mut intact) = (Scan::default(), Vec::new());
        for (index, fingerprint) in fingerprints[..sub_ranges(self.layout.partitions())].iter().enumerate() {
            let damaged = scan.damaged.len();
            scan.add_sub_range(self, partition, index)?;
            intact.push(scan.damaged.len() == damaged && scan.sums[index] == *fingerprint);
        }
        if intact.contains(&false) {
            keep_intact_ranges(self, partition, &intact);
            reset_to(self, partition, scan);
        }
        let is_here = |key: &Bytes| partition_of(key, &self.layout) == Some(partition);
        let lost = self.lost.get_mut().extract_if(.., |key| is_here(key));
        lost.for_each(|key| self.disk.delete(Space::Index, index::scope_of(&key)));
        self.unchecked.add(partition);
        self.recovering.set(partition, true);
        // This comes last. Even if it fails, the partition must recover, because its clock was reduced.
        rebuild_indexes(self, partition)
    }
}

/// Keeps the partition's clock as a known range for each intact sub-range, before the clock is reduced.
fn keep_intact_ranges(replica: &mut Replica<impl Engine>, partition: PartitionId, intact: &[bool]) {
    let clock = replica.clocks.get(partition).clone();
    for (index, is_intact) in intact.iter().enumerate() {
        let [from, until] = bounds_of(&replica.layout, partition, index);
        if !is_intact {
            replica.known_ranges.forget(partition, &from, &until);
        } else if !clock.is_empty() {
            let clock = clock.clone();
            replica.known_ranges.add(partition, KnownRange { from, until, clock });
        }
    }
    replica.known_ranges.stage(&mut replica.disk, partition);
}

fn rebuild_indexes(replica: &mut Replica<impl Engine>, partition: PartitionId) -> Result<(), EngineError> {
    for index in 0..sub_ranges(replica.layout.partitions()) {
        let [from, until] = bounds_of(&replica.layout, partition, index);
        let (frames, _) = replica.frames(partition, &from, &until, usize::MAX)?;
        for (key, frame) in frames {
            let object = read_object(&key, frame)?;
            match Liveness::of(&object) {
                Liveness::Deleted => index::stage_deleted(&mut replica.disk, &key, replica.log.next_deletion()),
                liveness => index::stage(&mut replica.disk, &key, Liveness::Absent, liveness),
            }
            expiry::stage(&mut replica.disk, &key, None, &object);
        }
    }
    Ok(())
}

/// # Errors
/// If a sub-range does not match its fingerprint.
pub(super) fn check_sub_range(
    replica: &Replica<impl Engine>,
    partition: PartitionId,
    index: usize,
) -> Result<(), EngineError> {
    let mut scan = Scan::default();
    scan.add_sub_range(replica, partition, index)?;
    if scan.damaged.is_empty() && scan.sums[index] == replica.fingerprints(partition)[index] {
        return Ok(());
    }
    let from = sub_range_start(&replica.layout, partition, index);
    let why = "the records that follow do not match their fingerprint";
    Err(record::damaged(Space::Object, &from, why))
}

/// Reduces a partition's state to what was proved, and drops its log.
fn reset_to(replica: &mut Replica<impl Engine>, partition: PartitionId, scan: Scan) {
    for key in scan.damaged {
        replica.engine().note_damaged(&key);
        replica.disk.delete(Space::Index, index::scope_of(&key));
        replica.stage_record(key, None);
    }
    replica.streams.remove(&partition);
    replica.log.forget(partition);
    replica.clocks.set(partition, scan.dots);
    replica.fingerprints.set(partition, scan.sums);
}

/// Rebuilds all clocks from the live versions after the clocks or the log were damaged. Marks all partitions as recovering.
pub(super) fn rebuild(replica: &mut Replica<impl Engine>) -> Result<(), EngineError> {
    (replica.clocks, replica.fingerprints) = Default::default();
    replica.log.erase(&mut replica.disk)?;
    let mut scans = BTreeMap::<PartitionId, Scan>::new();
    replica.engine().scan(Space::Object, &[], None, &mut |key, frame| {
        if let Some(partition) = partition_of(key, &replica.layout) {
            let scan = scans.entry(partition).or_default();
            scan.add(&replica.layout, key, Bytes::copy_from_slice(frame));
        }
        ControlFlow::Continue(())
    })?;
    replica.disk.delete(Space::Meta, Bytes::from_static(CLOCKS));
    for partition in replica.known_ranges.reset() {
        replica.known_ranges.stage(&mut replica.disk, partition);
    }
    for (partition, scan) in scans {
        reset_to(replica, partition, scan);
    }
    replica.clocks.want_checkpoint();
    replica.recover_all();
    tracing::warn!(
        "The clocks or the log on disk are damaged. All partitions are now recovering from their other owners."
    );
    Ok(())
}

/// Restores the shelved clock and fingerprints. Returns false if there are none.
fn take_from_shelf(replica: &mut Replica<impl Engine>, partition: PartitionId) -> bool {
    let Some(Shelved { clock, fingerprints }) = replica.shelf.take(partition) else {
        return false;
    };
    replica.clocks.set(partition, clock);
    replica.fingerprints.set(partition, fingerprints);
    true
}
