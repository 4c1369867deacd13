//! `annulus lock`: runs a command while it holds a lock, and never beyond the lock's `ttl`.

mod watchdog;

use std::{
    ffi::OsString,
    io::{self, IsTerminal as _},
    os::unix::process::{CommandExt as _, ExitStatusExt as _},
    pin::pin,
    process::{Child, Command, ExitStatus, Stdio},
    task::Poll,
    time::Duration,
};

use annulus_client::{Cause, Client, Lock as Held};
use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind};
pub(crate) use watchdog::Watch;
use watchdog::Watchdog;

use super::{
    failure::Failure,
    target::{Nodes, Place},
};

/// The signals that are passed on to the command.
const FORWARDED: [Signal; 6] = [
    Signal::HUP,
    Signal::INT,
    Signal::QUIT,
    Signal::TERM,
    Signal::USR1,
    Signal::USR2,
];

/// With less, there is no time to renew the lock, and to stop the command if that fails.
const SHORTEST_TTL: Duration = Duration::from_secs(1);

/// After this time, a user at a terminal is told that the command waits.
const SILENCE: Duration = Duration::from_secs(1);
/// How long an attempt to take the lock may go on after a signal.
const LAST_ATTEMPT: Duration = Duration::from_millis(500);

/// Run a command while holding a lock in a strong bucket
///
/// This waits for the lock, renews it while the command runs, and releases it afterwards. The exit status is that of the command. The variable
/// ANNULUS_FENCING_TOKEN has a number that is greater for each later holder.
///
/// If the lock is lost or cannot be renewed, the command and its children get SIGTERM, and SIGKILL before the ttl is over. The exit status is
/// then 1. This also happens if this process is frozen or killed.
///
/// The command has its own process group, and cannot read from a terminal. Signals are passed on to the group. Processes that are still in it
/// when the command ends are killed.
#[derive(clap::Args)]
pub(crate) struct Lock {
    #[command(flatten)]
    place: Place,
    /// How long the lock lasts without a renewal; at least 1s
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = humantime::parse_duration)]
    ttl: Duration,
    /// Give up with exit status 1 if another holder still has the lock after this time; 0s tries once [default: no limit]
    #[arg(long, visible_alias = "timeout", value_name = "TIME", value_parser = humantime::parse_duration)]
    wait: Option<Duration>,
    #[command(flatten)]
    nodes: Nodes,
    /// The command and its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

