//! The clients. They read, list and write random keys, and record every request and its reply. Each value contains the number of its write.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use annulus_checker::{Action, Counted, Operation, Outcome, Replaces};
use annulus_client::{
    Cause, Client, Condition, Context, Durability, Error as ClientError, Options, Outcome as Left, Page, Put, Quorum,
    Read, Replicas, Written,
};
use annulus_harness::{Driver, Pace};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::record::{Class, Recorder, Sample};
use crate::cluster::{self, name};
use crate::error::Error;

/// The bucket that keeps concurrent values as siblings.
pub(crate) const SIBLINGS: &str = "registers";
/// The bucket with last-write-wins.
pub(crate) const LWW: &str = "last";
/// The longest request timeout.
pub(crate) const LONGEST_TIMEOUT: Duration = Duration::from_secs(2);
const LISTING_TIMEOUT: Duration = Duration::from_millis(500);
/// Number of recent sights kept per key. The older ones provide stale contexts.
const SIGHTS: usize = 8;
/// How long a client avoids a node that did not answer. Otherwise, all clients would soon wait for nodes that are down.
const AVOID_FOR: Duration = Duration::from_secs(1);
/// How often a client chooses a node without regard to earlier failures.
const ANY_NODE: f64 = 0.02;

/// The keys, the nodes and the rate of requests.
#[derive(Clone)]
pub(crate) struct Workload {
    /// The bucket and name of each key.
    pub(crate) keys: Vec<(&'static str, String)>,
    /// For each key, the only node to ask for it. Empty if clients may ask any node.
    pub(crate) asked: Vec<usize>,
    pub(crate) urls: Vec<String>,
    pub(crate) seed: u64,
    pub(crate) clients: u32,
    /// Requests per second, of all clients together.
    pub(crate) rate: u32,
    /// Whether writes may use `w=1`. They may not if a disk can be lost, because a single copy is then not guaranteed to survive.
    pub(crate) single_copies: bool,
}

/// Returns `count` keys. One in four is in the last-write-wins bucket.
pub(crate) fn keys(count: usize) -> Vec<(&'static str, String)> {
    let bucket = |index: usize| if index % 4 == 3 { LWW } else { SIBLINGS };
    (0..count).map(|index| (bucket(index), format!("k{index}"))).collect()
}

/// What a client learned about a key from a reply.
#[derive(Clone)]
struct Sight {
    context: Context,
    etag: Option<String>,
    values: Vec<u64>,
}

type Sights = Mutex<BTreeMap<usize, Vec<Sight>>>;

impl Workload {
    /// Runs all clients until the driver is stopped.
    pub(crate) async fn run(&self, recorder: &Recorder, driver: &Driver) -> Result<(), Error> {
        let sights = Sights::default();
        let clients = (0..self.clients).map(|number| self.client(number, recorder, &sights));
        let clients = clients.collect::<Result<Vec<_>, _>>()?;
        let pace = Pace::Every(Duration::from_secs(1) * self.clients / self.rate);
        let request = async |client: &mut OneClient<'_>, _| {
            client.once().await;
            Ok(())
        };
        driver.run(pace, clients, request).await
    }

    fn client<'a>(&'a self, number: u32, recorder: &'a Recorder, sights: &'a Sights) -> Result<OneClient<'a>, Error> {
        let nodes = self.urls.iter().map(cluster::client).collect::<Result<Vec<_>, _>>()?;
        Ok(OneClient {
            number,
            avoided_until: vec![Instant::now(); nodes.len()],
            rng: StdRng::seed_from_u64(self.seed ^ (u64::from(number) + 1) << 32),
            nodes,
            workload: self,
            recorder,
            sights,
        })
    }
}

struct OneClient<'a> {
    number: u32,
    rng: StdRng,
    nodes: Vec<Client>,
    /// For each node, until when the client avoids it.
    avoided_until: Vec<Instant>,
    workload: &'a Workload,
    recorder: &'a Recorder,
    sights: &'a Sights,
}

/// The context and condition of a write, and the values that it replaces.
struct Guard {
    replaces: Replaces,
    context: Option<Context>,
    condition: Condition,
}

