//! The three server processes of one system, with free ports and a new directory.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use annulus_harness::{Ports, Process};
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use crate::connection::probe;
use crate::error::{Error, Result};
use crate::load::Target;
use crate::systems::System;

pub(crate) const NODES: usize = 3;
/// Time limit until all servers accept writes.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const PROBE_INTERVAL: Duration = Duration::from_millis(100);

/// Where a server listens and keeps its files.
pub(crate) struct Node {
    pub(crate) name: String,
    /// The address for clients.
    pub(crate) client: SocketAddr,
    /// The address for other servers, if the system has a separate one.
    pub(crate) peer: SocketAddr,
    /// An empty directory.
    pub(crate) home: PathBuf,
}

/// Dropping it kills the servers, and then deletes their files.
pub(crate) struct Servers {
    processes: Vec<Process>,
    nodes: Vec<Node>,
    system: &'static System,
    _home: TempDir,
}

impl Servers {
    pub(crate) fn start(system: &'static System, program: &Path, directory: &Path) -> Result<Servers> {
        let command = |arguments| {
            let mut command = Command::new(program);
            command.args(arguments);
            command
        };
        Servers::start_with(system, command, directory)
    }

    /// `command` gets the arguments of each server.
    pub(crate) fn start_with(
        system: &'static System,
        command: impl Fn(Vec<String>) -> Command,
        directory: &Path,
    ) -> Result<Servers> {
        let home = TempDir::with_prefix_in("annulus-compare-", directory);
        let home = home.map_err(|error| Error::file(directory, error))?;
        let mut servers = Servers {
            processes: Vec::new(),
            nodes: nodes(home.path())?,
            system,
            _home: home,
        };
        for node in &servers.nodes {
            let mut command = command((system.arguments)(node, &servers.nodes));
            command.current_dir(&node.home);
            let process = Process::start(&mut command, &node.home.with_extension("log"));
            servers
                .processes
                .push(process.map_err(|error| Error::file(command.get_program().as_ref(), error))?);
        }
        Ok(servers)
    }

    /// Waits until every server accepts writes.
    pub(crate) async fn ready(&mut self) -> Result<()> {
        let end = Instant::now() + START_TIMEOUT;
        for address in self.target().addresses {
            while let Err(error) = probe(self.system.protocol, address).await {
                self.check()?;
                if Instant::now() >= end {
                    return Err(Error::Failed(format!(
                        "the servers accept no writes {START_TIMEOUT:?} after their start: {error}"
                    )));
                }
                sleep(PROBE_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Fails if a server has ended.
    pub(crate) fn check(&mut self) -> Result<()> {
        for (process, node) in self.processes.iter_mut().zip(&self.nodes) {
            if let Some(status) = process.status() {
                return Err(Error::Failed(format!(
                    "server {} ended with {status}; the last line of its log: {}",
                    node.name,
                    process.last_line()
                )));
            }
        }
        Ok(())
    }

    /// The working directories.
    pub(crate) fn homes(&self) -> impl Iterator<Item = PathBuf> {
        self.nodes.iter().map(|node| node.home.clone())
    }

    pub(crate) fn target(&self) -> Target {
        let mut addresses: Vec<SocketAddr> = self.nodes.iter().map(|node| node.client).collect();
        addresses.truncate(self.system.client_nodes);
        Target {
            protocol: self.system.protocol,
            addresses,
            processes: self.processes.iter().map(Process::id).collect(),
        }
    }
}

fn nodes(home: &Path) -> Result<Vec<Node>> {
    let ports = Ports::free("127.0.0.1", NODES)?;
    let mut nodes = Vec::new();
    for index in 0..NODES {
        let name = format!("n{}", index + 1);
        let home = home.join(&name);
        fs::create_dir(&home).map_err(|error| Error::file(&home, error))?;
        nodes.push(Node {
            client: ports.http[index],
            peer: ports.peer[index],
            name,
            home,
        });
    }
    Ok(nodes)
}
