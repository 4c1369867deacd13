//! Answers the reads that a peer coordinates, as an owner or as a fallback.

use annulus_causality::Object;
use annulus_coordinator::{Counted, Omit};
use annulus_protocol::{Asks, Known, Message, PeerRead, Refusal};
use annulus_ring::{Address, NodeId};

use crate::cluster::Cluster;
use crate::data::Context;
use crate::data::store::Store;

pub(crate) fn on_peer_read(cx: &mut Context<'_>, from: NodeId, read: &PeerRead) {
    let result = if !cx.catalog.serves(cx.cluster, &read.at.bucket, read.at.placement) {
        cx.catalog.send_metadata(cx.outbox, from);
        Err(Refusal::Expired)
    } else if cx.admit_peer_request(read.deadline) {
        known_to_peer(cx, read)
    } else {
        Err(Refusal::Expired)
    };
    let message = Message::ReadDone {
        request: read.request,
        result,
    };
    cx.outbox.send(from, message);
}

fn known_to_peer(cx: &mut Context<'_>, request: &PeerRead) -> Result<Known, Refusal> {
    let cluster = cx.cluster;
    let address = cx.store.address_of(cluster, &request.at).ok_or(Refusal::NotOwner)?;
    cluster.ring.check_epoch(request.epoch)?;
    let Some((r, counted)) = quorum_of(request.asks) else {
        return cx.read_hints(&address).map(Known::Object).map_err(|_| Refusal::Damaged);
    };
    if is_surely_same(cluster, cx.store, &address, request) {
        return Ok(Known::Same);
    }
    let (object, partition) = (own_copy(cx, &address)?, address.partition);
    if !cx.store.confirmation.counts_in_read(cluster, partition, r, counted) {
        return Ok(Known::Unconfirmed(object));
    }
    Ok(match request.omit {
        Omit::Object { digest } if digest == object.digest() => Known::Same,
        Omit::Versions { digest } if digest == object.digest() => Known::SameVersions(object.without_versions()),
        _ => Known::Object(object),
    })
}

/// How many owners the read needs, and which of them count. `None` if it asks for hints.
pub(super) fn quorum_of(asks: Asks) -> Option<(u8, Counted)> {
    match asks {
        Asks::Object { r } => Some((r, Counted::All)),
        Asks::ObjectInRegion { r } => Some((r, Counted::Region)),
        Asks::Hints => None,
    }
}

/// Whether this node can answer [`Known::Same`] without reading its record. Never for a read of all copies, which is meant to find damage.
pub(crate) fn is_surely_same(cluster: &Cluster, store: &Store, address: &Address, request: &PeerRead) -> bool {
    let (Omit::Object { digest }, Some((r, counted))) = (request.omit, quorum_of(request.asks)) else {
        return false;
    };
    let partition = address.partition;
    usize::from(r) < cluster.ring.owner_count(partition)
        && store.remembers_digest(address, digest)
        && check_readable(cluster, store, address).is_ok()
        && store.confirmation.counts_in_read(cluster, partition, r, counted)
}

/// Whether others may see this node's copy of a key.
fn check_readable(cluster: &Cluster, store: &Store, address: &Address) -> Result<(), Refusal> {
    if !cluster.ring.holds(address.partition) {
        Err(Refusal::NotOwner)
    } else if store.replica.is_recovering(address.partition) {
        Err(Refusal::Recovering)
    } else {
        Ok(())
    }
}

/// The object that this node shows to others.
pub(crate) fn own_copy(cx: &mut Context<'_>, address: &Address) -> Result<Object, Refusal> {
    check_readable(cx.cluster, cx.store, address)?;
    cx.store.read_to_compare(address).map_err(|error| {
        cx.on_damaged_record(address.partition, &error);
        Refusal::Damaged
    })
}
