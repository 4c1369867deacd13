//! Tells the epochs before a restore of all members from those after it.
//!
//! Such a restore takes the cluster back to an old epoch. Nodes that were added since may still know later ones, which must never become valid again.
//! So the restored members go on in a new *generation*: the high digits of the epoch.

use super::{Moves, PastChange, Topology};
use crate::member::NodeId;

/// Room for 25 recoveries.
pub(super) const EPOCHS_PER_GENERATION: u64 = 50_000_000;
/// Generations count steps of time since the start of 2026. A restore takes longer than a step, so two restores get different generations.
const FIRST_MILLIS: u64 = 1_767_225_600_000;
const STEP_MILLIS: u64 = 5000;
/// From this step on, in the year 2054, generations rise by one. So epochs stay below 2^53, and JavaScript reads them exactly.
const LAST_STEP: u64 = 180_000_000;

/// The generation of an epoch. A new cluster has generation 0.
pub fn generation_of(epoch: u64) -> u64 {
    epoch / EPOCHS_PER_GENERATION
}

impl Topology {
    /// See [`generation_of`].
    pub fn generation(&self) -> u64 {
        generation_of(self.epoch)
    }

    /// The same ring in a later generation. The time makes it later than that of an earlier restore of the same backups.
    ///
    /// It is remembered like a change, so that later topologies still show where the earlier generation ended.
    #[must_use]
    pub fn in_next_generation(&self, wall_millis: u64) -> Topology {
        let step = (wall_millis.saturating_sub(FIRST_MILLIS) / STEP_MILLIS).min(LAST_STEP);
        Topology {
            epoch: step.max(self.generation() + 1) * EPOCHS_PER_GENERATION,
            past: self.past_with(PastChange {
                id: self.epoch + 1,
                is_cancelled: false,
                moves: Moves::default(),
            }),
            ..self.clone()
        }
    }

    /// Whether a node that knows `epoch` of an earlier generation belongs to this history: it has been a member ever since, or the history has
    /// passed through that epoch.
    pub fn continues_for(&self, node: NodeId, epoch: u64) -> bool {
        let generation = generation_of(epoch);
        let has_stayed = (self.member_since(node)).is_some_and(|since| generation_of(since) <= generation);
        let is_later = |past: &PastChange| epoch < past.id && generation_of(past.id) == generation;
        has_stayed || self.past.iter().any(is_later)
    }

    /// Whether the last changes of `earlier` are among those of this topology. Epochs alone prove too little: after a restore, the same ones can be used
    /// again, or skipped by a recovery.
    pub fn remembers_last_change_of(&self, earlier: &Topology) -> bool {
        earlier.past.last().is_none_or(|last| self.past.contains(last))
            && (earlier.change.as_ref()).is_none_or(|change| self.knows_change(change.id))
    }

    /// Whether this change is in progress, or among the remembered ones.
    pub(super) fn knows_change(&self, id: u64) -> bool {
        self.change.iter().any(|change| change.id == id) || self.past.iter().any(|past| past.id == id)
    }
}
