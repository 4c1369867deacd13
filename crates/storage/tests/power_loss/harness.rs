//! Crashes a node repeatedly on one directory: kills it, simulates a power loss, and starts it again.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tempfile::TempDir;

use crate::content::Loss;
use crate::disk::Disk;
use crate::journal::Journal;
use crate::writer::Behaviour;

/// After at most this many crashes, the node starts with an empty disk.
const CRASHES_OF_ONE_DISK: u64 = 12;

/// A process that prints nothing for this long is considered stuck.
const SILENCE: Duration = Duration::from_secs(120);

/// The maximum duration of a sync, so that writes overlap with it.
const SYNC_MICROS: &str = "400";

const KILLED: i32 = 9;

/// Which process is run, and on which disk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Suite {
    /// The test to run in the process that is killed.
    pub(crate) writer: &'static str,
    pub(crate) behaviour: Behaviour,
    pub(crate) disk_ignores_syncs: bool,
    /// More file changes than it takes to create the engine and to acknowledge a batch.
    pub(crate) changes_to_create: u64,
}

#[derive(Clone, Copy, Debug)]
enum End {
    /// It is killed from outside, this long after this many batches were acknowledged.
    Killed { after_batches: u64, micros: u64 },
    /// It kills itself instead of making one more file change than this, possibly while it opens its files.
    Stops { after_changes: u64 },
    /// It exits after checking its data.
    Checked,
}

impl End {
    fn draw(random: &mut StdRng) -> End {
        if random.random_bool(0.5) {
            End::Killed {
                after_batches: random.random_range(0..60),
                micros: random.random_range(0..3000),
            }
        } else {
            // Prefer small numbers, so that half of the crashes happen during recovery.
            let magnitude = random.random_range(1..11);
            let after_changes = random.random_range(0..1 << magnitude);
            End::Stops { after_changes }
        }
    }
}

/// Counts crashes, and how many of them happened before the process had opened its files.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Tally {
    pub(crate) crashes: u64,
    pub(crate) while_opening: u64,
    pub(crate) power_losses: u64,
    pub(crate) batches: u64,
}

impl Suite {
    /// Crashes this often, on several disks with seeds from `seed` on.
    ///
    /// # Errors
    /// What went wrong, and how to reproduce it.
    pub(crate) fn crash(self, seed: u64, crashes: u64) -> Result<Tally, String> {
        let mut tally = Tally::default();
        for seed in seed.. {
            let left = crashes - tally.crashes;
            if left == 0 {
                break;
            }
            let mut node = Node::new(self, seed);
            let crashes = node.random.random_range(1..=CRASHES_OF_ONE_DISK);
            let result = node.crash_repeatedly(left.min(crashes), &mut tally);
            result.map_err(|wrong| node.explain(&wrong))?;
        }
        Ok(tally)
    }

    /// Crashes this often while the data directory is created. The process is killed at one of the file changes that this takes,
    /// and started again without a power loss. Once a few batches are acknowledged, power is lost.
    ///
    /// # Errors
    /// As above.
    pub(crate) fn crash_during_creation(self, seed: u64, crashes: u64) -> Result<(), String> {
        for crash in 0..crashes {
            let stride = self.changes_to_create.div_ceil(crashes);
            let after_changes = (seed + crash * stride) % self.changes_to_create;
            let mut node = Node::new(self, seed);
            let result = node.crash_while_creating(End::Stops { after_changes });
            result.map_err(|wrong| node.explain(&wrong))?;
        }
        Ok(())
    }
}

struct Node {
    suite: Suite,
    seed: u64,
    place: TempDir,
    random: StdRng,
    disk: Disk,
    durable: u64,
    /// Whether everything on the disk is synced: power was lost since the last process ended, or none has started yet.
    all_is_synced: bool,
    incarnations: u64,
    /// The log of this test run, printed after a failure.
    history: Vec<String>,
}

