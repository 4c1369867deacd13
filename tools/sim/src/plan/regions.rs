//! The regions of a plan: where nodes and copies are, and what happens to the connections between regions.
//!
//! All of this is drawn from random numbers of its own, so that the other choices of a seed do not depend on it.

use annulus_coordinator::{BucketSpec, Level};
use annulus_ring::{Bucket, Regions};
use annulus_sorting::Order as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde::{Deserialize, Serialize};

use super::{Plan, PlannedFault, Scope, fault_named};
use crate::faults;
use crate::queue::{MILLISECOND, Nanos, SECOND};
use crate::workloads;

/// Mixed into the seed.
const REGIONS: u64 = 0x6567_696f_6e73;

/// Nodes in several regions.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PlannedRegions {
    /// Number of regions. Nodes belong to them in turn.
    pub(crate) count: usize,
    /// How much longer a message to another region takes.
    pub(crate) distance: Nanos,
    /// The buckets whose copies live in given regions.
    pub(crate) buckets: Vec<PlacedBucket>,
}

/// Where the copies of a bucket live when the clients begin.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PlacedBucket {
    /// Index in [`workloads::ALL`].
    #[serde(with = "super::by_name::workload")]
    pub(crate) workload: usize,
    /// The number of copies in each region.
    pub(crate) copies: Vec<u8>,
    /// The region that coordinates writes.
    pub(crate) home: Option<usize>,
}

/// The name of a region.
pub(crate) fn name(region: usize) -> String {
    format!("r{region}")
}

/// The other name that a region can get. Sorted by name, the regions then have another order.
pub(crate) fn new_name(region: usize) -> String {
    format!("new-r{region}")
}

/// The region that has this [`name`] or [`new_name`].
pub(crate) fn named(name: &str) -> Option<usize> {
    name.rsplit_once('r')?.1.parse().ok()
}

impl PlannedRegions {
    pub(crate) fn region_of(&self, node: usize) -> usize {
        node % self.count
    }

    /// The fewest nodes that have room for all copies.
    pub(crate) fn least_nodes(&self) -> usize {
        let needs = |(region, copies): (usize, &u8)| match usize::from(*copies) {
            0 => 0,
            copies => (copies - 1) * self.count + region + 1,
        };
        let needs = self
            .buckets
            .iter()
            .flat_map(|bucket| bucket.copies.iter().enumerate().map(needs));
        needs.max().unwrap_or(0).max(self.count)
    }

    pub(super) fn is_sound(&self, nodes: usize) -> bool {
        let is_sound = |bucket: &PlacedBucket| {
            bucket.copies.len() == self.count && bucket.regions(&bucket.first_names()).is_some()
        };
        (2..=3).contains(&self.count) && self.least_nodes() <= nodes && self.buckets.iter().all(is_sound)
    }
}

impl PlacedBucket {
    /// Draws copies for a cluster with this many nodes. At least one region has some.
    pub(crate) fn draw(workload: usize, (nodes, count): (usize, usize), rng: &mut StdRng) -> PlacedBucket {
        let mut copies: Vec<u8> = (0..count)
            .map(|region| {
                let room = (nodes + count - 1 - region) / count;
                let drawn = *[0, 1, 2, 2, 3, 3, 3].choose(rng).unwrap_or(&3);
                drawn.min(u8::try_from(room).unwrap_or(u8::MAX))
            })
            .collect();
        if copies.iter().all(|copies| *copies == 0) {
            copies[0] = 1;
        }
        let home = rng.random_range(0..count);
        let has_home = copies[home] > 0 && rng.random_bool(0.25);
        PlacedBucket {
            workload,
            copies,
            home: has_home.then_some(home),
        }
    }

    fn first_names(&self) -> Vec<String> {
        (0..self.copies.len()).map(name).collect()
    }

    pub(crate) fn bucket(&self) -> Bucket {
        Bucket::parse(workloads::ALL[self.workload].name()).expect("a workload's name is a bucket's")
    }

    /// `names` are those of all regions.
    pub(crate) fn regions(&self, names: &[String]) -> Option<Regions> {
        let copies = names.iter().map(String::as_str).zip(self.copies.iter().copied());
        let home = self.home.and_then(|home| names.get(home)).map(String::as_str);
        Regions::new(copies.filter(|(_, copies)| *copies > 0), home).ok()
    }

    /// The declaration of the bucket.
    pub(crate) fn spec(&self) -> BucketSpec {
        self.spec_with(&self.first_names())
    }

    /// The same, if the regions have these names.
    pub(crate) fn spec_with(&self, names: &[String]) -> BucketSpec {
        let spec = workloads::ALL[self.workload].bucket().unwrap_or_default();
        let regions = self.regions(names);
        let local = (regions.is_some() && spec.consistency.is_none()).then_some(Level::LocalQuorum);
        BucketSpec {
            regions,
            r: spec.r.or(local),
            w: spec.w.or(local),
            ..spec
        }
    }
}

