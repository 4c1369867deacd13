//! The report as Markdown: a table for each operation, and what a reader has to know about the figures.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use super::{Comparison, DISTURBING_CORES, Report, Row};
use crate::load::Operation;

impl Report {
    pub(crate) fn markdown(&self) -> String {
        let mut text = format!("{}\n", self.setup);
        for operation in [Operation::Write, Operation::Read] {
            self.table(operation, &mut text);
        }
        text.push('\n');
        for remark in self.remarks() {
            let _ = writeln!(text, "- {remark}");
        }
        text
    }

    fn table(&self, operation: Operation, text: &mut String) {
        let rows = self.rows(operation);
        if rows.is_empty() {
            return;
        }
        let (name, written) = match operation {
            Operation::Write => ("writes", " bytes written per user byte |"),
            Operation::Read => ("reads", ""),
        };
        let titles = format!(
            "| {name} | {} | CPU s per 10,000 | CPU relative to annulus | requests/s | p50 ms | p99 ms | p99.9 ms |{written}",
            operation.promises()
        );
        let columns = titles.matches('|').count() - 1;
        let _ = writeln!(text, "\n{titles}\n|{}", "---|".repeat(columns));
        for row in rows {
            let comparison = match self.comparison(row) {
                Comparison::Cpu(ratio) => format!("{ratio:.2} times"),
                Comparison::Unlike(_) => "not compared".to_owned(),
                Comparison::NoAnnulus => String::new(),
            };
            let written = row.written_bytes_per_value_byte.map(|bytes| format!(" {bytes:.1} |"));
            let _ = writeln!(
                text,
                "| {} | {} | {:.2} | {comparison} | {:.0} | {:.1} | {:.1} | {:.1} |{}",
                row.title,
                row.promise.text(),
                row.cpu_seconds_per_10000_requests,
                row.requests_per_second,
                row.p50_ms,
                row.p99_ms,
                row.p999_ms,
                written.unwrap_or_default()
            );
        }
    }

    fn remarks(&self) -> Vec<String> {
        let mut remarks = Vec::new();
        for skipped in &self.skipped {
            remarks.push(format!(
                "**Skipped: `{}`**, because {} is not installed. On Debian, `apt-get install {}` installs it.",
                skipped.name, skipped.program, skipped.package
            ));
        }
        let disturbed: Vec<&Row> = self
            .rows
            .iter()
            .filter(|row| row.others_busy_cores > DISTURBING_CORES)
            .collect();
        if let Some(worst) = disturbed.iter().map(|row| row.others_busy_cores).max_by(f64::total_cmp) {
            let names: BTreeSet<&str> = disturbed.iter().map(|row| row.name).collect();
            remarks.push(format!(
                "**Disturbed: {}.** Other processes kept up to {worst:.1} processors busy. Repeat the run on a quiet machine.",
                names.into_iter().collect::<Vec<_>>().join(", ")
            ));
        }
        for row in &self.rows {
            if let Comparison::Unlike(annulus) = self.comparison(row) {
                remarks.push(format!(
                    "{} is not compared with annulus: {promises} {}. With {}, {promises} {}.",
                    row.title,
                    row.promise.text(),
                    annulus.title,
                    annulus.promise.text(),
                    promises = row.operation.promises()
                ));
            }
        }
        let notes: BTreeSet<&str> = self.rows.iter().filter_map(|row| row.note).collect();
        remarks.extend(notes.into_iter().map(str::to_owned));
        remarks
    }
}
