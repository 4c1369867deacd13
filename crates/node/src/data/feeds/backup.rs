//! Serves the pages of a backup. It reads the change feed of a bucket, with objects instead of values.

use std::sync::Arc;
use std::time::Duration;

use annulus_coordinator::{
    Answer, BackedUp, BackedUpKey, BackupPage, ChangesPage, ChangesRequest, Event, Failure, KeyEvent, KeyState,
    MAX_CHANGES, Part, Reply, Since, Values,
};
use annulus_ring::Bucket;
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
    })))
}

fn backup_page(page: ChangesPage) -> BackupPage {
    let keys = page.events.into_iter().filter_map(|event| match event {
        Event::Key(KeyEvent {
            key,
            state: KeyState::Object(both),
            ..
        }) => {
            let (object, removals) = *both;
            Some(BackedUpKey { key, object, removals })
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
