//! The handshake: both nodes identify themselves and agree on a protocol version before the first message.
//!
//! The dialler sends [`MAGIC`] and a frame with its [`Hello`]. The acceptor answers with [`MAGIC`] and a frame with its own
//! [`Hello`]. If it rejects the dialler, it answers with [`Refused`] instead and closes the connection.
//!
//! The format of the handshake never changes, because the nodes do not know each other's version yet. Later versions may only
//! append fields, which older versions ignore.

use annulus_causality::{DecodeError, Reader, put_bytes, put_u8};
use annulus_membership::{Hello, MAX_ADDRESS_BYTES};
use bytes::{Buf, Bytes, BytesMut};

use crate::frame::{FrameError, FrameReader, MAX_FRAME_BYTES, MAX_HANDSHAKE_BYTES, append_frame_within};

/// The first bytes that each side sends on a connection.
pub const MAGIC: [u8; 8] = *b"ANNULUS\0";

/// The oldest protocol version that this build supports.
pub const PROTOCOL_MIN: u16 = 9;

/// The newest protocol version that this build supports.
pub const PROTOCOL_MAX: u16 = 11;

/// The first protocol version that has [`annulus_causality::Change::Reset`] and [`annulus_causality::Change::Replace`].
pub const RESET_SINCE: u16 = 11;

/// The first protocol version whose nodes know pins and renamed regions, and catch up with owners that leave when a partition loses copies.
pub const PINS_SINCE: u16 = 11;

/// The first protocol whose nodes can read a ring that [has moved buckets](annulus_ring::Ring::has_moved_buckets).
pub const MOVES_SINCE: u16 = 11;

/// Longer reasons in [`Refused`] are truncated.
pub const MAX_REASON_BYTES: usize = 512;

const HELLO: u8 = 0;
const REFUSED: u8 = 1;

/// Why a node rejects a connection. The message is for the operators of both nodes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct Refused {
    reason: String,
    duplicate: Option<String>,
}

impl Refused {
    /// Truncates the reason to [`MAX_REASON_BYTES`] and replaces control characters with spaces, so that it is safe to log.
    pub fn new(reason: impl Into<String>) -> Self {
        let mut reason: String = reason.into();
        reason.truncate(reason.floor_char_boundary(MAX_REASON_BYTES));
        // Replacing never makes the reason longer: a space is one byte.
        Self {
            reason: reason.replace(char::is_control, " "),
            duplicate: None,
        }
    }

    /// Adds the peer address of a live node with the dialler's name, which is the reason.
    pub fn because_of(mut self, duplicate: String) -> Self {
        self.duplicate = Some(duplicate);
        self
    }

    /// The peer address of a live node with the dialler's name, if that is the reason. Older versions do not send it.
    pub fn duplicate(&self) -> Option<&str> {
        self.duplicate.as_deref()
    }

    /// The reason, in one line.
    pub fn reason(&self) -> &str {
        &self.reason
    }
}

/// The newest protocol version that both nodes support.
///
/// # Errors
/// [`Refused`] if there is none. The acceptor sends it to the dialler.
pub fn negotiate(mine: &Hello, theirs: &Hello) -> Result<u16, Refused> {
    let newest = mine.protocol_max.min(theirs.protocol_max);
    let oldest = mine.protocol_min.max(theirs.protocol_min);
    if oldest <= newest {
        return Ok(newest);
    }
    Err(Refused::new(format!(
        "no common protocol version: {} supports {} to {}, {} supports {} to {}; upgrade the older node",
        mine.record.member.name,
        mine.protocol_min,
        mine.protocol_max,
        theirs.record.member.name,
        theirs.protocol_min,
        theirs.protocol_max,
    )))
}

/// The first frame from each side of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "a connection needs only one, for a short time")]
pub enum Opening {
    /// The sender identifies itself.
    Hello(Hello),
    /// The acceptor rejects the dialler, and closes the connection.
    Refused(Refused),
}

