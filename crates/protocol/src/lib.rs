//! The protocol between nodes: handshake, frames and messages.
//!
//! - Every connection starts with a handshake. Both nodes send a [`Hello`], or the acceptor sends [`Refused`] with the reason.
//!   A node speaks one [protocol](annulus_coordinator::PROTOCOL), and refuses all others.
//! - After the handshake, a connection carries messages in one direction, from the dialler to the acceptor. Every node dials
//!   every other node, and sends its answers on its own connection. Only [`Heartbeat`]s to other regions take the other direction.
//! - Each [`Message`] is one frame. Between regions, frames are compressed if that saves enough ([`Packer`]).
//!
//! This crate is pure: it converts between bytes and values, and does no I/O. `tests/golden` contains all encodings. A change to
//! an encoding requires a new protocol version.
//!
//! [`Hello`]: annulus_membership::Hello

mod access;
mod catch_up;
mod changes;
mod closing;
mod codec;
mod frame;
mod groups;
mod handshake;
mod heartbeat;
mod inspect;
mod links;
mod message;
mod packed;
mod peer;
mod regions;

pub use access::{AccessRecord, Account, AccountRecord, Edit};
pub use catch_up::{Caught, CaughtObject, CaughtPart, ClockRange, PartitionClock, SUB_RANGES, StreamWant, Want};
pub use changes::{Pull, PullFrom, Pulled};
pub use closing::{ClosingStep, PartitionDots};
pub use codec::value::{Tagged, Wire};
pub use codec::{MessageError, decode_reply, encode_reply};
pub use frame::{
    FRAME_HEADER_BYTES, FrameError, FrameReader, MAX_FRAME_BYTES, MAX_HANDSHAKE_BYTES, MAX_SIBLINGS_BYTES, append_frame,
};
pub use groups::{Ask, Claim, GroupMessage, Leads, Orphan, Successor, Told, Wish};
pub use handshake::{Handshake, HandshakeError, MAGIC, MAX_REASON_BYTES, Opening, Refused};
pub use heartbeat::{Heartbeat, MAX_HEARTBEAT_BYTES};
pub use inspect::{Finding, KeyFinding, Outline, Question, SizeSample, VersionOutline};
pub use links::{
    CheckBasis, ClusterProgress, KnownSource, LinkChecks, LinkPosition, LinkProgress, LinkRecord, Passed, SourceRole,
    StandbyLink, origin_of,
};
pub use message::{
    Asks, BucketRecord, ConsumerRecord, Delta, DeltaKind, HintOffer, Known, Message, Refusal, RequestId, Vouching,
    WireKey, WriteIdentity,
};
pub use packed::{MAX_PART_BYTES, Packer, Unpacker};
pub use peer::{Inquiry, PeerForward, PeerList, PeerRead, PeerRelay, PeerWrite, Promise, Testimony};
pub use regions::{RegionLag, RegionReport};