impl Node {
    fn new(suite: Suite, seed: u64) -> Node {
        let place = tempfile::tempdir().expect("a temporary directory");
        let disk = Disk::of_empty(&root(&place)).expect("an empty disk");
        Node {
            suite,
            seed,
            place,
            random: StdRng::seed_from_u64(seed),
            disk,
            durable: 0,
            all_is_synced: true,
            incarnations: 0,
            history: Vec::new(),
        }
    }

    fn crash_repeatedly(&mut self, crashes: u64, tally: &mut Tally) -> Result<(), String> {
        for _ in 0..crashes {
            let end = End::draw(&mut self.random);
            let found = self.run(end)?;
            tally.crashes += 1;
            tally.while_opening += u64::from(!found);
            let loss = self.random.random_bool(0.7).then(|| Loss::draw(&mut self.random));
            tally.power_losses += u64::from(self.after_a_crash(loss)?);
        }
        self.run(End::Checked)?;
        tally.batches += self.durable;
        Ok(())
    }

    fn crash_while_creating(&mut self, first: End) -> Result<(), String> {
        self.run(first)?;
        self.after_a_crash(None)?;
        self.run(End::Killed {
            after_batches: 3,
            micros: 0,
        })?;
        self.after_a_crash(Some(Loss::All))?;
        self.run(End::Checked)?;
        Ok(())
    }

    fn explain(&self, wrong: &str) -> String {
        let history = self.history.join("\n  ");
        let errors = fs::read_to_string(self.errors()).unwrap_or_default();
        format!("{wrong}\nseed {}:\n  {history}\n{errors}", self.seed)
    }

    /// Runs one incarnation of the process. Returns whether it reported the data it found.
    fn run(&mut self, end: End) -> Result<bool, String> {
        self.incarnations += 1;
        self.history.push(format!("incarnation {}: {end:?}", self.incarnations));
        if self.all_is_synced {
            Journal::create(&self.journal()).expect("a journal");
        }
        let (mut process, lines) = self.start(end);
        let listened = self.listen(&lines, end, &mut process);
        if listened.is_err() {
            // It may have ended already.
            let _ = process.kill();
        }
        let status = process.wait().expect("its end is waited for");
        let found = listened?;
        match end {
            End::Checked if status.success() => Ok(found),
            End::Killed { .. } | End::Stops { .. } if status.signal() == Some(KILLED) => Ok(found),
            _ => Err(format!("the process ended by itself: {status}")),
        }
    }

    fn start(&self, end: End) -> (Child, Receiver<String>) {
        let behaviour = match end {
            End::Checked => Behaviour::OnlyChecks,
            End::Killed { .. } | End::Stops { .. } => self.suite.behaviour,
        };
        let mut command = under_the_shim(self.suite.writer, &root(&self.place), &self.journal());
        command
            .envs(behaviour.environment(&root(&self.place).join("data"), self.incarnations))
            .env("FORGET_SYNC_MICROS", SYNC_MICROS)
            .stdout(Stdio::piped())
            .stderr(File::create(self.errors()).expect("a file for errors"));
        if let End::Stops { after_changes } = end {
            command.env("FORGET_STOP_AFTER", after_changes.to_string());
        }
        if self.suite.disk_ignores_syncs {
            command.env("FORGET_LIES", "1");
        }
        let mut process = command.spawn().expect("the process starts");
        let output = BufReader::new(process.stdout.take().expect("its output is piped"));
        let (said, lines) = mpsc::channel();
        std::thread::spawn(move || {
            for line in output.lines().map_while(Result::ok) {
                if said.send(line).is_err() {
                    break;
                }
            }
        });
        (process, lines)
    }

