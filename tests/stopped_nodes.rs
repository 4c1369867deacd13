//! `annulus export --data-dir`: archives from the data directories of stopped nodes.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::process::Output;

use crate::support::{Cluster, run};

fn directory(cluster: &Cluster, node: usize) -> PathBuf {
    cluster.flag(node, "--data-dir").into()
}

fn stop_all(cluster: &mut Cluster, running: impl Iterator<Item = usize>) {
    let running: Vec<usize> = running.collect();
    running.iter().for_each(|&node| cluster.signal(node, "TERM"));
    running.iter().for_each(|&node| _ = cluster.await_exit(node));
}

/// Exports these directories, and returns the result and the keys in the archive.
fn export(directories: &[PathBuf]) -> (Output, BTreeSet<String>) {
    let folder = tempfile::tempdir().unwrap();
    let archive = folder.path().join("archive");
    let mut arguments = vec!["export", archive.to_str().unwrap(), "--archive"];
    for directory in directories {
        arguments.extend(["--data-dir", directory.to_str().unwrap()]);
    }
    let exported = run(&arguments);
    let lines = fs::read_to_string(&archive).unwrap_or_default();
    let keys = lines.lines().filter_map(|line| {
        let line: serde_json::Value = serde_json::from_str(line).unwrap();
        Some(line["key"].as_str()?.to_owned())
    });
    let keys = keys.collect();
    assert!(fs::read_dir(folder.path()).unwrap().count() <= 1, "copies are left");
    (exported, keys)
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn deletes_and_hints_count_as_in_a_running_cluster() {
    let mut cluster = Cluster::start(4);
    let path = |key: &str| format!("/v1/kv/b/{key}");
    let names = |prefix: &str| -> BTreeSet<String> { (0..30).map(|number| format!("{prefix}{number}")).collect() };
    for key in names("old") {
        assert_eq!(cluster.put(0, &format!("{}?w=all", path(&key)), b"v").status, 204);
    }
    cluster.kill(3);
    for key in names("old") {
        assert!(cluster.request(0, "DELETE", &path(&key), &[], b"").status < 300);
    }
    for key in names("new") {
        assert_eq!(
            cluster
                .put(0, &format!("{}?w=all&sloppy=true", path(&key)), b"v")
                .status,
            204
        );
    }
    stop_all(&mut cluster, 0..3);
    let all: Vec<PathBuf> = (0..4).map(|node| directory(&cluster, node)).collect();
    let (exported, keys) = export(&all);
    assert_eq!((stderr(&exported).as_str(), keys), ("", names("new")));
    // Each key has three owners. Of keys that this node does not own, it has hints for the node that was down.
    let (exported, keys) = export(&all[..1]);
    assert!(
        stderr(&exported).contains("no directory of n2, n3, n4"),
        "{}",
        stderr(&exported)
    );
    assert_eq!(keys, names("new"));
}

#[test]
fn directories_that_cannot_be_read_are_refused_with_the_cause() {
    let (mut cluster, mut other) = (Cluster::start(1), Cluster::start(1));
    let (own, others) = (directory(&cluster, 0), directory(&other, 0));
    let refused = |directories: &[PathBuf], why: &str| {
        let (exported, _) = export(directories);
        assert_eq!(exported.status.code(), Some(1));
        let message = stderr(&exported);
        assert!(
            message.contains(why) && message.contains("no archive was written"),
            "{message}"
        );
    };
    refused(
        std::slice::from_ref(&own),
        &format!("in use by process {}", cluster.pid(0)),
    );
    stop_all(&mut cluster, 0..1);
    stop_all(&mut other, 0..1);
    refused(&[own.clone(), others.clone()], "belongs to cluster");
    refused(&[own.join("missing")], "is no data directory");
    refused(&[own.parent().unwrap().to_owned()], "is no data directory");
    let identity = fs::read_to_string(others.join("identity")).unwrap();
    fs::write(others.join("identity"), identity.replace("format 7", "format 9")).unwrap();
    refused(std::slice::from_ref(&others), "has format 9");
    fs::write(others.join("identity"), &identity).unwrap();
    fs::remove_dir_all(others.join("engine-append")).unwrap();
    refused(&[others], "has no data");
    assert!(export(&[own]).0.status.success());
}

#[test]
fn a_directory_with_a_damaged_engine_can_be_left_out() {
    let mut cluster = Cluster::start(3);
    assert_eq!(
        cluster
            .put(0, "/v1/kv/b/k?w=all", b"a value that is easy to find")
            .status,
        204
    );
    // Later batches say that this value was synced. Without them, the damage would look like a write that a power loss has cut short.
    for later in 0..3 {
        assert_eq!(
            cluster.put(0, &format!("/v1/kv/b/later{later}?w=all"), b"v").status,
            204
        );
    }
    stop_all(&mut cluster, 0..3);
    let all: Vec<PathBuf> = (0..3).map(|node| directory(&cluster, node)).collect();
    let segment = all[0].join("engine-append/0.segment");
    let mut bytes = fs::read(&segment).unwrap();
    let sought = b"a value that is easy";
    let at = bytes.windows(sought.len()).position(|found| found == sought).unwrap();
    bytes[at] ^= 1;
    fs::write(&segment, bytes).unwrap();
    let (exported, _) = export(&all);
    let message = stderr(&exported);
    assert_eq!(exported.status.code(), Some(1), "{message}");
    assert!(
        message.contains("damaged") && message.contains("Leave this directory out"),
        "{message}"
    );
    let (exported, keys) = export(&all[1..]);
    let written = ["k", "later0", "later1", "later2"].map(str::to_owned);
    assert_eq!((exported.status.code(), keys), (Some(0), BTreeSet::from(written)));
}

/// The copies of the engines' files would contain themselves.
#[test]
fn an_archive_inside_of_an_exported_directory_is_refused() {
    let mut cluster = Cluster::start(1);
    stop_all(&mut cluster, 0..1);
    let directory = directory(&cluster, 0);
    let archive = directory.join("engine-append/archive");
    let arguments = [archive.to_str().unwrap(), "--data-dir", directory.to_str().unwrap()];
    let refused = run(&[&["export", "--archive"], &arguments[..]].concat());
    assert!(
        stderr(&refused).contains("choose a file outside of it"),
        "{}",
        stderr(&refused)
    );
}
