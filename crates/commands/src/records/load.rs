//! Writes records in batches, while another thread reads the next ones. It stops early if the cluster takes no more writes.

use std::{
    mem::take,
    ops::ControlFlow::{self, Break, Continue},
    sync::Arc,
    time::{Duration, Instant},
};

use annulus_client::{Answer, Client, Options, Problem, Put};
use tokio::sync::mpsc;

use super::{Found, Record};
use crate::{
    archive::try_put,
    each::Pool,
    failure::Failure,
    output,
    patience::until,
    report::{Outcome, Report},
};

/// A batch ends when it has so many records, or so many bytes.
const RECORDS: usize = 200;
const BYTES: usize = 512 << 10;
/// The most bytes that are sent at the same time. Their requests take a few times as much memory.
const IN_PROGRESS: usize = 16 << 20;
/// Pause before failed records are sent again.
const PAUSE: Duration = Duration::from_millis(200);

/// Takes what a source finds. It breaks if the source should stop.
pub(super) type Sink<'s> = &'s mut dyn FnMut(Found) -> ControlFlow<()>;

pub(super) struct Load {
    pub(super) client: Client,
    pub(super) bucket: String,
    pub(super) options: Options,
    /// How long a batch is retried.
    pub(super) deadline: Duration,
    /// The number of batches at a time.
    pub(super) concurrency: usize,
    pub(super) is_dry: bool,
}

#[derive(Default)]
struct Batch {
    found: Vec<Found>,
    bytes: usize,
}

/// What became of a batch.
#[derive(Default)]
struct Written {
    count: u64,
    bytes: u64,
    others: Vec<(Vec<u8>, Outcome)>,
    /// Whether further batches would fail in the same way.
    is_hopeless: bool,
}

