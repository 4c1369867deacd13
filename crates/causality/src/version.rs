//! A version is one written value with its metadata.

use std::num::NonZeroU64;
use std::sync::OnceLock;

use annulus_sorting::Order as _;
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128;

use crate::birth::Birth;
use crate::codec::{DecodeError, Reader, put_bytes, put_u8, put_varint};
use crate::dot::Dot;
use crate::time::Timestamp;

/// Flags in the encoding: an expiry, a birth, a revision or the dot of a touched write follows.
const EXPIRES: u8 = 1;
const HAS_BIRTH: u8 = 2;
const HAS_REVISION: u8 = 4;
const IS_TOUCH: u8 = 8;

/// The greatest revision. JavaScript reads numbers up to here exactly.
pub const MAX_REVISION: u64 = (1 << 53) - 1;

/// One value and its metadata. A version never changes after it is written.
///
/// ```
/// use annulus_causality::{Timestamp, Version};
///
/// let meta = vec![("Author".to_owned(), "ada".to_owned())];
/// let version = Version::new("hello".into(), Some("text/plain".to_owned()), meta, Timestamp::default(), Some(5_000));
/// assert_eq!(version.meta[0].0, "author");
/// assert!(!version.is_expired(4_999));
/// assert!(version.is_expired(5_000));
/// ```
#[derive(Clone, Debug)]
pub struct Version {
    /// The value. Clones share its memory.
    pub value: Bytes,
    /// The media type, exactly as the client sent it.
    pub content_type: Option<String>,
    /// Pairs of name (in lower case) and value, sorted.
    pub meta: Vec<(String, String)>,
    /// When it was written, according to the coordinator's hybrid clock.
    pub modified: Timestamp,
    /// When it expires, in milliseconds since the Unix epoch. Readers do not see it from then on.
    pub expires: Option<u64>,
    /// Its revision in a strong bucket, up to [`MAX_REVISION`]. `None` in an eventual one.
    pub revision: Option<NonZeroU64>,
    /// `None` if it was written in this cluster.
    pub(crate) birth: Option<Box<Birth>>,
    /// If a touch has made it: the write that first stored its value.
    pub(crate) touched: Option<Box<Dot>>,
    /// The content hash, computed on first use, because most versions read from disk are never compared.
    content: OnceLock<u128>,
}

impl PartialEq for Version {
    fn eq(&self, other: &Self) -> bool {
        (self.modified, self.expires, self.revision) == (other.modified, other.expires, other.revision)
            && (&self.birth, &self.touched) == (&other.birth, &other.touched)
            && self.content_type == other.content_type
            && self.meta == other.meta
            && self.value == other.value
    }
}

impl Eq for Version {}

impl Version {
    /// Creates a version. Names in `meta` are converted to lower case and sorted.
    pub fn new(
        value: Bytes,
        content_type: Option<String>,
        mut meta: Vec<(String, String)>,
        modified: Timestamp,
        expires: Option<u64>,
    ) -> Self {
        for (name, _) in &mut meta {
            name.make_ascii_lowercase();
        }
        meta.order();
        Self {
            value,
            content_type,
            meta,
            modified,
            expires,
            revision: None,
            birth: None,
            touched: None,
            content: OnceLock::new(),
        }
    }

    /// Where it was written. `None` if in this cluster.
    pub fn birth(&self) -> Option<Birth> {
        self.birth.as_deref().copied()
    }

    /// If a touch has made it: the write that first stored its value.
    pub fn touched(&self) -> Option<Dot> {
        self.touched.as_deref().copied()
    }

    /// Its place among concurrent versions, if it is stored under this dot. The greatest wins. The order is the same in all linked clusters.
    pub fn rank(&self, dot: Dot) -> (Timestamp, Dot) {
        (self.modified, self.birth.as_ref().map_or(dot, |birth| birth.dot))
    }

    /// `xxh3_128` over the value, content type and metadata. The timestamp is excluded, so that two attempts of one
    /// write have the same hash.
    pub fn content_hash(&self) -> u128 {
        *self
            .content
            .get_or_init(|| hash_content(&self.value, self.content_type.as_deref(), &self.meta))
    }

    /// Whether the value, content type and metadata are equal. Comparing only the hashes is not enough, because an
    /// attacker can construct collisions.
    pub fn same_content(&self, other: &Self) -> bool {
        self.content_hash() == other.content_hash()
            && self.content_type == other.content_type
            && self.meta == other.meta
            && self.value == other.value
    }

