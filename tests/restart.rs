//! No acknowledged write is lost when nodes are stopped or killed.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use crate::support::{BINARY, Cluster, Connection, eventually};

#[test]
fn a_clean_stop_keeps_all_data_and_exits_with_0() {
    let mut cluster = Cluster::start(1);
    assert_eq!(cluster.put(0, "/v1/kv/b/k", b"v").status, 204);
    cluster.signal(0, "TERM");
    assert_eq!(cluster.await_exit(0), Some(0), "{}", cluster.log(0));
    cluster.restart(0);
    assert_eq!(cluster.get(0, "/v1/kv/b/k").body, b"v");
}

/// Such writes wait up to five milliseconds for their batch.
#[test]
fn a_clean_stop_keeps_writes_that_were_acknowledged_from_memory() {
    let mut cluster = Cluster::start(1);
    for round in 0..5 {
        let (mut connection, mut last) = (cluster.connect(0), 0);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let path = |key| format!("/v1/kv/b/k{round}-{key}?durability=memory");
                let mut put = |key| connection.request("PUT", &path(key), &[], b"v");
                while put(last + 1).is_ok_and(|written| written.status == 204) {
                    last += 1;
                }
            });
            eventually("a write", || {
                cluster.get(0, &format!("/v1/kv/b/k{round}-9")).status == 200
            });
            cluster.signal(0, "TERM");
        });
        assert_eq!(cluster.await_exit(0), Some(0), "{}", cluster.log(0));
        cluster.restart(0);
        assert_eq!(cluster.get(0, &format!("/v1/kv/b/k{round}-{last}")).status, 200);
    }
}

