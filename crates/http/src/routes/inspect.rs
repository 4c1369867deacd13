//! Looks inside: the copies of a key, what has happened lately, and the flight recorder.

use std::{rc::Rc, sync::Arc};

use annulus_api as api;
use annulus_coordinator::{Answer, EventsView, HistoryView, OwnerCopy, Request, VersionView};
use annulus_gateway::guarded;
use annulus_ring::{Bucket, Key};
use http::{StatusCode, request::Parts};

use super::{buckets::shown_conflicts, unexpected};
use crate::{
    parameters,
    problem::{Handled, OVERLOADED},
    recording,
    response::{self, Body},
    state::Connection,
};

/// Only the latest versions of an owner are listed. A set has one for each element.
const MAX_VERSIONS: usize = 1024;

/// `GET /v1/explain/{bucket}/{key}`.
pub(crate) async fn key(connection: &Rc<Connection>, bucket: Bucket, key: Key, head: Parts) -> Handled {
    parameters::none(head.uri.query())?;
    let request = Request::ExplainKey(bucket.clone(), key.clone());
    let Answer::Explanation(explanation) = connection.ask(request).await? else {
        return Err(unexpected());
    };
    let document = api::Explanation {
        bucket: bucket.as_str().to_owned(),
        key: api::JsonKey(key.as_bytes().to_vec()),
        partition: explanation.partition as usize,
        conflicts: shown_conflicts(explanation.conflicts),
        owners: explanation.owners.into_iter().map(owner).collect(),
        hints: explanation.hints,
        siblings: explanation.siblings,
        summary: explanation.summary,
    };
    Ok(response::json(StatusCode::OK, &document))
}

fn owner(copy: OwnerCopy) -> api::OwnerCopy {
    let versions_omitted = copy.versions.len().saturating_sub(MAX_VERSIONS);
    api::OwnerCopy {
        node: copy.node,
        region: copy.region,
        state: copy.state.as_str().to_owned(),
        versions: copy.versions.into_iter().skip(versions_omitted).map(version).collect(),
        versions_omitted,
        missing: copy.missing,
    }
}

fn version(version: VersionView) -> api::StoredVersion {
    api::StoredVersion {
        id: version.id,
        modified: response::time(version.modified_ms),
        bytes: version.bytes,
        written_by: version.written_by,
        expires: version.expires_ms.map(response::time),
        state: version.state.as_str().to_owned(),
    }
}

pub(super) fn history(view: HistoryView) -> api::History {
    let samples = view.samples.into_iter().map(|sample| api::LoadSample {
        time: response::time(sample.time_ms),
        nodes: sample.nodes,
        requests_per_second: sample.load.requests_per_second,
        errors_per_second: sample.load.errors_per_second,
        p50_ms: sample.load.p50_ms,
        p99_ms: sample.load.p99_ms,
    });
    api::History {
        step_seconds: view.step.as_secs(),
        missing: view.missing,
        samples: samples.collect(),
    }
}

pub(super) fn events(view: EventsView) -> api::ClusterEvents {
    let events = view.events.into_iter().map(|event| api::ClusterEvent {
        time: response::time(event.time_ms),
        kind: event.kind.to_owned(),
        nodes: event.nodes,
        what: event.what,
    });
    api::ClusterEvents {
        node: view.node,
        events: events.collect(),
    }
}

/// `GET /v1/recording`.
pub(crate) async fn recording(connection: &Rc<Connection>, head: Parts) -> Handled {
    parameters::none(head.uri.query())?;
    let busy = |_| OVERLOADED.because("other recordings are being sent; try again");
    let permit = Arc::clone(&connection.server.telemetry.recordings)
        .try_acquire_owned()
        .map_err(busy)?;
    let Answer::Recording(recording) = connection.ask(Request::Recording).await? else {
        return Err(unexpected());
    };
    // This takes a tenth of a second, and the node may run on this thread. A recording counts as being sent until its memory is freed.
    let lines = tokio::task::spawn_blocking(move || guarded(recording::json_lines(&recording).into(), permit));
    let lines = Body::full(lines.await.map_err(|_| unexpected())?);
    Ok(response::typed(StatusCode::OK, "application/x-ndjson", lines))
}
