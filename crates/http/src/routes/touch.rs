//! `POST /v1/kv/{bucket}/{key}?op=touch`: changes when a value expires, without sending the value.

use std::rc::Rc;

use annulus_coordinator::{Condition, Found};
use annulus_gateway::{Refusal, Session, Touch, Touched, WriteCondition};
use annulus_ring::{Bucket, Key};
use http::{HeaderValue, request::Parts};

use super::{change, kv, strong};
use crate::{
    body::RequestBody,
    conditions, headers,
    idempotency::{Keyed, complete},
    parameters::{self, invalid},
    problem::{Handled, Problem, UNRESOLVED_SIBLINGS, invalid_header},
    response,
    state::Connection,
};

pub(super) async fn run(
    connection: &Rc<Connection>,
    bucket: Bucket,
    key: Key,
    head: Parts,
    body: RequestBody,
) -> Handled {
    let (options, expiry) = parameters::touch_options(head.uri.query())?;
    let condition = conditions::of_write(&head.headers)?;
    if condition == WriteCondition::Node(Some(Condition::Absent)) {
        return Err(invalid_header(
            "if-none-match",
            "op=touch needs a value; nothing was done",
        ));
    }
    if head.headers.contains_key(response::CONTEXT) {
        let detail = "op=touch does not support it; to touch only what you have read, send its ETag as If-Match; nothing was done";
        return Err(invalid_header("annulus-context", detail));
    }
    change::refuse_meta(&head.headers)?;
    let session = headers::session(&head.headers)?;
    let keyed = Keyed::of(&head);
    drop(head);
    let (sent, _held) = body.read(connection.max_value_bytes(), connection.gate()).await?;
    if !sent.is_empty() {
        return Err(invalid(
            "op",
            "touch keeps the stored value; to store another one, use PUT",
        ));
    }
    let idempotency = complete(keyed, connection, (&bucket, key.as_bytes()), b"").await?;
    let address = (&bucket, &key);
    let touch = Touch {
        address,
        expiry,
        condition: &condition,
        options,
        session: &session,
        idempotency: idempotency.as_deref().copied(),
    };
    match connection.touch(touch).await {
        Ok(Touched::Transacted(transacted)) => strong::respond(Ok(transacted), address, session),
        Ok(Touched::NoSingleValue(found)) => Err(no_single_value(&found, address).in_region(found.region.as_deref())),
        Ok(Touched::Written(answer, expires)) => {
            let mut response = kv::written(Ok(answer), address)?;
            response::expiry(Some(expires), response.headers_mut());
            Ok(response)
        }
        Err(Refusal::Failed(failure)) => {
            let condition = match condition {
                WriteCondition::Node(Some(condition)) => condition,
                _ => Condition::Exists,
            };
            let problem = kv::problem_of(failure, Some(condition), matches!(session, Session::Token(_)));
            Err(kv::about(problem, &bucket, &key))
        }
        Err(refusal) => Err(refusal.into()),
    }
}

fn no_single_value(found: &Found, (bucket, key): (&Bucket, &Key)) -> Problem {
    let siblings = found.versions.len();
    let problem = if siblings == 0 {
        kv::no_such_key(bucket, key).header(response::CONTEXT, response::token(found.token.clone()))
    } else {
        let detail = format!(
            "the key has {siblings} values that were written concurrently; read it, merge them, and write the result with the \
             Annulus-Context of that read, which can also set the expiry"
        );
        UNRESOLVED_SIBLINGS.because(detail).fact("siblings", siblings)
    };
    problem.header(response::SIBLINGS, HeaderValue::from(siblings))
}
