//! Answers the requests of co-owners that are behind, one page at a time. The node keeps no state between pages.

use std::time::Duration;

use annulus_protocol::{Caught, CaughtObject, CaughtPart, Message, Want};
use annulus_ring::NodeId;
use annulus_storage::{Fetch, Supplied, Supply, stream, supply};

use crate::data::Context;
use crate::data::replication::catch_up::{
    ANSWER_PAUSE, ANSWERS, BUSY_ANSWER_PAUSE, BUSY_PAGE_BYTES, CatchUp, CoOwner, FULL_CONNECTION_PAUSE, MAX_QUEUED,
    MAX_WANTS, PAGE_BYTES, QueuedRequest,
};
use crate::data::store::Store;
use crate::data::store::fetches::{Readahead, Stage};

impl CatchUp {
    pub(crate) fn on_catch_up(&mut self, cx: &mut Context<'_>, from: NodeId, (number, wants): (u64, Vec<Want>)) {
        if !cx.cluster.is_reachable(from) {
            return;
        }
        self.record_clocks_of(cx, from, &wants);
        let co_owner = self.peers.entry(from).or_default();
        if co_owner.queue.len() < MAX_QUEUED {
            let readahead = Readahead::default();
            co_owner.queue.push_back(QueuedRequest {
                number,
                wants,
                readahead,
            });
        }
        self.send_answers(cx);
    }

    /// Must run when a request arrives. By the time of its answer, the peer may have more writes and a later epoch.
    fn record_clocks_of(&mut self, cx: &mut Context<'_>, peer: NodeId, wants: &[Want]) {
        if cx.store.failed.is_some() {
            return;
        }
        self.refresh_shared(cx.cluster, cx.store);
        for want in wants.iter().take(MAX_WANTS) {
            if self.shared.contains(peer, want.partition) && !want.continues_stream() {
                self.record_clock(cx.cluster, cx.store, peer, want.partition, want.clock.clone());
                // The request has the peer's clock, but not its contents.
                self.peers.entry(peer).or_default().contents.remove(&want.partition);
            }
        }
    }

    /// Answers a few requests, and leaves the others for later. Many pages at once would delay all other work.
    pub(crate) fn send_answers(&mut self, cx: &mut Context<'_>) {
        let cluster = cx.cluster;
        let now = cluster.now();
        if cx.store.failed.is_some() {
            self.peers.values_mut().for_each(|peer| peer.queue.clear());
        }
        let is_busy = cx.store.clients.is_busy(cluster);
        if !self.answers.is_due(now, is_busy) || self.peers.values().all(|peer| peer.queue.is_empty()) {
            return;
        }
        let can_answer = |(peer, co_owner): (&NodeId, &CoOwner)| {
            !co_owner.queue.is_empty() && !cluster.full_connections.is_full(cluster.now(), *peer)
        };
        if !self.peers.iter().any(can_answer) {
            return self.answers.rest(now, FULL_CONNECTION_PAUSE);
        }
        let (answers, min_pause, page_bytes) = if is_busy {
            (1, BUSY_ANSWER_PAUSE, BUSY_PAGE_BYTES)
        } else {
            (ANSWERS, ANSWER_PAUSE, PAGE_BYTES)
        };
        let before = cx.outbox.counters.supplied_bytes;
        for _ in 0..answers {
            let open = self
                .peers
                .iter_mut()
                .filter(|(peer, _)| !cluster.full_connections.is_full(cluster.now(), **peer));
            let Some((&from, co_owner)) = open.max_by_key(|(_, peer)| peer.queue.len()) else {
                break;
            };
            let next = co_owner.queue.pop_front_if(|QueuedRequest { wants, readahead, .. }| {
                let needed = |store: &Store, stage| fetches_for(store, stage, wants, page_bytes);
                readahead.is_done(cluster, cx.store, cx.outbox, needed)
            });
            let Some(request) = next else { break };
            self.answer(cx, from, request, page_bytes);
        }
        let nanos = (cx.outbox.counters.supplied_bytes - before).saturating_mul(1_000_000_000);
        let pause = nanos.checked_div(cluster.settings().catch_up_bytes_per_second);
        let pause = Duration::from_nanos(pause.unwrap_or(0));
        self.answers.rest(now, min_pause.max(pause));
    }

