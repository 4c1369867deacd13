//! What nodes ask each other to explain a key, or the state of the cluster.

use annulus_causality::{CausalContext, Dot, Object, Timestamp};
use annulus_coordinator::NodeReport;
use annulus_ring::NodeId;

use crate::message::{Refusal, WireKey};

/// The first protocol version with [`Message::Inspect`](crate::Message::Inspect).
pub const INSPECT_SINCE: u16 = 10;

/// What a node is asked about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Question {
    /// Its copy of a key, and its hints for that key.
    Key(WireKey),
    /// Its own state.
    Node,
}

/// The answer to a [`Question`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// The answer to [`Question::Key`].
    Key(Box<KeyFinding>),
    /// The answer to [`Question::Node`].
    Node(Box<NodeReport>),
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
