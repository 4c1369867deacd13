//! Runs commands side by side, and keeps their output apart.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};
use std::{io, thread};

/// A command whose output goes to the file `NAME.log`.
pub(crate) struct Job {
    pub(crate) name: String,
    pub(crate) command: Command,
    /// How many of the slots it takes.
    pub(crate) slots: usize,
}

/// The result of a job.
pub(crate) struct Ended {
    pub(crate) name: String,
    pub(crate) has_passed: bool,
    pub(crate) took: Duration,
}

impl Job {
    /// Prints the last line of its output, or all of it after a failure.
    fn run(mut self, logs: &Path) -> Ended {
        let log = logs.join(format!("{}.log", self.name));
        println!("started {}", self.name);
        let started = Instant::now();
        let status = self.status(&log);
        let (name, took) = (self.name, started.elapsed());
        let output = fs::read(&log).unwrap_or_default();
        let output = String::from_utf8_lossy(&output);
        let has_passed = status.as_ref().is_ok_and(ExitStatus::success);
        // Each is one call, so that the lines of other jobs cannot come between.
        match status {
            Ok(_) if has_passed => println!("passed  {name}    {}", output.trim().lines().last().unwrap_or_default()),
            Ok(status) => println!("FAILED  {name} ({status}). Its output:\n{output}\nEnd of the output of {name}."),
            Err(error) => println!("FAILED  {name}: cannot run {:?}: {error}", self.command),
        }
        Ended { name, has_passed, took }
    }

    fn status(&mut self, log: &Path) -> io::Result<ExitStatus> {
        let file = File::create(log)?;
        let command = self.command.stdin(Stdio::null());
        command.stdout(file.try_clone()?).stderr(file).status()
    }
}

/// Runs all jobs, also after a failure. Whenever slots are free, the first job that fits starts.
pub(crate) fn run(mut waiting: Vec<Job>, slots: usize, logs: &Path) -> Vec<Ended> {
    assert!(waiting.iter().all(|job| (1..=slots).contains(&job.slots)));
    let (sender, receiver) = mpsc::channel();
    let (mut free, mut all) = (slots, Vec::new());
    thread::scope(|scope| {
        while free < slots || !waiting.is_empty() {
            if let Some(index) = waiting.iter().position(|job| job.slots <= free) {
                let (job, sender) = (waiting.remove(index), &sender);
                free -= job.slots;
                scope.spawn(move || sender.send((job.slots, job.run(logs))));
            } else {
                let (freed, ended) = receiver.recv().expect("this function keeps the sender");
                free += freed;
                all.push(ended);
            }
        }
    });
    all
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use tempfile::TempDir;

    use super::*;

    fn job(folder: &Path, name: &str, slots: usize, script: &str) -> Job {
        let mut command = Command::new("sh");
        command.args(["-ec", script]).current_dir(folder);
        let name = name.to_owned();
        Job { name, command, slots }
    }

    #[test]
    fn jobs_run_side_by_side_only_if_they_fit() {
        let folder = TempDir::new().unwrap();
        let folder = folder.path();
        let meet = |own: &str, other: &str| {
            format!(
                "touch {own}; for _ in $(seq 600); do [ -e {other} ] || sleep 0.1; done; rm {other}; touch {own}.ended"
            )
        };
        let jobs = vec![
            job(folder, "a", 1, &meet("a", "b")),
            job(folder, "wide", 2, "ls a.ended b.ended"),
            job(folder, "b", 1, &meet("b", "a")),
        ];
        let ended = run(jobs, 2, folder);
        assert_eq!(ended.iter().filter(|job| job.has_passed).count(), 3);
    }

    #[test]
    fn a_failure_is_reported_and_the_other_jobs_still_run() {
        let folder = TempDir::new().unwrap();
        let folder = folder.path();
        let mut missing = job(folder, "missing", 1, "");
        missing.command = Command::new(folder.join("nothing"));
        let fails = job(folder, "fails", 1, "echo out; echo error >&2; exit 3");
        let ended = run(vec![missing, fails, job(folder, "passes", 1, "echo other")], 1, folder);
        let results: Vec<_> = ended.iter().map(|job| (job.name.as_str(), job.has_passed)).collect();
        assert_eq!(results, [("missing", false), ("fails", false), ("passes", true)]);
        assert_eq!(fs::read_to_string(folder.join("fails.log")).unwrap(), "out\nerror\n");
    }
}
