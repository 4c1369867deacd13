//! Passes each request to its route, and refuses requests while the node is overloaded.

use std::{
    rc::Rc,
    time::{Duration, Instant},
};

use annulus_coordinator::Request;
use http::{HeaderMap, HeaderValue, Version, header, request::Parts};
use hyper::body::Incoming;

use crate::{
    activity::Phase,
    body::RequestBody,
    gate::Entered,
    metrics::Route,
    problem::{Handled, INVALID_HEADER, OVERLOADED, Problem},
    request_head,
    response::{Body, CONTEXT, META_PREFIX, Response, SESSION},
    routes::{
        accounts, batch, buckets, certificates, change, cluster, consumers, feed, follow, inspect, kv, links, list,
        operations, regions, replication, ring_changes, traffic,
    },
    state::{Connection, Service},
    target::{Target, Verb, not_allowed, refuse_dots},
    write_headers,
};

/// After a refusal, nothing more is read from the client for this time at most. It is shorter than the timeouts of most clients.
pub(crate) const LONGEST_SILENCE: Duration = Duration::from_secs(2);

/// Answers one request. Every error becomes a problem document.
pub(crate) async fn answer<S: Service>(connection: Rc<Connection<S>>, request: http::Request<Incoming>) -> Response {
    let began = Instant::now();
    let (head, body) = request.into_parts();
    connection.trace.begin(&head, began);
    let is_read = Verb::of(&head.method) == Verb::Get;
    let start_of_events = feed::start_of_events(&head);
    let version = head.version;
    let is_last = version == Version::HTTP_10 && !has_keep_alive(&head.headers);
    let sharing = connection.server.limits.sites.sharing(&head.headers);
    let body = RequestBody::new(body, Rc::clone(&connection.activity));
    let (route, handled) = check_and_dispatch(&connection, head, body).await;
    let status = handled.as_ref().map_or_else(Problem::status, Response::status);
    let mut response = handled.unwrap_or_else(|problem| match start_of_events {
        Some(start) if problem.is_likely_to_pass() => feed::come_back(start, &problem),
        _ => problem.into_response(),
    });
    if let Some(challenge) = connection.caller.challenge(status) {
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
    response
}

/// Whether an HTTP/1.0 client wants to use the connection again.
fn has_keep_alive(headers: &HeaderMap) -> bool {
    let lines = headers.get_all(header::CONNECTION).iter();
    let mut options = lines.flat_map(|line| line.to_str().unwrap_or_default().split(','));
    options.any(|option| option.trim().eq_ignore_ascii_case("keep-alive"))
}

async fn check_and_dispatch<S: Service>(
    connection: &Rc<Connection<S>>,
    head: Parts,
    body: RequestBody,
) -> (Route, Handled) {
    let sites = &connection.server.limits.sites;
    if let Err(problem) = request_head::check(&head, sites, &connection.activity) {
        connection.activity.cut_short();
        return (Route::None, Err(problem));
    }
    if let Some(response) = sites.answer_preflight(&head) {
        return (Route::None, Ok(response));
    }
    let target = Target::of(head.uri.path());
    if connection.server.security.has_tls()
        && let Err(problem) = Box::pin(check_caller(connection, &head, target.as_ref().ok())).await
    {
        discard(&head, body).await;
        connection.pause_if_limited();
        return (Route::None, Err(problem));
    }
    let target = match target {
        Ok(target) => target,
        Err(problem) => return (Route::None, Err(problem)),
    };
    // Strangers must not be able to fill the collector of traces.
    let is_stranger = target.is_public() && connection.identify().is_err();
    if !is_stranger
        && let Err(problem) = connection
            .trace
            .set_target(&target, &head, &connection.server.telemetry)
    {
        return (Route::None, Err(problem));
    }
    connection.note_request((!target.is_about_data()).then_some(&head));
    if let Target::Operation(operation) = target {
        // These routes have no limit: operators need them most when the node is overloaded.
        return (
            Route::Operations,
            operations::handle(connection, operation, &head).await,
        );
    }
    if let Err(problem) = check_own_headers(&head.headers) {
        return (Route::None, Err(problem));
    }
    let entered = if target.is_about_data() && connection.is_overloaded() {
        None
    } else {
        connection.server.gate.enter()
    };
    match entered {
        Some(entered) => dispatch(connection, target, head, body, entered).await,
        None => {
            let pause = connection.server.refuse();
            discard(&head, body).await;
            connection.activity.pause(pause.min(LONGEST_SILENCE));
            let problem = OVERLOADED
                .because("too many requests are in progress; nothing was done, so retry")
                .fact("outcome", "none")
                .retry_after(pause);
            (Route::None, Err(problem))
        }
    }
}

/// Refuses strangers before anything else is said about their request, and accounts beyond their limits.
async fn check_caller<S: Service>(
    connection: &Connection<S>,
    head: &Parts,
    target: Option<&Target>,
) -> Result<(), Problem> {
    if let Err(problem) = connection.caller.begin(head, &connection.server.security) {
        connection.activity.cut_short();
        return Err(connection.turn_away(head, problem).await);
    }
    if target.is_some_and(Target::is_public) {
        return Ok(());
    }
    connection.admit(head).await
}

/// Keeps the connection of a refused request usable, if that is cheap. A client that waits for `100 Continue` has sent no body.
async fn discard(head: &Parts, body: RequestBody) {
    if !head.headers.contains_key(header::EXPECT) {
        body.discard_if_short().await;
    }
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

async fn dispatch<S: Service>(
    connection: &Rc<Connection<S>>,
    target: Target,
    head: Parts,
    body: RequestBody,
    entered: Entered,
) -> (Route, Handled) {
    if let Err(problem) = write_headers::check(&head, &target) {
        return (Route::None, Err(problem));
    }
    let verb = Verb::of(&head.method);
    if let (Target::Key(bucket, _) | Target::Bucket(bucket), Verb::Put | Verb::Patch | Verb::Post) = (&target, verb)
        && let Err(problem) = refuse_dots(bucket)
    {
        return (Route::None, Err(problem));
    }
    match (target, verb) {
        (Target::Key(bucket, key), Verb::Get) => {
            (Route::ReadKey, kv::read(connection, bucket, key, head, entered).await)
        }
        (Target::Key(bucket, key), Verb::Put) => (Route::WriteKey, kv::put(connection, bucket, key, head, body).await),
        (Target::Key(bucket, key), Verb::Delete) => (Route::DeleteKey, kv::delete(connection, bucket, key, head).await),
        (Target::Key(bucket, key), Verb::Post) => (
            Route::WriteKey,
            Box::pin(change::post(connection, bucket, key, head, body)).await,
        ),
        // Less frequent routes are boxed, because every connection's future is as large as the largest route inside it.
        (Target::List(bucket), Verb::Get) => (Route::List, Box::pin(list::page(connection, bucket, head)).await),
        (Target::Changes(bucket), Verb::Get) => (
            Route::Changes,
            Box::pin(feed::read(connection, bucket, head, entered)).await,
        ),
        (Target::Batch, Verb::Post) => (
            Route::Batch,
            Box::pin(batch::run(connection, head, body, entered)).await,
        ),
        (Target::Bucket(bucket), verb @ (Verb::Get | Verb::Put | Verb::Patch | Verb::Delete)) => (
            Route::Buckets,
            Box::pin(buckets::one(connection, bucket, verb, head, body)).await,
        ),
        (Target::Buckets, Verb::Get) => (Route::Buckets, Box::pin(buckets::all(connection, head)).await),
        (Target::Consumer(name), verb @ (Verb::Get | Verb::Put | Verb::Delete)) => (
            Route::Consumers,
            Box::pin(consumers::one(connection, name, verb, head, body)).await,
        ),
        (Target::Consumers, Verb::Get) => (Route::Consumers, Box::pin(consumers::all(connection, head)).await),
        (Target::Link(name), verb @ (Verb::Get | Verb::Put | Verb::Post | Verb::Delete)) => (
            Route::Cluster,
            Box::pin(links::one(connection, name, verb, head, body)).await,
        ),
        (Target::Links, Verb::Get) => (Route::Cluster, Box::pin(links::all(connection, head)).await),
        (Target::Follow(bucket), Verb::Post) => (
            Route::Changes,
            Box::pin(follow::page(connection, bucket, head, body, entered)).await,
        ),
        (Target::Account(name), verb @ (Verb::Get | Verb::Put | Verb::Post | Verb::Delete)) => (
            Route::Accounts,
            Box::pin(accounts::one(connection, name, verb, head, body)).await,
        ),
        (Target::Accounts, Verb::Get) => (Route::Accounts, Box::pin(accounts::all(connection, head)).await),
        (Target::Revocation(serial), Verb::Put) => (
            Route::Accounts,
            Box::pin(certificates::revoke(connection, serial, head)).await,
        ),
        (Target::Revocations, Verb::Get) => (Route::Accounts, Box::pin(certificates::revoked(connection, head)).await),
        (Target::Security, Verb::Get) => (Route::Cluster, certificates::own(connection, &head)),
        (Target::Cluster, Verb::Get) => (Route::Cluster, Box::pin(cluster::members(connection, head)).await),
        (Target::Ring, Verb::Get) => (Route::Cluster, Box::pin(cluster::ring(connection, head)).await),
        (Target::RingPath(rest), Verb::Get) => {
            (Route::Cluster, Box::pin(cluster::locate(connection, rest, head)).await)
        }
        (Target::Explain(bucket, key), Verb::Get) => (
            Route::Cluster,
            Box::pin(inspect::key(connection, bucket, key, head)).await,
        ),
        (Target::Overview, Verb::Get) => (Route::Cluster, Box::pin(inspect::overview(connection, head)).await),
        (Target::Recording, Verb::Get) => (Route::Cluster, Box::pin(inspect::recording(connection, head)).await),
        (Target::Regions, Verb::Get) => (Route::Cluster, Box::pin(regions::all(connection, head)).await),
        (Target::Traffic, Verb::Get) => (Route::Cluster, Box::pin(traffic::all(connection, head)).await),
        (Target::Replication, Verb::Get) => (
            Route::Cluster,
            Box::pin(replication::ask(connection, Request::Replication, head)).await,
        ),
        (Target::Repair, Verb::Post) => (
            Route::Cluster,
            Box::pin(replication::ask(connection, Request::Repair, head)).await,
        ),
        (Target::RingPlan, Verb::Post) => (
            Route::Cluster,
            Box::pin(ring_changes::plan(connection, head, body)).await,
        ),
        (Target::RingChanges, verb @ (Verb::Get | Verb::Post)) => (
            Route::Cluster,
            Box::pin(ring_changes::all(connection, verb, head, body)).await,
        ),
        (Target::RingChange(id), verb @ (Verb::Get | Verb::Delete)) => (
            Route::Cluster,
            Box::pin(ring_changes::one(connection, id, verb, head)).await,
        ),
        (target, _) => (Route::None, Err(not_allowed(target.allowed()))),
    }
}
