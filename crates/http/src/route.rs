//! Passes each request to its route, and refuses requests while the node is overloaded.

use std::{rc::Rc, time::Instant};

use annulus_api::routes::{Kind, Resource, Verb};
use annulus_gateway::{Entered, Purpose, Refusal, Shown};
use annulus_security::Token;
use http::{HeaderMap, HeaderValue, StatusCode, Version, header, request::Parts};
use hyper::body::Incoming;

use crate::{
    activity::Phase,
    body::RequestBody,
    lookup::Lookup as _,
    metrics::{Route, increment},
    problem::{Handled, INVALID_HEADER, Problem},
    request_head,
    response::{Body, CONTEXT, META_PREFIX, Response, SESSION},
    routes::{admin, backup, batch, change, feed, follow, kv, list, operations},
    state::Connection,
    target::{Named, Target, refuse_dots, verb_of},
    write_headers,
};

/// The audit log shows at most this much of a path.
const SHOWN_BYTES: usize = 200;

/// Answers one request. Every error becomes a problem document.
pub(crate) async fn answer(connection: Rc<Connection>, request: http::Request<Incoming>) -> Result<Response, !> {
    let began = Instant::now();
    let (mut head, body) = request.into_parts();
    connection.trace.begin(&head, began);
    let is_read = verb_of(&head.method) == Some(Verb::Get);
    let start_of_events = feed::start_of_events(&head);
    let version = head.version;
    let is_last = version == Version::HTTP_10 && !has_keep_alive(&head.headers);
    let sharing = connection.server.limits.sites.sharing(&head.headers);
    let body = RequestBody::new(body, Rc::clone(&connection.activity));
    let (route, mut handled) = check_and_dispatch(&connection, &mut head, body).await;
    // Pages of changes have a limit of their own, and operators must see why a node is overloaded.
    if let Ok(Body::Full(answer)) = handled.as_mut().map(Response::body_mut)
        && is_read
        && matches!(route, Route::ReadKey | Route::List)
    {
        match connection.gate().unsent(std::mem::take(answer)) {
            Ok(counted) => *answer = counted,
            Err(failure) => handled = Err(failure.into()),
        }
    }
    let status = handled.as_ref().map_or_else(Problem::status, Response::status);
    if handled.as_ref().is_err_and(Problem::is_overload) {
        increment(&connection.server.metrics.overloaded);
    }
    let mut response = handled.unwrap_or_else(|problem| feed::respond_to(start_of_events, problem));
    if connection.has_token()
        && let Some(challenge) = challenge(status)
    {
        response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
    }
    if is_read {
        // Without this, browsers and proxies guess how long a response stays valid. They would return old values, with old contexts.
        let revalidate = HeaderValue::from_static("no-cache");
        response
            .headers_mut()
            .entry(header::CACHE_CONTROL)
            .or_insert(revalidate);
        sharing.restrict(response.headers_mut());
    }
    sharing.describe(response.headers_mut());
    // In HTTP/1.0, a body of unknown length ends with the connection.
    let has_no_end = version == Version::HTTP_10 && matches!(response.body(), Body::Stream(_));
    if is_last || has_no_end || connection.activity.is_cut_short() || connection.server.is_ending() {
        response
            .headers_mut()
            .insert(header::CONNECTION, HeaderValue::from_static("close"));
        // Otherwise hyper adds `keep-alive` if an HTTP/1.0 client has sent it.
        *response.version_mut() = version;
    }
    let took = began.elapsed();
    connection.finish_trace(&mut response, took);
    // A read that waits for a change says nothing about how long reads take.
    let timed_as = if connection.trace.has_waited() {
        Route::Changes
    } else {
        route
    };
    connection.server.metrics.request(route, status.as_u16());
    connection.server.metrics.duration(timed_as, took);
    // A body that is produced while it is sent sets the phase itself.
    if !matches!(connection.activity.phase(), Phase::Stream | Phase::Waiting) {
        connection.activity.enter(Phase::Answering);
    }
    Ok(response)
}

/// `WWW-Authenticate` for a response that refuses the request's token (RFC 6750 §3).
fn challenge(status: StatusCode) -> Option<HeaderValue> {
    Some(HeaderValue::from_static(match status {
        StatusCode::UNAUTHORIZED => r#"Bearer realm="annulus", error="invalid_token""#,
        StatusCode::FORBIDDEN => r#"Bearer realm="annulus", error="insufficient_scope""#,
        _ => return None,
    }))
}

