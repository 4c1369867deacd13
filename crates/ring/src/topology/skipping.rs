//! Lets a topology skip epochs, because lost nodes may know later ones. Otherwise these nodes would overthrow it if they return.
//!
//! A node may decide a recovery, and be lost before it has told anybody. The next recovery names that node too, and must get a later epoch. So the
//! skipped epochs are divided into *ranks*, one for each lost node.

use std::collections::BTreeSet;

use annulus_sorting::Gather as _;

use super::generation::EPOCHS_PER_GENERATION;
use super::{RingChange, Topology};
use crate::member::NodeId;

/// A recovery skips at least this many epochs, so that lost nodes cannot have reached a later one.
const RECOVERY_EPOCHS: u64 = 1_000_000;
const EPOCHS_PER_RANK: u64 = 10_000;
/// Keeps the ranks below twice [`RECOVERY_EPOCHS`], so that two recoveries in a row outrank any single one.
const HIGHEST_RANK: u64 = 99;
/// A recovery begins at random in this many epochs of its rank. The others are left for those that must get [above](Topology::above) it.
const RANDOM_SPAN: u64 = EPOCHS_PER_RANK / 2;
/// The least distance above a rival, which may have gone on through some stages.
const ROOM_FOR_STAGES: u64 = 100;

/// Whether this epoch follows a recovery, or another skip, in its generation.
pub fn follows_recovery(epoch: u64) -> bool {
    epoch % EPOCHS_PER_GENERATION > RECOVERY_EPOCHS
}

impl Topology {
    /// This topology with an epoch beyond those that lost nodes can reach without a recovery of their own. `present` is the epoch that it follows.
    ///
    /// *Rivals* are other proposals that skip epochs. Any of them may have been decided, so their lost nodes count for the rank too.
    ///
    /// `random` makes the epoch differ from that of another recovery that begins at the same time, so that one of the two wins everywhere.
    /// A topology that has skipped far enough keeps its epoch.
    #[must_use]
    pub fn skipping(self, present: u64, rivals: &[&Topology], random: u64) -> Topology {
        let changes = rivals.iter().copied().chain([&self]).filter_map(Topology::change);
        let lost: BTreeSet<&NodeId> = changes.flat_map(|change| &change.lost).gather();
        let first = present + 1 + RECOVERY_EPOCHS + (lost.len() as u64).min(HIGHEST_RANK) * EPOCHS_PER_RANK;
        let epoch = if self.epoch < first {
            first + random % RANDOM_SPAN
        } else {
            self.epoch
        };
        self.in_epoch(epoch).above(rivals, random)
    }

    /// This topology with an epoch that is later than those of its rivals and of their stages. It may take the epoch of a rival that
    /// is otherwise the same, so repeated tries do not use up a rank.
    #[must_use]
    pub fn above(self, rivals: &[&Topology], random: u64) -> Topology {
        let is_same = |rival: &&Topology| self.clone().in_epoch(rival.epoch) == **rival;
        let (same, others): (Vec<&Topology>, Vec<&Topology>) = rivals.iter().copied().partition(is_same);
        let epoch = same.iter().map(|rival| rival.epoch).fold(self.epoch, u64::max);
        match others.iter().map(|rival| rival.epoch + ROOM_FOR_STAGES).max() {
            Some(least) if epoch < least => self.in_epoch(least + random % ROOM_FOR_STAGES),
            _ => self.in_epoch(epoch),
        }
    }

    /// A change that begins with this topology is named after its epoch.
    fn in_epoch(self, epoch: u64) -> Topology {
        let change = self.change.map(|change| RingChange {
            id: if change.id == self.epoch { epoch } else { change.id },
            ..change
        });
        Topology { epoch, change, ..self }
    }
}
