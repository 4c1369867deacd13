//! Links as operators declare and see them. A link makes one bucket, or all, follow another cluster, its *source*.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use annulus_api::ALL_BUCKETS;
use annulus_ring::{Bucket, BucketError, Key, NameFlaw};

use crate::difference::Keep;

/// A link has at most this many addresses of its source. It needs only one that answers.
pub const MAX_SOURCE_ADDRESSES: usize = 16;

/// At its source, a link is a consumer whose name begins like this.
pub const LINK_CONSUMER_PREFIX: &str = "link-";

/// The name of a link. The rules are those for names of buckets. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LinkName(Arc<str>);

impl LinkName {
    /// Validates the name's length and characters.
    pub fn parse(text: &str) -> Result<LinkName, NameFlaw> {
        Bucket::parse(text)
            .map(|_| LinkName(text.into()))
            .map_err(|BucketError(flaw)| flaw)
    }

    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for LinkName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// How a link proves who it is, and knows who answers. No answer and no log line shows them.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct SourceCredentials {
    /// The token of an account at the source.
    pub token: Option<String>,
    /// The certificate of the source's authority, as PEM.
    pub authority: Option<String>,
}

impl fmt::Debug for SourceCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SourceCredentials").finish_non_exhaustive()
    }
}

/// Whether clients may write to the bucket of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkRole {
    /// They may, unless another link is a standby.
    Active,
    /// They may not.
    Standby,
    /// They may. The link was a standby before.
    Promoted,
}

/// Which buckets a link makes follow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Covers {
    /// One bucket.
    Bucket {
        /// The bucket in this cluster.
        bucket: Bucket,
        /// The bucket at the source.
        source_bucket: Bucket,
    },
    /// All buckets of the source, also later ones, with their declarations.
    Cluster,
}

impl Covers {
    /// The name of the bucket in this cluster, or [`ALL_BUCKETS`].
    pub fn bucket(&self) -> &str {
        match self {
            Covers::Bucket { bucket, .. } => bucket.as_str(),
            Covers::Cluster => ALL_BUCKETS,
        }
    }

    /// The same at the source.
    pub fn source_bucket(&self) -> &str {
        match self {
            Covers::Bucket { source_bucket, .. } => source_bucket.as_str(),
            Covers::Cluster => ALL_BUCKETS,
        }
    }
}

/// A declared link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    /// The URLs of some nodes of the source. There is at least one.
    pub from: Vec<String>,
    /// Its buckets.
    pub covers: Covers,
    /// Whether it copies the source's accounts. Only one that covers a cluster can.
    pub accounts: bool,
    /// See [`Caution::trusts_imports`](crate::Caution::trusts_imports).
    pub trusts_imports: bool,
    /// Whether clients may write.
    pub role: LinkRole,
    /// Orders the records of data format 6, which nodes could write at the same time: the version at which the link got its role, or 0.
    pub role_since: u64,
    /// For a standby: the version since which its buckets have refused writes without a break, by this link or earlier ones. `None` in
    /// a stored record that does not say.
    pub standby_since: Option<u64>,
    /// For a source with certificates.
    pub credentials: SourceCredentials,
    /// The version of its record when an operator declared it last. A promotion or an order does not change it.
    pub declared: u64,
    /// The last order, which may be finished.
    pub order: Option<LinkOrder>,
}

/// Something that an operator has told a link to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkOrder {
    /// The version of the link's record that has given the order.
    pub version: u64,
    /// What to do.
    pub task: LinkTask,
}

/// What an operator can tell a link to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkTask {
    /// Compare all keys with the source, and fetch those that are missing.
    Verify,
    /// Resolve all differences, and then verify.
    Repair(Keep),
    /// Bring all writes that any node of the source has now.
    Drain,
}

impl LinkTask {
    /// Its name in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            LinkTask::Verify => "verify",
            LinkTask::Repair(Keep::Source) => "keep-source",
            LinkTask::Repair(Keep::Both) => "keep-both",
            LinkTask::Drain => "drain",
        }
    }
}

/// The result of comparing all keys with the source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verified {
    /// When it ended, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The keys that either side has.
    pub compared: u64,
    /// Those that the repair before it has changed.
    pub repaired: u64,
    /// Those that differ, although the link has caught up.
    pub different: u64,
    /// The first of them, at most [`Verified::MAX_KEYS`].
    pub keys: Vec<Key>,
}

