//! The data path: requests about keys, the work that keeps their owners equal, and change feeds.
//!
//! It reads the [`Cluster`] and the [`Catalog`], and never changes them. [`Context`] lets the compiler check that.

pub(crate) mod feeds;
mod participants;
pub(crate) mod replication;
pub(crate) mod request;
pub(crate) mod store;
mod storing;
pub(crate) mod strong;

use annulus_coordinator::Failure;
use std::time::Duration;

use annulus_causality::Instant;
use annulus_ring::NodeId;
use rand::RngExt;
use rand::rngs::StdRng;

use self::feeds::Feeds;
use self::replication::catch_up::CatchUp;
use self::replication::closing::Closing;
use self::replication::expiry::Expiry;
use self::replication::forgetting::Forgetting;
use self::replication::handoff::Handoff;
use self::replication::leftovers::Leftovers;
use self::replication::scrub::{IndexCheck, Scrub};
use self::replication::splitting::Splitting;
use self::request::Requests;
use self::store::Store;
use crate::catalog::Catalog;
use crate::cluster::Cluster;
use crate::outbox::Outbox;
use crate::settings::Now;

/// What a handler of the data path works with. A function that needs only one or two of these takes just those.
pub(crate) struct Context<'a> {
    pub(crate) cluster: &'a Cluster,
    pub(crate) catalog: &'a Catalog,
    pub(crate) store: &'a mut Store,
    pub(crate) outbox: &'a mut Outbox,
    pub(crate) rng: &'a mut StdRng,
}

/// The parts of the data path. Each one keeps the state of its own work in progress.
#[derive(Debug)]
pub(crate) struct DataPath {
    pub(crate) requests: Requests,
    pub(crate) feeds: Feeds,
    pub(crate) handoff: Handoff,
    pub(crate) catch_up: CatchUp,
    pub(crate) closing: Closing,
    pub(crate) expiry: Expiry,
    pub(crate) forgetting: Forgetting,
    pub(crate) leftovers: Leftovers,
    pub(crate) splitting: Splitting,
    pub(crate) scrub: Scrub,
    pub(crate) index_check: IndexCheck,
    /// The last epoch that the parts have reacted to.
    epoch: u64,
}

impl DataPath {
    /// `has_old_data`: whether the node has run before. Its data is checked at once then.
    pub(crate) fn starting(now: Now, rng: &mut StdRng, has_old_data: bool) -> DataPath {
        DataPath {
            requests: Requests::numbered_from(rng.random()),
            feeds: Feeds::default(),
            handoff: Handoff::numbered_from(rng.random()),
            catch_up: CatchUp::starting(now, rng.random()),
            closing: Closing::starting(now),
            expiry: Expiry::starting(now),
            forgetting: Forgetting::default(),
            leftovers: Leftovers::starting(now.monotonic),
            splitting: Splitting::starting(now.monotonic),
            scrub: Scrub::starting(now.monotonic + Duration::from_secs(1), has_old_data),
            index_check: IndexCheck::starting(now.monotonic),
            epoch: 0,
        }
    }

    /// Whether a load balancer should send requests to this node, and whether the next node may be restarted.
    pub(crate) fn check_ready(&self, cluster: &Cluster, store: &Store) -> Result<(), Failure> {
        store.check_ready(cluster)?;
        // A full disk does not catch up, but the node still serves.
        match self.requests.groups.catching_up(cluster, store) {
            count if count == 0 || cluster.disks.is_full() => Ok(()),
            count => Err(Failure::NotReady {
                reason: format!(
                    "it is catching up with groups of strong buckets ({count} are left); this finishes by itself"
                ),
            }),
        }
    }

    /// Begins to check all stored data, without waiting for the next time.
    pub(crate) fn scrub_now(&mut self, now: Instant) {
        self.scrub = Scrub::starting(now, true);
    }

    /// Lets the parts react to what has changed in the store or the cluster, which cannot call them.
    pub(crate) fn react(&mut self, cx: &mut Context<'_>) {
        let cluster = cx.cluster;
        if cx.store.failed.is_some() {
            self.requests.groups.end_all();
            self.requests.finish_groups(cx);
            self.requests.end_all(cx);
            self.feeds.end_all(cluster, cx.outbox);
        } else {
            self.requests.groups.follow_cluster(cx);
        }
        self.requests.follow_layout(cx.store);
        self.catch_up.restart_recoveries(cluster, cx.store);
        self.catch_up.compare_once_confirmed(cx);
        if self.epoch != cluster.epoch() {
            self.epoch = cluster.epoch();
            self.leftovers.on_new_ring(cluster, cx.store);
            self.feeds.on_new_ring(cluster);
        }
    }

    pub(crate) fn on_reachable(&mut self, cx: &mut Context<'_>, peer: NodeId) {
        self.catch_up.catch_up_with(cx, peer);
        self.requests.forward_waiting_to(cx, peer);
        self.requests.groups.on_reachable(cx.cluster, peer);
    }

    /// Ends all waiting for answers from `peer`. Requests ask other nodes instead.
    pub(crate) fn on_unreachable(&mut self, cx: &mut Context<'_>, peer: NodeId) {
        cx.store.note_away_regions(cx.cluster);
        self.handoff.on_connection_down(peer);
        self.catch_up.drop_co_owner(cx.store, peer);
        self.closing.interrupt(peer);
        self.leftovers.on_unreachable(cx.store);
        self.feeds.forget_peer(peer);
        self.requests.groups.on_unreachable(cx.cluster, peer);
        for id in self
            .requests
            .tasks
            .matching(|task| task.awaits(peer))
            .collect::<Vec<_>>()
        {
            if let Some(task) = self.requests.tasks.take_for_lost_peer(cx.outbox, id, peer) {
                task.on_peer_lost(self, cx, peer);
            }
        }
    }
}
