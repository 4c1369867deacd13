//! The process of a server.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use rustix::process::{Pid, Signal, kill_process, kill_process_group};

/// A server that writes to a log. Dropping it kills the process and its children, and waits for it.
pub struct Process {
    child: Child,
    /// Whether signals also reach its children.
    has_own_group: bool,
    log: PathBuf,
    /// Set when the process is reaped. Its ID may then be reused, so it gets no more signals.
    status: Option<ExitStatus>,
}

impl Process {
    /// Starts a command. Its output is appended to the log.
    ///
    /// Ctrl-C in a terminal does not reach it. So it outlives an interruption until it is dropped.
    ///
    /// # Errors
    /// If the log cannot be opened, or the program cannot be run.
    pub fn start(command: &mut Command, log: &Path) -> io::Result<Process> {
        let mut process = Process::start_attached(command.process_group(0), log)?;
        process.has_own_group = true;
        Ok(process)
    }

    /// Like [`Process::start`], but Ctrl-C ends it too. This is for callers that drop nothing when they are interrupted, such as tests.
    ///
    /// # Errors
    /// If the log cannot be opened, or the program cannot be run.
    pub fn start_attached(command: &mut Command, log: &Path) -> io::Result<Process> {
        let output = OpenOptions::new().create(true).append(true).open(log);
        let output = output.map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", log.display())))?;
        command.stdin(Stdio::null()).stderr(output.try_clone()?).stdout(output);
        Ok(Process {
            child: command.spawn()?,
            has_own_group: false,
            log: log.to_owned(),
            status: None,
        })
    }

    /// Its process ID.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Sends a signal to it and its children, unless it has ended.
    pub fn signal(&self, signal: Signal) {
        if let Some(pid) = Pid::from_raw(self.id().cast_signed()).filter(|_| self.status.is_none()) {
            let send = if self.has_own_group {
                kill_process_group
            } else {
                kill_process
            };
            let _ = send(pid, signal);
        }
    }

    /// How it has ended. `None` while it runs.
    pub fn status(&mut self) -> Option<ExitStatus> {
        if self.status.is_none()
            && let Ok(Some(status)) = self.child.try_wait()
        {
            // If it has left children, their group keeps the ID taken. If not, the system will not reuse the ID this soon.
            if self.has_own_group {
                self.signal(Signal::KILL);
            }
            self.status = Some(status);
        }
        self.status
    }

    /// The last line of its log.
    pub fn last_line(&self) -> String {
        let text = fs::read(&self.log).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        text.lines().last().unwrap_or("(the log is empty)").to_owned()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
        let _ = self.child.wait();
    }
}
