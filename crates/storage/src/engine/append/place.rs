//! Places in the log: of a record, and between two batches.

use super::segment::{BATCH_HEADER, SEGMENT_HEADER, aligned};

/// Where a record is: the segment's slot (20 bits), the offset in it (32 bits), and the record's length in units of 64 bytes, rounded up
/// (12 bits: 4 for an exponent, 8 for a factor). For large records, rounding adds less than 1 %.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Location(u64);

const UNIT: usize = 64;
pub(super) const MOST_SEGMENTS: usize = 1 << 20;

impl Location {
    pub(super) fn new(slot: usize, offset: u32, length: usize) -> Location {
        let (mut units, mut exponent) = (length.div_ceil(UNIT), 0);
        while units > 0xff {
            (units, exponent) = (units.div_ceil(2), exponent + 1);
        }
        Location((slot as u64) << 44 | u64::from(offset) << 12 | exponent << 8 | units as u64)
    }

    pub(super) fn from_bits(bits: u64) -> Location {
        Location(bits)
    }

    pub(super) fn bits(self) -> u64 {
        self.0
    }

    pub(super) fn slot(self) -> usize {
        (self.0 >> 44) as usize
    }

    pub(super) fn offset(self) -> u32 {
        (self.0 >> 12) as u32
    }

    /// The record's length, rounded up.
    pub(super) fn length(self) -> usize {
        ((self.0 as usize & 0xff) << (self.0 >> 8 & 0xf)) * UNIT
    }
}

/// A place in the log between two batches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Position {
    /// The segment's number. Later segments have greater numbers.
    pub(super) segment: u64,
    pub(super) offset: u32,
    /// The checksum of the batch before it.
    pub(super) chain: u64,
}

impl Position {
    /// Where an empty log begins.
    pub(super) const START: Position = Position {
        segment: 1,
        offset: SEGMENT_HEADER,
        chain: 0,
    };

    pub(super) fn is_before(&self, other: &Position) -> bool {
        (self.segment, self.offset) < (other.segment, other.offset)
    }

    /// The position after the batch that begins here, given the length of its records and its checksum.
    pub(super) fn after_batch(self, length: usize, chain: u64) -> Position {
        let offset = aligned(self.offset as usize + BATCH_HEADER + length) as u32;
        Position { offset, chain, ..self }
    }

    /// Where the log continues if its segment ends here.
    pub(super) fn next_segment(self) -> Position {
        Position {
            segment: self.segment + 1,
            offset: SEGMENT_HEADER,
            ..self
        }
    }

    pub(super) fn encode(self) -> Vec<u8> {
        [self.segment, self.offset.into(), self.chain]
            .map(u64::to_le_bytes)
            .concat()
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Position> {
        let word = |at: usize| u64::from_le_bytes(std::array::from_fn(|byte| bytes[at + byte]));
        (bytes.len() == 24).then(|| Position {
            segment: word(0),
            offset: word(8) as u32,
            chain: word(16),
        })
    }
}
