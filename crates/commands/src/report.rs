//! Reports the results of an import or export: a progress bar, failures as they happen, and a summary.

use std::{collections::BTreeMap, fmt::Display, time::Duration};

use annulus_backup::Kept;
use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;

use super::{failure::Failure, output};

/// Maximum number of failures to print. Further ones are only counted.
const SHOWN_FAILURES: usize = 20;
const SHOWN_CHANGES: u64 = 20;
/// Maximum number of failures in the JSON document. If a cluster goes down, every key of an archive fails.
const LISTED_FAILURES: usize = 100_000;

pub(crate) enum Outcome {
    /// Written and verified.
    Done,
    /// Already up to date.
    Unchanged,
    /// Deleted, because it had no value at the time that is restored.
    Deleted,
    /// Deleted since it was listed.
    Gone,
    /// Expired since it was archived.
    Expired,
    /// An ordinary value in a bucket of counters or maps.
    Misfit,
    /// Changed in the span that is undone, but perhaps after it too.
    Kept(Kept),
    /// Somebody may hold it as a lock.
    Locked,
    Failed(String),
}

pub(crate) struct Report {
    command: &'static str,
    verb: &'static str,
    bar: ProgressBar,
    /// Whether the bar counts keys instead of bytes.
    counts_keys: bool,
    /// Whether the summary goes to stderr, because stdout has the data.
    on_stderr: bool,
    is_dry: bool,
    /// The first names that a dry run would change, and how. Outcomes arrive in any order, so they are printed at the end.
    first_changes: BTreeMap<String, &'static str>,
    /// What to do after a failure.
    advice: &'static str,
    /// The parts of the job that were not done, by their names for `--skip`.
    lacking: BTreeMap<&'static str, &'static str>,
    /// Those that the user has named.
    allowed: Vec<String>,
    totals: Totals,
}

/// The JSON document of a report.
#[derive(Default, Serialize)]
struct Totals {
    done: u64,
    /// Total size of the files in `done`.
    bytes: u64,
    #[serde(skip_serializing_if = "is_zero")]
    deleted: u64,
    unchanged: u64,
    #[serde(skip_serializing_if = "is_zero")]
    kept: u64,
    gone: u64,
    #[serde(skip_serializing_if = "is_zero")]
    expired: u64,
    skipped: Vec<(String, u64)>,
    /// Buckets that were declared.
    #[serde(skip_serializing_if = "is_zero")]
    declared: u64,
    failed: Vec<Failed>,
    /// Failures beyond those in `failed`.
    #[serde(skip_serializing_if = "is_zero")]
    more_failed: u64,
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(count: &u64) -> bool {
    *count == 0
}

#[derive(Serialize)]
pub(crate) struct Counts<'a> {
    done: u64,
    deleted: u64,
    unchanged: u64,
    #[serde(skip_serializing_if = "is_zero")]
    kept: u64,
    #[serde(skip_serializing_if = "is_zero")]
    expired: u64,
    failed: &'a [Failed],
    #[serde(skip_serializing_if = "is_zero")]
    more_failed: u64,
}

#[derive(Serialize)]
struct Failed {
    name: String,
    why: String,
}

/// `expected` is the total number of bytes, if known. The bar is shown only on a terminal.
pub(crate) fn progress_bar(expected: Option<u64>) -> ProgressBar {
    let (bar, template) = match expected {
        Some(bytes) => (
            ProgressBar::new(bytes),
            "{bar:30} {bytes}/{total_bytes} {bytes_per_sec}, {msg}, {eta} to go",
        ),
        None => (
            ProgressBar::new_spinner(),
            "{spinner} {bytes} {bytes_per_sec}, {msg}, {elapsed}",
        ),
    };
    set_template(&bar, template);
    bar.enable_steady_tick(Duration::from_millis(200));
    bar
}

fn set_template(bar: &ProgressBar, template: &str) {
    // The templates are valid; an invalid one would only lose the style.
    if let Ok(style) = ProgressStyle::with_template(template) {
        bar.set_style(style);
    }
}

impl Report {
    /// `expected` is the total number of bytes, if known.
    pub(crate) fn new(command: &'static str, verb: &'static str, expected: Option<u64>) -> Self {
        Self {
            command,
            verb,
            bar: progress_bar(expected),
            counts_keys: false,
            on_stderr: false,
            is_dry: false,
            first_changes: BTreeMap::new(),
            advice: "After the cause is gone, run the same command again to continue; finished files are skipped.",
            lacking: BTreeMap::new(),
            allowed: Vec::new(),
            totals: Totals::default(),
        }
    }

    /// For a source that knows how many keys it has, but not their size.
    pub(crate) fn expect_keys(&mut self, keys: u64) {
        self.counts_keys = true;
        self.bar.set_length(keys);
        set_template(&self.bar, "{bar:30} {pos}/{len} keys, {msg}, {eta} to go");
    }

