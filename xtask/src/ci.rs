//! Chooses the gates, runs each in a process of its own, and reports which have passed and which were skipped.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;
use std::{env, fs, thread};

use crate::gates::{self, Gate, Need, SLOTS, Turn};
use crate::jobs::{self, Ended, Job};
use crate::{passed, programs};

/// Which gates to run.
#[derive(Clone, Copy)]
pub(crate) enum Choice<'a> {
    /// All but the slow gates that have passed with their present files.
    Due,
    /// All, and none may check only a part.
    Release,
    Named(&'a [String]),
}

struct Chosen {
    gate: &'static Gate,
    /// Of its files before the run. `None` if it always runs.
    hash: Option<String>,
}

struct Plan {
    chosen: Vec<Chosen>,
    skipped: Vec<&'static str>,
}

fn plan(root: &Path, gates: &'static [Gate], choice: Choice<'_>) -> Result<Plan, String> {
    let (mut chosen, mut skipped) = (Vec::new(), Vec::new());
    for gate in gates {
        if matches!(choice, Choice::Named(names) if !names.iter().any(|name| name == gate.name)) {
            continue;
        }
        let hash = hash(root, gate)?;
        if matches!(choice, Choice::Due) && hash.is_some() && hash == passed::read(root, gate.name) {
            skipped.push(gate.name);
        } else {
            chosen.push(Chosen { gate, hash });
        }
    }
    Ok(Plan { chosen, skipped })
}

fn hash(root: &Path, gate: &Gate) -> Result<Option<String>, String> {
    if gate.files.is_empty() {
        return Ok(None);
    }
    passed::hash(root, gate.files)
        .map_err(|why| format!("cannot hash the files of {}; see xtask/src/gates.rs: {why}", gate.name))
}

/// Prints the Debian packages that the chosen gates use.
pub(crate) fn print_packages(root: &Path, choice: Choice<'_>) -> Result<(), String> {
    let chosen = plan(root, gates::ALL, choice)?.chosen;
    let packages: BTreeSet<_> = chosen.iter().flat_map(|each| each.gate.packages).collect();
    packages.into_iter().for_each(|package| println!("{package}"));
    Ok(())
}

pub(crate) fn run(root: &Path, choice: Choice<'_>) -> Result<(), String> {
    let started = Instant::now();
    let Plan { chosen, skipped } = plan(root, gates::ALL, choice)?;
    if matches!(choice, Choice::Release)
        && let Some((name, need)) = chosen.iter().find_map(|each| Some((each.gate.name, each.lacking()?)))
    {
        return Err(format!("a release must pass all of {name}, which needs {need}"));
    }
    let ended = Runner::new(root)?.run(&chosen)?;

    println!("\n  time  result   gate");
    for Ended { name, has_passed, took } in &ended {
        let (result, note) = match chosen.iter().find(|each| each.gate.name == name) {
            _ if !has_passed => ("FAILED", String::new()),
            Some(chosen) => ("passed", chosen.record(root)?),
            None => ("passed", String::new()),
        };
        println!("{:>4} s  {result}   {name}{note}", took.as_secs());
    }
    for name in skipped {
        let folder = passed::FOLDER;
        println!("        skipped  {name}: its files have not changed since it passed ({folder}/{name})");
    }
    println!("{:>4} s  in all", started.elapsed().as_secs());
    let failed: Vec<String> = ended
        .into_iter()
        .filter(|job| !job.has_passed)
        .map(|job| job.name)
        .collect();
    if failed.is_empty() {
        Ok(())
    } else {
        Err(format!("these have failed: {}", failed.join(", ")))
    }
}

impl Chosen {
    fn lacking(&self) -> Option<&'static str> {
        self.gate.need.and_then(Need::lacking)
    }

    /// Records that a slow gate has passed in full, and returns a note for the table.
    fn record(&self, root: &Path) -> Result<String, String> {
        let name = self.gate.name;
        if let Some(need) = self.lacking() {
            return Ok(format!(": only in part, because it needs {need}"));
        }
        let Some(before) = self.hash.as_ref().filter(|_| self.hash != passed::read(root, name)) else {
            return Ok(String::new());
        };
        if hash(root, self.gate)? != self.hash {
            return Ok(": its files have changed meanwhile, so it will run again".to_owned());
        }
        passed::write(root, name, before)?;
        Ok(format!(": commit {}/{name}, so that CI skips it", passed::FOLDER))
    }
}

