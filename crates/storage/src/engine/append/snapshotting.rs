//! Decides when a snapshot of the index begins, and takes it through its stages. `snapshot.rs` has its file.

use std::thread::JoinHandle;

use super::place::Position;
use super::{AppendEngine, snapshot};
use crate::engine::{Engine as _, EngineError, Syncer as _, check_free};

/// A new snapshot begins when the log has grown by this many bytes for each entry of the index.
const LOG_PER_ENTRY: u64 = 128;

/// While a snapshot is written, one entry is written per this many bytes of batches.
const BYTES_PER_ENTRY: usize = 32;

/// A snapshot that is written in one step has blocks of this many entries.
const ENTRIES_AT_ONCE: usize = 1 << 16;

pub(super) enum Snapshot {
    /// None is being written. The value is what `Log::written` returned when the last one ended.
    Since(u64),
    /// It is being written. It needs the small records that began to move with it.
    Writing(snapshot::Writer, u64),
    /// It is being synced.
    Syncing(Position, JoinHandle<Result<(), EngineError>>),
}

impl AppendEngine {
    pub(super) fn continue_snapshot(&mut self, bytes: usize, written: u64) -> Result<(), EngineError> {
        match &mut self.snapshot {
            Snapshot::Since(began) => {
                let due = (self.index.len() as u64 * LOG_PER_ENTRY).max(self.options.segment_bytes);
                if written - *began > due && !self.small.is_moving() {
                    self.small.begin_to_move(written, self.log.end());
                    let writer = snapshot::Writer::new(&self.path, self.log.end()).map_err(index_failed)?;
                    self.snapshot = Snapshot::Writing(writer, self.small.moves());
                }
            }
            Snapshot::Writing(writer, moves) => {
                let has_more = writer
                    .step(&self.index, 1 + bytes / BYTES_PER_ENTRY)
                    .map_err(index_failed)?;
                if !has_more && (!self.small.is_moving() || self.small.moves() > *moves) {
                    self.sync_snapshot(written)?;
                }
            }
            Snapshot::Syncing(_, thread) if thread.is_finished() => self.await_snapshot(written)?,
            Snapshot::Syncing(..) => {}
        }
        Ok(())
    }

    pub(super) fn has_space_for_snapshot(&self) -> bool {
        let bytes = self.index.len() * snapshot::ENTRY_BYTES;
        check_free(&self.path, self.options.work_bytes() + bytes as u64).is_ok()
    }

    /// Writes a snapshot in one step. Usually batches drive that work, but a quiet node may get none.
    pub(super) fn write_whole_snapshot(&mut self) -> Result<(), EngineError> {
        let (written, end) = (self.log.written(), self.log.end());
        self.await_snapshot(written)?;
        self.log.syncer().sync()?;
        self.small.move_all(end)?;
        let mut writer = snapshot::Writer::new(&self.path, end).map_err(index_failed)?;
        while writer.step(&self.index, ENTRIES_AT_ONCE).map_err(index_failed)? {}
        self.snapshot = Snapshot::Writing(writer, self.small.moves());
        self.sync_snapshot(written)?;
        self.await_snapshot(written)
    }

    /// Syncs on a thread of its own everything that the snapshot refers to, and then the snapshot.
    fn sync_snapshot(&mut self, written: u64) -> Result<(), EngineError> {
        let Snapshot::Writing(writer, _) = std::mem::replace(&mut self.snapshot, Snapshot::Since(written)) else {
            return Ok(());
        };
        let (begin, end) = (writer.begin, self.log.end());
        let (mut log, mut small) = (self.log.syncer(), self.small.database().syncer());
        let finish = move || {
            log.sync()?;
            small.sync()?;
            writer.finish(end).map_err(index_failed)
        };
        let thread = std::thread::Builder::new()
            .name("annulus-index".to_owned())
            .spawn(finish);
        let thread = thread.map_err(|error| EngineError::from_io("starting a thread", &error))?;
        self.snapshot = Snapshot::Syncing(begin, thread);
        Ok(())
    }

    fn await_snapshot(&mut self, written: u64) -> Result<(), EngineError> {
        if let Snapshot::Syncing(begin, thread) = std::mem::replace(&mut self.snapshot, Snapshot::Since(written)) {
            thread.join().unwrap_or_else(|_| Err(EngineError::stopped()))?;
            self.log.pin(begin);
        }
        Ok(())
    }
}

impl Drop for AppendEngine {
    fn drop(&mut self) {
        // It must not replace the snapshot of an engine that is opened next.
        if let Snapshot::Syncing(_, thread) = std::mem::replace(&mut self.snapshot, Snapshot::Since(0)) {
            let _ = thread.join();
        }
    }
}

fn index_failed(error: std::io::Error) -> EngineError {
    EngineError::from_io("writing the index", &error)
}
