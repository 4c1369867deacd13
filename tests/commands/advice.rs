//! Runs each command that the overview advises, in the situation in which it does so.

use std::time::Duration;

use super::succeeds;
use crate::support::{Cluster, eventually};

/// Waits for this kind of trouble. Returns the commands of its advice, without `annulus`.
fn advice(cluster: &Cluster, kind: &str) -> Vec<String> {
    let mut found = None;
    eventually(kind, || {
        found = trouble(cluster, kind);
        found.is_some()
    });
    let quoted = found.as_ref().unwrap().split('`').skip(1).step_by(2);
    quoted
        .filter_map(|text| Some(text.strip_prefix("annulus ")?.to_owned()))
        .collect()
}

fn trouble(cluster: &Cluster, kind: &str) -> Option<String> {
    let overview = cluster.get(0, "/v1/overview").json();
    let item = overview["attention"]
        .as_array()?
        .iter()
        .find(|item| item["kind"] == kind)?;
    Some(item["advice"].as_str()?.to_owned())
}

/// Runs a command with its placeholders filled in, and waits until the trouble is over.
#[track_caller]
fn follow(cluster: &Cluster, kind: &str, command: &str, names: &[(&str, &str)]) {
    let command = names.iter().fold(command.to_owned(), |command, (name, value)| {
        command.replace(name, value)
    });
    let options = if command.starts_with("ring") {
        " --yes --wait"
    } else {
        ""
    };
    succeeds(cluster, &(command + options));
    eventually(&format!("the end of {kind}"), || trouble(cluster, kind).is_none());
}

#[test]
fn a_node_or_a_machine_that_is_down() {
    for (kind, choice) in [
        ("node-down", 0),
        ("node-down", 1),
        ("machine-down", 0),
        ("machine-down", 1),
    ] {
        let is_machine = kind == "machine-down";
        let mut cluster = Cluster::start_with(if is_machine { 5 } else { 3 }, &["--partitions", "16"]);
        if is_machine {
            succeeds(&cluster, "ring set n4 n5 --machine old --yes --wait");
        }
        let lost = if is_machine { 3..5 } else { 2..3 };
        for node in lost {
            cluster.kill(node);
            cluster.join_with(&["--machine", "new"]);
        }
        let new = if is_machine { "new" } else { "n4" };
        follow(&cluster, kind, &advice(&cluster, kind)[choice], &[("NEW", new)]);
        if (is_machine, choice) == (false, 1) {
            assert!(succeeds(&cluster, "status").contains("16 of 48 copies are missing"));
            follow(
                &cluster,
                "too-few-nodes",
                &advice(&cluster, "too-few-nodes")[0],
                &[("NAME", "n4")],
            );
        }
    }
}

#[test]
fn most_nodes_are_down() {
    let mut cluster = Cluster::start_with(3, &["--partitions", "16"]);
    succeeds(&cluster, "bucket declare locks --consistency strong");
    succeeds(&cluster, "put locks k v");
    [1, 2].into_iter().for_each(|node| cluster.kill(node));
    eventually("both to be down", || {
        succeeds(&cluster, "status").matches(" down ").count() >= 2
    });
    let recover = advice(&cluster, "node-down").remove(0);
    let plan = succeeds(&cluster, &format!("{recover} --yes"));
    assert!(plan.contains("keys of bucket locks lose their majority"), "{plan}");
    follow(&cluster, "groups-closed", &advice(&cluster, "groups-closed")[0], &[]);
    eventually("the recovery", || trouble(&cluster, "node-down").is_none());
    succeeds(&cluster, "put locks k w");
}

#[test]
fn most_owners_are_empty() {
    let mut cluster = Cluster::start_with(3, &["--partitions", "16"]);
    succeeds(&cluster, "put b k v --w 3");
    for node in [1, 2] {
        cluster.kill(node);
        std::fs::remove_dir_all(cluster.flag(node, "--data-dir")).unwrap();
        cluster.remove_flag(node, "--bootstrap-expect");
    }
    [1, 2].into_iter().for_each(|node| cluster.launch(node));
    let command = advice(&cluster, "owners-empty").remove(0);
    assert_eq!(cluster.get(0, "/v1/kv/b/k").status, 503);
    follow(&cluster, "owners-empty", &command, &[]);
    eventually("the refill", || cluster.get(1, "/v1/kv/b/k?r=3").status == 200);
}

#[test]
fn a_node_outside_the_ring() {
    let mut cluster = Cluster::start_with(1, &["--partitions", "16"]);
    cluster.join();
    follow(
        &cluster,
        "node-outside",
        &advice(&cluster, "node-outside")[0],
        &[("NAME", "n2")],
    );
}

#[test]
fn buckets_with_few_copies() {
    let cluster = Cluster::start_with(3, &["--partitions", "16"]);
    for (kind, n) in [("single-copy", 1), ("few-copies", 2)] {
        succeeds(&cluster, &format!("bucket declare b{n} --n {n} --wait"));
        succeeds(&cluster, &format!("put b{n} k v"));
        let command = advice(&cluster, kind).remove(0) + " --wait";
        follow(&cluster, kind, &command, &[("BUCKET", &format!("b{n}"))]);
    }

    let cluster = Cluster::start_with(3, &["--partitions", "16", "--replicas", "1"]);
    succeeds(&cluster, "put b k v");
    assert!(succeeds(&cluster, "status").contains("each key has only one copy"));
    let command = advice(&cluster, "single-copy").remove(0).replace("BUCKET", "b");
    succeeds(&cluster, &command.replace("REGION=COPIES", "default=3 --wait"));
    assert_eq!(cluster.get(0, "/v1/kv/b/k?r=3").text(), "v");
}

#[test]
fn a_bucket_whose_keys_were_left_out() {
    let (source, standby) = (Cluster::start(1), Cluster::start(1));
    succeeds(&source, "bucket declare locks --consistency strong");
    succeeds(
        &standby,
        &format!("link add dr --all --standby --from {}", source.http(0)),
    );
    eventually("the declaration", || {
        standby.get(0, "/v1/buckets/locks").json()["consistency"] == "strong"
    });
    succeeds(&standby, "link promote dr --force");
    follow(&standby, "keys-left-out", &advice(&standby, "keys-left-out")[0], &[]);
}

#[test]
fn a_backup_that_has_stopped() {
    let cluster = Cluster::start(1);
    assert!(cluster.put(0, "/v1/backup", br#"{"id":"0a1b2c3d","tokens":{}}"#).status < 300);
    std::thread::sleep(Duration::from_secs(58));
    follow(&cluster, "backup-stopped", &advice(&cluster, "backup-stopped")[1], &[]);
}
