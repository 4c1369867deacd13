//! Says when handoff checks this node's hints next.

use std::time::Duration;

use annulus_causality::Instant;

/// How often hints are checked.
const INTERVAL: Duration = Duration::from_secs(1);

/// `None` while there are no hints.
#[derive(Debug, Default)]
pub(crate) struct HintTimer(Option<Instant>);

impl HintTimer {
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.0
    }

    /// Starts the timer, unless it runs.
    pub(crate) fn schedule(&mut self, now: Instant) {
        self.0.get_or_insert(now + INTERVAL);
    }

    pub(crate) fn set(&mut self, at: Instant) {
        self.0 = Some(at);
    }

    /// Whether the check is due. If so, the timer stops.
    pub(crate) fn take_due(&mut self, now: Instant) -> bool {
        self.0.take_if(|at| *at <= now).is_some()
    }
}
