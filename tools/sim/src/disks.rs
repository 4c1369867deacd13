//! What the disks of a simulated world hold together, and what is lost with one of them.

use annulus_causality::TokenKey;
use annulus_metadata::{Metadata, Part};
use annulus_node::Node;
use annulus_ring::{NodeId, Partitions, Topology};
use annulus_storage::Replica;
use annulus_storage::directory::Provenance;
use bytes::Bytes;

use crate::disk::Disk;
use crate::faults::forked_ring::Forks;
use crate::losses::{LastCheck, Other};
use crate::oracles::editions;
use crate::oracles::moves;
use crate::process::{Process, WITNESSED_WITHIN};
use crate::world::{Death, World};

impl World {
    /// The key that authenticates the cluster's tokens, read from the disk of a node.
    pub(crate) fn token_key(&self) -> Option<TokenKey> {
        self.processes
            .iter()
            .find_map(|process| token_key(&process.disk, self.partitions))
    }

    /// Empties, replaces or damages a disk. The promises no longer cover writes that no other disk has. Does nothing if no other disk has the
    /// cluster's latest ring.
    pub(crate) fn lose(&mut self, node: usize, change: impl FnOnce(&Disk)) {
        self.change_disk(node, LastCheck::Ahead, change);
    }

    /// Like [`World::lose`], for damage that the node notices only when it reads a record.
    pub(crate) fn lose_unnoticed(&mut self, node: usize, change: impl FnOnce(&Disk)) {
        let own = self.processes[node].node.as_ref().and_then(Node::topology);
        let check =
            if own.map(Topology::epoch) == latest_topology(&self.processes, &self.watch.forks).map(Topology::epoch) {
                LastCheck::Begun
            } else {
                LastCheck::Ahead
            };
        self.change_disk(node, check, change);
    }

