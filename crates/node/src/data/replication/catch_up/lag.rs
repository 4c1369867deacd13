//! Reports how far owners are behind each other, for each peer and partition. It is computed from the clocks last heard.

use std::collections::BTreeMap;

use annulus_api as api;
use annulus_ring::{NodeId, PartitionId};
use annulus_sorting::{Gather as _, Order as _};

use crate::cluster::Cluster;
use crate::data::replication::catch_up::CatchUp;
use crate::data::store::Store;
use crate::data::store::heard::count_writes;
use crate::data::store::objects::storage_view;

impl CatchUp {
    pub(crate) fn note_needed_logs(&mut self, cluster: &Cluster, store: &Store) {
        let mut before = std::mem::take(&mut self.needed_since);
        let needed = store.replica.log().index().partitions();
        self.needed_since = needed
            .map(|partition| (partition, before.remove(&partition).unwrap_or(cluster.now())))
            .gather();
    }

    /// How far this node and each peer that shares partitions with it are apart. The clocks of a peer that is away are unknown, so it
    /// is taken to lack all writes in the log of a shared partition.
    pub(crate) fn lags(&self, cluster: &Cluster, store: &Store) -> BTreeMap<NodeId, api::PeerLag> {
        let is_away = |peer: &NodeId| !self.peers.contains_key(peer) && !cluster.is_reachable(*peer);
        let mut lags: BTreeMap<NodeId, api::PeerLag> = BTreeMap::new();
        for peer in self.shared.with.keys() {
            lags.insert(*peer, lag_to(store, *peer, |_, _, _| {}));
        }
        for (peer, lag) in lags.iter_mut().filter(|(peer, _)| is_away(peer)) {
            for partition in store.replica.log().index().partitions() {
                if self.shared.contains(*peer, partition) {
                    let entries = store.replica.log().index().length(partition) as u64;
                    lag.behind += store.replica.log().index().writes_among(partition, entries);
                    lag.partitions += 1;
                }
            }
        }
        lags
    }

    pub(crate) fn replication_view(&self, cluster: &Cluster, store: &Store) -> api::Replication {
        let mut partitions = BTreeMap::<PartitionId, api::PartitionLag>::new();
        for partition in store.replica.log().index().partitions() {
            let since = self.needed_since.get(&partition);
            let age = since.map(|since| cluster.now().saturating_duration_since(*since));
            let lag = lag_of(cluster, &mut partitions, partition);
            lag.log_entries = store.replica.log().index().length(partition) as u64;
            lag.log_age_seconds = age.unwrap_or_default().as_secs();
        }
        let recovering = store.recovering(cluster);
        for partition in &recovering {
            lag_of(cluster, &mut partitions, *partition).recovering = true;
        }
        let mut peers = Vec::new();
        for peer in self.peers.keys() {
            let sum = lag_to(store, *peer, |partition, behind, ahead| {
                let lag = lag_of(cluster, &mut partitions, partition);
                lag.behind = lag.behind.max(behind);
                lag.ahead = lag.ahead.max(ahead);
            });
            let name = cluster.name_of(*peer);
            peers.push(api::PeerLag { name, ..sum });
        }
        peers.order_by(|one, other| one.name.cmp(&other.name));
        api::Replication {
            node: cluster.settings().name.as_str().to_owned(),
            log_entries: store.replica.log().index().entries() as u64,
            partitions_recovering: recovering.len() as u64,
            peers,
            partitions: partitions.into_values().collect(),
            storage: storage_view(store.replica(), cluster),
            groups: None,
        }
    }
}

/// How far this node and a peer are apart, by the clocks last heard. `visit` gets the numbers of each partition that differs.
fn lag_to(store: &Store, peer: NodeId, mut visit: impl FnMut(PartitionId, u64, u64)) -> api::PeerLag {
    let mut sum = api::PeerLag::default();
    for (partition, theirs) in store.heard.of(peer) {
        let clock = store.replica.clock(partition);
        let [behind, ahead] = [clock.difference(theirs), theirs.difference(clock)]
            .map(|dots| store.replica.log().index().writes_among(partition, count_writes(&dots)));
        if behind > 0 || ahead > 0 {
            sum.behind = sum.behind.saturating_add(behind);
            sum.ahead = sum.ahead.saturating_add(ahead);
            sum.partitions += 1;
            visit(partition, behind, ahead);
        }
    }
    sum
}

fn lag_of<'a>(
    cluster: &Cluster,
    partitions: &'a mut BTreeMap<PartitionId, api::PartitionLag>,
    partition: PartitionId,
) -> &'a mut api::PartitionLag {
    partitions.entry(partition).or_insert_with(|| api::PartitionLag {
        n: cluster.ring.copies_of(partition.placement),
        partition: partition.index,
        ..api::PartitionLag::default()
    })
}
