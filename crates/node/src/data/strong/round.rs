//! Passes messages to the replicas, and carries out what these ask for at the end of each round. A peer gets one message for all groups.

use std::collections::BTreeMap;
use std::time::Duration;

use annulus_causality::Reader;
use annulus_consensus::log::{Committed, Envelope, OldCopy, Ready, Step};
use annulus_membership::Advertised;
use annulus_protocol::{GroupMessage, Message};
use annulus_ring::{Address, Group, NodeId};
use annulus_storage::{Frontier, GroupEntry, Writes};

use super::tending::TEND_AFTER;
use super::{Groups, Held, records};
use crate::cluster::Cluster;
use crate::cluster::disk_space::Stores;
use crate::data::Context;
use crate::data::store::Store;
use crate::data::store::durable::Completion;
use crate::io::Priority;
use crate::outbox::Outbox;

/// Followers learn this much later what is committed, unless another entry tells them before. No client waits for that.
const ANNOUNCE_AFTER: Duration = Duration::from_millis(10);
/// A message to a peer has entries of about this size at most.
const BUNDLE_BYTES: usize = 1 << 20;
/// How much a log keeps for a follower that is behind, and how much while all logs together exceed [`ALL_LOGS_BYTES`].
const LOG_BYTES: usize = 32 << 20;
const SHORT_LOG_BYTES: usize = 256 << 10;
const ALL_LOGS_BYTES: usize = 128 << 20;

/// The messages of one round, by peer.
#[derive(Default)]
struct Bundles(BTreeMap<NodeId, (Vec<GroupMessage>, usize)>);

impl Bundles {
    fn add(&mut self, outbox: &mut Outbox, to: NodeId, message: GroupMessage) {
        let (messages, bytes) = self.0.entry(to).or_default();
        *bytes += entry_bytes(&message.envelope);
        messages.push(message);
        if *bytes >= BUNDLE_BYTES {
            *bytes = 0;
            outbox.send(to, Message::Groups(std::mem::take(messages)));
        }
    }

    fn send(self, outbox: &mut Outbox) {
        for (to, (messages, _)) in self.0.into_iter().filter(|(_, (messages, _))| !messages.is_empty()) {
            outbox.send(to, Message::Groups(messages));
        }
    }
}

fn entry_bytes(envelope: &Envelope) -> usize {
    match &envelope.step {
        Step::Append { entries, .. } => entries.iter().map(|entry| entry.data.len()).sum(),
        _ => 0,
    }
}

fn has_values(envelope: &Envelope) -> bool {
    let Step::Append { entries, .. } = &envelope.step else {
        return false;
    };
    entries
        .iter()
        .any(|entry| !entry.is_config && Writes::store_values(&entry.data))
}

/// Begins to read the records that these entries will replace. Nothing waits for that: they are usually there before the entries are committed.
fn fetch_replaced(cx: &mut Context<'_>, group: Group, envelope: &Envelope) {
    let (replica, now) = (&cx.store.replica, cx.cluster.now());
    if let Step::Append { entries, .. } = &envelope.step
        && replica.engine().reads_wait()
        && cx.store.fetches.has_room(now, Priority::Client)
    {
        let writes = entries.iter().filter(|entry| !entry.is_config);
        let writes = writes.filter_map(|entry| Writes::from_bytes(entry.data.clone()).ok());
        let addresses = writes
            .flat_map(|writes| writes.writes)
            .map(|write| Address::new(write.bucket, write.key, group.placement, replica.layout().partitions()));
        let fetches = addresses
            .filter_map(|address| replica.disk().fetch_key(&address))
            .collect();
        cx.store.fetches.begin(cx.outbox, now, Priority::Client, fetches);
    }
}

