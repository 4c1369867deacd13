//! How much of a co-owner's log this node has. Change feeds need it: another node can continue a feed where the client has seen everything
//! that this other node had ([ADR 26](../../../../../docs/adr/0026-a-feed-token-names-places-in-logs.md)).

use std::collections::BTreeMap;
use std::time::Duration;

use annulus_causality::{CausalContext, Instant};
use annulus_coordinator::LogPlace;
use annulus_ring::{NodeId, PartitionId, Placement};

use crate::cluster::Cluster;
use crate::data::replication::catch_up::CatchUp;
use crate::data::store::Store;

/// How long a computed cover is used again. Covers change about once a second.
const KEEP: Duration = Duration::from_millis(200);

/// This node has everything that a co-owner had of a partition at this place in the co-owner's log.
#[derive(Clone, Copy, Debug)]
struct Cover {
    place: LogPlace,
    /// This is true once this batch of this node is committed.
    since: u64,
}

impl Cover {
    fn now(store: &Store, place: LogPlace) -> Cover {
        let staged = u64::from(store.replica.staged_bytes() > 0);
        let since = store.replica.log().last_batch() + staged;
        Cover { place, since }
    }
}

/// What this node has of one co-owner's log.
#[derive(Debug, Default)]
pub(super) struct Covers {
    /// The end of the co-owner's log, as last heard.
    end: Option<LogPlace>,
    /// The co-owner's epoch then. 0 if it did not say.
    ended_in: u64,
    /// For each partition, the end of the co-owner's log when the co-owner last sent its clock.
    ends: BTreeMap<PartitionId, LogPlace>,
    partitions: BTreeMap<PartitionId, Cover>,
    /// The cover of all shared partitions with a placement, and when it was computed.
    whole: BTreeMap<Placement, (Instant, Option<Cover>)>,
}

impl Covers {
    /// The co-owner said where its log ends. Its later messages include what is in the log up to there.
    pub(super) fn hear_end(&mut self, end: Option<LogPlace>, epoch: u64) {
        if end.is_some() {
            (self.end, self.ended_in) = (end, epoch);
        }
    }

    /// The co-owner did not store this partition in epoch `before`, and does now. Its log gets a gap there, and earlier places promise nothing about
    /// this partition. Without this, its cover would be unknown until it has copied the partition.
    pub(super) fn begin(&mut self, partition: PartitionId, before: u64) {
        if let Some(place) = self.end
            && self.ended_in == before
        {
            self.partitions.insert(partition, Cover { place, since: 0 });
        }
    }

    /// This node has everything that the co-owner had when it sent the clock that arrives now.
    pub(super) fn cover(&mut self, store: &Store, partition: PartitionId) {
        self.cover_to(store, partition, self.end);
    }

    /// The same for many partitions, in ascending order. This runs for all partitions each second, so it avoids a search for each.
    pub(super) fn cover_all(&mut self, store: &Store, partitions: &[PartitionId]) {
        debug_assert!(partitions.is_sorted(), "one pass must meet all partitions");
        let (Some(place), Some(first)) = (self.end, partitions.first()) else {
            return;
        };
        let cover = Cover::now(store, place);
        let mut rest = partitions.iter().peekable();
        for (partition, known) in self.partitions.range_mut(first..) {
            if rest.next_if_eq(&partition).is_none() {
                break;
            }
            *known = cover;
        }
        self.partitions.extend(rest.map(|partition| (*partition, cover)));
    }

    /// The co-owner has sent a new clock, which may have dots that this node lacks. But if this node now has all dots of the `last` clock, it
    /// has everything that the co-owner had at that time.
    pub(super) fn cover_last(&mut self, store: &Store, partition: PartitionId, last: Option<CausalContext>) {
        if last.is_some_and(|last| last.is_subset(store.replica.clock(partition))) {
            let end = self.ends.get(&partition).copied();
            self.cover_to(store, partition, end);
        }
        if let Some(end) = self.end {
            self.ends.insert(partition, end);
        }
    }

    fn cover_to(&mut self, store: &Store, partition: PartitionId, end: Option<LogPlace>) {
        if let Some(place) = end {
            self.partitions.insert(partition, Cover::now(store, place));
        }
    }

    pub(super) fn keep_only(&mut self, is_shared: impl Fn(PartitionId) -> bool) {
        self.ends.retain(|partition, _| is_shared(*partition));
        self.partitions.retain(|partition, _| is_shared(*partition));
        self.whole.clear();
    }
}

impl CatchUp {
    /// For each node that stores partitions which this one serves: this node has everything of them that the other one had at this place. If
    /// `until` is given, all of it is in this node's log before that. `None` if this is not known.
    pub(crate) fn covers(
        &mut self,
        cluster: &Cluster,
        store: &mut Store,
        placement: Placement,
        until: Option<LogPlace>,
    ) -> Vec<(NodeId, Option<LogPlace>)> {
        self.refresh_shared(cluster, store);
        let now = cluster.now();
        let mut covers = Vec::new();
        for (peer, shared) in &self.shared.with {
            let shared = shared.get(&placement).into_iter().flatten().copied();
            let mut served = shared.filter(|partition| cluster.ring.owns(*partition)).peekable();
            if served.peek().is_none() {
                continue;
            }
            let whole = self.covers.get_mut(peer).and_then(|covers| {
                if let Some((at, whole)) = covers.whole.get(&placement)
                    && *at + KEEP > now
                {
                    return *whole;
                }
                let whole = least(&covers.partitions, served);
                covers.whole.insert(placement, (now, whole));
                whole
            });
            let is_logged = |cover: &Cover| until.is_none_or(|until| cover.since < until.batch);
            let place = whole.filter(is_logged).map(|cover| cover.place);
            covers.push((*peer, place));
        }
        covers
    }
}

/// The cover of all these partitions. `None` if that of one is unknown.
fn least(covers: &BTreeMap<PartitionId, Cover>, partitions: impl Iterator<Item = PartitionId>) -> Option<Cover> {
    let mut whole: Option<Cover> = None;
    for partition in partitions {
        let cover = covers.get(&partition)?;
        let whole = whole.get_or_insert(*cover);
        whole.place = whole.place.min(cover.place);
        whole.since = whole.since.max(cover.since);
    }
    whole
}
