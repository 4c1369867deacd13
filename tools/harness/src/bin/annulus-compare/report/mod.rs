//! The results. The table, the JSON document and the plot all show this data.

mod docs;
mod markdown;
mod plot;

pub(crate) use docs::{write, write_docs};

use std::fmt;

use serde::Serialize;

use crate::connection::VALUE_BYTES;
use crate::load::{Load, Measured, Operation};
use crate::program::Program;
use crate::systems::{Promise, System};

/// Above this many processors, other processes have disturbed a measurement.
pub(crate) const DISTURBING_CORES: f64 = 0.3;

/// When and how something was measured.
#[derive(Serialize)]
pub(crate) struct Setup {
    /// In UTC.
    date: String,
    cores: usize,
    clients: usize,
    keys: usize,
    value_bytes: usize,
    seconds: u32,
}

#[derive(Serialize)]
pub(crate) struct Report {
    #[serde(flatten)]
    setup: Setup,
    rows: Vec<Row>,
    skipped: Vec<Skipped>,
}

/// How one system did one kind of request.
#[derive(Serialize)]
pub(crate) struct Row {
    name: &'static str,
    title: String,
    operation: Operation,
    promise: Promise,
    requests_per_second: f64,
    /// Of all server processes together.
    cpu_seconds_per_10000_requests: f64,
    p50_ms: f64,
    p99_ms: f64,
    p999_ms: f64,
    /// Bytes that all servers wrote to files, divided by the bytes of the values. `None` for reads.
    written_bytes_per_value_byte: Option<f64>,
    /// Processors that were busy with neither servers nor clients.
    others_busy_cores: f64,
    #[serde(skip)]
    is_annulus: bool,
    #[serde(skip)]
    note: Option<&'static str>,
}

enum Comparison<'a> {
    /// The processor time of a request, divided by that of annulus with the same promise.
    Cpu(f64),
    /// Annulus was only measured with another promise, as in this row. So nothing is compared.
    Unlike(&'a Row),
    /// Annulus was not measured.
    NoAnnulus,
}

#[derive(Serialize)]
struct Skipped {
    name: &'static str,
    program: &'static str,
    package: &'static str,
}

impl Setup {
    pub(crate) fn of(load: &Load) -> Setup {
        let now = humantime::format_rfc3339_seconds(std::time::SystemTime::now()).to_string();
        Setup {
            date: now.chars().take_while(|&character| character != 'T').collect(),
            cores: std::thread::available_parallelism().map_or(1, usize::from),
            clients: load.clients,
            keys: load.keys,
            value_bytes: VALUE_BYTES,
            seconds: load.seconds,
        }
    }
}

impl fmt::Display for Setup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}: {} clients, {} keys, values of {} bytes, {} s for each row, {} processors for servers and clients together.",
            self.date, self.clients, self.keys, self.value_bytes, self.seconds, self.cores
        )
    }
}

/// A report in all its forms.
pub(crate) struct Forms {
    pub(crate) markdown: String,
    pub(crate) json: String,
    pub(crate) plot: String,
}

pub(crate) fn json(report: &impl Serialize) -> String {
    serde_json::to_string_pretty(report).expect("a report has only text keys") + "\n"
}

impl Report {
    pub(crate) fn new(load: &Load) -> Report {
        Report {
            setup: Setup::of(load),
            rows: Vec::new(),
            skipped: Vec::new(),
        }
    }

    pub(crate) fn add(&mut self, rows: Vec<Row>) {
        self.rows.extend(rows);
    }

