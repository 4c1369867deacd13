//! Full and missing disks: what clients, load balancers and alerts see.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::support::{Cluster, eventually, run};

/// More than any disk has, so the node counts as full.
const TOO_MUCH: &str = "1000000TiB";

#[test]
fn a_node_with_a_full_disk_serves_all_requests_and_tells_its_operator() {
    let mut cluster = Cluster::start_with(3, &["--min-free-bytes", "1MiB"]);
    assert_eq!(cluster.put(0, "/v1/kv/b/deleted", b"v").status, 204);
    let check = ["status", "--check", "--url", &cluster.urls()].map(str::to_owned);
    let status = || run(&check.each_ref().map(String::as_str));
    assert!(status().status.success());
    cluster.kill(0);
    cluster.set_flag(0, "--min-free-bytes", TOO_MUCH);
    cluster.restart(0);
    eventually("the node sees that its disk is full", || {
        cluster.metric(0, "annulus_disk_full") == 1.0
    });
    for key in 0..60 {
        let path = format!("/v1/kv/b/{key}");
        assert_eq!(cluster.put(0, &path, b"v").status, 204);
        assert_eq!(cluster.get(0, &path).body, b"v");
    }
    assert_eq!(cluster.request(0, "DELETE", "/v1/kv/b/deleted", &[], b"").status, 204);
    assert_eq!(cluster.get(1, "/v1/kv/b/deleted").status, 404);
    let ready = cluster.get(0, "/ready");
    assert_eq!(ready.status, 200);
    assert!(ready.text().contains("The disk is full"), "{}", ready.text());
    assert!(cluster.metric(0, "annulus_disk_free_bytes") < cluster.metric(0, "annulus_disk_min_free_bytes"));
    let found = status();
    assert_eq!(found.status.code(), Some(1));
    let text = String::from_utf8(found.stdout).unwrap();
    assert!(text.contains("n1 stores no new values"), "{text}");

    cluster.kill(0);
    cluster.set_flag(0, "--min-free-bytes", "1MiB");
    cluster.restart(0);
    eventually("the node has copied what it missed", || {
        let read = |key| cluster.get(0, &format!("/v1/kv/b/{key}?r=1&sloppy=false")).status == 200;
        (0..60).all(read)
    });
    eventually("all is well", || status().status.success());
}

/// Runs this test again on a small file system of its own, and returns its path there. Returns `None` in the first run, and if the system
/// allows no mounts.
fn on_small_disk(test: &str) -> Option<PathBuf> {
    const DISK: &str = "ANNULUS_TEST_DISK";
    const MOUNT: &str = r#"mount -t tmpfs -o size=200m,nr_inodes=1000 annulus-test "$0" && exec "$@""#;
    if let Some(disk) = std::env::var_os(DISK) {
        return Some(disk.into());
    }
    let disk = tempfile::tempdir().unwrap();
    let run = |namespaces: &[&str], command: &[&str]| {
        let mut unshare = Command::new("unshare");
        unshare.args(namespaces).args(["sh", "-c", MOUNT]).arg(disk.path());
        unshare.args(command).env(DISK, disk.path()).status()
    };
    let ways = [&["--mount"][..], &["--user", "--map-root-user", "--mount"]];
    let works = |way: &&&[&str]| run(way, &["true"]).is_ok_and(|status| status.success());
    match ways.iter().find(works) {
        Some(way) => {
            let program = std::env::current_exe().unwrap();
            let again = run(way, &[program.to_str().unwrap(), "--exact", test, "--nocapture"]);
            assert!(again.unwrap().success());
        }
        None => eprintln!("{test} was skipped: it needs root or user namespaces, to mount a small file system"),
    }
    None
}

fn take_all_space(disk: &Path) {
    let mut file = File::create(disk.join("filler")).unwrap();
    for size in [1 << 20, 1 << 12] {
        while file.write_all(&vec![0; size]).is_ok() {}
    }
}

fn take_all_inodes(disk: &Path) {
    let filler = disk.join("filler");
    fs::create_dir(&filler).unwrap();
    let has_more = (0..10_000).all(|number| File::create(filler.join(number.to_string())).is_ok());
    assert!(!has_more);
}

