//! The incarnations of which this node accepts no more writes, because they are being [closed](crate::data::replication::closing).

use std::collections::BTreeMap;

use annulus_causality::CausalContext;
use annulus_protocol::{Refusal, WriteIdentity};
use annulus_ring::NodeId;

use crate::cluster::Cluster;
use crate::outbox::Outbox;

/// For each node, the first incarnation that is not frozen. Writes of frozen incarnations reach an owner only by
/// handoff, by catching up, or in a read repair whose dots the owner already knows.
#[derive(Debug, Default)]
pub(crate) struct Frozen(BTreeMap<NodeId, u64>);

impl Frozen {
    /// Whether all incarnations of a node before this one are frozen.
    pub(crate) fn covers(&self, node: NodeId, below: u64) -> bool {
        self.0.get(&node).is_some_and(|frozen| *frozen >= below)
    }

    /// Those of the dots that belong to frozen incarnations.
    fn among(&self, dots: &CausalContext) -> CausalContext {
        let mut frozen = CausalContext::new();
        for node in dots.nodes() {
            if let Some(below) = self.0.get(&NodeId(node)) {
                frozen.union(&dots.before(node, *below));
            }
        }
        frozen
    }

    /// Accepts no more writes of these incarnations. Returns `false` and does nothing if they are not known to be finished.
    pub(crate) fn freeze(&mut self, cluster: &Cluster, outbox: &mut Outbox, node: NodeId, below: u64) -> bool {
        if below > cluster.latest_incarnation(node) {
            let name = cluster.name_of(node);
            let text = format!(
                "{name} asked to close an incarnation that is not known to be finished. The request was ignored, and no data was changed."
            );
            outbox.warn_once("closing", text);
            return false;
        }
        let frozen = self.0.entry(node).or_default();
        *frozen = below.max(*frozen);
        true
    }

    /// Refuses writes of frozen incarnations. A read repair is accepted if the partition's `clock` already has those dots.
    pub(crate) fn check_write(
        &self,
        clock: &CausalContext,
        dots: &CausalContext,
        is_repair: bool,
    ) -> Result<(), Refusal> {
        let frozen = self.among(dots);
        let is_known = || is_repair && frozen.is_subset(clock);
        if frozen.is_empty() || is_known() {
            Ok(())
        } else {
            Err(Refusal::Expired)
        }
    }

    /// Whether the dot of a forwarded write belongs to a frozen incarnation.
    pub(crate) fn has_dot_of(&self, identity: &WriteIdentity) -> bool {
        !self.among(&CausalContext::from_iter([identity.dot])).is_empty()
    }
}