enum Answer {
    Read(Result<Read, ClientError>),
    Written(Result<Written, ClientError>),
    /// Whether a listing has named the key.
    Listed(bool),
}

impl OneClient<'_> {
    /// Sends one random request.
    async fn once(&mut self) {
        let place = self.place();
        let node = self.workload.asked.get(place).copied().unwrap_or_else(|| self.node());
        let options = self.options();
        let number = self.recorder.number();
        let (bucket, key) = &self.workload.keys[place];
        let client = self.nodes[node].clone();
        let durable = options.durability != Some(Durability::Memory);
        let (action, answer, start_us, end_us);
        match self.rng.random_range(0..100) {
            0..3 => {
                let page = Page {
                    prefix: key.clone().into(),
                    limit: Some(1),
                    ..Page::default()
                };
                start_us = self.recorder.now_us();
                // A listing needs owners of all partitions. So its failure says nothing about the key.
                let Ok(Ok(listing)) = tokio::time::timeout(LISTING_TIMEOUT, client.list(bucket, &page)).await else {
                    return;
                };
                end_us = self.recorder.now_us();
                if listing.keys.is_empty() && listing.next.is_some() {
                    return;
                }
                let is_named = listing.keys.first().is_some_and(|first| first[..] == *key.as_bytes());
                (action, answer) = (Action::Get { strict: true }, Answer::Listed(is_named));
            }
            3..45 => {
                let strict = options.sloppy.is_none();
                start_us = self.recorder.now_us();
                let read = client.get(bucket, key, &options).await;
                end_us = self.recorder.now_us();
                (action, answer) = (Action::Get { strict }, Answer::Read(read));
            }
            45..85 => {
                let guard = self.guard(place, &options);
                let mut put = Put::new(self.value(number)).only_if(guard.condition);
                put.context = guard.context;
                start_us = self.recorder.now_us();
                let written = client.put(bucket, key, put, &options).await;
                end_us = self.recorder.now_us();
                let replaces = guard.replaces;
                (action, answer) = (Action::Put { replaces, durable }, Answer::Written(written));
            }
            _ => {
                let guard = self.guard(place, &options);
                start_us = self.recorder.now_us();
                let deleted = client.delete_if(bucket, key, guard.context.as_ref(), &guard.condition, &options);
                let deleted = deleted.await;
                end_us = self.recorder.now_us();
                let replaces = guard.replaces;
                let n = deleted
                    .as_ref()
                    .ok()
                    .and_then(|written| written.replicas)
                    .map_or(1, |replicas| replicas.of);
                let asked = match (options.sloppy, options.w) {
                    (None, Some(Quorum::All)) => n,
                    (None, None | Some(Quorum::Majority)) => n / 2 + 1,
                    _ => 1,
                };
                let asked = u8::try_from(asked).unwrap_or(1);
                action = Action::Delete {
                    replaces,
                    durable,
                    asked,
                };
                answer = Answer::Written(deleted);
            }
        }
        let operation = Operation {
            number,
            client: self.number,
            session: None,
            node: name(node),
            key: format!("{bucket}/{key}"),
            start_us,
            end_us: Some(end_us),
            deadline_us: 0,
            counted: Counted::All,
            action,
            outcome: Outcome::Nothing,
        };
        if let Answer::Read(Err(error)) | Answer::Written(Err(error)) = &answer
            && error.problem().is_none()
        {
            self.avoided_until[node] = Instant::now() + AVOID_FOR;
        }
        self.record(place, operation, &options, answer);
    }

    /// Chooses a random node, avoiding those that recently did not answer.
    fn node(&mut self) -> usize {
        let (now, count) = (Instant::now(), self.nodes.len());
        let node = self.rng.random_range(0..count);
        if self.rng.random_bool(ANY_NODE) {
            return node;
        }
        let turns = (0..count).map(|step| (node + step) % count);
        turns
            .into_iter()
            .find(|&node| self.avoided_until[node] <= now)
            .unwrap_or(node)
    }

    fn record(&mut self, place: usize, mut operation: Operation, options: &Options, answer: Answer) {
        let is_get = matches!(operation.action, Action::Get { .. });
        let asked = if is_get { options.r } else { options.w };
        let mut sample = Sample {
            start_us: operation.start_us,
            end_us: operation.end_us.unwrap_or_default(),
            class: Class::Ok,
            asks_all: asked == Some(Quorum::All),
        };
        let is_put = matches!(operation.action, Action::Put { .. });
        match answer {
            Answer::Read(Ok(read)) => {
                let values: Vec<u64> = read.values().iter().map(|value| number_of(&value.bytes)).collect();
                let replicas = read.values().first().and_then(|value| value.replicas);
                let (answered, n) = counts(replicas, asked);
                self.saw(place, read.context(), etag(&read), values.clone());
                operation.outcome = Outcome::Read { values, answered, n };
            }
            Answer::Listed(is_named) => {
                let (values, (answered, n)) = (Vec::new(), counts(None, None));
                sample.asks_all = false;
                operation.outcome = if is_named {
                    Outcome::Listed { answered, n }
                } else {
                    Outcome::Read { values, answered, n }
                };
            }
            Answer::Written(Ok(written)) => {
                let (answered, n) = counts(written.replicas, asked);
                let fallbacks = u8::try_from(written.fallbacks).unwrap_or(u8::MAX);
                let sent = match &operation.action {
                    Action::Put { replaces, .. } | Action::Delete { replaces, .. } => replaces,
                    Action::Get { .. } => &Replaces::Known,
                };
                let mut values = match sent {
                    Replaces::Shown(values) | Replaces::Matched(values) => values.clone(),
                    Replaces::Known | Replaces::Earlier => Vec::new(),
                };
                values.extend(is_put.then_some(operation.number));
                self.saw(place, &written.context, None, values);
                operation.outcome = Outcome::Written { answered, fallbacks, n };
            }
            Answer::Read(Err(error)) | Answer::Written(Err(error)) => {
                sample.class = class(&error);
                if sample.class == Class::Refused {
                    return self.recorder.refused(sample);
                }
                self.note_if_unexpected(&error);
                if error.outcome() == Some(Left::Unknown) {
                    operation.outcome = Outcome::Unknown;
                }
                if error.problem().is_none() {
                    operation.end_us = None;
                }
            }
        }
        let timeout = options.timeout.unwrap_or(LONGEST_TIMEOUT);
        self.recorder.operation(
            operation,
            sample,
            u64::try_from(timeout.as_micros()).unwrap_or(u64::MAX),
        );
    }

    /// Chooses a key. A quarter of the keys gets more than half of the requests.
    fn place(&mut self) -> usize {
        let count = self.workload.keys.len();
        let hot = self.rng.random_bool(0.5);
        self.rng.random_range(0..if hot { count.div_ceil(4) } else { count })
    }

    fn options(&mut self) -> Options {
        let timeouts = [500, 1000, 2000];
        let single = self.workload.single_copies;
        let mut quorum = |one: bool| match self.rng.random_range(0..10) {
            0 | 1 if one => Some(Quorum::One),
            2 | 3 => Some(Quorum::All),
            4 | 5 => Some(Quorum::Majority),
            _ => None,
        };
        let (r, w) = (quorum(true), quorum(single));
        Options {
            r,
            w,
            sloppy: self.rng.random_bool(0.5).then_some(true),
            timeout: Some(Duration::from_millis(
                timeouts[self.rng.random_range(0..timeouts.len())],
            )),
            durability: self.rng.random_bool(0.05).then_some(Durability::Memory),
            attempts: Some(1),
            ..Options::default()
        }
    }

    /// Chooses no context, the latest context, an older one, or a condition.
    fn guard(&mut self, place: usize, options: &Options) -> Guard {
        let kept = self.sights.lock().unwrap_or_else(PoisonError::into_inner);
        let sights = kept.get(&place).map(Vec::as_slice).unwrap_or_default();
        let some = |replaces, context, condition| Guard {
            replaces,
            context,
            condition,
        };
        let old = self.rng.random_range(0..sights.len().max(1));
        match (self.rng.random_range(0..100), sights.last(), sights.get(old)) {
            (40..75, Some(last), _) => {
                let replaces = Replaces::Shown(last.values.clone());
                some(replaces, Some(last.context.clone()), Condition::Always)
            }
            (75..88, _, Some(old)) => {
                let replaces = Replaces::Shown(old.values.clone());
                some(replaces, Some(old.context.clone()), Condition::Always)
            }
            (
                88..95,
                Some(Sight {
                    etag: Some(etag),
                    values,
                    ..
                }),
                _,
            ) => {
                let condition = Condition::Matches(etag.clone());
                some(Replaces::Matched(values.clone()), None, condition)
            }
            (95..100, ..) => some(Replaces::Matched(Vec::new()), None, Condition::Absent),
            _ if options.sloppy == Some(true) => some(Replaces::Known, None, Condition::Always),
            _ => some(Replaces::Earlier, None, Condition::Always),
        }
    }

    fn saw(&self, place: usize, context: &Context, etag: Option<String>, values: Vec<u64>) {
        let mut kept = self.sights.lock().unwrap_or_else(PoisonError::into_inner);
        let sights = kept.entry(place).or_default();
        if sights.len() == SIGHTS {
            sights.remove(0);
        }
        sights.push(Sight {
            context: context.clone(),
            etag,
            values,
        });
    }

    /// The value of a write: its number, sometimes padded to a larger size.
    fn value(&mut self, number: u64) -> Vec<u8> {
        let length = match self.rng.random_range(0..100) {
            0 => self.rng.random_range(64 << 10..256 << 10),
            1..10 => self.rng.random_range(1 << 10..16 << 10),
            _ => 0,
        };
        let mut value = format!("{number}|").into_bytes();
        value.resize(length.max(value.len()), b'.');
        value
    }

    /// Records replies that clients should never receive.
    fn note_if_unexpected(&self, error: &ClientError) {
        let is_odd = match error.cause() {
            Cause::Answered(problem) => !matches!(problem.status, 409 | 412 | 429 | 503 | 504),
            Cause::Unreadable(_) | Cause::Invalid(_) => true,
            _ => false,
        };
        if is_odd {
            self.recorder.odd(error.to_string());
        }
    }
}

