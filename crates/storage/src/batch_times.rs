//! When batches were committed. Times of old batches are less precise, so that a year needs only some kilobytes.

/// Batches that follow each other within this many milliseconds share a time.
const PRECISION_MS: u64 = 50;
/// A time may be wrong by this part of its age.
const PRECISION_OF_AGE: u64 = 32;
/// At least so many times are added before old ones are dropped.
const SPARE: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct BatchTimes {
    /// Batches and when they were committed, in milliseconds since the Unix epoch. Those between two entries have the time of the first.
    times: Vec<(u64, u64)>,
    /// How many times were left when some were last dropped.
    kept: usize,
}

impl BatchTimes {
    /// Notes the time of the next batch.
    pub(crate) fn note(&mut self, batch: u64, wall_ms: u64) {
        debug_assert!(self.times.last().is_none_or(|last| last.0 < batch), "batches rise");
        let last = self.times.last().and_then(|&(_, last)| wall_ms.checked_sub(last));
        if last.is_some_and(|ago| ago < PRECISION_MS) {
            return;
        }
        self.times.push((batch, wall_ms));
        if self.times.len() > 2 * self.kept + SPARE {
            self.drop_some(wall_ms);
        }
    }

    fn drop_some(&mut self, now_ms: u64) {
        let mut last = None;
        self.times.retain(|&(_, time)| {
            let precision = now_ms.saturating_sub(time) / PRECISION_OF_AGE;
            let is_kept = last.is_none_or(|last: u64| time.abs_diff(last) >= precision);
            if is_kept {
                last = Some(time);
            }
            is_kept
        });
        self.kept = self.times.len();
    }

    /// When a batch was committed, or a little earlier. `None` if it is older than all that were noted.
    pub(crate) fn of(&self, batch: u64) -> Option<u64> {
        let after = self.times.partition_point(|&(noted, _)| noted <= batch);
        Some(self.times.get(after.checked_sub(1)?)?.1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_precise_enough_and_few() {
        let mut times = BatchTimes::default();
        assert_eq!(times.of(1), None);
        // A batch every 20 ms for a day.
        let end = 24 * 3600 * 50;
        (1..=end).for_each(|batch| times.note(batch, 20 * batch));
        assert!(times.times.len() < 1500, "{} times", times.times.len());
        for age in [0, 1, 50, 5_000, 500_000, end - 1] {
            let (batch, age_ms) = (end - age, 20 * age);
            let error = 20 * batch - times.of(batch).expect("it was noted");
            assert!(
                error <= PRECISION_MS + age_ms / PRECISION_OF_AGE,
                "{error} ms at an age of {age_ms} ms"
            );
        }
    }

    #[test]
    fn a_clock_that_is_set_back_does_not_hide_later_batches() {
        let mut times = BatchTimes::default();
        times.note(1, 3_600_000);
        times.note(2, 1000);
        times.note(3, 1500);
        assert_eq!(
            [1, 2, 3, 4].map(|batch| times.of(batch)),
            [3_600_000, 1000, 1500, 1500].map(Some)
        );
    }
}
