//! What a link asks its source, and the answers. These are the bodies of `POST /v1/follow/{bucket}`.

use std::time::Duration;

use annulus_causality::{ConflictPolicy, DecodeError, Export, Origin, Reach, Reader, put_bytes, put_u8, put_varint};
use annulus_ring::{Bucket, Key};
use bytes::Bytes;

use crate::changes::{Asked, Follower, HeldKeys, MAX_CHANGES};
use crate::consumer::{ConsumerName, ConsumerSpec};
use crate::fields::{self, flag, key, optional, put_optional};
use crate::inventory::{Inventory, InventoryRequest};
use crate::packed::unpack;
use crate::protocol::{after_link_header, link_header};
use crate::table::Request;

/// The media type of both bodies.
pub const FOLLOW_MEDIA_TYPE: &str = "application/vnd.annulus.follow";

/// Limit of the origins and of the links that an answer names.
const MAX_FACTS: usize = 1024;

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
    /// All else that a link for all buckets asks.
    Inventory(Box<InventoryRequest>),
}

/// What a source answers to a [`SourceRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SourceAnswer {
    /// A page, or why there is none.
    Page(Box<Followed>),
    /// Its buckets.
    Inventory(Box<Inventory>),
    /// It has stored or removed consumers.
    Done,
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
            SourceRequest::Inventory(request) => Request::Inventory(request),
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
    /// What the link tells about itself.
    pub follower: Follower,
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
    /// What it tells about itself.
    pub facts: SourceFacts,
}

/// What a link must know of its source to tell a delete from a loss, and which side takes writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceFacts {
    /// The origin of its bucket's own writes.
    pub origin: Origin,
    /// When its nodes have lost data.
    pub losses: Losses,
    /// Whether its bucket is declared.
    pub is_declared: bool,
    /// The links of its bucket.
    pub links: Vec<SourceLink>,
    /// Whether the node that answers may have missed a link, because it does not know that it has all decisions.
    pub may_lack_links: bool,
    /// How far its bucket has got the writes of other origins.
    pub reach: Reach,
    /// Whether it is sure that it has not been restored since the request's token, although it cannot continue there.
    pub knows_token: bool,
    /// See [`ChangesPage::is_unanimous`](crate::ChangesPage::is_unanimous).
    pub is_unanimous: bool,
    /// Where the page's token is, compared with [`Follower::barrier`].
    pub barrier: Barrier,
}

/// Whether a token has passed a barrier.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Barrier {
    /// Not yet, or there is no barrier.
    #[default]
    Ahead = 0,
    /// The token's reader has everything that the owners had when they named the barrier.
    Passed = 1,
    /// The ring has changed since, so no token will pass it. The link needs a new one.
    Outdated = 2,
}

/// A link of a source's bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SourceLink {
    /// Identifies it. A link that is removed and added again is another one.
    pub created: u64,
    /// Whether it makes the bucket refuse writes.
    pub is_standby: bool,
    /// Whether it follows the bucket that has asked.
    pub leads_back: bool,
    /// Whether it has ever reached its source. Until then, it cannot know whether it leads back.
    pub knows_source: bool,
    /// Whether it is a standby that may have writes or deletes of its own, or the node that answers cannot know. A new link would bring them.
    pub may_differ: bool,
    /// For a link that is no standby, if its source is or was a standby of this bucket.
    pub pairing: Option<Pairing>,
}

/// What a link knows of the standby link in the other direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pairing {
    /// The link waits for the one with this [`SourceLink::created`] to find its bucket equal to this side.
    Awaited(u64),
    /// The link runs while its source has the one with this [`SourceLink::created`].
    With(u64),
}

