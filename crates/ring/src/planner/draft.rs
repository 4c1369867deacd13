//! A draft is an unfinished table of owners. It always leaves enough free slots to spread each partition over enough zones and
//! machines.

use crate::domains::{Domains, Level};
use crate::position::Partitions;
use crate::ring::MAX_REPLICAS;

/// An ordered list of up to `width` distinct nodes for each partition.
pub(super) struct Slots {
    width: usize,
    nodes: Vec<u16>,
    lengths: Vec<u8>,
}

impl Slots {
    pub(super) fn new(partitions: Partitions, width: usize) -> Slots {
        let count = partitions.count() as usize;
        Slots {
            width,
            nodes: vec![0; count * width],
            lengths: vec![0; count],
        }
    }

    pub(super) fn partitions(&self) -> std::ops::Range<u32> {
        0..self.lengths.len() as u32
    }

    pub(super) fn of(&self, partition: u32) -> &[u16] {
        let start = partition as usize * self.width;
        &self.nodes[start..start + usize::from(self.lengths[partition as usize])]
    }

    pub(super) fn push(&mut self, partition: u32, node: u16) {
        debug_assert!(self.of(partition).len() < self.width, "the partition has a free slot");
        debug_assert!(!self.of(partition).contains(&node), "the owners are distinct");
        let length = &mut self.lengths[partition as usize];
        self.nodes[partition as usize * self.width + usize::from(*length)] = node;
        *length += 1;
    }

    fn remove(&mut self, partition: u32, node: u16) {
        let start = partition as usize * self.width;
        let slots = &mut self.nodes[start..start + usize::from(self.lengths[partition as usize])];
        let at = slots
            .iter()
            .position(|&slot| slot == node)
            .expect("only owners are removed");
        slots[at..].rotate_left(1);
        self.lengths[partition as usize] -= 1;
    }

    pub(super) fn loads(&self, nodes: usize) -> Vec<u32> {
        let mut loads = vec![0; nodes];
        for &node in self.partitions().flat_map(|partition| self.of(partition)) {
            loads[usize::from(node)] += 1;
        }
        loads
    }
}

pub(super) struct Draft {
    /// The number of owners that each partition must get.
    pub(super) copies: usize,
    pub(super) domains: Domains,
    /// The previous owners that are still members. They already have the data.
    pub(super) before: Slots,
    pub(super) owners: Slots,
    /// The number of partitions that each node owns in this draft.
    pub(super) loads: Vec<u32>,
    pub(super) targets: Vec<u32>,
}

/// A free slot of a partition.
pub(super) struct Gap<'a> {
    domains: &'a Domains,
    /// The other owners.
    staying: [u16; MAX_REPLICAS as usize],
    length: usize,
    /// Whether the new owner may be in the zone of one of them. If not, the slot is needed for another zone.
    zone_may_repeat: bool,
    /// The same for machines.
    machine_may_repeat: bool,
}

impl Gap<'_> {
    pub(super) fn admits(&self, node: u16) -> bool {
        let Domains { zones, machines } = self.domains;
        self.admits_zone(zones.of(node))
            && (self.machine_may_repeat || !machines.repeats(node, &self.staying[..self.length]))
    }

    pub(super) fn admits_zone(&self, zone: u16) -> bool {
        self.zone_may_repeat || !self.domains.zones.is_used(zone, &self.staying[..self.length])
    }
}

impl Draft {
    /// Starts from the previous owners. Drops an owner if the partition has too many, or too many in one zone or on one machine.
    pub(super) fn adopt(before: Slots, domains: Domains, targets: Vec<u32>, copies: usize) -> Draft {
        let loads = before.loads(targets.len());
        let owners = Slots {
            width: copies,
            nodes: vec![0; before.lengths.len() * copies],
            lengths: vec![0; before.lengths.len()],
        };
        let mut draft = Draft {
            copies,
            domains,
            before,
            owners,
            loads,
            targets,
        };
        let mut kept = Vec::new();
        for partition in draft.owners.partitions() {
            kept.clear();
            kept.extend_from_slice(draft.before.of(partition));
            while let Some(at) = draft.most_dispensable(&kept) {
                let node = kept.remove(at);
                draft.loads[usize::from(node)] -= 1;
            }
            kept.iter().for_each(|&node| draft.owners.push(partition, node));
        }
        draft
    }

    pub(super) fn surplus(&self, node: u16) -> i64 {
        i64::from(self.loads[usize::from(node)]) - i64::from(self.targets[usize::from(node)])
    }

    pub(super) fn is_below_target(&self, node: u16) -> bool {
        self.loads[usize::from(node)] < self.targets[usize::from(node)]
    }

    pub(super) fn add(&mut self, partition: u32, node: u16) {
        self.owners.push(partition, node);
        self.loads[usize::from(node)] += 1;
    }

    pub(super) fn remove(&mut self, partition: u32, node: u16) {
        self.owners.remove(partition, node);
        self.loads[usize::from(node)] -= 1;
    }

    /// The partition's free slot after `leaving` is removed. `None` if the partition is full.
    pub(super) fn gap(&self, partition: u32, leaving: Option<u16>) -> Option<Gap<'_>> {
        let mut staying = [0; MAX_REPLICAS as usize];
        let mut length = 0;
        for &node in self.owners.of(partition).iter().filter(|&&node| Some(node) != leaving) {
            staying[length] = node;
            length += 1;
        }
        let may_repeat = |level: &Level| level.slack(&staying[..length], self.copies) > 0;
        (length < self.copies).then(|| Gap {
            domains: &self.domains,
            staying,
            length,
            zone_may_repeat: may_repeat(&self.domains.zones),
            machine_may_repeat: may_repeat(&self.domains.machines),
        })
    }

    /// The index of the owner to drop: the one furthest above its target, among those whose removal frees the most needed slots. `None` if all
    /// can stay.
    pub(super) fn most_dispensable(&self, owners: &[u16]) -> Option<usize> {
        let missing_slots = |owners: &[u16]| -> i64 {
            let slacks = self.domains.levels().map(|level| level.slack(owners, self.copies));
            slacks.iter().map(|slack| (-slack).max(0)).sum()
        };
        if missing_slots(owners) == 0 {
            return None;
        }
        let without = |at: usize| [&owners[..at], &owners[at + 1..]].concat();
        (0..owners.len()).max_by_key(|&at| (-missing_slots(&without(at)), self.surplus(owners[at]), at))
    }
}
