//! The command `run`: starts nodes and clients, injects faults, waits until the cluster has settled, and checks the history.

pub(crate) mod nemesis;
pub(crate) mod network;
pub(crate) mod record;
mod report;
mod schedule;
pub(crate) mod settle;
pub(crate) mod workload;
mod world;

use std::fs::{self, File};
use std::io::BufWriter;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use annulus_checker::{Bucket, Conflicts, Fault, History, Promises, Record, check_with};
use annulus_client::Client;
use annulus_harness::{Driver, Interrupts, Ports};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::AbortHandle;

use crate::arguments::{Ask, Run};
use crate::cluster::netns::Namespaces;
use crate::cluster::{Cluster, Plan, await_ready, disk, loopback, shim};
use crate::error::Error;
use crate::say::say;
use crate::strong::{self, Expects};
use nemesis::{Needs, Nemesis};
use network::{Means, Network, Proxy};
use record::Recorder;
use report::Report;
use schedule::Step;
use settle::Observer;
use workload::{LONGEST_TIMEOUT, LWW, SIBLINGS, Workload};
use world::World;

/// Time limit for each step of settling after the last fault.
pub(crate) const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Carries out a run. Returns `None` if it was interrupted. All processes that it started have ended when it returns.
pub(crate) async fn run(arguments: &Run, seed: u64) -> Result<Option<Report>, Error> {
    let mut interrupts = Interrupts::new()?;
    let home = Home::new(arguments)?;
    let recorder = Arc::new(Recorder::new());
    let mut stage = Stage::set(arguments, home.path()).await?;
    let ended = tokio::select! {
        ended = play(arguments, seed, &mut stage, &recorder) => Some(ended),
        () = interrupts.wait() => None,
    };
    let violations = if let Some(Ok(unsettled)) = &ended {
        let violations = check(&mut recorder.kept().history, &arguments.nemesis);
        if arguments.keep || !violations.is_empty() || !unsettled.is_empty() {
            save_recordings(&stage.workload.urls, home.path()).await;
        }
        violations
    } else {
        Vec::new()
    };
    stage.close();
    let path = history_path(arguments, seed);
    write_history(&recorder, &path)?;
    let Some(unsettled) = ended.transpose()? else {
        return Ok(None);
    };
    let notes = stage.notes();
    let report = Report::new(&recorder.kept(), notes, unsettled, violations);
    home.end(report.is_clean(), &stage)?;
    say(format_args!("{report}history: {}", path.display()));
    Ok(Some(report))
}

/// Describes each broken promise.
fn check(history: &mut History, kinds: &[&Nemesis]) -> Vec<String> {
    say(format_args!(
        "checking {} operations",
        history.operations.len() + history.strong.len()
    ));
    strong::excuse_retries(history);
    let eventual = check_with(history, &promises(kinds)).into_iter();
    let eventual = eventual.map(|found| format!("{}: {}: {}", found.promise, found.key, found.detail));
    eventual.chain(strong::violations(history)).collect()
}

/// Writes each node's flight recorder into the directory.
async fn save_recordings(urls: &[String], home: &Path) {
    for (url, number) in urls.iter().zip(1..) {
        let path = home.join(format!("n{number}.recording.jsonl"));
        let recording = async { Client::builder().attempts(1).build([url])?.recording().await };
        let saved = match recording.await {
            Ok(lines) => fs::write(&path, lines).map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        };
        match saved {
            Ok(()) => say(format_args!("last events of n{number}: {}", path.display())),
            Err(why) => say(format_args!("the last events of n{number} were not saved: {why}")),
        }
    }
}

/// The directory for data and logs. A directory given by the user is kept. A temporary one is kept only after a violation or with `--keep`.
struct Home {
    given: Option<PathBuf>,
    own: Option<TempDir>,
    keep: bool,
}

impl Home {
    fn new(arguments: &Run) -> Result<Home, Error> {
        let own = match &arguments.dir {
            Some(given) => {
                fs::create_dir_all(given).map_err(|error| Error::file(given, error))?;
                if fs::read_dir(given).is_ok_and(|mut entries| entries.next().is_some()) {
                    let why = std::io::Error::other("the directory is not empty");
                    return Err(Error::file(given, why));
                }
                None
            }
            None => Some(TempDir::with_prefix("annulus-faults-")?),
        };
        let given = match &arguments.dir {
            Some(given) => Some(given.canonicalize().map_err(|error| Error::file(given, error))?),
            None => None,
        };
        let keep = arguments.keep;
        Ok(Home { given, own, keep })
    }

