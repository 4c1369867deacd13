//! How long a proposer waits for the voters before it begins another ballot.
//!
//! A new ballot voids the answers to the last one, and outbids other proposers. So if ballots follow each other faster than the voters' disks can
//! answer, nothing is ever decided. A proposer knows only its own disk. It therefore also waits longer after each *setback*: it was outbid, or an
//! answer came too late. Silence is no setback, so the wait shrinks during an outage.

use std::time::Duration;

use crate::control::Control;

/// The least time that a ballot gets.
const RETRY: Duration = Duration::from_secs(1);
/// At this level, the wait is 16 s longer: twice the time of a ballot on the slowest disks that do not count as stuck.
const MAX_LEVEL: u32 = 6;

#[derive(Debug, Default)]
pub(super) struct Backoff {
    /// The epoch that is being decided. Each one begins without a backoff.
    epoch: u64,
    /// Rises with each ballot that follows a setback, and falls with each other one.
    level: u32,
    has_setback: bool,
}

impl Backoff {
    pub(super) fn note_setback(&mut self, epoch: u64) {
        self.has_setback |= epoch == self.epoch;
    }

    pub(super) fn note_ballot(&mut self, epoch: u64) {
        let level = if epoch != self.epoch {
            0
        } else if self.has_setback {
            MAX_LEVEL.min(self.level + 1)
        } else {
            self.level.saturating_sub(1)
        };
        *self = Backoff {
            epoch,
            level,
            has_setback: false,
        };
    }

    /// How long to wait for the voters. Each of a ballot's two phases takes a round trip and a sync, and may first wait for a sync that is running.
    pub(super) fn patience(&self, control: &Control<'_>) -> Duration {
        let voters = control.cluster.voters().into_iter();
        let round_trips = voters.filter_map(|voter| control.cluster.round_trips().to(voter));
        RETRY + 2 * round_trips.max().unwrap_or_default() + 4 * control.store.sync_time() + self.growth()
    }

    /// The longest random delay. It grows too, so that one proposer is left alone for a whole ballot.
    pub(super) fn max_jitter(&self) -> Duration {
        RETRY + self.growth()
    }

    /// Nothing after a single setback, then 1 s, 2 s, 4 s, and so on.
    fn growth(&self) -> Duration {
        RETRY * (2_u32.pow(self.level) / 4)
    }
}
