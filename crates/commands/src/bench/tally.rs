//! Records latencies in HDR histograms, separately for each kind of operation and for failed ones.

use std::{collections::BTreeMap, time::Duration};

use hdrhistogram::Histogram;
use serde::Serialize;

use super::super::{failure::Failure, output, table::Table};

/// The kind of a successful operation.
pub(super) enum Kind {
    Put,
    Get,
    /// A GET of a missing key.
    Miss,
    Scan,
    EmptyScan,
    ReadAndWrite,
    MissAndWrite,
}

pub(super) struct Tally {
    put: Histogram<u64>,
    get: Histogram<u64>,
    scan: Histogram<u64>,
    read_and_write: Histogram<u64>,
    failed: Histogram<u64>,
    misses: u64,
    reasons: BTreeMap<String, u64>,
}

impl Tally {
    pub(super) fn new() -> Self {
        let histogram = || Histogram::new(3).expect("three significant digits are within 0 to 5");
        Self {
            put: histogram(),
            get: histogram(),
            scan: histogram(),
            read_and_write: histogram(),
            failed: histogram(),
            misses: 0,
            reasons: BTreeMap::new(),
        }
    }

    /// An error is the reason why the operation has failed.
    pub(super) fn record(&mut self, latency: Duration, result: Result<Kind, String>) {
        self.misses += u64::from(matches!(result, Ok(Kind::Miss | Kind::EmptyScan | Kind::MissAndWrite)));
        let histogram = match result {
            Ok(Kind::Put) => &mut self.put,
            Ok(Kind::Get | Kind::Miss) => &mut self.get,
            Ok(Kind::Scan | Kind::EmptyScan) => &mut self.scan,
            Ok(Kind::ReadAndWrite | Kind::MissAndWrite) => &mut self.read_and_write,
            Err(reason) => {
                *self.reasons.entry(reason).or_default() += 1;
                &mut self.failed
            }
        };
        // The histogram resizes itself, so this cannot panic for large values.
        *histogram += latency.as_micros() as u64;
    }

    pub(super) fn add(&mut self, other: &Self) {
        for (mine, others) in [
            (&mut self.put, &other.put),
            (&mut self.get, &other.get),
            (&mut self.scan, &other.scan),
            (&mut self.read_and_write, &other.read_and_write),
            (&mut self.failed, &other.failed),
        ] {
            *mine += others;
        }
        self.misses += other.misses;
        for (reason, count) in &other.reasons {
            *self.reasons.entry(reason.clone()).or_default() += count;
        }
    }

    pub(super) fn failures(&self) -> u64 {
        self.failed.len()
    }
}

/// The results of a benchmark. Latencies are in milliseconds.
#[derive(Serialize)]
pub(super) struct Summary {
    #[serde(rename = "loop")]
    kind: &'static str,
    clients: u32,
    /// The requested rate, in an open loop.
    rate: Option<f64>,
    seconds: f64,
    operations: u64,
    /// Without those that have failed.
    operations_per_second: f64,
    put: Latencies,
    get: Latencies,
    scan: Latencies,
    read_and_write: Latencies,
    failed: Latencies,
    misses: u64,
    failures: BTreeMap<String, u64>,
}

#[derive(Serialize)]
struct Latencies {
    count: u64,
    mean_ms: f64,
    p50_ms: f64,
    p90_ms: f64,
    p99_ms: f64,
    p999_ms: f64,
    max_ms: f64,
}

impl Latencies {
    fn of(histogram: &Histogram<u64>) -> Self {
        let at = |quantile| histogram.value_at_quantile(quantile) as f64 / 1000.0;
        Self {
            count: histogram.len(),
            mean_ms: histogram.mean() / 1000.0,
            p50_ms: at(0.5),
            p90_ms: at(0.9),
            p99_ms: at(0.99),
            p999_ms: at(0.999),
            max_ms: histogram.max() as f64 / 1000.0,
        }
    }
}