    fn path(&self) -> &Path {
        let own = self.own.as_ref().map(TempDir::path);
        self.given.as_deref().or(own).unwrap_or(Path::new("."))
    }

    fn end(mut self, is_clean: bool, stage: &Stage) -> Result<(), Error> {
        if self.keep || !is_clean {
            let path = match self.own.take() {
                Some(own) => own.keep(),
                None => self.path().to_owned(),
            };
            say(format_args!("data and logs: {}{}", path.display(), stage.remark()));
        }
        Ok(())
    }
}

/// Everything that runs: nodes, proxies and the thread that injects faults.
struct Stage {
    world: Option<World>,
    workload: Workload,
    observer: Observer,
    proxies: Vec<AbortHandle>,
    nemesis: Option<(mpsc::Sender<()>, thread::JoinHandle<World>)>,
    disks: bool,
    notes: Vec<String>,
}

impl Stage {
    /// Sets up everything. No node runs yet.
    async fn set(arguments: &Run, home: &Path) -> Result<Stage, Error> {
        let needs = |needs| arguments.nemesis.iter().any(|nemesis| nemesis.needs == needs);
        let spaces = match arguments.network {
            Means::Namespaces => Some(Namespaces::make(arguments.nodes)?),
            Means::Proxy => None,
        };
        let mut listeners = Vec::new();
        if spaces.is_none() && (needs(Needs::Proxy) || needs(Needs::Cuts)) {
            for _ in 0..arguments.nodes {
                listeners.push(TcpListener::bind((loopback().as_str(), 0)).await?);
            }
        }
        let advertised = listeners
            .iter()
            .map(TcpListener::local_addr)
            .collect::<Result<Vec<_>, _>>()?;
        // The proxies already listen. Otherwise they could take a port that was chosen for a node.
        let ports = spaces.map_or_else(
            || Ports::free(&loopback(), arguments.nodes),
            |spaces| Ok(spaces.ports()),
        )?;
        let shim = if needs(Needs::ClockShim) {
            Some(shim::build(home)?)
        } else {
            None
        };
        let cluster = Cluster::new(&Plan {
            binary: &arguments.tested.annulus,
            directory: home,
            nodes: arguments.nodes,
            founders: founders(arguments),
            advertised: (!advertised.is_empty()).then_some(&advertised),
            ports: &ports,
            disk_bytes: needs(Needs::SmallDisks).then_some(disk::DISK_BYTES),
            in_namespaces: spaces.is_some(),
            clock_shim: shim.as_deref(),
        })?;
        let proxy = Proxy::new(arguments.nodes);
        let network = match spaces {
            Some(spaces) => Some(Network::Namespaces(
                spaces,
                Arc::new(Mutex::new(network::open(arguments.nodes))),
            )),
            None => (!listeners.is_empty()).then(|| Network::Proxy(proxy.clone())),
        };
        let mut proxies = Vec::new();
        for (to, listener) in listeners.into_iter().enumerate() {
            let (proxy, pids, target) = (proxy.clone(), cluster.pids(), ports.peer[to]);
            let serving = async move { proxy.serve(to, target, listener, pids).await };
            proxies.push(tokio::spawn(serving).abort_handle());
        }
        let keys = workload::keys(arguments.keys);
        let observer = Observer::new(cluster.urls(), keys.clone());
        let workload = Workload {
            keys,
            asked: Vec::new(),
            urls: cluster.urls(),
            seed: 0,
            clients: arguments.clients,
            rate: arguments.rate,
            single_copies: arguments.nemesis.iter().all(|nemesis| nemesis.name != "wipe"),
        };
        let world = World {
            cluster,
            network,
            observer: observer.clone(),
            is_whole: Arc::new(AtomicBool::new(true)),
        };
        Ok(Stage {
            world: Some(world),
            workload,
            observer,
            proxies,
            nemesis: None,
            disks: needs(Needs::SmallDisks),
            notes: Vec::new(),
        })
    }

