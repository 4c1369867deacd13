//! Hinted handoff: delivers hints to their owner when it can be reached again, and deletes them once the owner has stored them.
//!
//! The node first offers the hints without their values, and sends only those that the owner lacks. The owner may have received
//! the others from a co-owner. The next hints are offered once the owner has stored these, so the owner sets the pace.
//!
//! **The rule.** A hint may be the only copy of a write, so it never expires. A node deletes a hint only when its owner has
//! stored it, when a later hint contains it, or when it has replaced it by hints for two other owners. One other owner is
//! not enough: it may be the coordinator, which already has the write. Then deleting the hint would remove a copy.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use annulus_causality::{CausalContext, Instant};
use annulus_mutants::{Mutant, planted};
use annulus_protocol::{Delta, HintOffer, Message};
use annulus_ring::{NodeId, PartitionId};
use annulus_sorting::{Gather as _, Order as _};
use annulus_storage::{Brings, Hint, Sender};

use crate::cluster::Cluster;
use crate::cluster::disk_space::Stores;
use crate::data::Context;
use crate::data::request::peer_write::observe_stamps;
use crate::data::store::Store;
use crate::data::store::durable::Completion;
use crate::data::store::objects::hint_deadline;
use crate::requester::FIRST_NUMBER_MASK;

/// Size of the values of the hints that are offered at once: a few batches for the owner's disk.
const WINDOW: usize = 1 << 20;
const MAX_OFFERS: usize = 512;
/// Approximate size of an offer itself.
const OFFERS_BYTES: usize = 64 << 10;
/// An owner that stores nothing for this long, although its connection is up, has refused what it was sent. It is offered the hints
/// after those, and at the end all remaining ones again. So hints that it cannot take do not block others.
const STALLED: Duration = Duration::from_secs(10);
/// Pause between two steps of storing this node's own hints.
const OWN_HINTS_PAUSE: Duration = Duration::from_millis(5);
/// When to look again at an overdue hint that too few other owners can take now.
const OVERDUE_AGAIN_MILLIS: u64 = 60_000;

/// The delivery of one owner's hints.
#[derive(Clone, Debug, Default)]
struct Delivery {
    /// Hints that were sent and are not stored yet.
    sent: BTreeSet<u64>,
    /// The last hint that was offered.
    last: u64,
    /// When the owner was last offered something, or stored something.
    progress: Instant,
    /// Whether an offer has not been answered yet.
    is_offered: bool,
}

/// The state of all deliveries. A restart may forget it, because the hints themselves are durable.
#[derive(Debug)]
pub(crate) struct Handoff {
    deliveries: BTreeMap<NodeId, Delivery>,
    /// Random for each incarnation, and added to the sequence numbers that are sent. After a crash, another hint can get the
    /// number of one that was not durable yet. The owner's answer about the first must not be taken for one about the second.
    offset: u64,
    /// The epoch in which hints were last checked for owners that leave.
    checked_in: u64,
    /// For each owner whose hints are still to be checked: the last one checked, and whether any could not be given to others.
    to_check: BTreeMap<NodeId, (u64, bool)>,
}

impl Handoff {
    pub(crate) fn numbered_from(random: u64) -> Handoff {
        Handoff {
            deliveries: BTreeMap::new(),
            offset: random & FIRST_NUMBER_MASK,
            checked_in: 0,
            to_check: BTreeMap::new(),
        }
    }

    /// The connection went down. Hints that the owner has not confirmed will be offered again.
    pub(crate) fn on_connection_down(&mut self, owner: NodeId) {
        self.deliveries.remove(&owner);
    }

    fn is_delivering(&self, owner: NodeId, now: Instant) -> bool {
        let delivery = self.deliveries.get(&owner);
        delivery.is_some_and(|delivery| now < delivery.progress + STALLED)
    }