    /// Replaces the usual advice after a failure.
    pub(crate) fn advise(&mut self, advice: &'static str) {
        self.advice = advice;
    }

    /// Words the summary as what would happen. `verb` replaces the usual one.
    pub(crate) fn only_pretend(&mut self, verb: &'static str) {
        (self.is_dry, self.verb) = (true, verb);
    }

    /// Keeps the summary out of stdout.
    pub(crate) fn print_on_stderr(&mut self) {
        self.on_stderr = true;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.totals.done
            + self.totals.deleted
            + self.totals.unchanged
            + self.totals.kept
            + self.totals.gone
            + self.totals.expired
            == 0
            && self.totals.failed.is_empty()
    }

    /// Counts a bucket that was declared.
    pub(crate) fn declared(&mut self) {
        self.totals.declared += 1;
    }

    /// Notes that a part of the job is not done. The command then fails, unless `--skip` names that part.
    pub(crate) fn lack(&mut self, part: &'static str, what: &'static str) {
        self.lacking.insert(part, what);
    }

    /// Takes the parts that `--skip` names.
    pub(crate) fn allowing(mut self, parts: &[String]) -> Self {
        self.allowed = parts.to_vec();
        self
    }

    /// Counts files that have no content to store.
    pub(crate) fn skipped(&mut self, what: &'static str, count: u64) {
        self.totals.skipped.push((what.to_owned(), count));
    }

    /// Counts one key that is left out by design.
    pub(crate) fn skip(&mut self, what: &str) {
        match self.totals.skipped.iter_mut().find(|(known, _)| known == what) {
            Some((_, count)) => *count += 1,
            None => self.totals.skipped.push((what.to_owned(), 1)),
        }
        self.advance(1, 0);
    }

    /// Counts many keys that are [done](Outcome::Done), with their total size.
    pub(crate) fn add_done(&mut self, keys: u64, bytes: u64) {
        self.totals.done += keys;
        self.totals.bytes += bytes;
        self.advance(keys, bytes);
    }

    pub(crate) fn add(&mut self, name: String, size: u64, outcome: Outcome) {
        if self.is_dry {
            self.note_change(&name, &outcome);
        }
        match outcome {
            Outcome::Done => {
                self.totals.done += 1;
                self.totals.bytes += size;
            }
            Outcome::Unchanged => self.totals.unchanged += 1,
            Outcome::Deleted => self.totals.deleted += 1,
            Outcome::Gone => self.totals.gone += 1,
            Outcome::Expired => self.totals.expired += 1,
            Outcome::Kept(why) => {
                // The other keys may have changed after the span, so it is right to keep them.
                if why == Kept::StoredLate {
                    self.lack("late-deletes", "deletes in the span");
                }
                self.keep(&name, &why);
            }
            Outcome::Locked => {
                self.lack("locks", "keys that may be held locks");
                self.keep(
                    &name,
                    &"it expires, so it may be a held lock; --break-locks restores it anyway",
                );
            }
            Outcome::Misfit => self.leave_out(&name),
            Outcome::Failed(why) => self.failure(name, why),
        }
        self.advance(1, size);
    }

    fn advance(&self, keys: u64, bytes: u64) {
        self.bar.inc(if self.counts_keys { keys } else { bytes });
        self.bar.set_message(format!(
            "{} done, {} failed",
            self.totals.done + self.totals.deleted + self.totals.unchanged,
            self.failures()
        ));
    }

    fn note_change(&mut self, name: &str, outcome: &Outcome) {
        let verb = match outcome {
            Outcome::Done => "write",
            Outcome::Deleted => "delete",
            _ => return,
        };
        self.first_changes.insert(name.to_owned(), verb);
        if self.first_changes.len() as u64 > SHOWN_CHANGES {
            self.first_changes.pop_last();
        }
    }

    fn keep(&mut self, name: &str, why: &dyn Display) {
        match self.totals.kept {
            0..SHOWN_CHANGES => self.bar.suspend(|| eprintln!("note: {name} is not restored: {why}")),
            SHOWN_CHANGES => self
                .bar
                .suspend(|| eprintln!("note: further keys that are kept are only counted")),
            _ => {}
        }
        self.totals.kept += 1;
    }

    fn leave_out(&mut self, name: &str) {
        self.bar.suspend(|| {
            eprintln!(
                "warning: {name} is left out. It has an ordinary value, from a node that did not know the type of its bucket yet. Move it \
                 to another bucket."
            );
        });
        self.skip("ordinary values");
        self.lack("ordinary-values", "ordinary values in buckets of counters or maps");
    }

