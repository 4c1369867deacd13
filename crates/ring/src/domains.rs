//! The failure domains of the members: their zones, and the machines in these. They have numbers, so that planning compares no strings.

use std::collections::BTreeMap;

use annulus_sorting::Order as _;

use crate::member::Member;

/// Every machine is in one zone.
pub(crate) struct Domains {
    /// Numbered in order of region and name. Zones with the same name in different regions are different zones.
    pub(crate) zones: Level,
    /// Numbered in order of their first nodes. A node that names no machine has one of its own.
    pub(crate) machines: Level,
}

/// All domains of one kind.
#[derive(Default)]
pub(crate) struct Level {
    /// The domain of each node.
    of: Vec<u16>,
    /// The nodes of each domain. No domain is empty.
    pub(crate) members: Vec<Vec<u16>>,
}

impl Domains {
    pub(crate) fn of(members: &[Member]) -> Domains {
        Domains {
            zones: Level::zones(members),
            machines: Level::machines(members),
        }
    }

    /// From the larger domains to the smaller ones.
    pub(crate) fn levels(&self) -> [&Level; 2] {
        [&self.zones, &self.machines]
    }
}

impl Level {
    fn zones(members: &[Member]) -> Level {
        let mut names: Vec<_> = members.iter().map(|member| (&member.region, &member.zone)).collect();
        names.order();
        names.dedup();
        let mut zones = Level::default();
        for member in members {
            zones.push(names.partition_point(|&name| name < (&member.region, &member.zone)));
        }
        zones
    }

    pub(crate) fn machines(members: &[Member]) -> Level {
        let mut numbers = BTreeMap::new();
        let mut machines = Level::default();
        for member in members {
            let next = machines.count();
            let known = member.machine.as_ref().map(|name| *numbers.entry(name).or_insert(next));
            machines.push(known.unwrap_or(next));
        }
        machines
    }

    /// Puts the next node into this domain.
    fn push(&mut self, domain: usize) {
        self.members.resize(self.count().max(domain + 1), Vec::new());
        self.members[domain].push(self.of.len() as u16);
        self.of.push(domain as u16);
    }

    pub(crate) fn count(&self) -> usize {
        self.members.len()
    }

    pub(crate) fn nodes(&self) -> usize {
        self.of.len()
    }

    pub(crate) fn of(&self, node: u16) -> u16 {
        self.of[usize::from(node)]
    }

    /// Whether one of `nodes` is in this domain.
    pub(crate) fn is_used(&self, domain: u16, nodes: &[u16]) -> bool {
        nodes.iter().any(|&node| self.of(node) == domain)
    }

    /// Whether `node` is in the same domain as one of `others`.
    pub(crate) fn repeats(&self, node: u16, others: &[u16]) -> bool {
        self.is_used(self.of(node), others)
    }

    /// How many of a partition's `copies` slots are free, minus those reserved for domains that have no owner yet.
    pub(crate) fn slack(&self, owners: &[u16], copies: usize) -> i64 {
        let distinct = (0..owners.len()).filter(|&at| !self.repeats(owners[at], &owners[..at]));
        let reserved = copies.min(self.count()).saturating_sub(distinct.count());
        copies as i64 - owners.len() as i64 - reserved as i64
    }
}
