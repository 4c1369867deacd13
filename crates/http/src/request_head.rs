//! Refuses requests whose length or target is ambiguous, because they can be used for request smuggling.
//!
//! hyper 1.12 itself refuses differing or malformed `Content-Length`, `Transfer-Encoding` in HTTP/1.0 or without a final
//! `chunked`, folded lines, blanks before a colon, bare CR, and NUL. This module refuses what hyper accepts:
//!
//! - `Content-Length` together with `Transfer-Encoding`. hyper removes the `Content-Length` header, so only the raw
//!   bytes show the conflict.
//! - Other transfer codings before `chunked`.
//! - A `#` in the target. hyper cuts the target there, so the key `a#1` would become `a`.
//! - A missing, repeated or malformed `Host`.

use http::{HeaderMap, HeaderValue, Version, header, request::Parts};

use crate::{
    activity::Activity,
    limits::MAX_URI_BYTES,
    lookup::Lookup as _,
    problem::{MALFORMED_REQUEST, Problem, UNSUPPORTED_EXPECTATION, URI_TOO_LONG},
    sites::Sites,
};

/// Checks the rules that apply to every request. After an error here the connection is closed.
pub(crate) fn check(head: &Parts, sites: &Sites, activity: &Activity) -> Result<(), Problem> {
    check_host(head)?;
    sites.check(head)?;
    let target = head.uri.path_and_query().map_or("", |target| target.as_str());
    check_length(&head.headers, target, activity)?;
    if let Some(expectation) = head.headers.first(header::EXPECT)
        && !expectation.as_bytes().eq_ignore_ascii_case(b"100-continue")
    {
        return Err(UNSUPPORTED_EXPECTATION.because("the only supported expectation is 100-continue"));
    }
    if target.len() > MAX_URI_BYTES {
        let length = target.len();
        let detail = format!("the path and query have {length} bytes; the limit is {MAX_URI_BYTES}");
        return Err(URI_TOO_LONG.because(detail).fact("limit", MAX_URI_BYTES));
    }
    if activity.recent.borrow().has_fragment(target) {
        return Err(MALFORMED_REQUEST.because("the request target contains a `#`; write it as %23 in a key"));
    }
    Ok(())
}

/// An HTTP/1.1 request must have exactly one valid `Host` header (RFC 9112 §3.2).
fn check_host(head: &Parts) -> Result<(), Problem> {
    let mut hosts = head.headers.all(header::HOST);
    match (hosts.next(), hosts.next()) {
        (Some(host), None) if is_host(host) => Ok(()),
        (Some(_), None) => Err(MALFORMED_REQUEST.because("the Host header is not a valid host and port")),
        (None, _) if head.version == Version::HTTP_10 => Ok(()),
        (None, _) => Err(MALFORMED_REQUEST.because("an HTTP/1.1 request must have a Host header")),
        (Some(_), Some(_)) => Err(MALFORMED_REQUEST.because("the request has more than one Host header")),
    }
}

/// Whether all characters are allowed in `host [":" port]` (RFC 3986).
fn is_host(value: &HeaderValue) -> bool {
    value.as_bytes().iter().all(|byte| {
        // Faster than a search in a list. `&` to `,` are `&'()*+,`.
        byte.is_ascii_alphanumeric()
            || matches!(
                byte,
                b'-' | b'.' | b'_' | b'~' | b'%' | b'!' | b'$' | b'&'..=b',' | b';' | b'=' | b':' | b'[' | b']'
            )
    })
}

fn check_length(headers: &HeaderMap, target: &str, activity: &Activity) -> Result<(), Problem> {
    let mut codings = headers.all(header::TRANSFER_ENCODING);
    let Some(coding) = codings.next() else { return Ok(()) };
    if codings.next().is_some() || !coding.as_bytes().eq_ignore_ascii_case(b"chunked") {
        return Err(MALFORMED_REQUEST.because("the only supported Transfer-Encoding is a single `chunked`"));
    }
    if headers.has(header::CONTENT_LENGTH) || activity.recent.borrow().has_two_lengths(target) {
        return Err(MALFORMED_REQUEST.because("the request has both Content-Length and Transfer-Encoding"));
    }
    Ok(())
}
