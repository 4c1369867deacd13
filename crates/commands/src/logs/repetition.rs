//! Limits repeated log lines, so that no client, peer or disk can fill the log. Every event passes through here, also those of libraries.
//!
//! In each minute, the same line is logged a few times, and one place in the code logs a limited number of lines. The others are counted,
//! and the next minute begins with their number.

use std::collections::HashMap;
use std::fmt::{Debug, Write as _};
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use tracing::callsite::Identifier;
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

const INTERVAL: Duration = Duration::from_secs(60);

/// How often the same line is logged in an interval. A node that goes and comes back twice is worth four lines.
const SAME_LINE: u32 = 3;

/// Lines that one place in the code may log in an interval. Lines can differ in an address, or in what somebody has sent.
const SAME_PLACE: u32 = 60;

/// The summary shows at most this much of a line.
const SHOWN_BYTES: usize = 200;

/// The engine's library advises this for each of its trees at every start, on any machine with many processors. It names no option of ours.
const CACHE_ADVICE: &str = "Cache shard capacity is less than 1 MB";

/// A layer that drops repeated events.
pub(super) struct Repetition(Mutex<Interval<Identifier>>);

/// What was logged in one interval. `P` identifies a place in the code.
#[derive(Debug)]
struct Interval<P> {
    began: Instant,
    by_line: HashMap<u64, u32>,
    by_place: HashMap<P, Repeats>,
}

#[derive(Debug, Default)]
struct Repeats {
    logged: u32,
    held_back: u64,
    /// The last line that was held back.
    last: String,
}

impl Repetition {
    pub(super) fn new() -> Repetition {
        Repetition(Mutex::new(Interval::begin(Instant::now())))
    }
}

impl<P: Eq + Hash> Interval<P> {
    fn begin(now: Instant) -> Interval<P> {
        Interval {
            began: now,
            by_line: HashMap::new(),
            by_place: HashMap::new(),
        }
    }

    /// Begins the next interval if this one is over. Returns the number of lines that each place has held back, and the last of them.
    fn end_if_over(&mut self, now: Instant) -> Vec<(u64, String)> {
        if now.saturating_duration_since(self.began) < INTERVAL {
            return Vec::new();
        }
        let ended = std::mem::replace(self, Interval::begin(now));
        let places = ended.by_place.into_values().filter(|place| place.held_back > 0);
        places.map(|place| (place.held_back, place.last)).collect()
    }

    fn admit(&mut self, place: P, line: &str) -> bool {
        let mut hasher = DefaultHasher::new();
        line.hash(&mut hasher);
        let place = self.by_place.entry(place).or_default();
        if place.logged < SAME_PLACE {
            // So the number of lines to remember is limited as well.
            let repeated = self.by_line.entry(hasher.finish()).or_default();
            if *repeated < SAME_LINE {
                *repeated += 1;
                place.logged += 1;
                return true;
            }
        }
        place.held_back += 1;
        place.last.clear();
        place.last.push_str(&line[..line.floor_char_boundary(SHOWN_BYTES)]);
        false
    }
}

impl<S: Subscriber> Layer<S> for Repetition {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let mut line = Line::default();
        event.record(&mut line);
        if line.0.starts_with(CACHE_ADVICE) {
            return false;
        }
        let (held_back, is_admitted) = {
            let mut interval = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            let held_back = interval.end_if_over(Instant::now());
            (held_back, interval.admit(event.metadata().callsite(), &line.0))
        };
        for (more, last) in held_back {
            tracing::warn!(
                more,
                "similar lines were not logged in the last minute; the last one: {last}"
            );
        }
        is_admitted
    }
}

/// The message and the fields of an event.
#[derive(Default)]
struct Line(String);

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        // Writing to a String cannot fail.
        let _ = match field.name() {
            "message" => write!(self.0, "{value:?} "),
            name => write!(self.0, "{name}={value:?} "),
        };
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::io;
    use std::sync::Arc;

    use tracing_subscriber::layer::SubscriberExt as _;

    use super::*;

    #[derive(Clone, Default)]
    struct Log(Arc<Mutex<Vec<u8>>>);

    impl io::Write for Log {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn lines_of(events: impl FnOnce()) -> usize {
        let log = Log::default();
        let writer = log.clone();
        let subscriber = tracing_subscriber::fmt().with_writer(move || writer.clone()).finish();
        tracing::subscriber::with_default(subscriber.with(Repetition::new()), events);
        let written = log.0.lock().unwrap();
        written.iter().filter(|byte| **byte == b'\n').count()
    }

    #[test]
    fn a_line_is_logged_three_times_a_minute_and_a_place_logs_sixty_lines() {
        let repeated = || (0..1000).for_each(|_| tracing::warn!("the disk failed"));
        assert_eq!(lines_of(repeated), 3);
        let different = || (0..1000).for_each(|port| tracing::warn!(port, "a bad client"));
        assert_eq!(lines_of(different), 60);
        let nodes = || (0..40).for_each(|node| tracing::warn!("n{node} is down."));
        assert_eq!(lines_of(nodes), 40, "other lines are not repetitions");
    }

    #[test]
    fn the_next_minute_begins_with_the_number_of_lines_that_were_held_back() {
        let start = Instant::now();
        let mut interval = Interval::begin(start);
        let admitted = (0..10).filter(|_| interval.admit(1, "the disk failed"));
        assert_eq!(admitted.count(), 3);
        assert!(interval.end_if_over(start + INTERVAL / 2).is_empty());
        let held_back = interval.end_if_over(start + INTERVAL);
        assert_eq!(held_back, [(7, "the disk failed".to_owned())]);
        assert!(interval.admit(1, "the disk failed"));
        assert!(interval.end_if_over(start + 3 * INTERVAL).is_empty());
    }
}
