//! Reads a segment whose live records are written again. A thread reads ahead, so that batches need not wait for the disk.

use std::io;
use std::thread::JoinHandle;

use super::place::Location;
use super::record::{self, Record};
use super::segment::{BATCH_HEADER, SEGMENT_HEADER, Segment, Window, aligned};

/// How much is read at once.
const WINDOW_BYTES: usize = 1 << 20;

/// A sealed segment, and the offset of its next batch.
#[derive(Debug)]
pub(super) struct Cleaning {
    pub(super) slot: usize,
    pub(super) number: u64,
    pub(super) offset: u32,
    seed: u64,
    window: Window,
    /// Returns a window that has the next batch.
    reading: Option<JoinHandle<io::Result<Window>>>,
}

impl Cleaning {
    pub(super) fn new(slot: usize, segment: &Segment, seed: u64) -> Cleaning {
        Cleaning {
            slot,
            number: segment.number,
            offset: SEGMENT_HEADER,
            seed,
            window: Window::new(segment, WINDOW_BYTES),
            reading: None,
        }
    }

    /// Whether it is time for [`Cleaning::next_batch`]. If not, a thread is reading the batch.
    pub(super) fn is_read(&mut self) -> bool {
        if self.reading.is_none() && !self.window.has_batch(self.offset, self.seed) {
            let (mut window, offset, seed) = (self.window.clone(), self.offset, self.seed);
            let read = move || window.batch(offset, seed, None).map(|_| window);
            let thread = std::thread::Builder::new().name("annulus-clean".to_owned());
            // Without a thread, the batch is read when it is needed.
            self.reading = thread.spawn(read).ok();
        }
        self.reading.as_ref().is_none_or(JoinHandle::is_finished)
    }

    /// The records of the next batch. `None` at the end of the segment, and if the rest is unreadable.
    pub(super) fn next_batch(&mut self) -> Option<Vec<(Record, Location)>> {
        if let Some(thread) = self.reading.take() {
            self.window = thread.join().ok()?.ok()?;
        }
        let (records, _) = self.window.batch(self.offset, self.seed, None).ok()??;
        let begin = self.offset + BATCH_HEADER as u32;
        self.offset = aligned(begin as usize + records.len()) as u32;
        let locate = |(offset, record): (u32, Record)| {
            let location = Location::new(self.slot, begin + offset, record.length());
            (record, location)
        };
        Some(record::all(records, self.seed).map(locate).collect())
    }
}
