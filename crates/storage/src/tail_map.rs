//! An ordered map that usually has few entries, but may get millions.

use std::collections::BTreeMap;
use std::ops::{Bound, RangeBounds, RangeInclusive};

/// The tail has room for so many entries at first.
const FIRST_TAIL: usize = 16;

/// A longer tail moves to the tree, so that no operation has to shift many entries.
const LONGEST_TAIL: usize = 64;

/// Keeps its greatest keys in a vector. A small map is then one block of memory, and misses the processor's cache less often than a tree.
#[derive(Clone, Debug)]
pub(crate) struct TailMap<K, V> {
    tree: BTreeMap<K, V>,
    /// Sorted, and greater than all keys of the tree.
    tail: Vec<(K, V)>,
}

impl<K, V> Default for TailMap<K, V> {
    fn default() -> Self {
        TailMap {
            tree: BTreeMap::new(),
            tail: Vec::new(),
        }
    }
}

impl<K: Copy + Ord, V: Copy> TailMap<K, V> {
    pub(crate) fn len(&self) -> usize {
        self.tree.len() + self.tail.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the value that the key had.
    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        if self.tail.len() == LONGEST_TAIL {
            self.tree.extend(self.tail.drain(..));
        }
        let is_for_tree = match self.tail.first() {
            Some((first, _)) => key < *first && !self.tree.is_empty(),
            None => self.tree.last_key_value().is_some_and(|(last, _)| key <= *last),
        };
        if is_for_tree {
            return self.tree.insert(key, value);
        }
        if self.tail.is_empty() {
            self.tail.reserve(FIRST_TAIL);
        }
        // From the end, because the entries after the new one have to move anyway.
        match self.tail.iter().rposition(|(other, _)| *other <= key) {
            Some(at) if self.tail[at].0 == key => return Some(std::mem::replace(&mut self.tail[at].1, value)),
            before => self.tail.insert(before.map_or(0, |at| at + 1), (key, value)),
        }
        None
    }

    /// The entries with these keys, in ascending order.
    pub(crate) fn range(&self, keys: impl RangeBounds<K>) -> impl DoubleEndedIterator<Item = (K, V)> {
        let tail = self.tail[self.in_tail(&keys)].iter().copied();
        self.tree.range(keys).map(|(key, value)| (*key, *value)).chain(tail)
    }

    /// Removes the entries in this range whose values match, and passes these values to `removed`.
    pub(crate) fn remove_if(
        &mut self,
        keys: RangeInclusive<K>,
        matches: impl Fn(&V) -> bool,
        mut removed: impl FnMut(V),
    ) {
        if !self.tree.is_empty() {
            let of_tree = self.tree.extract_if(keys.clone(), |_, value| matches(value));
            of_tree.for_each(|(_, value)| removed(value));
        }
        let of_tail = self
            .tail
            .extract_if(.., |(key, value)| keys.contains(key) && matches(value));
        of_tail.for_each(|(_, value)| removed(value));
    }

    /// Where the tail has these keys.
    fn in_tail(&self, keys: &impl RangeBounds<K>) -> std::ops::Range<usize> {
        let (from_start, until_end) = (
            (keys.start_bound(), Bound::Unbounded),
            (Bound::Unbounded, keys.end_bound()),
        );
        let start = self.tail.partition_point(|(key, _)| !from_start.contains(key));
        start..self.tail.partition_point(|(key, _)| until_end.contains(key))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[derive(Clone, Debug)]
    enum Step {
        /// Inserts so many ascending keys, beginning this far before the next one.
        Insert { back: u32, count: u32 },
        /// Removes the values that this number divides.
        Remove { from: u32, more: u32, divisor: u32 },
    }

    fn step() -> impl Strategy<Value = Step> {
        let back = prop_oneof![Just(0), 0..4_u32, 0..300_u32];
        prop_oneof![
            (back, 1..100_u32).prop_map(|(back, count)| Step::Insert { back, count }),
            (0..400_u32, 0..200_u32, 1..4_u32).prop_map(|(from, more, divisor)| Step::Remove { from, more, divisor }),
        ]
    }

    proptest! {
        #[test]
        fn prop_it_has_the_same_entries_as_a_tree(steps in prop::collection::vec(step(), 0..20), from in 0..400_u32, more in 0..200_u32) {
            let (mut map, mut tree, mut next) = (TailMap::default(), BTreeMap::new(), 0_u32);
            for (number, step) in (0..).zip(steps) {
                match step {
                    Step::Insert { back, count } => {
                        let first = next.saturating_sub(back);
                        for key in first..first + count {
                            prop_assert_eq!(map.insert(key, key + number), tree.insert(key, key + number));
                        }
                        next = next.max(first + count);
                    }
                    Step::Remove { from, more, divisor } => {
                        let mut removed = Vec::new();
                        map.remove_if(from..=from + more, |value| value % divisor == 0, |value| removed.push(value));
                        let expected = tree.extract_if(from..=from + more, |_, value| *value % divisor == 0);
                        prop_assert_eq!(removed, Vec::from_iter(expected.map(|(_, value)| value)));
                    }
                }
                prop_assert_eq!(map.len(), tree.len());
                let (first, last) = (Bound::Included(from), from + more);
                for keys in [(Bound::Unbounded, Bound::Unbounded), (first, Bound::Included(last)), (first, Bound::Excluded(last))] {
                    prop_assert!(map.range(keys).eq(tree.range(keys).map(|(key, value)| (*key, *value))));
                }
            }
        }
    }
}
