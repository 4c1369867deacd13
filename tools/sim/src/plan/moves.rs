//! Adds moves of buckets to a plan.

use annulus_ring::Bucket;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{Plan, PlannedFault, Scope};
use crate::faults::{self, MOVED_BUCKET};
use crate::workloads;

/// The share of plans that move buckets, unless the scope names its faults.
const SHARE: f64 = 0.25;

impl Plan {
    pub(super) fn draw_moves(&mut self, scope: &Scope) {
        let mut rng = StdRng::seed_from_u64(self.seed ^ 0x6d6f_7665);
        // Quiet runs have promises of their own.
        let is_free = scope.faults.is_empty() && scope.measure.is_none() && !self.only_regions_go_away();
        if !is_free || !rng.random_bool(SHARE) {
            return;
        }
        let fault = faults::ALL.iter().position(|fault| fault.name() == MOVED_BUCKET);
        let fault = fault.expect("it is one of all");
        for _ in 0..rng.random_range(1..=3) {
            let least = faults::ALL[fault].least();
            self.faults.push(PlannedFault {
                at: rng.random_range(0..self.length),
                lasts: rng.random_range(least..=2 * least),
                fault,
                dice: rng.random(),
            });
        }
    }

    pub(crate) fn has_fault(&self, name: &str) -> bool {
        self.faults.iter().any(|fault| faults::ALL[fault.fault].name() == name)
    }

    /// Whether strong buckets without regions get groups of their own. Otherwise they share them, as in a cluster that has many.
    pub(crate) fn gives_own_groups(&self) -> bool {
        self.strong.as_ref().is_some_and(|strong| strong.own_groups)
    }

    /// The buckets that an operator may move: all that clients use, if the plan has such a fault.
    pub(crate) fn movable(&self) -> Vec<Bucket> {
        let is_used = |workload: &usize| self.calls.iter().any(|call| call.workload == *workload);
        let mut names: Vec<&str> = match self.linked {
            Some(_) => crate::linked::buckets_of(self).iter().map(|bucket| bucket.0).collect(),
            None => (0..workloads::ALL.len())
                .filter(is_used)
                .map(|workload| workloads::ALL[workload].name())
                .collect(),
        };
        names.retain(|_| self.has_fault(MOVED_BUCKET));
        let parse = |name| Bucket::parse(name).expect("a workload's name is a bucket's");
        names.into_iter().map(parse).collect()
    }
}