    fn answer(&mut self, cx: &mut Context<'_>, from: NodeId, request: QueuedRequest, page_bytes: usize) {
        self.refresh_shared(cx.cluster, cx.store);
        let mut caught = Vec::new();
        let mut left = page_bytes;
        for want in request.wants.into_iter().take(MAX_WANTS) {
            if left == 0 {
                break;
            }
            let partition = want.partition;
            let part = if self.shared.contains(from, partition) {
                self.supply(cx, &want, &mut left)
            } else {
                CaughtPart::Refused
            };
            caught.push(Caught {
                partition,
                part,
                is_recovering: cx.store.replica.is_recovering(partition),
            });
        }
        let message = Message::CaughtUp {
            request: request.number,
            caught,
        };
        cx.outbox.send(from, message);
    }

    /// `left` is the space that is left in the page.
    fn supply(&mut self, cx: &mut Context<'_>, want: &Want, left: &mut usize) -> CaughtPart {
        debug_assert!(*left > 0, "a full page takes no further partition");
        let partition = want.partition;
        let part = match &want.stream {
            None => supply::read(&cx.store.replica, partition, &want.clock, *left).map(|supply| match supply {
                Supply::LogShort => CaughtPart::LogShort,
                Supply::Objects { clock, objects, more } => CaughtPart::Objects {
                    clock,
                    objects: objects.into_iter().map(caught_object).collect(),
                    more,
                },
            }),
            Some(stream) => {
                let streamed = stream::read(
                    &cx.store.replica,
                    partition,
                    stream.from.as_ref(),
                    &stream.fingerprints,
                    left,
                );
                streamed.map(|streamed| CaughtPart::Streamed {
                    clock: streamed.clock,
                    from: streamed.from,
                    until: streamed.until,
                    objects: streamed.objects.into_iter().map(caught_object).collect(),
                })
            }
        };
        match part {
            Ok(part) => {
                let objects = match &part {
                    CaughtPart::Objects { objects, .. } | CaughtPart::Streamed { objects, .. } => objects.as_slice(),
                    _ => &[],
                };
                cx.outbox.counters.supplied_objects += objects.len() as u64;
                let bytes: usize = objects.iter().map(object_bytes).sum();
                cx.outbox.counters.supplied_bytes += bytes as u64;
                // The page may have reached its limit of log records, so add no more partitions.
                let is_full = matches!(part, CaughtPart::Objects { more: true, .. });
                *left = if is_full { 0 } else { left.saturating_sub(bytes) };
                part
            }
            Err(error) => {
                cx.on_damaged_record(partition, &error);
                self.restart_recoveries(cx.cluster, cx.store);
                CaughtPart::Refused
            }
        }
    }
}

/// What a page will read that is not in memory.
fn fetches_for(store: &Store, stage: Stage, wants: &[Want], mut left: usize) -> Vec<Fetch> {
    let (replica, mut fetches) = (&store.replica, Vec::new());
    for Want {
        partition,
        clock,
        stream,
    } in wants.iter().take(MAX_WANTS)
    {
        if left == 0 {
            break;
        }
        if !partition.is_one_of(replica.layout().partitions()) {
            continue;
        }
        let more = match (stage, stream) {
            (Stage::Names, None) => supply::fetch_log(replica, *partition, clock, left),
            (Stage::Names, Some(_)) => Vec::new(),
            (Stage::Objects, None) => supply::fetch_objects(replica, *partition, clock, left),
            (Stage::Objects, Some(stream)) => stream::fetch(replica, *partition, stream.from.as_ref(), left),
        };
        left = left.saturating_sub(more.iter().map(Fetch::bytes).sum());
        fetches.extend(more);
    }
    fetches
}

fn caught_object(supplied: Supplied) -> CaughtObject {
    CaughtObject {
        bucket: supplied.address.bucket,
        key: supplied.address.key,
        dots: supplied.dots,
        object: supplied.object,
    }
}

fn object_bytes(caught: &CaughtObject) -> usize {
    let versions = caught.object.versions().iter();
    let values: usize = versions.map(|(_, version)| version.value.len() + 64).sum();
    values + caught.key.as_bytes().len() + 64
}
