//! The workloads of strong buckets. Each chooses a first request, and may follow an answer with another one.

use std::collections::BTreeMap;

use annulus_checker::strong::{Action, Condition, Line, Outcome, Request, Seen};
use rand::RngExt;
use rand::rngs::StdRng;
use serde::{Deserialize, Serialize};

use super::{COUNTS, VALUES};
use crate::queue::{MILLISECOND, Nanos};

/// A pattern of requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Work {
    /// Reads, stale reads, writes, deletes and compare-and-set.
    Registers,
    /// Atomic batches move amounts between accounts, whose sum is 0.
    Transfers,
    /// Increments, which are retried.
    Counters,
    /// Locks are taken, and then renewed, released or abandoned.
    Locks,
    /// Atomic batches rename keys while others list them.
    Listings,
}

/// One tag, as its clients know it.
#[derive(Debug)]
pub(super) struct Keys {
    pub(super) work: Work,
    /// The tag in its braces.
    pub(super) tag: String,
    /// The last revision that any client has learned for each key.
    pub(super) revisions: BTreeMap<String, u64>,
}

impl Work {
    pub(crate) const ALL: [Work; 5] = [
        Work::Registers,
        Work::Transfers,
        Work::Counters,
        Work::Locks,
        Work::Listings,
    ];

    /// The name for `--workloads`.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Work::Registers => "strong-registers",
            Work::Transfers => "strong-transfers",
            Work::Counters => "strong-counters",
            Work::Locks => "strong-locks",
            Work::Listings => "strong-listings",
        }
    }

    pub(super) fn bucket(self) -> &'static str {
        if self == Work::Counters { COUNTS } else { VALUES }
    }

    fn keys(self) -> usize {
        match self {
            Work::Locks => 1,
            Work::Registers | Work::Counters => 2,
            Work::Transfers | Work::Listings => 4,
        }
    }
}

impl Keys {
    pub(super) fn all(&self) -> impl Iterator<Item = String> + '_ {
        (0..self.work.keys()).map(|index| format!("{}/{index}", self.tag))
    }

    pub(super) fn read_all(&self) -> Request {
        Request::Lines(self.all().map(|key| Line::new(key, Action::Get)).collect())
    }

    /// Two keys. They differ if the tag has two.
    fn pair(&self, rng: &mut StdRng) -> [String; 2] {
        let count = self.work.keys();
        let first = rng.random_range(0..count);
        [first, (first + rng.random_range(1..count.max(2))) % count].map(|index| format!("{}/{index}", self.tag))
    }

    fn unchanged(&self, key: &str) -> Condition {
        self.revisions
            .get(key)
            .map_or(Condition::Absent, |revision| Condition::Match(*revision))
    }

    /// What a client begins with. `value` is a new number.
    pub(super) fn first(&self, value: i64, rng: &mut StdRng) -> Request {
        let [key, other] = self.pair(rng);
        let line = |action| Line::new(&key, action);
        let put = line(Action::Put(value));
        let lines = match (self.work, rng.random_range(0..20)) {
            (_, 0) => return Request::Stale { key },
            (_, 1) | (Work::Listings, 2..10) => return Request::List,
            (Work::Transfers, 8..) => vec![line(Action::Get), Line::new(other, Action::Get)],
            (Work::Transfers, _) | (_, 2) => return self.read_all(),
            (_, 3..8) => vec![line(Action::Get)],
            (Work::Registers, 8..11) => vec![put],
            (Work::Registers, 11..16) => vec![put.only_if(self.unchanged(&key))],
            (Work::Registers, 16) => vec![line(Action::Delete).only_if(self.unchanged(&key))],
            (Work::Registers, 17) => vec![Line::new(&other, Action::Check).only_if(self.unchanged(&other)), put],
            (Work::Registers, 18) => vec![put, Line::new(other, Action::Get)],
            (Work::Counters, 17) => vec![line(Action::Increment(1)), Line::new(other, Action::Increment(-1))],
            (Work::Counters, 18) => vec![put],
            (Work::Registers | Work::Counters, 19) => vec![line(Action::Delete)],
            (Work::Registers | Work::Counters, _) => vec![line(Action::Increment(rng.random_range(1..1000)))],
            (Work::Locks, _) => vec![put.only_if(Condition::Absent).lasting_ms(rng.random_range(1000..5000))],
            (Work::Listings, _) => vec![put, Line::new(other, Action::Delete)],
        };
        Request::Lines(lines)
    }

    /// What the client does after an answer, and how much later.
    pub(super) fn next(&self, asked: &Request, outcome: &Outcome, rng: &mut StdRng) -> Option<(Nanos, Request)> {
        let Outcome::Done { revision, results } = outcome else {
            return None;
        };
        match (self.work, asked.lines(), *revision) {
            (Work::Transfers, lines @ [_, _], None) => {
                let amount = rng.random_range(1..4);
                let lines = lines.iter().zip(results).zip([amount, -amount]);
                Some((
                    0,
                    Request::Lines(lines.map(|((line, seen), by)| booking(&line.key, *seen, by)).collect()),
                ))
            }
            (
                Work::Locks,
                [
                    held @ Line {
                        ttl_ms: Some(ttl_ms), ..
                    },
                ],
                Some(revision),
            ) => {
                let line = match rng.random_range(0..10) {
                    0..3 => held.clone(),
                    3 => Line {
                        action: Action::Touch,
                        ..held.clone()
                    },
                    4..8 => Line::new(&held.key, Action::Delete),
                    _ => return None,
                };
                let after = rng.random_range(0..*ttl_ms) * MILLISECOND;
                Some((after, Request::Lines(vec![line.only_if(Condition::Match(revision))])))
            }
            // Another node must know the write at once.
            (_, [.., line], Some(_)) if rng.random_bool(0.4) => {
                Some((0, Request::Lines(vec![Line::new(&line.key, Action::Get)])))
            }
            _ => None,
        }
    }

    pub(super) fn learn(&mut self, asked: &Request, outcome: &Outcome) {
        let Outcome::Done { revision, results } = outcome else {
            return;
        };
        for (line, seen) in asked.lines().iter().zip(results) {
            match (line.action, *seen, *revision) {
                (_, Seen::Value { revision, .. }, _) | (Action::Put(_), _, Some(revision)) => {
                    _ = self.revisions.insert(line.key.clone(), revision)
                }
                (Action::Delete, ..) | (_, Seen::Absent, _) => _ = self.revisions.remove(&line.key),
                _ => {}
            }
        }
    }
}

/// Adds to an account, unless it has changed. An account without money has no key.
fn booking(key: &str, seen: Seen, by: i64) -> Line {
    let (balance, unchanged) = match seen {
        Seen::Value { value, revision } => (value + by, Condition::Match(revision)),
        _ => (by, Condition::Absent),
    };
    Line::new(
        key,
        if balance == 0 {
            Action::Delete
        } else {
            Action::Put(balance)
        },
    )
    .only_if(unchanged)
}