    /// Ends everything that runs. Calling it again does nothing.
    fn close(&mut self) {
        if let Some((stop, thread)) = self.nemesis.take() {
            drop(stop);
            self.world = thread.join().ok();
        }
        if let Some(world) = self.world.take() {
            self.notes.extend(world.cluster.notes.iter().cloned());
        }
        self.proxies.iter().for_each(AbortHandle::abort);
    }

    fn notes(&mut self) -> Vec<String> {
        std::mem::take(&mut self.notes)
    }

    fn remark(&self) -> &'static str {
        if self.disks {
            " (only logs: the data was on temporary file systems)"
        } else {
            ""
        }
    }
}

impl Drop for Stage {
    fn drop(&mut self) {
        self.close();
    }
}

/// Runs the cluster from its start until it has settled. Returns what did not settle.
async fn play(arguments: &Run, seed: u64, stage: &mut Stage, recorder: &Arc<Recorder>) -> Result<Vec<String>, Error> {
    let length = Duration::from_secs(arguments.seconds.into());
    let steps = schedule::draw(seed, &arguments.nemesis, length, arguments.nodes);
    say(format_args!(
        "seed {seed}: {} nodes, {} clients, {} keys, {} faults in {} s",
        arguments.nodes,
        arguments.clients,
        arguments.keys,
        steps.len(),
        arguments.seconds
    ));
    let world = stage
        .world
        .as_mut()
        .ok_or_else(|| Error::NotReady("the nodes have already ended".to_owned()))?;
    world.cluster.restore()?;
    await_ready(&mut world.cluster).await?;
    declare(&world.cluster.urls(), recorder).await?;
    if arguments.strong_clients > 0 {
        strong::declare(&world.cluster.urls()).await?;
    }
    let strong = strong::Workload::new(world.cluster.urls(), recorder, Expects::Faults);
    stage.workload.seed = seed;
    if arguments.ask == Ask::First {
        stage.workload.asked = stage.observer.first_owners().await.map_err(Error::NotReady)?;
    }

    let driver = Driver::default();
    let (ended, mut over) = watch::channel(false);
    let (interrupt, interrupted) = mpsc::channel();
    let world = stage
        .world
        .take()
        .ok_or_else(|| Error::NotReady("the nodes have already ended".to_owned()))?;
    let recording = Arc::clone(recorder);
    let thread = thread::spawn(move || {
        let world = strike(world, steps, length, &recording, &interrupted);
        ended.send_replace(true);
        world
    });
    stage.nemesis = Some((interrupt, thread));
    let faults = async {
        // An error means that the thread has ended, so the faults are over, too.
        let _ = over.wait_for(|&over| over).await;
        driver.stop();
    };
    let (worked, (), ()) = tokio::join!(
        stage.workload.run(recorder, &driver),
        strong.run(&driver, arguments.strong_clients, seed),
        faults
    );
    worked?;
    let Some((_, thread)) = stage.nemesis.take() else {
        return Ok(Vec::new());
    };
    let world = thread
        .join()
        .map_err(|_| Error::NotReady("the thread that injects faults panicked".to_owned()))?;
    let longest = u64::try_from(LONGEST_TIMEOUT.as_micros()).unwrap_or(u64::MAX);
    recorder.extend_deadlines(&world.cluster.suspensions, longest);
    stage.world = Some(world);
    say("all faults are healed; waiting for the cluster to settle");
    settle::stragglers(recorder).await;
    let since = Instant::now();
    let mut unsettled = stage.observer.settle(recorder, SETTLE_TIMEOUT).await;
    say(format_args!("settled after {:.1} s", since.elapsed().as_secs_f64()));
    unsettled.extend(strong.finish().await);
    Ok(unsettled)
}

/// Declares the buckets in the cluster and in the history.
pub(crate) async fn declare(urls: &[String], recorder: &Recorder) -> Result<(), Error> {
    let client = Client::new(urls).map_err(|error| Error::NotReady(error.to_string()))?;
    let lww = annulus_client::Bucket {
        conflicts: Some(annulus_client::Conflicts::Lww),
        ..annulus_client::Bucket::default()
    };
    let declared = client.declare_bucket(LWW, &lww).await;
    declared.map_err(|error| Error::NotReady(error.to_string()))?;
    // Declarations reach all nodes within a second.
    tokio::time::sleep(Duration::from_secs(1)).await;
    for (name, conflicts) in [(SIBLINGS, Conflicts::Siblings), (LWW, Conflicts::Lww)] {
        let bucket = Bucket {
            name: name.to_owned(),
            conflicts,
            ttl_ms: None,
        };
        recorder.kept().history.push(Record::Bucket(bucket));
    }
    Ok(())
}

