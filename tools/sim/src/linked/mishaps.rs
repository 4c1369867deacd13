//! Loses data at a source and at its standby, gives an operator's commands in any order, and watches what the standby drops meanwhile.

use std::collections::BTreeMap;

use annulus_causality::{ConflictPolicy, Object};
use annulus_coordinator::Keep;
use annulus_coordinator::{LinkTask, Request};
use annulus_ring::{Layout, Placement, Topology};
use annulus_sorting::Gather as _;
use annulus_storage::Replica;

use super::clients::{self, Bucket, Fate, KEYS};
use super::{Run, link, named, order, promises, promotion, removal};
use crate::disk::Disk;
use crate::faults;
use crate::oracles::Violation;
use crate::plan::linked::Mishap;
use crate::process::Clock;
use crate::world::Death;

const ONLY_PROOF: &str = "a standby drops only what was replaced";

/// The values, elements or counts of each key.
pub(super) type Contents = BTreeMap<(&'static str, u32), Vec<u64>>;

/// What the mishaps of a run have done so far.
#[derive(Default)]
pub(super) struct Mishaps {
    /// The copies of a cluster's disks, by the index of the mishap that will put them back.
    backups: BTreeMap<usize, Vec<Disk>>,
    /// What the disks of the standby held at the last look.
    seen: Contents,
    /// Whether an operator has told the standby to drop keys.
    may_drop: bool,
    has_standby_lost_disk: bool,
}

impl Run<'_> {
    pub(super) fn begin_mishap(&mut self, index: usize) {
        let mishap = self.links.mishaps[index];
        let (cluster, node) = self.place_of(index);
        let world = self.clusters.world(cluster);
        world.trace.note(world.now, || format!("{:?} begins", mishap.what));
        match mishap.what {
            Mishap::Verify => {
                let links = self.links.shape.links();
                let (source, follower) = links[mishap.dice as usize % links.len()];
                self.command((follower, node), |bucket| order(source, bucket, LinkTask::Verify));
            }
            Mishap::Drain => self.command((1, node), |bucket| order(0, bucket, LinkTask::Drain)),
            Mishap::KeepBoth => self.command((1, node), |bucket| order(0, bucket, LinkTask::Repair(Keep::Both))),
            Mishap::KeepSource => {
                (self.mishaps.may_drop, self.clients.may_return) = (true, true);
                self.command((1, node), |bucket| order(0, bucket, LinkTask::Repair(Keep::Source)));
            }
            Mishap::Relink | Mishap::Drill => {
                self.clients.standbys.clear();
                let is_drill = mishap.what == Mishap::Drill;
                self.command((1, node), |bucket| {
                    if is_drill {
                        promotion(bucket)
                    } else {
                        removal(0, bucket)
                    }
                });
            }
            Mishap::SourceLosesDisk | Mishap::StandbyLosesDisk => {
                faults::cut(world, self_and_peers(world.count(), node))
            }
            Mishap::LossWhileUnlinked => {
                world.kill(node, Death::Killed);
                world.lose(node, Disk::wipe);
                world.start(node);
                self.clients.may_return = true;
                self.clients.standbys.clear();
                self.command((1, node), |bucket| removal(0, bucket));
            }
            Mishap::SourceRestored | Mishap::StandbyRestored => {
                let disks = world.processes.iter().map(|process| process.disk.after_power_loss());
                self.mishaps.backups.insert(index, disks.collect());
            }
            Mishap::WrongTime => self.shift_clocks(cluster, jump(mishap.dice)),
        }
    }

    pub(super) fn end_mishap(&mut self, index: usize) {
        let mishap = self.links.mishaps[index];
        let (cluster, node) = self.place_of(index);
        let world = self.clusters.world(cluster);
        world.trace.note(world.now, || format!("{:?} ends", mishap.what));
        match mishap.what {
            Mishap::Verify | Mishap::Drain | Mishap::KeepBoth | Mishap::KeepSource => return,
            Mishap::Relink | Mishap::Drill | Mishap::LossWhileUnlinked => {
                return self.command((1, node), |bucket| link(0, bucket, Some(true)));
            }
            Mishap::WrongTime => return self.shift_clocks(cluster, -jump(mishap.dice)),
            Mishap::SourceLosesDisk | Mishap::StandbyLosesDisk => {
                world.kill(node, Death::Killed);
                world.lose(node, Disk::wipe);
                faults::mend(world, self_and_peers(world.count(), node));
                world.start(node);
            }
            Mishap::SourceRestored | Mishap::StandbyRestored => {
                let backups = self.mishaps.backups.remove(&index).unwrap_or_default();
                (0..world.count()).for_each(|node| world.kill(node, Death::Killed));
                for (process, backup) in world.processes.iter().zip(&backups) {
                    process.disk.become_copy_of(backup);
                }
                world.note_restored_ring();
                (0..world.count()).for_each(|node| world.start(node));
            }
        }
        self.clients.may_return = true;
        if cluster == 1 {
            self.mishaps.seen.clear();
            self.mishaps.has_standby_lost_disk |= mishap.what == Mishap::StandbyLosesDisk;
        }
    }

    /// The cluster and the node that a mishap strikes.
    fn place_of(&self, index: usize) -> (usize, usize) {
        let mishap = self.links.mishaps[index];
        let cluster = match mishap.what {
            Mishap::SourceLosesDisk | Mishap::LossWhileUnlinked | Mishap::SourceRestored => 0,
            Mishap::WrongTime => (mishap.dice >> 16) as usize % 2,
            _ => 1,
        };
        (cluster, (mishap.dice >> 8) as usize % self.plan.nodes)
    }

    /// Sends an operator's request for each bucket. It may fail.
    fn command(&mut self, (cluster, node): (usize, usize), request: impl Fn(&str) -> Request) {
        for bucket in self.linked_buckets() {
            self.clusters.world(cluster).operate(node, request(bucket));
        }
    }

    fn shift_clocks(&mut self, cluster: usize, millis: i64) {
        let processes = self.clusters.world(cluster).processes.iter_mut();
        processes.for_each(|process| process.clock.far_millis += millis);
    }

    /// Checks that everything which the standby had at the last look is still there, unless a client has replaced it.
    pub(super) fn look_at_standby(&mut self) {
        // A former owner may still have a key whose only owner has lost it. That is no copy, and will be deleted.
        let topology = self
            .mishaps
            .has_standby_lost_disk
            .then(|| self.clusters.world(1).stored_topology());
        let now = self.stored_by(1, topology.flatten().as_ref());
        let before = std::mem::replace(&mut self.mishaps.seen, now);
        if !self.mishaps.may_drop
            && let Err(violation) = self.check_kept(ONLY_PROOF, &before, &self.mishaps.seen)
        {
            self.clients.violations.push(violation);
        }
    }

    /// Checks that only what clients have replaced is gone. In buckets where a value can hide another one, clients do not know what that is.
    pub(super) fn check_kept(
        &self,
        promise: &'static str,
        before: &Contents,
        after: &Contents,
    ) -> Result<(), Violation> {
        for (bucket, policy) in self.clients.buckets {
            for (&(_, key), had) in before.range((bucket, 0)..=(bucket, KEYS)) {
                let has = after.get(&(bucket, key)).map_or(&[][..], Vec::as_slice);
                let writes = self.clients.writes.get(&(bucket, key)).into_iter().flatten();
                let possible = writes.filter(|write| write.fate != Fate::Refused);
                let is_replaced = |value| possible.clone().any(|write| write.removes.contains(value));
                let is_kept = match policy {
                    ConflictPolicy::Counter => {
                        has >= &had[..] || possible.clone().any(|write| !write.removes.is_empty())
                    }
                    ConflictPolicy::Siblings | ConflictPolicy::Set => {
                        had.iter().all(|value| has.contains(value) || is_replaced(value))
                    }
                    ConflictPolicy::LastWriteWins | ConflictPolicy::Map => true,
                };
                if !is_kept {
                    return promises::broken(promise, format!("{bucket}/k{key} was {had:?}, and is {has:?}"));
                }
            }
        }
        Ok(())
    }

    /// What the disks of a cluster would hold together after a power loss.
    pub(super) fn stored(&mut self, cluster: usize) -> Contents {
        self.stored_by(cluster, None)
    }

    /// The same. With a topology, only its holders of a key count.
    fn stored_by(&mut self, cluster: usize, topology: Option<&Topology>) -> Contents {
        let (buckets, first) = (self.clients.buckets, Placement::anywhere(self.plan.replicas));
        let world = self.clusters.world(cluster);
        let disks = world.processes.iter().map(|process| process.disk.after_power_loss());
        let (nodes, replicas): (Vec<_>, Vec<_>) = disks
            .filter_map(|disk| Some((disk.owner(), Replica::open(disk, world.partitions()).ok()?)))
            .unzip();
        let read = |((bucket, policy), placement, key): (Bucket, Placement, u32)| {
            let address = |layout: &Layout| layout.address(named(bucket), clients::key(key), placement);
            let holds =
                |node, topology: &Topology| topology.is_holder(node, address(topology.ring().layout()).partition);
            let objects = (nodes.iter().zip(&replicas))
                .filter(|(node, _)| topology.is_none_or(|topology| holds(**node, topology)))
                .filter_map(|(_, replica)| replica.read(&address(replica.layout())).ok());
            let shown = objects.fold(Object::default(), Object::join).shown(0, policy);
            ((bucket, key), clients::numbers_in(policy, &shown))
        };
        let keys = buckets.into_iter().flat_map(|bucket| {
            let placement = placement_with_keys(&replicas, bucket.0).unwrap_or(first);
            (0..KEYS).map(move |key| (bucket, placement, key))
        });
        keys.map(read).gather()
    }
}

/// The placement under which a bucket's keys are stored. It changes if the bucket gets another shape while it is empty.
fn placement_with_keys(replicas: &[Replica<Disk>], bucket: &str) -> Option<Placement> {
    let has_keys = |placement, replica: &Replica<Disk>| {
        let listed = replica.list_buckets(placement, None, 1, &|found| found.as_str() == bucket, 0);
        listed.is_ok_and(|(buckets, _)| !buckets.is_empty())
    };
    let mut placements = (1..=3).map(Placement::anywhere).chain(Placement::all_definable());
    placements.find(|placement| replicas.iter().any(|replica| has_keys(*placement, replica)))
}

/// The connections between a node and the others.
pub(super) fn self_and_peers(count: usize, node: usize) -> Vec<(usize, usize)> {
    let others: Vec<usize> = (0..count).filter(|other| *other != node).collect();
    faults::between(&[node], &others)
}

/// Some minutes, forwards or backwards.
fn jump(dice: u64) -> i64 {
    let millis = (Clock::FAR_MILLIS + dice % 600_000) as i64;
    if dice >> 63 == 0 { millis } else { -millis }
}
