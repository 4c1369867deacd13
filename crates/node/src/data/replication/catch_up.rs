//! Owners of a partition compare their clocks, and each fetches the writes that it lacks.
//!
//! Once a second each node sends every co-owner that is not quiet a hash over the clocks of all partitions that both own. If the hashes differ, the
//! two nodes narrow the difference down to single partitions and exchange the clocks of those. A node that lacks dots then
//! requests their objects, in pages. The sender keeps no state between pages.

mod connections;
mod covers;
mod cross_region;
mod fetch;
mod hashes;
mod lag;
mod slices;
mod supply;
mod wants;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use annulus_causality::{CausalContext, Instant};
use annulus_mutants::{Mutant, planted};
use annulus_protocol::{Message, PartitionClock, SUB_RANGES, Want};
use annulus_ring::{NodeId, PartitionId, PartitionMap, Partitions, Placement};
use annulus_storage::stream;

use self::covers::Covers;
use self::cross_region::{MAX_QUEUED, Window};
use self::hashes::state_hash;
use self::slices::Slices;
use self::wants::{Wanted, Wants};
use crate::cluster::Cluster;
use crate::data::Context;
use crate::data::replication::closing::adopt_closed;
use crate::data::replication::pace::Pace;
use crate::data::store::Store;
use crate::data::store::confirmation::Cause;
use crate::data::store::fetches::Readahead;
use crate::data::store::heard::Heard;
use crate::outbox::Outbox;
use crate::requester::FIRST_NUMBER_MASK;
use crate::settings::Now;

/// Dots are requested only if they are still missing after this. Until then, their writes are probably on their way.
const GRACE: Duration = Duration::from_secs(1);
/// Pause before a partition is requested again from a peer that refused it.
const RETRY: Duration = Duration::from_secs(1);
/// A request without an answer is given up after this.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause before looking again at partitions that are due but cannot be requested yet.
const PAUSE: Duration = Duration::from_millis(100);
/// Size of the objects in one answer. Reading or storing that much does not delay other work for long.
const PAGE_BYTES: usize = 128 << 10;
/// Requests that are answered in one go.
const ANSWERS: usize = 4;
/// Shortest pause after that.
const ANSWER_PAUSE: Duration = Duration::from_millis(1);
/// The size of an answer, and the shortest pause, while clients send requests.
const BUSY_PAGE_BYTES: usize = 12 << 10;
const BUSY_ANSWER_PAUSE: Duration = Duration::from_millis(1);
/// Pause before looking again whether a connection to another region has room for answers.
const FULL_CONNECTION_PAUSE: Duration = Duration::from_millis(10);
/// Partitions in one request. If much is missing, fewer fill a page.
const MAX_WANTS: usize = 16;
/// Requests to one peer that are not answered, or whose answers are not durable yet.
const MAX_PENDING: usize = 8;
/// Approximate size of the clocks in one message.
const CLOCKS_BYTES: usize = 128 << 10;

/// A request that this node has sent to a co-owner.
#[derive(Debug)]
struct PendingRequest {
    deadline: Instant,
    /// The requested partitions, with the fingerprints that were sent. Empty once the answer has arrived, until that is durable.
    partitions: BTreeMap<PartitionId, [u64; SUB_RANGES]>,
}

/// A request from a co-owner that this node has not answered yet.
#[derive(Debug)]
struct QueuedRequest {
    number: u64,
    wants: Vec<Want>,
    readahead: Readahead,
}

/// What this node knows about a co-owner while their connection is up.
#[derive(Debug, Default)]
struct CoOwner {
    /// The sums of the peer's fingerprints.
    contents: BTreeMap<PartitionId, u64>,
    /// The [`state_hash`] of each partition when this node last sent the peer its clock.
    sent_states: BTreeMap<PartitionId, u64>,
    /// Partitions whose contents differ although the clocks are equal, and since when.
    diverged_since: BTreeMap<PartitionId, Instant>,
    wants: Wants,
    pending: BTreeMap<u64, PendingRequest>,
    /// About so many partitions fit into one of the peer's pages. Asking for more would only make requests larger. `None` if no page was full.
    fitting: Option<usize>,
    queue: VecDeque<QueuedRequest>,
    /// When the peer last passed on objects of a partition that it fetches from other regions. See [`cross_region`].
    passed_on_at: Option<Instant>,
    /// Only used if the peer is in another region.
    window: Window,
}