/// The beginning or the end of the fault with this index in the schedule.
#[derive(Clone, Copy)]
enum Event {
    Strike(usize),
    Heal(usize),
}

/// Injects and heals the scheduled faults. Runs on its own thread, because signals, mounts and waits would block the clients.
fn strike(
    mut world: World,
    mut steps: Vec<Step>,
    length: Duration,
    recorder: &Recorder,
    stop: &mpsc::Receiver<()>,
) -> World {
    let start = Instant::now();
    let both = |(index, step): (usize, &Step)| [(step.at, Event::Strike(index)), (step.until, Event::Heal(index))];
    let mut events: Vec<(Duration, Event)> = steps.iter().enumerate().flat_map(both).collect();
    events.sort_by_key(|&(at, _)| at);
    let mut struck_us = vec![None; steps.len()];
    for (at, event) in events {
        if is_stopped(stop, start + at) {
            return world;
        }
        let now = start.elapsed().as_secs_f64();
        match event {
            Event::Strike(index) => {
                let step = &mut steps[index];
                let begins_us = recorder.now_us();
                let done = step.fault.strike(&mut world);
                let outcome = done.as_ref().err().map(|why| format!(": {why}")).unwrap_or_default();
                say(format_args!(
                    "{now:6.1} s  {} {}{outcome}",
                    step.nemesis.name,
                    step.fault.detail()
                ));
                struck_us[index] = done.is_ok().then_some(begins_us);
            }
            Event::Heal(index) => {
                let step = &mut steps[index];
                if let Err(why) = step.fault.heal(&mut world) {
                    say(format_args!(
                        "{now:6.1} s  {} could not be healed: {why}",
                        step.nemesis.name
                    ));
                }
                if let Some(start_us) = struck_us[index] {
                    say(format_args!("{now:6.1} s  {} healed", step.nemesis.name));
                    recorder.fault(Fault {
                        name: step.nemesis.name.to_owned(),
                        detail: step.fault.detail(),
                        start_us,
                        end_us: recorder.now_us(),
                    });
                }
            }
        }
    }
    if !is_stopped(stop, start + length)
        && let Err(why) = world.restore()
    {
        world.cluster.notes.push(why.to_string());
    }
    world
}

/// Waits until this time. Returns whether the run was stopped before.
fn is_stopped(stop: &mpsc::Receiver<()>, until: Instant) -> bool {
    let left = until.saturating_duration_since(Instant::now());
    matches!(stop.recv_timeout(left), Err(RecvTimeoutError::Disconnected))
}

fn history_path(arguments: &Run, seed: u64) -> PathBuf {
    let default = || std::env::temp_dir().join(format!("annulus-faults-{seed}.jsonl"));
    arguments.history.clone().unwrap_or_else(default)
}

fn write_history(recorder: &Recorder, path: &Path) -> Result<(), Error> {
    let write = || -> std::io::Result<()> {
        let mut out = BufWriter::new(File::create(path)?);
        recorder.kept().history.write(&mut out)?;
        std::io::Write::flush(&mut out)
    };
    write().map_err(|error| Error::file(path, error))
}

/// The number of nodes that form the cluster. If the ring changes, one node begins outside of it.
fn founders(arguments: &Run) -> usize {
    let changes_ring = arguments.nemesis.iter().any(|nemesis| nemesis.name == "ring");
    arguments.nodes - usize::from(changes_ring && arguments.nodes > nemesis::LEAST_MEMBERS)
}

/// The promises to check under these faults.
fn promises(kinds: &[&Nemesis]) -> Promises {
    let meets = |name| kinds.iter().any(|nemesis| nemesis.name == name);
    let mut promises = Promises::all();
    if meets("clock") {
        promises = promises.with_skew_us(u64::MAX);
    }
    if meets("ring") || meets("move") {
        promises = promises.with_owners_since_us(u64::MAX);
    }
    promises
}
