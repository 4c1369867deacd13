//! A node whose data is not in memory, on a disk that is slow or hangs. `slow_disk.c` plays the disk.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use crate::support::{Cluster, eventually};

fn path(number: u32) -> String {
    format!("/v1/kv/b/{number}?timeout=60s")
}

/// A node that has the keys 0 to 19 only on a disk whose reads take this long, and the file that controls that disk.
fn on_slow_disk(http_threads: &str, micros: usize) -> (Cluster, PathBuf) {
    let mut cluster = Cluster::start_with(1, &["--scrub-rate", "0", "--partitions", "8"]);
    // After a start, the node reads the first few kilobytes of each partition. These keys fill them.
    for number in 100..200 {
        assert_eq!(cluster.put(0, &path(number), &[0; 10_000]).status, 204);
    }
    (0..20).for_each(|number| assert_eq!(cluster.put(0, &path(number), b"old").status, 204));
    let (library, control) = (cluster.path().join("slow_disk.so"), cluster.path().join("delay"));
    let mut compiler = Command::new("cc");
    compiler
        .args(["-shared", "-fPIC", "-Wall", "-Werror", "-o"])
        .arg(&library);
    let compiled = compiler
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/slow_disk.c"))
        .status();
    assert!(compiled.unwrap().success());
    fs::write(&control, vec![0; micros]).unwrap();
    cluster.kill(0);
    cluster.set_flag(0, "--http-threads", http_threads);
    cluster.launch_with(0, &[("LD_PRELOAD", &library), ("SLOW_DISK", &control)]);
    cluster.await_ready(0);
    (cluster, control)
}

#[test]
fn a_node_serves_what_is_in_memory_while_reads_hang() {
    let (cluster, control) = on_slow_disk("0", 1000);
    let one_millisecond = || fs::write(&control, [0; 1000]).unwrap();
    (0..10).for_each(|number| assert_eq!(cluster.get(0, &path(number)).text(), "old"));

    fs::remove_file(&control).unwrap();
    std::thread::scope(|threads| {
        let cluster = &cluster;
        let read = threads.spawn(move || cluster.get(0, &path(10)).text());
        let write = threads.spawn(move || cluster.put(0, &path(11), b"new").status);
        eventually("both requests wait", || {
            cluster.metric(0, "annulus_waiting_for_disk") == 2.0
        });
        assert_eq!(cluster.put(0, &path(1), b"new").status, 204);
        assert_eq!(cluster.get(0, &path(1)).text(), "new");
        let hasty = cluster.put(0, "/v1/kv/b/12?timeout=50ms", b"never");
        assert_eq!((hasty.status, hasty.json()["outcome"].as_str()), (503, Some("none")));
        one_millisecond();
        assert_eq!((read.join().unwrap(), write.join().unwrap()), ("old".to_owned(), 204));
    });
    assert_eq!(
        [11, 12].map(|number| cluster.get(0, &path(number)).text()),
        ["new", "old"]
    );
}

/// The disk has been fast so far, so the node's own thread reads from it.
#[test]
fn requests_end_at_their_timeout_while_the_thread_of_the_node_hangs() {
    let (cluster, control) = on_slow_disk("1", 0);
    fs::remove_file(&control).unwrap();
    let read = cluster.get(0, "/v1/kv/b/10?timeout=200ms");
    let write = cluster.put(0, "/v1/kv/b/11?timeout=200ms", b"never");
    for response in [read, write] {
        assert_eq!(
            (response.status, response.json()["outcome"].as_str()),
            (504, Some("none"))
        );
    }
    std::thread::scope(|threads| {
        let health = threads.spawn(|| cluster.get(0, "/health").status);
        assert_eq!(cluster.get(0, "/v1/kv/b/1?timeout=200ms").status, 504);
        assert!(!health.is_finished(), "a node that hangs must not look alive");
        fs::write(&control, []).unwrap();
        assert_eq!(health.join().unwrap(), 200);
    });
    assert_eq!(cluster.get(0, &path(11)).text(), "old");
}