    fn change_disk(&mut self, node: usize, check: LastCheck, change: impl FnOnce(&Disk)) {
        // A fork is no ring that must survive.
        let chosen_epoch = |disk: &Disk| self.chosen_on(disk).and_then(|metadata| Some(metadata.ring()?.epoch()));
        let latest = chosen_epoch(&self.processes[node].disk);
        let knows_ring = |other: Other<'_>| {
            let epoch = chosen_epoch(other.disk);
            epoch.is_some() && epoch >= latest
        };
        let disk = self.processes[node].disk.clone();
        if !disks_in_use(&self.processes, disk.owner()).any(knows_ring) {
            return;
        }
        let others = disks_in_use(&self.processes, disk.owner());
        // During a blackout, only the disks say who owns what, and in which region.
        let topology = latest_topology(&self.processes, &self.watch.forks).cloned();
        let topology = topology.or_else(|| self.stored_topology());
        // Once the leader has proposed the end of a change, the owners that leave have handed their copies over.
        let ended = |topology: &Topology| {
            topology
                .advance()
                .filter(|next| Some(next.epoch()) == self.proposed_end)
        };
        let topology = topology.as_ref().and_then(ended).or(topology);
        self.losses
            .change(&disk, others, (&self.layout, topology.as_ref()), check, change);
        self.harm.nodes.insert(disk.owner());
    }

    /// Call this before a node commits its turn, while its disk still has the clocks of the partitions whose damage it has just noticed.
    pub(crate) fn note_noticed_damage(&mut self, node: usize) {
        let process = &self.processes[node];
        let Some(replica) = process.node.as_ref().map(Node::replica) else {
            return;
        };
        let is_recovering = |part| replica.is_recovering(self.layout.whole_in(replica.layout().partitions(), part));
        let noticed = self.losses.take_noticed(process.id, is_recovering);
        if !noticed.is_empty() {
            let others = disks_in_use(&self.processes, process.id);
            let topology = latest_topology(&self.processes, &self.watch.forks);
            self.losses
                .record_writes_since_damage(&process.disk, others, (&self.layout, topology), &noticed);
        }
    }

    /// The metadata on a disk, unless it belongs to a fork.
    fn chosen_on(&self, disk: &Disk) -> Option<Metadata> {
        metadata_on(disk, self.partitions).filter(|metadata| !self.watch.forks.contains(metadata))
    }

    /// The latest topology that any disk has, except for forks.
    pub(crate) fn stored_topology(&self) -> Option<Topology> {
        let stored = self
            .processes
            .iter()
            .filter_map(|process| self.chosen_on(&process.disk)?.ring().cloned());
        stored
            .max_by_key(|topology| topology.epoch())
            .map(|topology| (*topology).clone())
    }

    pub(crate) fn swap_disks(&mut self, one: usize, other: usize) {
        let disk = self.processes[one].disk.clone();
        self.processes[one].disk = std::mem::replace(&mut self.processes[other].disk, disk);
    }

    /// Restarts a node with the backup of its disk. Does nothing if the backup is younger than [`WITNESSED_WITHIN`].
    pub(crate) fn put_back(&mut self, node: usize) {
        let now = self.now;
        let process = &mut self.processes[node];
        // Another fault may have swapped this disk with that of another node.
        let backup = process.backup.take().filter(|_| process.disk.open(process.id).is_ok());
        if let Some((_, backup)) = backup.filter(|(at, _)| at + WITNESSED_WITHIN <= now) {
            self.kill(node, Death::Killed);
            self.lose(node, |disk| disk.become_copy_of(&backup));
            let process = &mut self.processes[node];
            // Some file systems cannot tell a copy from its original.
            let can_tell = process.starts.is_multiple_of(2);
            process.provenance = if can_tell {
                Provenance::Copy
            } else {
                Provenance::Unknown
            };
            if let Some(old) = metadata_on(&process.disk, self.partitions)
                && old.ring().is_some_and(|ring| ring.voters() == [process.id].into())
                && !process.is_restored()
            {
                self.watch.editions.forgotten.insert(old.edition().generation);
            }
            self.losses.note_restore(self.processes[node].id);
            self.watch.noted_hints.retain(|(keeper, _), _| *keeper != node);
            self.note_old_disk(node);
            self.start(node);
        }
    }

    /// The disk with a node's data. It may be in another machine.
    pub(crate) fn disk_of(&self, id: NodeId) -> &Disk {
        let mut disks = self.processes.iter().map(|process| &process.disk);
        disks
            .find(|disk| disk.owner() == id)
            .expect("disks are swapped, but never removed")
    }

    /// The latest epoch on any disk. A node may have used a later one for a moment, before its disk failed.
    pub(crate) fn stored_epoch(&self) -> Option<u64> {
        self.stored_topology().as_ref().map(Topology::epoch)
    }

    /// All disks are old copies. The ring has gone back with them, so its later epochs are free again.
    pub(crate) fn note_restored_ring(&mut self) {
        (self.watch.editions, self.watch.forks.chosen) = Default::default();
        if self.stored_epoch() < Some(self.epoch.0) {
            self.epoch.0 = 0;
        }
    }

    /// Call this after each turn of a node. Returns whether its metadata has changed.
    pub(crate) fn note_metadata(&mut self, node: usize) -> bool {
        let process = &self.processes[node];
        let Some(metadata) = process.node.as_ref().map(Node::metadata) else {
            return false;
        };
        let noted = self.watch.editions.note(node, process.starts, metadata);
        let has_changed = noted != Ok(false);
        if has_changed {
            let chosen = self.watch.forks.chosen.edition().generation;
            let has_chosen = |process: &Process| {
                let running = process.node.as_ref().map(|node| node.metadata().edition());
                let edition = running.or_else(|| Some(metadata_on(&process.disk, self.partitions)?.edition()));
                edition.is_some_and(|edition| edition.generation == chosen)
            };
            // The node that has begun a generation may have lost power before it told anybody.
            let is_gone = || !self.processes.iter().any(has_chosen);
            if self.watch.forks.choose(node, metadata.lineage(), is_gone) {
                self.epoch.0 = 0;
            }
        }
        let is_fork = self.watch.forks.contains(metadata);
        if let Err(detail) = noted {
            self.violated(editions::PROMISE, detail);
        }
        if !is_fork {
            self.note_topology(node);
        }
        has_changed
    }

    /// If a node uses a new topology, notes which nodes it declares lost. The promises no longer cover writes that only they have.
    fn note_topology(&mut self, node: usize) {
        let topology = self.processes[node].node.as_ref().and_then(Node::topology);
        if topology.is_some_and(|it| {
            it.other_ring()
                .is_some_and(|other| other.copies() != it.ring().copies())
        }) {
            self.resized_at = Some(self.now);
        }
        let Some(topology) = topology.filter(|topology| topology.epoch() > self.epoch.0) else {
            return;
        };
        self.epoch = (topology.epoch(), self.now);
        let topology = topology.clone();
        self.layout = topology.ring().layout().clone();
        self.watch.dots.note_layout(&self.layout);
        for ring in [topology.ring()].into_iter().chain(topology.other_ring()) {
            self.fewest_copies = self.fewest_copies.min(ring.copies() as u8);
            let nodes_in = |region: &str| ring.members().iter().filter(|member| member.region == region).count() as u8;
            let placed = ring.placements().filter_map(|placement| ring.regions_of(placement));
            let copies = placed.flat_map(|regions| regions.iter().map(|(region, copies)| copies.min(nodes_in(region))));
            self.fewest_in_region = copies.fold(self.fewest_in_region, u8::min);
            if topology.has_moved_buckets() {
                // While a bucket gets or gives up regions, a write counts both kinds of owners.
                let moved = ring.placements().filter(|placement| placement.is_definable());
                let fewest = moved
                    .map(|placement| ring.copies_of(placement))
                    .fold(self.fewest_copies, u8::min);
                self.fewest_copies = fewest.min(self.fewest_in_region);
                self.fewest_in_region = self.fewest_copies;
            }
        }
        for node in 0..self.count() {
            let process = &mut self.processes[node];
            let is_lost = topology.is_lost(process.id);
            if is_lost && !process.is_declared_lost {
                process.is_declared_lost = true;
                let id = process.id;
                let disk = self.disk_of(id).clone();
                let others = disks_in_use(&self.processes, id);
                self.losses.abandon(&disk, others, &topology);
                self.harm.nodes.insert(id);
            } else if !is_lost && topology.member(process.id).is_some() {
                process.is_declared_lost = false;
            }
        }
        self.note_groups(&topology);
        moves::check(self, &topology);
    }
}

