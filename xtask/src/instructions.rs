//! Counts the instructions that the nodes of a cluster execute for one request, and compares them with a budget.
//!
//! `valgrind` counts them. The count is nearly the same in each run, whatever else the machine does.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::programs;

/// The tests in `crates/node/tests/cluster/costs.rs`, with the budget for one request in thousands of instructions. All nodes together,
/// without HTTP, sockets and disks.
const BUDGETS: [(&str, u64); 3] = [
    ("a_write_at_its_coordinator", 138),
    ("a_write_that_is_forwarded", 172),
    ("a_read", 36),
];

/// Tests with `?explain=true`, each with the same test without.
const EXPLAINED: [(&str, &str); 2] = [
    ("an_explained_write_that_is_forwarded", "a_write_that_is_forwarded"),
    ("an_explained_read", "a_read"),
];

/// A request may cost this percentage more if it is explained.
const EXPLAINED_PERCENT: u64 = 10;

/// The number of requests in each test.
const REQUESTS: u64 = 500;

/// A count may be below its budget by this percentage. A larger budget would hide the next change.
const SLACK: u64 = 12;

const NO_VALGRIND: &str = "Instructions were not counted, because valgrind is not installed.";

pub(crate) fn has_valgrind() -> bool {
    Command::new("valgrind").arg("--version").output().is_ok()
}

pub(crate) fn check(root: &Path) -> Result<(), String> {
    if !has_valgrind() {
        println!("{NO_VALGRIND}");
        return Ok(());
    }
    let program = test_program(root)?;
    let (mut wrong, mut counts) = (Vec::new(), BTreeMap::new());
    for (test, budget) in BUDGETS {
        counts.insert(test, count(&program, test)?);
        let found = counts[test] / REQUESTS / 1000;
        println!("{test}: {found},000 instructions; the budget is {budget},000");
        if !(budget - budget * SLACK / 100..=budget).contains(&found) {
            wrong.push(test);
        }
    }
    for (test, plain) in EXPLAINED {
        let (found, plain) = (count(&program, test)?, counts[plain]);
        println!(
            "{test}: {:.3} times as many as without the explanation",
            found as f64 / plain as f64
        );
        if found * 100 > plain * (100 + EXPLAINED_PERCENT) {
            wrong.push(test);
        }
    }
    if wrong.is_empty() {
        Ok(())
    } else {
        Err(format!(
            "the instruction counts of {} are above their budgets, or more than {SLACK} % below. Find out why. If the change is intended, \
             update BUDGETS in xtask/src/instructions.rs",
            wrong.join(" and ")
        ))
    }
}

/// Builds the program that users run.
pub(crate) fn release_build() -> Command {
    let mut build = Command::new("cargo");
    build.args(["build", "--quiet", "--release"]);
    build
}

/// Counts whole processes of the release build, with HTTP, sockets and the disk. Other load on the machine adds to these counts, so a failed
/// count is repeated once.
pub(crate) fn check_release(root: &Path) -> Result<(), String> {
    if !has_valgrind() {
        println!("{NO_VALGRIND}");
        return Ok(());
    }
    crate::run(&mut release_build())?;
    programs::build(root)?;
    let mut count = Command::new("scripts/bench");
    count.arg("count").envs(programs::environment(root));
    count.env("ANNULUS_BIN", programs::target(root).join("release/annulus"));
    crate::run(&mut count).or_else(|_| crate::run(&mut count))
}

fn test_program(root: &Path) -> Result<PathBuf, String> {
    // `cargo test --workspace` has built the same program.
    let built = Command::new("cargo")
        .args(["test", "--workspace", "--test", "cluster", "--no-run"])
        .current_dir(root)
        .output()
        .map_err(|error| format!("cannot run cargo: {error}"))?;
    let text = String::from_utf8_lossy(&built.stderr);
    let path = text
        .lines()
        .rev()
        .find_map(|line| line.split_once("cluster/main.rs (")?.1.strip_suffix(')'));
    path.map(|path| root.join(path))
        .ok_or_else(|| format!("cargo built no test program:\n{text}"))
}

fn count(program: &Path, test: &str) -> Result<u64, String> {
    let run = Command::new("valgrind")
        .args([
            "--tool=callgrind",
            "--callgrind-out-file=/dev/null",
            // Only the nodes count. The test around them is not optimised.
            "--toggle-collect=<annulus_node::node::Node>::step",
            "--toggle-collect=<annulus_node::node::Node>::finish",
            "--zero-before=cluster::costs::measured",
        ])
        .arg(program)
        .args(["--exact", &format!("costs::{test}")])
        .output()
        .map_err(|error| format!("cannot run valgrind: {error}"))?;
    let text = String::from_utf8_lossy(&run.stderr);
    let counted = text
        .lines()
        .find_map(|line| line.split_once("Collected : ")?.1.parse().ok());
    counted.filter(|_| run.status.success()).ok_or_else(|| {
        let shown = String::from_utf8_lossy(&run.stdout);
        format!("the test costs::{test} failed under valgrind:\n{shown}{text}")
    })
}