impl Groups {
    pub(crate) fn on_messages(&mut self, cx: &mut Context<'_>, from: NodeId, messages: Vec<GroupMessage>) {
        let cluster = cx.cluster;
        // A peer is reachable only after its handshake, which would have shown that this disk is an old copy.
        if !cluster.is_reachable(from) || cluster.ring.is_lost(from) || cluster.ring.is_lost(cluster.me()) {
            return;
        }
        // The entries and votes that were loaded may not be synced yet, so acknowledge nothing before the first sync.
        if !cx.store.durable.has_synced_start() {
            return;
        }
        for GroupMessage {
            group,
            generation,
            envelope,
        } in messages
        {
            let is_claimed = |groups: &Groups| groups.leader_of(cluster, group).is_some_and(|leader| leader != from);
            // A node that has only lost its own connection to the leader must not disturb the others.
            if matches!(envelope.step, Step::Campaign { is_trial: true, .. }) && is_claimed(self) {
                continue;
            }
            // A leader that has missed a seal would take writes for a bucket that may be deleted.
            let knows_seals = |said: Advertised| cx.catalog.metadata().are_strong_seals_known_in(said.edition);
            if matches!(envelope.step, Step::Campaign { .. }) && !cluster.advertised(from).is_some_and(knows_seals) {
                continue;
            }
            let Some(held) = self.held.get_mut(&group).filter(|held| held.generation == generation) else {
                continue;
            };
            if !cluster.ring.holds_group(group)
                || (held.is_skipped_while_full(cluster, cluster.me()) && has_values(&envelope))
            {
                continue;
            }
            fetch_replaced(cx, group, &envelope);
            if matches!(envelope.step, Step::Offer) {
                self.tending.add(group, cluster.now() + TEND_AFTER);
            }
            if held.lacks_data_for(cx.store, &envelope) {
                // The writes of an earlier snapshot arrive sooner.
                held.snapshot.take_if(|(_, earlier)| earlier.term < envelope.term);
                held.snapshot.get_or_insert((from, envelope));
                self.tending.add(group, cluster.now() + TEND_AFTER);
            } else if held.replica.receive(from.0, envelope) == Err(OldCopy) {
                held.is_new = false;
                self.distrust(cx);
            }
            self.touched.insert(group);
        }
    }

    /// What a replica has stored is durable.
    pub(crate) fn on_durable(&mut self, group: Group, id: u64, number: u64) {
        if let Some(held) = self.held.get_mut(&group).filter(|held| held.replica.id() == id) {
            held.replica.on_durable(number);
            self.touched.insert(group);
        }
    }

    /// Does all work that is due.
    pub(crate) fn on_deadline(&mut self, cx: &mut Context<'_>) {
        let cluster = cx.cluster;
        self.end_expired(cx);
        for group in self.tending.take_due(cluster.now()) {
            self.tend(cx, group);
        }
        let kept_bytes = if self.log_bytes > ALL_LOGS_BYTES {
            SHORT_LOG_BYTES
        } else {
            LOG_BYTES
        };
        for group in self.announcing.take_due(cluster.now()) {
            if let Some(held) = self.held.get_mut(&group) {
                held.replica
                    .announce(kept_bytes, |node| cluster.is_reachable(NodeId(node)));
                self.touched.insert(group);
            }
        }
    }

    /// Ends a round: stages, applies and sends what the replicas have.
    pub(crate) fn finish(&mut self, cx: &mut Context<'_>) {
        let mut bundles = Bundles::default();
        while let Some(group) = self.touched.pop_first() {
            self.advance(cx, group, &mut bundles);
        }
        bundles.send(cx.outbox);
        if self.claims.has_news() {
            self.send_claims(cx);
        }
    }

    fn advance(&mut self, cx: &mut Context<'_>, group: Group, bundles: &mut Bundles) {
        let cluster = cx.cluster;
        let (mut has_changed, mut has_read) = (false, false);
        while let Some(held) = self.held.get_mut(&group) {
            if held
                .lead
                .as_mut()
                .is_some_and(|lead| std::mem::take(&mut lead.needs_round))
            {
                held.replica.begin_round();
                has_read = true;
            }
            if !held.replica.has_ready() {
                break;
            }
            let config_epoch = (held.replica.config().epoch, held.replica.config().is_joint());
            let mut ready = held
                .replica
                .ready(|| records::encode_frontier(cx.store.frontiers.get(group)));
            if config_epoch != (held.replica.config().epoch, held.replica.config().is_joint()) {
                held.config_batch = cx.store.replica.log().last_batch() + 1;
            }
            has_changed |= ready.has_changed;
            held.store_entries(cx.store, &mut self.last_sequence, &mut ready);
            for (to, envelope) in ready.messages {
                if held.withholds(cluster, NodeId(to), &envelope) {
                    held.replica.on_unreachable(to);
                } else {
                    bundles.add(
                        cx.outbox,
                        NodeId(to),
                        GroupMessage {
                            group,
                            generation: held.generation,
                            envelope,
                        },
                    );
                }
            }
            if ready.restored.is_some() {
                cx.outbox.counters.snapshots += 1;
                self.end_writers(group);
            }
            self.note_role(cx, group);
            ready
                .committed
                .into_iter()
                .for_each(|entry| self.apply(cx, group, entry));
        }
        self.answer_readers(cx, group);
        let Some(held) = self.held.get_mut(&group) else { return };
        if has_changed {
            let dropped = held.replica.state().dropped.index;
            while let Some((_, sequence)) = held.sequences.pop_front_if(|(index, _)| *index <= dropped) {
                cx.store.replica.disk_mut().delete_entry(group, sequence);
            }
            let entries = held.replica.last().index - dropped;
            debug_assert_eq!(held.sequences.len() as u64, entries, "the whole log is stored");
            records::put_state(cx.store, group, held);
        }
        if held.lead.is_some() && (has_changed || has_read) {
            self.tending.add(group, cluster.now() + TEND_AFTER);
        }
        if held.lead.is_some() && has_changed && held.replica.log_bytes() > 0 {
            self.announcing.add(group, cluster.now() + ANNOUNCE_AFTER);
        }
    }

