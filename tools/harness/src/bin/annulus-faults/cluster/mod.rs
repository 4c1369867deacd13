//! The cluster under test, which all commands share. Starts, stops and signals the processes of the nodes.

mod addresses;
mod clients;
pub(crate) mod disk;
pub(crate) mod netns;
mod ready;
pub(crate) mod shim;
pub(crate) mod space;

use std::fs::{self, File, OpenOptions};
use std::net::SocketAddr;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use annulus_harness::{Ports, Process};
use rustix::process::Signal;

use crate::error::Error;
pub(crate) use addresses::{loopback, name, names};
pub(crate) use clients::{client, clients};
pub(crate) use ready::{await_groups, await_ready, observers, ready, until};

/// The process IDs of the nodes by index, or 0 for a node that is down. The proxy uses them to identify connecting nodes.
pub(crate) type Pids = Arc<Vec<AtomicU32>>;

/// The setup of a cluster.
pub(crate) struct Plan<'a> {
    pub(crate) binary: &'a Path,
    /// The directory for data and logs.
    pub(crate) directory: &'a Path,
    pub(crate) nodes: usize,
    /// How many of them form the cluster. The others join it when they are started.
    pub(crate) founders: usize,
    /// Addresses that lead to the peer ports through proxies. `None` if nodes connect directly.
    pub(crate) advertised: Option<&'a [SocketAddr]>,
    /// The peer ports and the HTTP ports.
    pub(crate) ports: &'a Ports,
    /// If set, each node's data lies on its own file system of this size.
    pub(crate) disk_bytes: Option<u64>,
    /// Whether each node runs in its own network namespace.
    pub(crate) in_namespaces: bool,
    /// A library that the nodes preload, so that their clocks can be changed.
    pub(crate) clock_shim: Option<&'a Path>,
}

/// A node's process.
struct Node {
    name: String,
    http: SocketAddr,
    arguments: Vec<String>,
    environment: Vec<(String, PathBuf)>,
    home: PathBuf,
    log: PathBuf,
    /// The file with the offset of the node's clock, if the clock can be changed.
    clock: Option<PathBuf>,
    process: Option<Process>,
    paused_since: Option<Instant>,
}

/// A time during which a node's process was stopped by SIGSTOP.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Suspension {
    pub(crate) node: usize,
    pub(crate) from: Instant,
    pub(crate) until: Instant,
}

/// All nodes. Dropping it kills their processes.
pub(crate) struct Cluster {
    binary: PathBuf,
    in_namespaces: bool,
    nodes: Vec<Node>,
    founders: usize,
    pids: Pids,
    /// The past suspensions of all nodes.
    pub(crate) suspensions: Vec<Suspension>,
    /// Unexpected events, such as a node that ended by itself.
    pub(crate) notes: Vec<String>,
    mounts: Vec<PathBuf>,
    /// How long nodes serve requests after SIGTERM while they tell load balancers that they stop.
    pub(crate) drain_delay: &'static str,
}

impl Cluster {
    /// Sets up nodes on the loopback interface that connect directly. None of them runs yet.
    pub(crate) fn plain(binary: &Path, directory: &Path, nodes: usize) -> Result<Cluster, Error> {
        Cluster::with_newcomers(binary, directory, nodes, 0)
    }

    /// As [`Cluster::plain`], with more nodes that join the cluster when they are started.
    pub(crate) fn with_newcomers(
        binary: &Path,
        directory: &Path,
        founders: usize,
        newcomers: usize,
    ) -> Result<Cluster, Error> {
        let nodes = founders + newcomers;
        Cluster::new(&Plan {
            binary,
            directory,
            nodes,
            founders,
            advertised: None,
            ports: &Ports::free(&loopback(), nodes)?,
            disk_bytes: None,
            in_namespaces: false,
            clock_shim: None,
        })
    }

