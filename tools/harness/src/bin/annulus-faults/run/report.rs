//! The report of a run: request statistics with and without each kind of fault, and all broken promises.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use annulus_checker::Fault;
use annulus_harness::Latencies;

use super::record::{Class, Kept, Sample};

/// The row of requests that overlap no fault.
const NO_FAULT: &str = "no fault";
/// Number of violations shown. All are counted.
const SHOWN: usize = 20;

/// Statistics of the requests during one kind of fault.
struct Row {
    times: usize,
    counts: [usize; 4],
    /// Requests that did not require all owners: the number sent, and the number that succeeded.
    not_all: [usize; 2],
    latency: Latencies,
}

/// The result of a run.
pub(crate) struct Report {
    rows: Vec<(String, Row)>,
    strong_rows: Option<Vec<(String, Row)>>,
    operations: usize,
    odd: Vec<String>,
    notes: Vec<String>,
    unsettled: Vec<String>,
    violations: Vec<String>,
}

impl Row {
    fn new(times: usize) -> Row {
        Row {
            times,
            counts: [0; 4],
            not_all: [0; 2],
            latency: Latencies::default(),
        }
    }

    fn add(&mut self, sample: &Sample) {
        self.counts[sample.class as usize] += 1;
        if !sample.asks_all && sample.class != Class::Refused {
            self.not_all[0] += 1;
            self.not_all[1] += usize::from(sample.class == Class::Ok);
        }
        if sample.class == Class::Ok {
            self.latency
                .record(Duration::from_micros(sample.end_us.saturating_sub(sample.start_us)));
        }
    }
}

impl Report {
    /// Creates a report from the records, the unexpected events, what did not settle, and the violations that the checker found.
    pub(crate) fn new(kept: &Kept, notes: Vec<String>, unsettled: Vec<String>, violations: Vec<String>) -> Report {
        Report {
            rows: rows(&kept.history.faults, &kept.samples),
            strong_rows: (!kept.strong_samples.is_empty()).then(|| rows(&kept.history.faults, &kept.strong_samples)),
            operations: kept.history.operations.len() + kept.history.strong.len(),
            odd: grouped(&kept.odd),
            notes,
            unsettled,
            violations,
        }
    }

    /// Whether every promise was kept.
    pub(crate) fn is_clean(&self) -> bool {
        self.violations.is_empty() && self.unsettled.is_empty()
    }
}

/// One row for the requests without a fault, and one for each kind of fault.
fn rows(faults: &[Fault], samples: &[Sample]) -> Vec<(String, Row)> {
    let mut kinds: BTreeMap<&str, Row> = BTreeMap::new();
    for fault in faults {
        kinds.entry(&fault.name).or_insert_with(|| Row::new(0)).times += 1;
    }
    let mut none = Row::new(0);
    for sample in samples {
        let mut over = faults.iter().filter(|fault| overlap(fault, sample)).peekable();
        if over.peek().is_none() {
            none.add(sample);
        }
        let names: std::collections::BTreeSet<&str> = over.map(|fault| fault.name.as_str()).collect();
        names
            .iter()
            .filter_map(|name| kinds.get_mut(name).map(|row| row.add(sample)))
            .for_each(drop);
    }
    let kinds = kinds.into_iter().map(|(name, row)| (name.to_owned(), row));
    std::iter::once((NO_FAULT.to_owned(), none)).chain(kinds).collect()
}

fn overlap(fault: &Fault, sample: &Sample) -> bool {
    sample.start_us < fault.end_us && sample.end_us > fault.start_us
}

