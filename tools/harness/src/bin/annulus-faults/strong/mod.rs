//! Clients of strong buckets, for `run` and `rolling`: registers with compare-and-set, transfers in atomic batches, and counters.
//!
//! They only record what they are told. [`violations`] lets `annulus_checker::strong` judge it.

mod wire;

use std::cell::RefCell;
use std::time::{Duration, Instant};

use annulus_checker::strong::{
    Action, Attempt, Condition, Line, MOST_ATTEMPTS, MOST_UNKNOWN, Outcome, Request, Rules, Seen, judge,
};
use annulus_checker::{Fault, History, Record};
use annulus_client::{Bucket, Client, Conflicts, Consistency};
use annulus_harness::{Driver, Pace};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::cluster::{await_groups, until};
use crate::error::Error;
use crate::run::SETTLE_TIMEOUT;
use crate::run::record::{Class, Recorder, Sample};
use wire::{Call, Wire};

/// The bucket of registers and accounts.
const VALUES: &str = "strong";
const COUNTERS: &str = "strong-counters";
/// Keys of each tag.
const KEYS: usize = 3;
/// The tags that are in use at one time. They are few, so that clients get in each other's way.
const KINDS: [Kind; 5] = [
    Kind::Registers,
    Kind::Registers,
    Kind::Accounts,
    Kind::Accounts,
    Kind::Counters,
];
/// Requests about a tag before the next one replaces it. Each tag lies in another group, so short lives reach more leaders.
const ATTEMPTS: usize = MOST_ATTEMPTS / 3;
/// Attempts of a request with an `Idempotency-Key`.
const TRIES: usize = 4;
/// Pause of a client after each operation, and before a retry.
const PAUSE: Duration = Duration::from_millis(20);

/// What clients expect of the cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Expects {
    /// Requests may fail. Increments, and half of the other writes, are repeated with an `Idempotency-Key`.
    Faults,
    /// Every request must succeed at once, without an `Idempotency-Key`.
    NoFailure,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Registers,
    Accounts,
    Counters,
}

struct Tag {
    kind: Kind,
    attempts: usize,
    unknown: usize,
}

struct User {
    number: u32,
    rng: StdRng,
}

/// The clients, and the tags that they have used.
pub(crate) struct Workload<'a> {
    urls: Vec<String>,
    recorder: &'a Recorder,
    expects: Expects,
    wire: Wire,
    tags: RefCell<Vec<Tag>>,
    /// For each of [`KINDS`], an index into `tags`.
    current: RefCell<[usize; KINDS.len()]>,
    failures: RefCell<Vec<String>>,
}

/// The declaration of a strong bucket with the defaults.
pub(crate) fn declaration() -> Bucket {
    Bucket {
        consistency: Some(Consistency::Strong),
        ..Bucket::default()
    }
}

/// Declares the buckets, and waits until all their groups have leaders.
pub(crate) async fn declare(urls: &[String]) -> Result<(), Error> {
    let client = Client::new(urls)?;
    let counters = Bucket {
        conflicts: Some(Conflicts::Counter),
        ..declaration()
    };
    client.declare_bucket(VALUES, &declaration()).await?;
    client.declare_bucket(COUNTERS, &counters).await?;
    await_groups(urls, SETTLE_TIMEOUT).await.map_err(Error::NotReady)
}

fn key(tag: usize, index: usize) -> String {
    format!("{{t{tag}}}/{}", index % KEYS)
}

/// The value that a read has seen, or 0, and the condition that it has not changed.
fn unchanged(seen: Seen) -> (i64, Condition) {
    match seen {
        Seen::Value { value, revision } => (value, Condition::Match(revision)),
        _ => (0, Condition::Absent),
    }
}

impl Tag {
    fn new(kind: Kind) -> Tag {
        Tag {
            kind,
            attempts: 0,
            unknown: 0,
        }
    }
}

