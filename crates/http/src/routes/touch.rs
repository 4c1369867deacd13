//! `POST /v1/kv/{bucket}/{key}?op=touch`: changes when a value expires, without sending the value.
//!
//! It reads the value, and writes the same one on the condition that the key still has it. If another write has come in between, it begins again.
//! A strong bucket does it in one step.

use std::{
    rc::Rc,
    time::{Duration, Instant},
};

use annulus_coordinator::{
    Action, Condition, Found, KeyRequest, Level, Line, NewValue, Operation, Options, Transaction, refuse_quorums,
};
use annulus_ring::{Bucket, Key};
use http::{HeaderValue, StatusCode, request::Parts};

use super::{buckets, change, kv, strong};
use crate::{
    body::RequestBody,
    conditions::{self, WriteCondition},
    expiry::Past,
    headers::Session,
    idempotency::Keyed,
    parameters::{self, invalid},
    problem::{
        CONTENDED, DEADLINE_PASSED, Handled, INVALID_HEADER, Problem, UNRESOLVED_SIBLINGS, WRONG_OPERATION,
        condition_failed,
    },
    response,
    state::{Connection, Service},
};

/// Without `?timeout=`, no attempt begins after this time.
const LONGEST: Duration = Duration::from_secs(5);

pub(super) async fn run<S: Service>(
    connection: &Rc<Connection<S>>,
    bucket: Bucket,
    key: Key,
    head: Parts,
    body: RequestBody,
) -> Handled {
    let began = Instant::now();
    let (mut options, expiry) = parameters::touch_options(head.uri.query())?;
    let condition = conditions::of_write(&head.headers)?;
    if condition == WriteCondition::Node(Some(Condition::Absent)) {
        return Err(refused("if-none-match", "op=touch needs a value"));
    }
    if head.headers.contains_key(response::CONTEXT) {
        let detail = "op=touch does not support it; to touch only what you have read, send its ETag as If-Match";
        return Err(refused("annulus-context", detail));
    }
    change::refuse_meta(&head.headers)?;
    let session = Session::of(&head.headers)?;
    let keyed = Keyed::of(&head);
    drop(head);
    let server = &connection.server;
    let (sent, _held) = body.read(server.limits.max_value_bytes, &server.gate).await?;
    if !sent.is_empty() {
        return Err(invalid(
            "op",
            "touch keeps the stored value; to store another one, use PUT",
        ));
    }
    let config = buckets::declared(connection, &bucket).await?.map(|view| view.config);
    if config.as_ref().is_some_and(|config| config.conflicts.is_typed()) {
        return Err(only_for_values(&bucket));
    }
    if config.as_ref().is_some_and(|config| config.placement.is_strong()) {
        refuse_quorums(&options)?;
        let idempotency = match keyed {
            Some(keyed) => keyed.complete(connection, (&bucket, key.as_bytes()), b"").await?,
            None => None,
        };
        let (condition, refusal) = kv::resolve_condition(connection, condition, (&bucket, &key), options).await?;
        let Options { ttl, expires, .. } = expiry.add_anyway(options);
        let transaction = Transaction {
            bucket,
            lines: vec![Line {
                key,
                condition,
                action: Action::Touch,
                ttl,
                expires,
            }],
            timeout: options.timeout,
            idempotency: idempotency.as_deref().copied(),
        };
        return match refusal
            .map(|refusal| *refusal)
            .or_else(|| expiry.refusal(Past::Refused))
        {
            Some(refusal) => strong::refuse_line_unless_done(connection, transaction, session, refusal).await,
            None => strong::write(connection, transaction, session).await,
        };
    }
    if let Some(keyed) = keyed {
        keyed.check_bucket(connection, &bucket).await?;
    }
    if config.is_some_and(|config| config.w == Level::LocalQuorum) {
        // Only this level sees what another region has acknowledged alone.
        (options.r, options.w) = (Some(Level::EachQuorum), Some(Level::EachQuorum));
    }
    let end = began + options.timeout.unwrap_or(LONGEST);
    let mut outcome = "none";
    loop {
        let left = end.saturating_duration_since(Instant::now());
        if left.is_zero() {
            let detail = "others kept writing this key; retry";
            return Err(DEADLINE_PASSED.because(detail).fact("outcome", outcome));
        }
        let options = Options {
            timeout: options.timeout.map(|_| left),
            ..options
        };
        let found = kv::find(connection, (&bucket, &key), (options, session.clone())).await?;
        let value =
            only_value(&found, (&bucket, &key)).map_err(|problem| problem.in_region(found.region.as_deref()))?;
        check(&condition, &found)?;
        let expires = expiry.time();
        let options = expiry.add_to(options, Past::Refused)?;
        let operation = Operation::Write {
            value: Some(value),
            token: None,
            condition: Some(Condition::Touched(found.etag)),
        };
        let request = KeyRequest {
            bucket: bucket.clone(),
            key: key.clone(),
            operation,
            options,
            seen: None,
            idempotency: None,
        };
        match kv::write(connection, request, session.clone(), None).await {
            Err(problem) if problem.status() == StatusCode::PRECONDITION_FAILED => {}
            Err(problem) if problem.is(CONTENDED) => outcome = "unknown",
            Ok(mut response) => {
                response::expiry(Some(expires), response.headers_mut());
                return Ok(response);
            }
            handled => return handled,
        }
    }
}

fn refused(header: &'static str, why: &str) -> Problem {
    INVALID_HEADER
        .because(format!("{header}: {why}; nothing was done"))
        .fact("header", header)
}

/// Counters, sets and maps have no single value to write again. Without this, the answer would depend on whether the key exists.
fn only_for_values(bucket: &Bucket) -> Problem {
    WRONG_OPERATION
        .because(format!(
            "the keys of bucket {bucket} are counters, sets or maps, and op=touch is only for values"
        ))
        .fact("bucket", bucket.as_str())
}

/// The value to write again.
fn only_value(found: &Found, (bucket, key): (&Bucket, &Key)) -> Result<NewValue, Problem> {
    match &found.versions[..] {
        [] => Err(kv::no_such_key(bucket, key)
            .header(response::CONTEXT, response::token(found.token.clone()))
            .header(response::SIBLINGS, HeaderValue::from_static("0"))),
        [version] => Ok(NewValue {
            value: version.value.clone(),
            content_type: version.content_type.clone(),
            meta: version.meta.clone(),
        }),
        versions => {
            let detail = format!(
                "the key has {} values that were written concurrently; read it, merge them, and write the result with the \
                 Annulus-Context of that read, which can also set the expiry",
                versions.len()
            );
            Err(UNRESOLVED_SIBLINGS
                .because(detail)
                .fact("siblings", versions.len())
                .header(response::SIBLINGS, HeaderValue::from(versions.len())))
        }
    }
}

/// Checks the client's condition. The node only checks that the value is still the one that this has seen.
fn check(condition: &WriteCondition, found: &Found) -> Result<(), Problem> {
    let holds = match condition {
        WriteCondition::Node(Some(condition @ Condition::Match(etags))) if !etags.contains(&found.etag) => {
            return Err(conditions::failed(condition, Some(found.etag)));
        }
        WriteCondition::Node(_) => true,
        WriteCondition::UnmodifiedSince(date) => conditions::modified(&found.versions) <= *date,
    };
    if holds {
        Ok(())
    } else {
        Err(condition_failed(Some(found.etag)))
    }
}
