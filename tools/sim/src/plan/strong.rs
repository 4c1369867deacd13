//! The strong buckets of a plan, and what their clients do.
//!
//! All of this is drawn from random numbers of its own, so that the other choices of a seed do not depend on it.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde::{Deserialize, Serialize};

use super::regions::PlacedBucket;
use super::{Plan, PlannedFault, Scope};
use crate::faults;
use crate::queue::{Nanos, SECOND};
use crate::strong::Work;

/// Mixed into the seed.
const STRONG: u64 = 0x7374_726f_6e67;
/// The share of ordinary seeds that have strong buckets.
const SHARE: f64 = 0.25;

/// A strong bucket of values and one of counters.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PlannedStrong {
    /// Groups of each placement.
    pub(crate) groups: u16,
    /// The copies of the values in each region. If it is empty, or the plan has one region, they live anywhere, like the counters.
    pub(crate) copies: Vec<u8>,
    /// The region that leaders prefer.
    pub(crate) home: Option<usize>,
    /// When an operator begins to declare the buckets. `None` is before the clients begin.
    pub(crate) declared_at: Option<Nanos>,
    /// Whether the operator accepts losses while the faults go on. Otherwise closed groups wait for their end.
    pub(crate) accepts_early: bool,
    /// See [`Plan::gives_own_groups`].
    #[serde(default)]
    pub(crate) own_groups: bool,
    /// Readers of the change feed.
    pub(crate) readers: usize,
    /// Ordered by time.
    pub(crate) calls: Vec<StrongCall>,
}

/// A moment at which a client begins something.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct StrongCall {
    pub(crate) at: Nanos,
    pub(crate) work: Work,
    /// Seed for the details of the requests.
    pub(crate) dice: u64,
}

impl PlannedStrong {
    pub(super) fn is_sound(&self) -> bool {
        self.groups.is_power_of_two() && self.groups <= 256
    }

    /// Where the values live, if that is in given regions.
    pub(crate) fn placed(&self, regions: usize) -> Option<PlacedBucket> {
        (self.copies.len() == regions).then(|| PlacedBucket {
            workload: 0,
            copies: self.copies.clone(),
            home: self.home,
        })
    }

    pub(super) fn describe(&self) -> String {
        let declared = self.declared_at.map_or("at first".to_owned(), |at| {
            format!("at {:.3} s", at as f64 / SECOND as f64)
        });
        format!(
            "strong buckets, declared {declared}: {} groups, {} calls, {} readers; copies by region: {:?}, home: {:?}",
            self.groups,
            self.calls.len(),
            self.readers,
            self.copies,
            self.home
        )
    }
}

impl Plan {
    /// Adds strong buckets, if the seed or the scope wants them.
    pub(super) fn draw_strong(&mut self, scope: &Scope) {
        let rng = &mut StdRng::seed_from_u64(self.seed ^ STRONG);
        let is_drawn = rng.random_bool(SHARE) && scope.is_open();
        let mut works: Vec<Work> = Work::ALL
            .into_iter()
            .filter(|work| scope.workloads.iter().any(|name| name == work.name()))
            .collect();
        if !is_drawn && !scope.strong && works.is_empty() {
            return;
        }
        if works.len() == scope.workloads.len() && !works.is_empty() {
            self.calls.clear();
        }
        while works.is_empty() {
            works.extend(Work::ALL.into_iter().filter(|_| rng.random_bool(0.5)));
        }
        let pause = SECOND / rng.random_range(4..40);
        let (mut calls, mut at) = (Vec::new(), 0);
        while at < self.length {
            calls.push(StrongCall {
                at,
                work: works[rng.random_range(0..works.len())],
                dice: rng.random(),
            });
            at += rng.random_range(0..=2 * pause);
        }
        let regions = self.regions.as_ref().filter(|_| rng.random_bool(0.7));
        let placed = regions.map(|regions| PlacedBucket::draw(0, (self.nodes, regions.count), rng));
        self.strong = Some(PlannedStrong {
            groups: *[4, 4, 8].choose(rng).unwrap_or(&4),
            home: placed.as_ref().and_then(|placed| placed.home),
            copies: placed.map(|placed| placed.copies).unwrap_or_default(),
            declared_at: rng.random_bool(0.2).then(|| rng.random_range(0..self.length / 2)),
            accepts_early: rng.random_bool(0.5),
            readers: scope.readers.unwrap_or(rng.random_range(0..=2)),
            own_groups: self.seed % 2 == 1,
            calls,
        });
        // Some checks need runs without such faults.
        if scope.faults.is_empty() && !self.only_regions_go_away() {
            self.draw_strong_faults(rng);
        }
    }

    fn draw_strong_faults(&mut self, rng: &mut StdRng) {
        for (fault, kind) in faults::ALL.iter().enumerate().filter(|(_, kind)| kind.needs_strong()) {
            let (chance, most) = if super::loses(fault) { (0.15, 2) } else { (0.3, 4) };
            let times = if rng.random_bool(chance) {
                rng.random_range(1..=most)
            } else {
                0
            };
            for _ in 0..times {
                self.faults.push(PlannedFault {
                    at: rng.random_range(0..self.length),
                    lasts: rng.random_range(kind.least()..=kind.least() + 8 * SECOND),
                    fault,
                    dice: rng.random(),
                });
            }
        }
    }
}
