//! One annulus node as a state machine.
//!
//! The caller passes in each [`Input`] with the current time, and carries out the [`Effect`]s that come back. The node itself
//! does no I/O, except that it calls its storage engine directly.

mod catalog;
mod cluster;
mod control;
mod data;
mod io;
mod node;
mod outbox;
mod requester;
mod settings;
mod stored;
mod task;
mod wording;

pub use io::{Call, ClientId, Effect, Input, Measures, Priority, Severity, Ticket};
pub use node::Node;
pub use node::metrics::{MetricsSnapshot, Usage};
pub use settings::{Now, Settings};
pub use stored::{OpenError, Replica};
