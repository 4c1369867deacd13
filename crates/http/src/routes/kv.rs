//! GET, HEAD, PUT and DELETE of one key. For POST see [`super::change`].

use std::rc::Rc;

use annulus_causality::{Version, revision_of};
use annulus_coordinator::{Answer, Condition, Failure, Found, KeyRequest, NewValue, Operation, Options, Written};
use annulus_gateway::{Entered, Past, Session, Watcher, WriteCondition, key_request};
use annulus_ring::{Bucket, Key};
use http::{HeaderValue, StatusCode, header, request::Parts};

use super::{strong, unexpected};
use crate::{
    body::RequestBody,
    conditions::{self, ReadConditions, Verdict},
    headers,
    idempotency::{Keyed, complete},
    lookup::Lookup as _,
    parameters::{self, ReadParameters, Wanted, invalid},
    problem::{self, Handled, INVALID_CONTEXT, NO_SUCH_KEY, NOT_IN_RANGE, Problem, json_bytes},
    range::WantedRange,
    response::{self, Body, Response},
    siblings::{self, Form},
    state::Connection,
};

/// `GET` and `HEAD /v1/kv/{bucket}/{key}`.
pub(crate) async fn read(
    connection: &Rc<Connection>,
    bucket: Bucket,
    key: Key,
    head: &mut Parts,
    entered: Entered,
) -> Handled {
    let ReadParameters { options, wanted, wait } = parameters::of_read(head.uri.query())?;
    let read = Read {
        conditions: ReadConditions::of(&head.headers)?,
        session: headers::session(&head.headers)?,
        form: Form::of(&head.headers),
        range: WantedRange::of(head),
        has_context: head.headers.has(response::CONTEXT),
        options,
        wanted,
    };
    response::recycle(head);
    match wait {
        None => read.answer(connection, bucket, key).await,
        Some(_) if !read.conditions.has_known_values() => {
            let detail = "it needs the header If-None-Match, with the ETag of the last response; one without a value has an ETag, too";
            Err(invalid("wait", detail))
        }
        Some(wait) => {
            let address = (&bucket, &key);
            Box::pin(connection.until_changed(address, Watching(read, connection, address), wait, entered)).await
        }
    }
}

/// A read with `?wait=`. It is answered as soon as the value no longer matches `If-None-Match`.
struct Watching<'a>(Read, &'a Rc<Connection>, (&'a Bucket, &'a Key));

impl Watcher for Watching<'_> {
    type Response = Response;
    type Error = Problem;

    async fn read(&self) -> Handled {
        let Watching(read, connection, (bucket, key)) = self;
        read.clone()
            .answer(connection, Bucket::clone(bucket), Key::clone(key))
            .await
    }

    fn is_known(&self, response: &Response) -> bool {
        match response.status() {
            StatusCode::NOT_FOUND => self.knows(None),
            status => status == StatusCode::NOT_MODIFIED,
        }
    }

    fn knows(&self, etag: Option<u128>) -> bool {
        let conditions = &self.0.conditions;
        etag.map_or_else(|| conditions.know_absence(), |etag| conditions.know(etag))
    }
}

/// What a client wants to know about a key.
#[derive(Clone)]
struct Read {
    conditions: ReadConditions,
    session: Session,
    form: Form,
    range: Option<WantedRange>,
    /// Eventual buckets ignore `Annulus-Context` in a read, and strong ones refuse it.
    has_context: bool,
    options: Options,
    wanted: Wanted,
}

impl Read {
    /// Reads the key once.
    async fn answer(self, connection: &Rc<Connection>, bucket: Bucket, key: Key) -> Handled {
        let mut request = key_request((&bucket, &key), Operation::Get, self.options);
        let turns = &connection.gate().read_turns;
        let turn = if turns.are_needed() {
            Some(Box::pin(turns.wait(&mut request.options.timeout)).await?)
        } else {
            None
        };
        let mut answer = ask(connection, self.session, request).await;
        let session = take_session(&mut answer);
        match &mut answer {
            Ok(Answer::Found(found)) => turns.end(turn, &mut found.versions),
            // A failure says nothing about the size of values.
            _ => drop(turn),
        }
        match answer {
            Ok(Answer::Found(found)) if self.has_context && revision_of(found.etag).is_some() => {
                let problem = INVALID_CONTEXT.because("a strong bucket has no Annulus-Context; leave it out");
                Err(about(problem, &bucket, &key))
            }
            Ok(Answer::Found(found)) => {
                let is_stale = self.options.is_stale && revision_of(found.etag).is_some();
                let mut response = respond(found, &self.conditions, (self.form, self.wanted), (&bucket, &key));
                if let Some(range) = self.range.filter(|_| self.wanted != Wanted::Exact) {
                    response = cut(response, &range);
                }
                if is_stale {
                    response
                        .headers_mut()
                        .insert(response::STALE, HeaderValue::from_static("true"));
                }
                if let Some(token) = session {
                    response.headers_mut().insert(response::SESSION, token);
                }
                Ok(response)
            }
            Ok(_) => Err(unexpected()),
            Err(problem) => Err(about(problem, &bucket, &key)),
        }
    }
}

