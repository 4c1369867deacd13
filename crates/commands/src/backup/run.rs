//! `annulus backup run`: runs the rounds of a backup until it is told to stop, and says how they go.

use std::{
    cell::RefCell,
    future::pending,
    pin::pin,
    time::{Duration, Instant},
};

use annulus_backup::{Error, PointTimes, Round, Schedule, Shipper, Shortening, Time};
use annulus_client::Client;
use futures_util::FutureExt as _;
use http::StatusCode;
use tokio::{
    net::TcpListener,
    sync::watch,
    time::{sleep, timeout},
};
use tracing::{info, warn};

use super::{
    Location, listen,
    source::{Cluster, ThisMachine},
    storage::{Address, Storage},
};
use crate::{
    connect::interrupted, consent::Consent, failure::Failure, logs, target::Nodes, units::Endpoint, when::now_ms,
};

/// After a signal, the round in progress may take this long. So may one more, which stores the last writes.
const GRACE: Duration = Duration::from_secs(2);
/// A round that fails is only logged if there has been no point for this long. The same trouble is logged again after `REMINDER`.
const TOLERATED: Duration = Duration::from_secs(3);
const REMINDER: Duration = Duration::from_secs(60);
/// A round that takes so long is logged before it ends.
const OVERDUE: Duration = Duration::from_secs(15);
const SHORTEST_INTERVAL: Duration = Duration::from_millis(10);
/// No interval is longer. With a longer one than `LONGEST_INTERVAL_WITHOUT_WARNING`, the nodes think that the backup has stopped.
const LONGEST_INTERVAL: Duration = Duration::from_secs(24 * 3600);
const LONGEST_INTERVAL_WITHOUT_WARNING: Duration = Duration::from_secs(45);
/// The time between two writes of `latest` in S3. A versioned bucket keeps every write, and may allow only a few thousand.
const LATEST_IN_S3: Duration = Duration::from_secs(60);
/// A smaller difference between this machine's clock and the cluster's is not mentioned.
const CLOCK_TOLERANCE_MS: u64 = 60_000;

/// Back up all buckets, declarations and accounts, until you press Ctrl-C
///
/// The command first copies all keys, and then each change. It stores a point each second, and any point can be restored. Run it again to
/// continue. A second process with the same PLACE stands by, and takes over if the first one stops.
///
/// It needs an account with --read '*' and --monitor.
#[derive(clap::Args)]
pub(crate) struct Run {
    #[command(flatten)]
    location: Location,
    /// The time between two points
    #[arg(long, default_value = "1s", value_parser = interval)]
    interval: Duration,
    /// How often all keys are copied again, if any has changed. A restore reads one such snapshot, and the changes after it
    #[arg(long, default_value = "24h", value_parser = humantime::parse_duration)]
    snapshot_every: Duration,
    /// How long points stay. The backup remembers it, and asks before it keeps less [default: as before, or 7d]
    #[arg(long, value_parser = keep)]
    keep: Option<Duration>,
    #[command(flatten)]
    consent: Consent,
    /// Serve Prometheus metrics at this address
    #[arg(long, value_name = "HOST:PORT")]
    metrics: Option<Endpoint>,
    #[command(flatten)]
    nodes: Nodes,
}

fn interval(text: &str) -> Result<Duration, String> {
    let interval = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    let is_allowed = (SHORTEST_INTERVAL..=LONGEST_INTERVAL).contains(&interval);
    is_allowed
        .then_some(interval)
        .ok_or_else(|| "it must be from 10ms to 24h".to_owned())
}

fn keep(text: &str) -> Result<Duration, String> {
    let keep = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    let advice = "it would delete all but the newest point; to keep points for good, use 100y";
    Some(keep)
        .filter(|keep| keep.as_millis() > 0)
        .ok_or_else(|| advice.to_owned())
}

impl Run {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let location = &self.location;
        let (cipher, is_s3) = (location.cipher()?, matches!(location.address, Address::S3 { .. }));
        if is_s3 && cipher.is_none() && !location.unencrypted {
            let why = "whoever can read the S3 bucket could read all keys; give --secret-file, or else --unencrypted";
            return Err(Failure::Usage(why.to_owned()));
        }
        // The next round is the retry.
        let builder = Client::builder().attempts(3).deadline(Duration::from_secs(30));
        let cluster = Cluster::new(self.nodes.client_with(builder)?);
        let listener = match &self.metrics {
            Some(address) => Some(listen::bind(address).await?),
            None => None,
        };
        let storage = location.check(Storage::create(&location.address))?;
        logs::start("annulus=info,annulus_backup=info", logs::LogFormat::Text, || {});
        if self.interval > LONGEST_INTERVAL_WITHOUT_WARNING {
            warn!("with such a long --interval, the console and the alert will say that the backup has stopped");
        }
        let schedule = Schedule {
            interval: self.interval,
            snapshot_every: self.snapshot_every,
            keep: self.keep,
            latest_every: if is_s3 { LATEST_IN_S3 } else { Duration::ZERO },
        };
        let machine = ThisMachine {
            started: Instant::now(),
        };
        let shipper = Shipper::start(cluster, storage, cipher, machine, schedule).await;
        let shipper = shipper.map_err(|error| failed(location, &error))?;
        if let Some((Shortening { before, oldest_ms }, keep)) = shipper.shortening().zip(self.keep) {
            let [before, keep] = [before, keep].map(humantime::format_duration);
            let oldest = oldest_ms.map(|oldest| format!(", and the oldest one is from {}", Time(oldest)));
            self.consent.ask(&format!(
                "This backup keeps its points for {before}{}. Delete those that are older than {keep}?",
                oldest.unwrap_or_default()
            ))?;
        }
        // Until here, a signal ends the process at once, also during the question.
        let stop = interrupted()?;
        info!("backing up to {}", location.address);
        let health = &RefCell::new(Health::new(self.interval));
        tokio::select! {
            ended = ship(shipper, health, stop) => ended.map_err(|error| failed(location, &error)),
            never = serve_metrics(listener, health) => never,
        }
    }
}

