//! Reads the changes of a bucket from this node's log.

use super::backup::add_hidden_changes;
use super::strong;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;

use annulus_causality::{ConflictPolicy, Object, Origin, Version, etag};
use annulus_coordinator::{HiddenChanges, KeyEvent, KeyState, LogPlace, Removal, Values};
use annulus_mutants::{Mutant, planted};
use annulus_protocol::{Pull, PullFrom, Pulled, Refusal};
use annulus_ring::{Address, Key, PartitionId};
use annulus_sorting::Gather as _;
use annulus_storage::{Cause, Done, Fetch, LogPosition, LoggedChange};
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128;

use crate::catalog::Catalog;
use crate::catalog::origins::origin;
use crate::cluster::Cluster;
use crate::cluster::token::seal;
use crate::data::Context;
use crate::data::feeds::keys::{MAX_DIGESTED_BYTES, list_for, read_keys};
use crate::data::store::Store;
use crate::data::store::fetches::Stage;
use crate::data::store::history::position_of;

/// The values of one answer have about this size at most. Then a reader that does not read holds little memory.
pub(super) const MAX_BYTES: usize = 1 << 20;
/// Log entries that one answer looks at. That takes some milliseconds.
const MAX_LOOKS: usize = 4096;
/// Estimated size of an event without its values.
const EVENT_BYTES: usize = 200;

/// Reads what a request asks for. Does not wait for changes, and does not set [`Pulled::covered`].
///
/// # Errors
/// If another node must answer.
pub(super) fn read_changes(cx: &mut Context<'_>, pull: &Pull) -> Result<Pulled, Refusal> {
    let cluster = cx.cluster;
    if cx.store.readiness(cluster).is_err() {
        return Err(Refusal::NotOwner);
    }
    if pull.epoch != cluster.epoch() {
        return Err(Refusal::OldEpoch);
    }
    if pull.placement != cx.catalog.bucket_config(cluster, &pull.bucket).placement {
        // The keys are in other partitions now. One of the two nodes does not know that yet.
        return Err(Refusal::OldEpoch);
    }
    let is_mine = |partition| serves_pull(cluster, pull, partition);
    if cx.store.replica.is_any_recovering()
        && !cluster
            .ring
            .partitions_where(|partition| cx.store.replica.is_recovering(partition) && is_mine(partition))
            .is_empty()
    {
        return Err(Refusal::Recovering);
    }
    strong::check_present(cx, pull)?;

    match &pull.from {
        PullFrom::End => Ok(empty_pull(place_in_log(cluster, cx.store.replica.log().end()))),
        PullFrom::Log(place) if pull.values.are_joined() && cx.store.witness.is_ahead_of_log(cluster, *place) => {
            Err(Refusal::Restored)
        }
        PullFrom::Log(place) if !cx.store.witness.knows_place(cluster, *place) => Err(Refusal::TooOld),
        PullFrom::Log(place) => match gaps_in_log(cluster, cx.store, pull, *place) {
            Some(gaps) => Ok(Pulled {
                gaps,
                ..empty_pull(place_in_log(cluster, cx.store.replica.log().end()))
            }),
            None => read_log(cx, pull, *place),
        },
        PullFrom::Keys(start) => read_keys(cx, pull, start),
    }
}

