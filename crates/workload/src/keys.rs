//! Chooses the next key of a benchmark, with a uniform or a zipf distribution.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use rand::{Rng, RngExt};
use xxhash_rust::xxh3::xxh3_64;

use crate::mix::Workload;

/// YCSB draws from this many ranks, and hashes them onto the keys. So about half of all requests are spread evenly.
const RANKS: u64 = 10_000_000_000;

/// How often each key is chosen.
#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Distribution {
    /// Every key is equally likely.
    Uniform,
    /// The k-th key is chosen in proportion to 1/k^S.
    Zipf,
}

enum Choice {
    Uniform,
    Zipf(Zipf),
    /// Frequent keys have random places among all others.
    Scattered(Zipf),
    /// The newest key is the most frequent one. The range grows with each insert.
    Latest {
        skew: f64,
    },
}

/// The keys of a benchmark. All its clients share them.
pub struct Keys {
    choice: Choice,
    /// The number of keys at the start.
    count: u64,
    inserts: Mutex<Inserts>,
}

#[derive(Default)]
struct Inserts {
    begun: u64,
    /// The indexes of those in progress.
    open: BTreeSet<u64>,
}

impl Keys {
    /// `skew` is the exponent of a zipf distribution.
    pub fn new(distribution: Distribution, count: u64, skew: f64) -> Self {
        match distribution {
            Distribution::Uniform => Self::with(Choice::Uniform, count),
            Distribution::Zipf => Self::with(Choice::Zipf(Zipf::new(count, skew)), count),
        }
    }

    /// Keys that are chosen as in this workload.
    pub fn of(workload: Workload, count: u64, skew: f64) -> Self {
        match workload {
            Workload::D => Self::with(Choice::Latest { skew }, count),
            _ => Self::with(Choice::Scattered(Zipf::new(RANKS, skew)), count),
        }
    }

    fn with(choice: Choice, count: u64) -> Self {
        let inserts = Mutex::default();
        Self { choice, count, inserts }
    }

    /// The index of the next key, from 0.
    pub fn next(&self, random: &mut impl Rng) -> u64 {
        match &self.choice {
            Choice::Uniform => random.random_range(0..self.count),
            Choice::Zipf(zipf) => zipf.next(random) - 1,
            Choice::Scattered(zipf) => xxh3_64(&zipf.next(random).to_le_bytes()) % self.count,
            Choice::Latest { skew } => {
                let inserts = self.inserts();
                let written = inserts
                    .open
                    .first()
                    .copied()
                    .unwrap_or(self.count.saturating_add(inserts.begun));
                drop(inserts);
                written - Zipf::new(written, *skew).next(random)
            }
        }
    }

    /// The index of a new key. [`Keys::next`] chooses neither it nor later ones before [`Keys::end_insert`].
    pub fn begin_insert(&self) -> u64 {
        let mut inserts = self.inserts();
        let index = self.count.saturating_add(inserts.begun);
        inserts.begun += 1;
        inserts.open.insert(index);
        index
    }

    /// The write of this new key has ended.
    pub fn end_insert(&self, index: u64) {
        self.inserts().open.remove(&index);
    }

    /// The number of keys, with all that were inserted or are being inserted.
    pub fn count(&self) -> u64 {
        self.count + self.inserts().begun
    }

    fn inserts(&self) -> MutexGuard<'_, Inserts> {
        self.inserts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The name of a key. The ring hashes names, so frequent keys do not end up in the same partition.
pub fn name(index: u64) -> String {
    format!("key-{index:010}")
}

/// Draws from a zipf distribution by rejection-inversion. It needs no table, and about 1.1 tries per number.
///
/// W. Hörmann, G. Derflinger, "Rejection-inversion to generate variates from monotone discrete distributions",
/// ACM TOMACS 6 (1996).
struct Zipf {
    count: f64,
    skew: f64,
    /// The integral of the density at the left and right end, and the width within which no test is needed.
    left: f64,
    right: f64,
    accepted: f64,
}

impl Zipf {
    fn new(count: u64, skew: f64) -> Self {
        let mut zipf = Self {
            count: count as f64,
            skew,
            left: 0.0,
            right: 0.0,
            accepted: 0.0,
        };
        zipf.left = zipf.integral(1.5) - 1.0;
        zipf.right = zipf.integral(zipf.count + 0.5);
        zipf.accepted = 2.0 - zipf.inverse(zipf.integral(2.5) - zipf.density(2.0));
        zipf
    }

    /// A number from 1 to `count`.
    fn next(&self, random: &mut impl Rng) -> u64 {
        loop {
            let area = self.right + random.random::<f64>() * (self.left - self.right);
            let point = self.inverse(area);
            let number = point.round().clamp(1.0, self.count);
            if number - point <= self.accepted || area >= self.integral(number + 0.5) - self.density(number) {
                return number as u64;
            }
        }
    }