impl Lock {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        if self.ttl < SHORTEST_TTL {
            return Err(Failure::Usage("--ttl must be at least 1s".to_owned()));
        }
        let client = self.nodes.client()?;
        let watchdog = Watchdog::start(self.ttl);
        let watchdog =
            watchdog.map_err(|error| Failure::new(format!("cannot start the watchdog of the command: {error}")))?;
        let mut signals = Signals::listen(&FORWARDED).map_err(cannot_supervise)?;
        let mut lock = self.acquire(&client, &mut signals).await?;
        let ended = self.supervise(&mut lock, watchdog, signals).await;
        match lock.release().await {
            Err(error) if ended.is_ok() && matches!(error.cause(), Cause::LockLost) => {
                return Err(Failure::new(format!("{error}; the command has run to its end")));
            }
            Err(error) if ended.is_ok() => eprintln!("warning: {error}; the lock ends with its ttl"),
            _ => {}
        }
        let status = ended?;
        // As in a shell.
        match status.code().or(status.signal().map(|signal| 128 + signal)) {
            Some(0) => Ok(()),
            code => Err(Failure::Status(code.unwrap_or(1) as u8)),
        }
    }

    /// Waits for the lock. After a signal, it first releases what an attempt in progress gets, or the lock would stay for its whole `ttl`.
    async fn acquire(&self, client: &Client, signals: &mut Signals) -> Result<Held, Failure> {
        let mut locking = pin!(client.lock(&self.place.bucket, self.place.key(), self.ttl, self.wait));
        let mut is_silent = io::stderr().is_terminal();
        let signal = loop {
            tokio::select! {
                biased;
                signal = signals.next() => break signal,
                locked = &mut locking => return locked.map_err(|error| Failure::from(error).and("the command was not run")),
                () = tokio::time::sleep(SILENCE), if is_silent => {
                    eprintln!("waiting for the lock {}", self.place.shown());
                    is_silent = false;
                }
            }
        };
        if let Ok(Ok(lock)) = tokio::time::timeout(LAST_ATTEMPT, locking).await {
            // If this fails, the lock ends with its `ttl`.
            let _ = lock.release().await;
        }
        Err(Failure::Status(128 + signal.as_raw() as u8))
    }

    /// Returns when the command and its children have ended.
    async fn supervise(
        &self,
        lock: &mut Held,
        mut watchdog: Watchdog,
        mut signals: Signals,
    ) -> Result<ExitStatus, Failure> {
        let lost = |consequence| {
            Failure::new(format!(
                "the lock {} was lost, or could not be renewed in time; {consequence}",
                self.place.shown()
            ))
        };
        let until = lock.held_until().ok_or_else(|| lost("the command was not run"))?;
        watchdog.allow(until).map_err(cannot_supervise)?;
        let mut child = self.start(lock.token(), &watchdog)?;
        let mut ended = tokio::task::spawn_blocking(move || child.wait());
        let mut is_held = true;
        let status = loop {
            tokio::select! {
                status = &mut ended => break status,
                signal = signals.next() => watchdog.signal_group(signal),
                until = lock.renewed(), if is_held => {
                    is_held = until.is_some_and(|until| watchdog.allow(until).is_ok());
                    if !is_held {
                        watchdog.stop_command();
                    }
                }
                () = tokio::time::sleep(watchdog::GRACE), if !is_held => watchdog.signal_group(Signal::KILL),
            }
        };
        if watchdog.finish() || !is_held {
            return Err(lost("the command was stopped"));
        }
        status.map_err(io::Error::other).flatten().map_err(cannot_supervise)
    }

    fn start(&self, token: u64, watchdog: &Watchdog) -> Result<Child, Failure> {
        let (program, arguments) = self.command.split_first().expect("clap requires a command");
        let mut command = Command::new(program);
        command
            .args(arguments)
            .env("ANNULUS_FENCING_TOKEN", token.to_string())
            .process_group(watchdog.group().as_raw_nonzero().get());
        // A read from the terminal would freeze the command, because its group is not in the foreground.
        if io::stdin().is_terminal() {
            command.stdin(Stdio::null());
        }
        command.spawn().map_err(|error| {
            eprintln!("annulus: cannot run {}: {error}", program.display());
            // As in a shell.
            Failure::Status(if error.kind() == io::ErrorKind::NotFound {
                127
            } else {
                126
            })
        })
    }
}

fn cannot_supervise(error: io::Error) -> Failure {
    Failure::new(format!("cannot supervise the command: {error}"))
}

/// Signals that no longer end this process.
struct Signals(Vec<(Signal, unix::Signal)>);

impl Signals {
    /// Leaves out those that are ignored, as under `nohup`. The command then ignores them too.
    fn listen(signals: &[Signal]) -> io::Result<Self> {
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
        let ignored = ignored
            .and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
            .unwrap_or(0);
        let wanted = signals
            .iter()
            .filter(|signal| ignored & (1 << (signal.as_raw() - 1)) == 0);
        let streams = wanted.map(|signal| Ok((*signal, unix::signal(SignalKind::from_raw(signal.as_raw()))?)));
        streams.collect::<io::Result<_>>().map(Self)
    }

    async fn next(&mut self) -> Signal {
        std::future::poll_fn(|context| {
            let mut streams = self.0.iter_mut();
            let received = streams.find_map(|(signal, stream)| stream.poll_recv(context).is_ready().then_some(*signal));
            received.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}
