//! Draws the backup of a plan. It has random numbers of its own, so that a seed keeps the rest of its plan.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde::{Deserialize, Serialize};

use super::{Plan, Scope};
use crate::queue::{MILLISECOND, Nanos, SECOND};

/// How a cluster is backed up.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct PlannedBackup {
    /// How many processes write it.
    pub(crate) processes: usize,
    pub(crate) interval: Nanos,
    pub(crate) snapshot_every: Nanos,
    pub(crate) keep: Nanos,
    /// A process is killed after at most this time, and stays away for at most half as long.
    pub(crate) longest_life: Nanos,
    /// How many of a thousand requests to the storage fail, before or after their effect.
    pub(crate) failures_per_thousand: u32,
    /// Whether the nodes get its consumer. Otherwise their logs may be gone when it returns.
    pub(crate) has_consumer: bool,
}

impl Plan {
    pub(super) fn draw_backup(&mut self, scope: &Scope) {
        let rng = &mut StdRng::seed_from_u64(self.seed ^ u64::from_be_bytes(*b"a backup"));
        let is_drawn = rng.random_bool(0.25) && scope.measure.is_none();
        let mut one_of = |choices: &[u64]| *choices.choose(rng).expect("there are choices");
        self.backup = scope.backup.unwrap_or(is_drawn).then(|| PlannedBackup {
            processes: one_of(&[1, 1, 2]) as usize,
            interval: one_of(&[300, 1000, 1000]) * MILLISECOND,
            snapshot_every: one_of(&[2, 8, 1000]) * SECOND,
            keep: one_of(&[3, 12, 1000]) * SECOND,
            longest_life: one_of(&[8, 25, 1000]) * SECOND,
            failures_per_thousand: one_of(&[0, 0, 10, 60]) as u32,
            has_consumer: one_of(&[0, 1]) == 1,
        });
    }
}