    fn density(&self, x: f64) -> f64 {
        (-self.skew * x.ln()).exp()
    }

    fn integral(&self, x: f64) -> f64 {
        let log = x.ln();
        log * exp_m1_over((1.0 - self.skew) * log)
    }

    fn inverse(&self, area: f64) -> f64 {
        // Rounding errors could give a value below the domain of the logarithm.
        let t = (area * (1.0 - self.skew)).max(-1.0);
        (area * ln_1p_over(t)).exp()
    }
}

/// (e^t − 1)/t, also for t near 0, which occurs if the skew is 1.
fn exp_m1_over(t: f64) -> f64 {
    if t.abs() > 1e-8 { t.exp_m1() / t } else { 1.0 + t / 2.0 }
}

/// ln(1 + t)/t, also for t near 0.
fn ln_1p_over(t: f64) -> f64 {
    if t.abs() > 1e-8 { t.ln_1p() / t } else { 1.0 - t / 2.0 }
}

#[cfg(test)]
mod tests {
    use rand::{SeedableRng, rngs::StdRng};

    use super::*;

    /// The probability of each number, computed directly from the definition.
    fn probabilities(count: u64, skew: f64) -> Vec<f64> {
        let weights: Vec<f64> = (1..=count).map(|k| (k as f64).powf(-skew)).collect();
        let total: f64 = weights.iter().sum();
        weights.into_iter().map(|weight| weight / total).collect()
    }

    #[test]
    fn zipf_frequencies_match_the_definition() {
        const DRAWS: usize = 200_000;
        for (count, skew) in [(1, 0.99), (2, 1.0), (10, 0.5), (100, 0.99), (1000, 1.0), (50, 2.5)] {
            let (zipf, mut random) = (Zipf::new(count, skew), StdRng::seed_from_u64(7));
            let mut drawn = vec![0_u32; count as usize];
            for _ in 0..DRAWS {
                drawn[zipf.next(&mut random) as usize - 1] += 1;
            }
            for (index, probability) in probabilities(count, skew).into_iter().enumerate() {
                let expected = probability * DRAWS as f64;
                let tolerance = 6.0 * (expected * (1.0 - probability)).sqrt() + 1.0;
                let deviation = (f64::from(drawn[index]) - expected).abs();
                assert!(
                    deviation <= tolerance,
                    "count {count}, skew {skew}, number {}: {deviation}",
                    index + 1
                );
            }
        }
    }

    #[test]
    fn the_newest_keys_are_read_only_once_they_are_written() {
        let (keys, mut random) = (Keys::of(Workload::D, 10, 0.99), StdRng::seed_from_u64(7));
        let mut newest = || (0..1000).map(|_| keys.next(&mut random)).max();
        let (first, second) = (keys.begin_insert(), keys.begin_insert());
        keys.end_insert(second);
        assert_eq!(newest(), Some(9));
        keys.end_insert(first);
        assert_eq!(newest(), Some(11));
    }

    #[test]
    fn the_oldest_keys_are_still_read_after_inserts() {
        let (keys, mut random) = (Keys::of(Workload::D, 10, 0.99), StdRng::seed_from_u64(7));
        (0..10).for_each(|_| keys.end_insert(keys.begin_insert()));
        let drawn: BTreeSet<u64> = (0..10_000).map(|_| keys.next(&mut random)).collect();
        assert!(drawn.into_iter().eq(0..20));
    }

    #[test]
    fn scattered_draws_cover_exactly_the_range() {
        let (keys, mut random) = (Keys::of(Workload::A, 30, 0.99), StdRng::seed_from_u64(7));
        let drawn: BTreeSet<u64> = (0..10_000).map(|_| keys.next(&mut random)).collect();
        assert!(drawn.into_iter().eq(0..30));
    }

    /// YCSB divides by 26.469, the sum of the weights of all its ranks.
    #[test]
    fn the_most_frequent_key_has_the_share_that_it_has_in_ycsb() {
        let (keys, mut random) = (Keys::of(Workload::A, 100_000, 0.99), StdRng::seed_from_u64(7));
        let mut drawn = vec![0_u32; 100_000];
        (0..100_000).for_each(|_| drawn[keys.next(&mut random) as usize] += 1);
        let most = drawn.into_iter().fold(0, u32::max);
        assert!((3600..3950).contains(&most), "{most}");
    }

    #[test]
    fn uniform_draws_cover_exactly_the_range() {
        let (keys, mut random) = (Keys::new(Distribution::Uniform, 3, 0.99), StdRng::seed_from_u64(7));
        let mut drawn = [false; 3];
        for _ in 0..1000 {
            drawn[keys.next(&mut random) as usize] = true;
        }
        assert_eq!(drawn, [true; 3]);
    }
}
