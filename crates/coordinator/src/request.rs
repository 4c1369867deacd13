//! Requests about keys and buckets, and their results, as plain values. The HTTP server exchanges them with the node, and nodes forward
//! them to each other.

use crate::difference::Caution;
use crate::transaction::Idempotency;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use annulus_causality::{CausalContext, Change, ConflictPolicy, Count, Export, Version};
use annulus_ring::{Bucket, Key, Placement, Regions};
use bytes::Bytes;

use crate::session::Spread;

/// How many owners must answer a read (`?r=`) or a write (`?w=`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    /// A fixed number of owners, from 1 to the bucket's `n`.
    Count(u8),
    /// One owner.
    One,
    /// A majority of the bucket's `n`.
    Quorum,
    /// Every owner.
    All,
    /// A majority of the owners in one region. See [`Counted::Region`].
    LocalQuorum,
    /// A majority of the owners in every region.
    EachQuorum,
}

/// Whose answers a level counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Counted {
    /// Those of all owners together.
    All,
    /// Those of the owners in the region of the node that the client reached.
    Region,
    /// Those of the owners in every region, each region by itself.
    EachRegion,
}

impl Level {
    /// The cheapest level of reads that sees writes of this level, if a key has `n` copies. No cheap level sees all writes of
    /// `local_quorum`, so it stays within its region, too.
    #[must_use]
    pub fn cheapest_read(self, n: u8) -> Level {
        match self {
            Level::Count(count) => Level::Count(n + 1 - count.clamp(1, n)),
            Level::One => Level::All,
            Level::Quorum => Level::Quorum,
            Level::All => Level::One,
            Level::LocalQuorum | Level::EachQuorum => Level::LocalQuorum,
        }
    }

    /// What the level means while the bucket has no regions.
    #[must_use]
    pub fn without_regions(self) -> Level {
        match self.counted() {
            Counted::All => self,
            Counted::Region | Counted::EachRegion => Level::Quorum,
        }
    }

    /// The levels that have a name. A level's place here is its code between nodes, so add new ones at the end.
    pub const NAMED: [(&str, Level); 5] = [
        ("one", Level::One),
        ("quorum", Level::Quorum),
        ("all", Level::All),
        ("local_quorum", Level::LocalQuorum),
        ("each_quorum", Level::EachQuorum),
    ];

    /// The number of owners that must answer, out of `n` whose answers count. `None` if that is 0 or more than `n`.
    pub fn required(self, n: u8) -> Option<u8> {
        let required = match self {
            Level::Count(count) => count,
            Level::One => 1,
            Level::Quorum | Level::LocalQuorum | Level::EachQuorum => n / 2 + 1,
            Level::All => n,
        };
        (1..=n).contains(&required).then_some(required)
    }

    /// Whose answers count. Only buckets with regions have levels that do not count all owners together.
    pub fn counted(self) -> Counted {
        match self {
            Level::Count(_) | Level::One | Level::Quorum | Level::All => Counted::All,
            Level::LocalQuorum => Counted::Region,
            Level::EachQuorum => Counted::EachRegion,
        }
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self, Level::NAMED.iter().find(|(_, level)| level == self)) {
            (Level::Count(count), _) => count.fmt(f),
            (_, Some((name, _))) => f.write_str(name),
            (level, None) => unreachable!("{level:?} is missing in Level::NAMED"),
        }
    }
}

impl FromStr for Level {
    type Err = LevelError;

    fn from_str(text: &str) -> Result<Level, LevelError> {
        if let Some((_, level)) = Level::NAMED.iter().find(|(name, _)| *name == text) {
            return Ok(*level);
        }
        if text.is_empty() || !text.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(LevelError::Unknown);
        }
        match text.parse() {
            Ok(count @ 1..) => Ok(Level::Count(count)),
            _ => Err(LevelError::OutOfRange),
        }
    }
}

/// A text that is not a consistency level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LevelError {
    /// Neither a number nor a name.
    #[error(
        "it must be a number, `one`, `quorum` or `all`, or for a bucket with `regions` also `local_quorum` or `each_quorum`"
    )]
    Unknown,
    /// Zero, or more owners than any key has.
    #[error("it must be from 1 to the bucket's number of replicas (n)")]
    OutOfRange,
}

