//! The command `rolling`: restarts all nodes one after the other under load. No request may fail.

mod balancer;
mod load;

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use annulus_checker::{Promises, check_with};
use annulus_client::{Bucket, Client, Conflicts, Options, Quorum};
use annulus_harness::Interrupts;
use tempfile::TempDir;

use crate::arguments::Rolling;
use crate::cluster::{Cluster, await_ready, loopback, name, observers, until};
use crate::error::Error;
use crate::run::record::Recorder;
use crate::run::settle::Observer;
use crate::run::workload::{SIBLINGS, keys, number_of};
use crate::run::{SETTLE_TIMEOUT, declare};
use crate::say::say;
use crate::strong::{self, Expects};
use balancer::Balancer;
use load::{COUNTER, COUNTERS, Load, lock};

const NODES: usize = 3;
const KEYS: usize = 24;
const STRONG_CLIENTS: u32 = 4;
/// Time between the restarts, in which the new node serves.
const BETWEEN: Duration = Duration::from_millis(500);
/// Time limit for a node to stop, and to become ready again.
const PATIENCE: Duration = Duration::from_secs(30);
/// The nodes' `--drain-delay`. The balancer checks them several times in this time.
const DRAIN_DELAY: &str = "500ms";

/// Carries out all restarts, and returns whether every request succeeded and every promise was kept. `None` after an interrupt.
pub(crate) async fn run(arguments: &Rolling) -> Result<Option<bool>, Error> {
    let mut interrupts = Interrupts::new()?;
    let home = TempDir::with_prefix("annulus-rolling-")?;
    let mut cluster = Cluster::plain(&arguments.tested.annulus, home.path(), NODES)?;
    cluster.drain_delay = DRAIN_DELAY;
    let good = tokio::select! {
        good = roll(arguments, &mut cluster) => good?,
        () = interrupts.wait() => return Ok(None),
    };
    if !good {
        say(format_args!("data and logs: {}", home.keep().display()));
    }
    Ok(Some(good))
}

async fn roll(arguments: &Rolling, cluster: &mut Cluster) -> Result<bool, Error> {
    cluster.restore()?;
    await_ready(cluster).await?;
    let url = Balancer::start(cluster.http().into_iter(), &loopback()).await?;
    let recorder = Recorder::new();
    declare(&cluster.urls(), &recorder).await?;
    let counter = Bucket {
        conflicts: Some(Conflicts::Counter),
        ..Bucket::default()
    };
    let direct = Client::new(cluster.urls())?;
    direct.declare_bucket(COUNTERS, &counter).await?;
    strong::declare(&cluster.urls()).await?;
    tokio::time::sleep(Duration::from_secs(1)).await;

    let load = Load::new(url.clone(), keys(KEYS), recorder);
    let strong = strong::Workload::new(vec![url], load.recorder(), Expects::NoFailure);
    let work = async {
        let restarts = async {
            let restarts = restart_all(arguments.rounds, cluster).await;
            load.driver.stop();
            restarts
        };
        let strong_clients = strong.run(&load.driver, STRONG_CLIENTS, rand::random());
        let (restarts, worked, ()) = tokio::join!(restarts, load.run(), strong_clients);
        let (restarts, ()) = (restarts?, worked?);
        say(format_args!(
            "{} requests, and {} to strong buckets, during {restarts} restarts; checking the history",
            load.requests(),
            load.recorder().kept().history.strong.len()
        ));
        let mut problems = check(&load, cluster, &direct).await?;
        problems.extend(strong.finish().await);
        problems.extend(strong::violations(&load.recorder().kept().history));
        problems.append(&mut cluster.notes);
        problems.extend(load.failures());
        Ok::<_, Error>(problems)
    };
    let problems = tokio::select! {
        problems = work => problems?,
        broken = load.follow(SIBLINGS) => return broken.map(|()| false),
    };
    for problem in &problems {
        say(format_args!("  {problem}"));
    }
    say(format_args!("{} failed requests and broken promises", problems.len()));
    Ok(problems.is_empty())
}

/// Restarts the nodes one after the other, and returns how many restarts there were.
async fn restart_all(rounds: u32, cluster: &mut Cluster) -> Result<usize, Error> {
    let mut restarts = 0;
    for _ in 0..rounds {
        for index in 0..cluster.len() {
            restart(cluster, index).await?;
            restarts += 1;
        }
    }
    Ok(restarts)
}

/// Restarts a node, and waits until the next one may follow.
async fn restart(cluster: &mut Cluster, index: usize) -> Result<(), Error> {
    let since = Instant::now();
    cluster.terminate(index);
    let end = Instant::now() + PATIENCE;
    while !cluster.has_ended(index, end) {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let stopped = since.elapsed();
    cluster.start(index)?;
    let node = &observers(&cluster.urls()[index..=index])[0];
    let caught_up = until(Instant::now() + PATIENCE, async || {
        let is_ready = matches!(node.ready().await, Ok(annulus_client::Readiness::Ready));
        let metrics = node.metrics().await.unwrap_or_default();
        is_ready && metrics.lines().any(|line| line == "annulus_partitions_unconfirmed 0")
    });
    if !caught_up.await {
        return Err(Error::NotReady(format!(
            "{} is not ready after {PATIENCE:?}",
            name(index)
        )));
    }
    say(format_args!(
        "{} stopped within {:.1} s, and is ready again after {:.1} s",
        name(index),
        stopped.as_secs_f64(),
        since.elapsed().as_secs_f64()
    ));
    tokio::time::sleep(BETWEEN).await;
    Ok(())
}

/// Checks all promises, after the cluster has settled.
async fn check(load: &Load, cluster: &Cluster, direct: &Client) -> Result<Vec<String>, Error> {
    let keys = keys(KEYS);
    let observer = Observer::new(cluster.urls(), keys.clone());
    let mut problems = observer.settle(load.recorder(), SETTLE_TIMEOUT).await;
    let violations = check_with(&load.recorder().kept().history, &Promises::all());
    problems.extend(
        violations
            .iter()
            .map(|found| format!("{}: {}: {}", found.promise, found.key, found.detail)),
    );

    let all = Options {
        r: Some(Quorum::All),
        ..Options::default()
    };
    let counted = direct.get(COUNTERS, COUNTER, &all).await?;
    let counted = counted
        .values()
        .first()
        .map(|value| String::from_utf8_lossy(&value.bytes).into_owned());
    let counted = counted.and_then(|text| text.parse().ok()).unwrap_or(0);
    let incremented = load.incremented.load(Ordering::Relaxed);
    if counted != incremented {
        problems.push(format!("the counter is {counted} after {incremented} increments"));
    }

    for (bucket, key) in keys.iter().filter(|(bucket, _)| *bucket == SIBLINGS) {
        let read = direct.get(bucket, key, &all).await?;
        let mut values: Vec<u64> = read.values().iter().map(|value| number_of(&value.bytes)).collect();
        values.sort_unstable();
        let mut fed = None;
        let arrives = until(Instant::now() + PATIENCE, async || {
            fed = lock(&load.fed).get(key.as_bytes()).cloned();
            fed.clone().unwrap_or_default() == values
        });
        if !arrives.await {
            problems.push(format!(
                "the change feed shows {fed:?} for {bucket}/{key}, but its values are {values:?}"
            ));
        }
    }
    Ok(problems)
}
