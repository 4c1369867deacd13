//! `GET /v1/changes/{bucket}`: the changes of a bucket, as a page, after waiting for the first one, or as a stream.

mod asked;
mod consumer;
mod format;
mod stream;

use std::{rc::Rc, sync::Arc, time::Duration};

use annulus_coordinator::{ChangesPage, ChangesRequest, Failure, Request, Since};
use annulus_gateway::{Entered, Held, LONGEST_WAIT, Transport as _, expect_page};
use annulus_ring::Bucket;
use bytes::Bytes;
use http::{HeaderName, HeaderValue, StatusCode, request::Parts};
use tokio::time::Instant;

pub(super) use self::asked::parse_part;
use self::{
    asked::{Asked, Mode},
    format::Format,
    stream::Stream,
};
use crate::{
    activity::Phase,
    headers,
    problem::{Handled, INVALID_HEADER, Problem},
    response::{self, Body, Response},
    state::Connection,
};

/// `GET /v1/changes/{bucket}`.
pub(crate) async fn read(connection: &Rc<Connection>, bucket: Bucket, head: Parts, entered: Entered) -> Handled {
    headers::refuse_session(&head.headers)?;
    if head.headers.contains_key(response::CONTEXT) {
        return Err(INVALID_HEADER.because("a feed has no Annulus-Context; send the token of the last page as `since`"));
    }
    let Asked {
        mut request,
        mode,
        consumer,
    } = Asked::of(bucket, &head)?;
    let format = Format::of(&head.headers);
    let start = format.start(&head.headers);
    drop(head);
    let is_named = consumer.is_some();
    if let Some(name) = consumer {
        consumer::resolve(connection, name, &mut request).await?;
    }
    let feeding = match mode {
        Mode::Page => None,
        Mode::Poll(_) | Mode::Stream(_) => Some(connection.enter_feed()?),
    };
    let mut memory = connection.gate().page()?;
    // The first page never waits. So an error can still set the HTTP status, and a stream with `since=now` begins with a token.
    let mut page = match connection.ask(Request::Changes(request.clone())).await {
        Err(Failure::FeedTokenTooOld { .. }) if is_named => return Err(consumer::too_old()),
        reply => expect_page(reply)?,
    };
    if feeding.is_some() {
        drop(entered);
    }
    let body = match (mode, feeding) {
        (Mode::Stream(heartbeat), Some(feeding)) => {
            request.wait = heartbeat;
            connection.activity.enter(Phase::Waiting);
            let stream = Stream::new(connection, request, &page, format, feeding, memory);
            Body::Stream(Box::pin(stream.after(start)))
        }
        (Mode::Poll(timeout), _) => {
            if page.events.is_empty() {
                memory = connection.gate().later_page();
            }
            page = first_change(connection, &mut request, page, timeout).await?;
            whole(connection, &request, &page, (format, start), memory)
        }
        _ => {
            // Without an event, a client takes the page for the last one.
            while page.events.is_empty() && page.has_more {
                request.since = Since::Token(page.token.clone());
                page = expect_page(connection.ask(Request::Changes(request.clone())).await)?;
            }
            whole(connection, &request, &page, (format, start), memory)
        }
    };
    let mut response = respond(body, format);
    response::served(page.served.as_ref(), response.headers_mut());
    Ok(response)
}

/// How each response to an `EventSource` of a browser begins that asks for changes. `None` for other requests.
pub(crate) fn start_of_events(head: &Parts) -> Option<Bytes> {
    let format = Format::ServerSentEvents;
    let is_for_events = head.uri.path().starts_with("/v1/changes/") && Format::of(&head.headers) == format;
    is_for_events.then(|| format.start(&head.headers))
}

/// The response with a problem. An `EventSource`, which has a `start`, is told to connect again later if that may help. After any other status
/// than `200`, it would never do so.
pub(crate) fn respond_to(start: Option<Bytes>, problem: Problem) -> Response {
    let Some(start) = start.filter(|_| problem.is_likely_to_pass()) else {
        return problem.into_response();
    };
    let format = Format::ServerSentEvents;
    let parts = [start, format.retry(problem.pause()), format.error(&problem)];
    respond(Body::full(parts.concat()), format)
}

fn respond(body: Body, format: Format) -> Response {
    let mut response = response::no_store(response::typed(StatusCode::OK, format.content_type(), body));
    // Otherwise nginx holds events back until it has several kilobytes of them.
    let buffering = HeaderName::from_static("x-accel-buffering");
    response.headers_mut().insert(buffering, HeaderValue::from_static("no"));
    response
}

/// Continues after `page` until there is an event, or `timeout` is over, or the node begins to stop.
async fn first_change(
    connection: &Rc<Connection>,
    request: &mut ChangesRequest,
    mut page: Arc<ChangesPage>,
    timeout: Duration,
) -> Result<Arc<ChangesPage>, Problem> {
    let deadline = Instant::now() + timeout;
    let mut is_over = false;
    while page.events.is_empty() && !is_over {
        request.since = Since::Token(page.token.clone());
        let left = deadline.saturating_duration_since(Instant::now());
        // A request that waits may share an earlier page. So it first reads up to the present.
        request.wait = if page.has_more {
            Duration::ZERO
        } else {
            left.min(LONGEST_WAIT)
        };
        let reply = connection.ask(Request::Changes(request.clone()));
        let Some(reply) = connection.wait_for(reply).await else {
            break;
        };
        page = expect_page(reply)?;
        // A page without events may only be a step towards the next event.
        is_over = left.is_zero() || (!page.has_more && request.wait == left);
    }
    Ok(page)
}

/// A body with one page.
fn whole(
    connection: &Connection,
    request: &ChangesRequest,
    page: &ChangesPage,
    (format, start): (Format, Bytes),
    memory: Held,
) -> Body {
    connection.server.metrics.feed_events(page.events.len());
    let events = format.events(page, &request.values, connection.gate().later_page());
    let parts: [Bytes; 3] = [start, events, format.token_of(page)];
    Body::full(memory.hold(parts.concat().into()))
}
