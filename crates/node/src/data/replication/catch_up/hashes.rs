//! Finds the partitions whose clocks differ between two owners, by hashes over ranges of them (ADR 13).

use std::collections::BTreeMap;
use std::ops::Range;

use annulus_coordinator::LogPlace;
use annulus_protocol::{ClockRange, Message, PartitionClock};
use annulus_ring::{NodeId, PartitionId, Placement, Stage, Topology};
use annulus_storage::clock_hash;

use crate::cluster::distance::Distance;
use crate::data::Context;
use crate::data::replication::catch_up::CatchUp;
use crate::data::store::Store;

/// How often clocks are compared with peers in other regions, in seconds. In a busy cluster, most clocks have changed each time.
const FAR_SECONDS: u64 = 5;
/// How often all partitions are compared at once in the long stages of a change, in seconds. In between, slices of them are compared.
/// Slices alone do not do: a new owner learns that a range is equal only from a hash that it receives, and in each slice, busy partitions could
/// hide a quiet one.
const WHOLE_SECONDS: u64 = 5;
/// How often a node that waits for clocks asks for them, in seconds. Usually comparing has brought them by then.
const ASKING_SECONDS: u64 = 5;
/// So many rounds at the start of an epoch are never skipped. A small change then ends soon, and feeds soon know where new owners could continue.
const FIRST_ROUNDS: u64 = 3;
/// A range that differs is divided into this many parts.
const FAN_OUT: u32 = 16;
/// Ranges in one message.
const MAX_RANGES: usize = 4096;

impl CatchUp {
    /// Sends each co-owner a hash of the clocks of all partitions that it shares with this node.
    pub(crate) fn compare_clocks(&mut self, cx: &mut Context<'_>) {
        let cluster = cx.cluster;
        self.refresh_shared(cluster, cx.store);
        self.rounds += 1;
        let is_waiting = cluster.ring.is_changing() || !cx.store.confirmation.is_complete();
        let is_turn = |seconds| self.rounds <= FIRST_ROUNDS || self.rounds.is_multiple_of(seconds);
        let is_far_due = is_waiting || is_turn(FAR_SECONDS);
        let change = cluster.topology().and_then(Topology::change);
        let is_long = change.is_some_and(|change| matches!(change.stage, Stage::Announced | Stage::Copying));
        let is_whole_due = is_waiting && (!is_long || is_turn(WHOLE_SECONDS));
        let is_asking_due = is_waiting && cluster.is_epoch_confirmed() && self.rounds.is_multiple_of(ASKING_SECONDS);
        let may_spread = !is_whole_due && cx.store.clients.is_busy(cluster);
        let mut peers = cluster.reachable_peers();
        peers.retain(|peer| {
            !cluster.is_quiet(*peer) && (is_far_due || cluster.ring.distance_to(*peer) < Distance::OtherRegion)
        });
        for (index, &peer) in peers.iter().enumerate() {
            let shared = self.shared.with.get(&peer).into_iter().flat_map(BTreeMap::values);
            let (shared, turn) = (shared.map(Vec::len).sum(), index as f64 / peers.len() as f64);
            if !(may_spread
                && self
                    .slices
                    .plan(cluster.now(), peer, turn, shared, self.shared.partitions))
            {
                self.send_roots(cx, peer);
            }
            if is_asking_due {
                self.ask_for_clocks(cx, peer, change.is_some() && !is_long);
            }
        }
    }

    /// Asks for the clocks that this node waits for, because an equal hash informs only its receiver. If this node gets all writes, a distant
    /// peer's hashes are outdated when they arrive. Then comparing tells this node nothing until the writes end.
    ///
    /// It needs a peer's clock to confirm a partition. If it `hands_over`, it must also see that the peer has its writes.
    fn ask_for_clocks(&self, cx: &mut Context<'_>, peer: NodeId, hands_over: bool) {
        let store = &*cx.store;
        let is_awaited = |partition: &PartitionId| {
            let (ours, theirs) = (store.replica.clock(*partition), store.heard.get(peer, *partition));
            let seems_behind = || theirs.map_or(!ours.is_empty(), |theirs| !ours.is_subset(theirs));
            self.wanted(peer, *partition).is_none()
                && (store.confirmation.awaits(peer, *partition) || (hands_over && seems_behind()))
        };
        let shared = self.shared.with.get(&peer).into_iter().flat_map(BTreeMap::values);
        let awaited: Vec<PartitionId> = shared.flatten().copied().filter(is_awaited).collect();
        for partitions in awaited.chunks(MAX_RANGES) {
            cx.outbox.send(peer, Message::ClocksWanted(partitions.to_vec()));
        }
    }

    /// Goes on with the comparisons that are spread over this second.
    pub(crate) fn compare_slices(&mut self, cx: &mut Context<'_>) {
        while let Some((peer, indexes)) = self.slices.take_due(cx.cluster.now()) {
            if cx.cluster.is_reachable(peer) && cx.store.failed.is_none() {
                self.refresh_shared(cx.cluster, cx.store);
                self.send_hashes(cx, peer, indexes);
            }
        }
    }

    /// A hash of the clocks of all partitions that this node stores.
    pub(crate) fn hash_of_all(&self, store: &Store) -> u64 {
        let held = self.shared.held.iter();
        let hashes = held.map(|partition| hash_in_range(partition.index, state_of(store, *partition)));
        hashes.fold(0, u64::wrapping_add)
    }

