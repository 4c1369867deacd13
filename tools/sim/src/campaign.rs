//! Runs many seeds on several threads, adds up their statistics, and shrinks each failure.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use annulus_mutants::{Mutant, plant};

use crate::oracles::Violation;
use crate::plan::{Plan, Scope};
use crate::queue::SECOND;
use crate::run::{Readable, Report, run};
use crate::shrink::shrink;

/// Which seeds to run, and how.
#[derive(Clone, Debug)]
pub struct Campaign {
    /// The first seed.
    pub first: u64,
    /// Number of seeds.
    pub seeds: u64,
    /// Start no new seed after this time.
    pub within: Option<Duration>,
    /// Number of threads.
    pub jobs: usize,
    /// What plans may draw.
    pub scope: Scope,
    /// A known bug to plant. Ignored in builds that cannot plant bugs.
    pub mutant: Option<Mutant>,
    /// Whether plans that fail are shrunk.
    pub shrinks: bool,
}

/// The result of a campaign.
#[derive(Debug, Default)]
pub struct Summary {
    /// Number of seeds run.
    pub seeds: u64,
    /// Simulated time.
    pub simulated: Duration,
    /// Requests of clients.
    pub operations: u64,
    /// Requests that succeeded.
    pub succeeded: u64,
    /// Simulated events.
    pub events: u64,
    /// Restarts of nodes.
    pub restarts: u64,
    /// How often the nodes no longer knew all changes that a reader of a feed had missed.
    pub begun_again: u64,
    /// See [`Report::restores`].
    pub restores: u64,
    /// See [`Report::undone_keys`].
    pub undone_keys: u64,
    /// See [`Report::judged`].
    pub judged: (u64, u64),
    /// Number of faults by name.
    pub faults: BTreeMap<&'static str, u64>,
    /// The longest time from the last request of a run until all owners agreed.
    pub slowest_convergence: Duration,
    /// The seeds that broke a promise, shrunk.
    pub failures: Vec<Failure>,
    /// Real time of the whole campaign.
    pub took: Duration,
}

/// A seed that breaks a promise.
#[derive(Debug)]
pub struct Failure {
    /// The seed.
    pub seed: u64,
    /// The promises that the whole run broke.
    pub violations: Vec<Violation>,
    /// The smallest plan found that still breaks the first of these promises.
    pub smallest: Plan,
    /// The report of the smallest plan.
    pub shown: Report,
}

/// A campaign stops after it has shrunk this many failures.
const ENOUGH_FAILURES: usize = 5;

/// Runs a plan. A panic counts as a broken promise.
pub fn run_safely(plan: &Plan, readable: Readable) -> Report {
    catch_unwind(AssertUnwindSafe(|| run(plan, readable))).unwrap_or_else(|panic| {
        let text = panic
            .downcast_ref::<String>()
            .cloned()
            .or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        let violation = Violation {
            promise: "no panic",
            detail: text.unwrap_or_default(),
        };
        Report {
            violations: vec![violation],
            ..Report::default()
        }
    })
}

/// Runs all seeds. Calls `progress` after each one.
pub fn campaign(campaign: &Campaign, progress: &(dyn Fn(&Summary) + Sync)) -> Summary {
    let begun = Instant::now();
    let next = AtomicU64::new(campaign.first);
    let enough = AtomicBool::new(false);
    let summary = Mutex::new(Summary::default());
    std::thread::scope(|threads| {
        for _ in 0..campaign.jobs {
            threads.spawn(|| {
                plant(campaign.mutant);
                while !enough.load(Ordering::Relaxed) && campaign.within.is_none_or(|within| begun.elapsed() < within) {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= campaign.first.saturating_add(campaign.seeds) {
                        return;
                    }
                    let plan = Plan::draw(seed, &campaign.scope);
                    let report = run_safely(&plan, Readable::No);
                    let failure = (!report.violations.is_empty()).then(|| {
                        if campaign.shrinks {
                            return explain(&plan, report.clone());
                        }
                        Failure {
                            seed,
                            violations: report.violations.clone(),
                            smallest: plan,
                            shown: Report::default(),
                        }
                    });
                    let mut summary = summary.lock().expect("the campaign itself does not panic");
                    summary.add(&report);
                    summary.failures.extend(failure);
                    summary.took = begun.elapsed();
                    if summary.failures.len() >= ENOUGH_FAILURES && campaign.shrinks {
                        enough.store(true, Ordering::Relaxed);
                    }
                    progress(&summary);
                }
            });
        }
    });
    let mut summary = summary.into_inner().expect("the campaign itself does not panic");
    summary.took = begun.elapsed();
    summary
}

/// Shrinks a failure.
pub fn explain(plan: &Plan, report: Report) -> Failure {
    let violations = report.violations.clone();
    let promise = violations.first().map_or("", |violation| violation.promise);
    let (smallest, shown) = shrink(plan, report, promise, &|plan| run_safely(plan, Readable::No));
    Failure {
        seed: plan.seed,
        violations,
        smallest,
        shown,
    }
}

impl Summary {
    fn add(&mut self, report: &Report) {
        self.seeds += 1;
        self.simulated += Duration::from_nanos(report.nanos);
        self.operations += report.operations;
        self.succeeded += report.succeeded;
        self.events += report.counts.events;
        self.restarts += report.counts.restarts;
        self.judged = (self.judged.0 + report.judged.0, self.judged.1 + report.judged.1);
        self.begun_again += report.begun_again;
        self.restores += report.restores;
        self.undone_keys += report.undone_keys;
        self.slowest_convergence = self.slowest_convergence.max(Duration::from_nanos(report.converged_in));
        for (&fault, count) in &report.faults {
            *self.faults.entry(fault).or_default() += count;
        }
    }

    /// Simulated seconds per second of real time.
    pub fn speed(&self) -> f64 {
        self.simulated.as_secs_f64() / self.took.as_secs_f64().max(1e-9)
    }
}

impl Failure {
    /// A readable description, line by line.
    pub fn lines(&self) -> Vec<String> {
        [broken_lines(self.seed, &self.violations), self.shrunk_lines()].concat()
    }

    /// The smallest plan, and what it breaks.
    pub fn shrunk_lines(&self) -> Vec<String> {
        if self.shown.violations.is_empty() {
            return Vec::new();
        }
        let mut lines = vec!["shrunk to:".to_owned()];
        lines.extend(self.smallest.describe().into_iter().map(|line| format!("  {line}")));
        lines.push(format!(
            "this plan runs for {:.1} simulated seconds and breaks:",
            self.shown.nanos as f64 / SECOND as f64
        ));
        lines.extend(self.shown.violations.iter().take(3).map(line_of));
        lines
    }
}

/// The first promises that a seed breaks.
pub fn broken_lines(seed: u64, violations: &[Violation]) -> Vec<String> {
    let mut lines = vec![format!("seed {seed} breaks:")];
    lines.extend(violations.iter().take(5).map(line_of));
    lines
}

fn line_of(violation: &Violation) -> String {
    format!("  {}: {}", violation.promise, violation.detail)
}