/// Sends the request to the node.
///
/// An `async fn` would copy the request into its future, and out again.
#[inline]
pub(super) fn ask(
    connection: &Rc<Connection>,
    session: Session,
    request: KeyRequest,
) -> impl Future<Output = Result<Answer, Problem>> {
    let condition = match &request.operation {
        Operation::Write { condition, .. } => condition.clone(),
        _ => None,
    };
    let continues_session = matches!(session, Session::Token(_));
    let reply = connection.ask(session.with(request));
    async move {
        reply
            .await
            .map_err(|failure| problem_of(failure, condition, continues_session))
    }
}

pub(super) fn problem_of(failure: Failure, condition: Option<Condition>, continues_session: bool) -> Problem {
    match (failure, condition) {
        (Failure::ConditionFailed { etag, region }, Some(condition)) => {
            conditions::failed(&condition, etag).in_region(region.as_deref())
        }
        (Failure::ConditionFailed { etag, .. }, None) => problem::condition_failed(etag).advise(
            "the counter has changed since this Annulus-Context was read; read it again, or delete it without a context",
        ),
        (failure @ Failure::QuorumUnreachable { .. }, _) if continues_session => Problem::from(failure)
            .advise("a long session can require more replicas; a new one (`Annulus-Session: new`) does not, but may read older values"),
        (failure, _) => failure.into(),
    }
}

/// In a session, takes the value of `Annulus-Session` out of the answer.
fn take_session(answer: &mut Result<Answer, Problem>) -> Option<HeaderValue> {
    let Ok(Answer::InSession { token, answer: inner }) = answer else {
        return None;
    };
    let token = response::token(std::mem::take(token));
    *answer = Ok(std::mem::replace(inner, Answer::Dropped));
    Some(token)
}

fn respond(
    found: Found,
    conditions: &ReadConditions,
    (form, wanted): (Form, Wanted),
    address: (&Bucket, &Key),
) -> Response {
    // A single value has one form only.
    let has_forms = found.versions.len() > 1 && wanted == Wanted::All;
    let form = if has_forms { form } else { Form::Json };
    let mut response = match (&found.versions[..], conditions.judge(found.etag, form, &found.versions)) {
        // Conditions do not count if the request fails without them (RFC 9110 §13.2.1).
        ([], _) => no_such_key(address.0, address.1).into_response(),
        (_, Verdict::Failed) => conditions.explain(found.etag).into_response(),
        (versions, Verdict::NotModified) => not_modified(versions),
        (_, Verdict::Send) if wanted == Wanted::Exact => siblings::exact(&found),
        ([version], Verdict::Send) => one(version),
        (versions, Verdict::Send) if wanted == Wanted::Latest => {
            let latest = versions.iter().max_by_key(|version| version.modified);
            one(latest.expect("there are several"))
        }
        (versions, Verdict::Send) => siblings::respond(versions, found.etag, form),
    };
    // A cache keeps each header that a `304` does not replace.
    let updates_cache = response.status() == StatusCode::NOT_MODIFIED && found.region.is_some();
    let headers = response.headers_mut();
    if has_forms {
        headers.insert(header::VARY, HeaderValue::from_static("accept"));
    }
    headers.insert(response::SIBLINGS, count(found.versions.len()));
    headers.insert(response::REPLICAS, response::replicas(found.answered, found.n));
    response::region(found.region.as_deref(), headers);
    if found.behind.is_some() || updates_cache {
        let behind = found.behind.unwrap_or_default();
        headers.insert(response::BEHIND, HeaderValue::from(behind.as_secs()));
    }
    if found.unconfirmed > 0 {
        headers.insert(response::UNCONFIRMED, HeaderValue::from(u16::from(found.unconfirmed)));
    }
    if let Some(revision) = revision_of(found.etag) {
        response::revision(revision, headers);
    } else {
        headers.insert(header::ETAG, form.etag(found.etag));
        headers.insert(response::CONTEXT, response::token(found.token));
    }
    response
}

