//! The client commands, with text and with JSON output.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use crate::support::{BINARY, Cluster, run};

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[test]
fn put_get_list_and_delete_work() {
    let cluster = Cluster::start(3);
    let urls = cluster.urls();
    let annulus = |arguments: &[&str]| run(&[arguments, &["--url", &urls]].concat());
    assert!(annulus(&["put", "b", "k", "value"]).status.success());
    let got = annulus(&["get", "b", "k"]);
    assert_eq!((got.status.code(), text(&got.stdout).trim_end()), (Some(0), "value"));
    assert!(text(&annulus(&["list", "b"]).stdout).contains('k'));
    let json = annulus(&["list", "b", "--json"]);
    assert!(
        serde_json::from_slice::<serde_json::Value>(&json.stdout).is_ok(),
        "{}",
        text(&json.stdout)
    );
    assert!(annulus(&["delete", "b", "k"]).status.success());
    let missing = annulus(&["get", "b", "k"]);
    assert_eq!(missing.status.code(), Some(4));
    assert!(!missing.stderr.is_empty());
    assert_eq!(annulus(&["get", "b", "k", "--json"]).status.code(), Some(4));
}

#[test]
fn buckets_are_declared_shown_and_deleted() {
    let cluster = Cluster::start(1);
    let urls = cluster.urls();
    let annulus = |arguments: &[&str]| run(&[&["bucket"], arguments, &["--url", &urls]].concat());
    let declared = annulus(&["declare", "visits", "--conflicts", "lww", "--ttl", "24h"]);
    assert!(declared.status.success(), "{}", text(&declared.stderr));
    for shown in [&["list"][..], &["get", "visits"]] {
        let shown = text(&annulus(shown).stdout);
        assert!(
            ["visits", "lww", "24h"].iter().all(|word| shown.contains(word)),
            "{shown}"
        );
    }
    assert_eq!(
        annulus(&["declare", "b", "--conflicts", "newest"]).status.code(),
        Some(2)
    );
    assert!(annulus(&["delete", "visits"]).status.success());
    assert!(text(&annulus(&["list"]).stdout).contains("no bucket is declared"));
}

#[test]
fn more_copies_than_machines_get_a_warning() {
    let cluster = Cluster::start(1);
    let urls = cluster.urls();
    let warning = |arguments: &[&str]| {
        let output = run(&[&["bucket"], arguments, &["--wait", "--url", &urls]].concat());
        assert!(output.status.success(), "{}", text(&output.stderr));
        text(&output.stderr).contains("the cluster has only one machine for 3 copies")
    };
    assert!(!warning(&["declare", "a", "--n", "1"]));
    assert!(warning(&["declare", "b", "--n", "3"]));
    assert!(warning(&["set", "a", "--reset", "n"]));
}