/// What [`read_changes`] will read that is not in memory.
pub(super) fn fetches_for(cluster: &Cluster, store: &Store, pull: &Pull, stage: Stage) -> Vec<Fetch> {
    let (replica, limit) = (&store.replica, pull.limit as usize);
    let is_mine = |partition| serves_pull(cluster, pull, partition);
    let is_wanted = |address: &Address| pull.part.positions().contains(&address.position) && is_mine(address.partition);
    match (&pull.from, stage) {
        (PullFrom::End, _) => Vec::new(),
        (PullFrom::Log(place), _)
            if !store.witness.knows_place(cluster, *place) || position_of(*place) >= replica.log().end() =>
        {
            Vec::new()
        }
        (PullFrom::Log(place), Stage::Names) => replica.disk().fetch_changes(position_of(*place), MAX_LOOKS),
        (PullFrom::Log(place), Stage::Objects) => {
            let from = position_of(*place);
            let logged = replica
                .changes()
                .read(&pull.bucket, pull.placement, &pull.prefix, from, MAX_LOOKS, &is_mine);
            let changes = logged.ok().flatten().into_iter().flat_map(|logged| logged.changes);
            let mut seen = BTreeSet::new();
            let addresses = changes
                .map(|change| change.address)
                .filter(|address| is_wanted(address) && seen.insert(address.position));
            replica.disk().fetch_keys(addresses.take(limit), MAX_DIGESTED_BYTES)
        }
        (PullFrom::Keys(start), Stage::Names) => {
            replica
                .disk()
                .fetch_listing(&pull.bucket, pull.placement, start.max(&pull.prefix), limit)
        }
        (PullFrom::Keys(start), Stage::Objects) => {
            let keys = list_for(cluster, store, pull, start).unwrap_or_default().keys;
            let address = |key| cluster.address(&pull.bucket, key, pull.placement).ok();
            replica
                .disk()
                .fetch_keys(keys.iter().filter_map(address).filter(is_wanted), MAX_DIGESTED_BYTES)
        }
    }
}

/// Whether this node serves the keys of a partition in a feed.
pub(super) fn serves_pull(cluster: &Cluster, pull: &Pull, partition: PartitionId) -> bool {
    cluster.topology().is_some_and(|topology| {
        let list = topology.preference_list(partition);
        list.is_owner(cluster.me()) && !pull.before.iter().any(|node| list.is_owner(*node))
    })
}

pub(super) fn place_in_log(cluster: &Cluster, position: LogPosition) -> LogPlace {
    LogPlace {
        incarnation: cluster.incarnation(),
        batch: position.batch,
        entry: position.entry,
    }
}

pub(super) fn empty_pull(until: LogPlace) -> Pulled {
    Pulled {
        events: Vec::new(),
        until,
        next_key: None,
        is_complete: true,
        covered: Vec::new(),
        gaps: Vec::new(),
        siblings_shown_by: None,
        lag: None,
        behind: None,
    }
}

/// The bucket's `conflicts`, if the event for this object would be another one after a change between `siblings` and `lww`.
pub(super) fn siblings_shown_by(cx: &Context<'_>, pull: &Pull, object: &Object) -> Option<ConflictPolicy> {
    let has_siblings = object.versions().len() > 1 && pull.values.are_shown();
    let policy = has_siblings.then(|| cx.catalog.bucket_config(cx.cluster, &pull.bucket).conflicts);
    policy.filter(|policy| !policy.is_typed())
}

/// All partitions whose log has a gap after this place. `None` if other sources close the gaps that matter.
fn gaps_in_log(cluster: &Cluster, store: &Store, pull: &Pull, from: LogPlace) -> Option<Vec<u32>> {
    let partitions = cluster.topology()?.ring().partitions();
    let gaps_from = |batch: u64| {
        let from = LogPosition { batch, entry: 0 };
        store.replica.log().gaps_from(from).filter(|partition| {
            let (first, last) = partitions.range(partition.index);
            partition.placement == pull.placement && pull.part.overlaps(first, last)
        })
    };
    let is_open = gaps_from(from.batch.max(pull.gaps_end)).any(|partition| serves_pull(cluster, pull, partition));
    is_open.then(|| gaps_from(from.batch).map(|partition| partition.index).collect())
}

