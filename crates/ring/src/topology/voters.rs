//! Chooses the members that decide the next topology.

use std::collections::{BTreeMap, BTreeSet};

use super::Topology;
use crate::member::{Member, NodeId};
use crate::ring::Ring;

/// Each new topology needs a majority of the voters. More voters would only make that slower.
const MAX_VOTERS: usize = 7;
/// The same if copies live in given regions. With three regions of three nodes, the ring can change while one region and one more node are down.
const MAX_VOTERS_IN_REGIONS: usize = 15;

impl Topology {
    /// The nodes that decide the next topology. They are spread over zones and machines.
    pub fn voters(&self) -> BTreeSet<NodeId> {
        let mut in_zone = BTreeMap::<_, u32>::new();
        let present = |ring: &Ring| ring.members().iter().any(|member| !self.is_lost(member.id()));
        // If all old members are lost, the new ones decide.
        let ring = self.rings().find(|ring| present(ring)).unwrap_or(&self.ring);
        let members = ring.members().iter().filter(|member| !self.is_lost(member.id()));
        let mut members: Vec<&Member> = members.collect();
        let mut on_machine = BTreeMap::<_, u32>::new();
        // The machines take turns.
        members.sort_by_cached_key(|member| {
            member.machine.as_ref().map_or(1, |machine| {
                let rank = on_machine.entry(machine.clone()).or_default();
                *rank += 1;
                *rank
            })
        });
        let mut ranked: Vec<_> = members
            .into_iter()
            .map(|member| {
                let rank = in_zone.entry((&member.region, &member.zone)).or_default();
                *rank += 1;
                (*rank, member.id())
            })
            .collect();
        ranked.sort_unstable();
        // Earlier versions know neither regional placements nor pins, so such rings can have other voters.
        let most = if self.ring.regional().is_empty() && self.ring.pin().is_empty() {
            MAX_VOTERS
        } else {
            // With an even number in two regions, neither region alone could change the ring.
            let is_even = ranked.len().is_multiple_of(2) && ranked.len() > 2;
            let most = MAX_VOTERS_IN_REGIONS.min(ranked.len() - usize::from(is_even));
            // The one that is left over is not in a pinned region, if possible.
            let is_outside = |node| ring.member(node).is_some_and(|member| !ring.pin().allows(member));
            if let Some(last) = ranked
                .iter()
                .rposition(|(_, node)| is_outside(*node))
                .filter(|_| is_even)
            {
                ranked.remove(last);
            }
            most
        };
        ranked.into_iter().take(most).map(|(_, voter)| voter).collect()
    }
}