/// When nodes of a cluster have lost data. Each loss gets a greater number than those before it, and 0 means none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Losses {
    /// The last loss. It may have taken the only copy of some writes. A start of the whole cluster counts too, because all disks may be old.
    pub last: u64,
    /// The last loss that is certain.
    pub certain: u64,
    /// The last loss after which incarnations were closed. Their closed spans cover what it has taken, as if that had been deleted.
    /// A start counts only if the cluster has given up on a link that had not checked it.
    pub hidden: u64,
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
        let mut body = link_header();
        let out = &mut body;
        put_varint(out, self.receiver.0);
        put_optional(out, self.since.as_ref());
        put_varint(out, self.held.keys.len() as u64);
        let mut previous: &[u8] = &[];
        for key in self.held.keys.iter().map(Key::as_bytes) {
            // The keys are sorted, so most begin like the one before.
            let shared = key.iter().zip(previous).take_while(|(one, other)| one == other).count();
            put_varint(out, shared as u64);
            put_bytes(out, &key[shared..]);
            previous = key;
        }
        put_optional(out, self.held.until.as_ref());
        put_varint(out, self.limit as u64);
        put_duration(out, self.wait);
        put_varint(out, self.follower.checked_loss);
        put_optional(out, self.follower.barrier.as_ref());
        match &self.held.asked {
            Asked::All => put_u8(out, 0),
            Asked::Differing(digests) => {
                put_u8(out, 1);
                out.extend(digests.iter().flat_map(|digest| digest.to_be_bytes()));
            }
            Asked::Named => put_u8(out, 2),
            Asked::Ends => put_u8(out, 3),
        }
        body
    }

    /// Reads a body.
    pub fn decode(bucket: Bucket, body: Bytes) -> Result<FollowRequest, DecodeError> {
        let reader = &mut after_link_header(body)?;
        let receiver = Origin(reader.varint("origin")?);
        let since = optional(reader, Reader::string)?;
        let count = reader.count(2, "held keys")?;
        if count > MAX_CHANGES {
            return Err(reader.malformed("held keys"));
        }
        let mut keys: Vec<Key> = Vec::with_capacity(count);
        for _ in 0..count {
            keys.push(key_after(reader, keys.last())?);
        }
        let until = optional(reader, Reader::bytes)?;
        let limit = reader.varint("limit")?.clamp(1, MAX_CHANGES as u64) as usize;
        let wait = Duration::from_millis(reader.varint("wait")?).min(LONGEST_WAIT);
        let follower = Follower {
            checked_loss: reader.varint("loss")?,
            barrier: optional(reader, Reader::string)?,
        };
        let asked = match reader.u8("asked")? {
            0 => Asked::All,
            1 => {
                let bytes = reader.take(8 * count, "digests")?;
                Asked::Differing(bytes.as_chunks().0.iter().copied().map(u64::from_be_bytes).collect())
            }
            2 => Asked::Named,
            3 => Asked::Ends,
            _ => return Err(reader.malformed("asked")),
        };
        reader.finish("request")?;
        Ok(FollowRequest {
            bucket,
            receiver,
            since,
            held: HeldKeys { keys, until, asked },
            limit,
            wait,
            follower,
        })
    }
}

impl Followed {
    /// The body.
    pub fn encode(&self) -> Vec<u8> {
        let mut body = link_header();
        let out = &mut body;
        put_bytes(out, self.cluster.as_bytes());
        put_varint(out, self.wall_ms);
        fields::put_conflicts(out, self.conflicts);
        put_u8(out, u8::from(self.is_promoted));
        put_u8(out, u8::from(self.is_behind));
        put_optional(out, self.witnessed.as_ref());
        fields::put_page(out, &self.page, FollowedPage::encode);
        self.facts.encode(out);
        body
    }

