//! Heartbeats to other regions. They travel against the direction of the messages, so they never wait behind values.
//!
//! Messages go from the dialler to the acceptor. The other direction of the connection is free, and there the acceptor sends
//! heartbeats. A connection that is full of values delays only its own direction.

use annulus_causality::{DecodeError, Instant, Reader, put_varint};
use bytes::Bytes;

use crate::frame::{FrameError, append_frame_within};
use crate::message::Message;

/// The longest payload of a heartbeat.
pub const MAX_HEARTBEAT_BYTES: u32 = 64;

/// What peers must know in time: the sender is alive, and this is what its clocks show.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    /// The sender's incarnation.
    pub incarnation: u64,
    /// The sender's clock.
    pub clock: Instant,
    /// The sender's wall clock, in milliseconds since the Unix epoch.
    pub wall_millis: u64,
}

impl Heartbeat {
    /// The heartbeat that accompanies this message. Only gossip has one.
    pub fn of(message: &Message) -> Option<Heartbeat> {
        match message {
            Message::Gossip {
                wall_millis, gossip, ..
            } => Some(Heartbeat {
                incarnation: gossip.incarnation,
                clock: gossip.clock,
                wall_millis: *wall_millis,
            }),
            _ => None,
        }
    }

    /// Appends the heartbeat as a frame.
    ///
    /// # Errors
    /// None in practice: a heartbeat has at most 30 bytes.
    pub fn append(&self, out: &mut Vec<u8>) -> Result<(), FrameError> {
        append_frame_within(MAX_HEARTBEAT_BYTES, out, |payload| {
            put_varint(payload, self.incarnation);
            put_varint(payload, self.clock.nanos());
            put_varint(payload, self.wall_millis);
        })
    }

    /// Decodes the payload of a frame.
    ///
    /// # Errors
    /// [`DecodeError`] if the frame is not a heartbeat.
    pub fn decode(payload: Bytes) -> Result<Heartbeat, DecodeError> {
        let mut reader = Reader::new(payload);
        let heartbeat = Heartbeat {
            incarnation: reader.varint("incarnation")?,
            clock: Instant::from_nanos(reader.varint("clock")?),
            wall_millis: reader.varint("wall clock")?,
        };
        reader.finish("heartbeat").map(|()| heartbeat)
    }
}
