//! Cluster membership: failure detection, gossip, and first formation of a cluster.
//!
//! This crate does no I/O. The caller passes in events with the current time and carries out the [`Action`]s that come back.
//!
//! Guarantees:
//!
//! - The same founders never form two clusters, despite restarts, delays and partial views. Each founder votes once, and
//!   stores its vote durably before it announces it.
//! - Nodes that exchange gossip, directly or through others, end up with the same table of members.
//! - What is learned at an address counts only for the node that answered there, never for the node that was expected.
//! - A node judges a peer only by the messages it receives from that peer, never by what others report.
//! - A node that was paused does not count the pause as silence of its peers.
//! - Decoding never panics on bad input, and never allocates more than a small multiple of the input's length.

mod action;
mod detector;
mod entry;
mod formation;
mod gossip;
mod hello;
mod identity;
mod membership;
mod pace;
mod peer;
mod record;
mod secret;
mod vote;

pub use action::Action;
pub use detector::{Detector, Liveness, Timing};
pub use gossip::{Advertised, Candidate, Directory, Edition, Formation, Gossip, Role, ShownVote};
pub use hello::{Addressee, Contact, Hello, HelloError, WallClock, Witnessed};
pub use membership::{Known, MemberState, Membership, Settings};
pub use pace::Pace;
pub use record::{
    ClusterId, ClusterIdError, MAX_ADDRESS_BYTES, MAX_MEMBERS, MAX_VERSION_BYTES, MemberRecord, next_incarnation,
};
pub use secret::Secret;
pub use vote::{Digest, Founder, MAX_FOUNDERS, Vote};
