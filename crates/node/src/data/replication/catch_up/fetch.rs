//! Requests what a peer has and this node lacks, and stores the answers. A few pages from each peer may be unanswered or not
//! yet durable.

use std::collections::BTreeMap;

use annulus_causality::{CausalContext, Instant};
use annulus_protocol::{Caught, CaughtObject, CaughtPart, Message, SUB_RANGES, StreamWant, Want};
use annulus_ring::{NodeId, PartitionId, Placement, Topology};
use annulus_storage::{ApplyError, Sender, StreamRequest, Streamed, StreamedPart, Supplied, stream};

use crate::cluster::Cluster;
use crate::cluster::disk_space::Stores;
use crate::cluster::distance::Distance;
use crate::data::Context;
use crate::data::replication::catch_up::cross_region::MAX_QUEUED;
use crate::data::replication::catch_up::wants::Wanted;
use crate::data::replication::catch_up::{
    CatchUp, GRACE, MAX_PENDING, MAX_WANTS, PAGE_BYTES, PAUSE, PendingRequest, REQUEST_TIMEOUT, RETRY,
};
use crate::data::replication::closing::closes_too_much;
use crate::data::store::Store;
use crate::data::store::durable::Completion;
use crate::data::store::heard::count_writes;
use crate::outbox::Outbox;
use crate::stored::Replica;

/// About so many writes of 1 KiB fill a page.
const PAGE_WRITES: u64 = (PAGE_BYTES >> 10) as u64;

impl CatchUp {
    /// Requests what is due from all co-owners.
    pub(crate) fn send_requests(&mut self, cx: &mut Context<'_>) {
        let now = cx.cluster.now();
        if self.next_request_at().is_some_and(|at| at <= now) {
            self.not_before = now + PAUSE;
            let peers: Vec<NodeId> = self.peers.keys().copied().collect();
            peers.into_iter().for_each(|peer| self.send_due_requests(cx, peer));
        }
    }

    pub(super) fn send_due_requests(&mut self, cx: &mut Context<'_>, peer: NodeId) {
        let cluster = cx.cluster;
        self.drop_late_requests(cluster, peer);
        let far = self
            .peers
            .get(&peer)
            .filter(|_| cluster.ring.distance_to(peer) == Distance::OtherRegion);
        let most = far.map_or(MAX_PENDING, |co_owner| co_owner.window.size());
        // One request at a time still makes progress, even if clients alone keep the engine behind.
        let may_send_more = |pending: usize, replica: &Replica| pending < most && !replica.engine().is_behind();
        while let Some(co_owner) = self.peers.get(&peer)
            && (co_owner.pending.is_empty() || may_send_more(co_owner.pending.len(), &cx.store.replica))
            && cx.store.check_disk_space(cluster, Stores::Values).is_ok()
        {
            let deadline = cluster.now() + REQUEST_TIMEOUT;
            let mut partitions = BTreeMap::new();
            let mut wants = Vec::new();
            for partition in self.select_due(cluster, cx.store, peer) {
                let want = self.prepare_want(cx.store, partition, peer);
                let fingerprints = want.stream.as_ref().map(|stream| stream.fingerprints);
                partitions.insert(partition, fingerprints.unwrap_or_default());
                wants.push(want);
                self.reschedule(peer, partition, deadline);
            }
            let Some(co_owner) = self.peers.get_mut(&peer).filter(|_| !wants.is_empty()) else {
                return;
            };
            self.next_request += 1;
            let request = self.next_request;
            debug_assert!(co_owner.pending.len() < MAX_QUEUED, "a peer drops further requests");
            co_owner
                .pending
                .insert(request, PendingRequest { deadline, partitions });
            cx.outbox.send(peer, Message::CatchUp { request, wants });
        }
    }

