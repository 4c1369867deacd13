//! When a leader may end a value that has a `ttl`. Such a value can be a lock, so it must never end early.
//!
//! **The rule.** A value ends once the leader's monotonic clock has timed its whole `ttl`: from the write, or from the election if another leader
//! has written it. So that elections cannot prolong it for ever, it also ends [`MAX_SKEW`] after its expiry. That is judged by the earliest wall clock
//! of this term, or by the one that has written the value. So a clock that jumps ahead ends nothing.

use std::time::Duration;

use annulus_causality::{Instant, MAX_CLOCK_STEP, MAX_SKEW, Version};
use annulus_mutants::{Mutant, planted};

use crate::settings::Now;

/// A leader's clock.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timer {
    /// The election, or the last jump of the wall clock.
    since: Instant,
    /// The last revision before that. Later values have times of this clock.
    revision: u64,
    /// How far the wall clock has been ahead of the monotonic one since then, in milliseconds.
    offset: i64,
    /// The least `offset` in this term.
    least_offset: i64,
}

impl Timer {
    /// The timer for now. `revision` is the last one that was given.
    pub(super) fn follow(before: Option<Timer>, now: Now, revision: u64) -> Timer {
        debug_assert!(before.is_none_or(|timer| timer.revision <= revision), "revisions rise");
        let offset = i64::try_from(now.wall_millis).unwrap_or(i64::MAX) - millis(now.monotonic);
        match before {
            Some(timer) if timer.offset.abs_diff(offset) <= MAX_CLOCK_STEP => timer,
            _ => Timer {
                since: now.monotonic,
                revision,
                offset,
                least_offset: before.map_or(offset, |timer| timer.least_offset.min(offset)),
            },
        }
    }

    /// The time of a write, in milliseconds since the Unix epoch.
    pub(super) fn wall_millis(self, now: Instant) -> u64 {
        u64::try_from(millis(now).saturating_add(self.offset)).unwrap_or(0)
    }

    /// When a value may end. `None` if it has no `ttl`. `jump` is how far the clock has jumped ahead since the write.
    pub(super) fn end_of(self, version: &Version, jump: i64) -> Option<Instant> {
        debug_assert!(self.least_offset <= self.offset, "a jump ahead must end nothing");
        // The time of the write was rounded down.
        let expires = version.expires?.saturating_add(1);
        let when = |offset: i64| {
            let millis = i64::try_from(expires).unwrap_or(i64::MAX).saturating_sub(offset);
            Instant::ZERO + Duration::from_millis(u64::try_from(millis).unwrap_or(0))
        };
        if version.revision.is_some_and(|revision| revision.get() > self.revision) || planted(Mutant::LockEndsEarly) {
            return Some(when(self.offset));
        }
        let ttl = Duration::from_millis(expires.saturating_sub(version.modified.millis));
        Some((self.since + ttl).min(when(self.least_offset.min(self.offset.saturating_sub(jump))) + MAX_SKEW))
    }
}

fn millis(instant: Instant) -> i64 {
    (instant.nanos() / 1_000_000) as i64
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU64;

    use annulus_causality::Timestamp;

    use super::*;

    const NOON: u64 = 1_800_000_000_000;

    fn at(seconds: u64) -> Instant {
        Instant::ZERO + Duration::from_secs(seconds)
    }

    fn timer(before: Option<Timer>, seconds: u64, wall_millis: u64, revision: u64) -> Timer {
        Timer::follow(
            before,
            Now {
                monotonic: at(seconds),
                wall_millis,
            },
            revision,
        )
    }

    /// The second in which a lock ends that has got revision 7 at noon.
    fn end(timer: Timer, ttl_seconds: u64) -> u64 {
        let modified = Timestamp {
            millis: NOON,
            logical: 0,
        };
        let mut lock = Version::new("".into(), None, Vec::new(), modified, Some(NOON + 1000 * ttl_seconds));
        lock.revision = NonZeroU64::new(7);
        timer.end_of(&lock, 0).expect("a lock ends").nanos() / 1_000_000_000
    }

    #[test]
    fn own_value_ends_after_its_ttl() {
        assert_eq!(end(timer(None, 100, NOON, 6), 30), 130);
    }

    #[test]
    fn election_restarts_the_ttl_but_adds_at_most_a_minute() {
        assert_eq!(end(timer(None, 100, NOON + 20_000, 7), 30), 130);
        assert_eq!(end(timer(None, 1000, NOON + 500_000, 7), 600), 1160);
    }

    #[test]
    fn clock_that_jumps_ahead_ends_nothing() {
        let elected = timer(None, 100, NOON, 6);
        assert_eq!(end(timer(Some(elected), 110, NOON + 3_600_000, 7), 30), 140);
    }
}