    /// Notes that a system was not measured, because its program is not installed.
    pub(crate) fn skip(&mut self, system: &System, package: &'static str) {
        self.skipped.push(Skipped {
            name: system.name,
            program: system.program.name(),
            package,
        });
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// The rows of one operation. Those with the same promise follow each other.
    fn rows(&self, operation: Operation) -> Vec<&Row> {
        let mut rows: Vec<&Row> = self.rows.iter().filter(|row| row.operation == operation).collect();
        rows.sort_by_key(|row| row.promise);
        rows
    }

    /// How a row compares with annulus.
    fn comparison(&self, row: &Row) -> Comparison<'_> {
        let annulus = || {
            let rows = self.rows.iter();
            rows.filter(|other| other.is_annulus && other.operation == row.operation)
        };
        match annulus().find(|other| other.promise == row.promise) {
            Some(like) => Comparison::Cpu(row.cpu_seconds_per_10000_requests / like.cpu_seconds_per_10000_requests),
            None => annulus().next().map_or(Comparison::NoAnnulus, Comparison::Unlike),
        }
    }
}

impl Row {
    pub(crate) fn new(
        system: &System,
        title: &str,
        operation: Operation,
        promise: Promise,
        measured: &Measured,
    ) -> Row {
        let requests = measured.latencies.count() as f64;
        let milliseconds = |quantile| measured.latencies.millis_at(quantile);
        let written = measured.servers.written_bytes as f64 / (requests * VALUE_BYTES as f64);
        Row {
            name: system.name,
            title: match operation {
                Operation::Write => format!("{title}{}", system.setup),
                Operation::Read if system.is_linearizable() => format!("{title}{}", system.setup),
                Operation::Read => title.to_owned(),
            },
            operation,
            promise,
            requests_per_second: requests / measured.seconds,
            cpu_seconds_per_10000_requests: measured.servers.cpu_seconds / requests * 1e4,
            p50_ms: milliseconds(0.5),
            p99_ms: milliseconds(0.99),
            p999_ms: milliseconds(0.999),
            written_bytes_per_value_byte: (operation == Operation::Write).then_some(written),
            others_busy_cores: measured.others_cpu_seconds / measured.seconds,
            is_annulus: system.program == Program::Annulus,
            note: system.note,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::systems::find;

    fn report(names: &[&str]) -> Report {
        let mut report = Report::new(&Load::new(64, 1000, 10));
        for (index, name) in names.iter().enumerate() {
            let system = find(name).expect("the test names systems that exist");
            let latencies = std::iter::repeat_n(std::time::Duration::from_micros(1500), 10_000).collect();
            let measured = Measured {
                seconds: 10.0,
                latencies,
                servers: crate::usage::Usage {
                    cpu_seconds: (index + 1) as f64,
                    written_bytes: 0,
                },
                others_cpu_seconds: 0.0,
            };
            report.add(vec![Row::new(system, name, Operation::Write, system.write, &measured)]);
        }
        report
    }

    #[test]
    fn unlike_durability_is_not_compared() {
        let text = report(&["annulus", "redis-everysec", "etcd"]).markdown();
        assert!(text.contains("| 3.00 | 3.00 times |"), "etcd is compared: {text}");
        assert!(text.contains("| 2.00 | not compared |"), "Redis is not: {text}");
        assert!(
            text.contains("it is in memory on 2 of 3 nodes. With annulus, `durability=disk`, a write"),
            "the reason is missing: {text}"
        );

        let text = report(&["annulus", "redis-everysec", "annulus-memory"]).markdown();
        assert!(
            text.contains("| 2.00 | 0.67 times |") && !text.contains("not compared"),
            "{text}"
        );
    }

    #[test]
    fn table_json_and_plot_show_the_same_figures() {
        let report = report(&["annulus", "etcd"]);
        let json: serde_json::Value = serde_json::from_str(&json(&report)).expect("the document is valid");
        for (row, cpu) in [(0, 1.0), (1, 2.0)] {
            let row = &json["rows"][row];
            assert_eq!(row["cpu_seconds_per_10000_requests"], cpu);
            assert_eq!(row["promise"], "on disk on 2 of 3 nodes");
        }
        assert!(report.markdown().contains("| on disk on 2 of 3 nodes | 2.00 |"));
        assert!(report.plot().contains(">2.00</text>"));
    }
}
