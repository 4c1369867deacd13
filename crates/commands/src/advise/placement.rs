//! Decides in which regions the copies of a bucket should live. The input is what clients in each region ask for; there is no I/O.
//!
//! A write crosses to each further region with copies, and a read only if its own region has none. So copies belong to the regions whose clients
//! ask for most, and to a further one only if that saves more than the writes to it cost.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

/// A request that waits for another region weighs as much as this many bytes between regions.
const FAR_REQUEST_BYTES: u64 = 10_000;
/// What the disks of a further region weigh, in bytes for each request to the bucket.
const ADDED_REGION_BYTES: u64 = 1_000;
/// A bucket can have this many copies.
const MAX_COPIES: usize = 16;

/// How many copies live in which region.
pub(super) type Copies = BTreeMap<String, u8>;

/// What the clients of one region ask of a bucket in a day.
pub(super) type Demand = annulus_coordinator::Traffic;

/// What is known about a bucket.
#[derive(Clone, Debug, Default)]
pub(super) struct Usage {
    pub(super) copies: Copies,
    /// The region whose nodes coordinate writes. It keeps its copies.
    pub(super) home: Option<String>,
    /// A strong bucket gets no further region, because all its requests would then wait for that.
    pub(super) is_strong: bool,
    /// What the clients of each region ask for.
    pub(super) demand: BTreeMap<String, Demand>,
}

/// The regions of the ring.
#[derive(Clone, Debug, Default)]
pub(super) struct Regions {
    /// How many nodes each of them has.
    pub(super) nodes: BTreeMap<String, usize>,
    /// Those of which not all traffic is known. They keep their copies.
    pub(super) unclear: BTreeSet<String>,
    /// Milliseconds from one region to another one and back.
    pub(super) distances: BTreeMap<(String, String), f64>,
}

/// What a placement means for the clients of a bucket.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Effect {
    /// Requests in one day that wait for another region.
    pub(super) far: u64,
    /// How long they wait on average, in milliseconds. `None` if there are none, or the distance is not known.
    pub(super) wait_ms: Option<f64>,
    /// Bytes between regions in one day.
    pub(super) bytes: u64,
}

impl Usage {
    /// Requests of a region that need no other region if it has copies.
    fn served_by_copies(&self, region: &str) -> Demand {
        let demand = self.demand.get(region).copied().unwrap_or_default();
        match &self.home {
            Some(home) if home != region => Demand {
                writes: 0,
                written_bytes: 0,
                ..demand
            },
            _ => demand,
        }
    }

    /// What copies in one region more than now cost, besides the writes that they need.
    fn weight_of_region(&self) -> u64 {
        let requests: u64 = self.demand.values().map(|demand| demand.requests()).sum();
        requests * ADDED_REGION_BYTES
    }

    /// What a better placement has less of.
    fn weight(&self, copies: &Copies, regions: &Regions) -> u64 {
        let Effect { far, bytes, .. } = self.effect(copies, regions);
        let further = copies.len().saturating_sub(self.copies.len()) as u64;
        bytes + far * FAR_REQUEST_BYTES + further * self.weight_of_region()
    }

    pub(super) fn effect(&self, copies: &Copies, regions: &Regions) -> Effect {
        let (mut far, mut bytes, mut waited, mut is_known) = (0, 0, 0.0, true);
        for (region, demand) in &self.demand {
            let near = if copies.contains_key(region) {
                self.served_by_copies(region)
            } else {
                Demand::default()
            };
            // A write reaches each region with copies once. The one where it begins has it already.
            let crossings = copies.len() as u64 * demand.written_bytes - near.written_bytes;
            bytes += crossings + demand.read_bytes - near.read_bytes;
            let far_reads = demand.reads - near.reads;
            let far_writes = demand.writes - near.writes;
            far += far_reads + far_writes;
            let nearest = copies.keys().filter_map(|other| regions.distance(region, other));
            let nearest = nearest.min_by(f64::total_cmp);
            // A write that its home coordinates comes back to the copies in its own region.
            let trips = if copies.contains_key(region) { 2.0 } else { 1.0 };
            let to_home = self
                .home
                .as_ref()
                .map(|home| Some(trips * regions.distance(region, home)?));
            for (requests, distance) in [(far_reads, nearest), (far_writes, to_home.unwrap_or(nearest))] {
                is_known &= requests == 0 || distance.is_some();
                waited += requests as f64 * distance.unwrap_or_default();
            }
        }
        Effect {
            far,
            wait_ms: (far > 0 && is_known).then(|| waited / far as f64),
            bytes,
        }
    }

