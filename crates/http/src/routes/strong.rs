//! Writes of one key of a strong bucket that the node gets as a transaction, because a request about a key cannot express them.

use std::rc::Rc;

use annulus_coordinator::{Action, Failure, KeyRequest, Line, LineResult, Transacted, Transaction};
use annulus_gateway::{Refusal, Session};
use annulus_ring::{Bucket, Key};
use http::{StatusCode, request::Parts};

use super::{kv, unexpected};
use crate::{
    headers,
    parameters::{self, invalid},
    problem::Handled,
    response::{self, Body},
    state::Connection,
};

/// `POST /v1/kv/{bucket}/{key}?op=forget`.
pub(super) async fn forget(connection: &Rc<Connection>, bucket: Bucket, key: Key, head: &Parts) -> Handled {
    let [_, after, until] = parameters::parse(head.uri.query(), ["op", "after", "until"])?;
    let revision = |name, given: Option<&[u8]>| {
        let revision = given.and_then(|given| str::from_utf8(given).ok()?.parse().ok());
        revision.ok_or_else(|| invalid(name, "op=forget needs a revision here"))
    };
    let (after, until) = (
        revision("after", after.as_deref())?,
        revision("until", until.as_deref())?,
    );
    let line = Line {
        key: key.clone(),
        condition: None,
        action: Action::Forget(after, until),
        ttl: None,
        expires: None,
    };
    let transaction = Transaction {
        bucket: bucket.clone(),
        lines: vec![line],
        timeout: None,
        idempotency: None,
    };
    let session = headers::session(&head.headers)?;
    respond(connection.transact_line(transaction).await, (&bucket, &key), session)
}

/// Refuses a write because of the time, or of what the key holds now, unless it is the retry of a write that was done.
pub(super) async fn first_answer(
    connection: &Rc<Connection>,
    request: KeyRequest,
    refusal: Failure,
) -> Result<Transacted, Refusal> {
    let (bucket, timeout) = (request.bucket.clone(), request.options.timeout);
    let idempotency = request.idempotency.as_deref().copied();
    // A strong bucket would refuse any other request.
    let Ok(line) = Line::of(request) else {
        return Err(refusal.into());
    };
    let transaction = Transaction {
        bucket,
        lines: vec![line],
        timeout,
        idempotency,
    };
    connection.first_answer(transaction, refusal).await
}

/// The response to a transaction with one line.
pub(super) fn respond(
    transacted: Result<Transacted, Refusal>,
    (bucket, key): (&Bucket, &Key),
    session: Session,
) -> Handled {
    let transacted = transacted.map_err(|refusal| kv::about(refusal.into(), bucket, key))?;
    let mut response = response::new(StatusCode::NO_CONTENT, Body::empty());
    match &transacted.results[..] {
        [LineResult::Written { expires }] => response::expiry(*expires, response.headers_mut()),
        [LineResult::Counted(count)] => response::count(count, response.headers_mut()),
        [LineResult::Absent] => {
            response = kv::no_such_key(bucket, key).into_response();
            response.headers_mut().insert(response::SIBLINGS, 0.into());
        }
        _ => return Err(unexpected()),
    }
    response::revision(transacted.revision.unwrap_or(0), response.headers_mut());
    headers::echo(session, response.headers_mut());
    Ok(response)
}