    fn failure(&mut self, name: String, why: String) {
        let command = self.command;
        match self.totals.failed.len() {
            0..SHOWN_FAILURES => self
                .bar
                .suspend(|| eprintln!("annulus: {command}: {}", output::visible(&format!("{name}: {why}")))),
            SHOWN_FAILURES => self
                .bar
                .suspend(|| eprintln!("annulus: {command}: further failures are only counted")),
            _ => {}
        }
        if self.totals.failed.len() < LISTED_FAILURES {
            self.totals.failed.push(Failed { name, why });
        } else {
            self.totals.more_failed += 1;
        }
    }

    pub(crate) fn failures(&self) -> u64 {
        self.totals.failed.len() as u64 + self.totals.more_failed
    }

    /// Prints the summary, and returns a failure if any file failed.
    pub(crate) fn finish(self, json: bool) -> Result<(), Failure> {
        let summary = if json {
            output::to_json(&self.totals)?
        } else {
            self.summary()
        };
        self.finish_with(&summary)
    }

    /// The numbers that `annulus restore --json` prints.
    pub(crate) fn counts(&self) -> Counts<'_> {
        Counts {
            done: self.totals.done,
            expired: self.totals.expired,
            deleted: self.totals.deleted,
            unchanged: self.totals.unchanged,
            kept: self.totals.kept,
            failed: &self.totals.failed,
            more_failed: self.totals.more_failed,
        }
    }

    /// Like [`Report::finish`], with another summary.
    pub(crate) fn finish_with(self, summary: &str) -> Result<(), Failure> {
        self.bar.finish_and_clear();
        for (name, verb) in &self.first_changes {
            eprintln!("would {verb} {name}");
        }
        if self.is_dry && self.totals.done + self.totals.deleted > SHOWN_CHANGES {
            eprintln!("further keys are only counted");
        }
        if self.on_stderr {
            eprintln!("{summary}");
        } else {
            output::line(summary)?;
        }
        if self.totals.expired > 0 {
            eprintln!("note: some keys have expired; from an archive or a backup, --revive brings them back");
        }
        match self.failures() {
            0 => self.check_whole(),
            failed => Err(Failure::Failed {
                message: format!("{}: {failed} failed", self.command),
                advice: Some(self.advice),
            }),
        }
    }

    /// Fails if a part is left out that the user has not named.
    pub(crate) fn check_whole(&self) -> Result<(), Failure> {
        let is_named = |part: &str| self.allowed.iter().any(|named| named.eq_ignore_ascii_case(part));
        let lacking = self.lacking.iter().filter(|(part, _)| !is_named(part));
        let (parts, what): (Vec<&str>, Vec<&str>) = lacking.unzip();
        parts.is_empty().ok_or_else(|| {
            let (command, what, parts) = (self.command, what.join(", and "), parts.join(","));
            Failure::new(format!(
                "the {command} has left out {what}; if you want that, add --skip {parts}"
            ))
        })
    }

    pub(crate) fn summary(&self) -> String {
        let mut parts = vec![format!(
            "{} {} ({})",
            self.verb,
            self.totals.done,
            output::bytes(self.totals.bytes)
        )];
        let mut counted = |count: u64, what: &str| {
            if count > 0 {
                parts.push(format!("{count} {what}"));
            }
        };
        counted(self.totals.deleted, if self.is_dry { "to delete" } else { "deleted" });
        counted(self.totals.unchanged, "unchanged");
        counted(self.totals.kept, "kept");
        counted(self.totals.gone, "deleted meanwhile");
        counted(self.totals.expired, "expired meanwhile");
        let (buckets, declared) = (
            if self.totals.declared == 1 { "bucket" } else { "buckets" },
            if self.is_dry { "to declare" } else { "declared" },
        );
        counted(self.totals.declared, &format!("{buckets} {declared}"));
        for (what, count) in &self.totals.skipped {
            counted(*count, &format!("{what} skipped"));
        }
        counted(self.failures(), "failed");
        parts.join(", ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_leaves_out_zero_counts() {
        let mut report = Report::new("import", "stored", Some(30));
        report.skipped("symbolic links", 2);
        report.skipped("special files", 0);
        report.add("a".into(), 10, Outcome::Done);
        report.add("b".into(), 10, Outcome::Unchanged);
        report.add("c".into(), 10, Outcome::Failed("test".into()));
        assert_eq!(
            report.summary(),
            "stored 1 (10 B), 1 unchanged, 2 symbolic links skipped, 1 failed"
        );
        assert!(report.finish(false).is_err());
    }

    #[test]
    fn a_dry_run_names_the_first_keys_in_whatever_order_they_come() {
        let mut report = Report::new("restore", "restored", None);
        report.only_pretend("would restore");
        for index in (10..50).rev() {
            report.add(index.to_string(), 1, Outcome::Done);
        }
        assert!(
            report
                .first_changes
                .into_keys()
                .eq((10..30).map(|index| index.to_string()))
        );
    }

    #[test]
    fn a_report_without_failures_is_a_success() {
        assert!(Report::new("export", "written", None).finish(false).is_ok());
    }
}
