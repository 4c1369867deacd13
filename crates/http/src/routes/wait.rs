//! `GET /v1/kv/{bucket}/{key}?wait=…`: answers as soon as the value no longer matches `If-None-Match`, or when the time is over.

use std::{rc::Rc, time::Duration};

use annulus_coordinator::{
    ChangesPage, ChangesRequest, Event, Failure, KeyState, MAX_CHANGES, Part, Request, Since, Values,
};
use annulus_ring::{Bucket, Key};
use bytes::Bytes;
use http::StatusCode;
use tokio::time::Instant;

use super::{
    feed::{LONGEST_WAIT, expect_page, open},
    kv::Read,
};
use crate::{
    conditions::ReadConditions,
    gate::Entered,
    parameters::invalid,
    problem::{Handled, Problem},
    response::Response,
    state::{Connection, Service},
};

/// Pause before the next read, if the feed has shown a new value but the read has not found it. Some replicas may not have it yet.
const READ_AGAIN: Duration = Duration::from_millis(100);

pub(super) async fn until_changed<S: Service>(
    connection: &Rc<Connection<S>>,
    (bucket, key): (Bucket, Key),
    read: Read,
    wait: Duration,
    entered: Entered,
) -> Handled {
    if !read.conditions.has_known_values() {
        let detail = "it needs the header If-None-Match, with the ETag of the last response; one without a value has an ETag, too";
        return Err(invalid("wait", detail));
    }
    let server = &connection.server;
    let deadline = Instant::now() + wait;
    let answer = || read.clone().answer(connection, bucket.clone(), key.clone());
    let is_known = |response: &Response| match response.status() {
        StatusCode::NOT_FOUND => read.conditions.know_absence(),
        status => status == StatusCode::NOT_MODIFIED,
    };
    let response = answer().await?;
    if !is_known(&response) {
        return Ok(response);
    }
    let _feeding = open(server)?;
    let mut request = ChangesRequest {
        bucket: bucket.clone(),
        since: Since::Now,
        prefix: Bytes::copy_from_slice(key.as_bytes()),
        part: Part::WHOLE,
        values: Values::LeftOut,
        limit: MAX_CHANGES,
        wait: Duration::ZERO,
    };
    request.since = present(connection, &request).await?;
    // The value may have changed before the token.
    let mut response = answer().await?;
    drop(entered);
    let mut has_changed = false;
    while is_known(&response) {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            break;
        }
        request.wait = left.min(if has_changed { READ_AGAIN } else { LONGEST_WAIT });
        let reply = connection.ask(Request::Changes(request.clone()));
        let Some(reply) = connection.wait_for(reply).await else {
            break;
        };
        if let Err(Failure::FeedTokenTooOld { .. }) = reply {
            // The token is internal, so the client could not act on this failure.
            request.since = present(connection, &request).await?;
            response = answer().await?;
            continue;
        }
        let page = expect_page(reply)?;
        has_changed = differs(&page, &key, &read.conditions).unwrap_or(has_changed);
        if has_changed {
            response = answer().await?;
        } else if request.wait == left && page.events.is_empty() && !page.has_more {
            // The value may have expired, which the feed reports later.
            return answer().await;
        }
        request.since = Since::Token(page.token.clone());
    }
    Ok(response)
}

/// The present place in the feed of this request.
async fn present<S: Service>(connection: &Rc<Connection<S>>, request: &ChangesRequest) -> Result<Since, Problem> {
    let request = ChangesRequest {
        since: Since::Now,
        wait: Duration::ZERO,
        ..request.clone()
    };
    let page = expect_page(connection.ask(Request::Changes(request)).await)?;
    Ok(Since::Token(page.token.clone()))
}

/// Whether the key's last state in this page differs from what the client knows. `None` if the page does not have the key.
fn differs(page: &ChangesPage, key: &Key, conditions: &ReadConditions) -> Option<bool> {
    let mut events = page.events.iter().rev();
    events.find_map(|event| match event {
        Event::Key(event) if event.key == *key => Some(match event.state {
            KeyState::Present { etag, .. } => !conditions.know(etag),
            KeyState::Absent { .. } | KeyState::Exported(_) | KeyState::Digest(_) | KeyState::Object(_) => {
                !conditions.know_absence()
            }
        }),
        _ => None,
    })
}
