//! What a cluster has decided: its ring, and the declarations of its buckets, accounts and links.
//!
//! **Each decision is an entry of one log, and is final.** A node plans a [`Command`] from the [`Metadata`] that it has. Every node applies the
//! log's commands in order, and skips one if a decision about the same subject has come between its planning and its entry. So a command
//! never undoes what it has not seen, and takes effect at most once, however often it is proposed.
//!
//! This crate is pure. The node runs the log, and stores the [parts](Part) that change.

mod command;
mod events;
mod lineage;
mod metadata;
mod parts;
mod table;

pub use command::{Command, Update};
pub use events::Event;
pub use lineage::Lineage;
pub use metadata::{Fate, Metadata, Seal};
pub use parts::Part;
pub use table::{Record, Table};
