//! A replicated log, by Raft. TiKV's crate `raft` decides, and none of its types leaves this module (ADR 40).
//!
//! A [`Replica`] has no timers, and sends nothing while it is idle. Its caller says when to campaign, and when to ask again.
//!
//! **A replica's ID is never used by another replica.** A node that may have lost votes or entries draws a new ID. The leader adds that as a learner,
//! and lets it vote in place of the old one once it has caught up.

mod config;
mod leading;
mod message;
mod replica;
mod store;

pub use self::config::{Config, Member, Wanted};
pub use self::message::{Entry, Envelope, Point, Snapshot, Step};
pub use self::replica::{Committed, OldCopy, Ready, Replica};
pub use self::store::State;
