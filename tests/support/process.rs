//! Starts and stops node processes, on loopback addresses that no other test uses.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

use annulus_harness::{Ports, Process};
use tempfile::TempDir;

use super::{Connection, Response};

pub(crate) const BINARY: &str = env!("CARGO_BIN_EXE_annulus");
/// A test that waits this long is hung, and fails. No test depends on this time.
const HUNG: Duration = Duration::from_secs(90);

static CLUSTERS: AtomicU8 = AtomicU8::new(1);

/// Waits until `done` returns true.
pub(crate) fn eventually(what: &str, mut done: impl FnMut() -> bool) {
    let start = Instant::now();
    while !done() {
        assert!(start.elapsed() < HUNG, "timed out waiting for {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

struct Node {
    name: String,
    http: String,
    arguments: Vec<String>,
    child: Option<Process>,
    log: PathBuf,
}

/// A cluster of node processes. Dropping it kills them.
pub(crate) struct Cluster {
    directory: TempDir,
    host: String,
    /// The value of `--join`.
    founders: String,
    processes: Vec<Node>,
}

impl Cluster {
    /// Starts a new cluster of `count` nodes, and waits until all are ready.
    pub(crate) fn start(count: usize) -> Cluster {
        Cluster::start_with(count, &[])
    }

    /// Like [`Cluster::start`], with additional flags for every node.
    pub(crate) fn start_with(count: usize, flags: &[&str]) -> Cluster {
        Cluster::start_in(tempfile::tempdir().unwrap(), count, flags)
    }

    /// Like [`Cluster::start_with`], in a directory that may already have the nodes' data, such as `n1/data`.
    pub(crate) fn start_in(directory: TempDir, count: usize, flags: &[&str]) -> Cluster {
        Cluster::found(directory, None, (count, count), flags).await_all()
    }

    /// Like [`Cluster::start_in`], with one node in each of these regions.
    pub(crate) fn start_in_regions(directory: TempDir, regions: &[&str]) -> Cluster {
        Cluster::prepare_in(directory, regions.len(), regions)
            .launch_all()
            .await_all()
    }

    /// A cluster whose nodes are not started yet. The first ones are in these regions.
    pub(crate) fn prepare_in(directory: TempDir, count: usize, regions: &[&str]) -> Cluster {
        let mut cluster = Cluster::prepare(directory, None, (count, count), &[]);
        for (index, region) in regions.iter().enumerate() {
            cluster.add_flag(index, "--region", region);
        }
        cluster
    }

    /// Like [`Cluster::start_with`], with certificates. Requests to it come from its administrator.
    pub(crate) fn start_secure(count: usize, flags: &[&str]) -> Cluster {
        let mut cluster = Cluster::prepare(tempfile::tempdir().unwrap(), None, (count, count), flags);
        cluster.make_certificates();
        (0..count).for_each(|index| cluster.give_certificate(index));
        cluster.launch_all().await_all()
    }

    pub(crate) fn make_certificates(&self) {
        let nodes = self
            .processes
            .iter()
            .map(|process| format!(" {}={}", process.name, self.host));
        crate::security::cert(&self.certificate(""), &format!("cluster{}", nodes.collect::<String>()));
    }

    /// Makes a node use its certificate from its next start on.
    pub(crate) fn give_certificate(&mut self, index: usize) {
        let file = self.certificate(&format!("n{}.pem", index + 1));
        self.add_flag(index, "--certificate", file.to_str().unwrap());
    }

    /// Starts a new cluster whose first node listens for peers at this address.
    pub(crate) fn start_at(first: &str, count: usize) -> Cluster {
        Cluster::found(tempfile::tempdir().unwrap(), Some(first), (count, count), &[]).await_all()
    }

    /// Starts only the first of two founders. It waits for the other one.
    pub(crate) fn start_lone_founder(address: &str) -> Cluster {
        Cluster::found(tempfile::tempdir().unwrap(), Some(address), (2, 1), &[])
    }

    fn found(directory: TempDir, first: Option<&str>, counts: (usize, usize), flags: &[&str]) -> Cluster {
        Cluster::prepare(directory, first, counts, flags).launch_all()
    }

    fn launch_all(mut self) -> Cluster {
        (0..self.count()).for_each(|index| self.launch(index));
        self
    }

    fn prepare(
        directory: TempDir,
        first: Option<&str>,
        (founders, started): (usize, usize),
        flags: &[&str],
    ) -> Cluster {
        // An address in 127.0.0.0/8 for this cluster only, so that no other process takes its free ports.
        let process = std::process::id();
        let number = CLUSTERS.fetch_add(1, Ordering::Relaxed);
        let host = format!("127.{}.{}.{number}", 16 + (process >> 8) % 200, process % 256);
        // All at once, because a free port may be given out twice until a node listens on it.
        let ports = free_ports(&host, 2 * founders).into_iter();
        let mut peers: Vec<String> = ports.map(|port| format!("{host}:{port}")).collect();
        let clients = peers.split_off(founders);
        peers[0] = first.map_or_else(|| peers[0].clone(), str::to_owned);
        let mut cluster = Cluster {
            directory,
            host,
            founders: peers.join(","),
            processes: Vec::new(),
        };
        for (peer, http) in peers.iter().zip(&clients).take(started) {
            let founder = ["--bootstrap-expect", &founders.to_string()].map(str::to_owned);
            cluster.add(
                (peer, http),
                founder.into_iter().chain(flags.iter().map(|flag| (*flag).to_owned())),
            );
        }
        cluster
    }

    fn await_all(self) -> Cluster {
        (0..self.count()).for_each(|index| self.await_ready(index));
        self
    }

    fn add(&mut self, (peer, http): (&str, &str), flags: impl Iterator<Item = String>) {
        let index = self.processes.len();
        let name = format!("n{}", index + 1);
        let data = self.directory.path().join(&name).join("data");
        // So the tests cover both ways to serve clients.
        let threads = (index % 3).to_string();
        let own = [
            ("--http-threads", threads.as_str()),
            ("--name", name.as_str()),
            ("--data-dir", data.to_str().unwrap()),
            ("--http", http),
            ("--peer", peer),
            ("--join", &self.founders),
            // The tests ask for `GET /ready`, as a load balancer does. Only some of them need its delay.
            ("--drain-delay", "0s"),
        ];
        let own = own
            .iter()
            .flat_map(|(flag, value)| [(*flag).to_owned(), (*value).to_owned()]);
        let arguments = own.chain(flags).collect();
        let log = self.directory.path().join(format!("{name}.log"));
        self.processes.push(Node {
            name,
            http: http.to_owned(),
            arguments,
            child: None,
            log,
        });
    }

    /// Starts one more node, which joins the cluster and owns nothing. Returns its index.
    pub(crate) fn join(&mut self) -> usize {
        self.join_with(&[])
    }

    /// The same, with more flags.
    pub(crate) fn join_with(&mut self, flags: &[&str]) -> usize {
        let ports = free_ports(&self.host, 2);
        let [peer, http] = [0, 1].map(|index| format!("{}:{}", self.host, ports[index]));
        self.add((&peer, &http), flags.iter().map(|flag| (*flag).to_owned()));
        let index = self.processes.len() - 1;
        self.restart(index);
        let name = self.processes[index].name.clone();
        for other in (0..index).filter(|&other| self.processes[other].child.is_some()) {
            eventually("all nodes know the new one", || {
                self.get(other, "/v1/cluster")
                    .text()
                    .contains(&format!("{{\"name\":\"{name}\",\"state\":\"alive\""))
            });
        }
        index
    }

    pub(crate) fn count(&self) -> usize {
        self.processes.len()
    }

    pub(crate) fn host(&self) -> &str {
        &self.host
    }

    pub(crate) fn path(&self) -> &Path {
        self.directory.path()
    }

    pub(crate) fn http(&self, index: usize) -> &str {
        &self.processes[index].http
    }

    pub(crate) fn flag(&self, index: usize, flag: &str) -> String {
        let arguments = &self.processes[index].arguments;
        let place = arguments.iter().position(|argument| argument == flag).unwrap();
        arguments[place + 1].clone()
    }

    /// Changes one of a node's flags for its next start.
    pub(crate) fn set_flag(&mut self, index: usize, flag: &str, value: &str) {
        let arguments = &mut self.processes[index].arguments;
        let place = arguments.iter().position(|argument| argument == flag).unwrap();
        value.clone_into(&mut arguments[place + 1]);
    }

    /// Adds a flag for a node's next start.
    pub(crate) fn add_flag(&mut self, index: usize, flag: &str, value: &str) {
        self.processes[index]
            .arguments
            .extend([flag.to_owned(), value.to_owned()]);
    }

    /// Adds a flag without a value for a node's next start.
    pub(crate) fn add_switch(&mut self, index: usize, flag: &str) {
        self.processes[index].arguments.push(flag.to_owned());
    }

    /// Removes a flag for a node's next start.
    pub(crate) fn remove_flag(&mut self, index: usize, flag: &str) {
        let arguments = &mut self.processes[index].arguments;
        let place = arguments.iter().position(|argument| argument == flag).unwrap();
        arguments.drain(place..place + 2);
    }

    pub(crate) fn log(&self, index: usize) -> String {
        fs::read_to_string(&self.processes[index].log).unwrap_or_default()
    }

    /// The addresses of all nodes, as a value for `--url`.
    pub(crate) fn urls(&self) -> String {
        self.processes
            .iter()
            .map(|process| format!("http://{}", process.http))
            .collect::<Vec<_>>()
            .join(",")
    }

    pub(crate) fn launch(&mut self, index: usize) {
        self.launch_with(index, &[]);
    }

    /// Like [`Cluster::launch`], with these variables in the environment.
    pub(crate) fn launch_with(&mut self, index: usize, variables: &[(&str, &Path)]) {
        let process = &mut self.processes[index];
        // A node that still runs is killed first, because it has locked the data directory.
        process.child = None;
        let mut command = Command::new(BINARY);
        command.envs(variables.iter().copied());
        command.arg("serve").args(&process.arguments);
        process.child = Some(Process::start_attached(&mut command, &process.log).unwrap());
    }

    pub(crate) fn await_ready(&self, index: usize) {
        let process = &self.processes[index];
        let start = Instant::now();
        while !self
            .try_request(index, "GET", "/ready", &[], b"")
            .is_ok_and(|response| response.status == 200)
        {
            let log = self.log(index);
            assert!(start.elapsed() < HUNG, "{} does not become ready:\n{log}", process.name);
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Kills a node with SIGKILL.
    pub(crate) fn kill(&mut self, index: usize) {
        drop(self.processes[index].child.take().unwrap());
    }

    /// Sends a signal by name, such as `TERM`.
    pub(crate) fn signal(&self, index: usize, name: &str) {
        let pid = self.pid(index).to_string();
        assert!(
            Command::new("kill")
                .args(["-s", name, &pid])
                .status()
                .unwrap()
                .success()
        );
    }

    pub(crate) fn pid(&self, index: usize) -> u32 {
        self.processes[index].child.as_ref().unwrap().id()
    }

    /// Waits until a node exits, and returns its exit status.
    pub(crate) fn await_exit(&mut self, index: usize) -> Option<i32> {
        let mut child = self.processes[index].child.take().unwrap();
        eventually("the node to exit", || child.status().is_some());
        child.status()?.code()
    }

    /// Waits until a node knows that most owners of some keys are empty, and lets them be refilled.
    pub(crate) fn accept_loss(&self, index: usize) {
        let command = ["ring", "recover", "--accept-loss", "--yes", "--url", self.http(index)];
        eventually("the loss to be accepted", || run(&command).status.success());
    }

    pub(crate) fn restart(&mut self, index: usize) {
        self.launch(index);
        self.await_ready(index);
    }

    pub(crate) fn connect(&self, index: usize) -> Connection {
        self.try_connect(index).unwrap()
    }

    fn try_connect(&self, index: usize) -> std::io::Result<Connection> {
        let Node { http, arguments, .. } = &self.processes[index];
        if arguments.iter().any(|argument| argument == "--certificate") {
            Connection::open_tls(http, &self.certificate("ca.pem"), Some(&self.certificate("admin.pem")))
        } else {
            Connection::open(http)
        }
    }

    pub(crate) fn try_request(
        &self,
        index: usize,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> std::io::Result<Response> {
        self.try_connect(index)?.request(method, path, headers, body)
    }

    pub(crate) fn request(
        &self,
        index: usize,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> Response {
        let response = self.try_request(index, method, path, headers, body);
        response.unwrap_or_else(|error| panic!("{method} {path} at node {index}: {error}\n{}", self.log(index)))
    }

    pub(crate) fn get(&self, index: usize, path: &str) -> Response {
        self.request(index, "GET", path, &[], b"")
    }

    pub(crate) fn put(&self, index: usize, path: &str, body: &[u8]) -> Response {
        self.request(index, "PUT", path, &[], body)
    }

    /// The value of a node's metric that has no labels.
    pub(crate) fn metric(&self, index: usize, name: &str) -> f64 {
        let text = self.get(index, "/metrics").text();
        let line = text
            .lines()
            .find_map(|line| line.strip_prefix(&format!("{name} ")).map(str::to_owned));
        line.unwrap_or_else(|| panic!("no metric {name} in:\n{text}"))
            .parse()
            .unwrap()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for process in &mut self.processes {
            process.child = None;
            if std::thread::panicking() {
                eprintln!(
                    "--- {}\n{}",
                    process.name,
                    fs::read_to_string(&process.log).unwrap_or_default()
                );
            }
        }
    }
}

/// Returns free ports of an address.
pub(crate) fn free_ports(host: &str, count: usize) -> Vec<u16> {
    let Ports { peer, http } = Ports::free(host, count.div_ceil(2)).unwrap();
    peer.iter()
        .chain(&http)
        .map(|address| address.port())
        .take(count)
        .collect()
}

/// Runs the binary and waits until it exits.
pub(crate) fn run(arguments: &[&str]) -> std::process::Output {
    Command::new(BINARY)
        .args(arguments)
        .stdin(Stdio::null())
        .output()
        .unwrap()
}

/// Makes a data directory look like one on a file system that cannot tell a copy from its original.
pub(crate) fn forget_home(directory: &Path) {
    let identity = fs::read_to_string(directory.join("identity")).unwrap();
    let others = identity.split_inclusive('\n').filter(|line| !line.starts_with("home "));
    fs::write(directory.join("identity"), others.collect::<String>()).unwrap();
}
