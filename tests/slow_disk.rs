//! A node whose data is not in memory, on a disk that is slow or hangs. `slow_disk.c` plays the disk.

use std::fs;
use std::process::Command;

use crate::support::{Cluster, eventually};

#[test]
fn a_node_serves_what_is_in_memory_while_reads_hang() {
    let mut cluster = Cluster::start_with(1, &["--scrub-rate", "0", "--partitions", "8"]);
    let path = |number: u32| format!("/v1/kv/b/{number}?timeout=60s");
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
    let one_millisecond = || fs::write(&control, [0; 1000]).unwrap();
    one_millisecond();
    cluster.kill(0);
    cluster.launch_with(0, &[("LD_PRELOAD", &library), ("SLOW_DISK", &control)]);
    cluster.await_ready(0);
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