impl<'a> Workload<'a> {
    pub(crate) fn new(urls: Vec<String>, recorder: &'a Recorder, expects: Expects) -> Workload<'a> {
        let timeout = Duration::from_secs(if expects == Expects::Faults { 1 } else { 5 });
        Workload {
            urls,
            recorder,
            expects,
            wire: Wire::new(timeout),
            tags: RefCell::new(KINDS.map(Tag::new).into()),
            current: RefCell::new(std::array::from_fn(|index| index)),
            failures: RefCell::default(),
        }
    }

    /// Sends requests until the driver is stopped.
    pub(crate) async fn run(&self, driver: &Driver, clients: u32, seed: u64) {
        let user = |number| User {
            number,
            rng: StdRng::seed_from_u64(seed.wrapping_add(u64::from(number))),
        };
        let operate = async |user: &mut User, _| {
            match self.pick(user) {
                (tag, Kind::Registers) => self.use_register(user, tag).await,
                (tag, Kind::Accounts) => self.transfer(user, tag).await,
                (tag, Kind::Counters) => self.count(user, tag).await,
            };
            Ok::<(), !>(())
        };
        let Ok(()) = driver.run(Pace::Pause(PAUSE), (0..clients).map(user), operate).await;
    }

    /// Reads all keys once more, so that the judge sees lost writes. Returns the requests that should not have failed.
    pub(crate) async fn finish(self) -> Vec<String> {
        let mut problems = self.failures.take();
        let mut user = User {
            number: u32::MAX,
            rng: StdRng::seed_from_u64(0),
        };
        let (tags, end) = (self.tags.borrow().len(), Instant::now() + SETTLE_TIMEOUT);
        for tag in (0..tags).filter(|tag| self.tags.borrow()[*tag].attempts > 0) {
            if !until(end, async || self.read(&mut user, tag, 0..KEYS).await.is_some()).await {
                problems.push(format!("the keys of the strong tag t{tag} cannot be read at the end"));
            }
        }
        problems
    }

    fn pick(&self, user: &mut User) -> (usize, Kind) {
        let place = user.rng.random_range(0..KINDS.len());
        let (mut tags, current) = (self.tags.borrow_mut(), &mut self.current.borrow_mut()[place]);
        if tags[*current].attempts >= ATTEMPTS || tags[*current].unknown >= MOST_UNKNOWN {
            *current = tags.len();
            tags.push(Tag::new(KINDS[place]));
        }
        (*current, KINDS[place])
    }

    async fn use_register(&self, user: &mut User, tag: usize) -> Option<Outcome> {
        let index = user.rng.random_range(0..KEYS);
        let put = Line::new(key(tag, index), Action::Put(self.recorder.number().cast_signed()));
        let request = match user.rng.random_range(0..10) {
            0 => Request::List,
            1 => Request::Stale { key: put.key },
            2 => Request::Lines(vec![Line::new(put.key, Action::Delete)]),
            3 => Request::Lines(vec![put]),
            _ => {
                let seen = self.read(user, tag, index..=index).await?;
                Request::Lines(vec![put.only_if(unchanged(*seen.first()?).1)])
            }
        };
        self.ask(user, tag, &request).await
    }

    /// Accounts begin at 0 and may be overdrawn. The third account is only checked.
    async fn transfer(&self, user: &mut User, tag: usize) -> Option<Outcome> {
        let (from, amount) = (user.rng.random_range(0..KEYS), user.rng.random_range(1..100));
        let seen = self.read(user, tag, from..from + KEYS).await?;
        let line = |((index, seen), change): ((usize, Seen), Option<i64>)| {
            let (balance, condition) = unchanged(seen);
            let action = change.map_or(Action::Check, |change| Action::Put(balance + change));
            Line::new(key(tag, index), action).only_if(condition)
        };
        let lines = (from..).zip(seen).zip([Some(-amount), Some(amount), None]).map(line);
        self.ask(user, tag, &Request::Lines(lines.collect())).await
    }

    async fn count(&self, user: &mut User, tag: usize) -> Option<Outcome> {
        let action = match user.rng.random_range(0..4) {
            0 => Action::Get,
            by => Action::Increment(by),
        };
        self.ask(user, tag, &Request::Lines(vec![Line::new(key(tag, 0), action)]))
            .await
    }

    async fn read(&self, user: &mut User, tag: usize, keys: impl Iterator<Item = usize>) -> Option<Vec<Seen>> {
        let lines = keys.map(|index| Line::new(key(tag, index), Action::Get));
        match self.ask(user, tag, &Request::Lines(lines.collect())).await? {
            Outcome::Done { results, .. } => Some(results),
            _ => None,
        }
    }

    /// Sends a request, and perhaps repeats it. Returns the last answer.
    async fn ask(&self, user: &mut User, tag: usize, request: &Request) -> Option<Outcome> {
        let is_counter = self.tags.borrow()[tag].kind == Kind::Counters;
        let repeats = self.expects == Expects::Faults && request.writes() && (is_counter || user.rng.random());
        let call = Call {
            bucket: if is_counter { COUNTERS } else { VALUES },
            tag: &format!("{{t{tag}}}"),
            request,
            idempotency: repeats.then(|| self.recorder.number()),
        };
        let mut answer = self.attempt(user, tag, call).await;
        for _ in 1..TRIES {
            // Some answered requests are repeated too, as if the answer had been lost.
            if !repeats || (answer.is_some() && user.rng.random_bool(0.9)) {
                break;
            }
            tokio::time::sleep(PAUSE).await;
            answer = self.attempt(user, tag, call).await;
        }
        answer
    }

    async fn attempt(&self, user: &mut User, tag: usize, call: Call<'_>) -> Option<Outcome> {
        let url = &self.urls[user.rng.random_range(0..self.urls.len())];
        let start_us = self.recorder.now_us();
        let answer = self.wire.send(url, call).await;
        let end_us = self.recorder.now_us();
        let class = answer.as_ref().map_or_else(|failure| failure.class, |_| Class::Ok);
        let attempt = Attempt {
            number: self.recorder.number(),
            client: user.number,
            tag: format!("{}/t{tag}", call.bucket),
            start_us,
            end_us,
            idempotency: call.idempotency,
            request: call.request.clone(),
            outcome: match &answer {
                Ok(outcome) => outcome.clone(),
                Err(_) if class == Class::Unknown => Outcome::Unknown,
                Err(_) => Outcome::None,
            },
        };
        match (&answer, self.expects) {
            (Err(failure), Expects::NoFailure) => {
                self.failures.borrow_mut().push(format!("{attempt}: {}", failure.why))
            }
            (Err(failure), Expects::Faults) if failure.is_odd => {
                self.recorder.odd(format!("{}: {}", call.bucket, failure.why))
            }
            _ => {}
        }
        let used = &mut self.tags.borrow_mut()[tag];
        used.attempts += usize::from(attempt.outcome != Outcome::None);
        used.unknown += usize::from(attempt.outcome == Outcome::Unknown && call.request.writes());
        let mut kept = self.recorder.kept();
        kept.history.push(Record::Strong(attempt));
        kept.strong_samples.push(Sample {
            start_us,
            end_us,
            class,
            asks_all: false,
        });
        answer.ok()
    }
}

/// Judges the requests to strong buckets, and describes each broken promise.
pub(crate) fn violations(history: &History) -> Vec<String> {
    let violations = judge(&history.strong, &Rules::default());
    violations.iter().map(ToString::to_string).collect()
}

/// A clock that is wrong by more than a day may end a remembered answer early. So a retry during such a fault may be done again, or be
/// answered from memory: its outcome is unknown.
pub(crate) fn excuse_retries(history: &mut History) {
    let History { strong, faults, .. } = history;
    let mut first_starts = std::collections::BTreeMap::new();
    for attempt in strong.iter_mut().filter(|attempt| attempt.outcome != Outcome::None) {
        let Some(key) = attempt.idempotency else { continue };
        let first_us = *first_starts.entry(key).or_insert(attempt.start_us);
        let meets = |fault: &Fault| fault.name == "clock" && fault.start_us < attempt.end_us && first_us < fault.end_us;
        if first_us < attempt.start_us && faults.iter().any(meets) {
            (attempt.idempotency, attempt.outcome) = (None, Outcome::Unknown);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_wrong_clock_excuses_a_retry_that_counts_again() {
        let attempt = |count: u8| Attempt {
            number: count.into(),
            client: 0,
            tag: "counters/t0".to_owned(),
            start_us: u64::from(count) * 10,
            end_us: u64::from(count) * 10 + 5,
            idempotency: Some(7),
            request: Request::Lines(vec![Line::new(key(0, 0), Action::Increment(1))]),
            outcome: Outcome::Done {
                revision: Some(count.into()),
                results: vec![Seen::Count(count.into())],
            },
        };
        for (name, start_us, expected) in [("kill", 17, 1), ("clock", 30, 1), ("clock", 17, 0)] {
            let mut history = History::default();
            history.strong.extend([1, 2].map(attempt));
            history.faults.push(Fault {
                name: name.to_owned(),
                detail: String::new(),
                start_us,
                end_us: 40,
            });
            excuse_retries(&mut history);
            assert_eq!(violations(&history).len(), expected, "{name} at {start_us}");
        }
    }
}
