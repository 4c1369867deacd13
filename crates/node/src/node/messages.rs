//! Passes each message of a peer, and each completed sync, to the part that handles it.

use annulus_coordinator::{EventKind, LogPlace};
use annulus_protocol::{Message, Refusal, Testimony};
use annulus_ring::NodeId;

use crate::cluster::epoch::{HeardEpoch, exchanges_dots};
use crate::control::ControlPlane;
use crate::control::ceiling::is_plausible;
use crate::control::gossiped::{merge_cluster_progress, merge_link_progress, merge_records, on_publish, on_published};
use crate::control::links::inventory::{on_changed_listed, on_list_changed};
use crate::control::list_buckets::{BucketsPart, on_buckets_listed, on_list_buckets};
use crate::control::log::founding::on_recover;
use crate::control::log::{on_decided, on_envelope, on_propose};
use crate::control::metadata::{confirm_epoch, on_metadata};
use crate::control::peers::Fingerprints;
use crate::data::feeds::majority::on_probe;
use crate::data::replication::handoff::{on_hint, on_hints_wait};
use crate::data::request::list::on_peer_list;
use crate::data::request::peer_read::on_peer_read;
use crate::data::request::peer_write::{on_peer_write, on_relay};
use crate::data::store::durable::Completion;
use crate::node::Node;

impl Node {
    /// Whether a message may be handled. If not, it is dropped.
    pub(super) fn accepts(&mut self, from: NodeId, message: &Message) -> bool {
        let cluster = &mut self.cluster;
        if !is_plausible(cluster, &mut self.outbox, from, message) {
            return false;
        }
        match message {
            Message::Metadata(_) => return true,
            Message::Gossip {
                gossip,
                is_epoch_confirmed,
                ..
            } => {
                cluster.hear_edition(
                    &mut self.store,
                    &mut self.outbox,
                    from,
                    gossip.advertised.edition,
                    *is_epoch_confirmed,
                );
                self.with_control(ControlPlane::note_strangers);
            }
            // A node without metadata cannot tell which generation these belong to.
            Message::Consumers(_) | Message::Revocations(_) if cluster.topology().is_none() => return false,
            _ => {}
        }
        !self.cluster.generations.is_stranger(from) && (self.cluster.is_epoch_confirmed() || !exchanges_dots(message))
    }