impl Load {
    /// Runs `source` in a thread of its own, and writes what it finds. The error says why not all of it was tried.
    pub(super) async fn run(
        self,
        source: impl FnOnce(Sink<'_>) -> Result<(), String> + Send + 'static,
        report: &mut Report,
    ) -> Result<(), Failure> {
        let (sender, mut batches) = mpsc::channel(1);
        let reading = tokio::task::spawn_blocking(move || collect(source, &sender));
        let (load, mut is_hopeless) = (Arc::new(self), false);
        let mut pool = Pool::new(load.concurrency, IN_PROGRESS);
        let mut fitting_bytes = 0;
        while let Some(Batch { mut found, bytes }) = batches.recv().await {
            if load.is_dry {
                load.try_sizes(&mut found, &mut fitting_bytes).await?;
            }
            let records = load.sort_out(found, report);
            let mut done = |written| is_hopeless |= load.count(written, report);
            pool.make_room(bytes, &mut done).await?;
            if is_hopeless {
                break;
            }
            let load = Arc::clone(&load);
            pool.start(bytes, async move { load.write(records).await });
        }
        drop(batches);
        pool.finish(&mut |written| _ = load.count(written, report)).await?;
        if is_hopeless {
            return Err(Failure::new(
                "the cluster takes no more writes, so the remaining records were not tried",
            ));
        }
        let read = reading
            .await
            .map_err(|error| Failure::new(format!("a task failed: {error}")))?;
        read.map_err(Failure::new)
    }

    /// Finds the records that a node refuses as too large, without writing. Values up to `fitting_bytes` are known to fit.
    async fn try_sizes(&self, found: &mut [Found], fitting_bytes: &mut usize) -> Result<(), Failure> {
        for found in found {
            if let Found::Record(Record { key, put, .. }) = found
                && put.bytes.len() > *fitting_bytes
            {
                match try_put(&self.client, &self.bucket, key, put.bytes.len()).await? {
                    // Twice the size is tried too, so that growing values need few requests.
                    None if try_put(&self.client, &self.bucket, key, 2 * put.bytes.len())
                        .await?
                        .is_none() =>
                    {
                        *fitting_bytes = 2 * put.bytes.len();
                    }
                    None => *fitting_bytes = put.bytes.len(),
                    Some(problem) => {
                        let (key, why) = (take(key), problem.to_string());
                        *found = Found::Failed { key, why };
                    }
                }
            }
        }
        Ok(())
    }

    /// Reports what needs no request, and returns the rest.
    fn sort_out(&self, found: Vec<Found>, report: &mut Report) -> Vec<Record> {
        let mut records = Vec::with_capacity(found.len());
        for found in found {
            match found {
                Found::Record(Record { key, put, .. }) if self.is_dry => {
                    report.add(self.name_of(&key), put.bytes.len() as u64, Outcome::Done);
                }
                Found::Record(record) => records.push(record),
                Found::LeftOut { kind } => report.skip(&format!("of type {kind}")),
                Found::Gone => report.add(String::new(), 0, Outcome::Gone),
                Found::Failed { key, why } => report.add(self.name_of(&key), 0, Outcome::Failed(why)),
            }
        }
        records
    }

    fn count(&self, written: Written, report: &mut Report) -> bool {
        report.add_done(written.count, written.bytes);
        for (key, outcome) in written.others {
            report.add(self.name_of(&key), 0, outcome);
        }
        written.is_hopeless
    }

    fn name_of(&self, key: &[u8]) -> String {
        const SHOWN_BYTES: usize = 1024;
        let more = if key.len() > SHOWN_BYTES { "…" } else { "" };
        format!(
            "key {}/{}{more}",
            self.bucket,
            output::key(&key[..key.len().min(SHOWN_BYTES)])
        )
    }

    /// Retries here, and not in the client, because each attempt needs the lifetimes that remain.
    async fn write(&self, mut records: Vec<Record>) -> Written {
        let (end, total, mut written) = (Instant::now() + self.deadline, records.len(), Written::default());
        while !records.is_empty() {
            let results = self.attempt(&records, end).await;
            let is_last = Instant::now() + 2 * PAUSE >= end;
            for (record, result) in take(&mut records).into_iter().zip(results) {
                match result {
                    Attempt::Stored => {
                        written.count += 1;
                        written.bytes += record.put.bytes.len() as u64;
                    }
                    Attempt::Expired => written.others.push((record.key, Outcome::Expired)),
                    Attempt::Refused(why) => written.others.push((record.key, Outcome::Failed(why))),
                    Attempt::Failed(why) if is_last => {
                        written.is_hopeless = true;
                        written.others.push((record.key, Outcome::Failed(why)));
                    }
                    Attempt::Failed(_) => records.push(record),
                }
            }
            if !records.is_empty() {
                tokio::time::sleep(PAUSE).await;
            }
        }
        let failed = written
            .others
            .iter()
            .filter(|(_, outcome)| matches!(outcome, Outcome::Failed(_)));
        written.is_hopeless |= total == RECORDS && failed.count() == total;
        written
    }

    async fn attempt(&self, records: &[Record], end: Instant) -> Vec<Attempt> {
        let now = Instant::now();
        let is_live = |record: &Record| record.ends.is_none_or(|ends| ends > now);
        let live = records.iter().filter(|record| is_live(record)).map(|record| {
            let ttl = record.ends.map(|ends| ends - now).or(record.put.ttl);
            (
                &record.key,
                Put {
                    ttl,
                    ..record.put.clone()
                },
            )
        });
        let options = Options {
            attempts: Some(self.client.urls().count() as u32),
            ..until(end, &self.options)
        };
        let puts: Vec<_> = live.collect();
        let mut answers = self
            .client
            .put_many(&self.bucket, &puts, &options)
            .await
            .map(Vec::into_iter);
        let result = |record| match &mut answers {
            _ if !is_live(record) => Attempt::Expired,
            Ok(answers) => match answers.next() {
                Some(Answer::Written { .. }) => Attempt::Stored,
                Some(Answer::Failed(problem)) => Attempt::of(&problem, record),
                Some(Answer::Read(_)) | None => Attempt::Refused("the node sent an unexpected answer".to_owned()),
            },
            Err(error) if error.is_transient() => Attempt::Failed(error.to_string()),
            Err(error) => Attempt::Refused(error.to_string()),
        };
        records.iter().map(result).collect()
    }
}

enum Attempt {
    Stored,
    Expired,
    /// A retry would not help.
    Refused(String),
    Failed(String),
}

impl Attempt {
    fn of(problem: &Problem, record: &Record) -> Self {
        let is_about_expiry = problem.facts.get("parameter").is_some_and(|name| name == "expires");
        let has_passed = |time: &str| annulus_time::parse(time).is_ok_and(|time| time.elapsed().is_ok());
        match problem.status {
            400 if is_about_expiry && record.put.expires.as_deref().is_some_and(has_passed) => Self::Expired,
            413 => Self::Refused(format!(
                "the value has {} bytes, more than the nodes' limit (--max-value-bytes)",
                record.put.bytes.len()
            )),
            429 | 500.. => Self::Failed(problem.to_string()),
            _ => Self::Refused(problem.to_string()),
        }
    }
}

/// Sends what the source finds in batches, also what it has found before an error.
fn collect(source: impl FnOnce(Sink<'_>) -> Result<(), String>, sender: &mpsc::Sender<Batch>) -> Result<(), String> {
    let mut batch = Batch::default();
    let read = source(&mut |found| {
        if let Found::Record(Record { key, put, .. }) = &found {
            batch.bytes += key.len() + put.bytes.len();
        }
        batch.found.push(found);
        let is_full = batch.found.len() >= RECORDS || batch.bytes >= BYTES;
        if is_full && sender.blocking_send(take(&mut batch)).is_err() {
            return Break(());
        }
        Continue(())
    });
    // Nobody waits for it if the import has stopped.
    let _ = sender.blocking_send(batch);
    read
}
