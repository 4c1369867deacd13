//! Commits staged changes as one batch, and restores the clocks that earlier batches have stored.

use super::keys::partition_of;
use super::{CLOCKS, Replica};
use crate::engine::{Engine, EngineError, Space};
use crate::fingerprint::SUB_RANGES;
use crate::{log, record};

impl<E: Engine> Replica<E> {
    /// Commits all staged changes as one batch and returns its number, or `None` if there were none.
    ///
    /// The batch is durable once a sync that began after the commit has returned.
    pub fn commit(&mut self) -> Result<Option<u64>, EngineError> {
        self.disk.check()?;
        if !self.is_any_recovering() {
            self.real_removals.clear();
        }
        self.recovering.stage_if_changed(&mut self.disk);
        self.unchecked.stage_if_changed(&mut self.disk);
        self.abandoned.stage_if_changed(&mut self.disk);
        let is_unchanged =
            self.disk.has_nothing_staged() && self.log.staged().is_empty() && self.fingerprints.is_unchanged();
        if is_unchanged && !self.clocks.is_checkpoint_wanted() {
            return Ok(None);
        }
        self.spares.drop_unneeded(&mut self.disk, |key, deleted| {
            partition_of(key, &self.layout).is_some_and(|partition| {
                let clock = self.clocks.get(partition);
                let is_handed_over = clock.is_empty() && !self.recovering.contains(partition);
                !is_handed_over && !deleted.is_subset(clock)
            })
        });
        let records = self.clocks.len() + SUB_RANGES * self.fingerprints.len();
        let is_checkpoint_due = self.clocks.count_entries(self.log.staged().additions(), records);
        let number = self.log.stage_record(&mut self.disk, &mut self.fingerprints);
        if is_checkpoint_due {
            self.disk.store(CLOCKS, |out| {
                self.clocks.checkpoint(number, out);
                self.fingerprints.checkpoint(out);
                if let Some(stamp) = self.log.last_stamp() {
                    stamp.encode(out);
                }
            });
            self.log.stage_checkpoint(&mut self.disk);
        }
        self.log.stage_trim(&mut self.disk);
        if !self.is_layout_stored {
            self.stage_layout();
        }
        debug_assert!(self.log.staged().is_empty(), "the batch names all of its dots");
        debug_assert!(!self.clocks.is_checkpoint_wanted(), "the batch has its checkpoint");
        let applied = self
            .disk
            .commit()
            .and_then(|()| self.log.bound(&self.disk, &self.layout))
            .and_then(|()| self.spares.refill(&mut self.disk));
        self.disk.note_result(applied).map(|()| Some(number))
    }

    /// Approximate size of the next batch, in bytes.
    pub fn staged_bytes(&self) -> usize {
        let others = [
            self.clocks.is_checkpoint_wanted(),
            self.recovering.has_changed(),
            self.unchecked.has_changed(),
            self.abandoned.has_changed(),
        ];
        self.disk.staged_bytes() + self.log.staged().bytes() + others.into_iter().map(usize::from).sum::<usize>()
    }

    /// Lets the next commit delete unneeded log records, although no checkpoint is due. Call it while the node is idle.
    pub fn trim_log(&mut self) {
        if self.log.note_idle() || self.clocks.entries_since_checkpoint() > 0 {
            self.clocks.want_checkpoint();
        }
    }

    /// Commits a batch soon, even without changes, if the disk has room. An engine replaces damaged files only as part of a batch.
    pub fn request_batch(&mut self) {
        if self.disk.room().is_ok() {
            self.clocks.want_checkpoint();
        }
    }

    /// Restores clocks, fingerprints and log from the last checkpoint and the records after it.
    pub(super) fn load_clocks(&mut self) -> Result<(), EngineError> {
        let checkpoint = self.disk.load(CLOCKS, |reader| {
            let number = self.clocks.restore(reader)?;
            self.fingerprints.restore(reader)?;
            Ok((number, log::decode_last_stamp(reader)?))
        })?;
        let (disk, clocks) = (&self.disk, &mut self.clocks);
        self.log.load(
            disk,
            &self.layout,
            checkpoint.unwrap_or_default(),
            clocks,
            &mut self.fingerprints,
        )?;
        // The clocks are stored in the same batch as the layout, so they belong to its partitions. Otherwise they count as damaged.
        let foreign = clocks
            .partitions()
            .find(|partition| !partition.is_one_of(self.layout.partitions()));
        foreign.map_or(Ok(()), |partition| {
            Err(record::damaged(
                Space::Meta,
                CLOCKS,
                format!("there is no partition {partition}"),
            ))
        })
    }
}
