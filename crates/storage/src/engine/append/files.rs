//! Checks the files that a restart reads, while the engine is open: the snapshot, the log since then, the headers of all segments, and the database.
//!
//! Older records are left to scans, which compare cached ones with the disk.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::log::{corrupt, reading};
use super::place::Position;
use super::segment::{Header, Segment, Window, path_of, seed_of};
use super::{AppendEngine, snapshot};
use crate::engine::file_check::Abandoned;
use crate::engine::{EngineError, FileCheck, Finding};

/// How much of the log is read at once.
const WINDOW_BYTES: usize = 1 << 20;

/// What the log consisted of at one moment.
pub(super) struct LogFiles {
    pub(super) segments: Vec<Option<Segment>>,
    pub(super) salt: u64,
    /// Where a restart begins to read. While this exists, no later segment is used again.
    pub(super) since: Arc<Position>,
    pub(super) end: Position,
}

impl AppendEngine {
    pub(super) fn begin_file_check(&self) -> FileCheck {
        let check_database = match self.small.database().prepare_check() {
            Ok(check) => check,
            Err(error) => return FileCheck::finished(Finding::Failed(error)),
        };
        let (directory, log, needs_snapshot) = (self.path.clone(), self.log.files(), self.needs_snapshot.clone());
        FileCheck::spawn(move |abandoned| {
            log.check_headers(&directory)?;
            let replayed = snapshot::check(&directory).and_then(|()| log.check_batches(abandoned));
            // A new snapshot makes the old one and this part of the log unnecessary. It is written from memory.
            needs_snapshot.fetch_or(replayed.as_ref().is_err_and(EngineError::is_damage), Ordering::Relaxed);
            replayed.and_then(|()| check_database(abandoned))
        })
    }
}

impl LogFiles {
    fn check_headers(&self, directory: &Path) -> Result<(), EngineError> {
        for (slot, segment) in self.segments.iter().enumerate() {
            let Some(segment) = segment else { continue };
            let is_needed = segment.records > 0 || segment.number >= self.since.segment;
            let path = path_of(directory, slot);
            let header = match File::open(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => None,
                opened => opened.and_then(|file| Header::read(&file)).map_err(reading)?,
            };
            // A reused segment has a greater number, which is not damage.
            if is_needed && header.is_none_or(|header| header.number < segment.number) {
                return Err(EngineError::Corrupt {
                    detail: format!("{} is missing or empty", path.display()),
                });
            }
        }
        Ok(())
    }

    /// Follows the chain of checksums from batch to batch.
    fn check_batches(self, abandoned: &Abandoned) -> Result<(), EngineError> {
        let mut at = *self.since;
        loop {
            let segment = self
                .numbered(at.segment)
                .ok_or_else(|| corrupt(at, "its segment is missing"))?;
            let (mut window, seed) = (Window::new(segment, WINDOW_BYTES), seed_of(self.salt, at.segment));
            while at != self.end
                && let Some((records, chain)) = window.batch(at.offset, seed, Some(at.chain)).map_err(reading)?
            {
                abandoned.stop_if_set()?;
                at = at.after_batch(records.len(), chain);
            }
            if at == self.end {
                return Ok(());
            }
            let next = self.numbered(at.segment + 1).map(|next| Header::read(&next.file));
            let next = next.transpose().map_err(reading)?.flatten();
            if next != Some(Header::after(at, self.salt)) {
                return Err(corrupt(at, "a batch is unreadable"));
            }
            at = at.next_segment();
        }
    }

    fn numbered(&self, number: u64) -> Option<&Segment> {
        self.segments.iter().flatten().find(|segment| segment.number == number)
    }
}