/// A cache updates the headers of its copy with these. `op=touch` changes when a value expires, but not its entity tag.
fn not_modified(versions: &[Version]) -> Response {
    let mut response = response::new(StatusCode::NOT_MODIFIED, Body::empty());
    if let Some(latest) = versions.iter().max_by_key(|version| version.modified) {
        response::date(latest, response.headers_mut());
    }
    response
}

fn one(version: &Version) -> Response {
    let mut response = response::new(StatusCode::OK, Body::full(version.value.clone()));
    response::describe(version, response.headers_mut());
    // Browsers must use the stored content type instead of guessing one from the bytes.
    let nosniff = HeaderValue::from_static("nosniff");
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, nosniff);
    if can_run_scripts(response::content_type(version)) {
        let sandbox = HeaderValue::from_static("sandbox");
        response.headers_mut().insert(header::CONTENT_SECURITY_POLICY, sandbox);
    }
    // hyper adds this header for all other bodies, also in responses to HEAD.
    if version.value.is_empty() {
        let none = HeaderValue::from_static("0");
        response.headers_mut().insert(header::CONTENT_LENGTH, none);
    }
    response
}

/// Whether browsers run scripts in a document of this type. These must not run in the node's origin, where they could read and write all data.
///
/// All of the text counts, because some browsers take a type after a comma for the real one.
fn can_run_scripts(content_type: &str) -> bool {
    let text = content_type.as_bytes();
    // All of them end with an `l`. Most types have none or one.
    memchr::memchr2_iter(b'l', b'L', text).any(|last| {
        let ends_with = |part: &[u8]| {
            let start = (last + 1).checked_sub(part.len());
            start.is_some_and(|start| text[start..=last].eq_ignore_ascii_case(part))
        };
        ends_with(b"html") || ends_with(b"xml") || ends_with(b"xsl")
    })
}

/// Sends only a part of a single value.
fn cut(mut response: Response, range: &WantedRange) -> Response {
    let etag = response.headers().get(header::ETAG);
    let is_wanted = response.status() == StatusCode::OK && etag.is_none_or(|etag| range.is_of(etag.as_bytes()));
    let Body::Full(value) = response.body() else {
        return response;
    };
    if !is_wanted {
        return response;
    }
    let length = value.len();
    let Some(bytes) = range.within(length) else {
        let problem = NOT_IN_RANGE
            .because(format!("it has {length} bytes"))
            .fact("length", length);
        let region = response.headers().get(response::REGION);
        return problem
            .in_region(region.and_then(|region| region.to_str().ok()))
            .header(header::CONTENT_RANGE, content_range(&format!("*/{length}")))
            .into_response();
    };
    let part = value.slice(bytes.clone());
    let described = content_range(&format!("{}-{}/{length}", bytes.start, bytes.end - 1));
    response.headers_mut().insert(header::CONTENT_RANGE, described);
    *response.status_mut() = StatusCode::PARTIAL_CONTENT;
    *response.body_mut() = Body::Full(part);
    response
}

fn content_range(range: &str) -> HeaderValue {
    HeaderValue::from_str(&format!("bytes {range}")).expect("digits and punctuation")
}

fn count(siblings: usize) -> HeaderValue {
    match siblings {
        0 => HeaderValue::from_static("0"),
        1 => HeaderValue::from_static("1"),
        more => HeaderValue::from(more),
    }
}

/// Adds the bucket and key to a problem, because people who collect problem documents do not see the requests.
pub(super) fn about(problem: Problem, bucket: &Bucket, key: &Key) -> Problem {
    problem
        .fact("bucket", bucket.as_str())
        .fact("key", json_bytes(key.as_bytes()))
}

pub(crate) fn no_such_key(bucket: &Bucket, key: &Key) -> Problem {
    let detail = format!("bucket {bucket} has no value for this key");
    NO_SUCH_KEY
        .because(detail)
        .fact("bucket", bucket.as_str())
        .fact("key", json_bytes(key.as_bytes()))
}

