//! The clients of a rolling restart. They use the cluster through one address, and never repeat a request.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use annulus_checker::{Action, Counted, Operation, Outcome, Replaces};
use annulus_client::{
    Change, Client, Context, Error as ClientError, Event, FeedOptions, KeyState, Options, Put, Read, Replicas, Since,
    Written,
};
use annulus_harness::{Driver, Pace};
use rand::RngExt;

use crate::error::Error;
use crate::run::record::{Class, Recorder, Sample};
use crate::run::workload::number_of;

/// The bucket of counters.
pub(super) const COUNTERS: &str = "counters";
/// The counter that is incremented.
pub(super) const COUNTER: &str = "requests";

/// Clients that read and write. Half of them have a session.
const CLIENTS: u32 = 8;
/// Pause of a client after each request.
const PAUSE: Duration = Duration::from_millis(20);
/// Pause between two increments.
const INCREMENT_PAUSE: Duration = Duration::from_millis(50);

/// A client that reads and writes.
struct User {
    number: u32,
    session: Option<u64>,
    client: Client,
    /// What it has read last of each key.
    shown: BTreeMap<usize, (Vec<u64>, Context)>,
}

/// What the clients have seen.
pub(super) struct Load {
    pub(super) driver: Driver,
    url: String,
    keys: Vec<(&'static str, String)>,
    recorder: Recorder,
    requests: AtomicU64,
    failures: Mutex<Vec<String>>,
    /// Increments that succeeded.
    pub(super) incremented: AtomicI64,
    /// The last state of each key that the change feed returned.
    pub(super) fed: Mutex<BTreeMap<Vec<u8>, Vec<u64>>>,
}

impl Load {
    pub(super) fn new(url: String, keys: Vec<(&'static str, String)>, recorder: Recorder) -> Load {
        Load {
            driver: Driver::default(),
            url,
            keys,
            recorder,
            requests: AtomicU64::new(0),
            failures: Mutex::default(),
            incremented: AtomicI64::new(0),
            fed: Mutex::default(),
        }
    }

    pub(super) fn recorder(&self) -> &Recorder {
        &self.recorder
    }

    pub(super) fn requests(&self) -> u64 {
        self.requests.load(Ordering::Relaxed)
    }

    pub(super) fn failures(&self) -> Vec<String> {
        lock(&self.failures).clone()
    }

    fn client(&self) -> Result<Client, Error> {
        Ok(Client::builder().attempts(1).build([&self.url])?)
    }

    /// Sends requests until the driver is stopped.
    pub(super) async fn run(&self) -> Result<(), Error> {
        let mut users = Vec::new();
        for number in 0..CLIENTS {
            let client = self.client()?;
            let session = (number % 2 == 1).then_some(u64::from(number));
            let client = match session {
                Some(_) => client.in_new_session(),
                None => client,
            };
            users.push(User {
                number,
                session,
                client,
                shown: BTreeMap::new(),
            });
        }
        let keys = self.driver.run(Pace::Pause(PAUSE), users, async |user, _| {
            self.read_or_write(user).await
        });
        let counter = self
            .driver
            .run(Pace::Pause(INCREMENT_PAUSE), [self.client()?], async |client, _| {
                self.increment(client).await
            });
        tokio::try_join!(keys, counter).map(drop)
    }

    fn count<T>(&self, what: &str, result: Result<T, ClientError>) -> Option<T> {
        self.requests.fetch_add(1, Ordering::Relaxed);
        let failed = |error: ClientError| {
            let at = self.recorder.now_us() as f64 / 1e6;
            lock(&self.failures).push(format!("{at:.3} s: {what}: {error}"));
        };
        result.map_err(failed).ok()
    }

    async fn increment(&self, client: &Client) -> Result<(), Error> {
        let (by_one, options) = (Change::Increment(1), Options::default());
        let changed = client.change(COUNTERS, COUNTER, &by_one, None, &options).await;
        if self.count("increment", changed).is_some() {
            self.incremented.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    }

    async fn read_or_write(&self, user: &mut User) -> Result<(), Error> {
        let &mut User {
            number,
            session,
            ref client,
            ref mut shown,
        } = user;
        let place = rand::rng().random_range(0..self.keys.len());
        let draw = rand::rng().random_range(0..100);
        let (bucket, key) = &self.keys[place];
        let options = Options::default();
        let operation = Operation {
            number: self.recorder.number(),
            client: number,
            session,
            node: "balancer".to_owned(),
            key: format!("{bucket}/{key}"),
            start_us: self.recorder.now_us(),
            end_us: None,
            deadline_us: 0,
            counted: Counted::All,
            action: Action::Get { strict: false },
            outcome: Outcome::Unknown,
        };
        let (replaces, context) = match shown.remove(&place) {
            Some((values, context)) if draw < 80 => (Replaces::Shown(values), Some(context)),
            _ => (Replaces::Earlier, None),
        };
        let durable = true;
        let (action, outcome) = match draw {
            0..50 => {
                let read = self.count("GET", client.get(bucket, key, &options).await);
                let outcome = read.map_or(Outcome::Nothing, |read| self.saw(place, &read, shown));
                (Action::Get { strict: false }, outcome)
            }
            50..90 => {
                let mut put = Put::new(format!("{}|", operation.number));
                put.context = context;
                let written = self.count("PUT", client.put(bucket, key, put, &options).await);
                (Action::Put { replaces, durable }, outcome_of(written))
            }
            _ => {
                let deleted = client.delete(bucket, key, context.as_ref(), &options).await;
                let written = self.count("DELETE", deleted);
                let asked = 2;
                let action = Action::Delete {
                    replaces,
                    durable,
                    asked,
                };
                (action, outcome_of(written))
            }
        };
        let end_us = self.recorder.now_us();
        let sample = Sample {
            start_us: operation.start_us,
            end_us,
            class: Class::Ok,
            asks_all: false,
        };
        let operation = Operation {
            end_us: Some(end_us),
            action,
            outcome,
            ..operation
        };
        self.recorder.operation(operation, sample, 5_000_000);
        Ok(())
    }

    fn saw(&self, place: usize, read: &Read, shown: &mut BTreeMap<usize, (Vec<u64>, Context)>) -> Outcome {
        let values: Vec<u64> = read.values().iter().map(|value| number_of(&value.bytes)).collect();
        shown.insert(place, (values.clone(), read.context().clone()));
        let replicas = read.values().first().and_then(|value| value.replicas);
        let (answered, n) = counts(replicas);
        Outcome::Read { values, answered, n }
    }

    /// Follows the changes of a bucket until the future is dropped.
    pub(super) async fn follow(&self, bucket: &str) -> Result<(), Error> {
        // A feed is one long request. Its client continues it on another node, as a browser would.
        let client = Client::new([&self.url])?;
        let options = FeedOptions {
            since: Since::Beginning,
            values: annulus_client::Values::Included,
            ..FeedOptions::default()
        };
        let mut feed = client.changes(bucket, &options)?;
        loop {
            match feed.next().await {
                Ok(Some(Event::Key(event))) => {
                    let mut values: Vec<u64> = match event.state {
                        KeyState::Present { versions, .. } => {
                            let bytes = versions.iter().filter_map(|version| version.bytes.as_ref());
                            bytes.map(|bytes| number_of(bytes)).collect()
                        }
                        KeyState::Absent { .. } => Vec::new(),
                    };
                    values.sort_unstable();
                    lock(&self.fed).insert(event.key, values);
                }
                Ok(_) => {}
                Err(error) => {
                    self.count::<()>("change feed", Err(error));
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
            }
        }
    }
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

fn outcome_of(written: Option<Written>) -> Outcome {
    written.map_or(Outcome::Unknown, |written| {
        let (answered, n) = counts(written.replicas);
        let fallbacks = u8::try_from(written.fallbacks).unwrap_or(u8::MAX);
        Outcome::Written { answered, fallbacks, n }
    })
}

/// The owners that answered, and all owners. The reply for a missing key does not tell.
fn counts(replicas: Option<Replicas>) -> (u8, u8) {
    let small = |count: u32| u8::try_from(count).unwrap_or(u8::MAX);
    replicas.map_or((2, 3), |replicas| (small(replicas.answered), small(replicas.of)))
}