/// Whether fallbacks may replace owners that are down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Fallbacks store writes as hints, and count towards `w`.
    Sloppy,
    /// Only owners count.
    Strict,
}

/// What a replica must have done before its answer counts towards `w`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// Stored the write so that it survives a power loss.
    Disk,
    /// Received the write (semi-synchronous replication).
    Memory,
}

/// The options of one request. `None` stands for the default of the bucket or the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// `?r=`.
    pub r: Option<Level>,
    /// `?w=`.
    pub w: Option<Level>,
    /// `?sloppy=`.
    pub mode: Option<Mode>,
    /// `?durability=`.
    pub durability: Option<Durability>,
    /// `?timeout=`.
    pub timeout: Option<Duration>,
    /// The lifetime of a new value, or of a counter's window. [`FOREVER`] overrides the default of a bucket.
    pub ttl: Option<Duration>,
    /// When exactly it expires, in milliseconds since 1970. It overrides `ttl`.
    pub expires: Option<u64>,
    /// `?stale=true`: the nearest copy answers a read alone.
    pub is_stale: bool,
}

/// The `ttl` of a value that never expires. Nodes treat it like any other, so the value expires in about 7000 years.
pub const FOREVER: Duration = Duration::from_secs(7000 * 366 * 24 * 3600);

/// Whether a value that expires at this time (in milliseconds since 1970) counts as one that never does: from the year 9000 on.
pub fn is_forever(expires: u64) -> bool {
    expires >= 221_845_392_000_000
}

/// The condition of a write: `If-Match` or `If-None-Match: *`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Condition {
    /// The key's entity tag is one of these.
    Match(Vec<u128>),
    /// The key has a value (`If-Match: *`).
    Exists,
    /// The key has no value (`If-None-Match: *`).
    Absent,
    /// The key's entity tag is this one, and the write only changes the expiry of its value. Such writes do not compete with each other.
    Touched(u128),
}

/// The value of a PUT.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewValue {
    /// The body.
    pub value: Bytes,
    /// `Content-Type`.
    pub content_type: Option<String>,
    /// The `Annulus-Meta-*` headers without that prefix, in lower case and sorted.
    pub meta: Vec<(String, String)>,
}

/// What to do with one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Read its values.
    Get,
    /// Write a value or delete the key.
    Write {
        /// The value, or `None` to delete.
        value: Option<NewValue>,
        /// The `Annulus-Context` header as it was sent. The node verifies it.
        token: Option<String>,
        /// The write is carried out only if this condition holds.
        condition: Option<Condition>,
    },
    /// Change a counter, a set or a map (POST).
    Change {
        /// The operation.
        change: Change,
        /// The `Annulus-Context` header as it was sent.
        token: Option<String>,
    },
    /// Merge what a linked cluster has. Only a link asks for this.
    Merge {
        /// The policy of the bucket there.
        conflicts: ConflictPolicy,
        /// The key there.
        export: Box<Export>,
        /// What the link requires of the key.
        caution: Box<Caution>,
    },
}

impl Operation {
    /// Whether the operation can change the key.
    pub fn writes(&self) -> bool {
        !matches!(self, Operation::Get)
    }

    /// Whether the operation takes place only if the key is as its client expects.
    pub fn is_conditional(&self) -> bool {
        match self {
            Operation::Write { condition, .. } => condition.is_some(),
            Operation::Change { change, .. } => matches!(change, Change::Replace(_)),
            Operation::Get | Operation::Merge { .. } => false,
        }
    }

    /// Whether it has both an entity tag and a context. If it loses a race, it becomes a sibling like any write with that context.
    pub fn has_etag_and_context(&self) -> bool {
        match self {
            Operation::Write { token, condition, .. } => {
                token.is_some() && matches!(condition, Some(Condition::Match(_)))
            }
            Operation::Change {
                change: Change::Replace(replacement),
                token,
            } => token.is_some() && replacement.etag.is_some(),
            _ => false,
        }
    }