    /// Gives up the hints that a stalled owner was sent, so that it can be offered the next ones.
    fn skip_sent(&mut self, owner: NodeId, now: Instant) {
        if let Some(delivery) = self.deliveries.get_mut(&owner) {
            delivery.sent.clear();
            delivery.progress = now;
        }
    }

    /// Offers hints to owners that can be reached again, and gives overdue hints to other owners.
    pub(crate) fn handoff_round(&mut self, cx: &mut Context<'_>) {
        let cluster = cx.cluster;
        let now = cluster.now();
        if !cx.store.hint_timer.take_due(now) {
            return;
        }
        cx.store.drop_damaged_hints(cluster, cx.outbox);
        if !cluster.is_epoch_confirmed() || cx.store.is_given_up {
            return cx.store.hint_timer.schedule(cluster.now());
        }
        take_own_hints(cx);
        reassign_overdue_hints(cx);
        self.reassign_moved_hints(cx);
        let waiting = cx.store.replica.hints().summary();
        for &owner in waiting.keys() {
            if owner != cluster.me() && cluster.is_reachable(owner) && !self.is_delivering(owner, now) {
                self.skip_sent(owner, now);
                self.offer_hints(cx, owner);
            }
        }
        if !waiting.is_empty() {
            cx.store.hint_timer.schedule(cluster.now());
        }
    }

    /// After each change of the ring, gives hints for keys that have other owners now to these owners, even if the hints' own owner is away.
    /// Until then their writes are missing, and a delete would not cover them.
    fn reassign_moved_hints(&mut self, cx: &mut Context<'_>) {
        if self.checked_in != cx.cluster.epoch() {
            self.checked_in = cx.cluster.epoch();
            let owners = cx.store.replica.hints().summary().into_keys();
            self.to_check = owners.map(|owner| (owner, (0, false))).gather();
        }
        for (owner, (last, has_failed)) in std::mem::take(&mut self.to_check) {
            if let Some(next) = reassign_moved(cx, owner, last, has_failed) {
                self.to_check.insert(owner, next);
            }
        }
    }

    /// Offers the hints after the last offered one. If there are none, the next round starts again from the first hint.
    fn offer_hints(&mut self, cx: &mut Context<'_>, owner: NodeId) {
        debug_assert_ne!(owner, cx.cluster.me(), "a node stores its own hints itself");
        let last = self.deliveries.get(&owner).map_or(0, |delivery| delivery.last);
        let Some(hints) = read_window(cx, owner, last) else {
            return;
        };
        if hints.is_empty() {
            self.deliveries.remove(&owner);
            return;
        }
        let delivery = self.deliveries.entry(owner).or_default();
        delivery.progress = cx.cluster.now();
        debug_assert!(delivery.sent.is_empty(), "the owner sets the pace");
        let (mut last, mut bytes, mut offers) = (last, 0, Vec::new());
        for hint in hints.into_iter().take(MAX_OFFERS) {
            let (sequence, partition) = (hint.sequence, hint.address.partition);
            debug_assert!(sequence > last, "hints are offered in order");
            last = sequence;
            if !cx.cluster.ring.takes_hints(owner, partition) {
                reassign_hint(cx, owner, sequence, partition);
                continue;
            }
            cx.store.replica.hints_mut().stop_folding(owner, sequence);
            let offer = offer(cx.cluster, cx.store, hint, self.offset);
            bytes += offer.at.key.as_bytes().len() + 24 * (offer.context.spans().count() + 4);
            offers.push(offer);
            if bytes >= OFFERS_BYTES {
                break;
            }
        }
        if let Some(delivery) = self.deliveries.get_mut(&owner) {
            delivery.last = last;
        }
        if !offers.is_empty() {
            self.deliveries.entry(owner).or_default().is_offered = true;
            cx.outbox.send(owner, Message::HintsWait { offers });
        }
    }

