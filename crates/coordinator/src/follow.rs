//! What a link asks its source, and the answers. These are the bodies of `POST /v1/follow/{bucket}`.
//!
//! The two clusters are upgraded independently. So each body begins with the version of its encoding, and a released encoding never changes.

use std::time::Duration;

use annulus_causality::{ConflictPolicy, DecodeError, Export, Origin, Reader, put_bytes, put_u8, put_varint};
use annulus_ring::{Bucket, Key};
use bytes::Bytes;

use crate::changes::{HeldKeys, MAX_CHANGES};
use crate::consumer::{ConsumerName, ConsumerSpec};
use crate::request::Request;

/// The media type of both bodies.
pub const FOLLOW_MEDIA_TYPE: &str = "application/vnd.annulus.follow";

/// The name and the version of the encoding.
const HEADER: &[u8] = b"annulus-follow-1";

const POLICIES: [ConflictPolicy; 5] = [
    ConflictPolicy::Siblings,
    ConflictPolicy::LastWriteWins,
    ConflictPolicy::Counter,
    ConflictPolicy::Set,
    ConflictPolicy::Map,
];

/// A source holds a request for so long at most.
const LONGEST_WAIT: Duration = Duration::from_secs(60);

/// What a link asks of its source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SourceRequest {
    /// The next page.
    Page(Box<FollowRequest>),
    /// Everything before the token has been applied. The source keeps its log from there on, as for any named consumer.
    Confirm {
        /// The link's name at the source.
        consumer: ConsumerName,
        /// The bucket at the source.
        bucket: Bucket,
        /// The token of a page.
        token: String,
    },
    /// The link was removed.
    Leave(ConsumerName),
}

impl From<SourceRequest> for Request {
    fn from(request: SourceRequest) -> Request {
        match request {
            SourceRequest::Page(request) => Request::Follow(request),
            SourceRequest::Confirm {
                consumer,
                bucket,
                token,
            } => {
                let spec = ConsumerSpec {
                    bucket,
                    prefix: None,
                    part: None,
                    token: Some(token),
                };
                Request::PutConsumer(consumer, spec)
            }
            SourceRequest::Leave(consumer) => Request::DeleteConsumer(consumer),
        }
    }
}

/// A link's request for a page of its source's keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FollowRequest {
    /// The bucket at the source.
    pub bucket: Bucket,
    /// The bucket that follows. It gets no values that were written to itself.
    pub receiver: Origin,
    /// The token of the last page. `None` to begin with the present state.
    pub since: Option<String>,
    /// While the present state is being copied: the receiver's keys from there on.
    pub held: HeldKeys,
    /// About so many keys at most, from 1 to [`MAX_CHANGES`].
    pub limit: usize,
    /// If there is no change yet, wait this long for the first one.
    pub wait: Duration,
}

/// A source's answer to a [`FollowRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Followed {
    /// The ID of its cluster.
    pub cluster: String,
    /// Its time, in milliseconds since the Unix epoch.
    pub wall_ms: u64,
    /// The `conflicts` of its bucket.
    pub conflicts: ConflictPolicy,
    /// Whether its bucket was a standby, and takes writes now.
    pub is_promoted: bool,
    /// Whether its bucket has links that are not following. Then it may still get, and send, versions that were deleted long ago.
    pub is_behind: bool,
    /// How far it has read the receiver's bucket, if it has ever followed that. So the receiver finds out if it has lost writes.
    pub witnessed: Option<String>,
    /// The page, or why there is none.
    pub page: Result<FollowedPage, NoPage>,
}

/// Why a source cannot continue after a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoPage {
    /// It no longer knows all changes since then, or the token is not its own.
    CopyAgain,
    /// It has lost writes that it had sent before the token, because it was restored from a backup.
    Restored,
}

/// Some keys of a source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FollowedPage {
    /// The keys.
    pub keys: Vec<(Key, Export)>,
    /// The next page begins here.
    pub token: String,
    /// While the present state is being copied: the first key that is left.
    pub next_key: Option<Bytes>,
    /// Whether the next page can follow at once.
    pub has_more: bool,
    /// For how long the source has held the request.
    pub waited: Duration,
}

impl FollowRequest {
    /// The body. The bucket is in the path.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = HEADER.to_vec();
        put_varint(&mut out, self.receiver.0);
        put_optional(&mut out, self.since.as_ref());
        put_varint(&mut out, self.held.keys.len() as u64);
        self.held
            .keys
            .iter()
            .for_each(|key| put_bytes(&mut out, key.as_bytes()));
        put_optional(&mut out, self.held.until.as_ref());
        put_varint(&mut out, self.limit as u64);
        put_duration(&mut out, self.wait);
        out
    }

    /// Reads a body.
    pub fn decode(bucket: Bucket, body: Bytes) -> Result<FollowRequest, DecodeError> {
        let reader = &mut after_header(body)?;
        let receiver = Origin(reader.varint("origin")?);
        let since = optional(reader, Reader::string)?;
        let count = reader.count(2, "held keys")?;
        if count > MAX_CHANGES {
            return Err(reader.malformed("held keys"));
        }
        let keys = (0..count).map(|_| key(reader)).collect::<Result<_, _>>()?;
        let until = optional(reader, Reader::bytes)?;
        let limit = reader.varint("limit")?.clamp(1, MAX_CHANGES as u64) as usize;
        let wait = Duration::from_millis(reader.varint("wait")?).min(LONGEST_WAIT);
        reader.finish("request")?;
        Ok(FollowRequest {
            bucket,
            receiver,
            since,
            held: HeldKeys { keys, until },
            limit,
            wait,
        })
    }
}