/// Whether an HTTP/1.0 client wants to use the connection again.
fn has_keep_alive(headers: &HeaderMap) -> bool {
    let lines = headers.get_all(header::CONNECTION).iter();
    let mut options = lines.flat_map(|line| line.to_str().unwrap_or_default().split(','));
    options.any(|option| option.trim().eq_ignore_ascii_case("keep-alive"))
}

async fn check_and_dispatch(connection: &Rc<Connection>, head: &mut Parts, body: RequestBody) -> (Route, Handled) {
    let sites = &connection.server.limits.sites;
    if let Err(problem) = request_head::check(head, sites, &connection.activity) {
        connection.activity.cut_short();
        return (Route::None, Err(problem));
    }
    if let Some(response) = sites.answer_preflight(head) {
        return (Route::None, Ok(response));
    }
    let target = Target::of(head.uri.path());
    if connection.server.gateway.has_tls()
        && let Err(refusal) = Box::pin(check_caller(connection, head, target.as_ref().ok())).await
    {
        return (Route::None, Err(refuse(connection, head, body, refusal).await));
    }
    let target = match target {
        Ok(target) => target,
        Err(problem) => return (Route::None, Err(problem)),
    };
    // Strangers must not be able to fill the collector of traces.
    let is_stranger = target.is_public() && !connection.is_known();
    if !is_stranger && let Err(problem) = connection.trace.set_target(&target, head, &connection.server.telemetry) {
        return (Route::None, Err(problem));
    }
    connection.note_request((!target.is_about_data()).then(|| audited(head)));
    if matches!(target.resource.kind(), Kind::Monitoring | Kind::Public) {
        return (Route::Operations, operations::handle(connection, &target, head).await);
    }
    if let Err(problem) = check_own_headers(&head.headers) {
        return (Route::None, Err(problem));
    }
    let purpose = if target.is_about_data() {
        Purpose::Data
    } else {
        Purpose::Operating
    };
    match connection.enter(purpose) {
        Ok(entered) => dispatch(connection, target, head, body, entered).await,
        Err(refusal) => (Route::None, Err(refuse(connection, head, body, refusal).await)),
    }
}

/// Refuses strangers before anything else is said about their request, and accounts beyond their limits.
async fn check_caller(connection: &Connection, head: &Parts, target: Option<&Target>) -> Result<(), Refusal> {
    let mut headers = head.headers.all(header::AUTHORIZATION);
    let shown = match (headers.next(), headers.next()) {
        (Some(only), None) => Token::hash_in(only.as_bytes()).map_or(Shown::Nothing, Shown::Token),
        (Some(_), Some(_)) => Shown::Several,
        (None, _) => Shown::Nothing,
    };
    connection.begin(shown, || audited(head)).await?;
    if target.is_some_and(Target::is_public) {
        return Ok(());
    }
    let admitted = connection.admit(|| audited(head)).await;
    if matches!(admitted, Ok(()) | Err(Refusal::AccountLimit { .. })) {
        connection.activity.note_known();
    }
    admitted
}

/// Keeps the connection of a refused request usable, if that is cheap.
async fn refuse(connection: &Connection, head: &Parts, body: RequestBody, refusal: Refusal) -> Problem {
    // A client that waits for `100 Continue` has sent no body.
    if !head.headers.contains_key(header::EXPECT) {
        body.discard_if_short().await;
    }
    if let Some(silence) = refusal.silence() {
        // The refused request's bytes do not count for its account. Otherwise each retry could exceed the limit again.
        connection.activity.received.take();
        connection.activity.pause(silence);
    }
    refusal.into()
}

/// What the audit log shows: the method, and the first three parts of the path. A key or a token may follow after them, or in the query.
fn audited(head: &Parts) -> String {
    let path = head.uri.path();
    let parts = if path.starts_with("/v1/cluster/") { 4 } else { 3 };
    let end = path.match_indices('/').nth(parts).map_or(path.len(), |(at, _)| at);
    let mut line = format!("{} {}", head.method, &path[..end]);
    let secret = line.find(Token::PREFIX).filter(|at| line.len() - at >= Token::BYTES);
    line.truncate(line.floor_char_boundary(secret.unwrap_or(SHOWN_BYTES).min(SHOWN_BYTES)));
    line
}