    pub(super) fn send_roots(&self, cx: &mut Context<'_>, peer: NodeId) {
        if let Some(topology) = cx.cluster.topology() {
            self.send_hashes(cx, peer, 0..topology.ring().partitions().count());
        }
    }

    /// Sends a hash of the shared partitions with these indexes, for each placement.
    fn send_hashes(&self, cx: &mut Context<'_>, peer: NodeId, indexes: Range<u32>) {
        let shared = self.shared.with.get(&peer).filter(|_| cx.cluster.is_epoch_confirmed());
        let first = |placement: &Placement| self.shared.partitions.id(*placement, indexes.start);
        let firsts = shared.into_iter().flat_map(BTreeMap::keys).map(first);
        let roots = firsts.map(|first| self.clock_range(cx, peer, first, indexes.len() as u32));
        // Even without a common partition, the peer must know how much this node has on disk.
        let ranges: Vec<ClockRange> = roots.collect();
        send_clock_hashes(cx, peer, ranges);
    }

    fn clock_range(&self, cx: &Context<'_>, peer: NodeId, first: PartitionId, count: u32) -> ClockRange {
        // An equal hash would tell the peer the clock.
        let shown = |partition| {
            let is_withheld = cx.store.unchecked_copies.is_withheld(cx.cluster, peer, partition);
            state_of(cx.store, partition) ^ u64::from(is_withheld)
        };
        let shared = self.shared.range(peer, first, count).iter();
        let hashes = shared.map(|partition| hash_in_range(partition.index, shown(*partition)));
        ClockRange {
            first,
            count,
            hash: hashes.fold(0, u64::wrapping_add),
        }
    }

    /// A peer sent hashes of ranges. For a range that differs, this node answers with the hashes of its parts, or with the clock
    /// if it is a single partition.
    pub(crate) fn on_clock_hashes(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        (log_end, epoch): (Option<LogPlace>, u64),
        ranges: Vec<ClockRange>,
    ) {
        let cluster = cx.cluster;
        if !cluster.is_reachable(from) || !cluster.is_epoch_confirmed() {
            self.unanswered.insert(from);
            return;
        }
        self.refresh_shared(cluster, cx.store);
        self.covers.entry(from).or_default().hear_end(log_end, epoch);
        let mut parts = Vec::new();
        let mut clocks = Vec::new();
        // Until both nodes have divided their partitions, or neither has, they cannot compare them.
        let partitions = self.shared.partitions;
        for range in ranges.into_iter().filter(|range| range.first.is_one_of(partitions)) {
            let ClockRange { first, count, .. } = range;
            if self.clock_range(cx, from, first, count) == range {
                self.on_equal_range(cluster, cx.store, from, first, count);
            } else if count > 1 {
                let width = count.div_ceil(FAN_OUT);
                let end = first.index.saturating_add(count);
                let starts = (first.index..end).step_by(width as usize).take(FAN_OUT as usize);
                parts.extend(starts.map(|start| {
                    let first = partitions.id(first.placement, start);
                    self.clock_range(cx, from, first, width.min(end - start))
                }));
            } else if self.shared.contains(from, first) {
                match self.exchanged_clock(cx.store, from, first, range.hash) {
                    Some(theirs) => self.on_clock(cx, from, theirs),
                    None => clocks.push(first),
                }
            }
            if parts.len() >= MAX_RANGES {
                send_clock_hashes(cx, from, std::mem::take(&mut parts));
            }
        }
        if !parts.is_empty() {
            send_clock_hashes(cx, from, parts);
        }
        self.send_clocks(cx, from, true, clocks);
        self.send_due_requests(cx, from);
    }

    /// The peer's clock of a partition, if both nodes have sent each other theirs and neither has changed since.
    fn exchanged_clock(
        &self,
        store: &Store,
        peer: NodeId,
        partition: PartitionId,
        hash: u64,
    ) -> Option<PartitionClock> {
        let co_owner = self.peers.get(&peer)?;
        let (clock, contents) = (store.heard.get(peer, partition)?, *co_owner.contents.get(&partition)?);
        let is_ours_sent = co_owner.sent_states.get(&partition) == Some(&state_of(store, partition));
        let is_theirs_known = hash_in_range(partition.index, state_hash(clock_hash(clock), contents)) == hash;
        (is_ours_sent && is_theirs_known).then(|| PartitionClock {
            partition,
            clock: clock.clone(),
            contents,
        })
    }
}

/// Even without ranges, this tells the peer the node's epoch, and how much it has on disk.
pub(crate) fn send_clock_hashes(cx: &mut Context<'_>, to: NodeId, ranges: Vec<ClockRange>) {
    let durable = cx.store.report_of_disk(cx.cluster);
    let synced = cx.store.durable.last_synced();
    let message = Message::ClockHashes {
        durable,
        synced,
        epoch: cx.cluster.epoch(),
        ranges,
    };
    cx.outbox.send(to, message);
}

fn state_of(store: &Store, partition: PartitionId) -> u64 {
    state_hash(
        store.replica.clocks().hash(partition),
        store.replica.contents_hash(partition),
    )
}

/// One hash for a partition's clock and the sum of its fingerprints. It is 0 if the partition has never held anything.
pub(super) fn state_hash(clock: u64, contents: u64) -> u64 {
    clock.wrapping_add(contents.rotate_left(32))
}

/// What a partition adds to the hash of a range. It depends on the index, so that two partitions with swapped clocks do not look
/// equal.
fn hash_in_range(index: u32, state: u64) -> u64 {
    state.rotate_left(index % 64).wrapping_mul(2 * u64::from(index) + 1)
}