impl Plan {
    /// Spreads the nodes over regions, unless the seed keeps them in one.
    pub(super) fn draw_regions(&mut self, scope: &Scope) {
        let mut rng = StdRng::seed_from_u64(self.seed ^ REGIONS);
        let drawn = *[1, 1, 1, 1, 2, 3].choose(&mut rng).unwrap_or(&1);
        let count = scope.regions.unwrap_or(drawn);
        if count < 2 || scope.measure.is_some() {
            return;
        }
        if scope.nodes.is_none() {
            self.nodes = self.nodes.max(2 * count + rng.random_range(0..=2));
        }
        let mut used: Vec<usize> = self.calls.iter().map(|call| call.workload).collect();
        used.order();
        used.dedup();
        used.retain(|_| rng.random_bool(0.85));
        self.regions = Some(PlannedRegions {
            count,
            distance: rng.random_range(10..=80) * MILLISECOND,
            buckets: used
                .into_iter()
                .map(|workload| PlacedBucket::draw(workload, (self.nodes, count), &mut rng))
                .collect(),
        });
        if !scope.faults.is_empty() {
            return self.lose_copies_last(&mut rng);
        }
        if rng.random_bool(0.1) {
            return self.be_quiet();
        }
        let mut add = |name: &str, chance, most: Nanos| {
            let fault = fault_named(name);
            if rng.random_bool(chance) {
                let least = faults::ALL[fault].least();
                self.faults.push(PlannedFault {
                    at: rng.random_range(0..self.length),
                    lasts: rng.random_range(least..=least.max(most)),
                    fault,
                    dice: rng.random(),
                });
            }
        };
        add("region-away", 0.6, 60 * SECOND);
        add("thin-link", 0.3, 30 * SECOND);
        add("moved-copies", 0.3, SECOND);
        add("moved-copies", 0.3, SECOND);
        add("fewer-copies", 0.35, 40 * SECOND);
        add("pin", 0.3, 40 * SECOND);
        add("renamed-region", 0.2, 30 * SECOND);
        add("moved-node", 0.15, 30 * SECOND);
        self.lose_copies_last(&mut rng);
        if rng.random_bool(0.15) {
            let outages: Vec<PlannedFault> = self.faults.iter().copied().filter(is_outage).collect();
            if !outages.is_empty() {
                self.be_quiet();
                self.faults = outages;
            }
        }
    }

    /// Usually lets the last clients' requests be those that some owners miss before a bucket loses copies. Later writes would replace the lost
    /// ones, and later reads would repair them.
    fn lose_copies_last(&mut self, rng: &mut StdRng) {
        let mut planned = self.faults.iter_mut();
        let last = planned.rfind(|fault| faults::ALL[fault.fault].name() == "fewer-copies");
        if let Some(fault) = last.filter(|_| rng.random_bool(0.8)) {
            // The owners are cut off for the first quarter.
            fault.at = self.length.saturating_sub(fault.lasts / 5);
        }
    }

    /// Nothing goes wrong, and nothing is slow.
    fn be_quiet(&mut self) {
        self.faults.clear();
        self.lost_node = None;
        self.network.lost_per_million = 0;
        self.network.twice_per_million = 0;
        self.network.delay.1 = self.network.delay.1.min(2 * MILLISECOND);
        self.network.delay.0 = self.network.delay.0.min(self.network.delay.1);
        self.sync = (MILLISECOND / 5, 2 * MILLISECOND);
        self.max_tasks = 20_000;
    }

    /// Whether copies may move to other regions, because an operator wants it, or because a region has lost all nodes.
    pub(crate) fn moves_copies(&self) -> bool {
        let mut names = self.faults.iter().map(|fault| faults::ALL[fault.fault].name());
        names.any(|name| {
            matches!(
                name,
                "moved-bucket"
                    | "late-end"
                    | "damaged-move"
                    | "moved-copies"
                    | "moved-voters"
                    | "fewer-copies"
                    | "moved-node"
                    | "declared-lost"
                    | "late-return"
            )
        })
    }

    /// Whether buckets may change between `siblings` and `lww`.
    pub(crate) fn changes_conflicts(&self) -> bool {
        self.faults
            .iter()
            .any(|fault| faults::ALL[fault.fault].name() == "conflicts")
    }

    /// Whether nothing goes wrong, and nothing is so slow that nodes would try again.
    pub(crate) fn is_quiet(&self) -> bool {
        self.faults.is_empty() && self.only_regions_go_away()
    }

    /// The same, except that whole regions may go away.
    pub(crate) fn only_regions_go_away(&self) -> bool {
        let losses = self.network.lost_per_million + self.network.twice_per_million;
        let slowest = self.sync.1.max(self.network.delay.1);
        self.faults.iter().all(is_outage) && self.lost_node.is_none() && losses == 0 && slowest <= 2 * MILLISECOND
    }
}

fn is_outage(fault: &PlannedFault) -> bool {
    faults::ALL[fault.fault].name() == "region-away"
}
