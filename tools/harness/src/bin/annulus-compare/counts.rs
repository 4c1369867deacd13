//! Counts what three nodes do for one request, from socket to disk, and compares that with a budget.
//!
//! The nodes run under callgrind, so the counts are nearly the same in each run, whatever else the machine does. One client sends one request at a
//! time, because the size of batches would depend on timing.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use crate::connection::{Connection, VALUE_BYTES};
use crate::error::{Error, Result};
use crate::load::{Operation, name};
use crate::servers::{NODES, Servers};
use crate::systems::System;

/// Each key is written and read through each node.
const KEYS: usize = 100;
const IDLE: Duration = Duration::from_secs(4);

const COUNTED: [&str; 4] = ["instructions", "cache misses", "allocations", "system calls"];
type Counts = [f64; COUNTED.len()];

/// For a release build. The program must have its symbols, or no allocations are counted.
const BUDGETS: [(Operation, &str, Counts); 2] = [
    (Operation::Write, "PUT", [265_000.0, 22_400.0, 90.0, 45.0]),
    (Operation::Read, "GET", [82_000.0, 7900.0, 14.5, 9.3]),
];

/// A count must not be below this share of its budget. A larger budget would hide the next change.
///
/// Allocations depend most on the machine. On a slow one, the writes take longer, and nodes compare more clocks meanwhile.
const LEAST: Counts = [0.85, 0.85, 0.7, 0.85];

/// The caches have fixed sizes, because callgrind would take those of this machine.
const CALLGRIND: [&str; 11] = [
    "valgrind",
    "--tool=callgrind",
    "--instr-atstart=no",
    "--collect-systime=yes",
    "--cache-sim=yes",
    "--I1=32768,8,64",
    "--D1=32768,8,64",
    "--LL=8388608,16,64",
    "--compress-strings=no",
    "--dump-line=no",
    "--callgrind-out-file=counts",
];

/// Prints the counts, and fails unless all fit their budgets.
pub(crate) async fn check(system: &'static System, program: &Path, directory: &Path) -> Result<()> {
    let command = |arguments| {
        let mut command = Command::new(CALLGRIND[0]);
        // Nodes compare all partitions once a second. Under callgrind, that would outweigh the few requests of a second.
        command
            .args(&CALLGRIND[1..])
            .arg(program)
            .args(arguments)
            .arg("--partitions=16")
            // The work of a scrub would be counted as that of the requests.
            .arg("--scrub-rate=0");
        command
    };
    let mut servers = Servers::start_with(system, command, directory)?;
    servers.ready().await?;
    let mut connections = servers.target().connect(NODES).await?;
    let mut nodes = Counters {
        processes: servers.target().processes,
        homes: servers.homes().collect(),
        dumps: 0,
    };
    nodes.tell("instrumentation on")?;
    send(Operation::Write, &mut connections).await?;
    send(Operation::Read, &mut connections).await?;
    let (idle, idle_time) = nodes
        .count(async || {
            tokio::time::sleep(IDLE).await;
            Ok(())
        })
        .await?;

    println!("| request | of all nodes | counted | budget |\n|---|---|---|---|");
    let mut wrong = Vec::new();
    for (operation, request, budgets) in BUDGETS {
        let (counts, time) = nodes.count(async || send(operation, &mut connections).await).await?;
        for (index, (what, budget)) in COUNTED.into_iter().zip(budgets).enumerate() {
            let count = (counts[index] - idle[index] * time.div_duration_f64(idle_time)) / (KEYS * NODES) as f64;
            println!("| `{request}` | {what} | {count:.1} | {budget} |");
            if !(budget * LEAST[index]..=budget).contains(&count) {
                wrong.push(format!("{what} of a {request}"));
            }
        }
    }
    servers.check()?;
    if wrong.is_empty() {
        return Ok(());
    }
    Err(Error::Failed(format!(
        "above the budget, or far below it: {}. Find out why. If the change is intended, update BUDGETS in {}",
        wrong.join(", "),
        file!()
    )))
}

async fn send(operation: Operation, connections: &mut [Connection]) -> Result<()> {
    for connection in connections {
        for key in (0..KEYS as u64).map(name) {
            match operation {
                Operation::Write => connection.write(&key, &[7; VALUE_BYTES]).await?,
                Operation::Read => connection.read(&key).await?,
            }
        }
    }
    Ok(())
}

