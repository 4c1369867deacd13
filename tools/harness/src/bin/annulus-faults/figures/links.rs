//! Measures links between two clusters: their lag under load, what they send, and what a switch and a disaster lose.

use std::cell::RefCell;
use std::path::Path;
use std::time::{Duration, Instant};

use annulus_client::{Client, Link, LinkSettings, LinkState, Options, Put, Read};
use annulus_harness::{Driver, Pace, Turn};
use bytes::Bytes;

use super::load::{self, key};
use super::measured::{Measured, Unit};
use super::probe::until;
use super::{BUCKET, LARGE, NODES, Stage, failed, quiet_time};
use crate::arguments::Figures;
use crate::cluster::{await_ready, clients};
use crate::error::Error;

const LINK: &str = "figures";
/// Writes per second, and the clients that send them.
const RATE: u32 = 2000;
const WRITERS: usize = 96;
/// The lag of one write in so many is measured.
const SAMPLED: u64 = 40;
const LOOK: Duration = Duration::from_millis(5);
/// Longer than a link needs to report what it has done.
const REPORTED: Duration = Duration::from_millis(2500);

pub(super) async fn measure(arguments: &Figures, home: &Path, measured: &mut Measured) -> Result<(), Error> {
    let mut source = Stage::new(arguments, &home.join("source")).await?;
    let mut standby = Stage::new(arguments, &home.join("standby")).await?;
    let (keys, length) = (arguments.keys / 10, 2 * quiet_time(arguments.keys));
    load::write(&source.urls(), "key", 0..keys, LARGE).await?;
    let begun = Instant::now();
    follow(&standby, &source, BUCKET).await?;
    measured.plain(
        format!("a link copies {keys} keys of {LARGE} B: keys per second"),
        keys as f64 / begun.elapsed().as_secs_f64(),
        Unit::Number,
    );
    lag("standby", (&source, &standby), length, measured).await?;

    let before = reported(&standby).await?.received;
    standby.cluster.kill_at_once(&Vec::from_iter(0..NODES));
    load::write(&source.urls(), "key", 0..keys / 100, LARGE).await?;
    restart(&mut standby).await?;
    let sent = (reported(&standby).await?.received - before) as f64;
    measured.count(
        format!("the standby misses changes of {} keys: keys sent for each", keys / 100),
        sent / (keys / 100) as f64,
        1.01,
    );

    disaster(&mut source, &standby, measured).await?;
    switch(arguments, &source, &standby, measured).await?;
    admin(&source)?.promote_link(LINK).await.map_err(failed)?;
    lag("both directions", (&source, &standby), length, measured).await
}

/// Writes at a fixed rate, and waits for some of the writes to appear in the other cluster.
async fn lag(
    name: &'static str,
    (source, follower): (&Stage, &Stage),
    length: Duration,
    measured: &mut Measured,
) -> Result<(), Error> {
    let before = reported(follower).await?;
    let (writes, lags, reader) = (Writes::new(name), RefCell::new(Vec::new()), admin(follower)?);
    let sample = async |number: u64| {
        let acknowledged = Instant::now();
        if number.is_multiple_of(SAMPLED) {
            let _ = until("a write to cross", LOOK, async || has(&reader, name, number).await).await;
            lags.borrow_mut().push(acknowledged.elapsed());
        }
    };
    let stop = async {
        tokio::time::sleep(length).await;
        writes.driver.stop();
    };
    tokio::join!(writes.run(source, sample), stop).0?;
    let (mut lags, written) = (lags.into_inner(), writes.acknowledged.borrow().len() as f64);
    lags.sort_unstable();
    let what = |what: &str| format!("{name}, {RATE} writes of {LARGE} B per second: {what}");
    let quantile = |share: f64| {
        lags.get((lags.len() as f64 * share) as usize)
            .map_or(f64::NAN, Duration::as_secs_f64)
    };
    measured.faster(
        what("acknowledged per second"),
        written / length.as_secs_f64(),
        0.98 * f64::from(RATE),
    );
    measured.plain(what("lag, p50"), quantile(0.5), Unit::Seconds);
    measured.seconds(what("lag, p99"), quantile(0.99), 1.0);
    let after = reported(follower).await?;
    measured.count(
        what("keys sent for each write"),
        (after.received - before.received) as f64 / written,
        1.01,
    );
    measured.count(
        what("keys sent after the last write"),
        (reported(follower).await?.received - after.received) as f64,
        0.0,
    );
    Ok(())
}

