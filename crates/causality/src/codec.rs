//! The binary encoding used on disk, on the network and in tokens. Every value has exactly one valid encoding.
//!
//! Integers are LEB128 varints in their shortest form. Byte strings are prefixed with their length. The reader checks
//! each length against the remaining input before it allocates.

use bytes::Bytes;

/// Ten groups of seven bits hold a 64-bit integer.
const MAX_VARINT_BYTES: usize = 10;

/// What could not be read, and where.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{kind} {what} at byte {offset}")]
pub struct DecodeError {
    /// What was being read, as a noun: "causal context".
    pub what: &'static str,
    /// The position in the input, in bytes.
    pub offset: usize,
    /// Whether bytes were missing or invalid.
    pub kind: DecodeErrorKind,
}

/// The cause of a [`DecodeError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DecodeErrorKind {
    /// The input ends too early, or is shorter than a length or count in it requires.
    Truncated,
    /// The bytes are not a valid encoding, or not the canonical one.
    Malformed,
}

impl std::fmt::Display for DecodeErrorKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Truncated => "truncated",
            Self::Malformed => "malformed",
        })
    }
}

/// Appends one byte.
#[inline]
pub fn put_u8(out: &mut Vec<u8>, byte: u8) {
    out.push(byte);
}

/// Appends an unsigned integer as a LEB128 varint in its shortest form, 1 to 10 bytes.
#[inline]
pub fn put_varint(out: &mut Vec<u8>, value: u64) {
    if value < 0x80 {
        out.push(value as u8);
    } else {
        put_long_varint(out, value);
    }
}

fn put_long_varint(out: &mut Vec<u8>, value: u64) {
    let length = (value.ilog2() / 7 + 1) as usize;
    let groups = u128::from(spread(value)) | u128::from(value >> 56 & 0x7f) << 64 | u128::from(value >> 63) << 72;
    let marks = u128::from_ne_bytes([0x80; 16]) >> (8 * (17 - length));
    // A copy of constant length needs no loop.
    let end = out.len() + length;
    out.extend_from_slice(&(groups | marks).to_le_bytes()[..MAX_VARINT_BYTES]);
    out.truncate(end);
}

/// Gives each of the first eight groups of seven bits a byte of its own. IDs, incarnations and timestamps need about eight groups.
const fn spread(value: u64) -> u64 {
    let halves = value & 0x0fff_ffff | (value & 0x00ff_ffff_f000_0000) << 4;
    let quarters = halves & 0x0000_3fff_0000_3fff | (halves & 0x0fff_c000_0fff_c000) << 2;
    quarters & 0x007f_007f_007f_007f | (quarters & 0x3f80_3f80_3f80_3f80) << 1
}

/// The reverse of [`spread`]. It ignores the highest bit of each byte.
const fn gather(bytes: u64) -> u64 {
    let quarters = bytes & 0x007f_007f_007f_007f | (bytes & 0x7f00_7f00_7f00_7f00) >> 1;
    let halves = quarters & 0x0000_3fff_0000_3fff | (quarters & 0x3fff_0000_3fff_0000) >> 2;
    halves & 0x0fff_ffff | (halves & 0x0fff_ffff_0000_0000) >> 4
}

/// Puts a varint in place of the byte at `at`.
pub(crate) fn replace_with_varint(out: &mut Vec<u8>, at: usize, value: u64) {
    if value < 0x80 {
        out[at] = value as u8;
    } else {
        let mut varint = Vec::new();
        put_long_varint(&mut varint, value);
        out.splice(at..=at, varint);
    }
}

/// Appends a byte string, prefixed with its length.
pub fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Reads what the `put_` functions wrote. Byte strings are slices of the input and are not copied.
///
/// ```
/// use annulus_causality::{Reader, put_bytes, put_varint};
///
/// let mut out = Vec::new();
/// put_varint(&mut out, 300);
/// put_bytes(&mut out, b"value");
/// let mut reader = Reader::new(out.into());
/// assert_eq!(reader.varint("count"), Ok(300));
/// assert_eq!(reader.bytes("value").as_deref(), Ok(&b"value"[..]));
/// assert_eq!(reader.finish("example"), Ok(()));
/// ```
#[derive(Clone, Debug)]
pub struct Reader {
    data: Bytes,
    at: usize,
}

impl Reader {
    /// A reader at the start of the data.
    pub fn new(data: Bytes) -> Self {
        Self { data, at: 0 }
    }

    /// The number of bytes not yet read.
    pub fn remaining(&self) -> usize {
        self.data.len() - self.at
    }

    /// The number of bytes read so far.
    pub fn offset(&self) -> usize {
        self.at
    }

    /// Whether all bytes have been read.
    pub fn is_empty(&self) -> bool {
        self.remaining() == 0
    }