#[test]
fn counters_sets_and_maps_are_changed() {
    let cluster = Cluster::start(1);
    let urls = cluster.urls();
    let annulus = |arguments: &str| {
        let words: Vec<&str> = arguments.split_whitespace().chain(["--url", &urls]).collect();
        let output = run(&words);
        assert!(output.status.success(), "{arguments}: {}", text(&output.stderr));
        text(&output.stdout)
    };
    for kind in ["counter", "set", "map"] {
        annulus(&format!("bucket declare {kind} --conflicts {kind}"));
    }
    annulus("counter increment counter k");
    let added = annulus("counter increment counter k -3");
    assert!(added.contains("which is now -2"), "{added}");
    let added = annulus("counter increment counter other --json");
    assert!(added.contains(r#""count": 1"#), "{added}");
    assert_eq!(annulus("get counter k"), "-2");
    let limited = annulus("counter increment counter calls --ttl 1h");
    assert!(limited.contains("which is now 1 until 2"), "{limited}");
    annulus("set add set k red");
    annulus("set add set k blue");
    annulus("set remove set k red");
    assert_eq!(annulus("get set k"), r#"["blue"]"#);
    annulus("map set map k city Bonn");
    annulus("map set map k name Mia");
    annulus("map unset map k city");
    assert_eq!(annulus("get map k"), r#"{"name":"Mia"}"#);
    let refused = run(&["counter", "increment", "set", "k", "--url", &urls]);
    assert_eq!(refused.status.code(), Some(1));
}

#[test]
fn a_consumer_continues_where_it_has_stopped() {
    let cluster = Cluster::start(3);
    let urls = cluster.urls();
    let annulus = |arguments: &[&str]| run(&[arguments, &["--url", &urls]].concat());
    let changes = || text(&annulus(&["changes", "b", "--consumer", "printer"]).stdout);
    let unknown = annulus(&["changes", "b", "--consumer", "printer"]);
    assert_eq!(unknown.status.code(), Some(1));
    assert!(text(&unknown.stderr).contains("there is no consumer printer"));
    assert!(annulus(&["consumer", "set", "printer", "b"]).status.success());
    assert!(text(&annulus(&["consumer", "list"]).stdout).contains("not started"));
    assert!(annulus(&["put", "b", "one", "1"]).status.success());
    assert_eq!(changes(), "present state:\nput one\nchanges since then:\n");
    assert!(annulus(&["put", "b", "two", "2"]).status.success());
    assert_eq!(changes(), "put two\n");
    assert_eq!(changes(), "");
    assert!(text(&annulus(&["consumer", "show", "printer"]).stdout).contains("token: "));
    let shown = annulus(&["consumer", "show", "printer", "--json"]).stdout;
    let shown: serde_json::Value = serde_json::from_slice(&shown).unwrap();
    assert_eq!(
        (&shown[0]["consumer"], &shown[0]["bucket"]),
        (&"printer".into(), &"b".into())
    );
    assert_eq!(
        annulus(&["changes", "other", "--consumer", "printer"]).status.code(),
        Some(1)
    );
    assert!(annulus(&["consumer", "delete", "printer"]).status.success());
    assert!(text(&annulus(&["consumer", "list"]).stdout).contains("there are no consumers"));
}

#[test]
fn there_is_no_advice_in_a_single_region() {
    let cluster = Cluster::start(1);
    let urls = cluster.urls();
    let advised = run(&["ring", "advise", "--url", &urls]);
    assert!(advised.status.success(), "{}", text(&advised.stderr));
    assert!(text(&advised.stdout).contains("the ring has only one region"));
    let applied = run(&["ring", "advise", "--apply", "b", "--yes", "--url", &urls]);
    assert_eq!(applied.status.code(), Some(1));
    assert!(text(&applied.stderr).contains("there is no bucket b"));
}

#[test]
fn completion_scripts_name_the_commands() {
    for shell in ["bash", "zsh", "fish"] {
        let script = run(&["completions", shell]);
        assert!(
            script.status.success() && text(&script.stdout).contains("counter"),
            "{shell}"
        );
    }
    assert_eq!(run(&["completions", "cmd"]).status.code(), Some(2));
}

#[test]
fn dev_prints_its_address_and_deletes_its_data() {
    let folder = tempfile::tempdir().unwrap();
    let mut node = Command::new(BINARY)
        .args(["dev", "--http", "127.0.0.1:0"])
        .env("TMPDIR", folder.path())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(node.stdout.take().unwrap()).lines();
    let url = lines.next().expect("the node ended").unwrap();
    assert!(run(&["put", "b", "k", "value", "--url", &url]).status.success());
    assert_eq!(text(&run(&["get", "b", "k", "--url", &url]).stdout), "value");
    let stopped = Command::new("kill").arg(node.id().to_string()).status().unwrap();
    assert!(stopped.success() && node.wait().unwrap().success());
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0);
}

#[test]
fn status_and_ring_show_every_node() {
    let cluster = Cluster::start(3);
    for command in ["status", "ring"] {
        let output = run(&[command, "--url", &cluster.urls()]);
        assert!(output.status.success(), "{}", text(&output.stderr));
        for name in ["n1", "n2", "n3"] {
            assert!(
                text(&output.stdout).contains(name),
                "{command}: {}",
                text(&output.stdout)
            );
        }
    }
    let status = text(&run(&["status", "--url", &cluster.urls()]).stdout);
    let column = |line: &str| line.find("VOTES");
    let votes = status.lines().find_map(column).unwrap();
    let rows = status.lines().filter(|line| line.contains(" alive "));
    assert_eq!(
        Vec::from_iter(rows.map(|row| &row[votes..votes + 3])),
        ["yes"; 3],
        "{status}"
    );
    let output = run(&["status", "--json", "--url", &cluster.urls()]);
    assert!(serde_json::from_slice::<serde_json::Value>(&output.stdout).is_ok());
}

#[test]
fn bench_reports_its_number_of_requests() {
    let cluster = Cluster::start(1);
    let output = run(&[
        "bench",
        "--ops",
        "200",
        "--keys",
        "50",
        "--clients",
        "4",
        "--json",
        "--url",
        &cluster.urls(),
    ]);
    assert!(output.status.success(), "{}", text(&output.stderr));
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert!(report.to_string().contains("200"), "{report}");
}

#[test]
fn bench_runs_the_workloads_of_ycsb() {
    let cluster = Cluster::start(1);
    let kinds = ["get", "put", "scan", "read_and_write"];
    let mixes = [
        ("a", [50, 50, 0, 0]),
        ("b", [95, 5, 0, 0]),
        ("c", [100, 0, 0, 0]),
        ("d", [95, 5, 0, 0]),
        ("e", [0, 5, 95, 0]),
        ("F", [50, 0, 0, 50]),
    ];
    for (workload, percents) in mixes {
        let url = cluster.urls();
        let command = format!(
            "bench --workload {workload} --bucket {workload} --ops 200 --keys 10 --clients 4 --json --url {url}"
        );
        let output = run(&command.split(' ').collect::<Vec<_>>());
        assert!(output.status.success(), "{}", text(&output.stderr));
        let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        for (kind, percent) in kinds.into_iter().zip(percents) {
            let count = report[kind]["count"].as_u64().unwrap();
            assert!(
                count.abs_diff(2 * percent) < 40 && (count == 0) == (percent == 0),
                "{workload}: {report}"
            );
        }
        assert_eq!(report["misses"], 0, "{workload}");
        let is_inserted = cluster.get(0, &format!("/v1/kv/{workload}/key-0000000010")).status == 200;
        assert_eq!(is_inserted, "de".contains(workload));
    }
}

#[test]
fn an_unreachable_node_is_reported_with_its_address() {
    let output = run(&["get", "b", "k", "--url", "http://127.0.0.1:1"]);
    assert_eq!(output.status.code(), Some(1));
    assert!(text(&output.stderr).contains("127.0.0.1:1"), "{}", text(&output.stderr));
}

#[test]
fn changes_of_buckets_and_links_name_the_nodes_that_have_not_confirmed_them() {
    let (mut cluster, source) = (Cluster::start(3), Cluster::start(1));
    let said = |cluster: &Cluster, words: &str| {
        let output = run(&[words.split(' ').collect(), vec!["--url", cluster.http(0)]].concat());
        assert!(output.status.success(), "{words}: {}", text(&output.stderr));
        text(&output.stderr)
    };
    assert!(!said(&cluster, "bucket declare b").contains("not confirmed"));
    cluster.kill(2);
    let add = format!("link add l --bucket c --from {}", source.http(0));
    for words in ["bucket set b --ttl 1h", "bucket delete b", &add] {
        let said = said(&cluster, words);
        assert_eq!(said.matches("not confirmed by n3;").count(), 1, "{words}: {said}");
    }
}
