//! Request headers that change what a write does. A write that ignored one of them would do something else than its client meant, so each is
//! honoured or refused.
//!
//! | header | |
//! |---|---|
//! | `Content-Range` | refused: the body is only a part of the value |
//! | `Content-Encoding` | refused: readers could not decode the value |
//! | `Content-Length` | required in HTTP/1.0, where a body without it looks empty |
//! | `If-Match`, `If-None-Match`, `If-Unmodified-Since` | honoured by `PUT`, `DELETE` and `op=touch` of a key ([`crate::conditions`]), the first two also by `op=replace` and by `PUT` of an account; refused elsewhere |
//! | `Expect`, `Transfer-Encoding` | checked for all requests in [`crate::request_head`] |
//!
//! `Range`, `If-Range` and `If-Modified-Since` have no meaning for a write (RFC 9110 §13.1.3, §14.2), so they are ignored.

use annulus_api::routes::Resource;
use http::{Method, Version, header, request::Parts};

use crate::{
    headers,
    lookup::Lookup as _,
    parameters,
    problem::{LENGTH_REQUIRED, Problem, invalid_header},
};

/// Checks the headers of a request that may write. Batches check the others themselves: their operations have conditions, and their body is no
/// value.
pub(crate) fn check(head: &Parts, resource: Resource) -> Result<(), Problem> {
    if matches!(head.method, Method::GET | Method::HEAD) {
        return Ok(());
    }
    if head.method == Method::POST && matches!(resource, Resource::Batch | Resource::RingPlan | Resource::RingChanges) {
        require_length(head)?;
    }
    let is_patch = head.method == Method::PATCH && resource == Resource::Bucket;
    if resource == Resource::Batch {
        return Ok(());
    }
    let asks_for = |op| parameters::asks_for(head.uri.query(), op);
    let has_conditions = match resource {
        Resource::Key => head.method != Method::POST || asks_for("touch") || asks_for("replace"),
        Resource::Account => head.method == Method::PUT,
        _ => false,
    };
    if !has_conditions {
        refuse_conditions(head)?;
    }
    if is_patch || matches!(head.method, Method::PUT | Method::POST) {
        headers::refuse_encoding(&head.headers)?;
    }
    if is_patch || head.method == Method::PUT {
        refuse_part(head)?;
        require_length(head)?;
    }
    Ok(())
}

/// `curl -C - -T FILE` sends such a part (RFC 9110 §14.5).
fn refuse_part(head: &Parts) -> Result<(), Problem> {
    let why = "a part of a value cannot be written, and nothing was; send the whole value";
    (!head.headers.has(header::CONTENT_RANGE)).ok_or_else(|| invalid_header(header::CONTENT_RANGE, why))
}

/// In HTTP/1.0, a body may end with the connection. The server then takes it for an empty one. Operations on keys call this only if they need a
/// body.
pub(crate) fn require_length(head: &Parts) -> Result<(), Problem> {
    if head.version == Version::HTTP_10 && !head.headers.has(header::CONTENT_LENGTH) {
        Err(LENGTH_REQUIRED
            .because("an HTTP/1.0 request needs a Content-Length, also for an empty body; nothing was written"))
    } else {
        Ok(())
    }
}

pub(crate) fn refuse_conditions(head: &Parts) -> Result<(), Problem> {
    let conditions = [header::IF_MATCH, header::IF_NONE_MATCH, header::IF_UNMODIFIED_SINCE];
    let why = "only PUT, DELETE, op=touch and op=replace of a key, and PUT of an account, support conditions; nothing was done";
    let given = conditions.iter().find(|name| head.headers.contains_key(*name));
    given.map_or(Ok(()), |name| Err(invalid_header(name, why)))
}