    /// Returns an error if bytes remain.
    #[inline]
    pub fn finish(&self, what: &'static str) -> Result<(), DecodeError> {
        if self.is_empty() {
            Ok(())
        } else {
            Err(self.malformed(what))
        }
    }

    /// An error for invalid bytes at the current position.
    pub fn malformed(&self, what: &'static str) -> DecodeError {
        DecodeError {
            what,
            offset: self.at,
            kind: DecodeErrorKind::Malformed,
        }
    }

    /// An error for missing bytes at the current position.
    pub fn truncated(&self, what: &'static str) -> DecodeError {
        DecodeError {
            what,
            offset: self.at,
            kind: DecodeErrorKind::Truncated,
        }
    }

    /// Reads one byte.
    #[inline]
    pub fn u8(&mut self, what: &'static str) -> Result<u8, DecodeError> {
        let byte = *self.data.get(self.at).ok_or_else(|| self.truncated(what))?;
        self.at += 1;
        Ok(byte)
    }

    /// Reads a varint, which must have its shortest form.
    #[inline]
    pub fn varint(&mut self, what: &'static str) -> Result<u64, DecodeError> {
        match self.data.get(self.at) {
            Some(&byte) if byte < 0x80 => {
                self.at += 1;
                Ok(byte.into())
            }
            _ => self.long_varint(what),
        }
    }

    fn long_varint(&mut self, what: &'static str) -> Result<u64, DecodeError> {
        let rest = &self.data[self.at..];
        let word = match rest.first_chunk() {
            Some(bytes) => u128::from_le_bytes(*bytes),
            // Pads with continuation bytes, so that a truncated varint has no end.
            None => rest.iter().rfold(u128::MAX, |word, byte| word << 8 | u128::from(*byte)),
        };
        let length = (!word & u128::from_ne_bytes([0x80; 16])).trailing_zeros() as usize / 8 + 1;
        if length > MAX_VARINT_BYTES {
            let is_cut_off = rest.len() < MAX_VARINT_BYTES;
            return Err(if is_cut_off {
                self.truncated(what)
            } else {
                self.malformed(what)
            });
        }
        // The tenth group holds only one bit. A final group of zero means that a shorter form exists.
        let last = rest[length - 1];
        if (length == MAX_VARINT_BYTES && last > 1) || (last == 0 && length > 1) {
            return Err(self.malformed(what));
        }
        let word = word & u128::MAX >> (8 * (16 - length));
        self.at += length;
        Ok(gather(word as u64) | ((word >> 64) as u64 & 0x7f) << 56 | ((word >> 72) as u64) << 63)
    }

    /// Reads the number of items that follow, each at least `least_bytes` long. The result is safe to use as a
    /// capacity, because it is checked against the remaining input.
    #[inline]
    pub fn count(&mut self, least_bytes: usize, what: &'static str) -> Result<usize, DecodeError> {
        let count = self.varint(what)?;
        self.check_count(count, least_bytes, what)
    }

    /// [`Reader::count`] for a number that was read already.
    #[inline]
    pub(crate) fn check_count(&self, count: u64, least_bytes: usize, what: &'static str) -> Result<usize, DecodeError> {
        match usize::try_from(count) {
            Ok(count) if count <= self.remaining() / least_bytes.max(1) => Ok(count),
            _ => Err(self.truncated(what)),
        }
    }

    /// Reads the next `length` bytes. They share memory with the input.
    pub fn take(&mut self, length: usize, what: &'static str) -> Result<Bytes, DecodeError> {
        if length > self.remaining() {
            return Err(self.truncated(what));
        }
        let bytes = self.data.slice(self.at..self.at + length);
        self.at += length;
        Ok(bytes)
    }

    /// Reads a length-prefixed byte string. It shares memory with the input.
    pub fn bytes(&mut self, what: &'static str) -> Result<Bytes, DecodeError> {
        let length = self.count(1, what)?;
        self.take(length, what)
    }

    /// Skips a length-prefixed byte string.
    #[inline]
    pub fn skip_bytes(&mut self, what: &'static str) -> Result<(), DecodeError> {
        self.at += self.count(1, what)?;
        Ok(())
    }

    /// Reads a length-prefixed UTF-8 string.
    pub fn string(&mut self, what: &'static str) -> Result<String, DecodeError> {
        self.parse_string(what, |text| Some(text.to_owned()))
    }

    /// Reads a length-prefixed UTF-8 string without copying it. It is malformed if `parse` returns `None`.
    pub fn parse_string<T>(
        &mut self,
        what: &'static str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<T, DecodeError> {
        let length = self.count(1, what)?;
        let text = std::str::from_utf8(&self.data[self.at..self.at + length]);
        let parsed = text.ok().and_then(parse).ok_or_else(|| self.malformed(what))?;
        self.at += length;
        Ok(parsed)
    }
}