fn failed(location: &Location, error: &Error) -> Failure {
    let failure = location.failed(error);
    match error {
        Error::Damaged { .. } => failure.and("move that file away, and the backup goes on from the one before"),
        _ => failure,
    }
}

async fn ship(
    mut shipper: Shipper<Cluster, Storage, ThisMachine>,
    health: &RefCell<Health>,
    mut stop: watch::Receiver<()>,
) -> Result<(), Error> {
    // The channel closes for good, so each further wait ends at once.
    let mut is_stuck = false;
    while stop.has_changed().is_ok() {
        let mut round = pin!(shipper.round());
        let round = tokio::select! {
            round = &mut round => Some(round),
            _ = stop.changed() => timeout(GRACE, round).await.ok(),
            never = warn_while_overdue() => never,
        };
        let Some(round) = round.transpose()? else {
            is_stuck = true;
            break;
        };
        health.borrow_mut().note(&round);
        tokio::select! {
            () = sleep(round.pause) => {}
            _ = stop.changed() => {}
        }
    }
    shipper.prepare_to_stop();
    let last = if is_stuck {
        None
    } else {
        timeout(GRACE, shipper.round()).await.ok().transpose()?
    };
    last.iter().for_each(|round| health.borrow_mut().note(round));
    let point = health
        .borrow()
        .point
        .map(|point| format!("; the last point is {}", Time(point.time_ms)));
    if last.is_some_and(|round| round.point.is_some() || round.stands_by) {
        info!("stopped{}", point.unwrap_or_default());
    } else {
        warn!("stopped without storing the latest writes{}", point.unwrap_or_default());
    }
    Ok(())
}

/// A request to a storage that hangs fails only after minutes.
async fn warn_while_overdue() -> ! {
    let began = Instant::now();
    sleep(OVERDUE).await;
    loop {
        let seconds = began.elapsed().as_secs();
        warn!("no point for now: the place or the nodes have kept this round waiting for {seconds} s");
        sleep(REMINDER).await;
    }
}

async fn serve_metrics(listener: Option<TcpListener>, health: &RefCell<Health>) -> ! {
    let Some(listener) = listener else { pending::<!>().await };
    let metrics = |_, _| {
        async { listen::respond(StatusCode::OK, "text/plain; version=0.0.4", health.borrow().metrics()) }.boxed_local()
    };
    listen::serve(&listener, &metrics).await
}

/// How the rounds go. It logs when that changes.
struct Health {
    interval: Duration,
    point: Option<PointTimes>,
    /// When the last point was stored, or the process began.
    point_at: Instant,
    /// When trouble was last logged, and whether that round had a point. `None` once the trouble has ended.
    warned_at: Option<(Instant, bool)>,
    stands_by: bool,
    points: u64,
    failures: u64,
    stored_bytes: u64,
}

impl Health {
    fn new(interval: Duration) -> Health {
        Health {
            interval,
            point: None,
            point_at: Instant::now(),
            warned_at: None,
            stands_by: false,
            points: 0,
            failures: 0,
            stored_bytes: 0,
        }
    }

    fn note(&mut self, round: &Round) {
        self.stored_bytes += round.stored_bytes;
        match (std::mem::replace(&mut self.stands_by, round.stands_by), round.stands_by) {
            (false, true) => info!("another process writes this backup; standing by"),
            (true, false) => info!("the other process has stopped; taking over"),
            _ => {}
        }
        if let Some(point) = round.point {
            if self.point.is_none() && point.time_ms.abs_diff(now_ms()) > CLOCK_TOLERANCE_MS {
                warn!(
                    "this machine's clock differs from the cluster's; points have the cluster's time, and retention goes by the earlier clock"
                );
            }
            if self.point.is_none() || (round.trouble.is_none() && self.warned_at.take().is_some()) {
                info!("restorable to {}", Time(point.time_ms));
            }
            (self.point, self.point_at) = (round.point, Instant::now());
            self.points += 1;
        }
        let Some(trouble) = &round.trouble else { return };
        self.failures += 1;
        let matters =
            round.point.is_some() || self.point.is_none() || self.point_at.elapsed() >= self.interval + TOLERATED;
        // A lesser warning must not delay the one that points have stopped.
        let is_due =
            |(at, had_point): (Instant, bool)| at.elapsed() >= REMINDER || (had_point && round.point.is_none());
        if matters && self.warned_at.is_none_or(is_due) {
            match round.point {
                Some(_) => warn!("{trouble}"),
                None => warn!("no point for now: {trouble}"),
            }
            self.warned_at = Some((Instant::now(), round.point.is_some()));
        }
    }

    fn metrics(&self) -> String {
        let mut text = annulus_metrics::Text::default();
        let complete_until = self.point.map_or(0.0, |point| point.complete_until_ms as f64 / 1000.0);
        let help = "The last point of this process has all writes until this time. 0 before its first one.";
        text.gauge("backup_complete_until_timestamp_seconds", help)
            .value(complete_until);
        text.gauge("backup_standing_by", "1 while another process writes the backup.")
            .value(u8::from(self.stands_by));
        text.counter("backup_points_total", "Points that this process has stored.")
            .value(self.points);
        text.counter(
            "backup_troubled_rounds_total",
            "Rounds without a point, or with another failure.",
        )
        .value(self.failures);
        text.counter(
            "backup_stored_bytes_total",
            "The size of the files that this process has stored.",
        )
        .value(self.stored_bytes);
        text.finish()
    }
}
