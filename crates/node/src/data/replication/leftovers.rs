//! Deletes the data of partitions that this node no longer stores, after the ring has changed.
//!
//! This is safe: a node stops being an owner only after the new owners have all the data.
//!
//! Exception: a node that was declared lost keeps its data, because it may have the only copy of a write.

use std::collections::BTreeSet;

use annulus_causality::Instant;
use annulus_coordinator::Losses;
use annulus_ring::PartitionId;
use annulus_storage::discard;
use bytes::Bytes;

use crate::cluster::Cluster;
use crate::data::Context;
use crate::data::replication::pace::Pace;
use crate::data::store::Store;
use crate::data::store::fetches::{LOOK_FOR_FETCHES, Readahead, Stage};

/// While the engine is behind, pauses are this many times longer.
const LONGER_PAUSE: u32 = 20;

#[derive(Debug)]
pub(crate) struct Leftovers {
    /// The storage key at which to go on. `None` when nothing is left.
    next_key: Option<Bytes>,
    /// The partitions that this node stores in the present ring.
    held: BTreeSet<PartitionId>,
    ring: SeenRing,
    pace: Pace,
    readahead: Readahead,
}

/// What this node has seen of the ring since it started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SeenRing {
    /// Nothing, or a change of which it may have missed something.
    Unknown,
    Settled,
    /// A change, and the cluster's losses when this node first saw it.
    Changing(Losses),
}

impl Leftovers {
    pub(crate) fn starting(now: Instant) -> Leftovers {
        Leftovers {
            next_key: None,
            held: BTreeSet::new(),
            ring: SeenRing::Unknown,
            pace: Pace::starting(now),
            readahead: Readahead::default(),
        }
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.pace.next_deadline(self.next_key.is_some())
    }

    /// Forgets the clocks of partitions that now belong to others, and begins to delete their objects.
    pub(crate) fn on_new_ring(&mut self, cluster: &Cluster, store: &mut Store) {
        self.next_key = (!store.is_given_up).then(Bytes::new);
        store.has_leftovers = self.next_key.is_some();
        let held_before = std::mem::replace(&mut self.held, BTreeSet::from_iter(cluster.ring.held()));
        // After a loss, the owners may have given up a write that only this node has. Its clock would delete the value before that write.
        let may_shelve = self.ring == SeenRing::Changing(store.losses());
        self.ring = match self.ring {
            _ if !cluster.ring.is_changing() => SeenRing::Settled,
            SeenRing::Settled => SeenRing::Changing(store.losses()),
            same => same,
        };
        if store.has_leftovers {
            let partitions = store.replica.clocks().partitions();
            let unwanted: Vec<PartitionId> = partitions.filter(|partition| !cluster.ring.holds(*partition)).collect();
            for partition in unwanted {
                if may_shelve && held_before.contains(&partition) && !store.replica.is_recovering(partition) {
                    store.replica.shelve(partition);
                } else {
                    store.replica.forget(partition);
                }
            }
        }
    }

    /// A peer may come back with an older disk, or hold a ballot without this node. The news of its loss could come too late for the shelf.
    pub(crate) fn on_unreachable(&mut self, store: &mut Store) {
        store.replica.shelf_mut().clear();
        if let SeenRing::Changing(_) = self.ring {
            self.ring = SeenRing::Unknown;
        }
    }

    pub(crate) fn delete_some(&mut self, cx: &mut Context<'_>) {
        let cluster = cx.cluster;
        let now = cluster.now();
        if !self.pace.is_due(now, cx.store.clients.is_busy(cluster)) || cx.store.failed.is_some() {
            return;
        }
        // After an error, the next step tries again. Until the data is gone, listings must leave it out.
        let Some(from) = self.next_key.clone() else { return };
        let budget = cluster.settings().discard_bytes;
        let needed = |store: &Store, stage| match stage {
            Stage::Names => Vec::new(),
            Stage::Objects => discard::fetch(&store.replica, &from, budget),
        };
        if !self.readahead.is_done(cluster, cx.store, cx.outbox, needed) {
            return self.pace.rest(now, LOOK_FOR_FETCHES);
        }
        let (me, topology) = (cluster.me(), cluster.formed().ok().map(|formed| &formed.topology));
        let is_wanted = |partition: PartitionId| topology.is_some_and(|topology| topology.is_holder(me, partition));
        match discard::step(&mut cx.store.replica, from, is_wanted, budget) {
            Ok(next) => self.next_key = next,
            Err(error) => cx.store.on_unreadable(cx.outbox, "leftovers", &error),
        }
        cx.store.has_leftovers = self.next_key.is_some();
        let pause = if cx.store.replica.engine().is_behind() {
            cluster.settings().discard_pause * LONGER_PAUSE
        } else {
            cluster.settings().discard_pause
        };
        self.pace.rest(now, pause);
    }
}