    /// Why this operation cannot be applied to keys with this policy. `None` if it can.
    pub fn misfit(&self, policy: ConflictPolicy) -> Option<&'static str> {
        let is_put = matches!(self, Operation::Write { value: Some(_), .. });
        match (self, policy) {
            (Operation::Change { change, .. }, _) if change.policy() == policy => None,
            (Operation::Change { .. }, _) => Some(takes(policy)),
            (Operation::Merge { conflicts, .. }, _) if *conflicts != policy => Some(takes(policy)),
            (_, policy) if is_put && policy.is_typed() => Some(takes(policy)),
            _ => None,
        }
    }
}

/// Which requests can change keys with this policy. Shown to clients.
fn takes(policy: ConflictPolicy) -> &'static str {
    match policy {
        ConflictPolicy::Counter => "its keys are counters, and take POST with op=increment or op=reset, and DELETE",
        ConflictPolicy::Set => "its keys are sets, and take POST with op=add or op=remove, and DELETE",
        ConflictPolicy::Map => "its keys are maps, and take POST with op=set or op=unset, and DELETE",
        ConflictPolicy::Siblings | ConflictPolicy::LastWriteWins => {
            "its keys hold values, and take PUT and DELETE; to use POST, declare a bucket with conflicts counter, set \
             or map"
        }
    }
}

/// A request about one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRequest {
    /// The bucket.
    pub bucket: Bucket,
    /// The key.
    pub key: Key,
    /// The operation.
    pub operation: Operation,
    /// The consistency options.
    pub options: Options,
    /// What the session has seen, if the request belongs to one. Decoded by the node that the client reached.
    pub seen: Option<Box<Seen>>,
    /// `None` unless it is a write with an `Idempotency-Key`.
    pub idempotency: Option<Box<Idempotency>>,
}

/// What a session has seen in the partition of a request's key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seen {
    /// The bucket's placement when the session was decoded. `dots` apply only to partitions with its number.
    pub placement: Placement,
    /// What the session has seen. Empty for a new session.
    pub dots: CausalContext,
    /// How far what the session has forgotten had spread, at least. `None` if it has forgotten nothing.
    pub forgotten: Option<Spread>,
}

/// A request for one page of a bucket's keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListRequest {
    /// The bucket.
    pub bucket: Bucket,
    /// Return only keys with this prefix. May be empty.
    pub prefix: Bytes,
    /// Return only keys from this one on. May be empty.
    pub start: Bytes,
    /// Return at most this many keys, from 1 to [`MAX_PAGE`].
    pub limit: usize,
    /// The consistency options `?r=` and `?timeout=`.
    pub options: Options,
}

/// The memory of a smaller answer is not counted. The limits of requests and connections bound it well enough.
pub const LARGE_ANSWER_BYTES: usize = 16 << 10;

/// Most keys in one page of a listing.
pub const MAX_PAGE: usize = 1000;

/// The conflict policy and consistency defaults that a bucket declares.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketConfig {
    /// Where the copies of each key live. A stored declaration names no branch: only the ring knows that.
    pub placement: Placement,
    /// Default of `?r=`.
    pub r: Level,
    /// Default of `?w=`.
    pub w: Level,
    /// Default of `?sloppy=`.
    pub mode: Mode,
    /// Default of `?durability=`.
    pub durability: Durability,
    /// How concurrent writes are resolved: `siblings`, `lww`, `counter`, `set` or `map`.
    pub conflicts: ConflictPolicy,
    /// Versions expire this long after they were written, and counters after their first increment.
    pub ttl: Option<Duration>,
    /// Most siblings of a key, from 1 to 1024. A write that would exceed this is refused.
    pub max_siblings: u16,
}

/// What a bucket promises about the order of reads and writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Consistency {
    /// Each request chooses its quorum, and concurrent writes are resolved afterwards.
    #[default]
    Eventual,
    /// All requests are linearizable.
    Strong,
}

