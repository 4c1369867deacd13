//! Connections to other regions that are full. Until they have room, this node leaves out what their nodes get later by themselves.

use std::collections::BTreeMap;
use std::time::Duration;

use annulus_causality::Instant;
use annulus_ring::NodeId;

#[derive(Debug, Default)]
pub(crate) struct FullConnections {
    until: BTreeMap<NodeId, Instant>,
}

impl FullConnections {
    pub(crate) fn on_full(&mut self, now: Instant, peer: NodeId, pause: Duration) {
        self.until.retain(|_, until| now < *until);
        self.until.insert(peer, now + pause);
    }

    pub(crate) fn is_full(&self, now: Instant, peer: NodeId) -> bool {
        let until = self.until.get(&peer);
        until.is_some_and(|until| now < *until)
    }
}
