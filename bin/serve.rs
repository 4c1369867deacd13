//! `annulus serve`: runs a node until it is told to stop. After a disk failure it opens the data directory again.

use std::cell::RefCell;
use std::io;
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::process::ExitCode;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use annulus_commands::engine::{EngineKind, EngineSizes};
use annulus_commands::kafka::Copying;
use annulus_commands::logs;
use annulus_commands::otlp::{self, Exporter, Resource};
use annulus_config::{Config, ConfigError, Endpoint, memory_limit};
use annulus_coordinator::Request;
use annulus_gateway::{GateLimits, Gateway};
use annulus_http::{Api, Limits, Telemetry};
use annulus_membership::ClusterId;
use annulus_node::Settings;
use annulus_ring::NodeName;
use annulus_security::{Port, Security};
use annulus_storage::directory::{DirectoryError, Provenance};
use annulus_storage::engine::memory::MemoryEngine;
use annulus_storage::{DataDirectory, Engine};
use tokio::net::{TcpListener, TcpSocket, lookup_host};
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinHandle, LocalSet};

use crate::runtime::{Clients, Clock, CrossRegionSettings, Ended, Files, Gauges, Incarnation, OpenFailure, Service};
use crate::signals::{Signals, Stop};

/// Time between a disk failure and the first attempt to open the data directory again. It doubles while the disk keeps failing, because
/// each attempt also disturbs the other nodes.
const SHORTEST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(16);

/// After this time without a failure, a disk counts as repaired.
const STEADY: Duration = Duration::from_secs(60);

/// Time between two looks at the data directory while it is closed.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// Time between two checks whether the node has become ready.
const READY_INTERVAL: Duration = Duration::from_millis(100);

/// Checks per log line that says why the node is not ready.
const CHECKS_PER_LOG_LINE: u32 = 100;

/// An engine never needs more free space than this for its own work, however much `--min-free-bytes` keeps for others.
const LARGEST_RESERVE: u64 = 256 << 20;

/// Connections that wait to be accepted. The usual 128 are too few when all clients reconnect after a restart: the system drops
/// the others, and their clients retry only after a second.
const BACKLOG: u32 = 4096;

/// Threads that serve clients, at most. More of them would wait for the node's thread.
const MOST_HTTP_THREADS: usize = 3;