    /// Only the first answer to an offer counts. Otherwise each duplicated message would begin one more series of offers.
    pub(crate) fn on_hints_wanted(&mut self, cx: &mut Context<'_>, owner: NodeId, sequences: &[u64]) {
        let now = cx.cluster.time.clocks();
        let delivery = self.deliveries.get_mut(&owner);
        if !delivery.is_some_and(|delivery| std::mem::take(&mut delivery.is_offered)) {
            return;
        }
        let offset = self.offset;
        let sequences = sequences.iter().filter_map(|sequence| sequence.checked_sub(offset));
        let wanted: BTreeSet<u64> = sequences.gather();
        let hints = match wanted.first() {
            None => Some(Vec::new()),
            Some(first) => read_window(cx, owner, first.saturating_sub(1)),
        };
        let Some(hints) = hints else { return };
        let delivery = self.deliveries.entry(owner).or_default();
        delivery.progress = now.monotonic;
        for hint in hints.into_iter().filter(|hint| wanted.contains(&hint.sequence)) {
            delivery.sent.insert(hint.sequence);
            let delta = cx.store.delta(cx.cluster, &hint.address, hint.dots, hint.object);
            let message = Message::Hint {
                sequence: hint.sequence + offset,
                delta: Arc::new(delta),
                is_outdated: hint.sender == Sender::Outdated,
            };
            cx.outbox.send(owner, message);
            if planted(Mutant::HintForgottenWhenSent) {
                cx.store.replica.hints_mut().forget(owner, hint.sequence);
            }
        }
        if delivery.sent.is_empty() {
            self.offer_hints(cx, owner);
        }
    }

    /// An owner has a hint on its disk. Once it has all that it wanted, it is offered the next ones.
    pub(crate) fn on_hint_taken(&mut self, cx: &mut Context<'_>, owner: NodeId, sequence: u64) {
        let Some(sequence) = sequence.checked_sub(self.offset) else {
            return;
        };
        cx.store.replica.hints_mut().forget(owner, sequence);
        cx.outbox.counters.hints_delivered += 1;
        let deliveries = &mut self.deliveries;
        let Some(delivery) = deliveries
            .get_mut(&owner)
            .filter(|delivery| delivery.sent.contains(&sequence))
        else {
            return;
        };
        delivery.progress = cx.cluster.now();
        // The owner stores hints in the order in which they were sent. So it has refused all earlier ones that it has not
        // confirmed.
        delivery.sent = delivery.sent.split_off(&sequence.saturating_add(1));
        if delivery.sent.is_empty() {
            self.offer_hints(cx, owner);
        }
    }
}

/// An owner's hints after `last`, as many as are offered at once. Logs a warning if they cannot be read.
fn read_window(cx: &mut Context<'_>, owner: NodeId, last: u64) -> Option<Vec<Hint>> {
    let hints = cx.store.replica.hints().after(owner, last, WINDOW);
    let warning = |error| format!("Hints cannot be read: {error}. The node will try again.");
    hints.map_err(|error| cx.outbox.warn_once("hints", warning(error))).ok()
}

/// Stores the writes that this node has kept as hints for itself while its epoch was unconfirmed. Those that it no longer owns go to their
/// present owners. See [`crate::cluster::epoch`].
fn take_own_hints(cx: &mut Context<'_>) {
    let cluster = cx.cluster;
    let (me, mut last, mut taken) = (cluster.me(), 0, 0);
    while cx.store.has_own_hints && taken == 0 {
        let Ok(hints) = cx.store.replica.hints().after(me, last, WINDOW) else {
            return;
        };
        if hints.is_empty() {
            cx.store.has_own_hints = last > 0;
            return;
        }
        for hint in hints {
            let (sequence, partition) = (hint.sequence, hint.address.partition);
            last = sequence;
            if !cluster.ring.takes_hints(me, partition) {
                taken += usize::from(reassign_hint(cx, me, sequence, partition).is_some());
            } else if cx.apply(&hint.address, hint.object, &hint.dots, hint.sender).is_ok() {
                cx.store.replica.hints_mut().forget(me, sequence);
                taken += 1;
            }
        }
    }
    if taken > 0 {
        // There may be more.
        cx.store.hint_timer.set(cluster.now() + OWN_HINTS_PAUSE);
    }
}

