//! Measures what it costs owners to catch up, and a new node to get its share of the data, in a cluster of real processes and on the storage engine alone.

mod away;
mod deletes;
mod links;
mod load;
mod measured;
mod moves;
mod probe;
mod refill;
mod regions;
mod ring;
mod standby;
mod store;

use std::path::Path;
use std::time::Duration;

use annulus_harness::Interrupts;
use tempfile::TempDir;

use crate::arguments::{Figure, Figures};
use crate::cluster::{Cluster, await_ready};
use crate::error::Error;
pub(crate) use measured::Measured;
use probe::Probe;

/// The same as the number of owners of a key.
const NODES: usize = 3;
/// The node that is stopped or wiped.
const VICTIM: usize = NODES - 1;
/// An undeclared bucket.
const BUCKET: &str = "figures";
/// Value size in bytes, for figures that depend on the amount of data.
const LARGE: usize = 1024;
/// Value size in bytes, for figures that depend on the number of keys.
const SMALL: usize = 16;
/// Time limit for everything that the measurements wait for.
const PATIENCE: Duration = Duration::from_secs(900);

/// How long to measure foreground requests while nothing else happens.
fn quiet_time(keys: u64) -> Duration {
    Duration::from_millis(keys).min(Duration::from_secs(15))
}

/// Measures the selected figures. Returns `None` if it was interrupted. All processes that it started have ended when it returns.
pub(crate) async fn run(arguments: &Figures) -> Result<Option<Measured>, Error> {
    let mut interrupts = Interrupts::new()?;
    let home = TempDir::with_prefix_in("annulus-figures-", &arguments.dir)?;
    tokio::select! {
        measured = measure(arguments, home.path()) => measured.map(Some),
        () = interrupts.wait() => Ok(None),
    }
}

async fn measure(arguments: &Figures, home: &Path) -> Result<Measured, Error> {
    let mut measured = Measured::new(arguments);
    let is_asked = |figure| arguments.only.is_empty() || arguments.only.contains(&figure);
    if is_asked(Figure::Few) || is_asked(Figure::Away) {
        let mut stage = Stage::new(arguments, &home.join("away")).await?;
        eprintln!("loading {} keys", arguments.keys);
        load::write(&stage.urls(), "key", 0..arguments.keys, SMALL).await?;
        stage.rest().await?;
        if is_asked(Figure::Few) {
            away::few(&mut stage, &mut measured, arguments.keys).await?;
        }
        if is_asked(Figure::Away) {
            away::many(&mut stage, &mut measured, arguments.keys / 10).await?;
        }
    }
    if is_asked(Figure::Refill) {
        refill::measure(arguments, home, &mut measured).await?;
    }
    if is_asked(Figure::Log) {
        store::log(arguments, home, &mut measured)?;
    }
    if is_asked(Figure::Deletes) {
        deletes::measure(arguments, home, &mut measured).await?;
        store::deletes(arguments, home, &mut measured)?;
    }
    if is_asked(Figure::Ring) {
        ring::measure(arguments, home, &mut measured).await?;
    }
    if is_asked(Figure::Move) {
        moves::measure(arguments, home, &mut measured).await?;
    }
    if is_asked(Figure::Regions) {
        regions::three(arguments, home, &mut measured).await?;
    }
    if is_asked(Figure::Dark) {
        regions::dark(arguments, home, &mut measured).await?;
    }
    if is_asked(Figure::Links) {
        links::measure(arguments, home, &mut measured).await?;
    }
    if is_asked(Figure::Standby) {
        standby::measure(arguments, home, &mut measured).await?;
    }
    Ok(measured)
}

#[allow(clippy::needless_pass_by_value, reason = "`map_err` passes it so")]
fn failed(error: annulus_client::Error) -> Error {
    Error::NotReady(error.to_string())
}

/// A running cluster and its probe.
struct Stage {
    cluster: Cluster,
    probe: Probe,
}

impl Stage {
    async fn new(arguments: &Figures, directory: &Path) -> Result<Stage, Error> {
        Stage::start(Cluster::plain(&arguments.tested.annulus, directory, NODES)?).await
    }

    async fn start(mut cluster: Cluster) -> Result<Stage, Error> {
        cluster.restore()?;
        await_ready(&mut cluster).await?;
        let probe = Probe::new(&cluster.urls())?;
        Ok(Stage { cluster, probe })
    }

    fn urls(&self) -> Vec<String> {
        self.cluster.urls()
    }

    /// The URLs of all nodes except the victim.
    fn others(&self) -> Vec<String> {
        self.urls()[..VICTIM].to_vec()
    }

    /// Waits until all owners are equal and know it.
    async fn rest(&self) -> Result<(), Error> {
        self.probe.until_equal(Duration::from_millis(100)).await
    }
}
