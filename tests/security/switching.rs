//! A cluster under load switches to TLS and back, and replaces its authority, as `docs/security.md` describes. No request fails.

use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};

use super::cert;
use crate::support::{Cluster, Connection, eventually};

/// Where and how the client sends its requests. It holds the lock during each, as a load balancer would let it finish.
#[derive(Default)]
struct Way {
    nodes: Vec<String>,
    /// The authority and the token.
    tls: Option<(PathBuf, String)>,
}

/// A client that writes and reads all the time, and never retries.
struct Load {
    way: Arc<Mutex<Way>>,
    done: Arc<AtomicUsize>,
    stop: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl Load {
    fn start(cluster: &Cluster, tls: Option<(PathBuf, String)>) -> Load {
        let nodes = (0..3).map(|node| cluster.http(node).to_owned()).collect();
        let shared = (
            Arc::new(Mutex::new(Way { nodes, tls })),
            Arc::new(AtomicUsize::new(0)),
            Arc::new(AtomicBool::new(false)),
        );
        let (way, done, stop) = shared.clone();
        let thread = thread::spawn(move || {
            while !shared.2.load(SeqCst) {
                Load::write_and_read(&shared.0.lock().unwrap(), shared.1.fetch_add(1, SeqCst));
                thread::sleep(std::time::Duration::from_millis(2));
            }
        });
        Load {
            way,
            done,
            stop,
            thread,
        }
    }

    fn write_and_read(way: &Way, number: usize) {
        let (path, value) = (format!("/v1/kv/b/k{number}"), number.to_string());
        for (turn, method, body, status) in [(0, "PUT", value.as_bytes(), 204), (1, "GET", b"", 200)] {
            let node = &way.nodes[(number + turn) % way.nodes.len()];
            let (connection, bearer) = match &way.tls {
                Some((authority, token)) => (Connection::open_tls(node, authority, None), format!("Bearer {token}")),
                None => (Connection::open(node), String::new()),
            };
            let response = connection
                .unwrap()
                .request(method, &path, &[("authorization", &bearer)], body)
                .unwrap();
            assert_eq!(response.status, status, "{method} at {node}: {}", response.text());
        }
    }

    /// Waits until some more requests have succeeded.
    fn goes_on(&self) {
        let before = self.done.load(SeqCst);
        eventually("requests go on", || {
            assert!(!self.thread.is_finished(), "a request has failed");
            self.done.load(SeqCst) > before + 10
        });
    }

    /// Restarts one node after the other with other flags.
    fn roll(&self, cluster: &mut Cluster, change: impl Fn(&mut Cluster, usize)) {
        for node in 0..3 {
            let address = cluster.http(node).to_owned();
            self.way.lock().unwrap().nodes.retain(|other| *other != address);
            cluster.signal(node, "TERM");
            assert_eq!(cluster.await_exit(node), Some(0));
            change(cluster, node);
            cluster.restart(node);
            await_all_links(cluster);
            self.way.lock().unwrap().nodes.push(address);
            self.goes_on();
        }
    }

    fn end(self) {
        self.stop.store(true, SeqCst);
        self.thread.join().unwrap();
    }
}

fn await_all_links(cluster: &Cluster) {
    for node in 0..3 {
        eventually("all nodes are connected", || {
            let metric = |name| cluster.metric(node, name);
            (
                metric("annulus_links_up"),
                metric("annulus_members_alive"),
                metric("annulus_partitions_unconfirmed"),
            ) == (2.0, 3.0, 0.0)
        });
    }
}

#[test]
fn a_running_cluster_switches_to_tls_and_back() {
    let mut cluster = Cluster::start(3);
    let load = Load::start(&cluster, None);
    cluster.make_certificates();
    load.roll(&mut cluster, |cluster, node| {
        cluster.give_certificate(node);
        cluster.add_flag(node, "--allow-plain", "all");
    });
    let token = cluster.add_account("app --write b");
    load.way.lock().unwrap().tls = Some((cluster.certificate("ca.pem"), token));
    load.roll(&mut cluster, |cluster, node| {
        cluster.set_flag(node, "--allow-plain", "none")
    });
    assert_eq!(
        cluster
            .connect_as_stranger(0)
            .request("GET", "/v1/kv/b/k1", &[], b"")
            .unwrap()
            .status,
        401
    );
    load.roll(&mut cluster, |cluster, node| {
        cluster.set_flag(node, "--allow-plain", "all")
    });
    load.way.lock().unwrap().tls = None;
    load.roll(&mut cluster, |cluster, node| cluster.remove_flag(node, "--certificate"));
    load.end();
}

#[test]
fn a_running_cluster_replaces_its_authority() {
    let cluster = Cluster::start_secure(3, &[]);
    let new = cluster.path().join("new");
    let host = cluster.host();
    cert(&new, &format!("cluster n1={host} n2={host} n3={host}"));
    let read = |path: PathBuf| fs::read_to_string(path).unwrap();
    let (old_authority, new_authority) = (read(cluster.certificate("ca.pem")), read(new.join("ca.pem")));
    fs::write(
        cluster.certificate("ca.pem"),
        [&*old_authority, &new_authority].concat(),
    )
    .unwrap();
    let load = Load::start(
        &cluster,
        Some((cluster.certificate("ca.pem"), cluster.add_account("app --write b"))),
    );
    let old_admin = Connection::open_tls(
        cluster.http(0),
        &cluster.certificate("ca.pem"),
        Some(&cluster.certificate("admin.pem")),
    );
    let mut old_admin = old_admin.unwrap();
    assert_eq!(old_admin.request("GET", "/v1/accounts", &[], b"").unwrap().status, 200);
    let replace_all = |contents: &dyn Fn(&str) -> String| {
        for node in 0..3 {
            let (name, changes) = (format!("n{}.pem", node + 1), || {
                cluster.log(node).matches("using certificate").count()
            });
            let (before, contents) = (changes(), contents(&name));
            let address = cluster.http(node).to_owned();
            load.way.lock().unwrap().nodes.retain(|other| *other != address);
            fs::write(cluster.certificate(&name), contents).unwrap();
            eventually("the node has read its file", || changes() > before);
            load.goes_on();
            await_all_links(&cluster);
            load.way.lock().unwrap().nodes.push(address);
            load.goes_on();
        }
    };
    replace_all(&|name| read(cluster.certificate(name)) + &new_authority);
    fs::copy(new.join("admin.pem"), cluster.certificate("admin.pem")).unwrap();
    replace_all(&|name| read(new.join(name)) + &old_authority);
    replace_all(&|name| read(new.join(name)));
    load.end();
    assert_eq!(old_admin.request("GET", "/v1/accounts", &[], b"").unwrap().status, 401);
}
