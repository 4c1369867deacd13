//! Packed frames: compressed parts of a stream of frames, for connections between regions.
//!
//! The sender cuts the stream into parts, at any place. Each part becomes a frame of its own, with a tag that no message has. The receiver
//! puts the parts together again. Frames that are not packed can follow once the last packed one is complete.
//!
//! Each part is compressed with the end of the earlier parts as its dictionary. A part often has a single write, and most of its fields are
//! like those of the write before.

use bytes::{Bytes, BytesMut};
use lz4_flex::block::{compress_into_with_dict, decompress_into_with_dict, get_maximum_output_size};

use crate::frame::{FRAME_HEADER_BYTES, FrameError, FrameReader, MAX_FRAME_BYTES, append_frame};

/// The longest part. A frame never expands to more than this.
pub const MAX_PART_BYTES: usize = 128 << 10;

/// The tag of a packed frame. No message has it.
pub(crate) const PACKED: u8 = 0xff;

/// The tag, and the length of the part in four bytes.
const HEADER_BYTES: usize = 5;

/// Enough for a few small writes. The compressor hashes all of it for each part.
const DICTIONARY_BYTES: usize = 4 << 10;

/// The packer rests after this many bytes in a row that did not get smaller.
const FUTILE_BYTES: usize = 64 << 10;

/// In its first rest, the packer sends so many bytes without trying. Then twice as many, and so on.
const FIRST_REST_BYTES: usize = 1 << 20;
const LONGEST_REST_BYTES: usize = 64 << 20;

/// The last bytes of the parts so far. Both ends of a connection have the same.
#[derive(Debug, Default)]
struct Dictionary(Vec<u8>);

impl Dictionary {
    fn push(&mut self, part: &[u8]) {
        self.0
            .extend_from_slice(&part[part.len().saturating_sub(DICTIONARY_BYTES)..]);
        self.0.drain(..self.0.len().saturating_sub(DICTIONARY_BYTES));
    }
}

/// Packs the frames of one connection, as long as that saves something.
#[derive(Debug, Default)]
pub struct Packer {
    /// So many bytes are not compressed, because the last ones did not get much smaller.
    rest: usize,
    last_rest: usize,
    /// Bytes since the last part that got smaller.
    futile: usize,
    dictionary: Dictionary,
}

impl Packer {
    /// Whether to pack the next frames, which have this many bytes. If not, the caller sends them as they are.
    pub fn packs(&mut self, bytes: usize) -> bool {
        let packs = self.rest == 0;
        self.rest = self.rest.saturating_sub(bytes);
        packs
    }

    /// Appends a packed frame. Its content is compressed if that saves at least a 32nd. Even with random values, the fields that each message
    /// repeats save more than that.
    ///
    /// # Errors
    /// None, if `part` has at most [`MAX_PART_BYTES`].
    pub fn append(&mut self, out: &mut Vec<u8>, part: &[u8]) -> Result<(), FrameError> {
        let longest = out.len() + FRAME_HEADER_BYTES + HEADER_BYTES + part.len();
        debug_assert!(self.rest == 0 || self.futile == 0, "a packer that rests does not try");
        append_frame(out, |payload| {
            let start = payload.len();
            payload.push(PACKED);
            if self.rest == 0 {
                payload.extend_from_slice(&(part.len() as u32).to_le_bytes());
                let from = start + HEADER_BYTES;
                payload.resize(from + get_maximum_output_size(part.len()), 0);
                let length =
                    compress_into_with_dict(part, &mut payload[from..], &self.dictionary.0).unwrap_or(usize::MAX);
                if length <= part.len() - part.len() / 32 {
                    debug_assert!(!part.is_empty(), "the length 0 marks a part that is not compressed");
                    (self.last_rest, self.futile) = (0, 0);
                    return payload.truncate(from + length);
                }
                self.futile += part.len();
                if self.futile >= FUTILE_BYTES {
                    self.last_rest = (2 * self.last_rest).clamp(FIRST_REST_BYTES, LONGEST_REST_BYTES);
                    (self.rest, self.futile) = (self.last_rest, 0);
                }
                payload.truncate(start + 1);
            }
            self.rest = self.rest.saturating_sub(part.len());
            payload.extend_from_slice(&[0; HEADER_BYTES - 1]);
            payload.extend_from_slice(part);
        })?;
        debug_assert!(out.len() <= longest, "packing adds only a header");
        self.dictionary.push(part);
        Ok(())
    }
}

/// Reads the frames of a connection, and unpacks them if the sender may pack them.
#[derive(Debug)]
pub struct Unpacker {
    frames: FrameReader,
    unpacked: Option<(FrameReader, Dictionary)>,
}

impl Unpacker {
    /// Reads frames that are never packed.
    pub fn plain(frames: FrameReader) -> Unpacker {
        Unpacker { frames, unpacked: None }
    }

    /// Reads frames that may be packed.
    pub fn packed(frames: FrameReader) -> Unpacker {
        let unpacked = Some((FrameReader::new(MAX_FRAME_BYTES), Dictionary::default()));
        Unpacker { frames, unpacked }
    }

    /// See [`FrameReader::space`].
    pub fn space(&mut self) -> &mut BytesMut {
        self.frames.space()
    }

    /// See [`FrameReader::next_frame`].
    ///
    /// # Errors
    /// [`FrameError`] if a frame is damaged or too large. Close the connection.
    pub fn next_frame(&mut self) -> Result<Option<Bytes>, FrameError> {
        let Some((unpacked, dictionary)) = &mut self.unpacked else {
            return self.frames.next_frame();
        };
        loop {
            if let Some(payload) = unpacked.next_frame()? {
                return Ok(Some(payload));
            }
            match self.frames.next_frame()? {
                Some(payload) if payload.first() == Some(&PACKED) => {
                    unpack(&payload, dictionary, unpacked.buffer_mut())?
                }
                // A message between the parts of another one would be out of order.
                Some(_) if !unpacked.buffer_mut().is_empty() => return Err(FrameError::Packed),
                payload => return Ok(payload),
            }
        }
    }
}

/// Appends the part that a packed frame contains. Nothing is allocated before the length is checked.
fn unpack(payload: &[u8], dictionary: &mut Dictionary, into: &mut BytesMut) -> Result<(), FrameError> {
    let ([_, length @ ..], content) = payload.split_first_chunk::<HEADER_BYTES>().ok_or(FrameError::Packed)?;
    let length = u32::from_le_bytes(*length) as usize;
    if length.max(content.len()) > MAX_PART_BYTES {
        return Err(FrameError::Packed);
    }
    let start = into.len();
    if length == 0 {
        into.extend_from_slice(content);
    } else {
        into.resize(start + length, 0);
        let written = decompress_into_with_dict(content, &mut into[start..], &dictionary.0);
        written
            .ok()
            .filter(|written| *written == length)
            .ok_or(FrameError::Packed)?;
    }
    dictionary.push(&into[start..]);
    Ok(())
}
