//! Failure detector: suspects a peer whose silence is unusually long compared with its earlier heartbeats.

use std::collections::VecDeque;
use std::time::Duration;

use annulus_causality::Instant;

/// This node's judgement of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Liveness {
    /// This node heard from the peer recently.
    Alive,
    /// The peer has been silent for unusually long, or the connection to it broke.
    Suspect,
    /// The peer has been silent for so long that requests should not wait for it.
    Down,
}

impl Liveness {
    /// `alive`, `suspect` or `down`.
    pub fn as_str(self) -> &'static str {
        match self {
            Liveness::Alive => "alive",
            Liveness::Suspect => "suspect",
            Liveness::Down => "down",
        }
    }
}

impl std::fmt::Display for Liveness {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The time limits of a [`Detector`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// The interval between two messages of a peer.
    pub heartbeat: Duration,
    /// A peer that is silent for less than this is never suspected.
    pub suspect_floor: Duration,
    /// A peer that is silent for less than this is never considered down.
    pub down_floor: Duration,
}

impl Timing {
    /// Suspects after 3 heartbeats at the earliest, and considers down after 20: 1.5 s and 10 s at the default of 500 ms.
    pub fn of(heartbeat: Duration) -> Timing {
        Timing {
            heartbeat,
            suspect_floor: heartbeat * 3,
            down_floor: heartbeat * 20,
        }
    }
}

/// Number of intervals kept. They cover 32 s at the default heartbeat: enough for a stable mean, and short enough to adapt.
const WINDOW: usize = 64;
/// Phi is 8 at this many standard deviations above the mean: 1 false suspicion in 10⁸ normally distributed intervals.
const PHI_8: f64 = 5.612_001_243_305_505;
/// Phi is 16 at this many standard deviations above the mean.
const PHI_16: f64 = 8.222_082_216_130_437;

/// Phi accrual failure detector for one peer (Hayashibara et al., "The φ accrual failure detector", SRDS 2004).
///
/// Phi is −log₁₀ of the probability that a live peer stays silent for this long. The detector computes the instants at
/// which phi will cross its thresholds, so nothing has to be recomputed while time passes.
#[derive(Clone, Debug)]
pub struct Detector {
    timing: Timing,
    last: Instant,
    /// Whether `last` is the time of a message. If not, messages are expected since then.
    has_heard: bool,
    intervals: VecDeque<u64>,
    sum: u64,
    sum_of_squares: u128,
}

impl Detector {
    /// Starts to expect messages from a peer.
    pub fn new(timing: Timing, now: Instant) -> Self {
        Self {
            timing,
            last: now,
            has_heard: false,
            intervals: VecDeque::new(),
            sum: 0,
            sum_of_squares: 0,
        }
    }

    /// Records a message from the peer.
    pub fn heard(&mut self, now: Instant) {
        let interval = now.saturating_duration_since(self.last);
        self.last = self.last.max(now);
        // The wait for the first message includes the peer's time to connect, and extra messages come between heartbeats. Both would distort the mean.
        if !std::mem::replace(&mut self.has_heard, true) || interval < self.timing.heartbeat / 2 {
            return;
        }
        // Without this limit, one long silence would make the detector slow to suspect for half a minute.
        self.remember(nanos(interval.min(self.timing.suspect_floor * 2)));
    }

    /// When the peer was heard last, or since when messages are expected.
    pub fn last_heard(&self) -> Instant {
        self.last
    }

    /// Forgets all intervals and counts silence from `now`. Used when this node was paused or the connection was replaced.
    pub fn restart(&mut self, now: Instant) {
        *self = Self::new(self.timing, now);
    }

    /// The moment so many quarters of a heartbeat before `now`.
    pub(crate) fn quarters_before(&self, now: Instant, quarters: u32) -> Instant {
        Instant::from_nanos(now.nanos().saturating_sub(nanos(self.timing.heartbeat * quarters / 4)))
    }

    /// When the next heartbeat is overdue. Half of the time until the peer is suspect has passed then.
    pub(crate) fn late_at(&self) -> Instant {
        self.last + self.timing.suspect_floor / 2
    }

    /// When the peer becomes suspect if it stays silent: at phi 8, but not before [`Timing::suspect_floor`].
    pub fn suspect_at(&self) -> Instant {
        self.last + self.silence(PHI_8).max(self.timing.suspect_floor)
    }

    /// When the peer counts as down if it stays silent: at phi 16, but not before [`Timing::down_floor`].
    pub fn down_at(&self) -> Instant {
        self.last + self.silence(PHI_16).max(self.timing.down_floor)
    }

    /// The peer's liveness, judged only by its silence.
    pub fn liveness(&self, now: Instant) -> Liveness {
        match now {
            now if now >= self.down_at() => Liveness::Down,
            now if now >= self.suspect_at() => Liveness::Suspect,
            _ => Liveness::Alive,
        }
    }

    fn remember(&mut self, interval: u64) {
        if self.intervals.len() == WINDOW
            && let Some(oldest) = self.intervals.pop_front()
        {
            self.sum -= oldest;
            self.sum_of_squares -= square(oldest);
        }
        self.intervals.push_back(interval);
        self.sum += interval;
        self.sum_of_squares += square(interval);
        debug_assert!(
            square(self.sum) <= self.sum_of_squares * self.intervals.len() as u128,
            "both sums are over the same window"
        );
    }

    /// The mean interval plus this many standard deviations.
    fn silence(&self, deviations: f64) -> Duration {
        let heartbeat = nanos(self.timing.heartbeat);
        let (mean, deviation) = match self.intervals.len() as u64 {
            0 => (heartbeat, 0.0),
            count => {
                let mean = self.sum / count;
                let variance = (self.sum_of_squares / u128::from(count)).saturating_sub(square(mean));
                (mean, (variance as f64).sqrt())
            }
        };
        // Without a minimum, a perfectly regular peer would be suspected as soon as it is slightly late.
        let deviation = deviation.max(heartbeat as f64 / 4.0);
        Duration::from_nanos(mean.saturating_add((deviation * deviations) as u64))
    }
}

fn square(value: u64) -> u128 {
    u128::from(value) * u128::from(value)
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
