//! Frames: the reader returns a payload only if it arrived complete and undamaged.
//!
//! A frame consists of the payload's length, a checksum of the length, a checksum of the payload (`u32` each, little-endian),
//! and the payload. A checksum is the low half of `xxh3_64`. TCP's own checksum is too weak: it misses some damaged segments.
//!
//! The length has its own checksum. Otherwise a reader with a damaged length would wait for bytes that never arrive, while the
//! sender sees a healthy connection.

use bytes::{Buf, Bytes, BytesMut};
use xxhash_rust::xxh3::xxh3_64;

/// The longest payload. One coordinator adds siblings only up to 32 MiB for each key. The rest is for siblings that several coordinators add at the
/// same time.
pub const MAX_FRAME_BYTES: u32 = 128 << 20;

/// Nodes send each other all siblings of a key in one frame of at most 128 MiB. This limit is lower, because several coordinators may
/// add siblings at the same time.
pub const MAX_SIBLINGS_BYTES: usize = 32 << 20;

/// The longest payload during the handshake, when the peer is not yet known.
pub const MAX_HANDSHAKE_BYTES: u32 = 4 << 10;

/// The size of the header before each payload.
pub const FRAME_HEADER_BYTES: usize = 12;

/// Buffers are allocated in blocks of this size, so that one system call reads many small frames. A block also holds the unread rest of the previous
/// one. Together they should stay within 64 KiB: the allocator returns larger blocks to the system, and each new one costs page faults.
const BLOCK_BYTES: usize = 32 << 10;

/// A new block is allocated when the current one has less free space than this.
const LEAST_ROOM_BYTES: usize = 4 << 10;

/// Why a frame is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The payload is too long.
    #[error("the frame is too large: {length} bytes, the limit is {limit}")]
    TooLarge {
        /// The payload's length in bytes.
        length: u64,
        /// The limit in bytes.
        limit: u32,
    },
    /// The length or the payload was damaged in transit.
    #[error("the frame is damaged: its checksum should be {expected:08x}, but is {computed:08x}")]
    Checksum {
        /// The checksum in the header.
        expected: u32,
        /// The checksum of the received bytes.
        computed: u32,
    },
    /// A packed frame has no valid content, or is in the wrong place.
    #[error("a packed frame is damaged")]
    Packed,
}

/// Appends a frame to `out`. `write` must append the payload, and must not change the bytes before it.
///
/// # Errors
/// [`FrameError::TooLarge`] if the payload exceeds [`MAX_FRAME_BYTES`]. `out` is then unchanged.
///
/// ```
/// use annulus_protocol::{FrameReader, MAX_FRAME_BYTES, append_frame};
///
/// let mut out = Vec::new();
/// append_frame(&mut out, |payload| payload.extend_from_slice(b"hello"))?;
/// let mut reader = FrameReader::new(MAX_FRAME_BYTES);
/// reader.space().extend_from_slice(&out);
/// assert_eq!(reader.next_frame()?.as_deref(), Some(&b"hello"[..]));
/// assert_eq!(reader.next_frame()?, None);
/// # Ok::<(), annulus_protocol::FrameError>(())
/// ```
pub fn append_frame(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) -> Result<(), FrameError> {
    append_frame_within(MAX_FRAME_BYTES, out, write)
}

pub(crate) fn append_frame_within(
    limit: u32,
    out: &mut Vec<u8>,
    write: impl FnOnce(&mut Vec<u8>),
) -> Result<(), FrameError> {
    let start = out.len();
    out.extend_from_slice(&[0; FRAME_HEADER_BYTES]);
    write(out);
    let (header, payload) = out[start..].split_at(FRAME_HEADER_BYTES);
    debug_assert!(header == [0; FRAME_HEADER_BYTES], "the writer only appends");
    let (length, checksum) = (payload.len() as u64, checksum(payload));
    let length = match u32::try_from(length) {
        Ok(length) if length <= limit => length,
        _ => {
            out.truncate(start);
            return Err(FrameError::TooLarge { length, limit });
        }
    };
    let length = length.to_le_bytes();
    let header = [length, self::checksum(&length).to_le_bytes(), checksum.to_le_bytes()];
    out[start..start + FRAME_HEADER_BYTES].copy_from_slice(header.as_flattened());
    Ok(())
}

fn checksum(bytes: &[u8]) -> u32 {
    xxh3_64(bytes) as u32
}

fn check(bytes: &[u8], expected: u32) -> Result<(), FrameError> {
    match checksum(bytes) {
        computed if computed == expected => Ok(()),
        computed => Err(FrameError::Checksum { expected, computed }),
    }
}

/// Splits a stream of bytes into payloads. Memory use depends on the bytes received, not on the length that a frame claims.
///
/// After an error, every further call returns the same error, because the start of the next frame is unknown. Close the
/// connection.
#[derive(Debug)]
pub struct FrameReader {
    buffer: BytesMut,
    limit: u32,
    failed: Option<FrameError>,
}

impl FrameReader {
    /// Creates a reader that rejects payloads of more than `limit` bytes.
    pub fn new(limit: u32) -> Self {
        Self {
            buffer: BytesMut::new(),
            limit,
            failed: None,
        }
    }

    pub(crate) fn with_limit(self, limit: u32) -> Self {
        Self { limit, ..self }
    }

    /// The buffer to which the caller appends received bytes. It has at least 4 KiB of free space, and more while a long frame
    /// arrives.
    pub fn space(&mut self) -> &mut BytesMut {
        if self.buffer.capacity() - self.buffer.len() < LEAST_ROOM_BYTES {
            self.buffer
                .reserve(self.missing().min(self.buffer.len()).max(BLOCK_BYTES));
        }
        debug_assert!(
            self.buffer.capacity() - self.buffer.len() >= LEAST_ROOM_BYTES,
            "a read without room would look like the end"
        );
        &mut self.buffer
    }

    /// The next payload, or `None` if more bytes are needed. The payload is a slice of the buffer, not a copy.
    ///
    /// # Errors
    /// [`FrameError`] if the frame is damaged or too large.
    pub fn next_frame(&mut self) -> Result<Option<Bytes>, FrameError> {
        if let Some(error) = self.failed {
            return Err(error);
        }
        self.parse().inspect_err(|error| self.failed = Some(*error))
    }

    fn parse(&mut self) -> Result<Option<Bytes>, FrameError> {
        let Some([length, length_checksum, payload_checksum]) = self.header() else {
            return Ok(None);
        };
        check(&length.to_le_bytes(), length_checksum)?;
        if length > self.limit {
            return Err(FrameError::TooLarge {
                length: u64::from(length),
                limit: self.limit,
            });
        }
        let length = length as usize;
        if self.buffer.len() - FRAME_HEADER_BYTES < length {
            return Ok(None);
        }
        self.buffer.advance(FRAME_HEADER_BYTES);
        let payload = self.buffer.split_to(length).freeze();
        check(&payload, payload_checksum)?;
        Ok(Some(payload))
    }

    /// The length of the next payload, the checksum of that length, and the checksum of the payload.
    fn header(&self) -> Option<[u32; 3]> {
        let mut bytes = self.buffer.get(..FRAME_HEADER_BYTES)?;
        Some([(); 3].map(|()| bytes.get_u32_le()))
    }

    fn missing(&self) -> usize {
        let whole = self
            .header()
            .map_or(0, |[length, ..]| length as usize + FRAME_HEADER_BYTES);
        whole.saturating_sub(self.buffer.len())
    }

    pub(crate) fn buffer_mut(&mut self) -> &mut BytesMut {
        &mut self.buffer
    }
}
