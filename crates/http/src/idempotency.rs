//! Parses `Idempotency-Key` and `Idempotency-TTL`, and hashes what the client has asked for, so that the node recognises a retry.

use std::{rc::Rc, time::Duration};

use annulus_coordinator::{IDEMPOTENCY_LIFETIME, Idempotency};
use annulus_ring::Bucket;
use http::{HeaderMap, HeaderName, header, request::Parts};
use xxhash_rust::xxh3::xxh3_128;

use crate::{
    headers,
    lookup::Lookup as _,
    percent::decode_query,
    problem::{INVALID_HEADER, Problem, invalid_header},
    response::META_PREFIX,
    state::Connection,
};

const KEY: HeaderName = HeaderName::from_static("idempotency-key");
const TTL: HeaderName = HeaderName::from_static("idempotency-ttl");

/// Longest `Idempotency-Key`, without its quotes.
const MAX_KEY_BYTES: usize = 255;
const SHORTEST_LIFETIME: Duration = Duration::from_secs(1);

/// The head of a request that has an `Idempotency-Key`.
#[derive(Clone)]
pub(crate) struct Keyed {
    /// The key, and how long to remember the answer.
    given: Result<(String, Duration), Problem>,
    /// A hash of all that decides what the request does, except for its path and its body.
    head: u128,
    /// Whether it has `Idempotency-TTL`. Libraries add that to a key of their own, and do not rely on it in an eventual bucket.
    is_tentative: bool,
}

impl Keyed {
    #[inline]
    pub(crate) fn of(head: &Parts) -> Option<Box<Keyed>> {
        head.headers.has(KEY).then(|| {
            Box::new(Keyed {
                given: parse(&head.headers),
                head: hash_head(head),
                is_tentative: head.headers.has(TTL),
            })
        })
    }

    /// For the `nth` line that writes to its tag, in a batch that is not atomic. `place` is its number in the whole batch.
    pub(crate) fn of_line(&self, nth: u64, place: u64) -> Keyed {
        // The first line has the key itself, so that it meets other requests that used it. No client can send a key with a blank.
        let numbered = |(key, lifetime)| (if nth == 1 { key } else { format!("{key} {nth}") }, lifetime);
        Keyed {
            given: self.given.clone().map(numbered),
            head: self.head.wrapping_add(place.into()),
            is_tentative: self.is_tentative,
        }
    }
}

/// Adds the rest of the request. A batch has an empty `key`. Returns `None` if the request has no `Idempotency-Key`, or an eventual bucket
/// ignores its invalid headers.
pub(crate) async fn complete(
    keyed: Option<Box<Keyed>>,
    connection: &Rc<Connection>,
    (bucket, key): (&Bucket, &[u8]),
    body: &[u8],
) -> Result<Option<Box<Idempotency>>, Problem> {
    let Some(keyed) = keyed else { return Ok(None) };
    // An eventual bucket would do a repeated request twice, so it refuses a client that relies on the key.
    if !keyed.is_tentative && !connection.is_strong(bucket).await? {
        let why = format!(
            "only a strong bucket recognises a retry, and {bucket} is eventual; leave the header out, or use a strong bucket; \
             nothing was done"
        );
        return Err(invalid_header(KEY, &why));
    }
    let (given, lifetime) = match keyed.given {
        Ok(given) => given,
        Err(problem) if connection.is_strong(bucket).await? => return Err(problem),
        Err(_) => return Ok(None),
    };
    let parts = [
        keyed.head,
        xxh3_128(bucket.as_str().as_bytes()),
        xxh3_128(key),
        xxh3_128(body),
    ];
    Ok(Some(Box::new(Idempotency {
        key: connection.hash_idempotency_key(&given)?,
        request: xxh3_128(parts.map(u128::to_le_bytes).as_flattened()),
        lifetime,
    })))
}

fn parse(headers: &HeaderMap) -> Result<(String, Duration), Problem> {
    let text = |name: HeaderName| {
        headers::token(headers, &name, INVALID_HEADER).map_err(|problem| problem.fact("header", name.as_str()))
    };
    let invalid = |name: HeaderName, detail: &str| invalid_header(name, &format!("{detail}; nothing was done"));
    let key = text(KEY)?.unwrap_or_default();
    let unquoted = key.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
    let key = unquoted.unwrap_or(&key);
    if !(1..=MAX_KEY_BYTES).contains(&key.len()) || !key.bytes().all(|byte| byte.is_ascii_graphic()) {
        let detail = format!("it must have 1 to {MAX_KEY_BYTES} visible ASCII characters");
        return Err(invalid(KEY, &detail));
    }
    let lifetime = match text(TTL)? {
        None => IDEMPOTENCY_LIFETIME,
        Some(text) => humantime::parse_duration(&text)
            .ok()
            .filter(|lifetime| (SHORTEST_LIFETIME..=IDEMPOTENCY_LIFETIME).contains(lifetime))
            .ok_or_else(|| invalid(TTL, "it must be from 1s to 24h, such as `90s`"))?,
    };
    Ok((key.to_owned(), lifetime))
}

/// Nodes store this hash, and a retry may come after an upgrade. So what it covers must never change.
fn hash_head(head: &Parts) -> u128 {
    let mut bytes = Vec::with_capacity(256);
    let mut add = |name: &[u8], value: &[u8]| {
        for part in [name, value] {
            bytes.extend_from_slice(&(part.len() as u64).to_le_bytes());
            bytes.extend_from_slice(part);
        }
    };
    add(b"method", head.method.as_str().as_bytes());
    let pairs = head.uri.query().unwrap_or_default().split('&');
    let mut parameters: Vec<_> = pairs
        .filter(|pair| !pair.is_empty())
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")))
        .filter_map(|(name, value)| Some((decode_query(name).ok()?, decode_query(value).ok()?)))
        .filter(|(name, _)| !matches!(&**name, b"timeout" | b"explain"))
        .collect();
    parameters.sort();
    parameters.iter().for_each(|(name, value)| add(name, value));
    let counts = |name: &HeaderName| {
        let named = [
            header::IF_MATCH,
            header::IF_NONE_MATCH,
            header::IF_UNMODIFIED_SINCE,
            header::CONTENT_TYPE,
        ];
        named.contains(name) || name.as_str().starts_with(META_PREFIX)
    };
    let mut headers: Vec<_> = head.headers.iter().filter(|(name, _)| counts(name)).collect();
    headers.sort_by_key(|(name, _)| name.as_str());
    for (name, value) in headers {
        add(name.as_str().as_bytes(), value.as_bytes());
    }
    xxh3_128(&bytes)
}
