//! Lets a topology skip epochs, because lost nodes may know later ones. Otherwise these nodes would overthrow it if they return.

use super::{RingChange, Topology, generation_of};

/// A recovery skips at least this many epochs, so that lost nodes cannot have reached a later one.
const RECOVERY_EPOCHS: u64 = 1_000_000;
/// A recovery skips this many more epochs for each lost node, up to 99 nodes. So the total stays below twice [`RECOVERY_EPOCHS`].
const EPOCHS_PER_LOST_NODE: u64 = 10_000;
/// Epochs kept free for the stages of a recovery, so that it cannot reach the epochs of one with more lost nodes.
const ROOM_FOR_STAGES: u64 = 100;

impl Topology {
    /// This topology with an epoch that is later than all that lost nodes may have reached without a recovery. `random` makes the epoch differ
    /// from that of another recovery that begins at the same time, so that one of the two wins everywhere.
    ///
    /// A node may decide a recovery, and be lost before it has told anybody. The next recovery names that node too, so it skips more epochs and wins.
    #[must_use]
    pub fn outranking(self, random: u64) -> Topology {
        let lost = self.change.as_ref().map_or(0, |change| change.lost.len() as u64);
        let for_lost = (lost * EPOCHS_PER_LOST_NODE).min(RECOVERY_EPOCHS - EPOCHS_PER_LOST_NODE);
        let epoch = self.epoch + RECOVERY_EPOCHS + for_lost + random % (EPOCHS_PER_LOST_NODE - ROOM_FOR_STAGES);
        self.in_epoch(epoch)
    }

    /// This topology with an epoch that is later than those of its rivals and of their stages. A rival may have skipped more epochs, because it
    /// gives up more nodes. Rivals that begin a generation do not count, because this topology must stay in its own.
    #[must_use]
    pub fn above(self, rivals: impl IntoIterator<Item = u64>) -> Topology {
        let rivals = rivals
            .into_iter()
            .filter(|rival| generation_of(*rival) == self.generation());
        let epoch = rivals.map(|rival| rival + ROOM_FOR_STAGES).fold(self.epoch, u64::max);
        self.in_epoch(epoch)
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
