//! `annulus lock`: runs a command while it holds a lock, and never beyond the lock's `ttl`.

mod descendants;
mod watchdog;

use std::{
    ffi::OsString,
    io::{self, IsTerminal as _},
    pin::pin,
    process::{Command, Stdio},
    task::Poll,
    time::Duration,
};

use annulus_client::{Cause, Client, Lock as Held};
use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind};
use watchdog::Orders;
pub(crate) use watchdog::Watch;

use super::{
    failure::Failure,
    target::{KeyArguments, Nodes},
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
/// This waits for the lock, and holds it until the command and all processes that it has started have ended. The exit status is that of the command.
/// The variable ANNULUS_FENCING_TOKEN has a number that is greater for each later holder.
///
/// If the lock is lost or cannot be renewed, all these processes get SIGTERM, and SIGKILL before the ttl is over. The exit status is
/// then 1. This also happens if this process is frozen or killed.
///
/// The command has its own process group, and cannot read from a terminal. Signals are passed on to that group, and to orphans outside of it.
#[derive(clap::Args)]
pub(crate) struct Lock {
    #[command(flatten)]
    place: KeyArguments,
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
        descendants::adopt_orphans().map_err(cannot_supervise)?;
        // If the caller has ignored this signal, no child would leave its status.
        let _handled = unix::signal(SignalKind::child()).map_err(cannot_supervise)?;
        let mut signals = Signals::listen(&FORWARDED).map_err(cannot_supervise)?;
        let mut lock = self.acquire(&client, &mut signals).await?;
        let ended = self.supervise(&mut lock, signals).await;
        match lock.release().await {
            Err(error) if ended.is_ok() && matches!(error.cause(), Cause::LockLost) => {
                return Err(Failure::new(format!("{error}; the command has run to its end")));
            }
            Err(error) if ended.is_ok() => eprintln!("warning: {error}; the lock ends with its ttl"),
            _ => {}
        }
        match ended? {
            0 => Ok(()),
            code => Err(Failure::Status(code as u8)),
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

    /// Returns the status of the command when it and all its descendants have ended.
    async fn supervise(&self, lock: &mut Held, mut signals: Signals) -> Result<i32, Failure> {
        let lost = |consequence| {
            Failure::new(format!(
                "the lock {} was lost, or could not be renewed in time; {consequence}",
                self.place.shown()
            ))
        };
        let until = lock.held_until().ok_or_else(|| lost("the command was not run"))?;
        let add_command = |watchdog: &mut Command| {
            watchdog
                .args(&self.command)
                .env("ANNULUS_FENCING_TOKEN", lock.token().to_string());
            // A read from the terminal would freeze the command, because its group is not in the foreground.
            if io::stdin().is_terminal() {
                watchdog.stdin(Stdio::null());
            }
        };
        // A shell may have left children to this process, such as a filter of its output.
        let others = &descendants::all(&[]);
        let (orders, mut watchdog) = Orders::start(self.ttl, until, add_command).map_err(cannot_supervise)?;
        let mut ended = tokio::task::spawn_blocking(move || watchdog.wait());
        let mut orders = Some(orders);
        let status = loop {
            tokio::select! {
                status = &mut ended => break status,
                signal = signals.next() => orders = orders.and_then(|mut orders| orders.pass_on(signal).is_ok().then_some(orders)),
                until = lock.renewed(), if orders.is_some() => {
                    orders = orders.zip(until).and_then(|(mut orders, until)| orders.allow(until).is_ok().then_some(orders));
                }
                // The watchdog is frozen.
                () = tokio::time::sleep(2 * watchdog::GRACE), if orders.is_none() => kill_descendants(others),
            }
        };
        let status = status.map_err(io::Error::other).flatten().map_err(cannot_supervise)?;
        // If somebody has killed the watchdog, its descendants are now those of this process.
        while status.code().is_none() && !descendants::all(others).is_empty() {
            kill_descendants(others);
            tokio::time::sleep(watchdog::KILL_AGAIN).await;
        }
        status.code().ok_or_else(|| lost("the command was stopped"))
    }
}

fn kill_descendants(except: &[descendants::Process]) {
    for process in descendants::signal_all(Signal::KILL, except) {
        watchdog::say(&format!("process {process} was stopped by SIGKILL"));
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
