//! The state of a one-way connection between two nodes, and checks of the message format.

use std::collections::BTreeSet;

use annulus_membership::Contact;
use annulus_protocol::{FrameReader, MAX_FRAME_BYTES, Message, append_frame};

use crate::queue::Nanos;

/// Changes when a connection breaks, so that its messages are not delivered after a reconnect.
pub(crate) type Generation = u32;

/// The connection from one node to another.
#[derive(Debug, Default)]
pub(crate) struct Connection {
    pub(crate) is_up: bool,
    /// The contacts that the sender dials and whose address leads to the receiver.
    pub(crate) contacts: BTreeSet<Contact>,
    /// The nodes to which active faults lead these contacts instead. The last one counts.
    pub(crate) leads_to: Vec<usize>,
    /// Whether an attempt to connect is scheduled.
    pub(crate) is_trying: bool,
    pub(crate) failures: u32,
    pub(crate) generation: Generation,
    /// Messages of the previous connection that were due by then are still delivered: the receiver's system had them in its buffer.
    pub(crate) buffered_until: Nanos,
    /// When the last message is due. Later messages are not delivered before it.
    pub(crate) last_due: Nanos,
    /// Number of active faults that prevent connections.
    pub(crate) blocked: u32,
    /// Number of active faults that hold messages back without breaking the connection.
    pub(crate) clogged: u32,
    pub(crate) held: Vec<Message>,
    /// Delay that slow-link faults add to each message.
    pub(crate) extra_delay: Nanos,
    /// How long thin-link faults make each byte take. Messages then wait for those before them.
    pub(crate) nanos_per_byte: Nanos,
    /// Whether the next message arrives damaged.
    pub(crate) corrupts: bool,
    /// Number of active faults that lose the messages by which owners catch up.
    pub(crate) without_catch_up: u32,
    /// Number of active faults that lose the messages of hinted handoff.
    pub(crate) without_handoff: u32,
    /// Number of active faults that lose the votes and entries of groups.
    pub(crate) without_groups: u32,
    /// Number of active faults that duplicate messages.
    pub(crate) doubled: u32,
    /// The kind of message that will be lost once.
    pub(crate) loses: Option<&'static str>,
}

impl Connection {
    /// Whether an active fault loses this message.
    pub(crate) fn withholds(&self, message: &Message) -> bool {
        match message {
            Message::Clocks { .. } | Message::CatchUp { .. } | Message::CaughtUp { .. } => self.without_catch_up > 0,
            Message::HintsWait { .. }
            | Message::HintsWanted { .. }
            | Message::Hint { .. }
            | Message::HintTaken { .. } => self.without_handoff > 0,
            Message::Groups(_) => self.without_groups > 0,
            // These faults do not affect the other messages. There is no wildcard, so that each new message is considered here.
            Message::Gossip { .. }
            | Message::Metadata(_)
            | Message::Propose(_)
            | Message::Recover(_)
            | Message::Decided { .. }
            | Message::Declared { .. }
            | Message::Revocations(_)
            | Message::Revoke { .. }
            | Message::LinkProgress(_)
            | Message::ClusterProgress { .. }
            | Message::ListChanged { .. }
            | Message::ChangedListed { .. }
            | Message::Write(_)
            | Message::Relay(_)
            | Message::Relayed { .. }
            | Message::Echo { .. }
            | Message::Echoed { .. }
            | Message::WriteDone { .. }
            | Message::Read(_)
            | Message::ReadDone { .. }
            | Message::Forward(_)
            | Message::Forwarded { .. }
            | Message::List(_)
            | Message::Listed { .. }
            | Message::ListBuckets { .. }
            | Message::BucketsListed { .. }
            | Message::ClockHashes { .. }
            | Message::ClocksWanted(_)
            | Message::Changes { .. }
            | Message::Changed { .. }
            | Message::ChangesNow { .. }
            | Message::Probe { .. }
            | Message::Probed { .. }
            | Message::Consumers(_)
            | Message::DeclareConsumer { .. }
            | Message::Inspect { .. }
            | Message::Inspected { .. }
            | Message::Leads { .. }
            | Message::Ask { .. }
            | Message::Told { .. }
            | Message::Closing { .. }
            | Message::Log { .. } => false,
        }
    }

    /// Whether a message of this connection, due at `due`, arrives.
    pub(crate) fn delivers(&self, generation: Generation, due: Nanos) -> bool {
        if generation == self.generation {
            self.is_up
        } else {
            generation.wrapping_add(1) == self.generation && due <= self.buffered_until
        }
    }
}

/// Flips a bit in an encoded message, and checks that the receiver rejects it.
///
/// # Errors
/// If the receiver accepts the message, or waits for more bytes.
pub(crate) fn read_damaged(message: &Message, dice: u64) -> Result<(), String> {
    let mut bytes = Vec::new();
    append_frame(&mut bytes, |out| message.encode(out)).map_err(|error| error.to_string())?;
    let place = (dice % bytes.len() as u64) as usize;
    bytes[place] ^= 1 << ((dice >> 32) % 8);
    let mut reader = FrameReader::new(MAX_FRAME_BYTES);
    reader.space().extend_from_slice(&bytes);
    match reader.next_frame() {
        Err(_) => Ok(()),
        Ok(None) => Err(format!(
            "the receiver waits for the rest of a {} with a damaged byte at {place}",
            message.kind()
        )),
        Ok(Some(payload)) => match Message::decode(payload) {
            Err(_) => Ok(()),
            Ok(_) => Err(format!(
                "the receiver accepted a {} with a damaged byte at {place}",
                message.kind()
            )),
        },
    }
}

/// The number of bytes that a message takes.
pub(crate) fn length(message: &Message) -> u64 {
    let mut bytes = Vec::new();
    message.encode(&mut bytes);
    bytes.len() as u64
}

/// Checks that a message is unchanged after encoding and decoding.
///
/// # Errors
/// If it is not.
pub(crate) fn check_codec(message: &Message) -> Result<(), String> {
    let mut bytes = Vec::new();
    message.encode(&mut bytes);
    match Message::decode(bytes.into()) {
        Ok(read) if read == *message => Ok(()),
        Ok(read) => Err(format!("{message:?} was decoded as {read:?}")),
        Err(error) => Err(format!("{message:?} cannot be decoded: {error}")),
    }
}
