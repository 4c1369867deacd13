//! A set of batch numbers. Most of them are consecutive, so it stores ranges and stays small.

use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(crate) struct BatchSet {
    /// The first and the last batch of each range. There is a gap after each range.
    ranges: BTreeMap<u64, u64>,
}

impl BatchSet {
    pub(crate) fn insert(&mut self, batch: u64) {
        let before = self.ranges.range(..=batch).next_back();
        let first = match before {
            Some((_, last)) if *last >= batch => return,
            Some((first, last)) if *last + 1 == batch => *first,
            _ => batch,
        };
        let last = self.ranges.remove(&(batch + 1)).unwrap_or(batch);
        self.ranges.insert(first, last);
    }

    /// The number of batches up to this one.
    pub(crate) fn count_until(&self, end: u64) -> u64 {
        let ranges = self.ranges.range(..=end);
        ranges.map(|(first, last)| end.min(*last) - first + 1).sum()
    }

    /// Removes the first batch if it is not after `end`.
    pub(crate) fn pop_until(&mut self, end: u64) -> Option<u64> {
        let entry = self.ranges.first_entry().filter(|entry| *entry.key() <= end)?;
        let (first, last) = entry.remove_entry();
        debug_assert!(first <= last, "no range is empty");
        if first < last {
            self.ranges.insert(first + 1, last);
        }
        Some(first)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn prop_it_has_the_same_batches_as_a_plain_set(batches in prop::collection::vec(1..50_u64, 0..60), end in 0..50_u64) {
            let mut set = BatchSet::default();
            batches.iter().for_each(|batch| set.insert(*batch));
            let plain: BTreeSet<u64> = batches.into_iter().collect();
            prop_assert_eq!(set.count_until(end), plain.range(..=end).count() as u64);
            let popped: Vec<u64> = std::iter::from_fn(|| set.pop_until(end)).collect();
            prop_assert_eq!(popped, plain.range(..=end).copied().collect::<Vec<_>>());
            prop_assert_eq!(set.count_until(u64::MAX), plain.range(end + 1..).count() as u64);
        }
    }
}
