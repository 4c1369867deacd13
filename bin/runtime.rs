//! Runs one node: turns everything that arrives into inputs, and executes the effects that the node returns.
//!
//! All decisions are made in `annulus-node`. The node and its connections run on one thread. Disk syncs
//! have their own, and HTTP has some if there are enough processors.

mod acceptor;
mod admission;
mod backoff;
mod clock;
mod connections;
mod cross_region;
mod delay_line;
mod dialler;
mod driver;
mod files;
mod health;
mod inbox;
mod incarnation;
mod measures;
mod metrics;
mod outbox;
mod post_mortem;
mod readers;
mod repeats;
mod service;
mod sources;
mod syncer;
#[cfg(test)]
mod tests;
mod trust;
mod waiting_room;

use annulus_membership::{Contact, Hello, HelloError};
use annulus_node::MetricsSnapshot;

pub(crate) use clock::Clock;
pub(crate) use connections::CrossRegionSettings;
pub(crate) use driver::Ended;
pub(crate) use files::Files;
pub(crate) use incarnation::{Incarnation, OpenFailure};
pub(crate) use metrics::Gauges;
pub(crate) use post_mortem::note_panic;
pub(crate) use service::{Clients, Service};

/// The parts of a node that connections and metrics need, independent of its engine.
pub(crate) trait NodeView {
    /// The hello for a call to this contact. `None` if the node no longer wants a connection to it.
    fn call(&self, contact: &Contact) -> Option<Hello>;
    /// The hello that answers this call.
    fn answer(&self, call: &Hello) -> Hello;
    /// Whether this node listens to the sender of this call.
    fn check_call(&self, call: &Hello) -> Result<(), HelloError>;
    /// Whether the node that answered a call is the wanted one, and may have a connection.
    fn check_answer(&self, contact: &Contact, answer: &Hello) -> Result<(), HelloError>;
    /// Whether the node cannot do its work without this contact.
    fn needs(&self, contact: &Contact) -> bool;
    /// The values of the node's metrics.
    fn metrics_snapshot(&self) -> MetricsSnapshot;
}
