//! Runs the commands of `docs/first-year.md` under load.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fs, thread};

use crate::support::{Cluster, Connection, eventually, run};

/// Clients that write new carts and count visits, at any node of either cluster that takes the write.
#[derive(Default)]
struct Load {
    nodes: Mutex<Vec<String>>,
    is_over: AtomicBool,
    carts: Mutex<BTreeSet<String>>,
    visits: AtomicU64,
    /// Increments that were not acknowledged, but may count.
    doubtful_visits: AtomicU64,
}

impl Load {
    fn run(&self) {
        for round in (0..).take_while(|_| !self.is_over.load(Relaxed)) {
            thread::sleep(Duration::from_millis(10));
            let nodes = self.nodes.lock().unwrap().clone();
            let Ok(mut node) = Connection::open(&nodes[round % nodes.len()]) else {
                continue;
            };
            let mut status =
                |method, path: &str, body| node.request(method, path, &[], body).map_or(0, |answer| answer.status);
            let key = format!("k{round}");
            if status("PUT", &format!("/v1/kv/carts/{key}?timeout=1s"), &b"bread"[..]) == 204 {
                self.carts.lock().unwrap().insert(key);
            }
            match status("POST", "/v1/kv/visits/all?op=increment&timeout=1s", b"") {
                204 => _ = self.visits.fetch_add(1, Relaxed),
                409 => {}
                _ => _ = self.doubtful_visits.fetch_add(1, Relaxed),
            }
        }
    }

    fn await_writes(&self) {
        let before = self.visits.load(Relaxed);
        eventually("writes to be acknowledged", || self.visits.load(Relaxed) >= before + 10);
    }
}

/// Runs the commands of one section of the page.
fn follow_section(title: &str, primary: &[String], standby: &Cluster) {
    let page = fs::read_to_string("docs/first-year.md").unwrap();
    let section = page.split("\n## ").find(|section| section.starts_with(title)).unwrap();
    for command in section.lines().filter_map(|line| line.strip_prefix("    annulus ")) {
        let url = if command.contains("--url") {
            ""
        } else {
            " --url $PRIMARY"
        };
        let command = format!("{command}{url}")
            .replace("$PRIMARY", &primary.join(","))
            .replace("$STANDBY", &standby.urls());
        let output = run(&command.split(' ').collect::<Vec<_>>());
        assert!(
            output.status.success(),
            "annulus {command}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
    }
}

fn keys_of(cluster: &Cluster, bucket: &str) -> BTreeSet<String> {
    cluster
        .command(&format!("list {bucket} --all"))
        .lines()
        .map(str::to_owned)
        .collect()
}

#[test]
fn no_acknowledged_write_is_lost_in_the_first_year() {
    let (mut primary, standby) = (Cluster::start(3), Cluster::start(1));
    let addresses = |cluster: &Cluster, nodes: std::ops::Range<usize>| -> Vec<String> {
        nodes.map(|node| cluster.http(node).to_owned()).collect()
    };
    let eu = addresses(&primary, 0..3);
    follow_section("Three nodes", &eu, &standby);
    let load = Arc::new(Load {
        nodes: eu.clone().into(),
        ..Load::default()
    });
    let clients = thread::spawn({
        let load = Arc::clone(&load);
        move || load.run()
    });
    let live_through = |title, nodes: &[String]| {
        follow_section(title, nodes, &standby);
        load.await_writes();
    };
    load.await_writes();
    live_through("A third copy", &eu);
    (0..3).for_each(|_| _ = primary.join_with(&["--region", "us"]));
    live_through("A second region", &eu);
    let (all, us) = (addresses(&primary, 0..6), addresses(&primary, 3..6));
    load.nodes.lock().unwrap().clone_from(&all);
    live_through("A standby", &all);
    load.nodes.lock().unwrap().extend(addresses(&standby, 0..1));
    (0..3).for_each(|node| primary.kill(node));
    live_through("The first region is lost", &us);
    live_through("The switch", &us);
    load.is_over.store(true, Relaxed);
    clients.join().unwrap();

    let (written, stored) = (load.carts.lock().unwrap(), keys_of(&standby, "carts"));
    assert_eq!(written.difference(&stored).collect::<Vec<_>>(), Vec::<&String>::new());
    let (least, doubtful) = (load.visits.load(Relaxed), load.doubtful_visits.load(Relaxed));
    let visits: u64 = standby.get(0, "/v1/kv/visits/all").text().parse().unwrap();
    assert!(
        (least..=least + doubtful).contains(&visits),
        "{visits} visits; {least} were acknowledged, {doubtful} in doubt"
    );
}