/// Refuses unknown `Annulus-*` headers. A write whose `Annulus-Context` is misspelt would replace values that its client
/// has not seen.
fn check_own_headers(headers: &HeaderMap) -> Result<(), Problem> {
    for name in headers.keys() {
        let is_own = name.as_str().starts_with("annulus-");
        if is_own && *name != CONTEXT && *name != SESSION && !name.as_str().starts_with(META_PREFIX) {
            let detail = format!(
                "there is no request header {name}; there are Annulus-Context, Annulus-Session and Annulus-Meta-*; \
                 nothing was done"
            );
            return Err(INVALID_HEADER.because(detail).fact("header", name.as_str()));
        }
    }
    Ok(())
}

async fn dispatch(
    connection: &Rc<Connection>,
    target: Target,
    head: &mut Parts,
    body: RequestBody,
    entered: Entered,
) -> (Route, Handled) {
    let checked = write_headers::check(head, target.resource).and_then(|()| target.verb(&head.method));
    let verb = match checked.and_then(|verb| check_name(&target, verb).map(|()| verb)) {
        Ok(verb) => verb,
        Err(problem) => return (Route::None, Err(problem)),
    };
    let route = label(target.resource, verb);
    let handled = match (target.resource, target.named) {
        (Resource::Key, Named::Key(bucket, key)) => match verb {
            Verb::Get => kv::read(connection, bucket, key, head, entered).await,
            Verb::Put => kv::put_or_delete(connection, bucket, key, head, Some(body)).await,
            Verb::Delete => kv::put_or_delete(connection, bucket, key, head, None).await,
            // The table has refused `PATCH`.
            Verb::Post | Verb::Patch => Box::pin(change::post(connection, bucket, key, take(head), body)).await,
        },
        // Less frequent routes are boxed, because every connection's future is as large as the largest route inside it.
        (Resource::Keys, Named::Bucket(bucket)) => Box::pin(list::page(connection, bucket, take(head))).await,
        (Resource::Changes, Named::Bucket(bucket)) => {
            Box::pin(feed::read(connection, bucket, take(head), entered)).await
        }
        (Resource::Batch, _) => Box::pin(batch::run(connection, take(head), body, entered)).await,
        (Resource::BackupPage, Named::Bucket(bucket)) => Box::pin(backup::page(connection, bucket, take(head))).await,
        (Resource::Inventory, _) => Box::pin(follow::inventory(connection, take(head), body)).await,
        (Resource::Follow, Named::Bucket(bucket)) => {
            Box::pin(follow::page(connection, bucket, take(head), body, entered)).await
        }
        (resource, named) => {
            Box::pin(admin::handle(
                connection,
                Target { resource, named },
                verb,
                take(head),
                body,
            ))
            .await
        }
    };
    (route, handled)
}

/// Moves the head out for a boxed route. The frequent routes borrow it, because each `async fn` would copy it twice.
fn take(head: &mut Parts) -> Parts {
    std::mem::replace(head, http::Request::new(()).into_parts().0)
}

/// Refuses new data in buckets whose names HTTP clients cannot send.
fn check_name(target: &Target, verb: Verb) -> Result<(), Problem> {
    let is_write =
        matches!(target.resource, Resource::Key | Resource::Bucket) && !matches!(verb, Verb::Get | Verb::Delete);
    target.bucket().filter(|_| is_write).map_or(Ok(()), refuse_dots)
}

/// What the metrics count a request as.
fn label(resource: Resource, verb: Verb) -> Route {
    match (resource, verb) {
        (Resource::Key, Verb::Get) => Route::ReadKey,
        (Resource::Key, Verb::Delete) => Route::DeleteKey,
        (Resource::Key, _) => Route::WriteKey,
        (Resource::Keys, _) => Route::List,
        (Resource::Changes | Resource::Follow | Resource::Inventory | Resource::Backup | Resource::BackupPage, _) => {
            Route::Changes
        }
        (Resource::Batch, _) => Route::Batch,
        (Resource::Bucket | Resource::Buckets, _) => Route::Buckets,
        (Resource::Consumer | Resource::Consumers, _) => Route::Consumers,
        (Resource::Account | Resource::Accounts | Resource::Revocation | Resource::Revocations, _) => Route::Accounts,
        _ => Route::Cluster,
    }
}