impl Verified {
    /// Every node stores the keys, so there are only a few.
    pub const MAX_KEYS: usize = 20;
}

/// What an operator declares.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkSpec {
    /// See [`Link::from`].
    pub from: Vec<String>,
    /// See [`Link::covers`].
    pub covers: Covers,
    /// See [`Link::accounts`]. `None` leaves an existing link as it is.
    pub accounts: Option<bool>,
    /// See [`Link::trusts_imports`]. `None` leaves an existing link as it is.
    pub trusts_imports: Option<bool>,
    /// `None` leaves an existing link as it is, so that nobody promotes a standby by changing its addresses.
    pub is_standby: Option<bool>,
    /// An existing link keeps those that are missing here. It keeps its token only if its addresses or its authority stay the same.
    pub credentials: SourceCredentials,
}

/// A request to `/v1/links`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LinkRequest {
    /// Adds or changes a link.
    Put(LinkName, LinkSpec),
    /// Lets clients write to the bucket. The link goes on.
    Promote(LinkName),
    /// Gives a link a task, which replaces the one before it. The answer comes before the task is done.
    Order(LinkName, LinkTask),
    /// Ends a link, and keeps the data.
    Remove(LinkName),
    /// Shows one link.
    Get(LinkName),
    /// Shows all.
    List,
}

impl LinkRequest {
    /// Whether it changes a link.
    pub fn writes(&self) -> bool {
        !matches!(self, LinkRequest::Get(_) | LinkRequest::List)
    }
}

/// What a link is doing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LinkState {
    /// It copies the present state of the bucket.
    Copying,
    /// It applies changes.
    Following,
    /// It gets no further, for this reason, and keeps trying.
    Failing(String),
}

impl LinkState {
    /// The names of all states.
    pub const NAMES: [&str; 3] = ["copying", "following", "failing"];

    /// Its name.
    pub fn as_str(&self) -> &'static str {
        Self::NAMES[match self {
            LinkState::Copying => 0,
            LinkState::Following => 1,
            LinkState::Failing(_) => 2,
        }]
    }

    /// Why the link fails, if it does.
    pub fn error(&self) -> Option<&str> {
        match self {
            LinkState::Failing(error) => Some(error),
            LinkState::Copying | LinkState::Following => None,
        }
    }
}

/// How many keys a link has brought.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkCounts {
    /// All of them.
    pub received: u64,
    /// Those that have changed something.
    pub applied: u64,
    /// Those that have brought a value beside one that was here.
    pub concurrent: u64,
}

impl std::ops::AddAssign for LinkCounts {
    fn add_assign(&mut self, other: LinkCounts) {
        self.received += other.received;
        self.applied += other.applied;
        self.concurrent += other.concurrent;
    }
}

/// A link, as one node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkView {
    /// Its name.
    pub name: LinkName,
    /// See [`Link::from`].
    pub from: Vec<String>,
    /// See [`Link::covers`].
    pub covers: Covers,
    /// See [`Link::accounts`].
    pub accounts: bool,
    /// See [`Link::trusts_imports`].
    pub trusts_imports: bool,
    /// If it covers a cluster: how many buckets it follows.
    pub buckets: Option<u64>,
    /// If it covers a cluster: the buckets that it cannot follow, because they are strong on either side.
    pub left_out: Vec<Bucket>,
    /// Whether clients' writes are refused because of this link.
    pub is_standby: bool,
    /// Whether the source has answered the last request, and is no standby.
    pub source_takes_writes: bool,
    /// What it is doing.
    pub state: LinkState,
    /// Whether it has stopped because the bucket has something that its source lacks, or the other way round.
    pub differs: bool,
    /// The task that it has not finished yet.
    pub task: Option<LinkTask>,
    /// Why that task gets no further.
    pub waits_for: Option<String>,
    /// The result of its last verification. `None` while another one is running.
    pub verified: Option<Verified>,
    /// How old the oldest change may be that has not arrived. The age of the link if it has never caught up.
    pub behind: Duration,
    /// What an operator should know, although the link works.
    pub warning: Option<String>,
    /// The node that runs it.
    pub node: Option<String>,
    /// The ID of the source's cluster, once it has answered.
    pub source_cluster: Option<String>,
    /// The bucket has everything that the source had at this time, in milliseconds since the Unix epoch.
    pub current_at_ms: Option<u64>,
    /// After a failover, some keys may be counted twice or not at all.
    pub counts: LinkCounts,
}