    fn drop_late_requests(&mut self, cluster: &Cluster, peer: NodeId) {
        let now = cluster.now();
        let Some(co_owner) = self.peers.get_mut(&peer) else {
            return;
        };
        let late = co_owner.pending.extract_if(.., |_, request| request.deadline <= now);
        let late = late.flat_map(|(_, request)| {
            co_owner.window.adapt(REQUEST_TIMEOUT, 0);
            request.partitions.into_keys()
        });
        for partition in late.collect::<Vec<_>>() {
            self.streams.remove(&partition);
            self.reschedule(peer, partition, now + RETRY);
        }
    }

    /// What to request of a partition. If it has to be streamed, the stream from this peer begins or goes on.
    fn prepare_want(&mut self, store: &mut Store, partition: PartitionId, peer: NodeId) -> Want {
        let wanted = self.wanted(peer, partition);
        debug_assert!(wanted.is_some(), "only wanted partitions are requested");
        let stream = wanted.is_some_and(Wanted::is_streamed).then(|| {
            self.streams.insert(partition, peer);
            if self.begun_from.insert(partition, peer) != Some(peer) {
                stream::abandon(&mut store.replica, partition);
            }
            let StreamRequest { from, fingerprints } = stream::request(&store.replica, partition);
            StreamWant { from, fingerprints }
        });
        let mut want = Want {
            partition,
            clock: CausalContext::new(),
            stream,
        };
        if !want.continues_stream() {
            want.clock.clone_from(store.replica.clock(partition));
        }
        want
    }

    /// Selects partitions for one request to a peer. Due partitions that lack nothing any more are dropped, and busy ones are
    /// postponed.
    fn select_due(&mut self, cluster: &Cluster, store: &mut Store, peer: NodeId) -> Vec<PartitionId> {
        let now = cluster.now();
        let co_owner = self.peers.get(&peer).into_iter();
        // More than fit in a request, because some of them will be dropped or postponed.
        let due: Vec<PartitionId> = co_owner.flat_map(|peer| peer.wants.due(now, 4 * MAX_WANTS)).collect();
        let (mut selected, mut writes) = (Vec::new(), 0_u64);
        let is_far = cluster.ring.distance_to(peer) == Distance::OtherRegion;
        let fitting = self.peers.get(&peer).and_then(|peer| peer.fitting);
        let most = fitting.filter(|_| !is_far).unwrap_or(MAX_WANTS);
        let gives_back = cluster.topology().is_some_and(Topology::gives_back);
        for partition in due {
            let clock = store.replica.clock(partition);
            let wanted = self.wanted(peer, partition);
            if !wanted.is_some_and(|wanted| wanted.is_streamed() || !wanted.clock.is_subset(clock)) {
                self.on_fetched(cluster, store, peer, partition);
            } else if gives_back && cluster.ring.gains(partition) {
                // The change was cancelled. Copying more would only delay its end.
                self.reschedule(peer, partition, now + RETRY);
            } else if store.unchecked_copies.is_withheld(cluster, peer, partition) {
                // A request shows this node's clock.
                self.reschedule(peer, partition, now + RETRY);
            } else if self.is_busy(partition, peer) {
                self.reschedule(peer, partition, now + PAUSE);
            } else if wanted.is_some_and(|wanted| self.awaits_near_owner(cluster, partition, peer, wanted.since)) {
                self.reschedule(peer, partition, now + RETRY);
            } else {
                selected.push(partition);
                if let Some(wanted) = wanted.filter(|_| is_far) {
                    let missing = wanted.clock.difference(clock);
                    // A stream also brings the writes of closed incarnations, whose number is unknown.
                    let more = if wanted.is_streamed() {
                        missing.count()
                    } else {
                        count_writes(&missing)
                    };
                    writes = writes.saturating_add(more);
                }
            }
            // Partitions that do not fit into the page would wait a long round trip for nothing, while other peers could send them.
            if selected.len() == most || writes >= PAGE_WRITES {
                break;
            }
        }
        selected
    }

    pub(super) fn wanted(&self, peer: NodeId, partition: PartitionId) -> Option<&Wanted> {
        self.peers.get(&peer)?.wants.get(partition)
    }

    fn reschedule(&mut self, peer: NodeId, partition: PartitionId, due: Instant) {
        if let Some(co_owner) = self.peers.get_mut(&peer) {
            co_owner.wants.reschedule(partition, due);
        }
    }

