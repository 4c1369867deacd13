//! What a link for all buckets asks its source, and the answers. These are the bodies of `POST /v1/follow`.
//!
//! An *inventory* says which buckets the source has, and which of them have changed. The link then asks for the [pages](crate::Followed) of these.

use std::collections::BTreeMap;
use std::time::Duration;

use annulus_causality::{ConflictPolicy, DecodeError, Reader, put_bytes, put_u8, put_varint};
use annulus_ring::{Bucket, NodeId};
use bytes::Bytes;

use crate::fields::{self, flag, optional, put_optional};
use crate::follow::SourceLink;
use crate::link::LinkName;
use crate::packed::unpack;
use crate::protocol::{after_link_header, link_header};
use crate::request::{BucketConfig, Durability, Mode};

/// A request of a link that covers a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InventoryRequest {
    /// The ID of the link's cluster.
    pub receiver: String,
    /// The name of the link there.
    pub link: LinkName,
    /// What it wants.
    pub wish: InventoryWish,
}

/// See [`InventoryRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InventoryWish {
    /// What has changed.
    News {
        /// That of the last answer, or the default at first.
        since: Mark,
        /// Whether it copies accounts.
        accounts: bool,
        /// The source stores these in a consumer for each bucket.
        confirmed: Vec<(Bucket, Confirmed)>,
    },
    /// It was removed, so its consumers must go.
    Leave,
}

/// How far a link has come in one bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Confirmed {
    /// It is about to copy the bucket.
    Nothing,
    /// Everything before this token has been applied.
    Before(String),
    /// It no longer follows the bucket.
    Left,
}

/// The state of a source, as far as a link knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mark {
    /// Where the log of each node has ended.
    pub logs: BTreeMap<NodeId, LogEnd>,
    /// A hash of all else that concerns every bucket: the ring, losses and links.
    pub circumstances: u64,
    /// The fingerprint of the declarations. `None` asks for the buckets in any case.
    pub declarations: Option<u64>,
    /// The same for the accounts.
    pub accounts: Option<u64>,
}

/// The last batch of a node's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogEnd {
    /// The node's incarnation.
    pub incarnation: u64,
    /// The number of the batch.
    pub batch: u64,
}

/// The answer to [`InventoryWish::News`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inventory {
    /// The ID of the source's cluster.
    pub cluster: String,
    /// The next request begins here.
    pub mark: Mark,
    /// The buckets whose keys have changed. `None` if any may have.
    pub changed: Option<Vec<Bucket>>,
    /// `None` if the link knows all buckets but those in `changed`, and their declarations.
    pub listing: Option<Listing>,
    /// The records of all accounts, as nodes store them. `None` if the link has them, or wants none.
    pub accounts: Option<Bytes>,
    /// The source's own links for all buckets.
    pub links: Vec<SourceLink>,
    /// See [`SourceFacts::may_lack_links`](crate::SourceFacts::may_lack_links).
    pub may_lack_links: bool,
    /// Whether it has no room for some consumer of the link.
    pub lacks_consumers: bool,
}

/// The buckets of a source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listing {
    /// Those that have keys, are declared, or were declared.
    pub buckets: Vec<ListedBucket>,
    /// Which of its nodes agree with that.
    pub agreed: Agreed,
}

/// Which nodes have the declarations of a [`Listing`], and have named their other buckets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Agreed {
    /// Buckets may be missing, and declarations may be old.
    TooFew,
    /// A majority of the members, and of the owners of each key.
    Majorities,
    /// All members.
    All,
}

/// A bucket of a source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedBucket {
    /// Its name.
    pub bucket: Bucket,
    /// When an operator last changed its `settings` or deleted it, in any cluster, as `millis << 16 | logical`. 0 if that has never happened.
    pub authored: u64,
    /// Its declaration.
    pub settings: Option<SharedSettings>,
    /// Whether it is declared or has keys.
    pub exists: bool,
}

