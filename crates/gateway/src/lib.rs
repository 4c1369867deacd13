//! The only way from a listener to the node.
//!
//! A listener, such as `annulus-http`, parses requests and renders answers. It gets a [`Gateway`], which keeps the node private, and makes a
//! [`Client`] for each connection. [`Client::ask`] checks rights, applies the limits of accounts and of requests in progress, and writes the
//! audit log, whatever else the listener has called.
//!
//! Only a listener knows when bytes arrive and leave. So it reserves their memory itself, at the [`Gate`] that all listeners share.

mod account_usage;
mod audit;
mod caller;
mod client;
mod expiry;
mod gate;
mod keys;
mod read_turns;
mod refusal;
mod touch;
mod wait;

use std::{sync::Arc, time::Duration};

use annulus_coordinator::{Reply, Request};
use annulus_security::Security;
use tokio::sync::oneshot;

pub use self::{
    caller::Shown,
    client::{Client, Entered, Purpose, Transport},
    expiry::{Expiry, Past},
    gate::{Gate, GateLimits, Held, guarded},
    keys::{Session, WriteCondition, key_request, modified},
    read_turns::ReadTurns,
    refusal::Refusal,
    touch::{Touch, Touched},
    wait::{LONGEST_WAIT, Watcher, expect_page},
};

/// The node, as the gateway sees it.
pub trait Service: Send + Sync {
    /// Begins a request. The node must enforce its deadline: the gateway does not limit how long the reply takes.
    fn call(&self, request: Request) -> oneshot::Receiver<Reply>;

    /// Whether the node will stop soon, so that clients should go to another node.
    fn is_leaving(&self) -> bool {
        false
    }

    /// Whether the node has too much to do, and should refuse the next request.
    fn is_overloaded(&self) -> bool {
        false
    }

    /// Counts a refused request, and returns the time after which its client should retry.
    fn refuse(&self) -> Duration {
        Duration::from_secs(1)
    }

    /// The node's metrics as Prometheus text. By default, it has none.
    fn metrics(&self) -> oneshot::Receiver<String> {
        oneshot::channel().1
    }
}

/// What all listeners of a node share, on all their threads.
pub struct Gateway {
    service: Box<dyn Service>,
    security: Arc<Security>,
    usages: account_usage::AccountUsages,
    /// The limits of connections and of memory.
    pub gate: Gate,
}

impl Gateway {
    /// Guards this node. The default `security` trusts everybody.
    pub fn new(service: impl Service + 'static, security: Arc<Security>, limits: GateLimits) -> Arc<Gateway> {
        Arc::new(Gateway {
            service: Box::new(service),
            security,
            usages: Default::default(),
            gate: Gate::new(limits),
        })
    }

    /// Whether clients can use TLS. Otherwise the node serves everybody.
    #[inline]
    pub fn has_tls(&self) -> bool {
        self.security.has_tls()
    }

    /// Whether clients must show credentials.
    pub fn needs_credentials(&self) -> bool {
        !self.security.is_open(annulus_security::Port::Clients)
    }

    /// See [`Service::is_leaving`].
    #[inline]
    pub fn is_leaving(&self) -> bool {
        self.service.is_leaving()
    }
}