struct Runner<'a> {
    root: &'a Path,
    xtask: PathBuf,
    logs: PathBuf,
}

impl Runner<'_> {
    fn new(root: &Path) -> Result<Runner<'_>, String> {
        let xtask = env::current_exe().map_err(|error| format!("cannot find this program: {error}"))?;
        let logs = programs::target(root).join("gates");
        fs::create_dir_all(&logs).map_err(|error| format!("cannot create {}: {error}", logs.display()))?;
        println!("The output of each gate is in {}.", logs.display());
        Ok(Runner { root, xtask, logs })
    }

    fn run(&self, chosen: &[Chosen]) -> Result<Vec<Ended>, String> {
        let (mut first, mut beside, mut background, mut last) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        for Chosen { gate, .. } in chosen {
            let mut command = Command::new(&self.xtask);
            command.arg(gate.name);
            let name = gate.name.to_owned();
            match gate.turn {
                Turn::First => first.push(self.job(name, command, 1)),
                Turn::Beside { slots } => beside.push(self.job(name, command, slots)),
                Turn::Background => background.push(self.job(name, nice(&command), 1)),
                Turn::Last { build } => {
                    if gate.need.and_then(Need::lacking).is_none() {
                        background.push(self.job(format!("{name}-build"), nice(&build(self.root)), 1));
                    }
                    last.push(self.job(name, command, 1));
                }
            }
        }
        let mut ended = jobs::run(first, 1, &self.logs);
        if !beside.is_empty() || !background.is_empty() {
            // After this, the gates' own calls of cargo find nothing to build. So none of them waits for its lock for long.
            programs::build(self.root)?;
        }
        thread::scope(|scope| {
            let background = scope.spawn(|| jobs::run(background, 1, &self.logs));
            ended.extend(jobs::run(beside, SLOTS, &self.logs));
            ended.extend(background.join().expect("running jobs does not panic"));
        });
        ended.extend(jobs::run(last, 1, &self.logs));
        Ok(ended)
    }

    fn job(&self, name: String, mut command: Command, slots: usize) -> Job {
        command.current_dir(self.root);
        Job { name, command, slots }
    }
}

/// The same command with a low priority. With the lowest one, the simulator's judge could miss its time limit.
fn nice(command: &Command) -> Command {
    let mut nice = Command::new("nice");
    nice.args(["-n", "10"])
        .arg(command.get_program())
        .args(command.get_args());
    nice.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
    nice
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use tempfile::TempDir;

    use super::*;

    const ALWAYS: Gate = Gate {
        name: "always",
        turn: Turn::First,
        packages: &[],
        need: None,
        files: &[],
    };
    const SLOW: Gate = Gate {
        name: "slow",
        files: &["file"],
        ..ALWAYS
    };
    const GATES: &[Gate] = &[ALWAYS, SLOW];

    fn repository() -> TempDir {
        let folder = TempDir::new().unwrap();
        crate::run_in(folder.path(), Command::new("git").args(["init", "--quiet"])).unwrap();
        fs::write(folder.path().join("file"), "one").unwrap();
        folder
    }

    fn skipped(root: &Path, choice: Choice<'_>) -> Vec<&'static str> {
        plan(root, GATES, choice).unwrap().skipped
    }

    #[test]
    fn a_slow_gate_is_skipped_only_with_the_files_that_it_has_passed_with() {
        let folder = repository();
        let root = folder.path();
        assert!(skipped(root, Choice::Due).is_empty());
        for chosen in plan(root, GATES, Choice::Due).unwrap().chosen {
            chosen.record(root).unwrap();
        }
        assert_eq!(skipped(root, Choice::Due), ["slow"]);
        assert!(skipped(root, Choice::Release).is_empty());
        assert!(skipped(root, Choice::Named(&["slow".to_owned()])).is_empty());
        fs::write(root.join("file"), "two").unwrap();
        assert!(skipped(root, Choice::Due).is_empty());
    }

    #[test]
    fn a_gate_whose_files_change_while_it_runs_is_not_recorded() {
        let folder = repository();
        let root = folder.path();
        let chosen = plan(root, GATES, Choice::Due).unwrap().chosen;
        fs::write(root.join("file"), "two").unwrap();
        chosen[1].record(root).unwrap();
        assert_eq!(passed::read(root, "slow"), None);
    }
}