    /// The regions with copies that no client needs: none is in them, and none is nearer to them than to other copies.
    pub(super) fn idle(&self, regions: &Regions) -> Vec<&str> {
        let asks = self.demand.iter().filter(|(_, demand)| demand.requests() > 0);
        let nearest = |region: &String| {
            let distance = |other: &&String| regions.distance(region, other).unwrap_or(f64::INFINITY);
            let others = self.copies.keys();
            others.min_by(|a, b| distance(a).total_cmp(&distance(b)))
        };
        let used: BTreeSet<&String> = asks.filter_map(|(region, _)| nearest(region)).collect();
        let idle = self.copies.keys().filter(|region| {
            !used.contains(region) && !regions.unclear.contains(*region) && self.home.as_ref() != Some(*region)
        });
        idle.map(String::as_str).collect()
    }

    /// A placement that is clearly better than the present one. It never has fewer regions or copies: they keep the data safe.
    pub(super) fn better(&self, regions: &Regions) -> Option<Copies> {
        let best = self.best(regions);
        let (before, after) = (self.weight(&self.copies, regions), self.weight(&best, regions));
        // Moving copies has a cost, and traffic changes. So it should save at least a fifth.
        (after < before - before / 5).then_some(best)
    }

    /// The placement with the least weight.
    ///
    /// Copies in one more region cost the same everywhere, and save what the clients there would ask of other regions. The saving does not depend
    /// on where the other copies are. So the regions that save most are best.
    fn best(&self, regions: &Regions) -> Copies {
        let most = self.copies.values().copied().max().unwrap_or(1);
        let saving = |region: &str| {
            let served = self.served_by_copies(region);
            served.read_bytes + served.written_bytes + FAR_REQUEST_BYTES * served.requests()
        };
        let stays = |region: &String| {
            let must = self.home.as_ref() == Some(region) || regions.unclear.contains(region);
            must && self.copies.contains_key(region)
        };
        let has_room = |region: &&String| {
            let nodes = regions.nodes.get(*region).copied().unwrap_or_default();
            self.copies.contains_key(*region) || nodes >= usize::from(most)
        };
        let all: BTreeSet<&String> = self.copies.keys().chain(regions.nodes.keys()).collect();
        let mut all: Vec<&String> = all.into_iter().filter(has_room).collect();
        all.sort_by_key(|region| {
            (
                !stays(region),
                Reverse(saving(region)),
                !self.copies.contains_key(*region),
            )
        });
        let written: u64 = self.demand.values().map(|demand| demand.written_bytes).sum();
        let cost = written + self.weight_of_region();
        let total: usize = self.copies.values().map(|copies| usize::from(*copies)).sum();
        let room = MAX_COPIES.saturating_sub(total) / usize::from(most.max(1));
        let (needed, further) = all.split_at(self.copies.len());
        let further = further
            .iter()
            .take(room)
            .filter(|region| !self.is_strong && saving(region) > cost);
        let chosen: BTreeSet<&String> = needed.iter().chain(further).copied().collect();
        self.distribute(&chosen, most)
    }

    /// Regions that stay keep their number of copies. The new ones take over the numbers of those that they replace.
    fn distribute(&self, chosen: &BTreeSet<&String>, most: u8) -> Copies {
        let left = self.copies.iter().filter(|(region, _)| !chosen.contains(region));
        let mut left: Vec<u8> = left.map(|(_, copies)| *copies).collect();
        left.sort_unstable();
        let mut copies = Copies::new();
        for region in chosen {
            let present = self.copies.get(*region).copied();
            copies.insert((*region).clone(), present.or_else(|| left.pop()).unwrap_or(most));
        }
        copies
    }
}