/// The settings that a link copies. The others depend on a cluster's nodes. [`BucketConfig`] explains them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SharedSettings {
    /// Whether the bucket is strong.
    pub is_strong: bool,
    /// The default of `?sloppy=`.
    pub mode: Mode,
    /// The default of `?durability=`.
    pub durability: Durability,
    /// How concurrent writes are resolved.
    pub conflicts: ConflictPolicy,
    /// How long values are kept.
    pub ttl: Option<Duration>,
    /// The most siblings of a key.
    pub max_siblings: u16,
}

impl From<&BucketConfig> for SharedSettings {
    fn from(config: &BucketConfig) -> SharedSettings {
        SharedSettings {
            is_strong: config.placement.is_strong(),
            mode: config.mode,
            durability: config.durability,
            conflicts: config.conflicts,
            ttl: config.ttl,
            max_siblings: config.max_siblings,
        }
    }
}

impl InventoryRequest {
    /// The body.
    pub fn encode(&self) -> Vec<u8> {
        let mut body = link_header();
        let out = &mut body;
        put_bytes(out, self.receiver.as_bytes());
        put_bytes(out, self.link.as_str().as_bytes());
        put_u8(out, u8::from(self.wish == InventoryWish::Leave));
        if let InventoryWish::News {
            since,
            accounts,
            confirmed,
        } = &self.wish
        {
            since.encode(out);
            put_u8(out, u8::from(*accounts));
            put_all(out, confirmed.iter(), |out, (bucket, confirmed)| {
                put_bucket(out, bucket);
                confirmed.encode(out);
            });
        }
        body
    }

    /// Reads a body.
    pub fn decode(body: Bytes) -> Result<InventoryRequest, DecodeError> {
        let reader = &mut after_link_header(body)?;
        let receiver = fields::cluster_id(reader)?;
        let link = reader.parse_string("link", |name| LinkName::parse(name).ok())?;
        let wish = if flag(reader)? {
            InventoryWish::Leave
        } else {
            InventoryWish::News {
                since: Mark::decode(reader)?,
                accounts: flag(reader)?,
                confirmed: all(reader, |reader| Ok((bucket(reader)?, Confirmed::decode(reader)?)))?,
            }
        };
        reader.finish("request")?;
        Ok(InventoryRequest { receiver, link, wish })
    }
}

impl Confirmed {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Confirmed::Nothing => put_u8(out, 0),
            Confirmed::Before(token) => {
                put_u8(out, 1);
                put_bytes(out, token.as_bytes());
            }
            Confirmed::Left => put_u8(out, 2),
        }
    }

    fn decode(reader: &mut Reader) -> Result<Confirmed, DecodeError> {
        match reader.u8("position")? {
            0 => Ok(Confirmed::Nothing),
            1 => reader.string("token").map(Confirmed::Before),
            2 => Ok(Confirmed::Left),
            _ => Err(reader.malformed("position")),
        }
    }
}

impl Mark {
    fn encode(&self, out: &mut Vec<u8>) {
        put_all(out, self.logs.iter(), |out, (node, end)| {
            for number in [node.0, end.incarnation, end.batch] {
                put_varint(out, number);
            }
        });
        put_varint(out, self.circumstances);
        put_if(out, self.declarations, put_varint);
        put_if(out, self.accounts, put_varint);
    }

    fn decode(reader: &mut Reader) -> Result<Mark, DecodeError> {
        let logs = all(reader, |reader| {
            let node = NodeId(reader.varint("node")?);
            let (incarnation, batch) = (reader.varint("incarnation")?, reader.varint("batch")?);
            Ok((node, LogEnd { incarnation, batch }))
        })?;
        Ok(Mark {
            logs: logs.into_iter().collect(),
            circumstances: reader.varint("hash")?,
            declarations: optional(reader, Reader::varint)?,
            accounts: optional(reader, Reader::varint)?,
        })
    }
}

impl Inventory {
    /// The body.
    pub fn encode(&self) -> Vec<u8> {
        let mut body = link_header();
        let out = &mut body;
        put_bytes(out, self.cluster.as_bytes());
        self.mark.encode(out);
        put_if(out, self.changed.as_ref(), |out, changed| {
            put_all(out, changed.iter(), put_bucket)
        });
        put_if(out, self.listing.as_ref(), |out, listing| {
            put_all(out, listing.buckets.iter(), |out, listed| listed.encode(out));
            put_u8(out, listing.agreed as u8);
        });
        put_optional(out, self.accounts.as_ref());
        put_all(out, self.links.iter(), |out, link| link.encode(out));
        put_u8(out, u8::from(self.may_lack_links));
        put_u8(out, u8::from(self.lacks_consumers));
        body
    }

