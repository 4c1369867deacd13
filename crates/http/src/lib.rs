//! The public HTTP API of a node, built on hyper.
//!
//! This crate checks everything that a client sends before using it, and [`Limits`] bounds the memory and connections
//! that clients can take up. It makes no decisions about data: it turns an HTTP request into an
//! [`annulus_coordinator::Request`], and the node's reply into a status, headers and a body.
//!
//! Each connection stays on one thread. With [`serve`] all of them are on the thread that calls it.

mod account_usage;
mod activity;
mod body;
mod caller;
mod conditions;
mod connection;
mod expiry;
mod gate;
mod headers;
mod idempotency;
mod limits;
mod listing;
mod lookup;
mod metrics;
mod parameters;
mod percent;
mod problem;
mod range;
mod read_turns;
mod recent_bytes;
pub mod recording;
mod request_head;
mod response;
mod route;
mod routes;
mod server;
mod siblings;
mod sites;
mod state;
mod target;
mod telemetry;
pub mod text;
mod trace;
mod write_headers;

pub use limits::Limits;
pub use server::{serve, serve_on_threads};
pub use sites::Sites;
pub use state::Service;
pub use telemetry::{Finished, Telemetry};
pub use trace::TraceParent;