/// The callgrinds of all nodes.
struct Counters {
    processes: Vec<u32>,
    homes: Vec<PathBuf>,
    dumps: usize,
}

impl Counters {
    /// What all nodes do during this work, and for how long they have counted.
    async fn count(&mut self, work: impl AsyncFnOnce() -> Result<()>) -> Result<(Counts, Duration)> {
        let began = Instant::now();
        // The command `zero` would keep the system calls.
        self.tell("dump")?;
        work().await?;
        let time = began.elapsed();
        self.tell("dump")?;
        self.dumps += 2;
        let mut total = Counts::default();
        for home in &self.homes {
            let path = home.join(format!("counts.{}", self.dumps));
            let profile = fs::read_to_string(&path).map_err(|error| Error::file(&path, error))?;
            let counts =
                counts_of(&profile).ok_or_else(|| Error::Failed(format!("{} has no totals", path.display())))?;
            total.iter_mut().zip(counts).for_each(|(total, count)| *total += count);
        }
        Ok((total, time))
    }

    fn tell(&self, command: &str) -> Result<()> {
        for process in &self.processes {
            let told = Command::new("vgdb")
                .arg(format!("--pid={process}"))
                .arg(command)
                .output();
            let told = told.map_err(|error| Error::file(Path::new("vgdb"), error))?;
            if !told.status.success() {
                return Err(Error::Failed(format!(
                    "vgdb: {}",
                    String::from_utf8_lossy(&told.stderr)
                )));
            }
        }
        Ok(())
    }
}

/// Reads a profile of callgrind. Cache misses are those of the first level.
fn counts_of(profile: &str) -> Option<Counts> {
    let words = |start| {
        Some(
            profile
                .lines()
                .find_map(|line| line.strip_prefix(start))?
                .split_whitespace(),
        )
    };
    let totals: Vec<(&str, &str)> = words("events:")?.zip(words("totals:")?).collect();
    // Zeros at the end of the line are left out.
    let total = |event| {
        totals
            .iter()
            .find_map(|(name, total)| total.parse().ok().filter(|_| *name == event))
            .unwrap_or(0.0)
    };
    let is_allocator = |function: &str| function.trim_start_matches('_').starts_with("mi_");
    let (mut caller, mut called, mut allocations, mut clock_readings) = ("", "", 0.0, 0.0);
    for line in profile.lines() {
        if let Some(function) = line.strip_prefix("fn=") {
            caller = function;
        } else if let Some(function) = line.strip_prefix("cfn=") {
            // After a quote comes the depth of a recursion, and after an @ a version.
            called = function.split(['\'', '@']).next()?;
        } else if let Some(calls) = line.strip_prefix("calls=") {
            let calls: f64 = calls.split(' ').next()?.parse().ok()?;
            match called {
                // The allocator has a function for each kind of size and alignment, and they call each other.
                _ if is_allocator(called) && called.contains("alloc") && !is_allocator(caller) => allocations += calls,
                // It is a system call only under valgrind.
                "clock_gettime" => clock_readings += calls,
                _ => {}
            }
        }
    }
    let misses = total("I1mr") + total("D1mr") + total("D1mw");
    Some([total("Ir"), misses, allocations, total("sysCount") - clock_readings])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_are_read_from_a_profile() {
        let profile = "events: Ir I1mr D1mr D1mw sysCount sysTime\n\
            fn=main\ncfn=mi_wmalloc_small\ncalls=3 0\n0 90\ncfn=mi_free\ncalls=3 0\n0 60\n\
            fn=now\ncfn=clock_gettime@@GLIBC_2.17\ncalls=2 0\n0 20\ncfn=mi_malloc_aligned'2\ncalls=1 0\n0 30\n\
            fn=mi_realloc\ncfn=mi_malloc\ncalls=5 0\n0 30\n\
            totals: 500 1 2 3 7\n";
        assert_eq!(counts_of(profile), Some([500.0, 6.0, 4.0, 5.0]));
        assert_eq!(counts_of("events: Ir\n"), None);
    }
}
