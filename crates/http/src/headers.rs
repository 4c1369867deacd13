//! Parses the headers of requests about keys, except for [conditions](crate::conditions).

use annulus_gateway::Session;
use http::{HeaderMap, HeaderName, header};

use crate::{
    limits::{MAX_CONTENT_TYPE_BYTES, MAX_META_BYTES, MAX_META_COUNT},
    lookup::Lookup as _,
    problem::{
        HEADERS_TOO_LARGE, INVALID_CONTEXT, INVALID_SESSION, Kind, Problem, UNSUPPORTED_CONTENT_ENCODING,
        UNSUPPORTED_CONTENT_TYPE, invalid_header,
    },
    response::{self, META_PREFIX},
};

/// The `Annulus-Session` header of a request.
pub(crate) fn session(headers: &HeaderMap) -> Result<Session, Problem> {
    Ok(match token(headers, &response::SESSION, INVALID_SESSION)? {
        None => Session::No,
        Some(token) if token == "new" => Session::New,
        Some(token) => Session::Token(token),
    })
}

/// Returns `Annulus-Session` as it came. Strong buckets need no sessions.
pub(crate) fn echo(session: Session, headers: &mut HeaderMap) {
    let token = match session {
        Session::No => return,
        Session::New => "new".to_owned(),
        Session::Token(token) => token,
    };
    headers.insert(response::SESSION, response::token(token));
}

/// Refuses `Annulus-Session` on routes that cannot keep a session's guarantees.
pub(crate) fn refuse_session(headers: &HeaderMap) -> Result<(), Problem> {
    if headers.has(response::SESSION) {
        Err(INVALID_SESSION.because("only requests about a single key support sessions; request each key by itself"))
    } else {
        Ok(())
    }
}

/// The `Annulus-Context` header, at most once. The node checks whether the token is genuine.
pub(crate) fn context(headers: &HeaderMap) -> Result<Option<String>, Problem> {
    token(headers, &response::CONTEXT, INVALID_CONTEXT)
}

/// A header that holds a token, at most once.
pub(crate) fn token(headers: &HeaderMap, name: &HeaderName, invalid: Kind) -> Result<Option<String>, Problem> {
    let mut tokens = headers.all(name);
    let Some(token) = tokens.next() else { return Ok(None) };
    if tokens.next().is_some() {
        return Err(invalid.because(format!("{name} is given more than once")));
    }
    let token = token
        .to_str()
        .map_err(|_| invalid.because(format!("{name} is not valid: it must be ASCII")))?;
    Ok(Some(token.to_owned()))
}

/// The `Content-Type` header, at most once. It must be valid, because it is stored and returned unchanged.
pub(crate) fn content_type(headers: &HeaderMap) -> Result<Option<String>, Problem> {
    let mut types = headers.all(header::CONTENT_TYPE);
    let Some(value) = types.next() else { return Ok(None) };
    let text = value
        .to_str()
        .ok()
        .filter(|text| types.next().is_none() && is_content_type(text));
    text.map(|text| Some(text.to_owned()))
        .ok_or_else(unreadable_content_type)
}

pub(crate) fn unreadable_content_type() -> Problem {
    let detail = format!(
        "Content-Type must be a single `type/subtype` with optional parameters, in at most {MAX_CONTENT_TYPE_BYTES} bytes"
    );
    UNSUPPORTED_CONTENT_TYPE.because(detail)
}

/// Checks the syntax of RFC 9110 §8.3.1, except for the parameters.
pub(crate) fn is_content_type(text: &str) -> bool {
    let essence = text.split(';').next().unwrap_or_default().trim();
    let Some((kind, subtype)) = essence.split_once('/') else {
        return false;
    };
    let visible = text.bytes().all(|byte| matches!(byte, b' '..=b'~'));
    text.len() <= MAX_CONTENT_TYPE_BYTES && visible && is_token(kind) && is_token(subtype)
}

/// Whether the text is a token as defined by RFC 9110 §5.6.2.
pub(crate) fn is_token(text: &str) -> bool {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte);
    !text.is_empty() && text.bytes().all(allowed)
}

/// Refuses encoded bodies. `Content-Encoding` is not stored, so readers could not know that they must decode a value.
pub(crate) fn refuse_encoding(headers: &HeaderMap) -> Result<(), Problem> {
    match headers.first(header::CONTENT_ENCODING) {
        Some(encoding) if !encoding.as_bytes().eq_ignore_ascii_case(b"identity") => {
            Err(UNSUPPORTED_CONTENT_ENCODING.because("a body with Content-Encoding is not accepted; send it unencoded"))
        }
        _ => Ok(()),
    }
}

/// The `Annulus-Meta-*` headers, sorted by name. Repeated headers are joined with commas (RFC 9110 §5.3).
pub(crate) fn meta(headers: &HeaderMap) -> Result<Vec<(String, String)>, Problem> {
    let mut meta: Vec<(String, String)> = Vec::new();
    for (name, value) in headers {
        let Some(name) = name.as_str().strip_prefix(META_PREFIX) else {
            continue;
        };
        let value = std::str::from_utf8(value.as_bytes()).map_err(|_| bad_meta(name, "its value is not UTF-8"))?;
        if name.is_empty() {
            return Err(bad_meta(name, "it must have a name after the prefix"));
        }
        match meta.iter_mut().find(|(known, _)| known == name) {
            Some((_, joined)) => *joined = format!("{joined}, {value}"),
            None => meta.push((name.to_owned(), value.to_owned())),
        }
    }
    meta.sort_unstable();
    check_meta_size(&meta)?;
    Ok(meta)
}

pub(crate) fn bad_meta(name: &str, why: &str) -> Problem {
    invalid_header(format!("{META_PREFIX}{name}"), why)
}

pub(crate) fn check_meta_size(meta: &[(String, String)]) -> Result<(), Problem> {
    let bytes: usize = meta.iter().map(|(name, value)| name.len() + value.len()).sum();
    if meta.len() > MAX_META_COUNT {
        let detail = format!("a value can have at most {MAX_META_COUNT} Annulus-Meta-* headers");
        return Err(HEADERS_TOO_LARGE.because(detail).fact("limit", MAX_META_COUNT));
    }
    if bytes > MAX_META_BYTES {
        let detail = format!("a value's Annulus-Meta-* headers can have at most {MAX_META_BYTES} bytes in total");
        return Err(HEADERS_TOO_LARGE.because(detail).fact("limit", MAX_META_BYTES));
    }
    Ok(())
}
