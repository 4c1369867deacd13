//! The handshake: both nodes name their protocol and identify themselves before the first message.
//!
//! The dialler sends [`MAGIC`] and a frame with its [`Hello`]. The acceptor answers with [`MAGIC`] and a frame with its own
//! [`Hello`]. If it rejects the dialler, it answers with [`Refused`] instead and closes the connection.
//!
//! A hello begins with [`PROTOCOL`], twice. Only the second number is read. That beginning and the encoding of a refusal never
//! change, so that nodes of any two protocols can tell their operators why they do not connect.

use annulus_causality::{DecodeError, Reader, put_bytes, put_u8, put_varint};
use annulus_coordinator::{PROTOCOL, UPGRADE_STEP};
use annulus_membership::{Hello, MAX_ADDRESS_BYTES};
use bytes::{Buf, Bytes, BytesMut};

use crate::frame::{FrameError, FrameReader, MAX_FRAME_BYTES, MAX_HANDSHAKE_BYTES, append_frame_within};

/// The first bytes that each side sends on a connection.
pub const MAGIC: [u8; 8] = *b"ANNULUS\0";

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

    /// The peer address of a live node with the dialler's name, if that is the reason.
    pub fn duplicate(&self) -> Option<&str> {
        self.duplicate.as_deref()
    }

    /// The reason, in one line.
    pub fn reason(&self) -> &str {
        &self.reason
    }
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
                put_varint(out, PROTOCOL);
                put_varint(out, PROTOCOL);
                hello.encode(out);
            }
            Self::Refused(refused) => {
                put_u8(out, REFUSED);
                debug_assert!(refused.reason.len() <= MAX_REASON_BYTES, "a refusal fits its frame");
                put_bytes(out, refused.reason.as_bytes());
                if let Some(duplicate) = &refused.duplicate {
                    put_bytes(out, duplicate.as_bytes());
                }
            }
        }
    }

    fn decode(payload: Bytes) -> Result<Self, HandshakeError> {
        let mut reader = Reader::new(payload);
        match reader.u8("opening")? {
            HELLO => match (reader.varint("protocol")?, reader.varint("protocol")?) {
                (_, PROTOCOL) => {
                    let hello = Hello::decode(&mut reader)?;
                    reader.finish("hello")?;
                    Ok(Self::Hello(hello))
                }
                (_, theirs) => Err(HandshakeError::OtherProtocol { theirs }),
            },
            REFUSED => {
                let refused = Refused::new(reader.string("reason")?);
                if reader.is_empty() {
                    return Ok(Self::Refused(refused));
                }
                let duplicate = reader.string("peer address")?;
                if duplicate.len() > MAX_ADDRESS_BYTES || duplicate.contains(char::is_control) {
                    return Err(reader.malformed("peer address").into());
                }
                Ok(Self::Refused(refused.because_of(duplicate)))
            }
            _ => Err(reader.malformed("opening").into()),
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
    /// The peer runs a version of annulus with another protocol. The text goes to the logs of both nodes.
    #[error(
        "one node speaks protocol {PROTOCOL} and the other {theirs}, so they cannot be in one cluster; {UPGRADE_STEP}"
    )]
    OtherProtocol {
        /// The peer's newest protocol.
        theirs: u64,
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
            Some(payload) => Opening::decode(payload).map(Some),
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
        debug_assert!(self.greeted, "messages follow the opening");
        self.frames.with_limit(MAX_FRAME_BYTES)
    }
}

impl Default for Handshake {
    fn default() -> Self {
        Self::new()
    }
}
