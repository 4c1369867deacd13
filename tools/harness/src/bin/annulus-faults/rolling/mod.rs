//! The command `rolling`: restarts all nodes one after the other under load, perhaps with another program. No request may fail.
//!
//! Strong buckets must be refused until all nodes are upgraded, so their clients begin then.

mod balancer;
mod load;

use std::path::Path;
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
use load::{COUNTER, COUNTERS, Load, Stops, lock};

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
    let first = arguments.from.as_deref().unwrap_or(&arguments.tested.annulus);
    let mut cluster = Cluster::plain(first, home.path(), NODES)?;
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
    let (balancer, url) = Balancer::start(cluster.http().into_iter(), &loopback()).await?;
    let recorder = Recorder::new();
    declare(&cluster.urls(), &recorder).await?;
    let counter = Bucket {
        conflicts: Some(Conflicts::Counter),
        ..Bucket::default()
    };
    let direct = Client::new(cluster.urls())?;
    direct.declare_bucket(COUNTERS, &counter).await?;
    tokio::time::sleep(Duration::from_secs(1)).await;

    let load = Load::new(url.clone(), keys(KEYS), recorder);
    let strong = strong::Workload::new(vec![url], load.recorder(), Expects::NoFailure);
    let work = async {
        let restarts = async {
            let upgrades = upgrade(arguments, cluster, &balancer, &load.stops).await;
            let upgrades = upgrades.inspect_err(|_| load.driver.stop())?;
            let rounds = async {
                let restarts = restart_all(arguments, cluster, &balancer).await;
                load.driver.stop();
                restarts
            };
            let (restarts, ()) = tokio::join!(rounds, strong.run(&load.driver, STRONG_CLIENTS, rand::random()));
            Ok::<_, Error>(upgrades + restarts?)
        };
        let (restarts, worked) = tokio::join!(restarts, load.run());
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

/// Upgrades all nodes if they run an earlier program, and then declares the strong buckets. Returns how many restarts there were.
async fn upgrade(
    arguments: &Rolling,
    cluster: &mut Cluster,
    balancer: &Balancer,
    stops: &Stops,
) -> Result<usize, Error> {
    let new = arguments.tested.annulus.as_path();
    let mut restarts = 0;
    if let Some(old) = &arguments.from {
        // An operator may change their mind about the first node, also after a refused declaration.
        restart(cluster, balancer, 0, new, Some(stops)).await?;
        check_strong_is_refused(cluster).await?;
        restart(cluster, balancer, 0, old, None).await?;
        for index in 0..cluster.len() {
            check_strong_is_refused(cluster).await?;
            restart(cluster, balancer, index, new, Some(stops)).await?;
        }
        restarts = 2 + cluster.len();
    }
    strong::declare(&cluster.urls()).await?;
    Ok(restarts)
}

/// While some node runs an earlier program, every node must refuse a strong bucket, and must not declare an eventual one instead.
async fn check_strong_is_refused(cluster: &Cluster) -> Result<(), Error> {
    for (index, node) in observers(&cluster.urls()).iter().enumerate() {
        match node.declare_bucket(strong::VALUES, &strong::declaration()).await {
            // An earlier program does not know the member `consistency`. The present one says which nodes must be upgraded.
            Err(error) if error.status() == Some(400) => {}
            Err(error) if error.status() == Some(503) && error.to_string().contains("upgrade") => {}
            answer => {
                return Err(Error::NotReady(format!(
                    "{} has not refused a strong bucket during the upgrade: {answer:?}",
                    name(index)
                )));
            }
        }
    }
    Ok(())
}

/// Restarts the nodes one after the other, and returns how many restarts there were.
async fn restart_all(arguments: &Rolling, cluster: &mut Cluster, balancer: &Balancer) -> Result<usize, Error> {
    let mut restarts = 0;
    for _ in 0..arguments.rounds {
        for index in 0..cluster.len() {
            restart(cluster, balancer, index, &arguments.tested.annulus, None).await?;
            restarts += 1;
        }
    }
    Ok(restarts)
}

/// Restarts a node with this program, and waits until the next one may follow. `earlier` is set if the node still runs a program that does
/// not tell balancers that it stops.
async fn restart(
    cluster: &mut Cluster,
    balancer: &Balancer,
    index: usize,
    program: &Path,
    earlier: Option<&Stops>,
) -> Result<(), Error> {
    let since = Instant::now();
    if let Some(stops) = earlier {
        balancer.take_out(index).await;
        stops.begun.fetch_add(1, Ordering::Relaxed);
    }
    cluster.terminate(index);
    let end = Instant::now() + PATIENCE;
    while !cluster.has_ended(index, end) {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let stopped = since.elapsed();
    if let Some(stops) = earlier {
        stops.ended.fetch_add(1, Ordering::Relaxed);
    }
    cluster.set_program(program);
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
    balancer.put_back(index);
    let file = program.file_name().unwrap_or_default().display().to_string();
    say(format_args!(
        "{} stopped within {:.1} s, and runs {file} after {:.1} s",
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
    let [incremented, forgotten] = [&load.incremented, &load.forgotten].map(|count| count.load(Ordering::Relaxed));
    if forgotten > 0 {
        say(format_args!(
            "{forgotten} increments have an unknown outcome, because the earlier program forgot them when it stopped"
        ));
    }
    if !(incremented..=incremented + forgotten).contains(&counted) {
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
