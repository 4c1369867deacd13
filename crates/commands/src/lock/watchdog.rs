//! A second process stops the command in time, also if `annulus lock` is frozen or killed. It leads the process group of the command.
//!
//! The watchdog writes a byte when its clock has started. Each line that it then reads is the end of the lock, in milliseconds on that clock.
//! It writes another byte before it stops the command.

use std::{
    io::{self, Read as _, Write as _},
    os::unix::process::CommandExt as _,
    process::{Child, Command, Stdio},
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, getpgrp, getpid, kill_current_process_group, kill_process_group};

use super::{FORWARDED, Signals};
use crate::failure::Failure;

/// The time between SIGTERM and SIGKILL once the lock is lost. Another holder may be at work already.
pub(super) const GRACE: Duration = Duration::from_secs(1);

/// The command gets SIGTERM when a fifth of the `ttl` is left, but at most this time.
const LONGEST_NOTICE: Duration = Duration::from_secs(10);

/// The watchdog, as `annulus lock` sees it. Dropping this kills the whole group.
pub(super) struct Watchdog {
    process: Child,
    /// Later than the start of the watchdog's clock, so the watchdog acts early rather than late.
    start: Instant,
}

impl Watchdog {
    pub(super) fn start(ttl: Duration) -> io::Result<Self> {
        let notice = (ttl / 5).min(LONGEST_NOTICE).as_millis().to_string();
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["lock-watchdog", &notice]).process_group(0);
        let process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let mut watchdog = Self {
            process,
            start: Instant::now(),
        };
        watchdog.read_byte()?;
        watchdog.start = Instant::now();
        Ok(watchdog)
    }

    pub(super) fn group(&self) -> Pid {
        Pid::from_child(&self.process)
    }

    /// Lets the command run until shortly before this time.
    pub(super) fn allow(&mut self, until: Instant) -> io::Result<()> {
        let line = format!("{}\n", until.saturating_duration_since(self.start).as_millis());
        let stdin = self.process.stdin.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
        stdin.write_all(line.as_bytes())
    }

    pub(super) fn stop_command(&mut self) {
        self.process.stdin = None;
    }

    pub(super) fn signal_group(&self, signal: Signal) {
        // The group exists until the watchdog is waited for. A stopped process handles signals only when it continues.
        for signal in [signal, Signal::CONT] {
            let _ = kill_process_group(self.group(), signal);
        }
    }

    /// Kills what is left of the group. Returns whether the watchdog had begun to stop the command.
    pub(super) fn finish(mut self) -> bool {
        self.signal_group(Signal::KILL);
        self.read_byte().is_ok()
    }

    fn read_byte(&mut self) -> io::Result<()> {
        let stdout = self.process.stdout.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
        stdout.read_exact(&mut [0])
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        self.signal_group(Signal::KILL);
        let _ = self.process.wait();
    }
}

/// Used by `annulus lock`, to stop its command in time
#[derive(clap::Args)]
pub(crate) struct Watch {
    /// Milliseconds between SIGTERM and the end of the lock
    notice: u32,
}

impl Watch {
    pub(crate) fn run(self) -> Result<(), Failure> {
        if getpgrp() != getpid() {
            return Err(Failure::Usage("only `annulus lock` runs this command".to_owned()));
        }
        // Signals to the group are meant for the command.
        let _forwarded = Signals::listen(&FORWARDED)?;
        let _from_terminal = Signals::listen(&[Signal::TSTP, Signal::TTIN, Signal::TTOU])?;
        let (start, notice) = (Instant::now(), Duration::from_millis(self.notice.into()));
        write_byte()?;
        let (sender, ends) = mpsc::channel();
        thread::spawn(move || {
            let mut millis = io::stdin().lines().map_while(|line| line.ok()?.parse().ok());
            millis.try_for_each(|millis| sender.send(Duration::from_millis(millis)))
        });
        let Ok(mut end) = ends.recv() else {
            return Ok(());
        };
        let left = |end: Duration, margin| end.saturating_sub(start.elapsed() + margin);
        let grace = loop {
            match ends.recv_timeout(left(end, notice)) {
                Ok(later) => end = later,
                Err(RecvTimeoutError::Timeout) => break notice,
                Err(RecvTimeoutError::Disconnected) => break GRACE,
            }
        };
        // Nobody reads this if `annulus lock` was killed.
        let _ = write_byte();
        let grace = grace.min(left(end, notice / 4));
        if !grace.is_zero() {
            let _ = kill_current_process_group(Signal::TERM);
            thread::sleep(grace);
        }
        kill_current_process_group(Signal::KILL)
            .map_err(|error| Failure::new(format!("cannot stop the command: {error}")))
    }
}

fn write_byte() -> io::Result<()> {
    let mut stdout = io::stdout();
    stdout.write_all(b".")?;
    stdout.flush()
}
