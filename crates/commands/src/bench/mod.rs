//! `annulus bench`: puts load on a cluster and measures latencies.
//!
//! In an open loop, latencies count from when a request was due, not from when it was sent. So they include the time that requests
//! wait while the cluster stalls.

mod load;
mod plan;
mod tally;

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use annulus_client::{Client, Put};
use annulus_workload::{Distribution, Keys, Mix, Workload};
use indicatif::ProgressBar;
use rand::{SeedableRng, rngs::StdRng};
use tokio::{task::JoinSet, time::timeout};

use self::{
    load::Load,
    plan::Plan,
    tally::{Summary, Tally},
};
use super::{
    absent::PATIENCE,
    each::each,
    failure::Failure,
    output,
    target::{AllOptions, Target},
};

/// Put load on a cluster and measure latencies
///
/// It overwrites the keys key-0000000000, key-0000000001 and so on, even for a workload that only reads, and leaves them in the bucket.
///
/// Without --rate, the loop is closed: each client sends its next request when the last one is answered.
///
/// With --rate, the loop is open: requests are due at a fixed rate, even if answers are slow. Latencies count from when a
/// request was due. --clients limits the number of requests in progress.
#[derive(clap::Args)]
pub(crate) struct Bench {
    /// The bucket to use
    #[arg(long, default_value = "bench")]
    bucket: String,
    /// Number of clients; each has one request in progress, on a connection of its own
    #[arg(long, default_value_t = 64, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    clients: u32,
    /// Number of different keys
    #[arg(long, default_value_t = 10_000, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    keys: u64,
    /// Size of each value, in bytes
    #[arg(long, default_value_t = 1024, value_name = "BYTES", value_parser = clap::value_parser!(u32).range(..=1 << 30))]
    value_size: u32,
    /// Percentages of PUTs and GETs
    #[arg(long, default_value = "50/50", value_name = "PUT/GET", value_parser = mix)]
    mix: u8,
    /// A workload of YCSB, instead of --mix and --distribution; all have a zipf distribution
    #[arg(long, value_enum, ignore_case = true, conflicts_with_all = ["mix", "distribution"])]
    workload: Option<Workload>,
    /// How often each key is used
    #[arg(long, value_enum, default_value = "uniform")]
    distribution: Distribution,
    /// The exponent of the zipf distribution; YCSB uses 0.99
    #[arg(long, default_value_t = 0.99, value_name = "S")]
    skew: f64,
    /// Operations per second; this selects the open loop
    #[arg(long, value_name = "PER-SECOND")]
    rate: Option<f64>,
    /// Duration of the measurement [default: 10, unless --ops is given]
    #[arg(long, value_name = "N", conflicts_with = "ops")]
    seconds: Option<f64>,
    /// Number of operations
    #[arg(long, value_name = "N")]
    ops: Option<u64>,
    /// Do not write every key once before the measurement; GETs and scans that find nothing then count as misses
    #[arg(long)]
    no_load: bool,
    /// Retry failed requests, as an application would, instead of counting them as failed
    #[arg(long)]
    retry: bool,
    /// Send each request to an owner of its key, as applications can with the Rust client
    #[arg(long)]
    direct: bool,
    /// Seed of the random choices; with one client, the same seed gives the same requests
    #[arg(long, default_value_t = 1)]
    seed: u64,
    #[command(flatten)]
    options: AllOptions,
    #[command(flatten)]
    target: Target,
}

