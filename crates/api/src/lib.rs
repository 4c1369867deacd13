//! The HTTP API of annulus as data: its JSON documents, and the table of its [routes].
//!
//! Nodes fill in the documents, the server sends them, and the Rust client reads them. So a renamed field changes the API.
//!
//! `cargo xtask openapi` writes `openapi.json` from all this. The comments of the documents become its descriptions, and the words
//! "as RFC 3339" make a field a `date-time`.

mod account;
mod availability;
mod backup;
mod bucket;
mod certificate;
mod cluster;
mod consumer;
mod explanation;
mod history;
mod key;
mod link;
#[cfg(feature = "openapi")]
pub mod openapi;
mod options;
mod overview;
mod replication;
mod ring_change;
pub mod routes;
mod sizes;

pub use account::*;
pub use availability::*;
pub use backup::*;
pub use bucket::*;
pub use certificate::*;
pub use cluster::*;
pub use consumer::*;
pub use explanation::*;
pub use history::*;
pub use key::*;
pub use link::*;
pub use options::*;
pub use overview::*;
pub use replication::*;
pub use ring_change::*;
pub use sizes::*;

/// The OpenAPI description that nodes serve.
pub const OPENAPI: &str = include_str!("../openapi.json");