/// The latest topology that a running node uses, except for forks.
fn latest_topology<'a>(processes: &'a [Process], forks: &Forks) -> Option<&'a Topology> {
    let nodes = processes.iter().filter_map(|process| process.node.as_ref());
    nodes
        .filter(|node| !forks.contains(node.metadata()))
        .filter_map(Node::topology)
        .max_by_key(|topology| topology.epoch())
}

fn token_key(disk: &Disk, partitions: Partitions) -> Option<TokenKey> {
    // The record is the cluster's ID (16 bytes), followed by the key.
    let record = node_record(disk, partitions, "cluster")?;
    record.get(16..)?.try_into().ok().map(TokenKey::new)
}

/// The epoch of the ring on a disk.
pub(crate) fn ring_epoch(disk: &Disk, partitions: Partitions) -> Option<u64> {
    topology_on(disk, partitions).map(|topology| topology.epoch())
}

fn topology_on(disk: &Disk, partitions: Partitions) -> Option<Topology> {
    Topology::decode(&node_record(disk, partitions, "ring")?).ok()
}

/// The lineage and the ring on a disk.
fn metadata_on(disk: &Disk, partitions: Partitions) -> Option<Metadata> {
    let replica = replica_on(disk, partitions)?;
    let [ledger, ring] = [Part::Ledger, Part::Ring].map(|part| replica.get_meta(part.name()).ok().flatten());
    Metadata::from_parts([ledger?, ring?, Bytes::new(), Bytes::new(), Bytes::new()]).ok()
}

fn replica_on(disk: &Disk, partitions: Partitions) -> Option<Replica<Disk>> {
    let disk = disk.copy();
    disk.mend();
    Replica::open(disk, partitions).ok()
}

/// One of the records that a node keeps about itself and its cluster.
fn node_record(disk: &Disk, partitions: Partitions, name: &str) -> Option<Bytes> {
    replica_on(disk, partitions)?.get_meta(name).ok()?
}

/// The disks of all nodes but this one and those that were declared lost. Disks may be in each other's machines, so their owners count.
fn disks_in_use(processes: &[Process], without: NodeId) -> impl Iterator<Item = Other<'_>> {
    let is_lost = |owner| {
        let mut lost = processes.iter().filter(|process| process.is_declared_lost);
        lost.any(|process| process.id == owner)
    };
    let others = processes.iter().map(|process| Other {
        disk: &process.disk,
        running: process.node.as_ref(),
    });
    others.filter(move |other| other.disk.owner() != without && !is_lost(other.disk.owner()))
}
