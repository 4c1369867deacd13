//! What lost and damaged disks may have done to groups. Nothing else excuses a broken promise of a strong bucket.

use std::collections::{BTreeMap, BTreeSet};

use annulus_ring::{Group, NodeId, Topology};
use annulus_storage::engine::Space;
use bytes::Bytes;

use crate::disk::Disk;
use crate::queue::{Nanos, SECOND};
use crate::world::World;

/// The name of the promise.
pub(crate) const PROMISE: &str = "only lost disks close a group";
/// A node with an old disk learns of that within this time, if it reaches all others.
const CONTRADICTED_WITHIN: Nanos = 2 * SECOND;

#[derive(Debug, Default)]
pub(crate) struct Harm {
    /// The nodes whose disks were lost, damaged, restored or given up.
    pub(crate) nodes: BTreeSet<NodeId>,
    /// The nodes that have owned each group, and the fewest that it has had at once.
    owners: BTreeMap<Group, (BTreeSet<NodeId>, usize)>,
    generations: BTreeMap<Group, u64>,
    /// When an operator has accepted the loss of a group, by its index.
    founded_again: Vec<(u8, Nanos)>,
    /// Nodes that have not started since they got an old disk, and when it was put back.
    put_back: BTreeMap<usize, Nanos>,
    /// Nodes with an old disk that may not know it: when it was put back, and since when they reach all others.
    old: Vec<(usize, Nanos, Nanos)>,
    /// Groups in which an old disk may have voted, by index, and since when.
    misled: BTreeMap<u8, Nanos>,
    /// The keys of damaged objects, when that happened, and whether they have vanished without a trace.
    damaged: Vec<(Bytes, Nanos, bool)>,
}

impl Harm {
    /// Whether so many owners of a group were harmed that the others may be no majority.
    fn may_close(&self, group: &Group) -> bool {
        let is_harmed =
            |(owners, fewest): &(BTreeSet<NodeId>, usize)| 2 * owners.intersection(&self.nodes).count() >= *fewest;
        self.owners.get(group).is_some_and(is_harmed)
    }

    pub(crate) fn may_close_any(&self) -> bool {
        !self.misled.is_empty() || self.owners.keys().any(|group| self.may_close(group))
    }

    /// Whether the copies of a group may have different histories.
    pub(crate) fn is_misled(&self, group: u8) -> bool {
        self.misled.contains_key(&group)
    }

    /// From when on nothing is promised about a tag that was first used at `born`.
    pub(crate) fn excused_from(&self, name: &str, group: u8, born: Nanos) -> Option<Nanos> {
        let lost = self
            .founded_again
            .iter()
            .filter(|(index, at)| *index == group && *at >= born);
        let may_lose_all = || {
            self.owners
                .keys()
                .any(|known| known.index == group && self.may_close(known))
        };
        let is_about = |key: &Bytes| match key[..] {
            // A remembered answer does not name its tag.
            [placement, index, ..] if !key.windows(2).any(|part| part == b"}/") => {
                placement & 0x40 != 0 && index == group
            }
            _ => key.windows(name.len()).any(|part| part == name.as_bytes()),
        };
        // Only scrubbing finds that a record has vanished. Until then, its key seems to have no value.
        let damaged = self
            .damaged
            .iter()
            .filter(|(key, at, has_vanished)| *at >= born && is_about(key) && (*has_vanished || may_lose_all()));
        let times = lost.map(|(_, at)| *at).chain(damaged.map(|(_, at, _)| *at));
        times.chain(self.misled.get(&group).copied()).min()
    }
}

impl World {
    /// Like [`World::lose`], for faults that change single objects.
    pub(crate) fn damage(&mut self, node: usize, change: impl FnOnce(&Disk)) {
        let before = self.processes[node].disk.records(Space::Object);
        self.lose_unnoticed(node, change);
        self.losses.note_damage(&self.processes[node].disk, &self.layout);
        let after = self.processes[node].disk.records(Space::Object);
        for (key, _) in before.iter().filter(|(key, value)| after.get(*key) != Some(*value)) {
            let text = || format!("n{} has damage at {}", node + 1, key.escape_ascii());
            self.trace.line(self.now, text);
            self.harm
                .damaged
                .push((key.clone(), self.now, !after.contains_key(key)));
        }
    }

    /// Notes that a node has got an old disk.
    pub(crate) fn note_old_disk(&mut self, node: usize) {
        self.harm.put_back.entry(node).or_insert(self.now);
    }

    /// Notes that a node has started. Unless its first start on an old disk says so, only its peers can notice the restore.
    pub(crate) fn note_start(&mut self, node: usize) {
        if let Some(put_back) = self.harm.put_back.remove(&node)
            && !self.processes[node].is_restored()
        {
            self.harm.old.push((node, put_back, self.now));
        }
    }

    /// Notes the owners and the foundings of a new topology.
    pub(crate) fn note_groups(&mut self, topology: &Topology) {
        for (group, founding) in topology.groups() {
            for ring in [topology.ring()].into_iter().chain(topology.other_ring()) {
                let list = ring.preference_list(group.partition(ring.partitions()));
                let (owners, fewest) = self.harm.owners.entry(*group).or_insert((BTreeSet::new(), usize::MAX));
                owners.extend(list.owners);
                *fewest = list.owners.len().min(*fewest);
            }
            let before = self.harm.generations.insert(*group, founding.generation);
            if before.is_some_and(|before| before != founding.generation) {
                self.harm.founded_again.push((group.index, self.now));
                if !self.harm.may_close(group) && !self.harm.is_misled(group.index) {
                    self.violated(
                        PROMISE,
                        format!("group {group} was founded again, although most of its voters have their disks"),
                    );
                }
            }
        }
    }

    /// Finds the groups in which a node with an old disk can be part of a majority, while an owner that could contradict it is away.
    pub(crate) fn watch_old_disks(&mut self) {
        for (node, put_back, mut together) in std::mem::take(&mut self.harm.old) {
            let id = self.processes[node].id;
            let reaches = |other: usize| {
                other == node || (self.processes[other].is_running() && self.reach_each_other(node, other))
            };
            let mut misled = Vec::new();
            for (group, (owners, fewest)) in self.harm.owners.iter().filter(|(_, (owners, _))| owners.contains(&id)) {
                let reached = owners
                    .iter()
                    .filter(|owner| self.index(**owner).is_some_and(reaches))
                    .count();
                let have_forgotten = owners.intersection(&self.harm.nodes).count() > 1;
                if 2 * reached > *fewest && (reached < owners.len() || *fewest == 1 || have_forgotten) {
                    misled.push(group.index);
                }
            }
            let is_present = |other: usize| reaches(other) || self.processes[other].is_declared_lost;
            if !self.processes[node].is_running() || !(0..self.count()).all(is_present) {
                together = self.now;
            }
            for group in misled {
                self.harm.misled.entry(group).or_insert(put_back);
            }
            if self.now < together + CONTRADICTED_WITHIN {
                self.harm.old.push((node, put_back, together));
            }
        }
    }
}
