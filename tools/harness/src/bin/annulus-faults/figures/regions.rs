//! Measures what several regions cost: the latency of local requests, the bytes on a connection, and the outage and return of a region.

use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};

use annulus_client::{Bucket, Client, Options};

use super::load::{self, Foreground, Requests, Summary};
use super::measured::{Measured, Unit};
use super::probe::{cpu_seconds, until};
use super::{BUCKET, LARGE, NODES, Stage, quiet_time};
use crate::arguments::Figures;
use crate::cluster::Cluster;
use crate::error::Error;

/// A region with [`NODES`] nodes, each of which has a copy of every key.
#[derive(Clone, Copy)]
struct Region {
    name: &'static str,
    first: usize,
}

/// Where the clients are.
const HERE: Region = Region::new("eu", 0);
/// The region that goes dark.
const THERE: Region = Region::new("us", 1);
const THIRD: Region = Region::new("ap", 2);

/// In each direction.
const LATENCY: &str = "80ms";
/// Bytes per second that each node may send to a region that returns. Together that is 100 Mbit/s.
const BANDWIDTH: u64 = 100_000_000 / 8 / NODES as u64;
/// The keys that foreground requests read.
const READ: &str = "read";
const READ_KEYS: u64 = 1000;
const LOOK: Duration = Duration::from_millis(250);

impl Region {
    const fn new(name: &'static str, number: usize) -> Region {
        let first = number * NODES;
        Region { name, first }
    }

    fn nodes(self) -> Range<usize> {
        self.first..self.first + NODES
    }
}

/// Three regions, beside a cluster with one.
pub(super) async fn three(arguments: &Figures, home: &Path, measured: &mut Measured) -> Result<(), Error> {
    let what = |what: &str| format!("three regions: {what}");
    let mut stage = Stage::in_regions(arguments, &home.join("three"), &[HERE, THERE, THIRD], 0).await?;
    let single = Stage::new(arguments, &home.join("single")).await?;
    for stage in [&stage, &single] {
        stage.write_here(READ, 0..READ_KEYS).await?;
        stage.rest().await?;
    }

    let before = stage.cross_region_bytes().await;
    // At the same time, so that both clusters share processors and disks with the same processes.
    let (far, near) = tokio::try_join!(stage.serve_here(arguments), single.serve_here(arguments))?;
    let bytes = stage.cross_region_bytes().await - before;
    drop(single);
    measured.plain(what("p99 with local_quorum"), far.p99, Unit::Milliseconds);
    measured.slower(what("p99, relative to one region"), far.p99 / near.p99, 1.2);
    measured.count(what("failed requests"), far.failed as f64, 0.0);
    let slow = format!(
        "bytes on a link at {} writes/s, relative to the values",
        arguments.rate / 2
    );
    measured.slower(what(&slow), bytes / value_bytes(far.requests / 2), 1.15);

    let writes = arguments.keys / 20;
    let before = stage.cross_region_bytes().await;
    let all = stage.write_here("all", 0..writes).await?;
    stage.rest().await?;
    let bytes = stage.cross_region_bytes().await - before;
    let fast = format!(
        "bytes on a link at {:.0} writes/s, relative to the values",
        all.per_second
    );
    measured.slower(what(&fast), bytes / value_bytes(writes), 1.15);

    stage.darken().await?;
    let dark = stage.write_here("dark", 0..writes).await?;
    let (wall, cpu) = (
        dark.per_second / all.per_second,
        dark.per_cpu_second / all.per_cpu_second,
    );
    measured.faster(what("writes per second if one is dark, relative to before"), wall, 0.95);
    measured.faster(what("the same per second of processor time"), cpu, 0.95);
    Ok(())
}

/// One of two regions misses many writes, and gets them over a connection of limited bandwidth.
pub(super) async fn dark(arguments: &Figures, home: &Path, measured: &mut Measured) -> Result<(), Error> {
    let writes = arguments.keys;
    let what = |what: &str| format!("a region misses {writes} writes of {LARGE} B: {what}");
    let mut stage = Stage::in_regions(arguments, &home.join("dark"), &[HERE, THERE], BANDWIDTH).await?;
    stage.darken().await?;
    let written = stage.write_here("key", 0..writes).await?;
    measured.plain(what("writes per second meanwhile"), written.per_second, Unit::Number);

    let (before, back) = (stage.cross_region_bytes().await, Instant::now());
    stage.cluster.restore()?;
    let has_all = async || stage.sum(THERE, "annulus_stored_keys").await >= (NODES as u64 * writes) as f64;
    until("the region has not caught up", LOOK, has_all).await?;
    let took = back.elapsed().as_secs_f64();
    stage.rest().await?;
    let bytes = stage.cross_region_bytes().await - before;
    let needed = value_bytes(writes) / (NODES as u64 * BANDWIDTH) as f64;
    measured.plain(what("until each of its nodes has all"), took, Unit::Seconds);
    measured.slower(what("relative to what the link needs"), took / needed, 2.0);
    // With few writes, the clocks of all partitions are a large part of the traffic.
    let limit = if writes >= 100_000 { 1.15 } else { 2.5 };
    let relative = bytes / value_bytes(writes);
    measured.count(what("bytes on the link, relative to the values"), relative, limit);
    Ok(())
}