impl CoOwner {
    /// Forgets the partitions that the two nodes no longer share.
    fn keep_only(&mut self, is_shared: impl Fn(PartitionId) -> bool) {
        self.contents.retain(|partition, _| is_shared(*partition));
        self.sent_states.retain(|partition, _| is_shared(*partition));
        self.diverged_since.retain(|partition, _| is_shared(*partition));
        self.wants.keep_only(is_shared);
    }
}

/// The state of catching up. None of it has to survive a restart.
#[derive(Debug)]
pub(crate) struct CatchUp {
    peers: BTreeMap<NodeId, CoOwner>,
    covers: BTreeMap<NodeId, Covers>,
    /// When the connection to each peer came up.
    connected_at: BTreeMap<NodeId, Instant>,
    /// Peers that sent hashes before this node could answer them.
    unanswered: BTreeSet<NodeId>,
    /// Peers whose connections came up while this node's epoch was unconfirmed.
    postponed: BTreeSet<NodeId>,
    /// The peer from which each partition is being streamed.
    streams: BTreeMap<PartitionId, NodeId>,
    /// The peer from which each partition's last stream began. Another peer has to begin again: after a stream that two peers had
    /// shared, this node would have caught up with neither.
    begun_from: BTreeMap<PartitionId, NodeId>,
    shared: Shared,
    slices: Slices,
    /// Due partitions wait until this time, so that a full disk does not cause a check in every turn.
    not_before: Instant,
    /// When to answer the next requests.
    answers: Pace,
    /// Starts at a random number, so that an answer to an earlier incarnation's request matches none of this one's.
    next_request: u64,
    /// The hash of this node's clock, and what was left of the log, when the log of each partition was last released. Missing if a peer's
    /// clock has changed since then.
    released: PartitionMap<(u64, usize)>,
    /// Since when some owner may need the log of a partition.
    needed_since: BTreeMap<PartitionId, Instant>,
    /// How many writes this node had stored at the last round.
    stored_writes: u64,
    /// How often this node has compared its clocks with those of its peers in this epoch.
    rounds: u64,
}

/// The partitions that this node stores together with each peer, by placement, in one epoch.
#[derive(Debug, Default)]
struct Shared {
    epoch: u64,
    partitions: Partitions,
    with: BTreeMap<NodeId, BTreeMap<Placement, Vec<PartitionId>>>,
    /// All partitions that this node stores.
    held: BTreeSet<PartitionId>,
}

impl Shared {
    fn range(&self, peer: NodeId, first: PartitionId, count: u32) -> &[PartitionId] {
        let all = self.with.get(&peer).and_then(|with| with.get(&first.placement));
        let all = all.map_or(&[][..], Vec::as_slice);
        let start = all.partition_point(|partition| partition.index < first.index);
        let end = all.partition_point(|partition| partition.index < first.index.saturating_add(count));
        &all[start..end]
    }

    fn contains(&self, peer: NodeId, partition: PartitionId) -> bool {
        partition.is_one_of(self.partitions) && !self.range(peer, partition, 1).is_empty()
    }
}

impl CatchUp {
    pub(crate) fn starting(now: Now, random: u64) -> CatchUp {
        CatchUp {
            peers: BTreeMap::new(),
            covers: BTreeMap::new(),
            connected_at: BTreeMap::new(),
            unanswered: BTreeSet::new(),
            postponed: BTreeSet::new(),
            streams: BTreeMap::new(),
            begun_from: BTreeMap::new(),
            shared: Shared::default(),
            slices: Slices::default(),
            not_before: now.monotonic,
            answers: Pace::starting(now.monotonic),
            next_request: random & FIRST_NUMBER_MASK,
            released: PartitionMap::default(),
            needed_since: BTreeMap::new(),
            stored_writes: 0,
            rounds: 0,
        }
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let has_queued = self.peers.values().any(|peer| !peer.queue.is_empty());
        let next_answer = self.answers.next_deadline(has_queued);
        let deadlines = [self.next_request_at(), next_answer, self.slices.next_deadline()];
        deadlines.into_iter().flatten().min()
    }

    /// When a request is due, or times out.
    fn next_request_at(&self) -> Option<Instant> {
        // This runs in every turn of the node, so it looks only at each peer's oldest request: that one times out first.
        let mut earliest = None;
        for peer in self.peers.values() {
            let timeout = peer.pending.values().next().map(|request| request.deadline);
            let due = peer.wants.next_due().filter(|_| peer.pending.len() < MAX_PENDING);
            earliest = earliest.into_iter().chain(timeout).chain(due).min();
        }
        earliest.map(|at: Instant| at.max(self.not_before))
    }

