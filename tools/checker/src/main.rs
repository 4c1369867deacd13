//! The command `annulus-check`: reads a history and prints its violations.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Write};
use std::process::ExitCode;

use annulus_checker::{History, HistoryError, Violation, check, strong};

const USAGE: &str = "usage: annulus-check FILE

Checks a history of client operations for broken promises. FILE contains one JSON object per line;
use - for standard input. Prints one line per violation, then a summary.

Exit status: 0 if there are no violations, 1 if there are some, 2 if FILE cannot be read.";

fn main() -> ExitCode {
    let mut arguments = std::env::args_os().skip(1);
    let (Some(path), None) = (arguments.next(), arguments.next()) else {
        return refuse(USAGE);
    };
    if path == "--help" || path == "-h" {
        println!("{USAGE}");
        return ExitCode::SUCCESS;
    }
    let history = match read(&path) {
        Ok(history) => history,
        Err(error) => return refuse(&format!("annulus-check: {}: {error}", path.display())),
    };
    if let Some(number) = duplicate_number(&history) {
        return refuse(&format!(
            "annulus-check: {}: two operations have the number {number}; each operation needs its own number",
            path.display()
        ));
    }
    let violations = check(&history);
    let strong = strong::judge(&history.strong, &strong::Rules::default());
    match print(&history, &violations, &strong) {
        // The reader may close the pipe early, as `head` does. The exit status is still correct.
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => refuse(&format!("annulus-check: {error}")),
        _ => ExitCode::from(u8::from(!violations.is_empty() || !strong.is_empty())),
    }
}

fn refuse(why: &str) -> ExitCode {
    eprintln!("{why}");
    ExitCode::from(2)
}

fn read(path: &OsStr) -> Result<History, HistoryError> {
    if path == "-" {
        History::read(io::stdin().lock())
    } else {
        History::read(BufReader::new(File::open(path)?))
    }
}

fn duplicate_number(history: &History) -> Option<u64> {
    let mut seen = BTreeSet::new();
    let mut numbers = history.operations.iter().map(|operation| operation.number);
    numbers.find(|&number| !seen.insert(number))
}

fn print(history: &History, violations: &[Violation], strong: &[strong::Violation]) -> io::Result<()> {
    let mut out = BufWriter::new(io::stdout().lock());
    let mut counts = BTreeMap::new();
    for violation in violations {
        writeln!(out, "{}: {}: {}", violation.promise, violation.key, violation.detail)?;
        *counts.entry(violation.promise).or_insert(0) += 1;
    }
    for violation in strong {
        writeln!(out, "{violation}")?;
    }
    let counts: Vec<String> = counts
        .iter()
        .map(|(promise, count)| format!("{promise} {count}"))
        .collect();
    let counts = if counts.is_empty() {
        String::new()
    } else {
        format!(" ({})", counts.join(", "))
    };
    writeln!(
        out,
        "{} operations, {} final reads, {} faults, {} violations{counts}",
        history.operations.len() + history.strong.len(),
        history.finals.len(),
        history.faults.len(),
        violations.len() + strong.len()
    )?;
    out.flush()
}