    /// Reads a body, which may be [packed](crate::pack). Keys and values are slices of it.
    pub fn decode(body: Bytes) -> Result<Followed, DecodeError> {
        let reader = &mut after_link_header(unpack(body)?)?;
        let followed = Followed {
            cluster: fields::cluster_id(reader)?,
            wall_ms: reader.varint("time")?,
            conflicts: fields::conflicts(reader)?,
            is_promoted: flag(reader)?,
            is_behind: flag(reader)?,
            witnessed: optional(reader, Reader::string)?,
            page: fields::page(reader, FollowedPage::decode)?,
            facts: SourceFacts::decode(reader)?,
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

impl SourceFacts {
    fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.origin.0);
        fields::put_losses(out, self.losses);
        out.extend([self.is_declared, self.knows_token, self.is_unanimous].map(u8::from));
        out.extend([self.barrier as u8, u8::from(self.may_lack_links)]);
        put_varint(out, self.links.len().min(MAX_FACTS) as u64);
        self.links.iter().take(MAX_FACTS).for_each(|link| link.encode(out));
        put_varint(out, self.reach.0.len().min(MAX_FACTS) as u64);
        for (origin, until_ms) in self.reach.0.iter().take(MAX_FACTS) {
            put_varint(out, origin.0);
            put_varint(out, *until_ms);
        }
    }

    fn decode(reader: &mut Reader) -> Result<SourceFacts, DecodeError> {
        Ok(SourceFacts {
            origin: Origin(reader.varint("origin")?),
            losses: fields::losses(reader)?,
            is_declared: flag(reader)?,
            knows_token: flag(reader)?,
            is_unanimous: flag(reader)?,
            barrier: match reader.u8("barrier")? {
                0 => Barrier::Ahead,
                1 => Barrier::Passed,
                2 => Barrier::Outdated,
                _ => return Err(reader.malformed("barrier")),
            },
            may_lack_links: flag(reader)?,
            links: facts(reader, SourceLink::decode)?,
            reach: Reach(facts(reader, |reader| {
                Ok((Origin(reader.varint("origin")?), reader.varint("time")?))
            })?),
        })
    }
}

impl SourceLink {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.created);
        out.extend([self.is_standby, self.leads_back, self.knows_source, self.may_differ].map(u8::from));
        out.push(u8::from(self.pairing.is_some()));
        if let Some(pairing) = self.pairing {
            pairing.encode(out);
        }
    }

    pub(crate) fn decode(reader: &mut Reader) -> Result<SourceLink, DecodeError> {
        Ok(SourceLink {
            created: reader.varint("link")?,
            is_standby: flag(reader)?,
            leads_back: flag(reader)?,
            knows_source: flag(reader)?,
            may_differ: flag(reader)?,
            pairing: flag(reader)?.then(|| Pairing::decode(reader)).transpose()?,
        })
    }
}

impl Pairing {
    /// Appends the encoding to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let (tag, created) = match *self {
            Pairing::Awaited(created) => (0, created),
            Pairing::With(created) => (1, created),
        };
        out.push(tag);
        put_varint(out, created);
    }

    /// Decodes a pairing.
    ///
    /// # Errors
    /// If the bytes are not one.
    pub fn decode(reader: &mut Reader) -> Result<Pairing, DecodeError> {
        match reader.u8("pairing")? {
            0 => reader.varint("link").map(Pairing::Awaited),
            1 => reader.varint("link").map(Pairing::With),
            // In data format 6, this stands for a link that is gone. No link was created at 0.
            2 => Ok(Pairing::With(0)),
            _ => Err(reader.malformed("pairing")),
        }
    }
}

/// Reads a list that every node of the follower may have to store.
fn facts<T>(reader: &mut Reader, read: fn(&mut Reader) -> Result<T, DecodeError>) -> Result<Vec<T>, DecodeError> {
    match reader.count(2, "facts")? {
        count @ 0..=MAX_FACTS => (0..count).map(|_| read(reader)).collect(),
        _ => Err(reader.malformed("facts")),
    }
}

fn put_duration(out: &mut Vec<u8>, duration: Duration) {
    put_varint(out, u64::try_from(duration.as_millis()).unwrap_or(u64::MAX));
}

/// Reads a key that begins with some bytes of the previous one.
fn key_after(reader: &mut Reader, previous: Option<&Key>) -> Result<Key, DecodeError> {
    let shared = usize::try_from(reader.varint("key")?).unwrap_or(usize::MAX);
    let shared = previous.map_or(&[][..], Key::as_bytes).get(..shared);
    let shared = shared.ok_or_else(|| reader.malformed("key"))?;
    Key::parse([shared, &reader.bytes("key")?].concat()).map_err(|_| reader.malformed("key"))
}