    /// Streams the partition from every peer that has dots which `clock` lacks.
    fn stream_missing(&mut self, store: &Store, partition: PartitionId, due: Instant) {
        for (peer, co_owner) in &mut self.peers {
            co_owner.wants.remove(partition);
            if let Some(clock) = store.heard.beyond(*peer, partition, store.replica.clock(partition)) {
                co_owner.wants.insert(partition, Wanted::streamed(clock, due));
            }
        }
    }

    /// Ignores the answers to pending requests for this partition, and requests it again.
    fn restart_requests(&mut self, partition: PartitionId, due: Instant) {
        for peer in self.peers.values_mut() {
            let requests = peer
                .pending
                .extract_if(.., |_, request| request.partitions.contains_key(&partition));
            for (number, mut request) in requests.collect::<Vec<_>>() {
                request.partitions.remove(&partition);
                if !request.partitions.is_empty() {
                    peer.pending.insert(number, request);
                }
                peer.wants.reschedule(partition, due);
            }
        }
    }

    /// Whether this partition cannot be requested from `peer` now: a request for it is pending, or another peer streams it.
    ///
    /// A stream goes on only while it is wanted. It may never reach its end, for example if the peer turns out to have nothing more.
    fn is_busy(&self, partition: PartitionId, peer: NodeId) -> bool {
        let mut pending = self.peers.values().flat_map(|peer| peer.pending.values());
        let goes_on = |from: NodeId| self.wanted(from, partition).is_some_and(Wanted::is_streamed);
        self.streams
            .get(&partition)
            .is_some_and(|&from| from != peer && goes_on(from))
            || pending.any(|request| request.partitions.contains_key(&partition))
    }

    /// Requests partitions again that became unconfirmed or lost data. Answers to earlier requests are ignored, because they
    /// bring only what was missing when the request was sent.
    pub(crate) fn restart_recoveries(&mut self, cluster: &Cluster, store: &mut Store) {
        let restarts = store.confirmation.take_restarts();
        if restarts.is_empty() {
            return;
        }
        let now = cluster.now();
        for (partition, cause) in restarts {
            self.restart_requests(partition, now);
            if cause == Cause::Damage {
                self.streams.remove(&partition);
                self.stream_missing(store, partition, now);
            }
        }
    }

    /// Trims the log if nothing was written since the last round. While there are writes, checkpoints trim it.
    pub(crate) fn trim_log_if_idle(&mut self, store: &mut Store, outbox: &Outbox) {
        let counters = &outbox.counters;
        let stored = counters.writes + counters.caught_objects + counters.peer_writes + counters.versions_expired;
        if std::mem::replace(&mut self.stored_writes, stored) == stored {
            store.replica.trim_log();
        }
    }

    fn refresh_shared(&mut self, cluster: &Cluster, store: &mut Store) {
        let Some(topology) = cluster.topology() else { return };
        let ring = topology.ring();
        if self.shared.epoch == topology.epoch() {
            return;
        }
        let mut with = BTreeMap::<NodeId, BTreeMap<Placement, Vec<PartitionId>>>::new();
        let mut held = BTreeSet::new();
        for partition in topology
            .placements()
            .flat_map(|placement| ring.partitions().ids(placement))
        {
            let holders = topology.holders(partition);
            if holders.contains(&cluster.me()) {
                held.insert(partition);
                for owner in holders.iter().filter(|holder| **holder != cluster.me()) {
                    let with = with.entry(*owner).or_default();
                    with.entry(partition.placement).or_default().push(partition);
                }
            }
        }
        let shared = Shared {
            epoch: topology.epoch(),
            partitions: ring.partitions(),
            with,
            held,
        };
        let before = std::mem::replace(&mut self.shared, shared);
        self.rounds = 0;
        self.released = PartitionMap::default();
        self.streams
            .retain(|partition, _| partition.is_one_of(self.shared.partitions));
        self.begun_from
            .retain(|partition, _| partition.is_one_of(self.shared.partitions));
        store
            .heard
            .keep_only(|peer, partition| self.shared.contains(peer, partition));
        for (peer, co_owner) in &mut self.peers {
            co_owner.keep_only(|partition| self.shared.contains(*peer, partition));
        }
        for (peer, covers) in &mut self.covers {
            covers.keep_only(|partition| self.shared.contains(*peer, partition));
            let shared = self
                .shared
                .with
                .get(peer)
                .into_iter()
                .flat_map(BTreeMap::values)
                .flatten();
            let is_new =
                |partition: &&PartitionId| before.held.contains(partition) && !before.contains(*peer, **partition);
            shared
                .filter(is_new)
                .for_each(|partition| covers.begin(*partition, before.epoch));
        }
    }

