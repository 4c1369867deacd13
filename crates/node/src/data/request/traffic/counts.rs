//! The traffic of each bucket, today and on the day before.

use std::collections::BTreeMap;
use std::time::Duration;

use annulus_causality::Change;
use annulus_coordinator::{Answer, KeyRequest, Operation, Reply, Traffic};
use annulus_ring::Bucket;

use crate::io::ClientId;
use crate::settings::Now;

/// After this time, a new day begins, and the one before the last is forgotten.
const DAY: Duration = Duration::from_secs(24 * 3600);
/// If clients use more buckets, the half with the fewest requests is forgotten.
const MAX_BUCKETS: usize = 4096;

#[derive(Debug, Default)]
pub(crate) struct TrafficCounts {
    /// `None` while the ring has only one region.
    pub(super) days: Option<Days>,
    /// The epoch of the ring in which that was found out.
    pub(super) epoch: u64,
}

#[derive(Debug)]
pub(super) struct Days {
    /// When the day before began. `None` on the first day.
    yesterday: Option<Now>,
    today: Now,
    buckets: BTreeMap<Bucket, Counts>,
    /// The requests in progress. The reply removes the entry.
    asked: BTreeMap<ClientId, Asked>,
}

#[derive(Debug, Default)]
struct Counts {
    yesterday: Traffic,
    today: Traffic,
}

impl Counts {
    fn all(&self) -> Traffic {
        self.yesterday.and(self.today)
    }
}

#[derive(Debug)]
struct Asked {
    bucket: Bucket,
    is_read: bool,
    /// The size of the key, and of what is written.
    bytes: u64,
}

impl TrafficCounts {
    /// Notes a request for a key. It counts if it succeeds.
    pub(crate) fn on_request(&mut self, id: ClientId, request: &KeyRequest) {
        if let Some(days) = &mut self.days {
            let asked = Asked {
                bucket: request.bucket.clone(),
                is_read: !request.operation.writes(),
                bytes: (request.key.as_bytes().len() + written_bytes(&request.operation)) as u64,
            };
            days.asked.insert(id, asked);
        }
    }

    pub(crate) fn on_reply(&mut self, id: ClientId, reply: &Reply) {
        let Some(days) = &mut self.days else { return };
        let (Some(asked), Ok(answer)) = (days.asked.remove(&id), reply) else {
            return;
        };
        let found = match answer {
            Answer::Found(found) => found.versions.iter().map(|version| version.value.len() as u64).sum(),
            _ => 0,
        };
        days.add(asked, found);
    }

    /// When the figures begin, and how long ago that is.
    pub(super) fn since(&self, now: Now) -> Option<(u64, Duration)> {
        let days = self.days.as_ref()?;
        let since = days.yesterday.unwrap_or(days.today);
        let passed = now.monotonic.saturating_duration_since(since.monotonic);
        Some((since.wall_millis, passed))
    }

    pub(super) fn buckets(&self) -> Vec<(Bucket, Traffic)> {
        let buckets = self.days.iter().flat_map(|days| &days.buckets);
        buckets.map(|(bucket, counts)| (bucket.clone(), counts.all())).collect()
    }
}

impl Days {
    pub(super) fn beginning(now: Now) -> Days {
        Days {
            yesterday: None,
            today: now,
            buckets: BTreeMap::new(),
            asked: BTreeMap::new(),
        }
    }

    fn add(&mut self, asked: Asked, found_bytes: u64) {
        if self.buckets.len() >= MAX_BUCKETS && !self.buckets.contains_key(&asked.bucket) {
            self.forget_half();
        }
        let new = if asked.is_read {
            Traffic {
                reads: 1,
                read_bytes: asked.bytes + found_bytes,
                ..Traffic::default()
            }
        } else {
            Traffic {
                writes: 1,
                written_bytes: asked.bytes,
                ..Traffic::default()
            }
        };
        let counts = self.buckets.entry(asked.bucket).or_default();
        counts.today = counts.today.and(new);
        debug_assert!(self.buckets.len() <= MAX_BUCKETS, "clients cannot fill the memory");
    }

