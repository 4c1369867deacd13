//! Finds out until when this node has every write that a majority of the owners had. A backup needs that time for each point.
//!
//! It is a quorum read of clocks. This node *probes* the other owners. Once it has all dots of a peer's answer, it has everything that the
//! peer had when it was asked. If that holds for at least half of a partition's owners, counting this node, they include one of each majority.
//! If the bucket has regions, it must hold in each of them, because a write may wait for only one region.

use std::collections::BTreeMap;
use std::time::Duration;

use annulus_causality::{CausalContext, Instant};
use annulus_mutants::{Mutant, planted};
use annulus_protocol::Message;
use annulus_ring::{NodeId, PartitionId, Placement};
use annulus_sorting::Order as _;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::cluster::Cluster;
use crate::data::Context;
use crate::data::store::Store;

/// Peers are probed at most this often.
const PACE: Duration = Duration::from_millis(500);
/// For so long after the probes, a page waits for their result.
const PATIENCE: Duration = Duration::from_millis(250);
/// An older probe is of no use: a point may lag by five seconds.
const LIFETIME: Duration = Duration::from_secs(5);

type Clocks = Vec<(PartitionId, CausalContext)>;

/// What this node knows of the other owners of each placement.
#[derive(Debug, Default)]
pub(crate) struct Majorities {
    /// All of it is about this epoch.
    epoch: u64,
    placements: BTreeMap<Placement, Probed>,
}

#[derive(Debug, Default)]
struct Probed {
    /// When the last probes were sent.
    asked_at: Option<Instant>,
    /// By peer and request number.
    probes: BTreeMap<(NodeId, u64), Probe>,
    /// This node's log has everything that each peer had at this time.
    logged: BTreeMap<NodeId, Instant>,
}

#[derive(Debug)]
struct Probe {
    asked_at: Instant,
    state: State,
}

#[derive(Debug)]
enum State {
    Asked,
    /// This node lacks some dots of these clocks.
    Lacks(Clocks),
    /// It has all of them, and its log will once this batch is committed.
    Staged(u64),
}

impl Majorities {
    /// Probes the other owners if it is time to. Returns whether a page should wait for them.
    pub(super) fn should_wait(&mut self, cx: &mut Context<'_>, placement: Placement) -> bool {
        let (cluster, now) = (cx.cluster, cx.cluster.now());
        if std::mem::replace(&mut self.epoch, cluster.epoch()) != cluster.epoch() {
            self.placements.clear();
        }
        let probed = self.placements.entry(placement).or_default();
        let asked_at = match probed.asked_at.filter(|at| now < *at + PACE) {
            Some(at) => at,
            None => probed.ask(cx, placement),
        };
        probed.advance(cx.store);
        now < asked_at + PATIENCE
            && !probed.probes.is_empty()
            && probed.complete_until(cluster, cx.store, placement) < Some(asked_at)
    }

    /// This node's log has every write that a majority had this long ago. Call [`Majorities::should_wait`] first.
    pub(super) fn lag(&self, cluster: &Cluster, store: &Store, placement: Placement) -> Option<Duration> {
        if planted(Mutant::PointWithoutMajority) {
            return Some(Duration::ZERO);
        }
        debug_assert_eq!(self.epoch, cluster.epoch(), "probes count only in their epoch");
        let until = self
            .placements
            .get(&placement)?
            .complete_until(cluster, store, placement)?;
        Some(cluster.now().saturating_duration_since(until))
    }

    pub(crate) fn on_probed(&mut self, from: NodeId, request: u64, clocks: Option<Clocks>) {
        for probed in self.placements.values_mut() {
            if let Some(mut probe) = probed.probes.remove(&(from, request)) {
                if let Some(clocks) = clocks {
                    probe.state = State::Lacks(clocks);
                    probed.probes.insert((from, request), probe);
                }
                return;
            }
        }
    }
}

impl Probed {
    fn ask(&mut self, cx: &mut Context<'_>, placement: Placement) -> Instant {
        let (cluster, now) = (cx.cluster, cx.cluster.now());
        self.probes.retain(|_, probe| now < probe.asked_at + LIFETIME);
        // It is random, so that an answer to an earlier incarnation matches no probe.
        let request = rand::RngExt::random(cx.rng);
        for (peer, partitions) in co_owned(cluster, placement) {
            if cluster.is_reachable(peer) {
                let (epoch, hash) = (cluster.epoch(), hash_of(cx.store, &partitions));
                let message = Message::Probe {
                    request,
                    epoch,
                    placement,
                    hash,
                };
                cx.outbox.send(peer, message);
                self.probes.insert(
                    (peer, request),
                    Probe {
                        asked_at: now,
                        state: State::Asked,
                    },
                );
            }
        }
        *self.asked_at.insert(now)
    }