/// `PUT /v1/kv/{bucket}/{key}`, which has a `body`, and `DELETE`.
pub(crate) async fn put_or_delete(
    connection: &Rc<Connection>,
    bucket: Bucket,
    key: Key,
    head: &mut Parts,
    body: Option<RequestBody>,
) -> Handled {
    let (options, expiry) = match body {
        Some(_) => parameters::put_options(head.uri.query())?,
        None => (parameters::options(head.uri.query())?, None),
    };
    let condition = conditions::of_write(&head.headers)?;
    let token = headers::context(&head.headers)?;
    let session = headers::session(&head.headers)?;
    let mut value = match body {
        Some(_) => Some(NewValue {
            value: Default::default(),
            content_type: headers::content_type(&head.headers)?,
            meta: headers::meta(&head.headers)?,
        }),
        None => None,
    };
    let keyed = Keyed::of(head);
    response::recycle(head);
    let _held;
    if let (Some(body), Some(new)) = (body, &mut value) {
        (new.value, _held) = body.read(connection.max_value_bytes(), connection.gate()).await?;
    }
    let sent = value.as_ref().map_or(&[][..], |new| &new.value);
    let idempotency = match keyed {
        keyed @ Some(_) => Box::pin(complete(keyed, connection, (&bucket, key.as_bytes()), sent)).await?,
        None => None,
    };
    let (condition, refusal) = resolve_condition(connection, condition, (&bucket, &key), options).await?;
    let refusal = refusal.or_else(|| {
        expiry?
            .refusal(Past::of(token.as_deref(), condition.as_ref()))
            .map(Box::new)
    });
    let request = KeyRequest {
        bucket,
        key,
        operation: Operation::Write {
            value,
            token,
            condition,
        },
        options: expiry.map_or(options, |expiry| expiry.add_to(options)),
        seen: None,
        idempotency,
    };
    write(connection, request, session, refusal).await
}

/// The condition that the node checks, or the refusal of a date that does not hold.
async fn resolve_condition(
    connection: &Rc<Connection>,
    condition: WriteCondition,
    address: (&Bucket, &Key),
    options: Options,
) -> Result<(Option<Condition>, Option<Box<Failure>>), Problem> {
    match condition {
        WriteCondition::Node(condition) => Ok((condition, None)),
        // Boxed, because it is rare.
        WriteCondition::UnmodifiedSince(date) => {
            match Box::pin(connection.unmodified_since(date, address, options)).await {
                Ok((condition, refusal)) => Ok((condition, refusal.map(Box::new))),
                Err(refusal) => Err(about(refusal.into(), address.0, address.1)),
            }
        }
    }
}

/// Does a write. With a `refusal`, only the retry of a write that was done succeeds.
pub(super) async fn write(
    connection: &Rc<Connection>,
    request: KeyRequest,
    session: Session,
    refusal: Option<Box<Failure>>,
) -> Handled {
    let (bucket, key) = (request.bucket.clone(), request.key.clone());
    if let Some(refusal) = refusal {
        let transacted = Box::pin(strong::first_answer(connection, request, *refusal)).await;
        return strong::respond(transacted, (&bucket, &key), session);
    }
    written(ask(connection, session, request).await, (&bucket, &key))
}

/// The response to a write.
#[inline]
pub(super) fn written(mut answer: Result<Answer, Problem>, (bucket, key): (&Bucket, &Key)) -> Handled {
    let session = take_session(&mut answer);
    match answer {
        Ok(Answer::Written(written)) => {
            let mut response = no_content(written);
            if let Some(token) = session {
                response.headers_mut().insert(response::SESSION, token);
            }
            Ok(response)
        }
        Ok(_) => Err(unexpected()),
        Err(problem) => Err(about(problem, bucket, key)),
    }
}

fn no_content(written: Written) -> Response {
    let mut response = response::new(StatusCode::NO_CONTENT, Body::empty());
    let headers = response.headers_mut();
    if let Some(revision) = written.revision {
        response::revision(revision, headers);
    } else {
        headers.insert(response::CONTEXT, response::token(written.token));
    }
    headers.insert(response::REPLICAS, response::replicas(written.answered, written.n));
    response::region(written.region.as_deref(), headers);
    if written.fallbacks > 0 {
        headers.insert(response::FALLBACKS, HeaderValue::from(u16::from(written.fallbacks)));
    }
    if written.unconfirmed > 0 {
        headers.insert(response::UNCONFIRMED, HeaderValue::from(u16::from(written.unconfirmed)));
    }
    if let Some(count) = written.count {
        response::count(&count, headers);
    }
    response
}
