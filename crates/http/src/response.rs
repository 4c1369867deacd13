//! Builds responses: their bodies and their `Annulus-*` headers.

use std::{
    cell::RefCell,
    io::Write as _,
    pin::Pin,
    task::{Context, Poll},
    time::{Duration, SystemTime},
};

use annulus_causality::{Count, Version, revision_of};
use annulus_coordinator::{Served, is_forever};
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header, request::Parts};
use http_body::{Frame, SizeHint};
use serde::Serialize;

pub(crate) type Response = http::Response<Body>;

pub(crate) const CONTEXT: HeaderName = HeaderName::from_static("annulus-context");
pub(crate) const SESSION: HeaderName = HeaderName::from_static("annulus-session");
pub(crate) const SIBLINGS: HeaderName = HeaderName::from_static("annulus-siblings");
pub(crate) const REPLICAS: HeaderName = HeaderName::from_static("annulus-replicas");
pub(crate) const REGION: HeaderName = HeaderName::from_static("annulus-region");
pub(crate) const BEHIND: HeaderName = HeaderName::from_static("annulus-behind");
const UNREACHED: HeaderName = HeaderName::from_static("annulus-unreached");
pub(crate) const UNCONFIRMED: HeaderName = HeaderName::from_static("annulus-unconfirmed");
pub(crate) const FALLBACKS: HeaderName = HeaderName::from_static("annulus-fallbacks");
pub(crate) const COUNT: HeaderName = HeaderName::from_static("annulus-count");
pub(crate) const EXPIRES: HeaderName = HeaderName::from_static("annulus-expires");
pub(crate) const REVISION: HeaderName = HeaderName::from_static("annulus-revision");
pub(crate) const STALE: HeaderName = HeaderName::from_static("annulus-stale");
/// Prefix of the headers that carry a value's metadata.
pub(crate) const META_PREFIX: &str = "annulus-meta-";
/// Content type of a value that was stored without one.
pub(crate) const DEFAULT_CONTENT_TYPE: &str = "application/octet-stream";

/// A body that is produced while it is sent.
pub(crate) type Stream = Pin<Box<dyn http_body::Body<Data = Bytes, Error = !>>>;

/// The body of a response.
pub(crate) enum Body {
    Full(Bytes),
    Stream(Stream),
}

impl Body {
    pub(crate) fn empty() -> Body {
        Body::Full(Bytes::new())
    }

    pub(crate) fn full(bytes: impl Into<Bytes>) -> Body {
        Body::Full(bytes.into())
    }
}

impl http_body::Body for Body {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Self::Data>, Self::Error>>> {
        match self.get_mut() {
            Body::Full(bytes) if bytes.is_empty() => Poll::Ready(None),
            Body::Full(bytes) => Poll::Ready(Some(Ok(Frame::data(std::mem::take(bytes))))),
            Body::Stream(stream) => stream.as_mut().poll_frame(cx),
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, Body::Full(bytes) if bytes.is_empty())
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Body::Full(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Body::Stream(_) => SizeHint::default(),
        }
    }
}

/// Enough for a value with a little metadata. The table of headers is built again each time that it grows.
const USUAL_HEADERS: usize = 12;

/// A thread keeps at most so many header maps for later responses.
const MOST_SPARE_MAPS: usize = 64;

thread_local! {
    /// Empty header maps. hyper parses a request into the map of the previous response, so returning it here saves an allocation.
    static SPARE_MAPS: RefCell<Vec<HeaderMap>> = const { RefCell::new(Vec::new()) };
}

/// Empties a request's head, so that hyper can reuse the read buffer. Keeps its header map for a later response.
pub(crate) fn recycle(head: &mut Parts) {
    head.uri = http::Uri::default();
    let mut map = std::mem::take(&mut head.headers);
    SPARE_MAPS.with_borrow_mut(|spare| {
        if spare.len() < MOST_SPARE_MAPS && (USUAL_HEADERS..=2 * USUAL_HEADERS).contains(&map.capacity()) {
            map.clear();
            spare.push(map);
        }
    });
}