    /// Ends the probes whose dots are in the log.
    fn advance(&mut self, store: &Store) {
        let replica = &store.replica;
        self.probes.retain(|(peer, _), probe| {
            if let State::Lacks(clocks) = &mut probe.state {
                clocks.retain(|(partition, clock)| !clock.is_subset(replica.clock(*partition)));
                if clocks.is_empty() {
                    probe.state = State::Staged(replica.log().last_batch() + u64::from(replica.staged_bytes() > 0));
                }
            }
            let is_logged = matches!(probe.state, State::Staged(batch) if batch < replica.log().end().batch);
            if is_logged {
                let known = self.logged.entry(*peer).or_insert(probe.asked_at);
                *known = probe.asked_at.max(*known);
            }
            !is_logged
        });
    }

    fn complete_until(&self, cluster: &Cluster, store: &Store, placement: Placement) -> Option<Instant> {
        let topology = cluster.topology()?;
        let is_regional = cluster.ring.is_regional(placement);
        let region_of = |owner: NodeId| is_regional.then(|| cluster.region_of(owner));
        let (mut until, mut owners) = (cluster.now(), Vec::new());
        for partition in topology.ring().partitions().ids(placement) {
            let list = topology.preference_list(partition);
            if !list.is_owner(cluster.me()) {
                continue;
            }
            let time_of = |owner: NodeId| {
                if owner == cluster.me() {
                    counts_in_strict_read(cluster, store, partition).then_some(cluster.now())
                } else {
                    self.logged.get(&owner).copied()
                }
            };
            owners.clear();
            owners.extend(list.owners.iter().map(|owner| (region_of(*owner), time_of(*owner))));
            owners.order();
            for region in owners.chunk_by(|one, other| one.0 == other.0) {
                // From the middle on, at least half have this time or a later one.
                until = until.min(region[region.len() / 2].1?);
            }
        }
        Some(until)
    }
}

/// Answers the probe of a peer.
pub(crate) fn on_probe(
    cx: &mut Context<'_>,
    from: NodeId,
    request: u64,
    (epoch, placement): (u64, Placement),
    hash: u64,
) {
    let (cluster, store) = (cx.cluster, &*cx.store);
    let partitions = co_owned(cluster, placement).remove(&from).filter(|partitions| {
        epoch == cluster.epoch()
            && partitions
                .iter()
                .all(|partition| counts_in_strict_read(cluster, store, *partition))
    });
    let clocks = partitions.map(|mut partitions| {
        if hash_of(store, &partitions) == hash {
            partitions.clear();
        }
        let with_clock = |partition| (partition, store.replica.clock(partition).clone());
        partitions.into_iter().map(with_clock).collect()
    });
    cx.outbox.send(from, Message::Probed { request, clocks });
}

/// Whether this node has every write of the partition that it has acknowledged, so that it would count in a strict read.
fn counts_in_strict_read(cluster: &Cluster, store: &Store, partition: PartitionId) -> bool {
    cluster.is_epoch_confirmed()
        && !store.replica.is_recovering(partition)
        && store.confirmation.has_all_acknowledged(cluster, partition)
}

/// The partitions that this node owns together with each peer.
fn co_owned(cluster: &Cluster, placement: Placement) -> BTreeMap<NodeId, Vec<PartitionId>> {
    let mut with = BTreeMap::<NodeId, Vec<PartitionId>>::new();
    let is_known = |topology: &&annulus_ring::Topology| topology.placements().any(|known| known == placement);
    let Some(topology) = cluster.topology().filter(is_known) else {
        return with;
    };
    for partition in topology.ring().partitions().ids(placement) {
        let list = topology.preference_list(partition);
        if list.is_owner(cluster.me()) {
            let others = list.owners.iter().filter(|owner| **owner != cluster.me());
            others.for_each(|owner| with.entry(*owner).or_default().push(partition));
        }
    }
    with
}

fn hash_of(store: &Store, partitions: &[PartitionId]) -> u64 {
    let hashes = partitions
        .iter()
        .map(|partition| store.replica.clocks().hash(*partition));
    hashes.fold(0, |all, one| xxh3_64_with_seed(&one.to_le_bytes(), all))
}
