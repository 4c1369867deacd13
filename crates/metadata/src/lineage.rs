//! Which editions have led to the present one.

use annulus_membership::Edition;
use annulus_protocol::wire_struct;

/// The generation of metadata that was stored before there was a log. Its index is the epoch of its ring.
pub(crate) const IMPORTED: u64 = 0;
/// The generation of a new cluster. Later ones are random numbers.
pub(crate) const FIRST: u64 = 1;

/// The present edition, and where each earlier generation has ended.
///
/// **The rule.** Metadata replaces other metadata only if its lineage includes that. So no node ever takes back a decision.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lineage {
    pub(crate) edition: Edition,
    pub(crate) ended: Vec<Edition>,
}

impl Lineage {
    /// The present edition.
    pub fn edition(&self) -> Edition {
        self.edition
    }

    /// Whether the present edition has all decisions of another one.
    pub fn includes(&self, other: Edition) -> bool {
        let mut known = self.ended.iter().chain([&self.edition]);
        other.index == 0
            || known.any(|last| other == *last || (other.generation == last.generation && other.index < last.index))
    }

    /// Whether the present generation descends from this other one.
    pub fn has_ended(&self, generation: u64) -> bool {
        self.ended.iter().any(|last| last.generation == generation)
    }

    /// Whether the present generation descends from any other one.
    pub fn has_ancestors(&self) -> bool {
        !self.ended.is_empty()
    }

    /// Whether the metadata comes from a data format without a log, and no log has begun since.
    pub fn is_imported(&self) -> bool {
        self.edition.generation == IMPORTED && self.edition.index > 0
    }

    /// Whether a peer with this edition may have decisions that contradict those of this node.
    pub fn is_foreign(&self, other: Edition) -> bool {
        let is_later = other.generation == self.edition.generation && other.index > self.edition.index;
        self.edition.index > 0 && !is_later && !self.includes(other)
    }
}

wire_struct!(Lineage { edition, ended });
