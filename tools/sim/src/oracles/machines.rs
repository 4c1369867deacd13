//! Checks that a write's copies are on different machines, if there are enough.

use annulus_protocol::{Message, PeerWrite};
use annulus_ring::{NodeId, Topology};

/// # Errors
/// If a coordinator asks a node on its own machine to stand in for an owner.
pub(crate) fn sent(topology: &Topology, nodes: [NodeId; 2], message: &Message) -> Result<(), String> {
    let Message::Write(PeerWrite {
        hint_for: Some(owner), ..
    }) = message
    else {
        return Ok(());
    };
    let ring = topology.ring();
    // In a later ring, a write may have begun with other machines.
    if topology.epoch() == 1 && ring.share_a_machine(&nodes) && !ring.share_a_machine(ring.owners(0)) {
        return Err(format!("it asks a node on its own machine to stand in for {owner}"));
    }
    Ok(())
}