    fn stop_stream(&mut self, store: &mut Store, partition: PartitionId) {
        self.streams.remove(&partition);
        stream::abandon(&mut store.replica, partition);
    }

    /// The parts of a page that [`CatchUp::on_caught_up`] would take.
    pub(crate) fn requested_parts<'a>(&self, from: NodeId, request: u64, caught: &'a [Caught]) -> Vec<&'a Caught> {
        let pending = self
            .peers
            .get(&from)
            .and_then(|co_owner| co_owner.pending.get(&request));
        let is_requested =
            |part: &&Caught| pending.is_some_and(|pending| pending.partitions.contains_key(&part.partition));
        caught.iter().filter(is_requested).take(MAX_WANTS).collect()
    }

    /// A peer answered a request with a page.
    pub(crate) fn on_caught_up(&mut self, cx: &mut Context<'_>, from: NodeId, request: u64, caught: Vec<Caught>) {
        let Some(co_owner) = self.peers.get_mut(&from) else {
            return;
        };
        let pending = co_owner.pending.get_mut(&request);
        let Some(pending) = pending.filter(|pending| !pending.partitions.is_empty() && cx.store.failed.is_none())
        else {
            return;
        };
        let sent = std::mem::take(&mut pending.partitions);
        let took = (cx.cluster.now() + REQUEST_TIMEOUT).saturating_duration_since(pending.deadline);
        let delay = took.saturating_sub(cx.cluster.round_trips.to(from).unwrap_or_default());
        co_owner.window.adapt(delay, co_owner.pending.len());
        let is_cut = |last: &Caught| matches!(last.part, CaughtPart::Streamed { until: Some(_), .. });
        co_owner.fitting = if caught.len() < sent.len() || caught.last().is_some_and(is_cut) {
            Some(caught.len().max(1))
        } else {
            co_owner
                .fitting
                .map(|fitting| 2 * fitting)
                .filter(|fitting| *fitting < MAX_WANTS)
        };
        for partition in sent.keys() {
            self.reschedule(from, *partition, cx.cluster.now());
        }
        for part in caught {
            if let Some(fingerprints) = sent.get(&part.partition) {
                self.take_part(cx, from, fingerprints, part);
            }
        }
        cx.store
            .durable
            .after_sync(Completion::CaughtUp { peer: from, request });
    }

    /// The page is durable, so the next one can be requested.
    pub(crate) fn on_caught_up_durable(&mut self, cx: &mut Context<'_>, peer: NodeId, request: u64) {
        if let Some(co_owner) = self.peers.get_mut(&peer) {
            co_owner.pending.remove(&request);
            self.send_due_requests(cx, peer);
        }
    }

    /// `sent` are the fingerprints that the request contained.
    fn take_part(&mut self, cx: &mut Context<'_>, from: NodeId, sent: &[u64; SUB_RANGES], caught: Caught) {
        let Caught {
            partition,
            part,
            is_recovering,
        } = caught;
        let sender = if is_recovering {
            Sender::Outdated
        } else {
            Sender::Current
        };
        let cluster = cx.cluster;
        if !cluster.ring.holds(partition) {
            return;
        }
        // A group's log decides which of its reigns are closed, so this check does not apply.
        if let CaughtPart::Streamed { clock, .. } = &part
            && !partition.placement.is_strong()
            && closes_too_much(cluster, clock)
        {
            let name = cluster.name_of(from);
            let text = format!(
                "{name} sent a clock with closed incarnations that are not known to be finished. Its data for partition {partition} was not \
                 stored. This node will request it again."
            );
            cx.outbox.warn_once("closed", text);
            self.stop_stream(cx.store, partition);
            return self.reschedule(from, partition, cluster.now() + RETRY);
        }
        let taken = match part {
            CaughtPart::Refused => {
                self.streams.remove(&partition);
                return self.reschedule(from, partition, cluster.now() + RETRY);
            }
            CaughtPart::LogShort => {
                if let Some(co_owner) = self.peers.get_mut(&from) {
                    co_owner.wants.on_log_short(partition);
                }
                return;
            }
            CaughtPart::Objects { clock, objects, more } => {
                let objects = addressed(cluster, cx.outbox, partition.placement, objects);
                let taken = cx.store.replica.apply_supply(partition, &clock, objects, sender);
                taken.map(|()| !more)
            }
            CaughtPart::Streamed {
                clock,
                from: first,
                until,
                objects,
            } => {
                let part = Streamed {
                    clock,
                    from: first,
                    until,
                    objects: addressed(cluster, cx.outbox, partition.placement, objects),
                };
                let taken = cx.store.replica.apply_streamed(partition, sent, part, sender);
                if let Some(co_owner) = self.peers.get_mut(&from) {
                    co_owner.wants.on_piece(partition);
                }
                if matches!(taken, Ok(StreamedPart::Done)) {
                    let others = self.peers.iter_mut().filter(|(peer, _)| **peer != from);
                    others.for_each(|(_, co_owner)| co_owner.wants.on_streamed_by_another(partition));
                }
                taken.map(|part| matches!(part, StreamedPart::Done))
            }
        };
        if taken.is_ok() {
            self.note_passed_on(cluster, partition, from);
        }
        match taken {
            Ok(false) => {}
            Ok(true) => {
                self.streams.remove(&partition);
                if let Some(co_owner) = self.peers.get_mut(&from) {
                    co_owner.diverged_since.remove(&partition);
                }
                self.on_fetched(cluster, cx.store, from, partition);
            }
            Err(error) => {
                self.stop_stream(cx.store, partition);
                self.reschedule(from, partition, cluster.now() + RETRY);
                match error {
                    ApplyError::Engine(error) => {
                        cx.on_damaged_record(partition, &error);
                        self.restart_recoveries(cluster, cx.store);
                    }
                    error => {
                        let name = cluster.name_of(from);
                        let text = format!(
                            "{name} sent invalid data for partition {partition}: {error}. None of it was stored. This node will request it again."
                        );
                        cx.outbox.warn_once("caught-up", text);
                    }
                }
            }
        }
    }

    /// A partition has been fetched, or what was wanted of it has arrived otherwise. Dots that the peer has reported since may be on their way, so they
    /// are requested only after [`GRACE`].
    fn on_fetched(&mut self, cluster: &Cluster, store: &mut Store, peer: NodeId, partition: PartitionId) {
        let ours = store.replica.clock(partition);
        // In an earlier epoch, the peer may have acknowledged writes after it sent its clock, without this node. The next comparison shows
        // them.
        let is_fresh = store.heard.is_fresh(cluster, peer, partition);
        let Some(co_owner) = self.peers.get_mut(&peer) else {
            return;
        };
        match store.heard.beyond(peer, partition, ours) {
            Some(clock) => {
                // A stream brings only what the peer had when it began, which may have been in an earlier epoch.
                let wanted = co_owner.wants.get(partition);
                let has_wanted = wanted.is_some_and(|wanted| wanted.clock.is_subset(ours));
                let wanted = Wanted::from_log(clock, cluster.now() + GRACE);
                co_owner.wants.insert(partition, wanted);
                if is_fresh && has_wanted {
                    store.record_caught_up(cluster, peer, partition);
                }
            }
            None if is_fresh => self.on_nothing_missing(cluster, store, peer, partition),
            None => co_owner.wants.remove(partition),
        }
    }
}

/// Adds its address to each object. The replica refuses objects that do not belong to the partition.
fn addressed(
    cluster: &Cluster,
    outbox: &mut Outbox,
    placement: Placement,
    objects: Vec<CaughtObject>,
) -> Vec<Supplied> {
    let addressed = objects.into_iter().filter_map(|caught| {
        let address = cluster.address(&caught.bucket, &caught.key, placement).ok()?;
        Some(Supplied {
            address,
            dots: caught.dots,
            object: caught.object,
        })
    });
    let addressed: Vec<Supplied> = addressed.collect();
    outbox.counters.caught_objects += addressed.len() as u64;
    addressed
}