impl Regions {
    /// The places of a bucket without regions: up to `n` copies in each region of the pin, or in all if there is none.
    pub(super) fn spread(&self, pin: &[String], n: u8) -> Copies {
        let allowed = || {
            self.nodes
                .iter()
                .filter(|(region, _)| pin.is_empty() || pin.contains(region))
        };
        let most = usize::from(n).min(MAX_COPIES / allowed().count().max(1)).max(1);
        allowed()
            .map(|(region, nodes)| (region.clone(), most.min(*nodes) as u8))
            .collect()
    }

    fn distance(&self, from: &str, to: &str) -> Option<f64> {
        if from == to {
            return Some(0.0);
        }
        let known = |a: &str, b: &str| self.distances.get(&(a.to_owned(), b.to_owned())).copied();
        known(from, to).or_else(|| known(to, from))
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    const NAMES: [&str; 5] = ["ap", "eu", "sa", "us", "za"];

    fn copies(all: &[(&str, u8)]) -> Copies {
        all.iter()
            .map(|(region, copies)| ((*region).to_owned(), *copies))
            .collect()
    }

    fn three_regions() -> Regions {
        let distance = |a: &str, b: &str, time| ((a.to_owned(), b.to_owned()), time);
        Regions {
            nodes: ["ap", "eu", "us"].map(|region| (region.to_owned(), 3)).into(),
            unclear: BTreeSet::new(),
            distances: [
                distance("eu", "us", 80.0),
                distance("us", "ap", 150.0),
                distance("eu", "ap", 200.0),
            ]
            .into(),
        }
    }

    fn asking(reads: u64, writes: u64) -> Demand {
        Demand {
            reads,
            writes,
            read_bytes: 1000 * reads,
            written_bytes: 1000 * writes,
        }
    }

    fn usage(present: &[(&str, u8)], demand: &[(&str, Demand)]) -> Usage {
        Usage {
            copies: copies(present),
            home: None,
            is_strong: false,
            demand: demand
                .iter()
                .map(|(region, demand)| ((*region).to_owned(), *demand))
                .collect(),
        }
    }

    #[test]
    fn copies_move_to_the_clients() {
        let usage = usage(&[("eu", 3)], &[("us", asking(900, 100)), ("eu", asking(10, 0))]);
        let regions = three_regions();
        assert_eq!(usage.better(&regions), Some(copies(&[("us", 3)])));
        let before = Effect {
            far: 1000,
            wait_ms: Some(80.0),
            bytes: 1_000_000,
        };
        assert_eq!(usage.effect(&usage.copies, &regions), before);
        let after = Effect {
            far: 10,
            wait_ms: Some(80.0),
            bytes: 10_000,
        };
        assert_eq!(usage.effect(&copies(&[("us", 3)]), &regions), after);
    }

    #[test]
    fn a_region_that_reads_much_gets_copies_too() {
        let regions = three_regions();
        let reading = usage(&[("eu", 3)], &[("us", asking(900, 0)), ("eu", asking(900, 100))]);
        assert_eq!(reading.better(&regions), Some(copies(&[("eu", 3), ("us", 3)])));
        let writing = usage(&[("eu", 3)], &[("us", asking(5, 0)), ("eu", asking(900, 100_000))]);
        assert_eq!(writing.better(&regions), None);
    }

    #[test]
    fn a_bucket_keeps_its_number_of_regions_and_copies() {
        let regions = three_regions();
        let all_in_us = usage(&[("ap", 1), ("eu", 3)], &[("us", asking(900, 900))]);
        assert_eq!(all_in_us.better(&regions), Some(copies(&[("ap", 1), ("us", 3)])));
        let mut small = three_regions();
        small.nodes.insert("us".to_owned(), 2);
        assert_eq!(all_in_us.better(&small), None, "us has no nodes for three copies");
    }

    #[test]
    fn homes_and_regions_with_silent_nodes_keep_their_copies() {
        let mut regions = three_regions();
        let mut usage = usage(&[("eu", 3)], &[("us", asking(900, 900))]);
        usage.home = Some("eu".to_owned());
        assert_eq!(usage.better(&regions), Some(copies(&[("eu", 3), ("us", 3)])));
        usage.home = None;
        assert_eq!(usage.better(&regions), Some(copies(&[("us", 3)])));
        regions.unclear.insert("eu".to_owned());
        assert_eq!(usage.better(&regions), Some(copies(&[("eu", 3), ("us", 3)])));
    }

    #[test]
    fn copies_that_serve_nobody_are_named() {
        let regions = three_regions();
        let all = [("ap", 1), ("eu", 3), ("us", 3)];
        assert_eq!(usage(&all, &[("eu", asking(1, 0))]).idle(&regions), ["ap", "us"]);
        let nearest = usage(&all[1..], &[("eu", asking(1, 0)), ("ap", asking(1, 0))]);
        assert_eq!(nearest.idle(&regions), Vec::<&str>::new());
    }

    /// The least weight of all placements that are allowed.
    fn least_weight(usage: &Usage, regions: &Regions) -> u64 {
        let most = usage.copies.values().copied().max().unwrap_or(1);
        let weights = (0_u32..1 << NAMES.len()).filter_map(|set| {
            let is_in = |place: &usize| set & (1 << place) != 0;
            let chosen: BTreeSet<String> = (0..NAMES.len())
                .filter(is_in)
                .map(|place| NAMES[place].to_owned())
                .collect();
            let stays = |region: &String| {
                chosen.contains(region) || !(regions.unclear.contains(region) || usage.home.as_ref() == Some(region))
            };
            let fits =
                |region: &String| usage.copies.contains_key(region) || regions.nodes[region] >= usize::from(most);
            let further = chosen.len().checked_sub(usage.copies.len())?;
            let total: usize = usage.copies.values().map(|copies| usize::from(*copies)).sum();
            let is_allowed = usage.copies.keys().all(stays)
                && chosen.iter().all(fits)
                && (further == 0 || total + further * usize::from(most) <= MAX_COPIES);
            is_allowed.then(|| {
                let copies = chosen.into_iter().map(|region| (region, 1)).collect();
                usage.weight(&copies, regions)
            })
        });
        weights.min().expect("the present placement is allowed")
    }

    #[test]
    fn no_set_of_regions_is_better_than_the_best() {
        let mut rng = StdRng::seed_from_u64(1);
        for _ in 0..5000 {
            let number = |rng: &mut StdRng, below: u64| {
                if rng.random_bool(0.3) {
                    0
                } else {
                    rng.random_range(0..below)
                }
            };
            let mut usage = Usage::default();
            let mut regions = Regions::default();
            for name in NAMES.map(str::to_owned) {
                regions.nodes.insert(name.clone(), rng.random_range(1..5));
                if rng.random_bool(0.4) {
                    usage.copies.insert(name.clone(), rng.random_range(1..4));
                }
                if rng.random_bool(0.1) {
                    regions.unclear.insert(name.clone());
                }
                let demand = Demand {
                    reads: number(&mut rng, 100),
                    writes: number(&mut rng, 100),
                    read_bytes: number(&mut rng, 1_000_000),
                    written_bytes: number(&mut rng, 1_000_000),
                };
                usage.demand.insert(name, demand);
            }
            let Some(first) = usage.copies.keys().next().cloned() else {
                continue;
            };
            usage.home = rng.random_bool(0.3).then_some(first);
            let best = usage.best(&regions);
            let total = |copies: &Copies| copies.values().map(|copies| u32::from(*copies)).sum::<u32>();
            assert!(total(&best) >= total(&usage.copies), "{usage:?}: {best:?}");
            assert_eq!(
                usage.weight(&best, &regions),
                least_weight(&usage, &regions),
                "{usage:?}: {best:?}"
            );
        }
    }

    #[test]
    fn a_strong_bucket_moves_to_its_busiest_region_and_gets_no_second_one() {
        let mut usage = usage(&[("ap", 3)], &[("eu", asking(4000, 10)), ("us", asking(6000, 10))]);
        assert_eq!(usage.better(&three_regions()), Some(copies(&[("eu", 3), ("us", 3)])));
        usage.is_strong = true;
        assert_eq!(usage.better(&three_regions()), Some(copies(&[("us", 3)])));
    }
}
