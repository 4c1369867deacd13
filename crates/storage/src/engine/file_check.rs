//! Checks the files of an engine that is open. Its memory can hide damage that the next restart would find.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use super::EngineError;

/// What a [`FileCheck`] has found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// The check is still running.
    Pending,
    /// The engine would open again with all batches from before the check. Scans find any damage to their objects.
    Whole,
    /// A file is damaged or unreadable. The engine stays usable, and a later check may pass because the file has been replaced.
    Failed(EngineError),
    /// The check needs more free disk space. The text says how much.
    NoRoom(String),
}

/// A check of an engine's files, which may run on another thread. Dropping it ends the check.
#[derive(Debug)]
pub struct FileCheck {
    finding: Finding,
    thread: Option<JoinHandle<Result<(), EngineError>>>,
    abandoned: Abandoned,
}

/// Tells the thread that nobody waits for its result.
#[derive(Clone, Debug, Default)]
pub(super) struct Abandoned(Arc<AtomicBool>);

impl Abandoned {
    /// Call this between two reads.
    pub(super) fn stop_if_set(&self) -> Result<(), EngineError> {
        if self.0.load(Ordering::Relaxed) {
            Err(EngineError::stopped())
        } else {
            Ok(())
        }
    }
}

impl FileCheck {
    /// The name of the threads that check. An engine may panic there because its files are damaged.
    pub const THREAD: &str = "annulus-check";

    /// A check that needs no thread.
    pub fn finished(finding: Finding) -> FileCheck {
        FileCheck {
            finding,
            thread: None,
            abandoned: Abandoned::default(),
        }
    }

    /// Runs `read` on a new thread. It may outlive the engine, so it must end soon after it is abandoned.
    pub(super) fn spawn(read: impl FnOnce(&Abandoned) -> Result<(), EngineError> + Send + 'static) -> FileCheck {
        let mut check = FileCheck::finished(Finding::Pending);
        let abandoned = check.abandoned.clone();
        let thread = std::thread::Builder::new().name(FileCheck::THREAD.to_owned());
        match thread.spawn(move || read(&abandoned)) {
            Ok(thread) => check.thread = Some(thread),
            Err(error) => check.finding = Finding::Failed(EngineError::from_io("starting a thread", &error)),
        }
        check
    }

    /// Returns at once.
    pub fn poll(&mut self) -> Finding {
        if let Some(thread) = self.thread.take_if(|thread| thread.is_finished()) {
            let result = thread.join().unwrap_or_else(|_| Err(EngineError::stopped()));
            self.finding = result.map_or_else(Finding::Failed, |()| Finding::Whole);
        }
        self.finding.clone()
    }

    #[cfg(test)]
    pub(super) fn wait(mut self) -> Finding {
        while self.poll() == Finding::Pending {
            std::thread::sleep(std::time::Duration::from_micros(200));
        }
        self.poll()
    }
}

impl Drop for FileCheck {
    fn drop(&mut self) {
        self.abandoned.0.store(true, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests;