fn read_log(cx: &mut Context<'_>, pull: &Pull, from: LogPlace) -> Result<Pulled, Refusal> {
    let cluster = cx.cluster;
    let is_wanted = |partition| serves_pull(cluster, pull, partition);
    let (log, from) = (cx.store.replica.changes(), position_of(from));
    let logged = log.read(&pull.bucket, pull.placement, &pull.prefix, from, MAX_LOOKS, &is_wanted);
    let logged = logged
        .map_err(|error| {
            cx.store.on_unreadable(cx.outbox, "changes", &error);
            Refusal::Damaged
        })?
        .ok_or(match pull.values {
            Values::Exported { .. } => Refusal::Trimmed,
            _ => Refusal::TooOld,
        })?;
    let mut pulled = empty_pull(place_in_log(cluster, logged.until));
    debug_assert!(
        logged.changes.iter().all(|change| change.until <= logged.until),
        "the next page begins after all entries of this one"
    );
    pulled.is_complete = logged.is_complete;
    let positions = pull.part.positions();
    let (mut sent, mut bytes) = (BTreeSet::new(), 0);
    let ends = logged.changes.iter().map(|change| (&change.address.key, change.until));
    let last: BTreeMap<&Key, LogPosition> = ends.filter(|_| logged.is_complete).gather();
    for change in &logged.changes {
        if !positions.contains(&change.address.position) || sent.contains(&change.address.key) {
            continue;
        }
        let object = read_for_feed(cx, &change.address)?;
        debug_assert!(
            change.address.key.as_bytes().starts_with(&pull.prefix),
            "rights may be limited to the prefix"
        );
        if is_echo(pull, change, &object) {
            continue;
        }
        let is_replaced = change.done == Done::Written && object.dots().all(|dot| !change.contains(dot));
        // A replaced write leaves its event to a later entry. But objects also show staged writes, whose entries are not in the log yet.
        let is_last = last.get(&change.address.key) == Some(&change.until) && !planted(Mutant::BusyKeySkipped);
        // A backup must hear of every write, even of one that has expired since.
        if is_replaced && !is_last && pull.values != Values::Objects {
            continue;
        }
        pulled.siblings_shown_by = pulled.siblings_shown_by.or(siblings_shown_by(cx, pull, &object));
        // The event comes again with the staged entry, and must have the same ID then.
        let staged = is_replaced.then(|| cx.store.replica.changes().last_staged(&change.address));
        let event = event_of(cx, pull, staged.flatten().as_ref().unwrap_or(change), object)?;
        bytes += size(&event);
        sent.insert(&change.address.key);
        pulled.events.push(event);
        if bytes >= MAX_BYTES || pulled.events.len() >= pull.limit as usize {
            (pulled.until, pulled.is_complete) = (place_in_log(cluster, change.until), false);
            break;
        }
    }
    if pull.placement.is_strong() && pulled.is_complete {
        strong::add_staged(cx, pull, &mut pulled)?;
    }
    if pull.values == Values::Objects {
        add_hidden_changes(cx, pull, &logged.changes, &mut pulled.events);
    }
    Ok(pulled)
}

/// Whether the entry would only tell a linked cluster what came from there.
fn is_echo(pull: &Pull, change: &LoggedChange, object: &Object) -> bool {
    let is_from_reader = matches!(pull.values, Values::Exported { receiver, .. } if object.knows_only(receiver));
    change.cause == Cause::Merge && is_from_reader && !planted(Mutant::EchoApplied)
}

/// The event of a log entry: the key's present state.
///
/// A version that has expired is still stored for about a minute. A reader that did not learn of it in time may have an older value,
/// which this version has replaced. So it learns now that the key has no value any more.
pub(super) fn event_of(
    cx: &Context<'_>,
    pull: &Pull,
    change: &LoggedChange,
    object: Object,
) -> Result<KeyEvent, Refusal> {
    debug_assert_eq!(change.address.bucket, pull.bucket, "a feed shows one bucket");
    let (cluster, catalog) = (cx.cluster, cx.catalog);
    if let Values::Exported { receiver, .. } = pull.values {
        return export_event(cluster, catalog, &change.address, object, receiver);
    }
    if pull.values == Values::Objects {
        return Ok(object_event(cluster, catalog, &change.address, object));
    }
    let event = state_event(cluster, catalog, pull, &change.address, &object);
    Ok(event.unwrap_or_else(|| {
        let reason = match change.done {
            Done::Removed | Done::Written if !object.has_values() => Removal::Deleted,
            _ => Removal::Expired,
        };
        let mut identity = change.address.scope();
        identity.extend(
            [change.actor.node, change.actor.incarnation, *change.counters.end()]
                .map(u64::to_be_bytes)
                .concat(),
        );
        let frontier = cx.store.frontiers.get(strong::group_of(&change.address));
        KeyEvent {
            key: change.address.key.clone(),
            id: xxh3_128(&identity),
            token: token_of(cluster, &change.address, &object),
            revision: frontier.map(|frontier| frontier.revision),
            state: KeyState::Absent { reason },
        }
    }))
}

