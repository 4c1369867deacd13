//! What the nodes of a cluster tell each other about its links to other clusters.

use annulus_coordinator::{Link, LinkCounts, LinkName};
use annulus_ring::{Bucket, NodeId};
use bytes::Bytes;

/// The first protocol version that knows links.
pub const LINKS_SINCE: u16 = 10;

/// The declaration of a link. If nodes have different ones, the greatest (`version`, `by`) wins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkRecord {
    /// The link's name.
    pub name: LinkName,
    /// The hybrid logical time of the last change, as `millis << 16 | logical`.
    pub version: u64,
    /// The node that received that change.
    pub by: NodeId,
    /// The `version` that added the link. A link that is removed and added again is another one.
    pub created: u64,
    /// `None` if the link was removed.
    pub link: Option<Link>,
}

/// Where a link goes on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LinkPosition {
    /// With the first key of the source.
    Beginning,
    /// The same. But an earlier link has read the source up to this token, so first check that the source has not lost that.
    Checking(String),
    /// With the present state of further keys.
    Copying {
        /// The token of the last page.
        token: String,
        /// The first key that is left.
        next_key: Bytes,
    },
    /// With the changes after this token.
    Following(String),
}

impl LinkPosition {
    /// The token of the last page.
    pub fn token(&self) -> Option<&str> {
        match self {
            LinkPosition::Beginning => None,
            LinkPosition::Checking(token) | LinkPosition::Copying { token, .. } | LinkPosition::Following(token) => {
                Some(token)
            }
        }
    }
}

/// How far a link has come. The node that runs it tells all others. Any earlier position is safe, so nobody waits until it is stored.
///
/// It outlives its link, as a witness of what the source once had.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkProgress {
    /// The link's name.
    pub name: LinkName,
    /// The hybrid logical time of this report, as `millis << 16 | logical`.
    pub version: u64,
    /// The node that runs the link.
    pub by: NodeId,
    /// See [`LinkRecord::created`].
    pub created: u64,
    /// A hash of the addresses and credentials that the report is about.
    pub access_hash: u64,
    /// The bucket in this cluster.
    pub bucket: Bucket,
    /// The bucket at the source.
    pub source_bucket: Bucket,
    /// The ID of the source's cluster, once it has answered.
    pub source_cluster: Option<String>,
    /// Everything before it is on the disks of a quorum of the owners.
    pub position: LinkPosition,
    /// Whether it copies the present state, or the changes that were made meanwhile.
    pub is_copying: bool,
    /// Why the link gets no further.
    pub error: Option<String>,
    /// Why the source does not know how far the link has come.
    pub unconfirmed: Option<String>,
    /// The bucket has everything that the source had at this time, in milliseconds since the Unix epoch.
    pub current_at_ms: Option<u64>,
    /// How long the last page took from the source to the disks here, in milliseconds.
    pub lag_ms: u64,
    /// See [`Followed::is_promoted`](annulus_coordinator::Followed::is_promoted).
    pub is_source_promoted: bool,
    /// See [`Followed::is_behind`](annulus_coordinator::Followed::is_behind).
    pub is_source_behind: bool,
    /// Whether the source has said that it was restored from a backup, and has sent no page since. It may forget that, so the link must not.
    pub is_source_restored: bool,
    /// The source's time at `current_at_ms`. Zero before that.
    pub source_wall_ms: u64,
    /// The keys so far.
    pub counts: LinkCounts,
}