    /// Whether the version has expired at this wall-clock time (milliseconds since the Unix epoch).
    pub fn is_expired(&self, wall_ms: u64) -> bool {
        self.expires.is_some_and(|expires| wall_ms >= expires)
    }

    /// Moves the expiry, if there is one, by so many milliseconds.
    pub fn postpone(&mut self, millis: i64) {
        self.expires = self.expires.map(|expires| expires.saturating_add_signed(millis));
    }

    /// Appends the encoding.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.reserve(self.value.len() + 64);
        put_bytes(out, &self.value);
        put_description(out, self.content_type.as_deref(), &self.meta);
        self.modified.encode(out);
        put_u8(
            out,
            self.expires.map_or(0, |_| EXPIRES)
                | self.birth.as_ref().map_or(0, |_| HAS_BIRTH)
                | self.revision.map_or(0, |_| HAS_REVISION)
                | self.touched.as_ref().map_or(0, |_| IS_TOUCH),
        );
        if let Some(expires) = self.expires {
            put_varint(out, expires);
        }
        if let Some(birth) = &self.birth {
            birth.encode(out);
        }
        if let Some(revision) = self.revision {
            put_varint(out, revision.get());
        }
        if let Some(touched) = &self.touched {
            touched.encode(out);
        }
    }

    /// Reads the encoding of [`Version::encode`]. The value is a slice of the reader's bytes.
    pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let value = reader.bytes("value")?;
        let content_type = match reader.u8("content type")? {
            0 => None,
            1 => Some(reader.string("content type")?),
            _ => return Err(reader.malformed("content type")),
        };
        let meta = decode_meta(reader)?;
        let modified = Timestamp::decode(reader)?;
        let flags = reader.u8("expiry")?;
        if flags > EXPIRES | HAS_BIRTH | HAS_REVISION | IS_TOUCH {
            return Err(reader.malformed("expiry"));
        }
        let expires = (flags & EXPIRES > 0).then(|| reader.varint("expiry")).transpose()?;
        let birth = (flags & HAS_BIRTH > 0).then(|| Birth::decode(reader).map(Box::new));
        let birth = birth.transpose()?;
        let revision = (flags & HAS_REVISION > 0).then(|| decode_revision(reader));
        let revision = revision.transpose()?;
        let touched = (flags & IS_TOUCH > 0).then(|| Dot::decode(reader).map(Box::new));
        Ok(Self {
            value,
            content_type,
            meta,
            modified,
            expires,
            revision,
            birth,
            touched: touched.transpose()?,
            content: OnceLock::new(),
        })
    }
}

fn decode_revision(reader: &mut Reader) -> Result<NonZeroU64, DecodeError> {
    let revision = NonZeroU64::new(reader.varint("revision")?);
    let revision = revision.filter(|revision| revision.get() <= MAX_REVISION);
    revision.ok_or_else(|| reader.malformed("revision"))
}

fn decode_meta(reader: &mut Reader) -> Result<Vec<(String, String)>, DecodeError> {
    let count = reader.count(2, "metadata")?;
    let mut meta: Vec<(String, String)> = Vec::with_capacity(count);
    for _ in 0..count {
        let pair = (reader.string("metadata name")?, reader.string("metadata value")?);
        if pair.0.bytes().any(|byte| byte.is_ascii_uppercase()) || meta.last().is_some_and(|last| *last > pair) {
            return Err(reader.malformed("metadata"));
        }
        meta.push(pair);
    }
    Ok(meta)
}

fn put_description(out: &mut Vec<u8>, content_type: Option<&str>, meta: &[(String, String)]) {
    match content_type {
        None => put_u8(out, 0),
        Some(content_type) => {
            put_u8(out, 1);
            put_bytes(out, content_type.as_bytes());
        }
    }
    put_varint(out, meta.len() as u64);
    for (name, value) in meta {
        put_bytes(out, name.as_bytes());
        put_bytes(out, value.as_bytes());
    }
}

/// Room for a hash and a content type.
const USUAL_HASHED_BYTES: usize = 64;

/// Hashes the value first and then its hash together with the description. The hash has a fixed length, so the boundary
/// between value and description is unambiguous, and a large value is never copied.
fn hash_content(value: &[u8], content_type: Option<&str>, meta: &[(String, String)]) -> u128 {
    let mut encoding = Vec::with_capacity(USUAL_HASHED_BYTES);
    encoding.extend_from_slice(&xxh3_128(value).to_be_bytes());
    put_description(&mut encoding, content_type, meta);
    xxh3_128(&encoding)
}
