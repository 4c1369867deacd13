//! What nodes ask each other to explain a key, or the state of the cluster.

use annulus_causality::{CausalContext, Dot, Object, Timestamp};
use annulus_coordinator::{Load, NodeReport};
use annulus_ring::{Bucket, NodeId, Placement};

use crate::message::{Refusal, WireKey};

/// What a node is asked about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Question {
    /// Its copy of a key, and its hints for that key.
    Key(WireKey),
    /// Its own state.
    Node,
    /// The load of its clients in the last hour.
    History,
    /// The sizes of some of its keys.
    Sample {
        /// The placement of their buckets.
        placement: Placement,
        /// The first position to look at.
        from: u64,
    },
}

/// The answer to a [`Question`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// The answer to [`Question::Key`].
    Key(Box<KeyFinding>),
    /// The answer to [`Question::Node`].
    Node(Box<NodeReport>),
    /// The answer to [`Question::History`]: the end of each step in milliseconds since 1970, and its load.
    History(Vec<(u64, Load)>),
    /// The answer to [`Question::Sample`].
    Sample(Box<SizeSample>),
}

/// What a node stores in some ranges of positions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SizeSample {
    /// The share of all possible keys that these ranges cover. All of them are 2^62.
    pub covered: u64,
    /// Each bucket with keys there, with their number and their bytes.
    pub buckets: Vec<(Bucket, (u64, u64))>,
    /// The position at which the next sample can begin. `None` at the end.
    pub next: Option<u64>,
}

/// What a node has of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyFinding {
    /// Its copy, or why it has none to show.
    pub copy: Result<Outline, Refusal>,
    /// The join of its hints.
    pub hinted: Outline,
    /// The owners for which it keeps these hints.
    pub hinted_for: Vec<NodeId>,
}

/// An [`Object`] without its values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outline {
    /// The versions.
    pub versions: Vec<VersionOutline>,
    /// The full context.
    pub context: CausalContext,
}

/// A version without its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VersionOutline {
    /// Its dot.
    pub dot: Dot,
    /// When it was written.
    pub modified: Timestamp,
    /// When it expires, in milliseconds since the Unix epoch.
    pub expires: Option<u64>,
    /// The length of its value.
    pub bytes: u64,
    /// Its dot in the linked cluster where it was written. `None` if it was written in this one.
    pub born_as: Option<Dot>,
    /// Equal for versions that readers get as one.
    pub content_hash: u128,
}

impl Outline {
    /// The outline of a filled object.
    pub fn of(object: &Object) -> Outline {
        let versions = object.versions().iter().map(|(dot, version)| VersionOutline {
            dot: *dot,
            modified: version.modified,
            expires: version.expires,
            bytes: version.value.len() as u64,
            born_as: version.birth().map(|birth| birth.dot),
            content_hash: version.content_hash(),
        });
        Outline {
            versions: versions.collect(),
            context: object.context().clone(),
        }
    }
}