    fn forget_half(&mut self) {
        let requests = |(bucket, counts): (&Bucket, &Counts)| (counts.all().requests(), bucket.clone());
        let mut all: Vec<_> = self.buckets.iter().map(requests).collect();
        let half = all.len() / 2;
        all.select_nth_unstable(half);
        for (_, bucket) in &all[..half] {
            self.buckets.remove(bucket);
        }
    }

    pub(super) fn begin_day_if_due(&mut self, now: Now) {
        if now.monotonic.saturating_duration_since(self.today.monotonic) < DAY {
            return;
        }
        self.yesterday = Some(self.today);
        self.today = now;
        self.buckets.retain(|_, counts| {
            counts.yesterday = std::mem::take(&mut counts.today);
            counts.yesterday != Traffic::default()
        });
    }
}

/// The size of what a request writes.
pub(crate) fn written_bytes(operation: &Operation) -> usize {
    match operation {
        Operation::Get | Operation::Merge { .. } => 0,
        Operation::Write { value, .. } => value.as_ref().map_or(0, |new| new.value.len()),
        Operation::Change { change, .. } => match change {
            Change::Increment(_) => size_of::<i64>(),
            Change::Reset(..) => size_of::<i128>(),
            Change::Add(element) | Change::Remove(element) => element.as_bytes().len(),
            Change::Set { field, value, .. } => field.as_str().len() + value.len(),
            Change::Unset(field) => field.as_str().len(),
            Change::Replace(replacement) => replacement.contents.bytes(),
        },
    }
}

#[cfg(test)]
mod tests {
    use annulus_causality::Instant;
    use annulus_coordinator::Options;
    use annulus_ring::Key;

    use super::*;

    fn at(hours: u64) -> Now {
        let time = Duration::from_secs(hours * 3600);
        Now {
            monotonic: Instant::ZERO + time,
            wall_millis: time.as_millis() as u64,
        }
    }

    fn counting() -> TrafficCounts {
        TrafficCounts {
            days: Some(Days::beginning(at(0))),
            epoch: 1,
        }
    }

    fn delete(counts: &mut TrafficCounts, bucket: &str) {
        let request = KeyRequest {
            bucket: Bucket::parse(bucket).expect("valid"),
            key: Key::parse("k").expect("valid"),
            operation: Operation::Write {
                value: None,
                token: None,
                condition: None,
            },
            options: Options::default(),
            seen: None,
            idempotency: None,
        };
        counts.on_request(ClientId(1), &request);
        counts.on_reply(ClientId(1), &Ok(Answer::Dropped));
    }

    fn shown(counts: &TrafficCounts, now: Now) -> (u64, Vec<(String, u64)>) {
        let buckets = counts.buckets().into_iter();
        let buckets = buckets.map(|(bucket, traffic)| (bucket.as_str().to_owned(), traffic.writes));
        let passed = counts.since(now).map_or(0, |(_, passed)| passed.as_secs() / 3600);
        (passed, buckets.collect())
    }

    #[test]
    fn traffic_is_forgotten_after_one_to_two_days() {
        let mut counts = counting();
        for (hours, bucket) in [(1, "a"), (23, "a"), (24, "b"), (47, "b"), (48, "c")] {
            counts.days.as_mut().expect("days").begin_day_if_due(at(hours));
            delete(&mut counts, bucket);
            let seen = match hours {
                1 => vec![("a", 1)],
                23 => vec![("a", 2)],
                24 => vec![("a", 2), ("b", 1)],
                47 => vec![("a", 2), ("b", 2)],
                _ => vec![("b", 2), ("c", 1)],
            };
            let since = if hours < 48 { hours } else { 24 };
            let seen = seen.into_iter().map(|(bucket, writes)| (bucket.to_owned(), writes));
            assert_eq!(
                shown(&counts, at(hours)),
                (since, seen.collect()),
                "after {hours} hours"
            );
        }
    }

    #[test]
    fn busy_buckets_are_remembered_among_any_number_of_others() {
        let mut counts = counting();
        for number in 0..3 * MAX_BUCKETS {
            delete(&mut counts, "busy");
            delete(&mut counts, &format!("b{number}"));
        }
        let (_, buckets) = shown(&counts, at(1));
        assert!(buckets.len() <= MAX_BUCKETS, "{}", buckets.len());
        assert!(buckets.contains(&("busy".to_owned(), 3 * MAX_BUCKETS as u64)));
    }
}
