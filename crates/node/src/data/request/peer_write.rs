//! Stores the writes that peers coordinate.

use std::sync::Arc;

use annulus_causality::Object;
use annulus_coordinator::Durability;
use annulus_protocol::{Delta, Message, PeerRelay, PeerWrite, Refusal, Testimony};
use annulus_ring::NodeId;

use crate::cluster::Cluster;
use crate::cluster::disk_space::Stores;
use crate::data::Context;
use crate::data::request::testimony::store_and_testify;
use crate::data::store::durable::Completion;
use crate::data::store::objects::hint_refused;
use crate::outbox::Outbox;

/// Stores what a peer has sent: a write, a read repair, a delete of expired versions, or a hint to keep for another node.
pub(crate) fn on_peer_write(cx: &mut Context<'_>, from: NodeId, write: PeerWrite) {
    let PeerWrite {
        request, durability, ..
    } = write;
    if !cx.admit_peer_request(write.deadline) {
        let result = Err(Refusal::Expired);
        let message = Message::WriteDone { request, result };
        return cx.outbox.send(from, message);
    }
    cx.outbox.counters.peer_writes += 1;
    let is_repair = is_repair(&write);
    match store_peer_write(cx, from, write) {
        Ok(_) if is_repair => {}
        Ok(testimony) if durability == Durability::Disk => {
            cx.store.durable.after_sync(Completion::PeerWrite {
                peer: from,
                request,
                testimony,
            });
        }
        result => {
            if result.is_ok() {
                cx.store.durable.note_unawaited();
            }
            cx.outbox.send(from, Message::WriteDone { request, result });
        }
    }
}

/// Passes a write on to other owners in this region, and stores it here.
pub(crate) fn on_relay(cx: &mut Context<'_>, from: NodeId, mut relay: PeerRelay) {
    pass_on(cx.cluster, cx.outbox, from, &mut relay);
    on_peer_write(cx, from, relay.write);
}

/// Sends a write to the owners that this node has not passed it on to yet.
pub(crate) fn pass_on(cluster: &Cluster, outbox: &mut Outbox, coordinator: NodeId, relay: &mut PeerRelay) {
    for to in relay.on.drain(..) {
        let write = PeerWrite {
            deadline: cluster.deadline_for_peer(to, relay.write.deadline),
            ..relay.write.clone()
        };
        outbox.send(to, Message::Relayed { coordinator, write });
    }
}

fn store_peer_write(cx: &mut Context<'_>, from: NodeId, write: PeerWrite) -> Result<Testimony, Refusal> {
    let cluster = cx.cluster;
    let is_repair = is_repair(&write);
    let PeerWrite {
        hint_for,
        delta,
        abridged,
        epoch,
        inquiry,
        ..
    } = write;
    let stores = Stores::in_delta(&delta.object);
    cx.store
        .check_disk_space(cluster, stores)
        .map_err(|_| Refusal::Storage)?;
    let address = cx.store.address_of(cluster, &delta.at).ok_or(Refusal::NotOwner)?;
    cluster.ring.check_epoch(epoch)?;
    // A coordinator that has missed the declaration would acknowledge a write that no read finds.
    if !cx.catalog.serves(cluster, &address.bucket, address.partition.placement) {
        cx.catalog.send_metadata(cx.outbox, from);
        return Err(Refusal::Expired);
    }
    observe_stamps(cx, &delta);
    cx.store.frozen.check_write(
        cx.store.replica.clock(address.partition),
        &delta.dots,
        is_repair && hint_for.is_none(),
    )?;
    if !is_repair && hint_for.is_none() {
        cx.store
            .stragglers
            .admit(cluster, (from, epoch), address.partition, &delta.dots)?;
    }
    let mut delta = Arc::unwrap_or_clone(delta);
    if let Some(abridged) = abridged.filter(|_| cluster.ring.holds(address.partition)) {
        // Use only the replica, not this node's hints, because the result is joined into the replica. If the record cannot be read, ask
        // for the whole key: that write handles the error.
        let own = cx.store.replica.read_to_write(&address).ok();
        let completed = own.and_then(|own| abridged.completed_by(own.join(delta.object.clone())));
        // A recovering replica may take a version for removed only because of a void write. It notices that if it gets the version.
        let is_enough =
            |completed: &Object| !cx.store.replica.is_recovering(address.partition) || abridged.is_whole_in(completed);
        delta.object = completed.filter(is_enough).ok_or(Refusal::LacksVersions)?;
    }
    match hint_for {
        Some(owner) => cx
            .store_hint(owner, &address, &delta.dots, delta.object)
            .map(|()| Testimony::default())
            .map_err(|error| {
                hint_refused(cluster, cx.outbox, owner, &error);
                Refusal::Overloaded
            }),
        None if !cluster.ring.holds(address.partition) && epoch < cluster.epoch() => Err(Refusal::HandedOver),
        None if !cluster.ring.holds(address.partition) => Err(Refusal::NotOwner),
        None => store_and_testify(cx, &address, delta, inquiry).map_err(|_| Refusal::Damaged),
    }
}

/// Makes this node's next timestamps later than those that a peer has sent. The clock ignores timestamps from the far future, but
/// versions with such timestamps are still stored. Otherwise the owners would never become equal.
pub(crate) fn observe_stamps(cx: &mut Context<'_>, delta: &Delta) {
    for (_, version) in delta.object.versions() {
        if let Err(error) = cx.store.stamps.observe(cx.cluster, version.modified) {
            let text = format!(
                "A peer sent a value of bucket {} whose timestamp comes from a wrong clock: {error}. If the bucket has \
                 \"conflicts\":\"lww\", this value may hide newer ones until its key is written again. Check the clocks of \
                 all nodes.",
                delta.at.bucket.as_str(),
            );
            cx.outbox.warn_once("skew", text);
        }
    }
}

/// Whether the peer expects no acknowledgement. See [`send_unasked`](crate::data::request::read::send_unasked).
fn is_repair(write: &PeerWrite) -> bool {
    write.request == 0
}
