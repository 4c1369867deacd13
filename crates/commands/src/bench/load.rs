//! One client of a benchmark. It sends requests one after the other, when the plan says so, and records their latencies.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use annulus_client::{Answer, Cause, Client, Error, Options, Page, Problem, Put, Read};
use annulus_workload::{Keys, LONGEST_SCAN, Mix, Operation, name};
use bytes::Bytes;
use rand::{Rng, RngExt, SeedableRng, rngs::StdRng};

use super::{
    plan::Plan,
    tally::{Kind, Tally},
};

pub(super) struct Load {
    pub(super) client: Client,
    pub(super) bucket: String,
    pub(super) options: Options,
    pub(super) keys: Keys,
    pub(super) mix: Mix,
    pub(super) values: Values,
}

/// Random values that cannot be compressed. They are slices of one buffer, so that no value is copied.
pub(super) struct Values {
    bytes: Bytes,
    size: usize,
}

/// So many that values rarely overlap. Otherwise a link or a disk could compress several of them together.
const WINDOWS: usize = 4 << 20;

impl Values {
    pub(super) fn new(size: usize, seed: u64) -> Self {
        let mut bytes = vec![0; size + WINDOWS];
        StdRng::seed_from_u64(seed).fill_bytes(&mut bytes);
        Self {
            bytes: bytes.into(),
            size,
        }
    }

    pub(super) fn next(&self, random: &mut impl Rng) -> Bytes {
        let start = random.random_range(0..WINDOWS);
        self.bytes.slice(start..start + self.size)
    }
}

impl Load {
    async fn operate(&self, random: &mut StdRng) -> Result<Kind, String> {
        let Load {
            client,
            bucket,
            options,
            ..
        } = self;
        let key = name(self.keys.next(random));
        let result = match self.mix.next(random) {
            Operation::Get => client.get(bucket, key, options).await.map(|read| match read {
                Read::None { .. } => Kind::Miss,
                Read::One(_) | Read::Siblings(_) => Kind::Get,
            }),
            Operation::Scan => return self.scan(key, random.random_range(1..=LONGEST_SCAN)).await,
            Operation::Put => self.put(key, self.values.next(random)).await.map(|()| Kind::Put),
            Operation::Insert => {
                let index = self.keys.begin_insert();
                let result = self.put(name(index), self.values.next(random)).await;
                self.keys.end_insert(index);
                result.map(|()| Kind::Put)
            }
            Operation::ReadAndWrite => match client.get(bucket, &key, options).await {
                Ok(read) => self.put(key, self.values.next(random)).await.map(|()| match read {
                    Read::None { .. } => Kind::MissAndWrite,
                    Read::One(_) | Read::Siblings(_) => Kind::ReadAndWrite,
                }),
                Err(error) => Err(error),
            },
        };
        result.map_err(reason)
    }

    async fn put(&self, key: String, value: Bytes) -> Result<(), Error> {
        let written = self.client.put(&self.bucket, key, Put::new(value), &self.options);
        written.await.map(drop)
    }

    /// A listing has no values, so a batch reads them.
    async fn scan(&self, start: String, limit: usize) -> Result<Kind, String> {
        let page = Page {
            start: Some(start),
            limit: Some(limit),
            sloppy: self.options.sloppy,
            ..Page::default()
        };
        let keys = self.client.list(&self.bucket, &page).await.map_err(reason)?.keys;
        let get = |key| annulus_client::Operation::Get {
            bucket: self.bucket.clone(),
            key,
        };
        let gets: Vec<_> = keys.into_iter().map(get).collect();
        let answers = self.client.batch(&gets, &self.options).await;
        for answer in answers.map_err(reason)? {
            if let Answer::Failed(problem) = answer {
                return Err(reason_of(&problem));
            }
        }
        Ok(if gets.is_empty() { Kind::EmptyScan } else { Kind::Scan })
    }
}

fn reason(error: Error) -> String {
    match error.cause() {
        Cause::Unreachable(_) => "no connection".to_owned(),
        Cause::Lost(_) => "connection lost".to_owned(),
        Cause::TimedOut(_) => "no answer in time".to_owned(),
        Cause::Answered(problem) => reason_of(problem),
        _ => error.to_string(),
    }
}

fn reason_of(problem: &Problem) -> String {
    let Problem {
        status, title, detail, ..
    } = problem;
    // Other details differ between requests.
    match (status, detail) {
        (400, Some(detail)) => format!("{status} {title}: {detail}"),
        _ => format!("{status} {title}"),
    }
}

pub(super) async fn work(load: Arc<Load>, plan: Arc<Plan>, counter: Arc<AtomicU64>, mut random: StdRng) -> Tally {
    let mut tally = Tally::new();
    while let Some(due) = plan.next().await {
        let result = load.operate(&mut random).await;
        tally.record(due.elapsed(), result);
        counter.fetch_add(1, Ordering::Relaxed);
    }
    tally
}