    /// Sets up nodes. None of them runs yet.
    pub(crate) fn new(plan: &Plan<'_>) -> Result<Cluster, Error> {
        let addresses = plan.advertised.unwrap_or(&plan.ports.peer);
        let addresses: Vec<String> = addresses.iter().map(SocketAddr::to_string).collect();
        let join = addresses[..plan.founders].join(",");
        let mut cluster = Cluster {
            binary: plan.binary.to_owned(),
            in_namespaces: plan.in_namespaces,
            nodes: Vec::new(),
            founders: plan.founders,
            pids: Arc::new((0..plan.nodes).map(|_| AtomicU32::new(0)).collect()),
            suspensions: Vec::new(),
            notes: Vec::new(),
            mounts: Vec::new(),
            drain_delay: "0s",
        };
        for (index, address) in addresses.iter().enumerate() {
            let name = name(index);
            let home = plan.directory.join(&name);
            fs::create_dir_all(&home).map_err(|error| Error::file(&home, error))?;
            let mut arguments = vec![
                format!("--name={name}"),
                format!("--data-dir={}", home.join("data").display()),
                format!("--http={}", plan.ports.http[index]),
                format!("--peer={}", plan.ports.peer[index]),
                format!("--join={join}"),
            ];
            if index < plan.founders {
                arguments.push(format!("--bootstrap-expect={}", plan.founders));
            }
            if plan.advertised.is_some() {
                arguments.push(format!("--advertise-peer={address}"));
            }
            if let Some(bytes) = plan.disk_bytes {
                disk::mount(&home, bytes)?;
                cluster.mounts.push(home.clone());
                arguments.push(format!("--min-free-bytes={}", disk::min_free_bytes(index)));
            }
            let mut environment = Vec::new();
            let clock = plan.clock_shim.map(|_| plan.directory.join(format!("{name}.clock")));
            if let (Some(shim), Some(clock)) = (plan.clock_shim, &clock) {
                fs::write(clock, 0_i64.to_ne_bytes()).map_err(|error| Error::file(clock, error))?;
                environment.push(("LD_PRELOAD".to_owned(), shim.to_owned()));
                environment.push(("ANNULUS_FAULTS_CLOCK".to_owned(), clock.clone()));
            }
            cluster.nodes.push(Node {
                log: plan.directory.join(format!("{name}.log")),
                http: plan.ports.http[index],
                name,
                arguments,
                environment,
                home,
                clock,
                process: None,
                paused_since: None,
            });
        }
        Ok(cluster)
    }

    pub(crate) fn len(&self) -> usize {
        self.nodes.len()
    }

    /// The nodes that form the cluster.
    pub(crate) fn founders(&self) -> Range<usize> {
        0..self.founders
    }

    /// See [`Pids`].
    pub(crate) fn pids(&self) -> Pids {
        Arc::clone(&self.pids)
    }

    /// The process ID of a node, or 0 if it is down.
    pub(crate) fn pid(&self, index: usize) -> u32 {
        self.pids[index].load(Ordering::Relaxed)
    }

    /// Gives a node a further option, from its next start on.
    pub(crate) fn set_option(&mut self, index: usize, name: &str, value: &str) {
        self.nodes[index].arguments.push(format!("--{name}={value}"));
    }

    /// The URL of each node for clients.
    pub(crate) fn urls(&self) -> Vec<String> {
        self.nodes.iter().map(|node| format!("http://{}", node.http)).collect()
    }

    /// The address of each node for clients.
    pub(crate) fn http(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(|node| node.http).collect()
    }

    /// The directory of a node. Its data is in the subdirectory `data`.
    pub(crate) fn home(&self, index: usize) -> &Path {
        &self.nodes[index].home
    }

    /// Starts a node unless it is running.
    pub(crate) fn start(&mut self, index: usize) -> Result<(), Error> {
        if self.runs(index) {
            return Ok(());
        }
        let node = &mut self.nodes[index];
        let mut command = if self.in_namespaces {
            let [enter, space] = netns::inside(index);
            let mut command = Command::new(enter);
            command.arg(space).arg("--").arg(&self.binary);
            command.env("ANNULUS_INSECURE", "true");
            command
        } else {
            Command::new(&self.binary)
        };
        command
            .arg("serve")
            .args(&node.arguments)
            .envs(node.environment.iter().map(|(name, value)| (name, value)))
            .env("ANNULUS_DRAIN_DELAY", self.drain_delay);
        let process = Process::start(&mut command, &node.log).map_err(|error| Error::file(&self.binary, error))?;
        self.pids[index].store(process.id(), Ordering::Relaxed);
        node.process = Some(process);
        Ok(())
    }

