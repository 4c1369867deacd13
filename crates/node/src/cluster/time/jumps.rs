//! Remembers how the cluster's clock has jumped since this node started.
//!
//! **A version expires by the clock that gave it its timestamp**, as if that clock had never been set. If several clocks may have given the
//! timestamp, the earliest one counts. So a version can last longer than its `ttl`, but never ends early.

use annulus_causality::{Instant, MAX_CLOCK_STEP, MAX_SKEW};

use super::clocks::wall_millis;

/// Beyond this many former clocks, the two oldest count as one.
const MAX_FORMER: usize = 16;
const SKEW: u64 = MAX_SKEW.as_millis() as u64;

/// The wall clock between two jumps.
#[derive(Clone, Copy, Debug)]
struct Stretch {
    /// How far it is ahead of the monotonic clock, in milliseconds.
    offset: i64,
    /// The first and the last timestamp that it may have given.
    first: u64,
    last: u64,
}

#[derive(Debug, Default)]
pub(super) struct Jumps {
    former: Vec<Stretch>,
    /// The offset of the present clock, and its first timestamp. `None` at the start.
    present: Option<(i64, u64)>,
}

impl Jumps {
    /// Takes a better estimate of the present clock. That is no jump, so former clocks move with it.
    pub(super) fn correct(&mut self, agreed: i64) {
        let (offset, _) = self.present.get_or_insert((agreed, 0));
        let error = agreed.saturating_sub(std::mem::replace(offset, agreed));
        for stretch in &mut self.former {
            stretch.offset = stretch.offset.saturating_add(error);
        }
    }

    /// A clock was set, and the majority's now has this offset.
    pub(super) fn follow(&mut self, now: Instant, agreed: i64) {
        let (offset, first) = *self.present.get_or_insert((agreed, 0));
        if offset.abs_diff(agreed) <= MAX_CLOCK_STEP {
            return;
        }
        // Timestamps do not follow a small step back.
        let shown = wall_millis(offset, now);
        let near = self.former.iter().filter(|stretch| stretch.first <= shown + SKEW);
        let last = near.map(|stretch| stretch.last.min(shown + SKEW)).fold(shown, u64::max);
        self.former.push(Stretch { offset, first, last });
        self.present = Some((agreed, wall_millis(agreed, now)));
        if self.former.len() > MAX_FORMER {
            let (oldest, next) = (self.former.remove(0), &mut self.former[0]);
            *next = Stretch {
                offset: oldest.offset.min(next.offset),
                first: oldest.first.min(next.first),
                last: oldest.last.max(next.last),
            };
        }
    }

    /// By how many milliseconds the clock has jumped ahead since it gave this timestamp.
    pub(super) fn since(&self, now: Instant, stamp: u64) -> i64 {
        let Some((offset, first)) = self.present.filter(|_| !self.former.is_empty()) else {
            return 0;
        };
        let last = wall_millis(offset, now) + SKEW;
        // Peers follow a jump a little earlier or later, so their timestamps can be between two stretches.
        let rank = |stretch: &Stretch| {
            let distance = stretch.first.saturating_sub(stamp) + stamp.saturating_sub(stretch.last);
            (distance, stretch.offset)
        };
        let (_, then) = self
            .former
            .iter()
            .map(rank)
            .fold(rank(&Stretch { offset, first, last }), Ord::min);
        offset.saturating_sub(then)
    }

    /// The least and the greatest result of [`Jumps::since`].
    pub(super) fn bounds(&self) -> (i64, i64) {
        let present = self.present.map_or(0, |(offset, _)| offset);
        let jumps = self.former.iter().map(|stretch| present.saturating_sub(stretch.offset));
        jumps.fold((0, 0), |(least, most), jump| (least.min(jump), most.max(jump)))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use annulus_causality::HybridClock;
    use proptest::prelude::*;

    use super::*;

    const NOON: i64 = 1_800_000_000_000;

    fn at(seconds: u64) -> Instant {
        Instant::ZERO + Duration::from_secs(seconds)
    }

    #[test]
    fn each_timestamp_belongs_to_its_own_clock() {
        let mut jumps = Jumps::default();
        for (second, ahead) in [(0, 0), (100, 3_600_000), (200, -600_000)] {
            jumps.follow(at(second), NOON + ahead);
        }
        let since = |stamp: i64| jumps.since(at(210), (NOON + stamp) as u64);
        assert_eq!(
            [since(99_000), since(3_750_000), since(-395_000)],
            [-600_000, -4_200_000, 0]
        );
        assert_eq!(jumps.bounds(), (-4_200_000, 0));
    }

    proptest! {
        #[test]
        fn no_version_ends_early(steps in prop::collection::vec((1..90u64, -4..=4i64, 0..3u32), 1..40)) {
            let (mut jumps, mut clock, mut written) = (Jumps::default(), HybridClock::new(), Vec::new());
            let (mut second, mut offset) = (0, NOON);
            jumps.follow(at(second), offset);
            for (pause, size, scale) in steps {
                second += pause;
                offset += size * 1000 * 20i64.pow(scale);
                jumps.follow(at(second), offset);
                written.push((clock.now(wall_millis(offset, at(second))).millis, offset));
                for (stamp, then) in &written {
                    prop_assert!(jumps.since(at(second), *stamp) >= offset - then);
                }
            }
        }
    }
}