#[derive(Debug, thiserror::Error)]
enum ServeError {
    #[error("cannot listen on {address}: {error}; free the address, or choose another one with {option}")]
    Listen {
        option: &'static str,
        address: Endpoint,
        error: io::Error,
    },
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    #[error(transparent)]
    Open(#[from] OpenFailure),
    #[error("{0}")]
    Refused(String),
    #[error("{doing}: {error}")]
    System { doing: &'static str, error: io::Error },
}

/// Serves until a signal stops the node. The exit status is 0 after a clean stop, and 1 otherwise.
pub(crate) fn run(config: &Config) -> ExitCode {
    run_and(config, |_| {})
}

/// Like [`run`], and calls `on_ready` with the node's address for clients as soon as it serves them.
pub(crate) fn run_and(config: &Config, on_ready: impl FnOnce(&str) + 'static) -> ExitCode {
    logs::start(&config.log, config.log_format, crate::runtime::note_panic);
    match catch_unwind(AssertUnwindSafe(|| serve(config, on_ready))) {
        Ok(Ok(())) => {
            tracing::info!(node = %config.name, "stopped");
            ExitCode::SUCCESS
        }
        Ok(Err(error)) => {
            tracing::error!(node = %config.name, "{error}");
            ExitCode::FAILURE
        }
        // The panic hook has logged it.
        Err(_) => ExitCode::FAILURE,
    }
}

fn serve(config: &Config, on_ready: impl FnOnce(&str) + 'static) -> Result<(), ServeError> {
    Files::raise_limit(config.max_connections);
    let system = |doing| move |error| ServeError::System { doing, error };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(system("starting the runtime"))?;
    let local = LocalSet::new();
    let config = config.clone();
    let serving = async move {
        let config = &config;
        let signals = Signals::listen().map_err(system("listening for signals"))?;
        let mut directory = DataDirectory::open(&config.data_dir, config.name.as_str())?;
        annulus_commands::files::make_private(&config.data_dir, |_| true).map_err(system("protecting the data"))?;
        let engine = EngineKind::choose(config.engine, &directory)?;
        let http = listen("--http", &config.http).await?;
        let peer = listen("--peer", &config.peer).await?;
        directory.raise_format()?;
        directory.clear_migration()?;
        if config.moved == Some(true) {
            directory.accept_move()?;
        }
        Server::new(config, engine, directory, &http, peer)?
            .run(http, signals, on_ready)
            .await
    };
    // It runs as a task, because `block_on` polls its own future whenever any task is woken. Nothing aborts the task, so an error is a panic.
    let served = local.block_on(&runtime, local.spawn_local(serving));
    let served = served.unwrap_or_else(|error| resume_unwind(error.into_panic()));
    drop(local);
    // Dropping the runtime would wait for name servers that do not answer.
    runtime.shutdown_background();
    served
}

async fn listen(option: &'static str, address: &Endpoint) -> Result<TcpListener, ServeError> {
    listen_at_one_of(address).await.map_err(|error| ServeError::Listen {
        option,
        address: address.clone(),
        error,
    })
}

/// Listens on the first address of the host that this machine has. Fails if the port is in use there: clients that use the name of the host
/// would reach the other process.
async fn listen_at_one_of(address: &Endpoint) -> io::Result<TcpListener> {
    let mut failure = io::Error::new(io::ErrorKind::NotFound, "the host has no address");
    for address in lookup_host(address.to_string()).await? {
        let socket = if address.is_ipv4() {
            TcpSocket::new_v4()?
        } else {
            TcpSocket::new_v6()?
        };
        // Otherwise a restart would fail while old connections are in TIME_WAIT.
        socket.set_reuseaddr(true)?;
        match socket.bind(address).and_then(|()| socket.listen(BACKLOG)) {
            Ok(listener) => return Ok(listener),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => return Err(error),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

/// The address that others connect to. A configured port of 0 is replaced by the port that the system chose.
fn advertised(configured: &Endpoint, listener: &TcpListener) -> Result<String, ServeError> {
    if configured.port() != 0 {
        return Ok(configured.to_string());
    }
    Ok(configured.with_port(local_address(listener)?.port()).to_string())
}

fn local_address(listener: &TcpListener) -> Result<SocketAddr, ServeError> {
    listener.local_addr().map_err(|error| ServeError::System {
        doing: "reading the address of the listener",
        error,
    })
}

/// Serves one node, through all its incarnations in this process.
struct Server<'a> {
    config: &'a Config,
    engine: EngineKind,
    settings: Settings,
    directory: RefCell<DataDirectory>,
    peer: Rc<TcpListener>,
    clients: Rc<Clients>,
    gauges: Rc<Gauges>,
    security: Arc<Security>,
    telemetry: Arc<Telemetry>,
    clock: Clock,
    /// Kept between incarnations, as data on a disk would be.
    memory: MemoryEngine,
}

impl<'a> Server<'a> {
    fn new(
        config: &'a Config,
        engine: EngineKind,
        mut directory: DataDirectory,
        http: &TcpListener,
        peer: TcpListener,
    ) -> Result<Server<'a>, ServeError> {
        if engine == EngineKind::Memory {
            directory.forget_cluster();
        }
        let listening = [
            (Port::Clients, local_address(http)?),
            (Port::Peers, local_address(&peer)?),
        ];
        let security = Arc::new(annulus_config::security::start(config, listening)?);
        let http = advertised(config.http_address(), http)?;
        let settings = settings(config, http, advertised(config.peer_address(), &peer)?);
        let gauges = Gauges::new(copying(config));
        gauges.counters.min_free_bytes.set(config.min_free_bytes.0);
        gauges
            .counters
            .free_bytes
            .set(directory.free_bytes().unwrap_or_default());
        Ok(Server {
            config,
            engine,
            telemetry: telemetry(config, &settings)?,
            settings,
            directory: RefCell::new(directory),
            peer: Rc::new(peer),
            clients: Rc::new(Clients::new("the node is opening its data directory")),
            gauges: Rc::new(gauges),
            security,
            clock: Clock::start(),
            memory: MemoryEngine::new(),
        })
    }

    /// Serves clients all the time, and runs the node in one incarnation after the other.
    async fn run(
        &self,
        listener: TcpListener,
        mut signals: Signals,
        on_ready: impl FnOnce(&str) + 'static,
    ) -> Result<(), ServeError> {
        self.log_start();
        let (drain, draining) = watch::channel(false);
        let (stop, stopping) = watch::channel(false);
        let (scrapes, asked) = mpsc::unbounded_channel();
        tokio::task::spawn_local(Rc::clone(&self.gauges).answer(asked));
        let service = Service::new(&self.clients, scrapes, self.settings.timeout);
        let own_token = self.security.own_token().cloned();
        tokio::task::spawn_local(service.clone().watch(Arc::clone(&self.gauges.counters.syncs)));
        let security = Arc::clone(&self.security);
        tokio::task::spawn_local(async move { security.maintain().await });
        let (ready, copying) = (
            log_ready(service.clone(), self.config.name.clone()),
            self.gauges.copying.clone(),
        );
        let (address, shown) = (listener.local_addr(), self.settings.http.clone());
        tokio::task::spawn_local(async move {
            ready.await;
            on_ready(&shown);
            if let Err(error) = address.and_then(|address| copying.start(address, own_token)) {
                tracing::error!("cannot start to copy buckets to Kafka: {error}; correct this, and restart the node");
            }
        });
        let gateway = Gateway::new(service.clone(), Arc::clone(&self.security), gate_limits(self.config));
        let api = Api::new(gateway, limits(self.config), Arc::clone(&self.telemetry));
        let threads = self.config.http_threads.unwrap_or_else(http_threads);
        // Without threads of their own, clients could not be answered while the node hangs.
        if threads > 0 {
            let doing = "starting the thread that enforces timeouts";
            service
                .enforce_timeouts()
                .map_err(|error| ServeError::System { doing, error })?;
        }
        let http = tokio::task::spawn_local(serve_clients(listener, api, threads, draining));
        let until_stopped = async {
            let why = signals.stop().await;
            tokio::select! {
                () = self.stop_serving(why, &service, http, drain) => {}
                again = signals.stop_at_once() => abort(again),
            }
            stop.send_replace(true);
            abort(signals.stop_at_once().await)
        };
        tokio::select! {
            ended = self.run_node(stopping) => ended,
            never = until_stopped => never,
        }
    }

    /// Makes clients leave, finishes their requests, and closes their connections.
    async fn stop_serving(&self, why: Stop, service: &Service, http: JoinHandle<()>, drain: watch::Sender<bool>) {
        let (name, signal, delay) = (&self.config.name, why.signal(), self.config.drain_delay.0);
        service.health.leave();
        // Nobody checks the health of a node that was started by hand for a moment. It should stop at once.
        if why == Stop::Terminate && !delay.is_zero() && service.health.is_watched() {
            tracing::info!(
                node = %name,
                "{signal}: GET /ready answers 503 from now on; serving requests for another {}, until load balancers have noticed",
                self.config.drain_delay
            );
            tokio::time::sleep(delay).await;
        }
        tracing::info!(node = %name, "{signal}: finishing requests in progress; send it again to stop immediately");
        drain.send_replace(true);
        if tokio::time::timeout(self.config.drain_timeout.0, http).await.is_err() {
            tracing::warn!(node = %name, "--drain-timeout is over: aborting the requests still in progress");
        }
    }

    fn log_start(&self) {
        tracing::info!(
            node = %self.config.name,
            http = self.settings.http,
            peer = self.settings.peer,
            data_dir = %self.config.data_dir.display(),
            tls = self.security.has_tls(),
            engine = %self.engine,
            version = self.settings.version,
            "starting"
        );
        if let Some(warning) = memory_limit().and_then(|limit| self.config.exceeds(limit)) {
            tracing::warn!(node = %self.config.name, "{warning}");
        }
    }

    /// Runs one incarnation after the other, until one is stopped or refused.
    async fn run_node(&self, stopping: watch::Receiver<bool>) -> Result<(), ServeError> {
        let mut pause = SHORTEST_PAUSE;
        let mut began = Instant::now();
        let mut ended = self.run_incarnation(stopping.clone()).await?;
        loop {
            match ended {
                Ended::Stopped => return Ok(()),
                Ended::Refused(reason) => return Err(ServeError::Refused(reason)),
                // Missing files look damaged too.
                Ended::Damaged(reason) if !self.is_away() => self.set_engine_aside(&reason)?,
                Ended::Damaged(_) | Ended::DiskFailed(_) => {}
            }
            if began.elapsed() >= STEADY {
                pause = SHORTEST_PAUSE;
            }
            (began, ended) = self.reopen(&mut pause, stopping.clone()).await;
        }
    }

    /// Opens the data directory again, and retries until that succeeds. Returns when the node began to run, and why it ended.
    async fn reopen(&self, pause: &mut Duration, stopping: watch::Receiver<bool>) -> (Instant, Ended) {
        loop {
            tokio::select! {
                () = self.wait_for_disk(*pause) => {}
                () = raised(stopping.clone()) => return (Instant::now(), Ended::Stopped),
            }
            *pause = (*pause * 2).min(LONGEST_PAUSE);
            let began = Instant::now();
            match self.run_incarnation(stopping.clone()).await {
                Ok(ended) => return (began, ended),
                Err(error) => {
                    tracing::error!(node = %self.config.name, "not serving, and trying again: {error}");
                    self.clients.close(&format!("its disk failed: {error}"));
                }
            }
        }
    }

    /// Waits before the next attempt, but no longer if the data directory has returned or has space again.
    async fn wait_for_disk(&self, pause: Duration) {
        let end = Instant::now() + pause;
        let was_well = self.is_disk_well();
        while Instant::now() < end && (was_well || !self.is_disk_well()) {
            tokio::time::sleep(LOOK_INTERVAL.min(pause)).await;
        }
    }

    fn is_disk_well(&self) -> bool {
        let free = self.directory.borrow().free_bytes().unwrap_or_default();
        self.gauges.counters.free_bytes.set(free);
        !self.is_away() && free >= self.config.min_free_bytes.0.max(1)
    }

    /// Runs one incarnation. Returns [`Ended::Damaged`] for damaged data, whether it is found while opening or later.
    async fn run_incarnation(&self, stopping: watch::Receiver<bool>) -> Result<Ended, OpenFailure> {
        match self.open_and_run(stopping).await {
            Err(failure) if failure.is_damage() => Ok(Ended::Damaged(failure.to_string())),
            ended => ended,
        }
    }

    /// Whether the data directory is missing from its path. Its file system may not be mounted.
    fn is_away(&self) -> bool {
        self.directory.borrow().place().check().is_err()
    }

    /// Sets the files of the damaged engine aside, if other nodes have copies of all their data.
    ///
    /// # Errors
    /// [`ServeError::Refused`] if other nodes may lack some of the data, or if an engine was already set aside. Nothing is changed.
    fn set_engine_aside(&self, damage: &str) -> Result<(), ServeError> {
        let directory = self.directory.borrow();
        let engine = directory.engine_path(self.engine.as_str());
        let refuse = |why: &str| Err(ServeError::Refused(format!("{damage}. {why}")));
        if directory.cluster().is_none() {
            return refuse(
                "This node belongs to no cluster that has copies of its data. Move the data directory away and start the \
                node again.",
            );
        }
        if directory.copies().is_none_or(|copies| copies < 2) {
            return refuse(&format!(
                "Other nodes may not have all of its data, because the cluster or one of its buckets keeps a single copy (n is 1). Restore \
                 {0} from a backup. To give up the data that only this node had, move {0} away and start the node again.",
                engine.display()
            ));
        }
        match directory.set_engine_aside(self.engine.as_str()) {
            Ok(kept) => {
                let (kept, engine) = (kept.display(), engine.display());
                tracing::error!(
                    node = %self.config.name,
                    "{damage}. The damaged files were moved to {kept}, and nothing was deleted. The node starts without data and recovers it \
                    from the other owners. Delete {kept} once GET /ready answers 200. If no other node has the data, stop this node, \
                    delete {engine}, and move a backup or the repaired {kept} there."
                );
                Ok(())
            }
            Err(error) => refuse(&format!("The files were not set aside: {error}.")),
        }
    }

    /// The cluster that the data directory belongs to.
    fn bound_cluster(&self) -> Option<ClusterId> {
        let directory = self.directory.borrow();
        directory.cluster().and_then(|cluster| ClusterId::parse(cluster).ok())
    }

    /// Whether the engine that is about to be opened is the one that this node has last run with.
    fn provenance(&self) -> Result<Provenance, DirectoryError> {
        let mut directory = self.directory.borrow_mut();
        if directory.engines()?.is_empty() {
            directory.expect_new_engine()?;
        }
        let provenance = directory.provenance()?;
        if provenance == Provenance::Copy && !self.settings.is_restored {
            tracing::warn!(
                node = %self.config.name,
                "{} is a copy, and may be old, so the node starts as with --restored. If the directory was only moved, after a clean stop, \
                 copy the original again, and start with --moved; it is too late for this copy. Strong buckets that no other node can refill \
                 stay closed until `annulus ring recover --accept-loss`.",
                directory.path().display()
            );
        }
        Ok(provenance)
    }

    async fn open_and_run(&self, stopping: watch::Receiver<bool>) -> Result<Ended, OpenFailure> {
        // If the file system is not mounted, a new engine here would accept writes that disappear when the mount returns.
        self.directory.borrow().place().check()?;
        let provenance = self.provenance()?;
        let incarnation = Incarnation {
            settings: Settings {
                is_restored: self.settings.is_restored || provenance == Provenance::Copy,
                is_original: provenance == Provenance::Original,
                cluster: self.bound_cluster(),
                ..self.settings.clone()
            },
            regions: CrossRegionSettings {
                latency: self.config.region_latency.0,
                bandwidth: self.config.region_bandwidth.0,
                cross_region: Rc::clone(&self.gauges.counters.cross_region),
            },
            directory: &self.directory,
            listener: Rc::clone(&self.peer),
            clients: Rc::clone(&self.clients),
            gauges: Rc::clone(&self.gauges),
            security: Arc::clone(&self.security),
            telemetry: Arc::clone(&self.telemetry),
            clock: self.clock,
        };
        // The node must refuse writes before the engine does. An engine that runs out of space has to be reopened, and until then reads
        // fail too.
        let sizes = EngineSizes {
            cache: self.config.cache_bytes.0,
            reserve: (self.config.min_free_bytes.0 / 2).min(LARGEST_RESERVE),
        };
        let path = self.directory.borrow().engine_path(self.engine.as_str());
        let engine: Box<dyn Engine> = match self.engine {
            EngineKind::Memory => Box::new(self.memory.clone()),
            engine => engine.open(&path, sizes)?,
        };
        let ended = incarnation.run(engine, raised(stopping)).await?;
        if matches!(ended, Ended::Stopped)
            && let Err(error) = self.directory.borrow().note_stopped()
        {
            tracing::warn!(node = %self.config.name, "{error}; a copy of the data directory cannot be started with --moved");
        }
        Ok(ended)
    }
}

/// Serves clients until `draining` is raised, and returns when all their connections are closed.
async fn serve_clients(listener: TcpListener, api: Api, threads: usize, draining: watch::Receiver<bool>) {
    let Some(threads) = NonZeroUsize::new(threads) else {
        return annulus_http::serve(listener, api, raised(draining)).await;
    };
    if let Err(error) = annulus_http::serve_on_threads(listener, api, threads, raised(draining)).await {
        tracing::error!("cannot start the threads that serve clients: {error}");
        std::process::exit(1);
    }
}

/// The default of `--http-threads`. The node's own thread, the disk and other nodes need processors too.
fn http_threads() -> usize {
    let processors = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
    (processors / 4).min(MOST_HTTP_THREADS)
}

/// Logs when the node becomes ready. Until then, logs every ten seconds why it is not.
async fn log_ready(service: Service, name: NodeName) {
    for attempt in 1u32.. {
        match service.ask(Request::Ready).await {
            Ok(_) => return tracing::info!(node = %name, "ready"),
            Err(reason) if attempt.is_multiple_of(CHECKS_PER_LOG_LINE) => {
                tracing::info!(node = %name, "not ready yet: {reason}")
            }
            Err(_) => {}
        }
        tokio::time::sleep(READY_INTERVAL).await;
    }
}

/// Returns once the flag is raised, or its sender is dropped.
async fn raised(mut flag: watch::Receiver<bool>) {
    let _ = flag.wait_for(|raised| *raised).await;
}

/// Exits without draining. Writes that were acknowledged with `durability=disk`, the default, are already on disk.
fn abort(again: Stop) -> ! {
    tracing::warn!("{} again: stopping immediately", again.signal());
    std::process::exit(1)
}

fn settings(config: &Config, http: String, peer: String) -> Settings {
    Settings {
        join: config.join.iter().map(ToString::to_string).collect(),
        bootstrap_expect: config.bootstrap_expect,
        is_restored: config.restored == Some(true),
        region: config.region.clone(),
        zone: config.zone.clone(),
        machine: config.machine.clone(),
        capacity: config.capacity,
        version: env!("BUILD_VERSION").to_owned(),
        replicas: config.replicas,
        partitions: config.partitions,
        timeout: config.timeout.0,
        min_free_bytes: config.min_free_bytes.0,
        hint_bytes_per_peer: config.hint_bytes_per_peer.0,
        max_log_entries: config.max_log_entries,
        max_read_bytes: gate_limits(config).max_inflight_bytes.saturating_mul(2),
        history_bytes: config.change_history.0,
        link_delete_lifetime: config.link_delete_lifetime.0,
        hint_lifetime: config.hint_lifetime.0,
        consumer_history_bytes: config.consumer_history.0,
        consumer_lifetime: config.consumer_lifetime.0,
        scrub_bytes_per_second: config.scrub_rate.0,
        catch_up_bytes_per_second: config.catch_up_rate.0,
        heartbeat: config.heartbeat.0,
        recorder_bytes: usize::try_from(config.recorder_bytes.0).unwrap_or(usize::MAX),
        slow_request: Some(config.slow_request.0).filter(|slow| !slow.is_zero()),
        ..Settings::new(config.name.clone(), http, peer)
    }
}

/// Also starts to export traces, if the configuration says where to.
fn telemetry(config: &Config, settings: &Settings) -> Result<Arc<Telemetry>, ServeError> {
    let new = |traces| Arc::new(Telemetry::new(config.name.as_str(), settings.slow_request, traces));
    let Some(endpoint) = config.otlp_endpoint.clone() else {
        return Ok(new(None));
    };
    let (traces, queue) = mpsc::channel(otlp::QUEUE);
    let telemetry = new(Some(traces));
    let scheme = if config.certificate.is_some() { "https" } else { "http" };
    let exporter = Exporter {
        endpoint,
        headers: otlp::headers_from_environment().map_err(ServeError::Refused)?,
        resource: Resource::new(&settings.name, &settings.version, scheme).map_err(ServeError::Refused)?,
        telemetry: Arc::clone(&telemetry),
    };
    exporter.start(queue).map_err(ServeError::Refused)?;
    Ok(telemetry)
}

fn copying(config: &Config) -> Copying {
    Copying::new(
        config.kafka_target(),
        &config.kafka_buckets,
        config.data_dir.join("kafka"),
    )
}

fn gate_limits(config: &Config) -> GateLimits {
    let bytes = |size: annulus_config::Size| usize::try_from(size.0).unwrap_or(usize::MAX);
    GateLimits {
        max_value_bytes: bytes(config.max_value_bytes),
        max_connections: config.max_connections,
        max_inflight_bytes: bytes(config.max_inflight_bytes),
        max_inflight_requests: config.max_inflight_requests,
    }
}

fn limits(config: &Config) -> Limits {
    Limits {
        request_timeout: config.request_timeout.0,
        idle_timeout: config.idle_timeout.0,
        files: Files::of_process().clients,
        sites: config.sites().expect("`Config::check` has refused invalid origins"),
        ..Limits::default()
    }
}
