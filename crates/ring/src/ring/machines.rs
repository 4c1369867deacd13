//! Which members of a ring share a machine.

use std::collections::BTreeMap;

use super::Ring;
use crate::member::{MachineName, NodeId};

impl Ring {
    /// Whether any member names its machine.
    pub fn has_machines(&self) -> bool {
        !self.machines.is_empty()
    }

    /// Whether some machine has several copies of a key, because there are fewer machines than copies.
    pub fn has_too_few_machines(&self) -> bool {
        // The planner spreads all partitions over equally many machines.
        let first = |placement| self.preference_list(self.partitions().id(placement, 0));
        self.placements()
            .any(|placement| self.share_a_machine(first(placement).owners))
    }

    /// A machine with several nodes, without which the members are no majority.
    pub fn machine_with_half_of_the_nodes(&self) -> Option<&MachineName> {
        let (machine, nodes) = self.fullest_machine(self.by_id.iter().map(|(id, _)| *id))?;
        (nodes > 1 && 2 * nodes >= self.members.len()).then_some(machine)
    }

    /// The machine that has most of these nodes, and how many.
    pub(crate) fn fullest_machine(&self, nodes: impl Iterator<Item = NodeId>) -> Option<(&MachineName, usize)> {
        let mut counts = BTreeMap::new();
        for machine in nodes.filter_map(|node| self.member(node)?.machine.as_ref()) {
            *counts.entry(machine).or_default() += 1;
        }
        counts.into_iter().max_by_key(|(_, count)| *count)
    }

    /// Whether two of these nodes are on one machine.
    pub fn share_a_machine(&self, nodes: &[NodeId]) -> bool {
        self.has_machines() && (1..nodes.len()).any(|at| self.is_beside(nodes[at], nodes[..at].iter().copied()))
    }

    /// Whether `node` is on the machine of one of `others`.
    pub fn is_beside(&self, node: NodeId, mut others: impl Iterator<Item = NodeId>) -> bool {
        let machine = self.machine_of(node);
        machine.is_some() && others.any(|other| self.machine_of(other) == machine)
    }

    fn machine_of(&self, node: NodeId) -> Option<u16> {
        self.machines.get(self.index_of(node)?).copied()
    }

    /// Removes the fallbacks that are on the machine of one of `holders`, or of an earlier fallback. So `w` answers come from `w` machines.
    pub fn keep_apart(&self, holders: impl Iterator<Item = NodeId>, fallbacks: &mut Vec<NodeId>) {
        let mut used: Vec<u16> = holders.filter_map(|holder| self.machine_of(holder)).collect();
        fallbacks.retain(|fallback| {
            let machine = self.machine_of(*fallback);
            let is_free = machine.is_none_or(|machine| !used.contains(&machine));
            used.extend(machine);
            is_free
        });
    }
}