/// The event with a key's present value. `None` if it has none.
pub(super) fn state_event(
    cluster: &Cluster,
    catalog: &Catalog,
    pull: &Pull,
    address: &Address,
    object: &Object,
) -> Option<KeyEvent> {
    let policy = catalog.bucket_config(cluster, &address.bucket).conflicts;
    let mut versions = if pull.placement.is_strong() {
        strong::shown(object, policy)
    } else {
        catalog
            .as_read(cluster, &address.bucket, object)
            .shown(cluster.wall_millis(), policy)
    };
    if versions.is_empty() {
        return None;
    }
    let etag = etag(&versions.iter().collect::<Vec<_>>());
    if pull.values == Values::LeftOut {
        versions.iter_mut().for_each(|version| version.value = Bytes::new());
    }
    let mut identity = address.scope();
    for dot in object.dots() {
        identity.extend(
            [dot.actor.node, dot.actor.incarnation, dot.counter]
                .map(u64::to_be_bytes)
                .concat(),
        );
    }
    Some(KeyEvent {
        key: address.key.clone(),
        id: xxh3_128(&identity),
        token: token_of(cluster, address, object),
        revision: versions[0].revision.map(NonZeroU64::get),
        state: KeyState::Present { etag, versions },
    })
}

/// A strong key has no context.
fn token_of(cluster: &Cluster, address: &Address, object: &Object) -> String {
    if address.partition.placement.is_strong() {
        String::new()
    } else {
        seal(cluster, address, object.context(), object.dots())
    }
}

/// The event for a linked cluster.
pub(super) fn export_event(
    cluster: &Cluster,
    catalog: &Catalog,
    address: &Address,
    object: Object,
    receiver: Origin,
) -> Result<KeyEvent, Refusal> {
    let own = origin(cluster, &address.bucket, address.partition.placement);
    let object = catalog.without_expired_owned(cluster, &address.bucket, object);
    let conflicts = catalog.bucket_config(cluster, &address.bucket).conflicts;
    let export = object.export(conflicts, own.map_err(|_| Refusal::NotOwner)?, receiver);
    Ok(bare_event(address, KeyState::Exported(Box::new(export))))
}

/// The event for a backup.
pub(super) fn object_event(cluster: &Cluster, catalog: &Catalog, address: &Address, object: Object) -> KeyEvent {
    let object = catalog.without_expired_owned(cluster, &address.bucket, object);
    bare_event(address, KeyState::Object(Box::new((object, HiddenChanges::default()))))
}

/// Links and backups need neither an ID nor a token.
pub(super) fn bare_event(address: &Address, state: KeyState) -> KeyEvent {
    KeyEvent {
        key: address.key.clone(),
        id: 0,
        token: String::new(),
        revision: None,
        state,
    }
}

pub(super) fn read_for_feed(cx: &mut Context<'_>, address: &Address) -> Result<Object, Refusal> {
    let is_strong = address.partition.placement.is_strong();
    if is_strong && !cx.store.copy_of(strong::group_of(address)).is_exact() {
        return Err(Refusal::Recovering);
    }
    debug_assert!(
        cx.cluster.ring.holds(address.partition),
        "a key that is not stored here would look deleted"
    );
    let object = cx.store.replica.read(address).map_err(|error| {
        cx.on_damaged_record(address.partition, &error);
        Refusal::Damaged
    })?;
    Ok(if is_strong { object.with_latest_only() } else { object })
}

pub(super) fn size(event: &KeyEvent) -> usize {
    let size = |version: &Version| version.value.len() + EVENT_BYTES;
    let values: usize = match &event.state {
        KeyState::Present { versions, .. } => versions.iter().map(size).sum(),
        KeyState::Exported(export) => export.versions().iter().map(|(_, version)| size(version)).sum(),
        KeyState::Object(both) => both.0.versions().iter().map(|(_, version)| size(version)).sum(),
        KeyState::Absent { .. } | KeyState::Digest(_) => 0,
    };
    EVENT_BYTES + event.key.as_bytes().len() + values
}