#[test]
fn a_node_restarts_on_a_full_disk_and_serves_reads_and_deletes() {
    let Some(disk) = on_small_disk("disks::a_node_restarts_on_a_full_disk_and_serves_reads_and_deletes") else {
        return;
    };
    for take_all in [take_all_space, take_all_inodes] {
        let directory = tempfile::tempdir_in(&disk).unwrap();
        let mut cluster = Cluster::start_in(directory, 1, &["--min-free-bytes", "8MiB"]);
        for key in 0..10 {
            assert_eq!(cluster.put(0, &format!("/v1/kv/b/{key}"), b"v").status, 204);
        }
        take_all(&disk);
        for start in 0..3 {
            // The node may have looked while the disk was filling.
            eventually("the node sees that its disk is full", || {
                cluster.get(0, "/ready").text().contains("too few free inodes")
            });
            assert_eq!(cluster.metric(0, "annulus_disk_full"), 1.0);
            let path = format!("/v1/kv/b/{start}");
            assert_eq!(cluster.get(0, &path).body, b"v");
            assert_eq!(cluster.request(0, "DELETE", &path, &[], b"").status, 204);
            assert_eq!(cluster.get(0, &path).status, 404);
            assert_eq!(cluster.put(0, "/v1/kv/b/new", b"v").status, 503);
            let ready = cluster.get(0, "/ready").text();
            assert!(ready.contains("too few free inodes"), "{ready}");
            assert_eq!(cluster.metric(0, "annulus_data_directory_opened_total"), 1.0);
            if start == 0 {
                cluster.signal(0, "TERM");
                assert_eq!(cluster.await_exit(0), Some(0));
            } else {
                cluster.kill(0);
            }
            cluster.restart(0);
        }
        let filler = disk.join("filler");
        fs::remove_file(&filler)
            .or_else(|_| fs::remove_dir_all(&filler))
            .unwrap();
        eventually("the node stores values again", || {
            cluster.put(0, "/v1/kv/b/new", b"v").status == 204
        });
    }
}

/// The metrics that have a value.
fn shown(cluster: &Cluster, node: usize) -> BTreeSet<String> {
    let text = cluster.get(node, "/metrics").text();
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    lines
        .filter_map(|line| Some(line.split(['{', ' ']).next()?.to_owned()))
        .collect()
}

/// The metrics in the table of alerts.
fn alerts() -> BTreeSet<String> {
    let monitoring = include_str!("../docs/monitoring.md");
    let (_, table) = monitoring.split_once("\n## Alerts\n").unwrap();
    let (table, _) = table.split_once("\n## ").unwrap();
    let conditions = table.lines().filter_map(|line| line.strip_prefix("| `"));
    let names = conditions.flat_map(|line| line.split(|c: char| !c.is_alphanumeric() && c != '_'));
    names
        .filter(|name| name.starts_with("annulus_"))
        .map(str::to_owned)
        .collect()
}

#[test]
fn no_metric_vanishes_while_a_node_does_not_serve() {
    let mut cluster = Cluster::start(2);
    let alerts = alerts();
    assert!(alerts.len() > 8, "{alerts:?}");
    assert_eq!(cluster.put(0, "/v1/kv/b/k", b"v").status, 204);
    eventually("the node knows its peer", || shown(&cluster, 0).is_superset(&alerts));
    let healthy = shown(&cluster, 0);

    let data = cluster.flag(0, "--data-dir");
    let away = format!("{data}-away");
    fs::rename(&data, &away).unwrap();
    eventually("the node notices that its disk is gone", || {
        cluster.get(0, "/ready").status == 503
    });
    assert_eq!(cluster.metric(0, "annulus_ready"), 0.0);
    let missing: Vec<String> = healthy.difference(&shown(&cluster, 0)).cloned().collect();
    assert_eq!(missing, [""; 0], "after the disk has failed");
    fs::rename(&away, &data).unwrap();
    cluster.await_ready(0);
    assert_eq!(cluster.metric(0, "annulus_ready"), 1.0);
    assert!(cluster.metric(0, "annulus_writes_total") + cluster.metric(1, "annulus_writes_total") >= 1.0);

    cluster.kill(0);
    cluster.kill(1);
    fs::remove_dir_all(&data).unwrap();
    cluster.launch(0);
    eventually("the node waits for its cluster", || {
        cluster
            .try_request(0, "GET", "/ready", &[], b"")
            .is_ok_and(|ready| ready.status == 503)
    });
    let of_peers = |name: &&String| name.starts_with("annulus_replication_") || name.starts_with("annulus_peer_");
    let found = shown(&cluster, 0);
    let missing = alerts.difference(&found).filter(|name| !of_peers(name));
    assert_eq!(
        missing.cloned().collect::<Vec<_>>(),
        [""; 0],
        "before there is a cluster"
    );
}