    /// Reads the process's output until it ends, and kills it at the chosen moment.
    fn listen(&mut self, lines: &Receiver<String>, end: End, process: &mut Child) -> Result<bool, String> {
        let mut found = false;
        let mut acknowledged = 0;
        loop {
            let line = match lines.recv_timeout(SILENCE) {
                Ok(line) => line,
                Err(RecvTimeoutError::Disconnected) => return Ok(found),
                Err(RecvTimeoutError::Timeout) => return Err(format!("the process printed nothing for {SILENCE:?}")),
            };
            if let Some(last) = line.strip_prefix("found ").map(number) {
                found = true;
                self.history.push(format!(
                    "  found batches up to {last}; those up to {} must survive",
                    self.durable
                ));
                if last < self.durable {
                    return Err(format!("batch {} was lost: {last} is the last one left", self.durable));
                }
                // Batches that were on the disk at the start must survive: a client may have read them.
                if self.all_is_synced {
                    self.durable = last;
                }
            } else if let Some(last) = line.strip_prefix("synced ").map(number) {
                self.durable = self.durable.max(last);
                acknowledged += 1;
            }
            if let End::Killed { after_batches, micros } = end
                && found
                && acknowledged == after_batches
            {
                acknowledged += 1;
                let until = Instant::now() + Duration::from_micros(micros);
                while Instant::now() < until {
                    std::hint::spin_loop();
                }
                process.kill().expect("it is still there, or waited for");
            }
        }
    }

    /// Simulates a power loss, or keeps unsynced changes as the page cache does. Then the next incarnation continues the same
    /// journal. Returns whether power was lost, which is always so if the process died during a change that it did not record.
    fn after_a_crash(&mut self, loss: Option<Loss>) -> Result<bool, String> {
        let journal = Journal::read(&self.journal()).expect("the journal is read");
        let journal = journal.ok_or("the shim was not loaded: is this a static binary?")?;
        let unrecorded = (!journal.pending.is_empty()).then_some(Loss::All);
        let loss = loss.or(unrecorded);
        self.all_is_synced = loss.is_some();
        if let Some(loss) = loss {
            self.history.push(format!(
                "  power is lost, batches up to {} must survive: {loss:?}",
                self.durable
            ));
            let root = root(&self.place);
            self.disk.lose_power(&root, &journal, loss, &mut self.random)?;
        }
        Ok(self.all_is_synced)
    }

    fn journal(&self) -> PathBuf {
        self.place.path().join("journal")
    }

    fn errors(&self) -> PathBuf {
        self.place.path().join("errors")
    }
}

/// Runs one of these tests as a process whose file changes are recorded in a journal.
pub(crate) fn under_the_shim(test: &str, root: &Path, journal: &Path) -> Command {
    let mut command = Command::new(std::env::current_exe().expect("this binary"));
    command
        .args(["--exact", test, "--nocapture"])
        .env("FORGET_ROOT", root)
        .env("FORGET_JOURNAL", journal)
        .env("LD_PRELOAD", shim());
    command
}

fn root(place: &TempDir) -> PathBuf {
    let place = place.path().canonicalize().expect("it is there");
    place.join("disk")
}

fn number(text: &str) -> u64 {
    text.parse().expect("a number")
}

fn shim() -> &'static Path {
    static SHIM: OnceLock<(TempDir, PathBuf)> = OnceLock::new();
    let (_, path) = SHIM.get_or_init(|| {
        let place = tempfile::tempdir().expect("a temporary directory");
        let path = place.path().join("forget.so");
        let compiler = std::env::var("CC").unwrap_or_else(|_| "cc".to_owned());
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("shim/forget.c");
        let compiled = Command::new(&compiler)
            .args(["-shared", "-fPIC", "-O1", "-Wall", "-Wextra", "-pthread", "-o"])
            .args([&path, &source])
            .output();
        match compiled {
            Ok(output) if output.status.success() => (place, path),
            Ok(output) => panic!(
                "{compiler} cannot compile {}:\n{}",
                source.display(),
                String::from_utf8_lossy(&output.stderr)
            ),
            Err(error) => panic!(
                "the crash suite needs a C compiler, and {compiler} cannot be started ({error}); \
                 install one, or name it in CC"
            ),
        }
    });
    path
}