impl Summary {
    pub(super) fn new(tally: &Tally, elapsed: Duration, clients: u32, rate: Option<f64>) -> Self {
        let all = [
            &tally.put,
            &tally.get,
            &tally.scan,
            &tally.read_and_write,
            &tally.failed,
        ];
        let operations: u64 = all.into_iter().map(Histogram::len).sum();
        Self {
            kind: if rate.is_some() { "open" } else { "closed" },
            clients,
            rate,
            seconds: elapsed.as_secs_f64(),
            operations,
            operations_per_second: (operations - tally.failures()) as f64 / elapsed.as_secs_f64(),
            put: Latencies::of(&tally.put),
            get: Latencies::of(&tally.get),
            scan: Latencies::of(&tally.scan),
            read_and_write: Latencies::of(&tally.read_and_write),
            failed: Latencies::of(&tally.failed),
            misses: tally.misses,
            failures: tally.reasons.clone(),
        }
    }

    pub(super) fn print(&self) -> Result<(), Failure> {
        let rate = self.rate.map(|rate| format!(" at {rate}/s")).unwrap_or_default();
        output::line(format!(
            "{} loop{rate}, {} clients: {} operations in {:.1} s, {:.0}/s, {} failed\n",
            self.kind, self.clients, self.operations, self.seconds, self.operations_per_second, self.failed.count,
        ))?;
        let mut table = Table::new(["MS", "COUNT", "MEAN", "P50", "P90", "P99", "P99.9", "MAX"]);
        for (name, latencies) in [
            ("put", &self.put),
            ("get", &self.get),
            ("scan", &self.scan),
            ("get+put", &self.read_and_write),
            ("failed", &self.failed),
        ] {
            if latencies.count > 0 {
                table.row(latencies.row(name));
            }
        }
        table.print()?;
        if self.misses > 0 {
            // No workload has both scans and GETs.
            let reads = if self.scan.count > 0 {
                "scans found no keys"
            } else {
                "GETs of missing keys"
            };
            output::line(format!("\n{} {reads}", self.misses))?;
        }
        for (reason, count) in &self.failures {
            output::line(format!("\n{count} failed: {reason}"))?;
        }
        Ok(())
    }
}

impl Latencies {
    fn row(&self, name: &str) -> [String; 8] {
        let times = [
            self.mean_ms,
            self.p50_ms,
            self.p90_ms,
            self.p99_ms,
            self.p999_ms,
            self.max_ms,
        ];
        let [mean, p50, p90, p99, p999, max] = times.map(|time| format!("{time:.2}"));
        [name.to_owned(), self.count.to_string(), mean, p50, p90, p99, p999, max]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tallies_add_up_to_one_summary() {
        let (mut one, mut other) = (Tally::new(), Tally::new());
        one.record(Duration::from_millis(1), Ok(Kind::Put));
        one.record(Duration::from_millis(2), Ok(Kind::Miss));
        other.record(Duration::from_millis(3), Ok(Kind::Put));
        one.add(&other);
        let summary = Summary::new(&one, Duration::from_secs(1), 2, None);
        assert_eq!(
            (summary.operations, summary.put.count, summary.get.count, summary.misses),
            (3, 2, 1, 1)
        );
        assert!((summary.put.mean_ms - 2.0).abs() < 0.01);
        assert_eq!((one.failures(), summary.kind), (0, "closed"));
    }

    #[test]
    fn each_read_that_finds_nothing_is_a_miss() {
        let mut tally = Tally::new();
        tally.record(Duration::ZERO, Ok(Kind::Scan));
        tally.record(Duration::ZERO, Ok(Kind::EmptyScan));
        tally.record(Duration::ZERO, Ok(Kind::MissAndWrite));
        let summary = Summary::new(&tally, Duration::from_secs(1), 1, None);
        assert_eq!((summary.scan.count, summary.misses), (2, 2));
    }

    #[test]
    fn failed_operations_are_no_throughput() {
        let mut tally = Tally::new();
        tally.record(Duration::ZERO, Ok(Kind::Put));
        tally.record(Duration::ZERO, Err("no connection".to_owned()));
        let summary = Summary::new(&tally, Duration::from_secs(1), 1, None);
        assert_eq!((summary.operations, summary.operations_per_second), (2, 1.0));
    }
}