impl Opening {
    /// Appends [`MAGIC`] and the frame to `out`.
    ///
    /// # Errors
    /// [`FrameError::TooLarge`] if the other side would reject the frame. `out` is then unchanged.
    pub fn append(&self, out: &mut Vec<u8>) -> Result<(), FrameError> {
        let start = out.len();
        out.extend_from_slice(&MAGIC);
        append_frame_within(MAX_HANDSHAKE_BYTES, out, |payload| self.encode(payload))
            .inspect_err(|_| out.truncate(start))
    }

    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Hello(hello) => {
                put_u8(out, HELLO);
                hello.encode(out);
            }
            Self::Refused(refused) => {
                put_u8(out, REFUSED);
                put_bytes(out, refused.reason.as_bytes());
                if let Some(duplicate) = &refused.duplicate {
                    put_bytes(out, duplicate.as_bytes());
                }
            }
        }
    }

    fn decode(payload: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(payload);
        match reader.u8("opening")? {
            HELLO => Hello::decode(&mut reader).map(Self::Hello),
            REFUSED => {
                let refused = Refused::new(reader.string("reason")?);
                if reader.is_empty() {
                    return Ok(Self::Refused(refused));
                }
                let duplicate = reader.string("peer address")?;
                if duplicate.len() > MAX_ADDRESS_BYTES || duplicate.contains(char::is_control) {
                    return Err(reader.malformed("peer address"));
                }
                Ok(Self::Refused(refused.because_of(duplicate)))
            }
            _ => Err(reader.malformed("opening")),
        }
    }
}

/// Why a handshake failed. Close the connection.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HandshakeError {
    /// The peer did not send [`MAGIC`].
    #[error("the peer is not an annulus node: it sent \"{}\"", .got.escape_ascii())]
    Magic {
        /// The first bytes received, at most as many as [`MAGIC`] has.
        got: Bytes,
    },
    /// The frame is too large or damaged.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The frame does not contain a valid [`Opening`].
    #[error(transparent)]
    Malformed(#[from] DecodeError),
}

/// Reads the other side's [`Opening`]. Then [`Handshake::into_frames`] reads the messages.
#[derive(Debug)]
pub struct Handshake {
    frames: FrameReader,
    greeted: bool,
}

impl Handshake {
    /// Starts reading a new connection.
    pub fn new() -> Self {
        Self {
            frames: FrameReader::new(MAX_HANDSHAKE_BYTES),
            greeted: false,
        }
    }

    /// The buffer to which the caller appends received bytes.
    pub fn space(&mut self) -> &mut BytesMut {
        self.frames.space()
    }

    /// The opening, or `None` if more bytes are needed.
    ///
    /// # Errors
    /// [`HandshakeError`], as soon as the first wrong byte arrives.
    pub fn opening(&mut self) -> Result<Option<Opening>, HandshakeError> {
        if !self.greeted && !self.greet()? {
            return Ok(None);
        }
        match self.frames.next_frame()? {
            Some(payload) => Ok(Some(Opening::decode(payload)?)),
            None => Ok(None),
        }
    }

    /// Consumes [`MAGIC`]. Returns false if more bytes are needed.
    fn greet(&mut self) -> Result<bool, HandshakeError> {
        let buffer = self.frames.buffer_mut();
        let came = &buffer[..buffer.len().min(MAGIC.len())];
        if !MAGIC.starts_with(came) {
            return Err(HandshakeError::Magic {
                got: Bytes::copy_from_slice(came),
            });
        }
        self.greeted = came.len() == MAGIC.len();
        if self.greeted {
            buffer.advance(MAGIC.len());
        }
        Ok(self.greeted)
    }

    /// Continues with the messages. Keeps the bytes that have already arrived.
    pub fn into_frames(self) -> FrameReader {
        self.frames.with_limit(MAX_FRAME_BYTES)
    }
}

impl Default for Handshake {
    fn default() -> Self {
        Self::new()
    }
}