pub(crate) fn new(status: StatusCode, body: Body) -> Response {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let spare = SPARE_MAPS.with_borrow_mut(Vec::pop);
    *response.headers_mut() = spare.unwrap_or_else(|| HeaderMap::with_capacity(USUAL_HEADERS));
    response
}

/// A response with this content type.
pub(crate) fn typed(status: StatusCode, content_type: &'static str, body: Body) -> Response {
    let (mut response, content_type) = (new(status, body), HeaderValue::from_static(content_type));
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    response
}

pub(crate) fn json(status: StatusCode, value: &impl Serialize) -> Response {
    typed(status, "application/json", Body::full(to_json(value)))
}

/// Forbids caches to keep the response.
pub(crate) fn no_store(mut response: Response) -> Response {
    let no_store = HeaderValue::from_static("no-store");
    response.headers_mut().insert(header::CACHE_CONTROL, no_store);
    response
}

/// Serialises one of this crate's own types. Their maps must have string keys.
pub(crate) fn to_json(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value)
        .expect("its maps have string keys, and writing to memory cannot fail")
        .into()
}

/// The header value for a token from the node. Such tokens are visible ASCII, so the conversion does not fail.
pub(crate) fn token(token: String) -> HeaderValue {
    HeaderValue::from_maybe_shared(Bytes::from(token)).unwrap_or_else(|_| HeaderValue::from_static(""))
}

/// A strong entity tag (RFC 9110 §8.8.3): a revision in decimal, or else a hash in hexadecimal.
pub(crate) fn etag(etag: u128) -> HeaderValue {
    if let Some(revision) = revision_of(etag) {
        return HeaderValue::try_from(format!("\"{revision}\"")).expect("digits between quotes");
    }
    let mut text = [b'"'; 34];
    write_hexadecimal(&etag.to_be_bytes(), &mut text[1..33]);
    HeaderValue::from_bytes(&text).expect("hexadecimal digits between quotes")
}

/// An entity tag as a member of JSON, with its quotes.
pub(crate) fn etag_text(value: u128) -> String {
    String::from_utf8_lossy(etag(value).as_bytes()).into_owned()
}

/// Adds `ETag` and `Annulus-Revision` of a key in a strong bucket. 0 stands for no value, which has only an `ETag`.
pub(crate) fn revision(revision: u64, headers: &mut HeaderMap) {
    headers.insert(header::ETAG, etag(revision.into()));
    if revision > 0 {
        headers.insert(REVISION, HeaderValue::from(revision));
    }
}

/// Adds `Annulus-Count`, and `Annulus-Expires` if the counter expires.
pub(crate) fn count(count: &Count, headers: &mut HeaderMap) {
    let value = HeaderValue::try_from(count.value.to_string()).expect("digits are visible ASCII");
    headers.insert(COUNT, value);
    if let Some(expires) = count.expires {
        headers.insert(EXPIRES, time_value(expires));
    }
}

/// Adds `Annulus-Expires` if the value expires.
pub(crate) fn expiry(expires: Option<u64>, headers: &mut HeaderMap) {
    if let Some(expires) = expires.filter(|&expires| !is_forever(expires)) {
        headers.insert(EXPIRES, time_value(expires));
    }
}

fn time_value(millis: u64) -> HeaderValue {
    HeaderValue::try_from(time(millis)).expect("a date is visible ASCII")
}

/// Writes two digits for each byte. This is several times faster than `write!`.
pub(crate) fn write_hexadecimal(bytes: &[u8], out: &mut [u8]) {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    for (byte, pair) in bytes.iter().zip(out.as_chunks_mut().0) {
        *pair = [DIGITS[usize::from(byte >> 4)], DIGITS[usize::from(byte & 15)]];
    }
}

