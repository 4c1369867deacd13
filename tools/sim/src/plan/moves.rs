//! Adds moves of buckets to a plan.

use annulus_ring::Bucket;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{Plan, PlannedFault, Scope, fault_named, loses};
use crate::faults::{self, MOVED_BUCKET, damaged_move, late_end};
use crate::workloads;

/// The share of plans that move buckets, unless the scope names its faults.
const SHARE: f64 = 0.25;
/// The share of those in which an owner loses its disk at the end of a move.
const SHARE_OF_LATE_ENDS: f64 = 0.2;
/// The share of the others in which a bucket moves to an owner whose records are damaged.
const SHARE_OF_DAMAGED_MOVES: f64 = 0.1;

impl Plan {
    pub(super) fn draw_moves(&mut self, scope: &Scope) {
        let mut rng = StdRng::seed_from_u64(self.seed ^ 0x6d6f_7665);
        // Quiet runs have promises of their own.
        let is_free = scope.faults.is_empty() && scope.measure.is_none() && !self.only_regions_go_away();
        if !is_free || !rng.random_bool(SHARE) {
            return;
        }
        for _ in 0..rng.random_range(1..=3) {
            self.add_move(&mut rng, MOVED_BUCKET);
        }
        // At least one node must keep its disk.
        let losses = self.faults.iter().filter(|fault| loses(fault.fault)).count();
        let may_lose_disk = losses + 1 < self.nodes && self.linked.is_none();
        if may_lose_disk && rng.random_bool(SHARE_OF_LATE_ENDS) {
            self.add_move(&mut rng, late_end::NAME);
        } else if may_lose_disk && rng.random_bool(SHARE_OF_DAMAGED_MOVES) {
            self.add_move(&mut rng, damaged_move::NAME);
        }
    }

    fn add_move(&mut self, rng: &mut StdRng, name: &str) {
        let fault = fault_named(name);
        let least = faults::ALL[fault].least();
        self.faults.push(PlannedFault {
            at: rng.random_range(0..self.length),
            lasts: rng.random_range(least..=2 * least),
            fault,
            dice: rng.random(),
        });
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
        let moving = [MOVED_BUCKET, late_end::NAME, damaged_move::NAME];
        names.retain(|_| moving.iter().any(|name| self.has_fault(name)));
        let parse = |name| Bucket::parse(name).expect("a workload's name is a bucket's");
        names.into_iter().map(parse).collect()
    }
}
