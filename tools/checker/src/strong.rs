//! Judges histories of strong buckets, tag by tag. Only the model is ours: `porcupine-rs` searches for an order that explains the answers.
//!
//! The search takes exponential time in the number of writes with an unknown outcome. So clients must move to a new tag after
//! [`MOST_ATTEMPTS`] requests, or after [`MOST_UNKNOWN`] such writes.

mod attempt;
mod model;
mod search;

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

pub use attempt::{Action, Attempt, Condition, Line, Outcome, Request, Seen};

/// After so many requests about a tag, clients should use another one.
pub const MOST_ATTEMPTS: usize = 300;
/// After so many writes to a tag whose outcome stays unknown, clients should use another one.
pub const MOST_UNKNOWN: usize = 4;

/// What the judge may assume.
#[derive(Clone, Copy, Debug)]
pub struct Rules {
    /// Whether the nodes' clocks were always within a minute of each other. Otherwise a value with a lifetime may vanish at any time.
    pub clocks_agree: bool,
    /// The longest search for one tag. A longer one is a violation, because it may hide one.
    pub patience: Duration,
}

impl Default for Rules {
    fn default() -> Rules {
        Rules {
            clocks_agree: true,
            patience: Duration::from_secs(60),
        }
    }
}

/// A promise of strong buckets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Promise {
    /// Some order of the operations explains all answers, and respects real time.
    Linearizable,
    /// The search for that order ends in time.
    Judged,
    /// All answers to attempts with one idempotency key are the same.
    SameAnswer,
    /// A stale read shows a value that was written, with its revision.
    StaleWasWritten,
}

impl Promise {
    /// The name that a failure prints.
    pub fn name(self) -> &'static str {
        match self {
            Promise::Linearizable => "linearizable",
            Promise::Judged => "judged in time",
            Promise::SameAnswer => "a retry gets the first answer",
            Promise::StaleWasWritten => "a stale value was written",
        }
    }
}

/// A broken promise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The promise.
    pub promise: Promise,
    /// See [`Attempt::tag`].
    pub tag: String,
    /// What happened, with the attempts that show it.
    pub detail: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}: {}", self.promise.name(), self.tag, self.detail)
    }
}

/// Judges a history that has all writes to its tags. Each tag begins without keys.
pub fn judge(attempts: &[Attempt], rules: &Rules) -> Vec<Violation> {
    let mut tags: BTreeMap<&str, Vec<&Attempt>> = BTreeMap::new();
    for attempt in attempts.iter().filter(|attempt| attempt.outcome != Outcome::None) {
        tags.entry(&attempt.tag).or_default().push(attempt);
    }
    let mut violations = Vec::new();
    for (tag, attempts) in tags {
        let mut report = |(promise, detail)| {
            violations.push(Violation {
                promise,
                tag: tag.to_owned(),
                detail,
            })
        };
        let operations = join_retries(&attempts, &mut report);
        let (stale, ordered): (Vec<_>, Vec<_>) = operations
            .into_iter()
            .partition(|operation| matches!(operation.request, Request::Stale { .. }));
        for read in stale.iter().filter(|read| !was_written(read, &ordered)) {
            report((Promise::StaleWasWritten, format!("no write explains {read}")));
        }
        search::order(ordered, rules).into_iter().for_each(report);
    }
    violations
}

/// Attempts with one idempotency key are one operation. It lasts from the first start to the first answer.
fn join_retries(attempts: &[&Attempt], report: &mut impl FnMut((Promise, String))) -> Vec<Attempt> {
    let mut operations: Vec<Attempt> = Vec::new();
    let mut places = BTreeMap::new();
    for &attempt in attempts {
        let new = operations.len();
        let place = attempt.idempotency.map_or(new, |key| *places.entry(key).or_insert(new));
        let Some(joined) = operations.get_mut(place) else {
            operations.push(attempt.clone());
            continue;
        };
        let start_us = joined.start_us.min(attempt.start_us);
        if joined.is_answered() && attempt.is_answered() && joined.outcome != attempt.outcome {
            report((Promise::SameAnswer, format!("{joined}, but {attempt}")));
        }
        if attempt.returned_us() < joined.returned_us() {
            *joined = attempt.clone();
        }
        joined.start_us = start_us;
    }
    operations
}

fn was_written(read: &Attempt, operations: &[Attempt]) -> bool {
    let (Request::Stale { key }, Outcome::Done { results, .. }) = (&read.request, &read.outcome) else {
        return true;
    };
    let [Seen::Value { value, revision }] = results[..] else {
        return results[..] == [Seen::Absent];
    };
    let mut earlier = operations.iter().filter(|write| write.start_us <= read.returned_us());
    earlier.any(|write| {
        let Some(index) = write.request.lines().iter().position(|line| line.key == *key) else {
            return false;
        };
        let result = match &write.outcome {
            Outcome::Done {
                revision: written,
                results,
            } if *written == Some(revision) => results.get(index),
            Outcome::Unknown => None,
            _ => return false,
        };
        match write.request.lines()[index].action {
            Action::Put(written) => written == value,
            Action::Increment(_) => result.is_none_or(|result| *result == Seen::Count(value)),
            Action::Touch => true,
            Action::Get | Action::Check | Action::Delete => false,
        }
    })
}