/// Merges lines that differ only in numbers into one line with a count.
fn grouped(lines: &[String]) -> Vec<String> {
    let mut groups: BTreeMap<String, (&String, usize)> = BTreeMap::new();
    for line in lines {
        let without_numbers = line.chars().filter(|character| !character.is_ascii_digit()).collect();
        groups.entry(without_numbers).or_insert((line, 0)).1 += 1;
    }
    groups
        .into_values()
        .map(|(line, count)| format!("{count} × {line}"))
        .collect()
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        table(f, "during", &self.rows)?;
        if let Some(rows) = &self.strong_rows {
            table(f, "strong", rows)?;
        }
        writeln!(
            f,
            "ok %: share of the requests sent; not all %: the same for requests that did not require all owners; \
             refused: no node was listening; latencies: successful requests only"
        )?;
        list(f, "unexpected events:", self.notes.iter())?;
        list(f, "unexpected answers:", self.odd.iter())?;
        list(f, "did not settle:", self.unsettled.iter())?;
        list(f, "violations:", self.violations.iter().take(SHOWN))?;
        if self.violations.len() > SHOWN {
            writeln!(f, "  and {} more", self.violations.len() - SHOWN)?;
        }
        writeln!(
            f,
            "{} operations, {} violations\nverdict: {}",
            self.operations,
            self.violations.len() + self.unsettled.len(),
            if self.is_clean() { "clean" } else { "violated" }
        )
    }
}

fn table(f: &mut fmt::Formatter<'_>, title: &str, rows: &[(String, Row)]) -> fmt::Result {
    writeln!(
        f,
        "\n{:<10} {:>5} {:>8} {:>7} {:>10} {:>7} {:>8} {:>8} {:>9} {:>9}",
        title, "times", "ops", "ok %", "not all %", "failed", "unknown", "refused", "p50 ms", "p99 ms"
    )?;
    for (name, row) in rows {
        let [ok, failed, unknown, refused] = row.counts;
        let sent = ok + failed + unknown;
        let percent = |part: usize, whole: usize| 100.0 * part as f64 / whole.max(1) as f64;
        let (share, not_all) = (percent(ok, sent), percent(row.not_all[1], row.not_all[0]));
        let times = if name == NO_FAULT {
            String::new()
        } else {
            row.times.to_string()
        };
        let quantile = |q| row.latency.millis_at(q);
        writeln!(
            f,
            "{name:<10} {times:>5} {sent:>8} {share:>7.2} {not_all:>10.2} {failed:>7} {unknown:>8} {refused:>8} {:>9.2} {:>9.2}",
            quantile(0.5),
            quantile(0.99)
        )?;
    }
    Ok(())
}

fn list(f: &mut fmt::Formatter<'_>, title: &str, lines: impl Iterator<Item = impl fmt::Display>) -> fmt::Result {
    let mut lines = lines.peekable();
    if lines.peek().is_some() {
        writeln!(f, "{title}")?;
    }
    lines.try_for_each(|line| writeln!(f, "  {line}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(start_us: u64, class: Class) -> Sample {
        Sample {
            start_us,
            end_us: start_us + 1000,
            class,
            asks_all: false,
        }
    }

    fn kept() -> Kept {
        let mut kept = Kept::default();
        kept.samples = vec![
            sample(0, Class::Ok),
            sample(5_000, Class::Ok),
            sample(5_500, Class::Unknown),
            sample(5_500, Class::Refused),
        ];
        kept.odd = vec!["status 500 of 1".to_owned(), "status 500 of 2".to_owned()];
        kept.history.faults.push(Fault {
            name: "kill".to_owned(),
            detail: "n1".to_owned(),
            start_us: 5_000,
            end_us: 6_000,
        });
        kept
    }

    #[test]
    fn requests_count_towards_every_fault_that_they_overlap() {
        let report = Report::new(&kept(), Vec::new(), Vec::new(), Vec::new());
        let counts: Vec<_> = report
            .rows
            .iter()
            .map(|(name, row)| (name.as_str(), row.counts))
            .collect();
        assert_eq!(counts, [("no fault", [1, 0, 0, 0]), ("kill", [1, 0, 1, 1])]);
        assert_eq!(report.odd, ["2 × status 500 of 1"]);
        assert!(report.to_string().ends_with("verdict: clean\n"));
    }

    #[test]
    fn a_cluster_that_does_not_settle_is_a_violation() {
        let report = Report::new(&kept(), Vec::new(), vec!["n1 is not ready".to_owned()], Vec::new());
        assert!(!report.is_clean());
        assert!(report.to_string().ends_with("1 violations\nverdict: violated\n"));
    }
}
