//! A node that starts with an old copy of its data directory, or an empty one, recovers from the other owners before it serves.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::support::{Cluster, Connection, eventually};

const BATCH: usize = 1000;

/// The number of keys. `cargo xtask soak` sets a larger one.
fn keys() -> usize {
    std::env::var("ANNULUS_KEYS").map_or(4000, |keys| keys.parse().expect("ANNULUS_KEYS is a number"))
}

fn batch(connection: &mut Connection, lines: impl Iterator<Item = String>) -> Vec<serde_json::Value> {
    let lines: String = lines.map(|line| line + "\n").collect();
    let headers = [("Content-Type", "application/x-ndjson")];
    let response = connection
        .request("POST", "/v1/batch", &headers, lines.as_bytes())
        .unwrap();
    assert_eq!(response.status, 200, "{}", response.text());
    response
        .text()
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

/// Writes or deletes these keys over two connections, and retries until every operation is acknowledged.
fn operate(cluster: &Cluster, numbers: &[usize], operation: &(dyn Fn(usize) -> String + Sync)) {
    let batches: Vec<&[usize]> = numbers.chunks(BATCH).collect();
    std::thread::scope(|scope| {
        for worker in 0..2 {
            let batches = &batches;
            scope.spawn(move || {
                let mut connection = cluster.connect(worker);
                for numbers in batches.iter().skip(worker).step_by(2) {
                    let mut left = numbers.to_vec();
                    // Requests may time out if the machine is busy with other tests.
                    for _ in 0..20 {
                        if left.is_empty() {
                            break;
                        }
                        let results = batch(&mut connection, left.iter().map(|number| operation(*number)));
                        let failed = left.iter().zip(results).filter(|(_, result)| result["status"] != 204);
                        left = failed.map(|(number, _)| *number).collect();
                    }
                    assert_eq!(left, [0; 0]);
                }
            });
        }
    });
}

fn put(number: usize) -> String {
    format!(r#"{{"op":"put","bucket":"b","key":"k{number}","text":"value of {number}"}}"#)
}

fn delete(number: usize) -> String {
    format!(r#"{{"op":"delete","bucket":"b","key":"k{number}"}}"#)
}

/// Copies a data directory so that its node cannot notice.
pub(crate) fn copy_directory(from: &Path, to: &Path) {
    copy_files(from, to);
    crate::support::forget_home(to);
}

pub(crate) fn copy_files(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_files(&entry.path(), &to);
        } else {
            fs::copy(entry.path(), to).unwrap();
        }
    }
}

/// The keys that a node lists from its own copy.
fn listed(cluster: &Cluster, node: usize) -> BTreeSet<String> {
    let mut connection = cluster.connect(node);
    let (mut keys, mut start) = (BTreeSet::new(), String::new());
    loop {
        let path = format!("/v1/kv/b?r=1&limit=1000&start={start}");
        let mut ask = || connection.request("GET", &path, &[], b"").unwrap();
        let mut page = ask();
        // A node that was ready begins to recover when it hears of its later disk.
        eventually("a page", || {
            if page.status == 503 {
                page = ask();
            }
            page.status != 503
        });
        assert_eq!(page.status, 200, "{}", page.text());
        let page = page.json();
        let found = page["keys"].as_array().unwrap().iter();
        keys.extend(found.map(|key| key.as_str().unwrap().to_owned()));
        match page["next"].as_str() {
            Some(next) => start = next.to_owned(),
            None => return keys,
        }
    }
}

/// Checks that each node's own copy has exactly these keys, with their values.
fn check(cluster: &Cluster, numbers: impl Iterator<Item = usize> + Clone) {
    let expected: BTreeSet<String> = numbers.clone().map(|number| format!("k{number}")).collect();
    for node in 0..3 {
        let listed = listed(cluster, node);
        assert!(
            listed == expected,
            "node {node}: {} keys, {} expected",
            listed.len(),
            expected.len()
        );
        let mut connection = cluster.connect(node);
        for number in numbers.clone().step_by(97) {
            let read = connection
                .request("GET", &format!("/v1/kv/b/k{number}?r=1"), &[], b"")
                .unwrap();
            assert_eq!((read.status, read.text()), (200, format!("value of {number}")));
        }
    }
}

/// Waits until a node has told its peers of a write on its disk. It does so once a second, with the hashes of its clocks.
fn await_report_of_disk(cluster: &Cluster, node: usize) {
    eventually("a write on all disks", || {
        cluster.put(node, "/v1/kv/other/k?w=all", b"v").status == 204
    });
    let sent = || cluster.metric(node, r#"annulus_link_bytes_sent_total{kind="ClockHashes"}"#);
    // A report is counted when it is queued. By the next one, it has left.
    for _ in 0..2 {
        let before = sent();
        eventually("a report", || sent() > before);
    }
}

#[test]
fn restoring_an_old_directory_brings_no_deleted_key_back() {
    let keys = keys();
    let mut cluster = Cluster::start(3);
    let directory = Path::new(&cluster.flag(2, "--data-dir")).to_owned();
    let backup = cluster.path().join("yesterday");
    let all: Vec<usize> = (0..keys).collect();
    let (yesterday, today) = all.split_at(keys * 3 / 4);
    operate(&cluster, yesterday, &put);
    cluster.signal(2, "TERM");
    cluster.await_exit(2);
    copy_directory(&directory, &backup);
    cluster.restart(2);
    operate(&cluster, today, &put);
    await_report_of_disk(&cluster, 2);
    cluster.kill(2);
    let deleted: Vec<usize> = (0..keys).step_by(2).collect();
    operate(&cluster, &deleted, &delete);

    fs::remove_dir_all(&directory).unwrap();
    copy_directory(&backup, &directory);
    let started = Instant::now();
    cluster.restart(2);
    // If its peers are slow, the node is ready before it hears them.
    eventually("the warning", || cluster.log(2).contains("has seen a later state"));
    cluster.await_ready(2);
    let ready_in = started.elapsed();
    check(&cluster, (0..keys).filter(|number| number % 2 == 1));
    println!("{keys} keys: recovered in {ready_in:?}");
    // On an idle machine, the default number of keys takes at most ten seconds. A busy machine gets more time.
    assert!(ready_in < Duration::from_secs(60), "{ready_in:?}");
}

#[test]
fn nodes_that_are_restored_from_backups_of_different_times_end_like_the_newest() {
    let mut cluster = Cluster::start(3);
    let backup = |cluster: &Cluster, node: usize| cluster.path().join(format!("backup-{node}"));
    let all: Vec<usize> = (0..400).collect();
    operate(&cluster, &all, &put);
    for (node, deleted) in all.chunks(100).take(3).enumerate() {
        operate(&cluster, deleted, &delete);
        eventually("the deletes", || listed(&cluster, node).len() == 300 - 100 * node);
        cluster.signal(node, "TERM");
        cluster.await_exit(node);
        copy_directory(Path::new(&cluster.flag(node, "--data-dir")), &backup(&cluster, node));
        cluster.restart(node);
    }
    operate(&cluster, &[400], &put);
    (0..3).for_each(|node| cluster.kill(node));
    for node in 0..3 {
        let directory = Path::new(&cluster.flag(node, "--data-dir")).to_owned();
        fs::remove_dir_all(&directory).unwrap();
        copy_directory(&backup(&cluster, node), &directory);
    }
    (0..3).for_each(|node| cluster.launch(node));
    (0..3).for_each(|node| cluster.await_ready(node));
    let left: BTreeSet<String> = (300..400).map(|number| format!("k{number}")).collect();
    eventually("all nodes to have the newest backup", || {
        (0..3).all(|node| listed(&cluster, node) == left)
    });
}

#[test]
fn restored_nodes_lose_no_write_to_a_node_that_has_closed_their_later_incarnations() {
    let mut cluster = Cluster::start(3);
    let backup = |cluster: &Cluster, node: usize| cluster.path().join(format!("backup-{node}"));
    let directory = |cluster: &Cluster, node: usize| PathBuf::from(cluster.flag(node, "--data-dir"));
    let all: Vec<usize> = (0..30).collect();
    (0..3).for_each(|node| cluster.kill(node));
    (0..2).for_each(|node| copy_directory(&directory(&cluster, node), &backup(&cluster, node)));
    // A node that starts alone takes an incarnation far ahead of its clock.
    cluster.launch(0);
    eventually("a write", || {
        let written = cluster.try_request(0, "PUT", "/v1/kv/alone/k?w=1&sloppy=true", &[], b"");
        written.is_ok_and(|written| written.status == 204)
    });
    (1..3).for_each(|node| cluster.restart(node));
    cluster.await_ready(0);
    operate(&cluster, &all, &delete);
    let closed = |cluster: &Cluster| cluster.metric(2, "annulus_incarnations_closed_total");
    let before = closed(&cluster);
    cluster.kill(0);
    cluster.restart(0);
    eventually("the ballot", || closed(&cluster) > before);

    (0..3).for_each(|node| cluster.kill(node));
    for node in 0..2 {
        fs::remove_dir_all(directory(&cluster, node)).unwrap();
        copy_directory(&backup(&cluster, node), &directory(&cluster, node));
        cluster.launch(node);
    }
    (0..2).for_each(|node| cluster.await_ready(node));
    operate(&cluster, &all, &|key| put(key).replace('}', r#","sloppy":true}"#));
    cluster.restart(2);
    eventually("all nodes to have the writes", || {
        (0..3).all(|node| {
            cluster.await_ready(node);
            listed(&cluster, node).len() == all.len()
        })
    });
}

#[test]
fn a_node_with_an_emptied_directory_recovers_before_it_serves() {
    let mut cluster = Cluster::start(3);
    let directory = Path::new(&cluster.flag(1, "--data-dir")).to_owned();
    let numbers: Vec<usize> = (0..5000).collect();
    operate(&cluster, &numbers, &put);
    cluster.kill(1);
    fs::remove_dir_all(&directory).unwrap();
    cluster.restart(1);
    check(&cluster, 0..5000);
    assert_eq!(cluster.metric(1, "annulus_partitions_recovering"), 0.0);
}