    pub(super) fn on_message(&mut self, from: NodeId, message: Message) {
        self.store.late.note_heard(from);
        if !self.accepts(from, &message) {
            return;
        }
        let (data, cx) = &mut self.data_path();
        match message {
            // Requests about keys.
            Message::Write(write) => on_peer_write(cx, from, write),
            Message::Relay(relay) => on_relay(cx, from, relay),
            Message::Relayed { coordinator, write } => on_peer_write(cx, coordinator, write),
            // A node that has handed the key over does not need the write.
            Message::WriteDone {
                request,
                result: result @ (Ok(_) | Err(Refusal::HandedOver)),
            } => data
                .requests
                .on_write_answer(cx, request, from, result.unwrap_or_default()),
            Message::WriteDone {
                request,
                result: Err(Refusal::LacksVersions),
            } => data.requests.on_whole_key_needed(cx, request, from),
            Message::WriteDone {
                request,
                result: Err(_),
            } => {
                if let Some(write) = data.requests.tasks.take(request) {
                    data.requests.on_write_failure(cx, write, from);
                }
            }
            Message::Read(read) => on_peer_read(cx, from, &read),
            Message::ReadDone { request, result } => {
                if let Some(read) = data.requests.tasks.take(request) {
                    data.requests.on_read_done(cx, read, from, result);
                }
            }
            Message::Forward(forward) => data.requests.on_forward(cx, from, *forward, Ok(())),
            Message::Forwarded {
                number,
                attempt,
                reply,
                timeline,
            } => {
                if let Some(timeline) = timeline {
                    cx.outbox.recorder.on_timeline(number, from, *timeline);
                }
                data.requests.on_forwarded(cx, number, from, attempt, reply);
            }
            Message::List(list) => on_peer_list(cx, from, &list),
            Message::Listed {
                request,
                result,
                behind,
            } => data.requests.on_listed(cx, request, from, result, behind),

            // Strong buckets.
            Message::Groups(messages) => data.requests.groups.on_messages(cx, from, messages),
            Message::Leads(leads) => data.requests.groups.on_leads(cx.cluster, from, leads),
            Message::Ask(ask) => data.requests.groups.on_ask(cx, from, *ask),
            Message::Told { request, attempt, told } => data.requests.on_told(cx, from, (request, attempt), told),

            // Change feeds.
            Message::Changes {
                request,
                deadline,
                pull,
            } => data
                .feeds
                .pull(cx, &mut data.catch_up, (from, request), deadline, *pull),
            Message::Changed { request, result } => data.on_pulled(cx, request, from, result),
            Message::ChangesNow { request } => data.feeds.make_due(cx.cluster, (from, request)),
            Message::Probe {
                request,
                epoch,
                placement,
                hash,
            } => on_probe(cx, from, request, (epoch, placement), hash),
            Message::Probed { request, clocks } => data.feeds.majorities.on_probed(from, request, clocks),

            // Replication.
            Message::HintsWait { offers } => on_hints_wait(cx, from, offers),
            Message::HintsWanted { sequences } => data.handoff.on_hints_wanted(cx, from, &sequences),
            Message::Hint {
                sequence,
                delta,
                is_outdated,
            } => on_hint(cx, from, sequence, &delta, is_outdated),
            Message::HintTaken { sequence } => data.handoff.on_hint_taken(cx, from, sequence),
            Message::ClockHashes {
                durable,
                synced,
                epoch,
                ranges,
            } => {
                cx.store.record_peer_batch(from, durable);
                let log_end = (synced > 0).then(|| LogPlace {
                    incarnation: durable.incarnation,
                    batch: synced.saturating_add(1),
                    entry: 0,
                });
                data.catch_up.on_clock_hashes(cx, from, (log_end, epoch), ranges);
            }
            Message::ClocksWanted(partitions) => data.catch_up.on_clocks_wanted(cx, from, partitions),
            Message::Clocks { answer, clocks } => data.catch_up.on_clocks(cx, from, (answer, clocks)),
            Message::CatchUp { request, wants } => data.catch_up.on_catch_up(cx, from, (request, wants)),
            Message::CaughtUp { request, caught } => data.catch_up.on_caught_up(cx, from, request, caught),
            Message::Closing { below, ballot, step } => {
                data.closing.on_closing(cx, &data.requests, from, (below, ballot), step)
            }

            // The cluster.
            Message::Gossip {
                wall_millis,
                gossip,
                silent,
                consumers_fingerprint,
                is_epoch_confirmed,
                is_full,
                regions,
                revocations_fingerprint,
                losses,
                has_hints,
                vouching,
            } => {
                let (plane, control) = &mut self.control_plane();
                control.cluster.hear_vouching(from, vouching);
                let heard = HeardEpoch {
                    edition: gossip.advertised.edition,
                    epoch: gossip.advertised.epoch,
                    is_confirmed: is_epoch_confirmed,
                };
                control.cluster.epoch_confirmation.hear(from, heard);
                // A confirmed node numbers its own loss, so it must know the earlier numbers.
                control.store.losses_mut().hear(control.cluster, from, losses);
                confirm_epoch(control.cluster, control.store);
                if !control.cluster.membership().has_heard_after(from, gossip.clock) {
                    control.cluster.time.hear(from, gossip.clock, wall_millis);
                }
                control.cluster.silence.hear(from, silent);
                control.cluster.disks.hear(from, is_full);
                control
                    .store
                    .region_lags
                    .on_report(control.cluster.now(), from, regions.map(|report| *report));
                if has_hints {
                    control.store.calm.interrupt(control.cluster);
                }
                let fingerprints = Fingerprints {
                    consumers: consumers_fingerprint,
                    revocations: revocations_fingerprint,
                };
                plane.on_gossip(control, from, *gossip, fingerprints);
            }
            Message::Echo { sent } => self.outbox.send(from, Message::Echoed { sent }),
            Message::Echoed { sent } => self.cluster.round_trips.on_echoed(self.cluster.now(), from, sent),

            // The metadata.
            Message::Metadata(metadata) => _ = on_metadata(&mut self.control(), from, metadata),
            Message::Propose(command) => on_propose(&mut self.control(), command),
            Message::Recover(command) => on_recover(&mut self.control(), command),
            Message::Decided { after, index, command } => on_decided(&mut self.control(), after, index, command),
            Message::Log { generation, envelope } => on_envelope(&mut self.control(), from, generation, *envelope),

            // What travels by gossip.
            Message::Consumers(records) => _ = merge_records(&mut self.control(), records),
            Message::Revocations(records) => _ = merge_records(&mut self.control(), records),
            Message::LinkProgress(reports) => merge_link_progress(&mut self.control(), reports),
            Message::ClusterProgress { link, report } => merge_cluster_progress(&mut self.control(), link, *report),
            Message::DeclareConsumer { request, record } => on_publish(&mut self.control(), from, request, record),
            Message::Revoke { request, record } => on_publish(&mut self.control(), from, request, record),
            Message::Declared { request } => on_published(&mut self.control(), request, from),

            // Operators' questions.
            Message::ListBuckets { request, after } => {
                on_list_buckets(&mut self.control(), from, request, after.as_ref())
            }
            Message::BucketsListed {
                request,
                buckets,
                has_more,
                is_complete,
                catalog,
            } => {
                let part = BucketsPart {
                    buckets,
                    has_more,
                    is_complete,
                    catalog,
                };
                on_buckets_listed(&mut self.control(), from, request, part);
            }
            Message::ListChanged { request, after } => on_list_changed(&mut self.control(), from, request, after),
            Message::ChangedListed { request, end, buckets } => {
                on_changed_listed(&mut self.control(), request, from, (end, buckets))
            }
            Message::Inspect { request, question } => {
                self.with_control(|plane, control| plane.overviews.on_inspect(control, from, request, &question));
            }
            Message::Inspected { request, finding } => {
                self.with_control(|plane, control| plane.overviews.on_inspected(control, request, from, finding));
            }
        }
    }

