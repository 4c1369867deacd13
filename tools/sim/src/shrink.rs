//! Shrinks a plan that breaks a promise: fewer faults, fewer requests, fewer nodes, no random losses.
//!
//! The method is delta debugging (Zeller and Hildebrandt, "Simplifying and Isolating Failure-Inducing Input", TSE 2002).
//! A smaller plan is accepted if it breaks the same promise, even if it does so in another way. If a request succeeded before, one must
//! still succeed: `tests/regressions.rs` rejects a plan without one.

use crate::plan::Plan;
use crate::plan::regions::PlannedRegions;
use crate::run::Report;

/// Most runs to spend on shrinking one plan.
const BUDGET: u32 = 400;

/// The smallest plan found that still breaks `promise`, with its report.
pub fn shrink(plan: &Plan, report: Report, promise: &str, run: &dyn Fn(&Plan) -> Report) -> (Plan, Report) {
    let mut search = Search {
        best: plan.clone(),
        report,
        promise,
        run,
        left: BUDGET,
    };
    let cuts: [fn(&Plan) -> Option<Plan>; 13] = [
        all_in_memory,
        no_backup,
        no_strong,
        only_strong,
        plain_strong,
        one_region,
        fewer_placed,
        no_joiners,
        fewer_nodes,
        no_lost_node,
        no_random_losses,
        one_zone,
        no_machines,
    ];
    for cut in cuts {
        if let Some(smaller) = cut(&search.best) {
            search.attempt(smaller);
        }
    }
    search.thin_out(
        |plan| plan.faults.len(),
        |plan, from, to| drop(plan.faults.drain(from..to)),
    );
    search.thin_out(
        |plan| plan.calls.len(),
        |plan, from, to| drop(plan.calls.drain(from..to)),
    );
    search.thin_out(
        |plan| plan.strong.as_ref().map_or(0, |strong| strong.calls.len()),
        |plan, from, to| {
            plan.strong
                .iter_mut()
                .for_each(|strong| drop(strong.calls.drain(from..to)))
        },
    );
    search.thin_out(
        |plan| plan.faults.len(),
        |plan, from, to| drop(plan.faults.drain(from..to)),
    );
    search.thin_out(
        |plan| plan.linked.as_ref().map_or(0, |linked| linked.outages.len()),
        |plan, from, to| {
            plan.linked
                .iter_mut()
                .for_each(|linked| drop(linked.outages.drain(from..to)))
        },
    );
    search.thin_out(
        |plan| plan.linked.as_ref().map_or(0, |linked| linked.mishaps.len()),
        |plan, from, to| {
            plan.linked
                .iter_mut()
                .for_each(|linked| drop(linked.mishaps.drain(from..to)))
        },
    );
    (search.best, search.report)
}

struct Search<'a> {
    best: Plan,
    report: Report,
    promise: &'a str,
    run: &'a dyn Fn(&Plan) -> Report,
    left: u32,
}

impl Search<'_> {
    /// Runs a smaller plan, and keeps it if it is accepted. Returns whether it is.
    fn attempt(&mut self, smaller: Plan) -> bool {
        if self.left == 0 {
            return false;
        }
        self.left -= 1;
        let report = (self.run)(&smaller);
        let breaks = report
            .violations
            .iter()
            .any(|violation| violation.promise == self.promise);
        let is_accepted = breaks && (report.succeeded > 0 || self.report.succeeded == 0);
        if is_accepted {
            self.best = smaller;
            self.report = report;
        }
        is_accepted
    }

    /// Removes pieces of the plan, halving their size, until no single item can be removed.
    fn thin_out(&mut self, count: fn(&Plan) -> usize, cut: fn(&mut Plan, usize, usize)) {
        let mut size = count(&self.best).div_ceil(2);
        while size > 0 && self.left > 0 {
            let mut from = 0;
            let mut took = false;
            while from < count(&self.best) && self.left > 0 {
                let to = (from + size).min(count(&self.best));
                let mut smaller = self.best.clone();
                cut(&mut smaller, from, to);
                if self.attempt(smaller) { took = true } else { from = to }
            }
            if !took || size > 1 {
                size /= 2;
            }
        }
    }
}

fn no_backup(plan: &Plan) -> Option<Plan> {
    plan.backup.map(|_| Plan {
        backup: None,
        ..plan.clone()
    })
}

fn all_in_memory(plan: &Plan) -> Option<Plan> {
    plan.has_cold_reads.then(|| Plan {
        has_cold_reads: false,
        ..plan.clone()
    })
}

fn no_strong(plan: &Plan) -> Option<Plan> {
    plan.strong.as_ref().map(|_| Plan {
        strong: None,
        ..plan.clone()
    })
}

fn only_strong(plan: &Plan) -> Option<Plan> {
    plan.strong.as_ref().map(|_| Plan {
        calls: Vec::new(),
        readers: 0,
        ..plan.clone()
    })
}

/// Declares the strong buckets at first, and leaves out their readers.
fn plain_strong(plan: &Plan) -> Option<Plan> {
    let mut plain = plan.clone();
    let strong = plain.strong.as_mut()?;
    (strong.declared_at, strong.readers) = (None, 0);
    Some(plain)
}

fn one_region(plan: &Plan) -> Option<Plan> {
    plan.regions.as_ref().map(|_| Plan {
        regions: None,
        ..plan.clone()
    })
}

/// Leaves out the buckets that no request uses.
fn fewer_placed(plan: &Plan) -> Option<Plan> {
    let mut fewer = plan.clone();
    let regions = fewer.regions.as_mut()?;
    regions
        .buckets
        .retain(|bucket| plan.calls.iter().any(|call| call.workload == bucket.workload));
    Some(fewer)
}

fn fewer_nodes(plan: &Plan) -> Option<Plan> {
    let placed = plan.regions.as_ref().map_or(0, PlannedRegions::least_nodes);
    let least = usize::from(plan.replicas).max(3).max(placed);
    let has_strong_regions =
        plan.regions.is_some() && plan.strong.as_ref().is_some_and(|strong| !strong.copies.is_empty());
    (plan.nodes > least && !has_strong_regions).then(|| Plan {
        nodes: least,
        zones: plan.zones.min(least),
        ..plan.clone()
    })
}

fn no_joiners(plan: &Plan) -> Option<Plan> {
    (plan.joiners > 0).then(|| Plan {
        joiners: 0,
        ..plan.clone()
    })
}

fn no_lost_node(plan: &Plan) -> Option<Plan> {
    plan.lost_node.map(|_| Plan {
        lost_node: None,
        ..plan.clone()
    })
}

fn no_random_losses(plan: &Plan) -> Option<Plan> {
    let mut calm = plan.clone();
    calm.network.lost_per_million = 0;
    calm.network.twice_per_million = 0;
    calm.drift_ppm = vec![0; plan.nodes];
    Some(calm)
}

fn one_zone(plan: &Plan) -> Option<Plan> {
    (plan.zones > 1).then(|| Plan {
        zones: 1,
        ..plan.clone()
    })
}

fn no_machines(plan: &Plan) -> Option<Plan> {
    plan.has_machines.then(|| Plan {
        has_machines: false,
        ..plan.clone()
    })
}
