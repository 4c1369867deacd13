//! Reads the present state of a bucket's keys, in order.

use std::collections::{BTreeMap, BTreeSet};

use annulus_causality::{Object, Origin};
use annulus_coordinator::{Asked, HeldKeys, KeyEvent, KeyState, Values};
use annulus_protocol::{Pull, Pulled, Refusal};
use annulus_ring::{Address, Key};
use annulus_sorting::Gather as _;
use annulus_storage::{EngineError, Page};
use bytes::Bytes;

use crate::catalog::Catalog;
use crate::catalog::origins::origin;
use crate::cluster::Cluster;
use crate::data::Context;
use crate::data::feeds::read::{
    MAX_BYTES, bare_event, empty_pull, export_event, object_event, place_in_log, read_for_feed, serves_pull,
    siblings_shown_by, size, state_event,
};
use crate::data::store::Store;

/// An answer reads values of about this size at most, also if it sends only their digests.
pub(super) const MAX_DIGESTED_BYTES: usize = 4 << 20;

pub(super) fn read_keys(cx: &mut Context<'_>, pull: &Pull, start: &Bytes) -> Result<Pulled, Refusal> {
    let cluster = cx.cluster;
    let page = list_for(cluster, cx.store, pull, start).map_err(|error| {
        cx.store.on_unreadable(cx.outbox, "changes", &error);
        Refusal::Damaged
    })?;
    debug_assert!(page.keys.is_sorted(), "a snapshot is in the order of keys");
    let mut pulled = empty_pull(place_in_log(cluster, cx.store.replica.log().end()));
    pulled.next_key = page.resume.map(|key| key.bytes().clone());
    // A hint may have a write that no owner has.
    pulled.is_complete = !pull.values.needs_all_owners() || cx.store.replica.hints().is_empty();
    let theirs = digests_of_follower(&pull.values);
    // A source reads further than its follower has, so that it answers for all keys that the follower has named.
    let most_read = MAX_DIGESTED_BYTES * if theirs.is_some() { 2 } else { 1 };
    let positions = pull.part.positions();
    let (mut sent, mut read) = (0, 0);
    for key in page.keys {
        if sent >= MAX_BYTES || read >= most_read {
            pulled.next_key = Some(key.bytes().clone());
            break;
        }
        let address = cluster
            .address(&pull.bucket, &key, pull.placement)
            .map_err(|_| Refusal::NotOwner)?;
        if !positions.contains(&address.position) || !serves_pull(cluster, pull, address.partition) {
            continue;
        }
        let object = read_for_feed(cx, &address)?;
        pulled.siblings_shown_by = pulled.siblings_shown_by.or(siblings_shown_by(cx, pull, &object));
        read += object.value_bytes();
        if let Some(event) = present_event(cluster, cx.catalog, pull, &address, object, theirs.as_ref())? {
            sent += size(&event);
            pulled.events.push(event);
        }
    }
    Ok(pulled)
}

pub(super) fn list_for(cluster: &Cluster, store: &Store, pull: &Pull, start: &[u8]) -> Result<Page, EngineError> {
    let (replica, placement, limit) = (&store.replica, pull.placement, pull.limit as usize);
    let stored = || replica.list_stored(&pull.bucket, placement, start, limit);
    match &pull.values {
        Values::Exported { held, .. } if held.asked == Asked::Named => Ok(with_held(Page::default(), held, start)),
        Values::Exported { held, .. } => stored().map(|page| with_held(page, held, start)),
        Values::Digests { .. } | Values::Objects => stored(),
        Values::Included | Values::LeftOut if placement.is_strong() => {
            replica.list_with_hidden(&pull.bucket, placement, &pull.prefix, start, limit)
        }
        Values::Included | Values::LeftOut => {
            let now = *cluster.time.wall_millis_of_any().start();
            replica.list(&pull.bucket, placement, &pull.prefix, start, limit, now)
        }
    }
}

/// `None` if the reader needs no event for the key. `theirs` has the digests of a follower that wants only the keys that differ.
fn present_event(
    cluster: &Cluster,
    catalog: &Catalog,
    pull: &Pull,
    address: &Address,
    object: Object,
    theirs: Option<&BTreeMap<&Key, u64>>,
) -> Result<Option<KeyEvent>, Refusal> {
    let digest = || {
        let own = origin(cluster, &pull.bucket, pull.placement).map_err(|_| Refusal::NotOwner)?;
        Ok(catalog
            .without_expired(cluster, &address.bucket, &object)
            .digest_of_births(
                own,
                cluster.wall_millis(),
                catalog.bucket_config(cluster, &pull.bucket).conflicts,
            ))
    };
    match &pull.values {
        Values::Included | Values::LeftOut => Ok(state_event(cluster, catalog, pull, address, &object)),
        Values::Digests { .. } => Ok(digest()?.map(|digest| bare_event(address, KeyState::Digest(digest)))),
        Values::Objects => Ok(Some(object_event(cluster, catalog, address, object))),
        Values::Exported { held, .. } if held.asked == Asked::Named => {
            export_event(cluster, catalog, address, object, Origin::NOBODY).map(Some)
        }
        Values::Exported { receiver, .. } => {
            if let Some(theirs) = theirs
                && digest()? == theirs.get(&address.key).copied()
                && !is_delete_for_others(&object, *receiver)
            {
                return Ok(None);
            }
            export_event(cluster, catalog, address, object, *receiver).map(Some)
        }
    }
}

fn digests_of_follower(values: &Values) -> Option<BTreeMap<&Key, u64>> {
    let Values::Exported { held, .. } = values else {
        return None;
    };
    let Asked::Differing(digests) = &held.asked else {
        return None;
    };
    Some(held.keys.iter().zip(digests.iter().copied()).gather())
}

/// Whether the key is deleted, and the receiver may have to pass that on to a third cluster.
fn is_delete_for_others(object: &Object, receiver: Origin) -> bool {
    let mut origins = object
        .replaced()
        .into_iter()
        .flat_map(|replaced| replaced.origins_abroad());
    !object.has_values() && origins.any(|origin| origin != receiver)
}

/// Adds the keys that a linked cluster holds to a page that begins at `start`. The page then ends where the first of the two lists does.
fn with_held(page: Page, held: &HeldKeys, start: &[u8]) -> Page {
    let held_until = held.until.clone().and_then(|until| Key::parse(until).ok());
    let resume = page.resume.into_iter().chain(held_until).min();
    let is_within = |key: &Key| key.as_bytes() >= start && resume.as_ref().is_none_or(|resume| key < resume);
    let keys: BTreeSet<Key> = page
        .keys
        .into_iter()
        .chain(held.keys.iter().cloned())
        .filter(is_within)
        .gather();
    Page {
        keys: keys.into_iter().collect(),
        resume,
    }
}