    /// Goes on with everything that has waited for a batch that is durable now.
    pub(super) fn run_completions(&mut self) {
        let me = self.cluster.me();
        while let Some(completion) = self.store.durable.next_completion() {
            if let Completion::Write(id) | Completion::Declare(id) = completion {
                self.outbox.record(EventKind::Received, "done", id, me.0);
            }
            let (data, cx) = &mut self.data_path();
            match completion {
                Completion::Write(id) => data.requests.on_write_answer(cx, id, me, Testimony::default()),
                Completion::PeerWrite {
                    peer,
                    request,
                    testimony,
                } => {
                    let result = Ok(testimony);
                    cx.outbox.send(peer, Message::WriteDone { request, result });
                }
                Completion::Hint { peer, sequence } => cx.outbox.send(peer, Message::HintTaken { sequence }),
                Completion::CaughtUp { peer, request } => data.catch_up.on_caught_up_durable(cx, peer, request),
                Completion::Changes { number } => match data.feeds.take_answer(number) {
                    Some(((node, request), result)) if node == me => data.on_pulled(cx, request, node, result),
                    Some(((node, request), result)) => cx.outbox.send(node, Message::Changed { request, result }),
                    None => {}
                },
                Completion::Logged { group, id, number } => data.requests.groups.on_durable(group, id, number),
                Completion::Counted { peer } => data.closing.send_counted(cx, &data.requests, peer),
                Completion::Declare(id) => on_published(&mut self.control(), id, me),
                Completion::PeerDeclare { peer, request } => self.outbox.send(peer, Message::Declared { request }),
                Completion::Metadata => self.log.on_durable(),
                Completion::Vote => {
                    self.membership_event(|membership, now, actions| membership.on_vote_stored(now, actions))
                }
            }
        }
    }
}
