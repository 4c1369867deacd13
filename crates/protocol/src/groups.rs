//! What nodes send each other about strong buckets.

use annulus_causality::{CausalContext, Instant};
use annulus_consensus::log::{Config, Envelope, Point};
use annulus_coordinator::{Failure, ListRequest, Page, Transacted, Transaction};
use annulus_ring::{Bucket, Group, Key, Placement};

/// A message between two replicas of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupMessage {
    /// The group.
    pub group: Group,
    /// Its [generation](annulus_ring::Founding::generation). A replica of another one ignores the message.
    pub generation: u64,
    /// The message.
    pub envelope: Envelope,
}

/// Which groups the sender leads, and which of its groups have no leader. It replaces the sender's last one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leads {
    /// The groups that it leads.
    pub claims: Vec<Claim>,
    /// The groups of which it has a replica, and that have not served for some seconds.
    pub orphans: Vec<Orphan>,
}

/// The sender leads a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The group.
    pub group: Group,
    /// See [`GroupMessage::generation`].
    pub generation: u64,
    /// The sender's term.
    pub term: u64,
    /// The last committed entry, and the last one that no replica needs. `None` until an entry of this term is committed.
    pub committed: Option<(u64, u64)>,
    /// Who should ask to take over.
    pub successor: Successor,
}

/// Which voters a leader wants to hand over to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Successor {
    /// Those that the ring prefers to it.
    Preferred,
    /// Those with free disk space, because it has none.
    WithSpace,
    /// Any: it stops, leaves the group, or has lost data.
    Any,
}

/// A replica of a group that does not serve.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Orphan {
    /// The group.
    pub group: Group,
    /// See [`GroupMessage::generation`].
    pub generation: u64,
    /// The replica's ID.
    pub id: u64,
    /// Its last entry.
    pub last: Point,
    /// The index of its last applied entry.
    pub applied: u64,
    /// The configuration as of that entry.
    pub config: Config,
    /// Whether the group has a leader but cannot go on: the leader has lost writes that no other node has, or the copies' histories differ.
    pub is_ruined: bool,
}

/// Asks the leader of some groups, on behalf of a client. The answer is [`Message::Told`](crate::Message::Told).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ask {
    /// The number of the sender's task.
    pub request: u64,
    /// The sender's incarnation, and a number that rises with each of its questions. So a message that comes twice is begun once.
    pub attempt: (u64, u64),
    /// The receiver begins nothing after this time.
    pub deadline: Instant,
    /// The bucket's placement.
    pub placement: Placement,
    /// The [version](crate::BucketRecord::version) of the bucket's declaration.
    pub declared: u64,
    /// See [`PeerList::seal`](crate::PeerList::seal).
    pub seal: Option<u64>,
    /// What is wanted.
    pub wish: Wish,
}

/// What an [`Ask`] wants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wish {
    /// To carry out a transaction.
    Transaction(Transaction),
    /// What the receiver's copy has of a key. It need not lead.
    Stale {
        /// The bucket.
        bucket: Bucket,
        /// The key.
        key: Key,
    },
    /// The keys of these groups, once all that has been proposed in them is applied.
    List {
        /// The indexes of the groups.
        groups: Vec<u8>,
        /// The page.
        page: ListRequest,
    },
    /// The dots of these groups at that moment.
    Dots {
        /// The indexes of the groups.
        groups: Vec<u8>,
        /// The bucket.
        bucket: Bucket,
    },
}

impl Wish {
    /// The bucket that it is about.
    pub fn bucket(&self) -> &Bucket {
        match self {
            Wish::Transaction(transaction) => &transaction.bucket,
            Wish::List { page, .. } => &page.bucket,
            Wish::Stale { bucket, .. } | Wish::Dots { bucket, .. } => bucket,
        }
    }
}

/// The answer to an [`Ask`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Told {
    /// The result of a transaction or a stale read.
    Transacted(Transacted),
    /// The keys. The page may be empty although there are more.
    Page(Page),
    /// The dots.
    Dots(CausalContext),
    /// The request has failed.
    Failed(Failure),
    /// Nothing was done, and nothing will be. The sender should try again, probably at another node. With the reason.
    Later(String),
}