impl Bench {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let skewed = self.distribution == Distribution::Zipf || self.workload.is_some();
        if skewed && !(self.skew > 0.0 && self.skew.is_finite()) {
            return Err(Failure::Usage(format!("--skew {}: must be above 0", self.skew)));
        }
        if self.rate.is_some_and(|rate| !(rate > 0.0 && rate <= 1e6)) {
            return Err(Failure::Usage("--rate: must be above 0 and at most 1000000".to_owned()));
        }
        let seconds = self.seconds.unwrap_or(10.0);
        if !(seconds > 0.0 && seconds <= 1e6) {
            return Err(Failure::Usage(
                "--seconds: must be above 0 and at most 1000000".to_owned(),
            ));
        }
        let (keys, mix) = match self.workload {
            Some(workload) => (Keys::of(workload, self.keys, self.skew), Mix::of(workload)),
            None => (
                Keys::new(self.distribution, self.keys, self.skew),
                Mix::with_puts(self.mix),
            ),
        };
        let load = Arc::new(Load {
            client: self.measured_client()?,
            bucket: self.bucket.clone(),
            options: self.options.options(),
            keys,
            mix,
            values: load::Values::new(self.value_size as usize, self.seed),
        });
        warn_of_debug_builds(&load.client).await;
        if !self.no_load && mix.has_reads() {
            self.write_every_key(&load).await?;
        }
        if self.direct {
            load.client.find_owners().await?;
        }
        let length = Duration::from_secs_f64(seconds);
        let plan = Arc::new(match (self.rate, self.ops) {
            (None, Some(ops)) => Plan::closed(ops, None),
            (None, None) => Plan::closed(u64::MAX, Some(length)),
            (Some(rate), Some(ops)) => Plan::open(rate, ops, self.clients),
            (Some(rate), None) => Plan::open(rate, (rate * seconds).ceil() as u64, self.clients),
        });
        let started = Instant::now();
        let tally = self.measure(load, plan).await?;
        let summary = Summary::new(&tally, started.elapsed(), self.clients, self.rate);
        if self.target.json {
            output::json(&summary)?
        } else {
            summary.print()?
        }
        if tally.failures() == 0 {
            Ok(())
        } else {
            Err(Failure::Reported)
        }
    }

    fn measured_client(&self) -> Result<Client, Failure> {
        let builder = Client::builder();
        let builder = if self.retry { builder } else { builder.attempts(1) };
        Ok(self.target.client_with(builder)?)
    }

    async fn write_every_key(&self, load: &Arc<Load>) -> Result<(), Failure> {
        let client = self.target.client_with(Client::builder())?;
        let bar = ProgressBar::new(self.keys).with_message("writing every key once");
        let (failed, mut random) = (OnceLock::new(), StdRng::seed_from_u64(self.seed));
        let work = |index| {
            let (client, load, value) = (client.clone(), Arc::clone(load), load.values.next(&mut random));
            async move {
                client
                    .put(
                        &load.bucket,
                        annulus_workload::name(index),
                        Put::new(value),
                        &load.options,
                    )
                    .await
            }
        };
        let done = |result: Result<_, _>| {
            bar.inc(1);
            if let Err(error) = result {
                failed.get_or_init(|| error);
            }
        };
        let indexes = (0..self.keys).take_while(|_| failed.get().is_none());
        super::until_interrupted(each(indexes, self.clients as usize, work, done)).await?;
        bar.finish_and_clear();
        failed.into_inner().map_or(Ok(()), |error| Err(error.into()))
    }

    async fn measure(&self, load: Arc<Load>, plan: Arc<Plan>) -> Result<Tally, Failure> {
        let counter = Arc::new(AtomicU64::new(0));
        let mut workers = JoinSet::new();
        for worker in 0..u64::from(self.clients) {
            let random = StdRng::seed_from_u64(self.seed ^ (worker + 1).rotate_left(32));
            workers.spawn(load::work(
                Arc::clone(&load),
                Arc::clone(&plan),
                Arc::clone(&counter),
                random,
            ));
        }
        let progress = tokio::spawn(show_progress(counter));
        let mut tally = Tally::new();
        loop {
            tokio::select! {
                done = workers.join_next() => match done {
                    Some(Ok(part)) => tally.add(&part),
                    Some(Err(error)) => return Err(Failure::new(format!("a client of the bench failed: {error}"))),
                    None => break,
                },
                // Stop early, but still report what was measured.
                _ = tokio::signal::ctrl_c() => plan.stop(),
            }
        }
        progress.abort();
        Ok(tally)
    }
}

/// Says on stderr which programs are not release builds, because their figures mislead.
async fn warn_of_debug_builds(client: &Client) {
    // The token may lack the right to list the members. If no node answers, the measurement says so.
    let members = timeout(PATIENCE, client.cluster()).await.ok().and_then(Result::ok);
    let members = members.map(|cluster| cluster.nodes).unwrap_or_default();
    let debug = members.iter().filter(|member| member.version.ends_with("+debug"));
    let names: Vec<&str> = debug.map(|member| member.name.as_str()).collect();
    if !names.is_empty() {
        eprintln!(
            "warning: these nodes are not release builds, so they are slower: {}; to measure, use `scripts/cluster up --release`",
            names.join(", ")
        );
    }
    if cfg!(debug_assertions) {
        eprintln!(
            "warning: this program is not a release build, so it may limit the rate; to measure, use target/release/annulus"
        );
    }
}

async fn show_progress(counter: Arc<AtomicU64>) {
    let bar = ProgressBar::new_spinner();
    let started = Instant::now();
    let mut before = 0;
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let now = counter.load(Ordering::Relaxed);
        bar.set_message(format!(
            "{} s, {} done, {}/s",
            started.elapsed().as_secs(),
            now,
            now - before
        ));
        bar.tick();
        before = now;
    }
}

fn mix(text: &str) -> Result<u8, String> {
    let parse = |(puts, gets): (&str, &str)| Some((puts.parse::<u8>().ok()?, gets.parse::<u8>().ok()?));
    match text.split_once('/').and_then(parse) {
        Some((puts, gets)) if u16::from(puts) + u16::from(gets) == 100 => Ok(puts),
        _ => Err("expected two numbers that add up to 100, such as 10/90".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::mix;

    #[test]
    fn a_mix_must_add_up_to_100() {
        assert_eq!(mix("10/90"), Ok(10));
        assert_eq!(mix("100/0"), Ok(100));
        for bad in ["50", "60/50", "a/b", "-1/101", "300/-200"] {
            assert!(mix(bad).is_err(), "{bad}");
        }
    }
}