    /// Reads a body, which may be [packed](crate::pack).
    pub fn decode(body: Bytes) -> Result<Inventory, DecodeError> {
        let reader = &mut after_link_header(unpack(body)?)?;
        let inventory = Inventory {
            cluster: fields::cluster_id(reader)?,
            mark: Mark::decode(reader)?,
            changed: optional(reader, |reader, _| all(reader, bucket))?,
            listing: optional(reader, |reader, what| {
                let buckets = all(reader, ListedBucket::decode)?;
                let agreed = [Agreed::TooFew, Agreed::Majorities, Agreed::All].get(usize::from(reader.u8(what)?));
                let agreed = *agreed.ok_or_else(|| reader.malformed(what))?;
                Ok(Listing { buckets, agreed })
            })?,
            accounts: optional(reader, Reader::bytes)?,
            links: all(reader, SourceLink::decode)?,
            may_lack_links: flag(reader)?,
            lacks_consumers: flag(reader)?,
        };
        reader.finish("answer")?;
        Ok(inventory)
    }
}

impl ListedBucket {
    fn encode(&self, out: &mut Vec<u8>) {
        put_bucket(out, &self.bucket);
        put_varint(out, self.authored);
        put_if(out, self.settings, |out, settings| {
            let flags = [
                settings.is_strong,
                settings.mode == Mode::Strict,
                settings.durability == Durability::Disk,
            ];
            out.extend(flags.map(u8::from));
            fields::put_conflicts(out, settings.conflicts);
            put_if(out, settings.ttl, |out, ttl| {
                put_varint(out, ttl.as_secs());
                put_varint(out, ttl.subsec_nanos().into());
            });
            put_varint(out, settings.max_siblings.into());
        });
        put_u8(out, u8::from(self.exists));
    }

    fn decode(reader: &mut Reader) -> Result<ListedBucket, DecodeError> {
        let duration = |reader: &mut Reader, what| {
            let seconds = Duration::from_secs(reader.varint(what)?);
            Ok(seconds.saturating_add(Duration::from_nanos(reader.varint(what)?)))
        };
        let settings = |reader: &mut Reader, what| {
            Ok(SharedSettings {
                is_strong: flag(reader)?,
                mode: if flag(reader)? { Mode::Strict } else { Mode::Sloppy },
                durability: if flag(reader)? {
                    Durability::Disk
                } else {
                    Durability::Memory
                },
                conflicts: fields::conflicts(reader)?,
                ttl: optional(reader, duration)?,
                max_siblings: u16::try_from(reader.varint(what)?).map_err(|_| reader.malformed(what))?,
            })
        };
        Ok(ListedBucket {
            bucket: bucket(reader)?,
            authored: reader.varint("version")?,
            settings: optional(reader, settings)?,
            exists: flag(reader)?,
        })
    }
}

fn put_bucket(out: &mut Vec<u8>, bucket: &Bucket) {
    put_bytes(out, bucket.as_str().as_bytes());
}

fn bucket(reader: &mut Reader) -> Result<Bucket, DecodeError> {
    reader.parse_string("bucket", |name| Bucket::parse(name).ok())
}

fn put_if<T>(out: &mut Vec<u8>, value: Option<T>, put: impl FnOnce(&mut Vec<u8>, T)) {
    put_u8(out, u8::from(value.is_some()));
    if let Some(value) = value {
        put(out, value);
    }
}

fn put_all<T>(out: &mut Vec<u8>, items: impl ExactSizeIterator<Item = T>, put: impl Fn(&mut Vec<u8>, T)) {
    put_varint(out, items.len() as u64);
    items.for_each(|item| put(out, item));
}

fn all<T>(reader: &mut Reader, read: impl Fn(&mut Reader) -> Result<T, DecodeError>) -> Result<Vec<T>, DecodeError> {
    (0..reader.count(2, "list")?).map(|_| read(reader)).collect()
}