    /// `answer` asks the peer to answer with its own clocks where they differ.
    fn send_clocks(&mut self, cx: &mut Context<'_>, to: NodeId, answer: bool, mut partitions: Vec<PartitionId>) {
        let (store, outbox) = (&*cx.store, &mut *cx.outbox);
        partitions.retain(|partition| !store.unchecked_copies.is_withheld(cx.cluster, to, *partition));
        if partitions.is_empty() {
            return;
        }
        let mut clocks = Vec::new();
        let mut bytes = 0;
        let co_owner = self.peers.entry(to).or_default();
        for partition in partitions {
            debug_assert!(self.shared.contains(to, partition), "only co-owners get a clock");
            let clock = store.replica.clock(partition).clone();
            let contents = store.replica.contents_hash(partition);
            let state = state_hash(store.replica.clocks().hash(partition), contents);
            co_owner.sent_states.insert(partition, state);
            bytes += 24 + 24 * clock.spans().count();
            clocks.push(PartitionClock {
                partition,
                clock,
                contents,
            });
            if bytes >= CLOCKS_BYTES {
                let clocks = std::mem::take(&mut clocks);
                outbox.send(to, Message::Clocks { answer, clocks });
                bytes = 0;
            }
        }
        if !clocks.is_empty() {
            outbox.send(to, Message::Clocks { answer, clocks });
        }
    }

    pub(crate) fn on_clocks_wanted(&mut self, cx: &mut Context<'_>, from: NodeId, mut partitions: Vec<PartitionId>) {
        self.refresh_shared(cx.cluster, cx.store);
        partitions.retain(|partition| self.shared.contains(from, *partition));
        self.send_clocks(cx, from, false, partitions);
    }

    fn on_equal_range(&mut self, cluster: &Cluster, store: &mut Store, peer: NodeId, first: PartitionId, count: u32) {
        let shared = self.shared.range(peer, first, count).to_vec();
        self.covers.entry(peer).or_default().cover_all(store, &shared);
        let epoch = epoch_of(cluster, peer);
        for partition in shared {
            let clock = store.replica.clock(partition);
            if !clock.is_empty() {
                let co_owner = self.peers.entry(peer).or_default();
                if store.heard.update(peer, partition, clock, epoch) {
                    self.released.remove(partition);
                }
                co_owner
                    .contents
                    .insert(partition, store.replica.contents_hash(partition));
                co_owner.diverged_since.remove(&partition);
                // Even if the peer's clock was known already: this node may have had less then.
                self.release_log(cluster, store, partition);
            }
            self.on_nothing_missing(cluster, store, peer, partition);
        }
    }

    /// This node has everything that the peer has of a partition.
    fn on_nothing_missing(&mut self, cluster: &Cluster, store: &mut Store, peer: NodeId, partition: PartitionId) {
        if let Some(co_owner) = self.peers.get_mut(&peer) {
            // Diverged contents still have to be streamed, although no dot is missing.
            let is_streamed = co_owner.wants.get(partition).is_some_and(Wanted::is_streamed);
            if !(is_streamed && co_owner.diverged_since.contains_key(&partition)) {
                co_owner.wants.remove(partition);
            }
        }
        if !self.streams.contains_key(&partition) {
            stream::abandon(&mut store.replica, partition);
        }
        store.record_caught_up(cluster, peer, partition);
    }

    /// A peer sent its clocks. If it wants an answer, it gets this node's clocks of the partitions that differ.
    pub(crate) fn on_clocks(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        (answer, clocks): (bool, Vec<PartitionClock>),
    ) {
        self.refresh_shared(cx.cluster, cx.store);
        let mut differ = Vec::new();
        for theirs in clocks {
            let partition = theirs.partition;
            if !self.shared.contains(from, partition) {
                continue;
            }
            if theirs.clock != *cx.store.replica.clock(partition)
                || theirs.contents != cx.store.replica.contents_hash(partition)
            {
                differ.push(partition);
            }
            self.on_clock(cx, from, theirs);
        }
        if answer {
            self.send_clocks(cx, from, false, differ);
        }
        self.send_due_requests(cx, from);
    }

