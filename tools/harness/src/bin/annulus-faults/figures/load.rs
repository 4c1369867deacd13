//! Writes and deletes many keys in batches, and sends foreground requests at a fixed rate.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use annulus_client::{Answer, Client, Error as ClientError, Operation, Options, Put};
use annulus_harness::{Driver, Latencies, Pace, Turn, for_each};
use bytes::Bytes;

use super::BUCKET;
use crate::cluster::clients;
use crate::error::Error;

/// Operations per batch.
const BATCH: u64 = 250;
/// Concurrent batches per node.
const CONNECTIONS: usize = 8;
/// Most concurrent foreground requests. This is enough to keep the rate unless requests stall.
const FOREGROUND: usize = 128;

/// Writes keys with random values of this size through all these nodes.
pub(super) async fn write(urls: &[String], name: &str, keys: Range<u64>, bytes: usize) -> Result<(), Error> {
    write_to(urls, (BUCKET, name), keys, bytes).await
}

/// The same for any bucket.
pub(super) async fn write_to(
    urls: &[String],
    (bucket, name): (&str, &str),
    keys: Range<u64>,
    bytes: usize,
) -> Result<(), Error> {
    let operation = |number: u64| {
        let mut value = vec![0; bytes];
        rand::fill(&mut value[..]);
        Operation::Put {
            bucket: bucket.to_owned(),
            key: key(name, number).into_bytes(),
            value: value.into(),
            content_type: None,
            meta: BTreeMap::new(),
            ttl: None,
            context: None,
        }
    };
    batches(urls, keys, operation).await
}

/// Deletes keys that [`write()`] has written.
pub(super) async fn delete(urls: &[String], name: &str, keys: Range<u64>) -> Result<(), Error> {
    let operation = |number: u64| Operation::Delete {
        bucket: BUCKET.to_owned(),
        key: key(name, number).into_bytes(),
        context: None,
    };
    batches(urls, keys, operation).await
}

/// All keys have the same length, so that their total size is known.
pub(super) fn key(name: &str, number: u64) -> String {
    format!("{name}/{number:010}")
}

async fn batches(urls: &[String], keys: Range<u64>, operation: impl Fn(u64) -> Operation) -> Result<(), Error> {
    let batch = async |client: &mut Client, first: u64| {
        send(client, (first..keys.end.min(first + BATCH)).map(&operation).collect()).await
    };
    let firsts = keys.clone().step_by(BATCH as usize);
    for_each(firsts, clients(urls, CONNECTIONS * urls.len())?, batch)
        .await
        .map_err(Error::NotReady)
}

/// Sends a batch. Retries the operations that an overloaded node has refused.
async fn send(client: &Client, mut batch: Vec<Operation>) -> Result<(), String> {
    let mut why = String::new();
    for _ in 0..100 {
        let answers = match client.batch(&batch, &Options::default()).await {
            Ok(answers) => answers,
            Err(error) => {
                why = error.to_string();
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let left = batch
            .into_iter()
            .zip(answers)
            .filter_map(|(operation, answer)| match answer {
                Answer::Failed(problem) => {
                    why = problem.to_string();
                    Some(operation)
                }
                _ => None,
            });
        batch = left.collect();
        if batch.is_empty() {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Err(format!(
        "{} operations still failed after 100 attempts: {why}",
        batch.len()
    ))
}

/// What foreground requests read and write.
#[derive(Clone)]
pub(super) struct Requests {
    /// The name of the keys that they read.
    pub(super) name: &'static str,
    /// The number of these keys.
    pub(super) keys: u64,
    /// The name of the new keys that they write. With `None`, they replace the values of the keys that they read.
    pub(super) new: Option<&'static str>,
    /// Size of the values that they write.
    pub(super) bytes: usize,
    pub(super) options: Options,
}

/// Requests at a fixed rate. Latencies count from the time at which a request was due, so they include the effects of a stall.
pub(super) struct Foreground {
    requests: Requests,
    latencies: RefCell<Latencies>,
    failed: Cell<u64>,
    rate: u32,
    driver: Driver,
}

/// The foreground requests that were answered in some period.
pub(super) struct Summary {
    /// Median latency in milliseconds.
    pub(super) p50: f64,
    /// 99th percentile in milliseconds.
    pub(super) p99: f64,
    pub(super) requests: u64,
    pub(super) failed: u64,
}

impl Foreground {
    pub(super) fn new(rate: u32, requests: Requests) -> Foreground {
        Foreground {
            requests,
            latencies: RefCell::default(),
            failed: Cell::new(0),
            rate,
            driver: Driver::default(),
        }
    }

    /// Sends PUTs and GETs in turn for random keys, through all these nodes, until [`Foreground::stop`].
    pub(super) async fn run(&self, urls: &[String]) -> Result<(), Error> {
        let request = async |client: &mut Client, turn: Turn| {
            if let Err(error) = self.send(client, turn.number).await
                && self.failed.replace(self.failed.get() + 1) == 0
            {
                eprintln!("a foreground request failed: {error}");
            }
            self.latencies.borrow_mut().record(turn.due.elapsed());
            Ok(())
        };
        self.driver
            .run(Pace::Rate(self.rate), clients(urls, FOREGROUND)?, request)
            .await
    }

    /// As [`Foreground::run`], for a given time.
    pub(super) async fn run_for(&self, urls: &[String], length: Duration) -> Result<(), Error> {
        let stop = async {
            tokio::time::sleep(length).await;
            self.stop();
        };
        tokio::join!(self.run(urls), stop).0
    }

    async fn send(&self, client: &Client, number: u64) -> Result<(), ClientError> {
        let Requests {
            name,
            keys,
            new,
            bytes,
            ref options,
        } = self.requests;
        let known = key(name, rand::random_range(0..keys));
        if number % 2 == 1 {
            return client.get(BUCKET, known, options).await.map(drop);
        }
        let mut value = vec![0; bytes];
        rand::fill(&mut value[..]);
        let key = new.map_or(known, |new| key(new, number));
        client
            .put(BUCKET, key, Put::new(Bytes::from(value)), options)
            .await
            .map(drop)
    }

    pub(super) fn stop(&self) {
        self.driver.stop();
    }

    /// Summarizes the requests that were answered since the last call.
    pub(super) fn summary(&self) -> Summary {
        let latencies = self.latencies.take();
        Summary {
            p50: latencies.millis_at(0.5),
            p99: latencies.millis_at(0.99),
            requests: latencies.count(),
            failed: self.failed.take(),
        }
    }
}
