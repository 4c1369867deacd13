//! Commits staged changes, and trims the log.

use bytes::Bytes;

use super::{CLOCKS, Replica};
use crate::engine::{Engine, EngineError, Space};
use crate::fingerprint::SUB_RANGES;
use crate::{log, record};

/// How many log records one batch deletes while clients wait for it. More would delay them.
const LOG_DELETES: usize = 64;
/// The same while the node is idle. There can be millions, and deleting these takes some milliseconds.
const IDLE_LOG_DELETES: usize = 16 * 1024;

impl<E: Engine> Replica<E> {
    /// Commits all staged changes as one batch and returns its number, or `None` if there were none.
    ///
    /// The batch is durable once a sync that began after the commit has returned.
    pub fn commit(&mut self) -> Result<Option<u64>, EngineError> {
        self.check()?;
        self.stage_changed_recovering();
        self.stage_changed_unchecked();
        self.stage_changed_abandoned();
        if self.staged.is_empty() && self.log.is_empty() && self.fingerprints.is_unchanged() && !self.checkpoint_wanted
        {
            return Ok(None);
        }
        self.drop_unneeded_spares();
        let number = self.next_batch;
        self.next_batch += 1;
        self.stage_log(number);
        let applied = self
            .engine
            .apply(self.staged.take())
            .and_then(|()| self.bound_log())
            .and_then(|()| self.refill_spares());
        self.failed = applied.as_ref().err().cloned();
        applied.map(|()| Some(number))
    }

    fn stage_log(&mut self, number: u64) {
        let records = self.clocks.len() + SUB_RANGES * self.fingerprints.len();
        let checkpoint_due = self.clocks.count_entries(self.log.additions(), records) || self.checkpoint_wanted;
        self.log_index.close_batch(number);
        self.batch_times.note(number, self.wall_ms);
        if let Some(changed) = &mut self.changed_buckets {
            changed.note(number, &self.log);
        }
        let (key, stamp) = (log::key(number), self.last_stamp.max(self.log.stamp()));
        let frame = record::seal(Space::Log, &key, |out| {
            self.log.encode(out);
            self.fingerprints.finish(out);
            if self.log.has_details() {
                stamp.unwrap_or_default().encode(out);
                self.log.encode_details(out);
            } else if let Some(stamp) = stamp {
                stamp.encode(out);
            }
        });
        self.log.clear();
        self.history.add(number, frame.len() as u64);
        self.staged.put(Space::Log, key, frame);
        if checkpoint_due {
            self.checkpoint_wanted = false;
            let frame = record::seal(Space::Meta, CLOCKS, |out| {
                self.clocks.checkpoint(number, out);
                self.fingerprints.checkpoint(out);
                if let Some(stamp) = self.last_stamp {
                    stamp.encode(out);
                }
            });
            self.staged.put(Space::Meta, Bytes::from_static(CLOCKS), frame);
            self.stage_needed_from(number);
            self.log_index.note_checkpoint();
        }
        let most = if std::mem::take(&mut self.is_idle) {
            IDLE_LOG_DELETES
        } else {
            LOG_DELETES
        };
        for batch in self.log_index.take_superfluous(self.history.trimmed_to(), most) {
            self.staged.delete(Space::Log, log::key(batch));
        }
        if !self.layout_known {
            self.stage_layout();
        }
    }
}
