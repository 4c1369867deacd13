//! Chooses the members that decide changes of the metadata.

use std::collections::{BTreeMap, BTreeSet};

use annulus_sorting::{Gather as _, Order as _};

use super::Topology;
use crate::member::{Member, NodeId};
use crate::ring::Ring;

/// Each change needs a majority of the voters. More voters would only make that slower.
const MAX_VOTERS: usize = 7;
/// The same if copies live in given regions. With three regions of three nodes, the ring can change while one region and one more node are down.
const MAX_VOTERS_IN_REGIONS: usize = 15;

impl Topology {
    /// The nodes that should vote, among the members of the ring that answers reads. They are spread over zones and machines. If possible, every machine has less than half of them.
    pub fn voters(&self) -> BTreeSet<NodeId> {
        let present = |ring: &Ring| ring.members().iter().any(|member| !self.is_lost(member.id()));
        // If all old members are lost, the new ones decide.
        let mut rings = [self.ring()].into_iter().chain(self.rings());
        let ring = rings.find(|ring| present(ring)).unwrap_or(&self.ring);
        let survive_a_machine = |voters: &BTreeSet<NodeId>| {
            let fullest = ring.fullest_machine(voters.iter().copied());
            fullest.is_none_or(|(_, there)| 2 * there < voters.len())
        };
        let mut choices = (1..=MAX_VOTERS_IN_REGIONS)
            .rev()
            .map(|limit| self.voters_among(ring, limit));
        let safe = choices.find(survive_a_machine);
        safe.unwrap_or_else(|| self.voters_among(ring, MAX_VOTERS_IN_REGIONS))
    }

    /// The voters if no machine may have more than `limit`.
    fn voters_among(&self, ring: &Ring, limit: usize) -> BTreeSet<NodeId> {
        let mut on_machine = BTreeMap::<_, usize>::new();
        let mut members: Vec<(usize, &Member)> = Vec::new();
        for member in ring.members().iter().filter(|member| !self.is_lost(member.id())) {
            let turn = member.machine.as_ref().map_or(1, |machine| {
                let turn = on_machine.entry(machine).or_default();
                *turn += 1;
                *turn
            });
            members.extend((turn <= limit).then_some((turn, member)));
        }
        members.order_by_key(|(turn, _)| *turn);
        let mut in_zone = BTreeMap::<_, u32>::new();
        let mut ranked: Vec<_> = members
            .into_iter()
            .map(|(_, member)| {
                let rank = in_zone.entry((&member.region, &member.zone)).or_default();
                *rank += 1;
                (*rank, member.id())
            })
            .collect();
        ranked.order();
        // One voter fewer than an even number tolerates as many faults. And of two equal regions, one can then decide alone.
        if ranked.len().is_multiple_of(2) && ranked.len() > 2 {
            let is_outside_pin = |node| ring.member(node).is_some_and(|member| !ring.pin().allows(member));
            let left_over = ranked.iter().rposition(|(_, node)| is_outside_pin(*node));
            ranked.remove(left_over.unwrap_or(ranked.len() - 1));
        }
        let has_regions = !ring.regional().is_empty() || !ring.pin().is_empty();
        let most = if has_regions { MAX_VOTERS_IN_REGIONS } else { MAX_VOTERS };
        ranked.into_iter().take(most).map(|(_, voter)| voter).gather()
    }
}
