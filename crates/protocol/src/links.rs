//! What the nodes of a cluster tell each other about its links to other clusters.

use annulus_causality::{Origin, Reach};
use annulus_coordinator::{Link, LinkCounts, LinkName, Pairing, Verified};
use annulus_membership::ClusterId;
use annulus_ring::{Bucket, NodeId, Placement};
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

/// The origin of a bucket's writes. The number of the placement is part of it, because the partitions of another number use the same dots for other writes.
pub fn origin_of(cluster: ClusterId, bucket: &Bucket, placement: Placement) -> Origin {
    let parts: [&[u8]; 3] = [&cluster.0, &[placement.number()], bucket.as_str().as_bytes()];
    Origin(xxh3_64(&parts.concat()))
}

/// The declaration of a link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkRecord {
    /// The link's name.
    pub name: LinkName,
    /// The hybrid logical time of the last change, as `millis << 16 | logical`.
    pub version: u64,
    /// The node that received that change.
    pub by: NodeId,
    /// The `version` that added the link. A link that is removed and added again is another one.
    /// A removal has the `version` that removed it.
    pub created: u64,
    /// `None` if the link was removed.
    pub link: Option<Link>,
}

impl LinkRecord {
    /// See [`Link::role_since`]. If that is unknown, the last change counts.
    pub fn role_since(&self) -> u64 {
        let known = self.link.as_ref().map(|link| link.role_since);
        known.filter(|since| *since > 0).unwrap_or(self.version)
    }

    /// Its place among the records of its name. Up to data format 6, a later one could be made in ignorance of an addition, a removal, or another role.
    pub fn rank(&self) -> impl Ord + use<> {
        (
            self.created,
            self.link.is_none(),
            self.role_since(),
            self.version,
            self.by,
        )
    }
}

/// Where a link goes on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LinkPosition {
    /// With the first key of the source.
    Beginning,
    /// The same. But the bucket has read the source up to this token, so first check that the source has not lost that.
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

/// How far a link has come in one bucket. The node that runs it tells all others. Any earlier position is safe, so nobody waits until it is stored.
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
    /// What is known about differences between the bucket and its source.
    pub checks: LinkChecks,
    /// What the source has said about itself.
    pub source: KnownSource,
    /// Whether the link covers a cluster.
    pub is_part: bool,
    /// How often a node has left the link to the next one, because it could not reach the source. It only grows. A part has 0.
    pub handovers: u64,
    /// Where an interrupted check goes on.
    pub passed: Option<Passed>,
}

/// The keys that a check has found equal: all before `next_key`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Passed {
    /// The [`LinkRecord::version`] of the link that has checked them.
    pub link_version: u64,
    /// What the check covers.
    pub basis: CheckBasis,
    /// The token of its last page.
    pub token: String,
    /// The first key that is left.
    pub next_key: Bytes,
    /// How many keys it has compared.
    pub compared: u64,
}

/// How a link for all buckets is doing. The node that runs it tells all others. Each of its buckets has a [`LinkProgress`] too.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterProgress {
    /// See [`LinkRecord::created`].
    pub created: u64,
    /// The hybrid logical time of this report, as `millis << 16 | logical`.
    pub version: u64,
    /// The [`Link::declared`] that the report is about.
    pub declared: u64,
    /// The last change of any link that the report has taken into account.
    pub links_version: u64,
    /// Whether some bucket may differ from the source without being compared with it.
    pub unchecked: bool,
    /// The ID of the source's cluster, once it has answered.
    pub source_cluster: Option<String>,
    /// See [`KnownSource::standby_link`].
    pub standby_link: Option<StandbyLink>,
    /// Why no bucket gets further.
    pub source_error: Option<String>,
    /// Why some bucket gets no further.
    pub error: Option<String>,
    /// What an operator should know.
    pub warning: Option<String>,
    /// Whether some bucket is being copied, or is not known yet.
    pub is_copying: bool,
    /// Whether some bucket differs from its source.
    pub differs: bool,
    /// The buckets have everything that the source had at this time, in milliseconds since the Unix epoch.
    pub current_at_ms: Option<u64>,
    /// How long the latest changes took to get here, in milliseconds.
    pub lag_ms: u64,
    /// The version of the last order that is finished in all buckets.
    pub order: u64,
    /// Why the present order gets no further.
    pub waits_for: Option<String>,
    /// The result of the last verification. Each of its keys begins with its bucket and a slash.
    pub verified: Option<Verified>,
    /// The keys so far.
    pub counts: LinkCounts,
    /// How many buckets it follows.
    pub buckets: u64,
    /// See [`LinkView::left_out`](annulus_coordinator::LinkView::left_out).
    pub left_out: Vec<Bucket>,
    /// See [`LinkProgress::handovers`].
    pub handovers: u64,
}

/// What a link's checks have found, and which are due. A check compares all keys of the bucket with the source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinkChecks {
    /// Whether a check has begun or must begin, whatever `basis` says.
    pub is_due: bool,
    /// Whether the source's closed spans may cover writes that it has lost, and that this bucket still has.
    pub is_doubted: bool,
    /// How the bucket differs from its source. The link reads no changes until a check finds no difference.
    pub difference: Option<String>,
    /// What the last check without a difference has covered.
    pub basis: CheckBasis,
    /// The version of the last order that is finished.
    pub order: u64,
    /// The result of the last verification.
    pub verified: Option<Verified>,
    /// Why a check or an order gets no further, while the link does.
    pub hindrance: Option<String>,
    /// The token that the link had when its source was restored. It keeps a link in the other direction stopped, until the differences are resolved.
    pub lost_token: Option<String>,
    /// Whether the link has left out values, because its bucket has had another type than at the source. It must then copy all keys again.
    pub lacks_values: bool,
    /// Whether the link may have brought writes beyond its token before the source had stored its consumer.
    pub has_unguarded_writes: bool,
    /// Whether the copy began after the last reason to doubt the source, and has refused no key so far. If so, the doubt ends with the copy,
    /// even if several nodes have run it.
    pub is_copy_in_order: bool,
}

/// The events that make a check necessary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CheckBasis {
    /// The last [loss](annulus_coordinator::Losses::last) of the source.
    pub source_loss: u64,
    /// The last certain loss of this cluster.
    pub own_loss: u64,
    /// If the bucket must equal its source: the version since which that is so.
    pub equal_as: Option<u64>,
}

/// What a link has heard of the standby link in the other direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StandbyLink {
    /// What it has heard.
    pub pairing: Pairing,
    /// Its own [`Link::declared`] at that time.
    pub declared: u64,
}

/// What a link remembers of its source's [facts](annulus_coordinator::SourceFacts).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KnownSource {
    /// The origin of its own writes.
    pub origin: Option<Origin>,
    /// Its last loss.
    pub loss: u64,
    /// Whether it takes writes.
    pub role: SourceRole,
    /// Whether it follows this bucket.
    pub follows_back: bool,
    /// Whether its bucket has shown no key, and is either not declared and without links, or may have been lost.
    pub lacks_bucket: bool,
    /// The link that has made it a standby of this bucket.
    pub standby_link: Option<StandbyLink>,
    /// How far this link has brought the writes of each origin, and their deletes.
    pub reach: Reach,
}

/// Whether a source takes writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SourceRole {
    /// It has not answered.
    #[default]
    Unknown,
    /// It does.
    TakesWrites,
    /// It is a standby of this bucket, and of no other.
    OwnStandby,
    /// It is a standby of another bucket.
    OtherStandby,
}