/// The declaration of a bucket. The cluster's defaults apply to fields that are `None`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BucketSpec {
    /// See [`Placement::is_strong`].
    pub consistency: Option<Consistency>,
    /// Number of copies of each key, from 1 to the cluster's `--replicas`. See [`BucketConfig::placement`].
    pub n: Option<u8>,
    /// In which regions the copies live. If `n` is given too, it must be the number of copies in all regions together.
    pub regions: Option<Regions>,
    /// See [`BucketConfig::r`].
    pub r: Option<Level>,
    /// See [`BucketConfig::w`].
    pub w: Option<Level>,
    /// See [`BucketConfig::mode`].
    pub mode: Option<Mode>,
    /// See [`BucketConfig::durability`].
    pub durability: Option<Durability>,
    /// See [`BucketConfig::conflicts`].
    pub conflicts: Option<ConflictPolicy>,
    /// See [`BucketConfig::ttl`].
    pub ttl: Option<Duration>,
    /// See [`BucketConfig::max_siblings`].
    pub max_siblings: Option<u16>,
}

/// A bucket as clients see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketView {
    /// The name.
    pub bucket: Bucket,
    /// The configuration. The default if the bucket is not declared.
    pub config: BucketConfig,
    /// How many copies of each key there are if the cluster has enough nodes.
    pub n: u8,
    /// In which regions they live. `None` if they can live anywhere.
    pub regions: Option<Regions>,
    /// The change of the ring that is moving the bucket to `n` and `regions`.
    pub change: Option<u64>,
    /// Whether the bucket is declared. Others are listed because they hold keys.
    pub is_declared: bool,
    /// What the bucket can lose without losing a write or failing a request.
    pub survives: annulus_api::Survives,
    /// Whether it is strong, and a link has left out its keys.
    pub lacks_keys: bool,
}

/// The answer to `GET /v1/buckets`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketsView {
    /// The buckets, sorted by name.
    pub buckets: Vec<BucketView>,
    /// Whether enough nodes have answered to know all undeclared buckets. All declared ones are always known.
    pub is_complete: bool,
}

/// The result of a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// The live versions, without duplicate content. A counter, a set or a map is a single JSON document.
    pub versions: Vec<Version>,
    /// What a copy needs beyond them; see [`annulus_causality::Object::parts`].
    pub parts: Vec<Version>,
    /// Whether the key is a counter.
    pub is_counter: bool,
    /// The entity tag. Two tags are equal exactly if the sets of values are equal. In a strong bucket it is the
    /// [revision](annulus_causality::revision_of), and `token` is empty.
    pub etag: u128,
    /// The `Annulus-Context` header to return.
    pub token: String,
    /// The number of owners that answered.
    pub answered: u8,
    /// How many of them restarted and have not yet caught up with enough other owners. Always 0 for a strict read.
    pub unconfirmed: u8,
    /// The number of owners, which is the bucket's `n`.
    pub n: u8,
    /// What the session has now seen in the key's partition, if the request belongs to one.
    pub seen: Option<Box<CausalContext>>,
    /// How many owners are known to have that.
    pub spread: Spread,
    /// The regions whose owners have answered. `None` if the bucket has no regions.
    pub region: Option<String>,
    /// How old the oldest write of another region may be that the answer lacks. `None` if the regions are nearly equal.
    pub behind: Option<Duration>,
}

/// The result of a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Written {
    /// The `Annulus-Context` header to return.
    pub token: String,
    /// The number of replicas, including fallbacks, that had acknowledged the write when the answer was sent.
    pub answered: u8,
    /// The number of owners, which is the bucket's `n`.
    pub n: u8,
    /// How many of `answered` are fallbacks.
    pub fallbacks: u8,
    /// For a delete that reads first: how many of the owners that it had to ask did not say what they have. A value that only they know
    /// stays.
    pub unconfirmed: u8,
    /// After an increment: the counter's new value, as far as the owner that coordinated it knows. `None` if a fallback coordinated it, which
    /// knows only a part.
    pub count: Option<Count>,
    /// The revision of the write, in a strong bucket. There, `token` is empty.
    pub revision: Option<u64>,
    /// What the session has now seen in the key's partition, if the request belongs to one.
    pub seen: Option<Box<CausalContext>>,
    /// How many owners are known to have that.
    pub spread: Spread,
    /// The regions whose owners have answered. `None` if the bucket has no regions.
    pub region: Option<String>,
}

/// A page of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// In key order.
    pub keys: Vec<Key>,
    /// The first key of the next page. `None` if this is the last page.
    pub next: Option<Bytes>,
    /// `None` if the bucket has no regions, or is strong.
    pub served: Option<crate::Served>,
}
