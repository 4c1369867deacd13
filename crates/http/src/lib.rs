//! The public HTTP API of a node, built on hyper.
//!
//! This crate checks everything that a client sends before using it. It makes no decisions about data or rights: it turns an HTTP request into
//! an [`annulus_coordinator::Request`], asks the [gateway](annulus_gateway), and turns the reply into a status, headers and a body.
//!
//! Each connection stays on one thread. With [`serve`] all of them are on the thread that calls it.

mod activity;
mod body;
mod conditions;
mod connection;
mod expiry;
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
mod surplus;
mod target;
mod telemetry;
pub mod text;
mod trace;
mod write_headers;

pub use limits::Limits;
pub use server::{serve, serve_on_threads};
pub use sites::Sites;
pub use state::Api;
pub use telemetry::{Finished, Telemetry};
pub use trace::TraceParent;
