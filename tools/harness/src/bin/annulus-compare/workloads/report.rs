//! The results of the workloads, as a table and as JSON.

use std::fmt::Write as _;

use annulus_workload::Workload;
use serde::Serialize;

use crate::load::{Load, Measured};
use crate::report::{DISTURBING_CORES, Setup};

#[derive(Serialize)]
pub(crate) struct Report {
    #[serde(flatten)]
    setup: Setup,
    pub(super) curves: Vec<Curve>,
}

/// How one system did one workload.
#[derive(Serialize)]
pub(crate) struct Curve {
    pub(super) workload: char,
    #[serde(skip)]
    pub(super) description: &'static str,
    pub(super) title: String,
    /// By the number of clients.
    pub(super) points: Vec<Point>,
}

#[derive(Serialize)]
pub(super) struct Point {
    pub(super) clients: usize,
    pub(super) operations_per_second: f64,
    /// Of all server processes together.
    cpu_seconds_per_10000_operations: f64,
    p50_ms: f64,
    pub(super) p99_ms: f64,
    others_busy_cores: f64,
}

impl Curve {
    pub(super) fn new(workload: Workload, title: &str, points: Vec<Point>) -> Curve {
        let (workload, description) = match workload {
            Workload::A => ('A', "50 % overwrites"),
            Workload::B => ('B', "5 % overwrites"),
            Workload::C => ('C', "only reads"),
            Workload::D => ('D', "the newest keys"),
            Workload::E => ('E', "scans"),
            Workload::F => ('F', "read, then write"),
        };
        Curve {
            workload,
            description,
            title: title.to_owned(),
            points,
        }
    }
}

impl Point {
    pub(super) fn new(clients: usize, measured: &Measured) -> Point {
        let operations = measured.latencies.count() as f64;
        Point {
            clients,
            operations_per_second: operations / measured.seconds,
            cpu_seconds_per_10000_operations: measured.servers.cpu_seconds / operations * 1e4,
            p50_ms: measured.latencies.millis_at(0.5),
            p99_ms: measured.latencies.millis_at(0.99),
            others_busy_cores: measured.others_cpu_seconds / measured.seconds,
        }
    }
}

impl Report {
    pub(crate) fn new(load: &Load, mut curves: Vec<Curve>) -> Report {
        curves.sort_by_key(|curve| curve.workload);
        Report {
            setup: Setup::of(load),
            curves,
        }
    }

    /// It has only the figures with the most clients.
    pub(crate) fn markdown(&self) -> String {
        let mut text = format!(
            "{}\n\n| workload | system | CPU s per 10,000 | operations/s | p50 ms | p99 ms |\n|---|---|---|---|---|---|\n",
            self.setup
        );
        for (curve, point) in self
            .curves
            .iter()
            .filter_map(|curve| Some((curve, curve.points.last()?)))
        {
            let _ = writeln!(
                text,
                "| {}: {} | {} | {:.2} | {:.0} | {:.1} | {:.1} |",
                curve.workload,
                curve.description,
                curve.title,
                point.cpu_seconds_per_10000_operations,
                point.operations_per_second,
                point.p50_ms,
                point.p99_ms
            );
        }
        let points = self.curves.iter().flat_map(|curve| &curve.points);
        let worst = points.map(|point| point.others_busy_cores).fold(0.0, f64::max);
        if worst > DISTURBING_CORES {
            let _ = writeln!(
                text,
                "\n**Disturbed.** Other processes kept up to {worst:.1} processors busy. Repeat the run on a quiet machine."
            );
        }
        text
    }
}