/// Checks some of an owner's hints, beginning after `last`. Returns where to go on, or `None` if all are done.
fn reassign_moved(cx: &mut Context<'_>, owner: NodeId, mut last: u64, mut has_failed: bool) -> Option<(u64, bool)> {
    let hints = cx.store.replica.hints().after(owner, last, WINDOW).ok()?;
    if hints.is_empty() {
        return has_failed.then_some((0, false));
    }
    for Hint { sequence, address, .. } in hints {
        last = sequence;
        let partition = address.partition;
        if !cx.cluster.ring.takes_hints(owner, partition) {
            has_failed |= reassign_hint(cx, owner, sequence, partition).is_none();
        }
    }
    Some((last, has_failed))
}

fn reassign_overdue_hints(cx: &mut Context<'_>) {
    let (mut bytes, again) = (0, cx.cluster.wall_millis().saturating_add(OVERDUE_AGAIN_MILLIS));
    for hint in cx.store.replica.hints().overdue(cx.cluster.wall_millis()) {
        if bytes >= WINDOW {
            return;
        }
        if planted(Mutant::OverdueHintDropped) {
            cx.store.replica.hints_mut().forget(hint.owner, hint.sequence);
            continue;
        }
        match reassign_hint(cx, hint.owner, hint.sequence, hint.partition) {
            Some(reassigned) => bytes += reassigned,
            None => cx.store.replica.hints_mut().postpone(hint, again),
        }
    }
}

/// Replaces a hint by hints for two other owners. If this node is one of them, it stores the write itself. Returns the size
/// in bytes, or `None` if too few owners can take the hint. The hint then stays.
fn reassign_hint(cx: &mut Context<'_>, owner: NodeId, sequence: u64, partition: PartitionId) -> Option<usize> {
    let cluster = cx.cluster;

    let recipients = new_recipients(cluster, partition, owner)?;
    debug_assert!(!recipients.contains(&owner), "the copies must outlive this hint");
    let stored = cx.store.replica.hints().after(owner, sequence.saturating_sub(1), 0);
    let stored = stored.ok()?.into_iter().find(|stored| stored.sequence == sequence)?;
    debug_assert_eq!(stored.address.partition, partition, "a hint goes to its key's owners");
    let bytes = stored.object.value_bytes();
    let deadline = hint_deadline(cluster);
    let mut kept = Vec::new();
    for &recipient in recipients.iter().filter(|recipient| **recipient != cluster.me()) {
        // Another owner's hint for the same write may have been reassigned before. Without this check, hints would multiply.
        let hints = cx.store.replica.hints();
        if hints.contains(recipient, &stored.address, &stored.dots) {
            continue;
        }
        match cx.store.replica.hints_mut().copy(&stored, recipient, deadline) {
            Ok(sequence) => kept.push((recipient, sequence)),
            Err(_) => {
                kept.into_iter()
                    .for_each(|(recipient, sequence)| cx.store.replica.hints_mut().forget(recipient, sequence));
                return None;
            }
        }
    }
    if recipients.contains(&cluster.me()) {
        cx.apply(&stored.address, stored.object, &stored.dots, stored.sender)
            .ok()?;
    }
    cx.store.replica.hints_mut().forget(owner, sequence);
    cx.outbox.counters.hints_reassigned += 1;
    let owner = cluster.name_of(owner);
    let recipients: Vec<String> = recipients
        .into_iter()
        .map(|recipient| cluster.name_of(recipient))
        .collect();
    let text = format!(
        "Hints for {owner} have waited longer than --hint-lifetime, or {owner} no longer owns their keys. Other owners of these keys \
         ({}) get the hints instead. If {owner} still owns the keys, it catches up from them.",
        recipients.join(", ")
    );
    cx.outbox.warn_once("hints-reassigned", text);
    Some(bytes)
}