impl Followed {
    /// The body.
    pub fn encode(&self) -> Vec<u8> {
        let mut body = HEADER.to_vec();
        let out = &mut body;
        put_bytes(out, self.cluster.as_bytes());
        put_varint(out, self.wall_ms);
        let policy = POLICIES.iter().position(|policy| *policy == self.conflicts);
        put_u8(out, policy.expect("POLICIES has all policies") as u8);
        put_u8(out, u8::from(self.is_promoted));
        put_u8(out, u8::from(self.is_behind));
        put_optional(out, self.witnessed.as_ref());
        match &self.page {
            Ok(page) => {
                put_u8(out, 0);
                page.encode(out);
            }
            Err(NoPage::CopyAgain) => put_u8(out, 1),
            Err(NoPage::Restored) => put_u8(out, 2),
        }
        body
    }

    /// Reads a body. Keys and values are slices of it.
    pub fn decode(body: Bytes) -> Result<Followed, DecodeError> {
        let reader = &mut after_header(body)?;
        let followed = Followed {
            cluster: Some(reader.string("cluster")?)
                .filter(|id| id.len() == 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit()))
                .ok_or_else(|| reader.malformed("cluster"))?,
            wall_ms: reader.varint("time")?,
            conflicts: *POLICIES
                .get(usize::from(reader.u8("conflicts")?))
                .ok_or_else(|| reader.malformed("conflicts"))?,
            is_promoted: flag(reader)?,
            is_behind: flag(reader)?,
            witnessed: optional(reader, Reader::string)?,
            page: match reader.u8("page")? {
                0 => Ok(FollowedPage::decode(reader)?),
                1 => Err(NoPage::CopyAgain),
                2 => Err(NoPage::Restored),
                _ => return Err(reader.malformed("page")),
            },
        };
        reader.finish("answer")?;
        Ok(followed)
    }
}

impl FollowedPage {
    fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.keys.len() as u64);
        for (key, export) in &self.keys {
            put_bytes(out, key.as_bytes());
            export.encode(out);
        }
        put_bytes(out, self.token.as_bytes());
        put_optional(out, self.next_key.as_ref());
        put_u8(out, u8::from(self.has_more));
        put_duration(out, self.waited);
    }

    fn decode(reader: &mut Reader) -> Result<FollowedPage, DecodeError> {
        const LEAST_KEY_BYTES: usize = 6;
        let keys = (0..reader.count(LEAST_KEY_BYTES, "keys")?).map(|_| Ok((key(reader)?, Export::decode(reader)?)));
        let keys = keys.collect::<Result<_, DecodeError>>()?;
        let token = reader.string("token")?;
        // Every node stores both, so neither may be large or keep the body in memory.
        if token.len() > annulus_causality::MAX_TOKEN_BYTES {
            return Err(reader.malformed("token"));
        }
        let next_key = optional(reader, |reader, _| key(reader))?;
        Ok(FollowedPage {
            keys,
            token,
            next_key: next_key.map(|key| Bytes::copy_from_slice(key.as_bytes())),
            has_more: flag(reader)?,
            waited: Duration::from_millis(reader.varint("waited")?),
        })
    }
}

fn after_header(body: Bytes) -> Result<Reader, DecodeError> {
    let mut reader = Reader::new(body);
    let error = reader.malformed("header");
    match reader.take(HEADER.len(), "header") {
        Ok(header) if header == HEADER => Ok(reader),
        _ => Err(error),
    }
}

fn put_duration(out: &mut Vec<u8>, duration: Duration) {
    put_varint(out, u64::try_from(duration.as_millis()).unwrap_or(u64::MAX));
}

fn put_optional(out: &mut Vec<u8>, bytes: Option<impl AsRef<[u8]>>) {
    put_u8(out, u8::from(bytes.is_some()));
    if let Some(bytes) = bytes {
        put_bytes(out, bytes.as_ref());
    }
}

fn optional<T>(
    reader: &mut Reader,
    read: impl FnOnce(&mut Reader, &'static str) -> Result<T, DecodeError>,
) -> Result<Option<T>, DecodeError> {
    flag(reader)?.then(|| read(reader, "field")).transpose()
}

fn flag(reader: &mut Reader) -> Result<bool, DecodeError> {
    match reader.u8("flag")? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(reader.malformed("flag")),
    }
}

fn key(reader: &mut Reader) -> Result<Key, DecodeError> {
    Key::parse(reader.bytes("key")?).map_err(|_| reader.malformed("key"))
}