/// All nodes of the source die at once under load. Later they return.
async fn disaster(source: &mut Stage, standby: &Stage, measured: &mut Measured) -> Result<(), Error> {
    let (writes, urls) = (Writes::new("disaster"), source.urls());
    let strike = async {
        tokio::time::sleep(Duration::from_secs(2)).await;
        source.cluster.kill_at_once(&Vec::from_iter(0..NODES));
        writes.driver.stop();
    };
    tokio::join!(writes.run_at(&urls, async |_| {}), strike).0?;
    tokio::time::sleep(Duration::from_millis(500)).await;
    measured.plain(
        "disaster: acknowledged writes that the standby lacks".to_owned(),
        writes.missing_in(standby).await?,
        Unit::Number,
    );
    restart(source).await?;
    reported(standby).await?;
    measured.count(
        "disaster: the same, after the source has returned".to_owned(),
        writes.missing_in(standby).await?,
        0.0,
    );
    Ok(())
}

async fn switch(arguments: &Figures, source: &Stage, standby: &Stage, measured: &mut Measured) -> Result<(), Error> {
    let writes = Writes::new("switch");
    let command = async {
        tokio::time::sleep(Duration::from_secs(2)).await;
        let mut command = std::process::Command::new(&arguments.tested.annulus);
        command.args(["link", "switch", LINK, "--url", &standby.urls().join(",")]);
        let begun = Instant::now();
        let output = tokio::task::spawn_blocking(move || command.output()).await;
        writes.driver.stop();
        match output {
            Ok(Ok(output)) if output.status.success() => Ok(begun.elapsed()),
            other => Err(Error::NotReady(format!("the switch has failed: {other:?}"))),
        }
    };
    let (written, took) = tokio::join!(writes.run(source, async |_| {}), command);
    written?;
    measured.count(
        "planned switch: acknowledged writes that the new primary lacks".to_owned(),
        writes.missing_in(standby).await?,
        0.0,
    );
    measured.plain(
        "planned switch: time of the whole command".to_owned(),
        took?.as_secs_f64(),
        Unit::Seconds,
    );
    Ok(())
}

/// New keys at [`RATE`].
struct Writes {
    name: &'static str,
    acknowledged: RefCell<Vec<u64>>,
    driver: Driver,
}

impl Writes {
    fn new(name: &'static str) -> Writes {
        Writes {
            name,
            acknowledged: RefCell::default(),
            driver: Driver::default(),
        }
    }

    async fn run(&self, stage: &Stage, then: impl AsyncFn(u64)) -> Result<(), Error> {
        self.run_at(&stage.urls(), then).await
    }

    /// Writes until it is stopped. `then` follows each write that was acknowledged.
    async fn run_at(&self, urls: &[String], then: impl AsyncFn(u64)) -> Result<(), Error> {
        let write = async |client: &mut Client, Turn { number, .. }| {
            let mut value = vec![0; LARGE];
            rand::fill(&mut value[..]);
            let (key, value) = (key(self.name, number), Put::new(Bytes::from(value)));
            if client.put(BUCKET, key, value, &Options::default()).await.is_ok() {
                self.acknowledged.borrow_mut().push(number);
                then(number).await;
            }
            Ok(())
        };
        self.driver.run(Pace::Rate(RATE), clients(urls, WRITERS)?, write).await
    }

    async fn missing_in(&self, stage: &Stage) -> Result<f64, Error> {
        let (reader, mut missing) = (admin(stage)?, 0.0);
        // The latest ones first, before the link can bring them.
        for number in self.acknowledged.clone().into_inner().into_iter().rev() {
            missing += f64::from(u8::from(!has(&reader, self.name, number).await));
        }
        Ok(missing)
    }
}

async fn has(client: &Client, name: &str, number: u64) -> bool {
    matches!(
        client.get(BUCKET, key(name, number), &Options::default()).await,
        Ok(Read::One(_))
    )
}

pub(super) async fn follow(follower: &Stage, source: &Stage, bucket: &str) -> Result<(), Error> {
    let settings = LinkSettings {
        from: source.urls(),
        bucket: bucket.to_owned(),
        standby: Some(true),
        ..LinkSettings::default()
    };
    let client = admin(follower)?;
    client.put_link(LINK, &settings).await.map_err(failed)?;
    until("the link to follow", LOOK, async || {
        client
            .link(LINK)
            .await
            .is_ok_and(|link| link.state == LinkState::Following)
    })
    .await
}

/// The link, once it has caught up with what its source has now, and has reported that.
async fn reported(follower: &Stage) -> Result<Link, Error> {
    let client = admin(follower)?;
    tokio::time::sleep(REPORTED).await;
    let earlier = client.link(LINK).await.map_err(failed)?.current_at;
    let is_later = |link: Link| link.state == LinkState::Following && link.current_at > earlier;
    until("the link to catch up", 20 * LOOK, async || {
        client.link(LINK).await.is_ok_and(is_later)
    })
    .await?;
    client.link(LINK).await.map_err(failed)
}

async fn restart(stage: &mut Stage) -> Result<(), Error> {
    (0..NODES).try_for_each(|node| stage.cluster.start(node))?;
    await_ready(&mut stage.cluster).await
}

fn admin(stage: &Stage) -> Result<Client, Error> {
    Client::builder().build(stage.urls()).map_err(failed)
}