    /// Whether a node's process is running. Adds a note if it has ended by itself.
    pub(crate) fn runs(&mut self, index: usize) -> bool {
        let node = &mut self.nodes[index];
        let Some(process) = &mut node.process else { return false };
        let Some(status) = process.status() else {
            return true;
        };
        self.notes.push(format!(
            "{} ended by itself with {status}; the last line of its log: {}",
            node.name,
            process.last_line()
        ));
        self.finish(index);
        false
    }

    /// Kills the process unless it has ended, and waits for it.
    fn finish(&mut self, index: usize) {
        self.nodes[index].process = None;
        self.end_pause(index);
        self.pids[index].store(0, Ordering::Relaxed);
    }

    /// Sends SIGKILL unless the node is down.
    pub(crate) fn kill(&mut self, index: usize) {
        if self.runs(index) {
            self.finish(index);
        }
    }

    /// Sends SIGKILL to all these nodes, and only then waits for them to end.
    pub(crate) fn kill_at_once(&mut self, indexes: &[usize]) {
        indexes.iter().for_each(|&index| self.signal(index, Signal::KILL));
        indexes.iter().for_each(|&index| self.finish(index));
    }

    /// Sends SIGTERM, and waits until the node has ended. See [`Cluster::has_ended`].
    pub(crate) fn stop(&mut self, index: usize, patience: Duration) {
        if self.runs(index) {
            self.terminate(index);
            let end = Instant::now() + patience;
            while !self.has_ended(index, end) {
                std::thread::sleep(Duration::from_millis(20));
            }
        }
    }

    /// Sends SIGTERM, and does not wait.
    pub(crate) fn terminate(&mut self, index: usize) {
        self.signal(index, Signal::TERM);
        self.resume(index);
    }

    /// Whether a node has ended after SIGTERM. If it still runs at `end`, adds a note and sends SIGKILL.
    pub(crate) fn has_ended(&mut self, index: usize, end: Instant) -> bool {
        let node = &mut self.nodes[index];
        let Some(process) = &mut node.process else { return true };
        match process.status() {
            None if Instant::now() < end => return false,
            Some(status) => {
                if !status.success() {
                    self.notes
                        .push(format!("{} ended with {status} after a SIGTERM", node.name));
                }
                self.finish(index);
            }
            None => {
                self.notes.push(format!(
                    "{} did not end in time after a SIGTERM, and was killed",
                    node.name
                ));
                self.finish(index);
            }
        }
        true
    }

    pub(crate) fn pause(&mut self, index: usize) {
        if self.runs(index) && self.nodes[index].paused_since.is_none() {
            self.signal(index, Signal::STOP);
            self.nodes[index].paused_since = Some(Instant::now());
        }
    }

    pub(crate) fn resume(&mut self, index: usize) {
        if self.nodes[index].paused_since.is_some() {
            self.signal(index, Signal::CONT);
            self.end_pause(index);
        }
    }

    fn end_pause(&mut self, index: usize) {
        if let Some(from) = self.nodes[index].paused_since.take() {
            self.suspensions.push(Suspension {
                node: index,
                from,
                until: Instant::now(),
            });
        }
    }

    fn signal(&self, index: usize, signal: Signal) {
        if let Some(process) = &self.nodes[index].process {
            process.signal(signal);
        }
    }

    /// Sets the error of a node's wall clock. Does nothing if the clock cannot be changed.
    pub(crate) fn set_clock(&self, index: usize, nanoseconds: i64) -> Result<(), Error> {
        let Some(path) = &self.nodes[index].clock else {
            return Ok(());
        };
        let file = OpenOptions::new().write(true).open(path);
        file.and_then(|file: File| file.write_all_at(&nanoseconds.to_ne_bytes(), 0))
            .map_err(|error| Error::file(path, error))
    }

    /// Resumes all suspended nodes and starts all nodes that are down.
    pub(crate) fn restore(&mut self) -> Result<(), Error> {
        for index in 0..self.len() {
            self.resume(index);
            self.start(index)?;
        }
        Ok(())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for index in 0..self.nodes.len() {
            self.finish(index);
        }
        for mount in &self.mounts {
            disk::unmount(mount);
        }
    }
}
