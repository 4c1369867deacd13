//! Spreads background work over time, so that clients hardly notice it.

use std::time::Duration;

use annulus_causality::Instant;

/// While clients send requests, a pause is at least this many times as long as the step before it.
const REST: u32 = 9;
/// A step that seems to take longer was interrupted, for example because the process was stopped.
const LONGEST_STEP: Duration = Duration::from_millis(50);

/// Decides when the next step of some background work begins.
///
/// How long a step takes depends on the machine, its load and the data. The time of the next input shows it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pace {
    /// When the last step began. `None` once it is known how long it took.
    began: Option<Instant>,
    next_step: Instant,
}

impl Pace {
    pub(crate) fn starting(now: Instant) -> Pace {
        Pace {
            began: None,
            next_step: now,
        }
    }

    /// When [`Pace::is_due`] must be called next.
    pub(crate) fn next_deadline(&self, has_work: bool) -> Option<Instant> {
        match self.began {
            Some(began) => Some(began + Duration::from_nanos(1)),
            None => has_work.then_some(self.next_step),
        }
    }

    /// Whether the next step may begin. `is_busy`: whether clients send requests.
    pub(crate) fn is_due(&mut self, now: Instant, is_busy: bool) -> bool {
        if let Some(began) = self.began.take_if(|began| *began < now)
            && is_busy
        {
            let took = now.saturating_duration_since(began).min(LONGEST_STEP);
            self.next_step = self.next_step.max(now + took * REST);
        }
        self.began.is_none() && self.next_step <= now
    }

    /// A step was done. The next one begins after at least `pause`.
    pub(super) fn rest(&mut self, now: Instant, pause: Duration) {
        debug_assert!(self.began.is_none(), "a step begins only when it is due");
        self.began = Some(now);
        self.next_step = now + pause;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLI: Duration = Duration::from_millis(1);

    #[test]
    fn long_steps_are_followed_by_long_pauses_if_clients_are_active() {
        let start = Instant::from_nanos(1_000_000_000);
        for (is_busy, pause) in [(true, 36 * MILLI), (false, MILLI)] {
            let mut pace = Pace::starting(start);
            assert!(pace.is_due(start, is_busy));
            pace.rest(start, 5 * MILLI);
            // The step ended 4 ms later, when the next input was processed.
            let end = start + 4 * MILLI;
            assert!(!pace.is_due(start, is_busy) && !pace.is_due(end, is_busy));
            assert_eq!(pace.next_deadline(true), Some(end + pause));
            assert_eq!(pace.next_deadline(false), None);
            assert!(pace.is_due(end + pause, is_busy));
        }
    }
}
