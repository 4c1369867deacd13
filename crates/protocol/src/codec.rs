//! Encodes and decodes messages. An encoded message is a tag byte, followed by the fields in the order listed here.
//!
//! Each type lists its fields once, with `wire_struct!` or `wire_enum!`. The macros generate the encoder and the decoder, so
//! the two always agree. Decoded byte strings are slices of the frame, not copies.

mod access;
mod catch_up;
mod changes;
mod closing;
mod cluster;
mod groups;
mod inspect;
mod links;
mod replica;
mod reply;
mod request;
mod stored;
pub(crate) mod value;

use annulus_causality::{DecodeError, Reader};
use annulus_coordinator::{Answer, Reply};
use bytes::Bytes;

use crate::message::Message;
use crate::packed::PACKED;
use crate::peer::{Inquiry, PeerForward, PeerList, PeerRead, PeerRelay, PeerWrite, Promise, Testimony};
use crate::regions::{RegionLag, RegionReport};
use value::{Tagged, Wire};

/// Why a frame is not a valid message. Close the connection: the following frames cannot be trusted either.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MessageError {
    /// No message has this tag.
    #[error("unknown message tag {tag}")]
    UnknownTag {
        /// The first byte of the frame.
        tag: u8,
    },
    /// The fields are truncated or malformed, or bytes follow the last one.
    #[error(transparent)]
    Malformed(#[from] DecodeError),
}

impl Message {
    /// Appends the encoded message to `out`.
    ///
    /// [`Message::Forwarded`] can only carry answers about a key. Any other answer is encoded as [`Failure::NotReady`]; nodes
    /// never send one.
    ///
    /// [`Failure::NotReady`]: annulus_coordinator::Failure::NotReady
    pub fn encode(&self, out: &mut Vec<u8>) {
        let start = out.len();
        self.put(out);
        debug_assert!(out[start] != PACKED, "a message must not look like a packed frame");
    }

    /// Decodes a message. Safe for untrusted input: memory use is at most a small multiple of the frame's length.
    ///
    /// Values and keys are slices of the frame, and keep its whole buffer in memory. Copy small ones that are kept for long.
    ///
    /// # Errors
    /// [`MessageError`] if the frame is not exactly one valid message.
    pub fn decode(frame: Bytes) -> Result<Self, MessageError> {
        let tag = frame.first().copied();
        let mut reader = Reader::new(frame);
        let message = Self::read(&mut reader, "message").map_err(|error| match tag {
            Some(tag) if !Self::VARIANTS.iter().any(|&(known, _)| known == tag) => MessageError::UnknownTag { tag },
            _ => MessageError::Malformed(error),
        })?;
        reader.finish("message")?;
        Ok(message)
    }

    /// The name of the variant, for logs and metrics.
    pub fn kind(&self) -> &'static str {
        self.variant()
    }

    /// The tags and names of all messages, in ascending order. Tags are never reused.
    pub fn kinds() -> &'static [(u8, &'static str)] {
        Self::VARIANTS
    }
}

/// Appends a reply as [`Message::Forwarded`] carries it.
pub fn encode_reply(reply: &Reply, out: &mut Vec<u8>) {
    debug_assert!(
        matches!(
            reply,
            Err(_) | Ok(Answer::Found(_) | Answer::Written(_) | Answer::Merged(_) | Answer::NotMerged(_))
        ),
        "only replies about a key are forwarded"
    );
    reply.put(out);
}

/// Reads the encoding of [`encode_reply`].
///
/// # Errors
/// If the bytes are not exactly one valid reply.
pub fn decode_reply(bytes: Bytes) -> Result<Reply, DecodeError> {
    let mut reader = Reader::new(bytes);
    let reply = Reply::read(&mut reader, "reply")?;
    reader.finish("reply").map(|()| reply)
}

value::wire_enum!(Message {
    1 => Gossip { wall_millis, gossip, silent, consumers_fingerprint, is_epoch_confirmed, is_full, regions, revocations_fingerprint, losses, has_hints, vouching },
    5 => Declared { request },
    6 => Write(write),
    7 => WriteDone { request, result },
    8 => Read(read),
    9 => ReadDone { request, result },
    10 => Forward(forward),
    11 => Forwarded { number, attempt, reply, timeline },
    12 => List(list),
    13 => Listed { request, result, behind },
    14 => HintsWait { offers },
    15 => HintsWanted { sequences },
    16 => Hint { sequence, delta, is_outdated },
    17 => HintTaken { sequence },
    18 => ClockHashes { durable, synced, epoch, ranges },
    19 => Clocks { answer, clocks },
    20 => CatchUp { request, wants },
    21 => CaughtUp { request, caught },
    22 => Closing { below, ballot, step },
    24 => Changes { request, deadline, pull },
    25 => Changed { request, result },
    26 => ChangesNow { request },
    27 => Consumers(records),
    28 => DeclareConsumer { request, record },
    29 => ListBuckets { request, after },
    30 => BucketsListed { request, buckets, has_more, is_complete, catalog },
    31 => Relay(relay),
    32 => Relayed { coordinator, write },
    33 => Echo { sent },
    34 => Echoed { sent },
    35 => ClocksWanted(partitions),
    40 => Inspect { request, question },
    41 => Inspected { request, finding },
    44 => LinkProgress(reports),
    45 => Groups(messages),
    46 => Leads(leads),
    47 => Ask(ask),
    48 => Told { request, attempt, told },
    50 => Probe { request, epoch, placement, hash },
    51 => Probed { request, clocks },
    52 => ClusterProgress { link, report },
    53 => ListChanged { request, after },
    54 => ChangedListed { request, end, buckets },
    55 => Metadata(metadata),
    56 => Propose(command),
    57 => Recover(command),
    58 => Decided { after, index, command },
    59 => Log { generation, envelope },
    60 => Revocations(records),
    61 => Revoke { request, record },
});

value::wire_struct!(RegionReport {
    is_recovering,
    unheard,
    behind
});
value::wire_struct!(RegionLag {
    region,
    age_millis,
    bytes
});

value::wire_struct!(PeerWrite {
    request,
    deadline,
    epoch,
    durability,
    hint_for,
    delta,
    abridged,
    inquiry
});
value::wire_struct!(Inquiry { read, promise });
value::wire_enum!(Promise {
    0 => IsSeen,
    1 => ReplacesEarlier,
    2 => OnlyWinner(checked),
    3 => Touches(checked),
});
value::wire_struct!(Testimony { is_witness, missed });
value::wire_struct!(PeerRelay { on, write });
value::wire_struct!(PeerRead {
    request,
    deadline,
    epoch,
    at,
    omit,
    asks
});
value::wire_struct!(PeerForward {
    id,
    attempt,
    start_by,
    deadline,
    identity,
    request,
    declared,
    is_explained
});
value::wire_struct!(PeerList {
    request,
    deadline,
    epoch,
    bucket,
    placement,
    seal,
    prefix,
    start,
    limit,
    is_strict,
    with_hidden
});