/// Two reachable owners other than `instead_of`, preferably this node; `None` if there are too few. One is enough only if keys have one
/// owner. If the others are lost, the hint waits for the owners that replace them.
fn new_recipients(cluster: &Cluster, partition: PartitionId, instead_of: NodeId) -> Option<Vec<NodeId>> {
    let topology = cluster.topology()?;
    let owners = topology.lasting_owners(partition);
    let enough = owners.len().min(2);
    let is_live = |owner: &NodeId| *owner != instead_of && cluster.is_reachable(*owner) && !topology.is_lost(*owner);
    let mut recipients: Vec<NodeId> = owners.iter().copied().filter(is_live).collect();
    recipients.order_by_key(|owner| *owner != cluster.me());
    recipients.truncate(enough);
    (recipients.len() == enough && enough > 0).then_some(recipients)
}

/// A peer offers hints for this node. This node asks for those that would change anything here, and confirms the others.
pub(crate) fn on_hints_wait(cx: &mut Context<'_>, from: NodeId, offers: Vec<HintOffer>) {
    let cluster = cx.cluster;
    if cx.store.check_disk_space(cluster, Stores::Values).is_err() || cluster.may_be_lost(from) {
        return;
    }
    let mut sequences = Vec::new();
    for offer in offers.into_iter().take(MAX_OFFERS) {
        let address = cx.store.address_of(cluster, &offer.at);
        let Some(address) = address.filter(|address| cluster.ring.takes_hints(cluster.me(), address.partition)) else {
            continue;
        };
        let brings = Brings {
            dots: &offer.dots,
            live: &offer.live,
            context: &offer.context,
        };
        match cx.store.replica.has(&address, brings) {
            Ok(true) => {
                cx.outbox.counters.hints_had += 1;
                let sequence = offer.sequence;
                cx.store.durable.after_sync(Completion::Hint { peer: from, sequence });
            }
            // If a record is damaged, storing the hint reports it.
            Ok(false) | Err(_) => sequences.push(offer.sequence),
        }
    }
    cx.outbox.send(from, Message::HintsWanted { sequences });
}

pub(crate) fn on_hint(cx: &mut Context<'_>, from: NodeId, sequence: u64, delta: &Delta, is_outdated: bool) {
    let cluster = cx.cluster;
    let Some(address) = cx.store.address_of(cluster, &delta.at) else {
        return;
    };
    let stores = Stores::in_delta(&delta.object);
    if cx.store.check_disk_space(cluster, stores).is_err()
        || !cluster.ring.takes_hints(cluster.me(), address.partition)
        || cluster.may_be_lost(from)
    {
        return;
    }
    observe_stamps(cx, delta);
    let sender = if is_outdated { Sender::Outdated } else { Sender::Current };
    match cx.apply(&address, delta.object.clone(), &delta.dots, sender) {
        Ok(()) => {
            cx.outbox.counters.hints_taken += 1;
            cx.store.durable.after_sync(Completion::Hint { peer: from, sequence });
        }
        Err(failure) => cx.outbox.warn_once(
            "hint-apply",
            format!("A hint from a peer could not be stored: {failure}. The peer keeps it and offers it again."),
        ),
    }
}

fn offer(cluster: &Cluster, store: &Store, hint: Hint, offset: u64) -> HintOffer {
    let live: CausalContext = hint.object.dots().collect();
    let mut dots = hint.dots;
    dots.union(&live);
    HintOffer {
        sequence: hint.sequence + offset,
        at: store.wire(cluster, &hint.address),
        dots,
        live,
        context: hint.object.context().clone(),
    }
}
