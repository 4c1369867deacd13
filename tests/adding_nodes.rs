//! The ring grows from 3 to 6 nodes and shrinks to 3 again. In each step a node is killed, and clients write all the time.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::support::{BINARY, Cluster, Connection, run};

const KEYS: usize = 40;

fn random(below: usize) -> usize {
    RandomState::new().hash_one(()) as usize % below
}

/// Stops the writers, also if the test fails. It would never end otherwise.
struct StopAtEnd<'a>(&'a AtomicBool);

impl Drop for StopAtEnd<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Writes growing numbers to each key with strict quorums, and reads them back. A read must never return less than was acknowledged.
/// Returns how many writes succeeded.
fn write_and_read(writer: usize, addresses: &Mutex<Vec<String>>, is_over: &AtomicBool) -> u64 {
    let mut acknowledged = BTreeMap::<usize, u64>::new();
    let (mut number, mut succeeded) = (0, 0);
    while !is_over.load(Ordering::Relaxed) {
        let address = {
            let addresses = addresses.lock().unwrap();
            addresses[random(addresses.len())].clone()
        };
        // The node may be down.
        let Ok(mut connection) = Connection::open(&address) else {
            continue;
        };
        number += 1;
        let key = random(KEYS);
        let path = format!("/v1/kv/strict/{writer}-{key}?sloppy=false&timeout=2s");
        let written = connection.request("PUT", &path, &[], number.to_string().as_bytes());
        if written.is_ok_and(|response| response.status == 204) {
            acknowledged.insert(key, number);
            succeeded += 1;
        }
        let Ok(found) = connection.request("GET", &path, &[("Accept", "multipart/mixed")], b"") else {
            continue;
        };
        let wanted = acknowledged.get(&key).copied().unwrap_or(0);
        if found.status == 200 || found.status == 300 {
            let numbers = found.text();
            let numbers = numbers.lines().filter_map(|line| line.trim().parse::<u64>().ok());
            let latest = numbers.max().unwrap_or(0);
            assert!(
                latest >= wanted,
                "{address} returned {latest} for key {key}, after {wanted}"
            );
        } else if found.status == 404 {
            assert_eq!(wanted, 0, "{address} lost key {key}, which had {wanted}");
        }
    }
    succeeded
}

#[test]
fn the_ring_grows_and_shrinks_under_load_while_nodes_are_killed() {
    let mut cluster = Cluster::start(3);
    let docs = concat!(env!("CARGO_MANIFEST_DIR"), "/docs");
    let imported = run(&["import", docs, "--bucket", "docs", "--url", &cluster.urls()]);
    assert!(
        imported.status.success(),
        "{}",
        String::from_utf8_lossy(&imported.stderr)
    );
    let in_ring = |cluster: &Cluster, members: &[usize]| -> Vec<String> {
        members.iter().map(|&node| cluster.http(node).to_owned()).collect()
    };
    let mut members = vec![0, 1, 2];
    let addresses = Mutex::new(in_ring(&cluster, &members));
    let is_over = AtomicBool::new(false);
    std::thread::scope(|threads| {
        let (addresses, is_over) = (&addresses, &is_over);
        let _stop = StopAtEnd(is_over);
        let writers = [0, 1].map(|writer| threads.spawn(move || write_and_read(writer, addresses, is_over)));
        for step in 0..6 {
            let name = |node: usize| format!("n{}", node + 1);
            let (verb, node) = match step {
                0..3 => ("add", cluster.join()),
                _ => ("remove", members[random(members.len())]),
            };
            let urls: Vec<String> = members
                .iter()
                .map(|&node| format!("http://{}", cluster.http(node)))
                .collect();
            let urls = urls.join(",");
            let mut change = Command::new(BINARY)
                .args(["ring", verb, &name(node), "--yes", "--wait", "--url", &urls])
                .stdout(Stdio::piped())
                .spawn()
                .unwrap();
            // If a node dies while it is asked for the change, the command cannot know the outcome, and fails.
            let lines = BufReader::new(change.stdout.take().unwrap()).lines();
            let mut lines = lines.map_while(Result::ok).inspect(|line| println!("{line}"));
            lines.find(|line| line.starts_with("change "));
            std::thread::sleep(Duration::from_millis(random(5000) as u64));
            let victim = members[random(members.len())];
            cluster.kill(victim);
            std::thread::sleep(Duration::from_millis(random(2000) as u64));
            cluster.restart(victim);
            lines.for_each(drop);
            assert!(change.wait().unwrap().success(), "{verb} {} failed", name(node));
            match verb {
                "add" => members.push(node),
                _ => members.retain(|&member| member != node),
            }
            *addresses.lock().unwrap() = in_ring(&cluster, &members);
            if verb == "remove" {
                cluster.kill(node);
            }
        }
        is_over.store(true, Ordering::Relaxed);
        for writer in writers {
            assert!(writer.join().unwrap() > 100, "hardly any write succeeded");
        }
    });
    let url = format!("http://{}", cluster.http(members[0]));
    let copy = cluster.path().join("copy");
    let exported = run(&["export", copy.to_str().unwrap(), "--bucket", "docs", "--url", &url]);
    assert!(
        exported.status.success(),
        "{}",
        String::from_utf8_lossy(&exported.stderr)
    );
    let difference = Command::new("diff")
        .arg("-r")
        .arg(Path::new(docs))
        .arg(&copy)
        .output()
        .unwrap();
    assert!(
        difference.status.success(),
        "{}",
        String::from_utf8_lossy(&difference.stdout)
    );
}
