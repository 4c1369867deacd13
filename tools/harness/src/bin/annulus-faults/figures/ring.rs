//! Measures what it costs to add a node to the ring under load: how much data moves, how long that takes, and how much it slows down
//! clients.

use std::path::Path;
use std::time::{Duration, Instant};

use annulus_client::{Client, Options, Ring, RingChange};

use super::load::{self, Foreground, Requests, Summary};
use super::measured::{Measured, Unit};
use super::probe::{Probe, until};
use super::{SMALL, failed, quiet_time};
use crate::arguments::Figures;
use crate::cluster::{Cluster, await_ready, client, name};
use crate::error::Error;

const FOUNDERS: usize = 4;
/// The node that is added.
const NEW: usize = FOUNDERS;
const NAME: &str = "ring";
const TAKEN: &str = "annulus_catch_up_objects_taken_total";
const LOOK: Duration = Duration::from_millis(100);

/// How the ring changed.
struct Change {
    /// Time from the request until the ring has changed.
    seconds: f64,
    /// The foreground requests in each phase.
    before: Summary,
    joining: Summary,
    during: Summary,
    after: Summary,
}

pub(super) async fn measure(arguments: &Figures, home: &Path, measured: &mut Measured) -> Result<(), Error> {
    let keys = arguments.keys;
    let mut cluster = Cluster::with_newcomers(&arguments.tested.annulus, &home.join("ring"), FOUNDERS, 1)?;
    cluster.founders().try_for_each(|founder| cluster.start(founder))?;
    await_ready(&mut cluster).await?;
    let urls = cluster.urls();
    let founders = &urls[cluster.founders()];
    eprintln!("loading {keys} keys into {FOUNDERS} nodes");
    load::write(founders, NAME, 0..keys, SMALL).await?;
    Probe::new(founders)?.until_equal(LOOK).await?;

    let operator = client(&urls[0])?;
    let old = operator.ring().await.map_err(failed)?;
    let requests = Requests {
        name: NAME,
        keys,
        // The new node would have to copy an object again if a write replaced it.
        new: Some("new"),
        bytes: SMALL,
        options: Options {
            sloppy: Some(false),
            ..Options::default()
        },
    };
    let foreground = Foreground::new(arguments.rate, requests);
    let change = async {
        let change = add(&mut cluster, &operator, &foreground, quiet_time(keys)).await;
        foreground.stop();
        change
    };
    let (ran, change) = tokio::join!(foreground.run(founders), change);
    ran?;
    let Change {
        seconds,
        before,
        joining,
        during,
        after,
    } = change?;
    let probe = Probe::new(&urls)?;
    probe.until_equal(LOOK).await?;

    let what = |what: &str| format!("a node added to {FOUNDERS} with {keys} keys: {what}");
    let new = operator.ring().await.map_err(failed)?;
    let share = moved(&old, &new) / (new.partitions * new.n) as f64;
    measured.percentage(what("share of the copies that move"), share * 100.0, 20.0, 1.0);
    // Every other request writes a new object.
    let written = (before.requests + joining.requests + during.requests + after.requests) / 2;
    let objects = (keys + written) as f64 * owned(&new, &name(NEW)) / new.partitions as f64;
    let copied = probe.one(NEW, TAKEN).await / objects;
    measured.count(what("times that it copies each of its objects"), copied, 1.05);
    measured.plain(what("time until the ring has changed"), seconds, Unit::Seconds);
    let phases = [
        ("while it joins", &joining),
        ("during the change", &during),
        ("while the others delete what they have handed over", &after),
    ];
    measured.foreground(what, &before, &phases);
    Ok(())
}

/// Starts the new node and adds it to the ring.
async fn add(
    cluster: &mut Cluster,
    operator: &Client,
    foreground: &Foreground,
    quiet: Duration,
) -> Result<Change, Error> {
    tokio::time::sleep(quiet).await;
    let before = foreground.summary();
    cluster.start(NEW)?;
    let change = RingChange {
        add: vec![name(NEW)],
        ..RingChange::default()
    };
    let has_joined = async || operator.plan_ring(&change).await.is_ok();
    until("the new node has not joined", LOOK, has_joined).await?;
    let joining = foreground.summary();
    let began = Instant::now();
    let plan = operator.change_ring(&change).await.map_err(failed)?;
    let id = plan.id.unwrap_or_default();
    let has_settled = async || {
        let change = operator.ring_change(&id).await;
        change.is_ok_and(|change| change.state == "settled")
    };
    until("the ring has not changed", LOOK, has_settled).await?;
    let (seconds, during) = (began.elapsed().as_secs_f64(), foreground.summary());
    tokio::time::sleep(quiet).await;
    Ok(Change {
        seconds,
        before,
        joining,
        during,
        after: foreground.summary(),
    })
}

/// The number of copies that have a new owner.
fn moved(old: &Ring, new: &Ring) -> f64 {
    let each = old.owners.iter().zip(&new.owners);
    let gained = each.map(|(old, new)| new.iter().filter(|owner| !old.contains(owner)).count());
    gained.sum::<usize>() as f64
}

/// The number of partitions that a node owns.
fn owned(ring: &Ring, node: &str) -> f64 {
    let owners = ring.owners.iter().flatten();
    owners.filter(|owner| *owner == node).count() as f64
}
