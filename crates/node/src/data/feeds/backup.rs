//! Serves the pages of a backup. It reads the change feed of a bucket, with objects instead of values.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use annulus_causality::Object;
use annulus_coordinator::{
    Answer, BackedUp, BackedUpKey, BackupPage, ChangesPage, ChangesRequest, Event, Failure, HiddenChanges, KeyEvent,
    KeyState, MAX_CHANGES, Part, Reply, Since, Values,
};
use annulus_mutants::{Mutant, planted};
use annulus_protocol::Pull;
use annulus_ring::{Bucket, Key};
use annulus_storage::{Cause, Done, LoggedChange};
use bytes::Bytes;

use super::follow::page_or_why_not;
use crate::catalog::origins::origin;
use crate::data::{Context, DataPath};
use crate::requester::Requester;

impl DataPath {
    pub(crate) fn start_backup_page(
        &mut self,
        cx: &mut Context<'_>,
        requester: Requester,
        bucket: Bucket,
        since: Option<String>,
    ) {
        let request = ChangesRequest {
            bucket,
            since: since.map_or(Since::Beginning, Since::Token),
            prefix: Bytes::new(),
            part: Part::WHOLE,
            values: Values::Objects,
            limit: MAX_CHANGES,
            wait: Duration::ZERO,
        };
        self.start_changes(cx, requester, request);
    }
}

/// Adds to each event the changes that its object does not show. Objects show staged writes, so those count too.
pub(super) fn add_hidden_changes(cx: &Context<'_>, pull: &Pull, changes: &[LoggedChange], events: &mut [KeyEvent]) {
    let mut states = BTreeMap::<&Key, &mut (Object, HiddenChanges)>::new();
    for event in events {
        if let KeyState::Object(state) = &mut event.state {
            states.insert(&event.key, state);
        }
    }
    let log = cx.store.replica.changes();
    let staged: Vec<LoggedChange> = log.staged(&pull.bucket, pull.placement).collect();
    for change in changes.iter().chain(&staged) {
        if let Some((object, hidden)) = states.get_mut(&change.address.key)
            && is_hidden(change, object)
            && !planted(Mutant::HiddenChangesLeftOut)
        {
            hidden.dots.insert_range(change.actor, change.counters.clone());
            hidden.logged_ms = hidden.logged_ms.max(change.logged_ms);
        }
    }
}

/// Whether the entry may be a client's change of which the object has no version.
fn is_hidden(change: &LoggedChange, object: &Object) -> bool {
    let shown = || object.dots().filter(|dot| change.contains(*dot)).count() as u64;
    match change.done {
        Done::Written => shown() <= change.counters.end() - change.counters.start(),
        Done::Removed | Done::Expired => change.cause != Cause::Incidental,
        Done::Unchanged => false,
    }
}

pub(super) fn backup_reply(cx: &Context<'_>, bucket: &Bucket, page: Result<Arc<ChangesPage>, Failure>) -> Reply {
    let cluster = cx.cluster;
    let config = cx.catalog.bucket_config(cluster, bucket);
    Ok(Answer::BackedUp(Box::new(BackedUp {
        page: page_or_why_not(page)?.map(backup_page),
        cluster: cluster.formed()?.id.to_string(),
        wall_ms: cluster.wall_millis(),
        origin: origin(cluster, bucket, config.placement)?,
        conflicts: config.conflicts,
        is_strong: config.placement.is_strong(),
        losses: cx.store.losses(),
        links: cx.catalog.links().times_of(bucket),
    })))
}

fn backup_page(page: ChangesPage) -> BackupPage {
    let keys = page.events.into_iter().filter_map(|event| match event {
        Event::Key(KeyEvent {
            key,
            state: KeyState::Object(both),
            ..
        }) => {
            let (object, hidden) = *both;
            Some(BackedUpKey { key, object, hidden })
        }
        _ => None,
    });
    BackupPage {
        keys: keys.collect(),
        token: page.token,
        has_more: page.has_more,
        complete_until_ms: page.complete_until_ms,
    }
}
