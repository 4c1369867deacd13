//! Sorts slices and fills B-trees with little code to compile for each use.
//!
//! The standard library compiles its whole sort again for each comparison, and for each `collect` into a `BTreeMap` or `BTreeSet`. In the
//! node, those copies would be a fifth of the code.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

/// Slices up to this length are sorted by insertion, which allocates nothing.
const SHORT: usize = 20;

/// Stable sorts. All uses share the code for long slices, which is slower than that of the standard library.
pub trait Order<T> {
    /// Like [`slice::sort_by`].
    fn order_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    /// Like [`slice::sort_by_key`].
    fn order_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        self.order_by(|one, other| key(one).cmp(&key(other)));
    }

    /// Like [`slice::sort`].
    fn order(&mut self)
    where
        T: Ord,
    {
        self.order_by(T::cmp);
    }
}

impl<T> Order<T> for [T] {
    fn order_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        if self.len() > SHORT {
            let swaps = swaps(self.len(), &mut |one, other| compare(&self[one], &self[other]));
            for (place, from) in swaps.into_iter().enumerate() {
                self.swap(place, from);
            }
            return;
        }
        for next in 1..self.len() {
            let mut place = next;
            while place > 0 && compare(&self[place], &self[place - 1]).is_lt() {
                self.swap(place, place - 1);
                place -= 1;
            }
        }
    }
}

/// For each place in turn, the place to swap it with.
#[inline(never)]
fn swaps(length: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    let mut sources: Vec<usize> = (0..length).collect();
    sources.sort_by(|one, other| compare(*one, *other));
    for place in 0..length {
        // An earlier swap has moved the item from there to the place that it names.
        while sources[place] < place {
            sources[place] = sources[sources[place]];
        }
    }
    sources
}

/// Collects into B-trees without a sort.
pub trait Gather: Iterator + Sized {
    /// Like [`Iterator::collect`], but inserts one item after the other.
    fn gather<C: Tree<Self::Item>>(self) -> C {
        let mut tree = C::default();
        for item in self {
            tree.add(item);
        }
        tree
    }
}

impl<I: Iterator> Gather for I {}

/// What [`Gather::gather`] can fill.
pub trait Tree<T>: Default {
    /// Inserts an item. In a map, a later value replaces an earlier one.
    fn add(&mut self, item: T);
}

impl<T: Ord> Tree<T> for BTreeSet<T> {
    fn add(&mut self, item: T) {
        self.insert(item);
    }
}

impl<K: Ord, V> Tree<(K, V)> for BTreeMap<K, V> {
    fn add(&mut self, (key, value): (K, V)) {
        self.insert(key, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_are_those_of_the_standard_library() {
        for length in (0..3 * SHORT).chain([1000]) {
            for step in 0..50 {
                let items: Vec<_> = (0..length).map(|at| ((at * at + at * step) % (step + 7), at)).collect();
                let (mut ours, mut theirs) = (items.clone(), items.clone());
                ours.order_by_key(|(key, _)| *key);
                theirs.sort_by_key(|(key, _)| *key);
                assert_eq!(ours, theirs);
                let gathered: BTreeMap<_, _> = items.iter().copied().gather();
                assert_eq!(gathered, BTreeMap::from_iter(items));
            }
        }
    }
}