#[test]
fn a_rotated_log_does_not_end_a_service() {
    let directory = tempfile::tempdir().unwrap();
    // Without `setsid`, the node would belong to the terminal of this test. Under `nohup`, it would ignore the signal.
    let mut node = Command::new("env")
        .args(["--default-signal=HUP", "setsid"])
        .args([BINARY, "serve", "--name", "n1", "--bootstrap-expect", "1", "--data-dir"])
        .arg(directory.path().join("data"))
        .args(["--http", "127.0.0.1:0", "--peer", "127.0.0.1:0"])
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let pid = node.id().to_string();
    let signal = |name| Command::new("kill").args(["-s", name, &pid]).status();
    let mut log = BufReader::new(node.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(log.any(|line| line.ends_with("ready node=n1")));
    signal("HUP").unwrap();
    assert!(log.any(|line| line.contains("SIGHUP has no effect")));
    signal("TERM").unwrap();
    assert!(log.any(|line| line.contains("SIGTERM: finishing")));
    assert!(node.wait().unwrap().success());
}

/// While somebody checks the health of a node, it first fails the checks, and goes on serving for a while.
#[test]
fn a_stopping_node_serves_until_load_balancers_have_noticed() {
    let mut cluster = Cluster::start(1);
    cluster.signal(0, "TERM");
    assert_eq!(cluster.await_exit(0), Some(0));
    cluster.set_flag(0, "--drain-delay", "1h");
    cluster.restart(0);
    let mut kept = cluster.connect(0);
    assert_eq!(kept.request("PUT", "/v1/kv/b/k", &[], b"v").unwrap().status, 204);
    cluster.signal(0, "TERM");
    eventually("the node is no longer ready", || cluster.get(0, "/ready").status == 503);
    assert!(cluster.get(0, "/ready").text().contains("stopping"));
    assert_eq!(cluster.get(0, "/v1/kv/b/k").status, 200, "new connections are served");
    let last = kept.request("GET", "/v1/kv/b/k", &[], b"").unwrap();
    assert_eq!((last.status, last.header("connection")), (200, Some("close")));
    cluster.signal(0, "TERM");
    assert_eq!(cluster.await_exit(0), Some(1), "a second signal stops it at once");
}

#[test]
fn killing_all_nodes_at_once_loses_no_acknowledged_write() {
    let mut cluster = Cluster::start(3);
    for key in 0..100 {
        assert_eq!(
            cluster
                .put(key % 3, &format!("/v1/kv/b/{key}"), format!("{key}").as_bytes())
                .status,
            204
        );
    }
    (0..3).for_each(|node| cluster.kill(node));
    (0..3).for_each(|node| cluster.launch(node));
    (0..3).for_each(|node| cluster.await_ready(node));
    for key in 0..100 {
        let read = cluster.get((key + 1) % 3, &format!("/v1/kv/b/{key}"));
        assert_eq!((read.status, read.text()), (200, key.to_string()));
    }
}

#[test]
fn an_in_memory_cluster_starts_empty_when_all_nodes_restart() {
    let mut cluster = Cluster::start_with(3, &["--engine", "memory"]);
    assert_eq!(cluster.put(0, "/v1/kv/b/k", b"v").status, 204);
    (0..3).for_each(|node| cluster.kill(node));
    (0..3).for_each(|node| cluster.launch(node));
    (0..3).for_each(|node| cluster.await_ready(node));
    assert_eq!(cluster.get(0, "/v1/kv/b/k").status, 404);
    assert_eq!(cluster.put(0, "/v1/kv/b/k", b"v").status, 204);
}

/// The number of kills. Set `ANNULUS_KILLS=1000` for a soak test.
fn kills() -> usize {
    std::env::var("ANNULUS_KILLS").map_or(6, |kills| kills.parse().expect("ANNULUS_KILLS is a number"))
}

/// Each writer writes increasing numbers to its own keys. In the end, each key has its last acknowledged number or a later one.
#[test]
fn no_acknowledged_write_is_lost_when_nodes_are_killed_under_load() {
    let mut cluster = Cluster::start(3);
    let addresses: Vec<String> = (0..3).map(|node| cluster.http(node).to_owned()).collect();
    let acknowledged: Arc<Mutex<BTreeMap<String, u64>>> = Arc::default();
    let stop = Arc::new(AtomicBool::new(false));
    let writers: Vec<_> = (0..4)
        .map(|writer| {
            let (addresses, acknowledged, stop) = (addresses.clone(), acknowledged.clone(), stop.clone());
            std::thread::spawn(move || write_until(writer, &addresses, &acknowledged, &stop))
        })
        .collect();
    for round in 0..kills() {
        let victim = (round * 7 + round / 3) % 3;
        let before = acknowledged.lock().unwrap().values().sum::<u64>();
        eventually("progress of the writers", || {
            acknowledged.lock().unwrap().values().sum::<u64>() > before + 40
        });
        cluster.kill(victim);
        cluster.restart(victim);
    }
    stop.store(true, Ordering::Relaxed);
    writers.into_iter().for_each(|writer| writer.join().unwrap());
    let acknowledged = acknowledged.lock().unwrap();
    assert!(acknowledged.len() > 10);
    for (key, number) in acknowledged.iter() {
        let read = cluster.get(0, &format!("/v1/kv/b/{key}?r=2"));
        assert!(
            matches!(read.status, 200 | 300),
            "{key}: {} {}",
            read.status,
            read.text()
        );
        assert!(
            numbers(&read).iter().any(|found| found >= number),
            "{key}: {number} was acknowledged: {}",
            read.text()
        );
    }
}

fn numbers(read: &crate::support::Response) -> Vec<u64> {
    use base64::Engine;
    if read.status == 200 {
        return vec![read.text().parse().unwrap()];
    }
    let siblings = read.json()["siblings"].as_array().unwrap().clone();
    let decode = |text: &str| base64::engine::general_purpose::STANDARD.decode(text).unwrap();
    siblings
        .iter()
        .map(|sibling| {
            String::from_utf8(decode(sibling["value"].as_str().unwrap()))
                .unwrap()
                .parse()
                .unwrap()
        })
        .collect()
}

fn write_until(writer: usize, addresses: &[String], acknowledged: &Mutex<BTreeMap<String, u64>>, stop: &AtomicBool) {
    let mut node = writer % addresses.len();
    let mut connection = None;
    for number in 1.. {
        if stop.load(Ordering::Relaxed) {
            return;
        }
        let key = format!("{writer}-{}", number % 8);
        let request = |connection: &mut Connection| {
            connection.request("PUT", &format!("/v1/kv/b/{key}"), &[], number.to_string().as_bytes())
        };
        let open = match connection.take() {
            Some(open) => Ok(open),
            None => Connection::open(&addresses[node]),
        };
        let result = open.and_then(|mut open| request(&mut open).map(|response| (open, response)));
        match result {
            Ok((open, response)) => {
                connection = Some(open);
                if response.status == 204 {
                    acknowledged.lock().unwrap().insert(key, number);
                }
            }
            Err(_) => node = (node + 1) % addresses.len(),
        }
    }
}
