//! The one protocol that a node speaks, with its peers and with linked clusters.

use annulus_causality::{DecodeError, Reader};
use bytes::Bytes;

/// Nodes and linked clusters of another protocol are refused. A release raises it if it changes any message between them (ADR 47).
pub const PROTOCOL: u64 = 12;

/// What an operator must do about another protocol.
pub const UPGRADE_STEP: &str = "to upgrade a cluster, stop all its nodes, install the newer version on each, and start them again (docs/runbook.md#upgrades)";

/// The beginning of each body that linked clusters exchange.
pub(crate) fn link_header() -> Vec<u8> {
    format!("annulus-link-{PROTOCOL}\n").into_bytes()
}

/// Reads on after the [`link_header`].
pub(crate) fn after_link_header(body: Bytes) -> Result<Reader, DecodeError> {
    let header = link_header();
    if body.starts_with(&header) {
        Ok(Reader::new(body.slice(header.len()..)))
    } else {
        Err(Reader::new(body).malformed("protocol"))
    }
}