fn value_bytes(writes: u64) -> f64 {
    writes as f64 * LARGE as f64
}

/// How many writes the nodes [`HERE`] have taken.
struct Throughput {
    per_second: f64,
    /// Per second of their own processor time. On one machine, a dark region leaves more of that to them.
    per_cpu_second: f64,
}

impl Stage {
    async fn in_regions(
        arguments: &Figures,
        directory: &Path,
        regions: &[Region],
        bandwidth: u64,
    ) -> Result<Stage, Error> {
        let mut cluster = Cluster::plain(&arguments.tested.annulus, directory, regions.len() * NODES)?;
        for region in regions {
            for node in region.nodes() {
                cluster.set_option(node, "region", region.name);
                cluster.set_option(node, "region-latency", LATENCY);
                cluster.set_option(node, "region-bandwidth", &bandwidth.to_string());
            }
        }
        let stage = Stage::start(cluster).await?;
        let copies = regions.iter().map(|region| (region.name.to_owned(), NODES as u8));
        let declaration = Bucket {
            regions: Some(copies.collect()),
            w: Some(annulus_client::Quorum::LocalQuorum),
            ..Bucket::default()
        };
        let client = Client::new(stage.here())?;
        client.declare_bucket(BUCKET, &declaration).await?;
        let is_settled = async || {
            client
                .ring_changes()
                .await
                .is_ok_and(|all| all.iter().all(|change| !change.is_in_progress()))
        };
        until("the ring has not settled", LOOK, is_settled).await?;
        Ok(stage)
    }

    fn here(&self) -> Vec<String> {
        self.urls()[HERE.nodes()].to_vec()
    }

    async fn write_here(&self, name: &str, keys: Range<u64>) -> Result<Throughput, Error> {
        let cpu = || {
            HERE.nodes()
                .map(|node| cpu_seconds(self.cluster.pid(node)))
                .sum::<f64>()
        };
        let (writes, began, before) = ((keys.end - keys.start) as f64, Instant::now(), cpu());
        load::write(&self.here(), name, keys, LARGE).await?;
        Ok(Throughput {
            per_second: writes / began.elapsed().as_secs_f64(),
            per_cpu_second: writes / (cpu() - before),
        })
    }

    /// Reads and writes in turn, at a fixed rate.
    async fn serve_here(&self, arguments: &Figures) -> Result<Summary, Error> {
        let requests = Requests {
            name: READ,
            keys: READ_KEYS,
            new: Some("new"),
            bytes: LARGE,
            options: Options::default(),
        };
        let foreground = Foreground::new(arguments.rate, requests);
        foreground.run_for(&self.here(), 2 * quiet_time(arguments.keys)).await?;
        Ok(foreground.summary())
    }

    /// Suspends the nodes [`THERE`], and waits until those here have noticed it.
    async fn darken(&mut self) -> Result<(), Error> {
        THERE.nodes().for_each(|node| self.cluster.pause(node));
        let away = format!("annulus_region_away{{region=\"{}\"}}", THERE.name);
        let is_noticed = async || self.sum(HERE, &away).await >= NODES as f64;
        until("the region does not count as away", LOOK, is_noticed).await
    }

    /// Bytes that the nodes [`HERE`] have sent to those [`THERE`], with all frames and clocks.
    async fn cross_region_bytes(&self) -> f64 {
        let sent = format!("annulus_region_bytes_sent_total{{region=\"{}\"}}", THERE.name);
        self.sum(HERE, &sent).await
    }

    async fn sum(&self, region: Region, metric: &str) -> f64 {
        let mut sum = 0.0;
        for node in region.nodes() {
            sum += self.probe.one(node, metric).await;
        }
        sum
    }
}
