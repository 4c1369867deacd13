//! Writes of one key of a strong bucket that the node gets as a transaction, because a request about a key cannot express them.

use std::rc::Rc;

use annulus_coordinator::{Answer, Condition, Failure, KeyRequest, Line, LineResult, Request, Transacted, Transaction};
use annulus_ring::{Bucket, Key};
use http::StatusCode;

use super::{kv, unexpected};
use crate::{
    conditions,
    headers::Session,
    problem::{self, Handled, Problem},
    response::{self, Body},
    state::{Connection, Service},
};

/// Sends a transaction with one line.
pub(super) async fn write<S: Service>(
    connection: &Rc<Connection<S>>,
    transaction: Transaction,
    session: Session,
) -> Handled {
    let (bucket, Line { key, condition, .. }) = (transaction.bucket.clone(), &transaction.lines[0]);
    let (key, condition) = (key.clone(), condition.clone().unwrap_or(Condition::Exists));
    let problem = match connection.ask(Request::Transaction(Box::new(transaction))).await {
        Ok(Answer::Transacted(transacted)) => return respond(&transacted, (&bucket, &key), session),
        Ok(_) => unexpected(),
        Err(Failure::LineFailed { revision, .. }) => conditions::failed(&condition, revision.map(u128::from)),
        Err(failure) => failure.into(),
    };
    Err(kv::about(problem, &bucket, &key))
}

/// Refuses a write because of the time, or of what the key holds now. But if it is a retry, the first attempt may have been done. So the node
/// gets it with a condition that never holds, and answers from its memory if it can.
pub(super) async fn refuse_unless_done<S: Service>(
    connection: &Rc<Connection<S>>,
    request: KeyRequest,
    session: Session,
    refusal: Problem,
) -> Handled {
    let (bucket, timeout) = (request.bucket.clone(), request.options.timeout);
    let idempotency = request.idempotency.as_deref().copied();
    match Line::of(request) {
        Ok(line) => {
            let transaction = Transaction {
                bucket,
                lines: vec![line],
                timeout,
                idempotency,
            };
            refuse_line_unless_done(connection, transaction, session, refusal).await
        }
        Err(_) => Err(refusal),
    }
}

/// Like [`refuse_unless_done`], for a transaction with one line.
pub(super) async fn refuse_line_unless_done<S: Service>(
    connection: &Rc<Connection<S>>,
    mut transaction: Transaction,
    session: Session,
    refusal: Problem,
) -> Handled {
    if transaction.idempotency.is_none() {
        return Err(refusal);
    }
    transaction.lines[0].condition = Some(Condition::Match(Vec::new()));
    let (bucket, key) = (transaction.bucket.clone(), transaction.lines[0].key.clone());
    match connection.ask(Request::Transaction(Box::new(transaction))).await {
        Ok(Answer::Transacted(transacted)) => respond(&transacted, (&bucket, &key), session),
        Ok(_) => Err(unexpected()),
        Err(Failure::LineFailed { revision, .. }) if refusal.status() == StatusCode::PRECONDITION_FAILED => {
            Err(problem::condition_failed(revision.map(u128::from)))
        }
        // The node says `400` if the bucket is eventual.
        Err(failure) => Err(match Problem::from(failure) {
            problem if matches!(problem.status().as_u16(), 400 | 404 | 412) => refusal,
            problem => problem,
        }),
    }
}

fn respond(transacted: &Transacted, (bucket, key): (&Bucket, &Key), session: Session) -> Handled {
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
    session.echo(response.headers_mut());
    Ok(response)
}
