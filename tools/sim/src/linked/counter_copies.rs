//! The end of a run with a hub: it deletes a counter of its first source, and later the second source imports counters.
//! In half of the runs, the first source is strong.

use annulus_causality::{Change, ConflictPolicy, Provenance};
use annulus_coordinator::{Answer, BucketSpec, Consistency, LinkSpec, Operation, Options, Request};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::clients::{self, Bucket};
use super::promises::{STAYS_GONE, broken};
use super::{Run, Stage, link, link_spec, named, put_link};
use crate::faults;
use crate::oracles::Violation;
use crate::queue::{MILLISECOND, SECOND};
use crate::world::Death;

const COUNTS_ONCE: &str = "a copy is not added to its original";

const TALLY: Bucket = ("tally", ConflictPolicy::Counter);
const ORIGINAL: usize = 0;
const IMPORTER: usize = 1;
const HUB: usize = 2;

const DELETED_KEY: u32 = 0;
const COPIED_KEY: u32 = 1;
const TRUSTED_KEY: u32 = 2;

impl Run<'_> {
    pub(super) fn check_counter_copies(&mut self) -> Stage {
        let rng = &mut StdRng::seed_from_u64(self.plan.seed ^ 0xc091);
        for cluster in [ORIGINAL, IMPORTER, HUB] {
            let spec = BucketSpec {
                conflicts: Some(TALLY.1),
                consistency: (cluster == ORIGINAL && rng.random()).then_some(Consistency::Strong),
                ..BucketSpec::default()
            };
            self.insist(cluster, &crate::asks::declare(named(TALLY.0), spec))?;
        }
        for source in [ORIGINAL, IMPORTER] {
            self.insist(HUB, &link(source, TALLY.0, Some(false)))?;
        }
        self.check_delete_lasts(rng)?;
        self.check_copy_counts_once(rng)?;
        self.check_trusted_copy_is_added(rng)
    }

    fn check_delete_lasts(&mut self, rng: &mut StdRng) -> Stage {
        let deleted = self.count_up(DELETED_KEY)?;
        self.await_count(STAYS_GONE, DELETED_KEY, deleted)?;
        let delete = Operation::Write {
            value: None,
            token: None,
            condition: None,
        };
        self.insist(HUB, &request(DELETED_KEY, delete))?;
        self.restart_a_node(ORIGINAL, rng);
        let count = self.count_up(DELETED_KEY)?;
        self.await_count(STAYS_GONE, DELETED_KEY, count - deleted)
    }

    /// Both links bring the key at about the same time, while a node of the hub fails.
    fn check_copy_counts_once(&mut self, rng: &mut StdRng) -> Stage {
        self.cut_sources(true);
        let count = self.count_up(COPIED_KEY)?;
        self.insist(IMPORTER, &reset(COPIED_KEY, count, Provenance::Copied))?;
        self.cut_sources(false);
        self.restart_a_node(HUB, rng);
        self.check_hub_stops_at(COPIED_KEY, count)?;
        self.insist(IMPORTER, &reset(COPIED_KEY, 1000, Provenance::Chosen))?;
        self.await_count(COUNTS_ONCE, COPIED_KEY, 1000 + count)
    }

    fn check_trusted_copy_is_added(&mut self, rng: &mut StdRng) -> Stage {
        self.cut_sources(true);
        let count = self.count_up(TRUSTED_KEY)?;
        self.insist(IMPORTER, &reset(TRUSTED_KEY, count, Provenance::Copied))?;
        self.cut_sources(false);
        self.restart_a_node(HUB, rng);
        self.check_hub_stops_at(TRUSTED_KEY, count)?;
        for source in [ORIGINAL, IMPORTER].map(|cluster| (cluster, TALLY.0)) {
            let trusting = LinkSpec {
                trusts_imports: Some(true),
                ..link_spec(TALLY.0, source, None)
            };
            self.insist(HUB, &put_link(source, trusting))?;
        }
        self.restart_a_node(HUB, rng);
        self.await_count(COUNTS_ONCE, TRUSTED_KEY, 2 * count)
    }

    fn check_hub_stops_at(&mut self, key: u32, count: u64) -> Stage {
        for step in 0..20 {
            let shown = self.read_count((HUB, step), key);
            if let Some(shown) = shown.filter(|shown| *shown > count) {
                return broken(COUNTS_ONCE, format!("the hub shows {shown}, not {count}"));
            }
            self.advance(500 * MILLISECOND);
        }
        self.check_eventually(COUNTS_ONCE, |run| {
            let links = run.connections_of(HUB).unwrap_or_default();
            let has_stopped = links.iter().any(|link| link.differs);
            has_stopped
                .then_some(())
                .ok_or_else(|| format!("no link has stopped: {links:?}"))
        })
    }

    fn cut_sources(&mut self, is_cut: bool) {
        for source in [ORIGINAL, IMPORTER] {
            self.clusters.set_cut((source, HUB), is_cut);
        }
    }

    fn restart_a_node(&mut self, cluster: usize, rng: &mut StdRng) {
        let node = rng.random_range(0..self.plan.nodes);
        self.advance(rng.random_range(1..3 * SECOND));
        faults::put_down(self.clusters.world(cluster), node, Death::PowerLoss { kept: 0 });
        self.advance(rng.random_range(1..3 * SECOND));
        faults::put_up(self.clusters.world(cluster), node);
    }

    /// Increments the original through each node, and returns what an export would find.
    fn count_up(&mut self, key: u32) -> Result<u64, Violation> {
        for node in 0..self.plan.nodes {
            self.insist_at((ORIGINAL, node), &request(key, clients::any_write(TALLY.1)))?;
        }
        // An attempt that has failed may still take effect.
        self.advance(10 * SECOND);
        let mut found = None;
        self.wait_until("a counter can be read", |run| {
            found = run.read_count((ORIGINAL, 0), key);
            found.is_some()
        })?;
        Ok(found.unwrap_or_default())
    }

    fn read_count(&mut self, (cluster, node): (usize, usize), key: u32) -> Option<u64> {
        match self.ask(cluster, node, request(key, Operation::Get))? {
            Ok(Answer::Found(found)) => Some(clients::numbers(TALLY.1, &found)[0]),
            _ => None,
        }
    }

    fn await_count(&mut self, promise: &'static str, key: u32, count: u64) -> Stage {
        self.check_eventually(promise, |run| match run.read_all_owners(HUB, (TALLY, key))? {
            shown if shown == [count] => Ok(()),
            shown => Err(format!("{}/k{key} is {shown:?} at the hub, not {count}", TALLY.0)),
        })
    }
}

fn request(key: u32, operation: Operation) -> Request {
    clients::request((TALLY, key), operation, Options::default())
}

fn reset(key: u32, to: u64, provenance: Provenance) -> Request {
    let change = Change::Reset(to.into(), provenance);
    request(key, Operation::Change { change, token: None })
}
