//! How fast the scrub reads.

use std::time::Duration;

/// While the scrub competes with clients, a node with little data checks it at its rate divided by this.
pub(super) const LEISURE: f64 = 16.0;
/// A node with more data is faster, so that it checks all of it within this time, if its rate allows that.
const DAY: Duration = Duration::from_secs(24 * 3600);

/// The bytes per second of a pass that takes a day, within these bounds.
pub(super) fn daily_rate(stored_bytes: u64, least: f64, most: f64) -> f64 {
    (stored_bytes as f64 / DAY.as_secs_f64()).clamp(least, most)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_data_is_checked_daily_if_the_rate_allows_it() {
        let limit = f64::from(4 << 20);
        let hours = |bytes: u64| (bytes as f64 / daily_rate(bytes, limit / LEISURE, limit) / 3600.0).round() as u64;
        assert_eq!([1 << 30, 100 << 30, 1 << 40].map(hours), [1, 24, 73]);
    }
}
