//! Monotonic instants for deadlines, and hybrid logical timestamps for writes. Callers pass the current time in.

use std::fmt;
use std::ops::Add;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::codec::{DecodeError, Reader, put_varint};

/// A node's [`HybridClock`] ignores timestamps that are further ahead of the node's wall clock than this.
///
/// Without this limit, one clock that runs far ahead would pull all others with it.
pub const MAX_SKEW: Duration = Duration::from_secs(60);

/// If the wall clock and the monotonic one drift apart by more than so many milliseconds, the wall clock has jumped.
pub const MAX_CLOCK_STEP: u64 = 500;

/// Monotonic nanoseconds since the process started.
///
/// Pure code never reads a clock. Its caller passes the time in, so that a simulator can run years in minutes.
///
/// ```
/// use annulus_causality::Instant;
/// use std::time::Duration;
///
/// let deadline = Instant::ZERO + Duration::from_millis(750);
/// assert_eq!(deadline.saturating_duration_since(Instant::ZERO), Duration::from_millis(750));
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Instant(u64);

impl Instant {
    /// The start of the process.
    pub const ZERO: Self = Self(0);
    /// Later than every deadline: 584 years after the process started.
    pub const FAR_FUTURE: Self = Self(u64::MAX);

    /// The instant `nanos` nanoseconds after the process started.
    pub const fn from_nanos(nanos: u64) -> Self {
        Self(nanos)
    }

    /// Nanoseconds since the process started.
    pub const fn nanos(self) -> u64 {
        self.0
    }

    /// The time since `earlier`, or zero if `earlier` is later.
    pub const fn saturating_duration_since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }

    /// `self + duration`, or `None` if that is later than [`Instant::FAR_FUTURE`].
    pub fn checked_add(self, duration: Duration) -> Option<Self> {
        let nanos = u64::try_from(duration.as_nanos()).ok()?;
        self.0.checked_add(nanos).map(Self)
    }
}

impl Add<Duration> for Instant {
    type Output = Self;

    /// Saturates at [`Instant::FAR_FUTURE`], so a timeout that is too long to represent never fires.
    fn add(self, duration: Duration) -> Self {
        self.checked_add(duration).unwrap_or(Self::FAR_FUTURE)
    }
}

/// A timestamp of a [`HybridClock`]: wall-clock milliseconds since the Unix epoch, and a counter within the millisecond.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Timestamp {
    /// Milliseconds since the Unix epoch. It may be ahead of the wall clock.
    pub millis: u64,
    /// Orders timestamps with the same `millis`.
    pub logical: u16,
}

impl Timestamp {
    /// Whether it is more than [`MAX_SKEW`] ahead of this wall-clock time (milliseconds since the Unix epoch).
    pub fn is_too_far(self, wall_millis: u64) -> bool {
        u128::from(self.millis) > u128::from(wall_millis) + MAX_SKEW.as_millis()
    }

    /// The next timestamp. The greatest one is its own successor.
    fn successor(self) -> Self {
        match self.logical.checked_add(1) {
            Some(logical) => Self { logical, ..self },
            None if self.millis == u64::MAX => self,
            None => Self {
                millis: self.millis + 1,
                logical: 0,
            },
        }
    }

    /// Appends the encoding: two varints.
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.millis);
        put_varint(out, u64::from(self.logical));
    }

    /// Reads the encoding of [`Timestamp::encode`].
    pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let millis = reader.varint("timestamp")?;
        let logical = reader.varint("timestamp")?;
        let logical = u16::try_from(logical).map_err(|_| reader.malformed("timestamp"))?;
        Ok(Self { millis, logical })
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.millis, self.logical)
    }
}

/// A timestamp was more than [`MAX_SKEW`] ahead, and the clock ignored it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the timestamp {stamp} is {} ms ahead of this node's clock ({wall_millis}), more than the {} ms allowed",
    .stamp.millis.saturating_sub(*.wall_millis), MAX_SKEW.as_millis())]
pub struct SkewError {
    /// The refused timestamp.
    pub stamp: Timestamp,
    /// This node's wall-clock time.
    pub wall_millis: u64,
}

/// Produces timestamps that follow the wall clock and always increase (Kulkarni et al., "Logical Physical Clocks", 2014).
///
/// There is one exception: see [`HybridClock::now`].
///
/// ```
/// use annulus_causality::{HybridClock, Timestamp};
///
/// let mut clock = HybridClock::new();
/// let first = clock.now(1_000);
/// clock.observe(1_000, Timestamp { millis: 1_500, logical: 3 }).expect("half a second ahead is allowed");
/// assert!(clock.now(1_000) > Timestamp { millis: 1_500, logical: 3 });
/// assert_eq!(first, Timestamp { millis: 1_000, logical: 0 });
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HybridClock {
    /// The greatest timestamp produced or observed.
    last: Option<Timestamp>,
}

impl HybridClock {
    /// A clock that has not produced or observed a timestamp.
    pub fn new() -> Self {
        Self::default()
    }

    /// A clock whose next timestamp is later than `last`. A restarted node passes its previous run's last timestamp.
    pub fn continuing(last: Option<Timestamp>) -> Self {
        Self { last }
    }

    /// The last timestamp produced or observed, if any.
    pub fn last(&self) -> Option<Timestamp> {
        self.last
    }

    /// A timestamp greater than all produced or observed before, and not earlier than the wall clock (milliseconds
    /// since the Unix epoch).
    ///
    /// If the wall clock was set back by more than [`MAX_SKEW`], timestamps go back with it. Otherwise other nodes
    /// would refuse them.
    pub fn now(&mut self, wall_millis: u64) -> Timestamp {
        let wall = Timestamp {
            millis: wall_millis,
            logical: 0,
        };
        let stamp = match self.last {
            Some(last) if last >= wall && !last.is_too_far(wall_millis) => last.successor(),
            _ => wall,
        };
        debug_assert!(stamp >= wall, "a timestamp is never behind the wall clock");
        self.last = Some(stamp);
        stamp
    }

    /// Records another node's timestamp. Every later [`HybridClock::now`] returns a greater one.
    ///
    /// # Errors
    /// [`SkewError`] if the timestamp is more than [`MAX_SKEW`] ahead of `wall_millis`. The clock does not change.
    pub fn observe(&mut self, wall_millis: u64, stamp: Timestamp) -> Result<(), SkewError> {
        if stamp.is_too_far(wall_millis) {
            return Err(SkewError { stamp, wall_millis });
        }
        let last = self.last.filter(|last| !last.is_too_far(wall_millis));
        self.last = last.max(Some(stamp));
        Ok(())
    }
}