    fn on_clock(&mut self, cx: &mut Context<'_>, peer: NodeId, theirs: PartitionClock) {
        let PartitionClock {
            partition,
            clock,
            contents,
        } = theirs;
        let is_equal = clock == *cx.store.replica.clock(partition);
        adopt_closed(cx.cluster, cx.store, partition, &clock, contents);
        self.record_clock(cx.cluster, cx.store, peer, partition, clock);
        if is_equal {
            self.compare_contents(cx, peer, partition, contents);
        }
        if let Some(co_owner) = self.peers.get_mut(&peer) {
            co_owner.contents.insert(partition, contents);
        }
    }

    /// Compares the contents of a partition whose clocks are equal. They can differ if two coordinators began the same write
    /// and it replaced something at only one of them. Neither node lacks a dot then, so each streams the partition from the
    /// other. A difference that is gone within [`GRACE`] was only a write on its way.
    fn compare_contents(&mut self, cx: &mut Context<'_>, peer: NodeId, partition: PartitionId, theirs: u64) {
        let is_diverged =
            theirs != cx.store.replica.contents_hash(partition) && !cx.store.replica.is_recovering(partition);
        let Some(co_owner) = self.peers.get_mut(&peer) else {
            return;
        };
        if !is_diverged {
            co_owner.diverged_since.remove(&partition);
            return;
        }
        let since = *co_owner.diverged_since.entry(partition).or_insert(cx.cluster.now());
        if since + GRACE <= cx.cluster.now() && co_owner.wants.get(partition).is_none() {
            let wanted = Wanted::streamed(cx.store.replica.clock(partition).clone(), cx.cluster.now());
            co_owner.wants.insert(partition, wanted);
            cx.outbox.counters.apart += 1;
        }
    }

    /// Remembers a peer's clock, and plans to request the dots that this node lacks.
    fn record_clock(
        &mut self,
        cluster: &Cluster,
        store: &mut Store,
        peer: NodeId,
        partition: PartitionId,
        clock: CausalContext,
    ) {
        debug_assert!(self.shared.contains(peer, partition), "only co-owners' clocks count");
        let is_behind = !clock.is_subset(store.replica.clock(partition));
        let due = self.due_from(peer, cluster.now());
        let co_owner = self.peers.entry(peer).or_default();
        let epoch = epoch_of(cluster, peer);
        let heard = Heard {
            clock: clock.clone(),
            epoch,
        };
        let before = store.heard.replace(peer, partition, heard);
        if before.as_ref().is_none_or(|before| before.epoch < epoch) {
            // Until it knew this epoch, the peer may have acknowledged writes without this node.
            co_owner.wants.set_clock(partition, &clock);
        }
        if is_behind && co_owner.wants.get(partition).is_none() {
            co_owner.wants.insert(partition, Wanted::from_log(clock, due));
        }
        let covers = self.covers.entry(peer).or_default();
        covers.cover_last(store, partition, before.map(|before| before.clock));
        if !is_behind || planted(Mutant::CoverAssumed) {
            covers.cover(store, partition);
        }
        self.released.remove(partition);
        self.release_log(cluster, store, partition);
        if !is_behind {
            self.on_nothing_missing(cluster, store, peer, partition);
        }
    }

    /// Removes from the log the dots that every owner has.
    fn release_log(&mut self, cluster: &Cluster, store: &mut Store, partition: PartitionId) {
        // This is called for every partition once a second. Usually nothing has changed since the last time.
        let log = store.replica.log().index().length(partition);
        if log == 0 {
            return;
        }
        let state = store.replica.clocks().hash(partition);
        if self.released.get(partition) == Some(&(state, log)) {
            return;
        }
        let clock = store.replica.clock(partition);
        let mut lacking = CausalContext::new();
        for owner in cluster.ring.other_holders(partition) {
            match store.heard.get(owner, partition) {
                Some(theirs) if theirs == clock => {}
                Some(theirs) => lacking.union(&clock.difference(theirs)),
                None => return,
            }
        }
        let everywhere = clock.difference(&lacking);
        store.replica.log_mut().release(partition, &everywhere);
        let left = store.replica.log().index().length(partition);
        debug_assert!(left <= log, "a release adds no entry");
        self.released.insert(partition, (state, left));
    }
}

/// The latest epoch that a peer is known to use.
fn epoch_of(cluster: &Cluster, peer: NodeId) -> u64 {
    let advertised = cluster.membership().advertised_by(peer);
    advertised.map_or(0, |advertised| advertised.epoch)
}