/// The value of `Annulus-Replicas`, such as `2/3`.
pub(crate) fn replicas(answered: u8, n: u8) -> HeaderValue {
    match (answered, n) {
        // The usual ones need no memory.
        (2, 3) => HeaderValue::from_static("2/3"),
        (3, 3) => HeaderValue::from_static("3/3"),
        _ => HeaderValue::try_from(format!("{answered}/{n}")).expect("digits and a slash"),
    }
}

/// Adds `Annulus-Region` if the bucket has regions.
pub(crate) fn region(region: Option<&str>, headers: &mut HeaderMap) {
    if let Some(value) = region.and_then(region_value) {
        headers.insert(REGION, value);
    }
}

/// Adds `Annulus-Region` and `Annulus-Behind` of a page, as far as they apply.
pub(crate) fn served(served: Option<&Served>, headers: &mut HeaderMap) {
    region(served.map(|served| served.region.as_str()), headers);
    if let Some(behind) = served.and_then(|served| served.behind) {
        headers.insert(BEHIND, HeaderValue::from(behind.as_secs()));
    }
}

/// The header that names the nodes that have not confirmed a change. `None` if all have.
pub(crate) fn unreached(nodes: &[String]) -> Option<(HeaderName, HeaderValue)> {
    let names = HeaderValue::try_from(nodes.join(", ")).ok()?;
    (!names.is_empty()).then_some((UNREACHED, names))
}

/// Names of regions may have any characters. `None` if a header cannot contain them.
pub(crate) fn region_value(region: &str) -> Option<HeaderValue> {
    HeaderValue::from_bytes(region.as_bytes()).ok()
}

/// The stored content type, or the default.
pub(crate) fn content_type(version: &Version) -> &str {
    version.content_type.as_deref().unwrap_or(DEFAULT_CONTENT_TYPE)
}

/// Adds `Content-Type`, `Annulus-Meta-*`, `Last-Modified` and `Annulus-Expires` of one value. They were checked when it was written.
pub(crate) fn describe(version: &Version, headers: &mut HeaderMap) {
    let content_type = match &version.content_type {
        None => HeaderValue::from_static(DEFAULT_CONTENT_TYPE),
        Some(text) => HeaderValue::from_str(text).unwrap_or(HeaderValue::from_static(DEFAULT_CONTENT_TYPE)),
    };
    headers.insert(header::CONTENT_TYPE, content_type);
    for (name, value) in &version.meta {
        let name = HeaderName::from_bytes(format!("{META_PREFIX}{name}").as_bytes());
        if let (Ok(name), Ok(value)) = (name, HeaderValue::from_bytes(value.as_bytes())) {
            headers.append(name, value);
        }
    }
    date(version, headers);
}

/// Adds `Last-Modified` and `Annulus-Expires`.
pub(crate) fn date(version: &Version, headers: &mut HeaderMap) {
    let mut text = *b"Sun, 06 Nov 1994 08:49:37 GMT";
    if write!(
        &mut text[..],
        "{}",
        httpdate::HttpDate::from(at(version.modified.millis))
    )
    .is_ok()
        && let Ok(date) = HeaderValue::from_bytes(&text)
    {
        headers.insert(header::LAST_MODIFIED, date);
    }
    expiry(version.expires, headers);
}

/// When a value was written, as RFC 3339.
pub(crate) fn modified(version: &Version) -> String {
    time(version.modified.millis)
}

/// When a value expires, as RFC 3339.
pub(crate) fn expires(version: &Version) -> Option<String> {
    version.expires.filter(|&expires| !is_forever(expires)).map(time)
}

/// A wall-clock time in milliseconds since the Unix epoch, as RFC 3339.
pub(crate) fn time(millis: u64) -> String {
    humantime::format_rfc3339_millis(at(millis)).to_string()
}

/// Later times are shown as this one, because dates have years of four digits.
pub(crate) const LAST_MILLISECOND_OF_9999: u64 = 253_402_300_799_999;

fn at(millis: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(millis.min(LAST_MILLISECOND_OF_9999))
}

/// Rounded down to milliseconds.
pub(crate) fn seconds(duration: Duration) -> f64 {
    duration.as_millis() as f64 / 1000.0
}