    fn apply(&mut self, cx: &mut Context<'_>, group: Group, Committed { at, data }: Committed) {
        let bytes = data.len();
        // An entry that is not empty and cannot be decoded has come from a faulty leader, and all replicas skip it.
        if let Some(Ok(writes)) = (bytes > 0).then(|| Writes::from_bytes(data)) {
            if let Some(lead) = self.held.get_mut(&group).and_then(|held| held.lead.as_mut()) {
                lead.on_applied(at, &writes, bytes);
                self.sweep.note(cx.cluster, &writes);
            }
            cx.apply_writes(group, writes);
        }
        self.answer_writers(group, at);
    }
}

impl Held {
    /// Whether entries with values skip this node, because its disk is full. They do not if the group has no majority without it: deletes, which free
    /// space, must get past the values that were proposed before the leader began to refuse them.
    pub(super) fn is_skipped_while_full(&self, cluster: &Cluster, node: NodeId) -> bool {
        let votes = || {
            self.replica
                .config()
                .members()
                .any(|member| member.node == node.0 && self.replica.config().votes(member.id))
        };
        !cluster.disks.has_room(node, Stores::Values) && (!votes() || self.has_majority(cluster, Stores::Values))
    }

    /// Whether a peer cannot take a message now. If it has no space, each answer to a heartbeat would make `raft` send the same entries again.
    fn withholds(&self, cluster: &Cluster, to: NodeId, envelope: &Envelope) -> bool {
        let is_probe = || matches!(envelope.step, Step::Heartbeat { .. }) && self.replica.is_probing(to.0);
        (entry_bytes(envelope) > 0 && cluster.full_connections.is_full(cluster.now(), to))
            || (self.is_skipped_while_full(cluster, to) && (has_values(envelope) || is_probe()))
    }

    /// A snapshot has no keys. If this replica took it without them, it would count as a copy of writes that it lacks, and might drop their entries.
    pub(super) fn lacks_data_for(&self, store: &Store, envelope: &Envelope) -> bool {
        let Step::Snapshot(snapshot) = &envelope.step else {
            return false;
        };
        let has_data = || {
            let frontier = Frontier::decode(&mut Reader::new(snapshot.state.clone()));
            frontier.is_ok_and(|frontier| !frontier.is_inheriting && store.copy_of(self.group).has_reached(&frontier))
        };
        envelope.to == self.replica.id() && self.replica.would_restore(snapshot) && !has_data()
    }

    fn store_entries(&mut self, store: &mut Store, last_sequence: &mut u64, ready: &mut Ready) {
        let group = self.group;
        let first_replaced = if ready.restored.is_some() {
            Some(0)
        } else {
            ready.appended.first().map(|(index, _)| *index)
        };
        while let Some((_, sequence)) = self
            .sequences
            .pop_back_if(|(index, _)| first_replaced.is_some_and(|first| first <= *index))
        {
            store.replica.disk_mut().delete_entry(group, sequence);
        }
        if let Some(Ok(frontier)) = ready
            .restored
            .clone()
            .map(|state| Frontier::decode(&mut Reader::new(state)))
        {
            store.frontiers.set(group, frontier);
        }
        for (index, entry) in ready.appended.drain(..) {
            *last_sequence += 1;
            debug_assert!(self.sequences.back().is_none_or(|last| last.0 + 1 == index), "no gaps");
            self.sequences.push_back((index, *last_sequence));
            let entry = GroupEntry {
                index,
                term: entry.term,
                is_config: entry.is_config,
                data: entry.data,
            };
            store.replica.disk_mut().put_entry(group, *last_sequence, &entry);
        }
        if let Some(number) = ready.awaits_sync {
            store.durable.after_sync(Completion::Logged {
                group,
                id: self.replica.id(),
                number,
            });
        }
    }
}