fn class(error: &ClientError) -> Class {
    match error.cause() {
        Cause::Unreachable(_) => Class::Refused,
        Cause::Answered(problem) if problem.status == 412 => Class::Ok,
        _ if error.outcome() == Some(Left::Unknown) => Class::Unknown,
        _ => Class::Failed,
    }
}

/// The number of the write that wrote this value, or 0 if the value has none.
pub(crate) fn number_of(value: &[u8]) -> u64 {
    let text = std::str::from_utf8(value).unwrap_or_default();
    let (number, _) = text.split_once('|').unwrap_or_default();
    number.parse().unwrap_or(0)
}

fn etag(read: &Read) -> Option<String> {
    read.values().first().and_then(|value| value.etag.clone())
}

/// The number of owners that answered, and of all owners. The reply for a missing key does not contain them, so the smallest possible
/// number is assumed.
fn counts(replicas: Option<Replicas>, asked: Option<Quorum>) -> (u8, u8) {
    let least = match asked {
        Some(Quorum::One) => 1,
        Some(Quorum::All) => 3,
        _ => 2,
    };
    let small = |count: u32| u8::try_from(count).unwrap_or(u8::MAX);
    replicas.map_or((least, 3), |replicas| (small(replicas.answered), small(replicas.of)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn number_of_reads_valid_values_and_returns_zero_for_others() {
        assert_eq!(number_of(b"17|"), 17);
        assert_eq!(number_of(b"17|....."), 17);
        for bad in [&b""[..], b"17", b"|", b"x|", b"\xff|"] {
            assert_eq!(number_of(bad), 0, "{bad:?}");
        }
    }

    #[test]
    fn one_key_in_four_is_last_write_wins() {
        let keys = keys(8);
        assert_eq!(keys.iter().filter(|(bucket, _)| *bucket == LWW).count(), 2);
        assert_eq!(keys.len(), 8);
    }
}
