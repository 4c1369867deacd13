//! Data of released versions. Each `tests/released/format-*.tar.xz` has the directories of three stopped nodes with different engines, and
//! `expected.json`, which says what the nodes answered before they stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Write as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;
use tempfile::TempDir;
use tokio::net::TcpSocket;

use crate::support::{Cluster, Response, eventually, run};

/// The directories of the nodes in an archive.
const NODES: [&str; 3] = ["n1", "n2", "n3"];

/// The ports of 127.0.0.1 that the data names: those of the nodes for clients and peers, and that of the source of the links.
const STORED_PORTS: [u16; 7] = [24101, 24102, 24103, 24151, 24152, 24153, 24109];

/// Keeps other processes from the stored ports, so that the nodes cannot reach them there. The sockets do not listen, so they refuse all
/// connections. Tests that need them wait for each other.
fn reserve_stored_ports() -> [TcpSocket; 7] {
    STORED_PORTS.map(|port| {
        let socket = TcpSocket::new_v4().unwrap();
        eventually(&format!("port {port} to be free"), || {
            socket.bind(SocketAddr::from(([127, 0, 0, 1], port))).is_ok()
        });
        socket
    })
}

/// Unpacks the data of a format, so that a cluster of the tests finds the directory of each node. Returns what is expected of it.
fn unpack(format: u32) -> (TempDir, Value) {
    let archive = format!("{}/tests/released/format-{format}.tar.xz", env!("CARGO_MANIFEST_DIR"));
    let directory = tempfile::tempdir().unwrap();
    let unpacked = Command::new("tar")
        .args(["-xJf", &archive, "-C"])
        .arg(directory.path())
        .status();
    assert!(
        unpacked.is_ok_and(|status| status.success()),
        "this test needs tar and xz"
    );
    for node in NODES {
        let unpacked = directory.path().join("unpacked");
        fs::rename(directory.path().join(node), &unpacked).unwrap();
        fs::create_dir(directory.path().join(node)).unwrap();
        fs::rename(unpacked, directory.path().join(node).join("data")).unwrap();
    }
    let expected = fs::read(directory.path().join("expected.json")).unwrap();
    (directory, serde_json::from_slice(&expected).unwrap())
}

fn members(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().unwrap().iter()
}

/// Checks that an answer to a GET is the one that the released version gave.
fn check_answer(path: &str, answer: &Response, expected: &Value) {
    let text = |name: &str| expected[name].as_str().unwrap();
    assert_eq!(answer.status, expected["status"], "{path}: {}", answer.text());
    assert_eq!(answer.header("content-type"), Some(text("type")), "{path}");
    if answer.status == 404 {
        return;
    }
    assert_eq!(answer.header("etag"), Some(text("etag")), "{path}");
    for (name, value) in members(&expected["meta"]) {
        assert_eq!(answer.header(name), value.as_str(), "{path}: {name}");
    }
    if answer.body.len() < 2000 {
        assert_eq!(answer.text(), text("body"), "{path}");
    } else {
        assert_eq!(sha256(&answer.body), text("body"), "{path}");
    }
}

fn sha256(bytes: &[u8]) -> String {
    let mut command = Command::new("sha256sum");
    let mut program = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    program.stdin.take().unwrap().write_all(bytes).unwrap();
    String::from_utf8_lossy(&program.wait_with_output().unwrap().stdout[..64]).into_owned()
}

/// Checks that a document has the expected members. It may have more.
fn check_members(path: &str, document: &Value, expected: &Value) {
    for (name, value) in members(expected) {
        assert_eq!(document[name], *value, "{path}: {name} in {document}");
    }
}

fn texts(array: &Value) -> Vec<&str> {
    array
        .as_array()
        .unwrap()
        .iter()
        .map(|text| text.as_str().unwrap())
        .collect()
}

#[test]
fn data_of_format_4_opens_unchanged() {
    let _reserved = reserve_stored_ports();
    let (directory, expected) = unpack(4);
    check_data(&Cluster::start_in(directory, NODES.len(), &[]), &expected);
}

#[test]
fn data_of_format_5_opens_unchanged_with_its_regions_links_and_accounts() {
    let _reserved = reserve_stored_ports();
    let (directory, expected) = unpack(5);
    let regions = texts(&expected["regions"]);
    let cluster = Cluster::start_in_regions(directory, &regions);
    for node in 0..NODES.len() {
        for (path, document) in members(&expected["documents"]) {
            check_members(path, &cluster.get(node, path).json(), document);
        }
        assert_eq!(cluster.get(node, "/v1/buckets").json(), expected["buckets"]);
        assert_eq!(cluster.put(node, "/v1/kv/copy/new", b"to a standby").status, 409);
    }
    for link in ["/v1/links/dr", "/v1/links/shop"] {
        eventually("the link to miss its source", || {
            cluster.get(0, link).json()["state"] == "failing"
        });
    }
    check_data(&cluster, &expected);
}

/// Checks the keys, buckets, feed token and contexts of nodes that have started with released data.
fn check_data(cluster: &Cluster, expected: &Value) {
    for (node, engine) in texts(&expected["engines"]).into_iter().enumerate() {
        assert!(
            cluster
                .path()
                .join(NODES[node])
                .join(format!("data/engine-{engine}"))
                .is_dir()
        );
        let mut connection = cluster.connect(node);
        for (path, answer) in members(&expected["keys"]) {
            let path = format!("{path}?r=quorum&sloppy=false");
            let read = connection.request("GET", &path, &[], b"").unwrap();
            check_answer(&path, &read, answer);
        }
        check_declarations(cluster, node, expected);
    }
    check_feed(cluster, expected);
    // A context replaces exactly what its client has seen.
    for (number, (path, context)) in members(&expected["contexts"]).enumerate() {
        let headers = [("annulus-context", context.as_str().unwrap())];
        let node = number % NODES.len();
        let written = cluster.request(node, "PUT", path, &headers, b"new");
        assert_eq!(written.status, 204, "{path}: {}", written.text());
        let read = cluster.get(node, path);
        assert_eq!((read.status, read.text()), (200, "new".to_owned()), "{path}");
    }
}

fn check_declarations(cluster: &Cluster, node: usize, expected: &Value) {
    let buckets = expected["buckets"]["buckets"].as_array().unwrap().iter();
    for declared in buckets.filter(|bucket| bucket["declared"] != false) {
        let path = format!("/v1/buckets/{}", declared["bucket"].as_str().unwrap());
        assert_eq!(cluster.get(node, &path).json(), *declared);
    }
}

/// Continues a change feed that a client has read before the upgrade.
fn check_feed(cluster: &Cluster, expected: &Value) {
    let token = expected["feed_token_of_plain"].as_str().unwrap();
    for node in 0..NODES.len() {
        let page = cluster.get(node, &format!("/v1/changes/plain?since={token}&mode=poll"));
        assert_eq!(page.status, 200, "{}", page.text());
        let page = page.text();
        let events = page.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        let keys = events.filter_map(|event| Some(format!("/v1/kv/plain/{}", event["key"].as_str()?)));
        let late = expected["written_after_it"].as_array().unwrap().iter();
        let late = late.map(|path| path.as_str().unwrap().to_owned());
        assert_eq!(keys.collect::<BTreeSet<_>>(), late.collect(), "{page}");
    }
}

/// All files below a directory.
fn files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let files = walkdir::WalkDir::new(directory).into_iter().map(Result::unwrap);
    let files = files.filter(|entry| entry.file_type().is_file());
    files
        .map(|entry| (entry.path().to_owned(), fs::read(entry.path()).unwrap()))
        .collect()
}

/// Exports the data of stopped nodes, and imports it into a new cluster.
fn check_archive_of(format: u32, declarations: usize) {
    let (directory, expected) = unpack(format);
    let before = files(directory.path());
    let target = tempfile::tempdir().unwrap();
    let archive = target.path().join("archive");
    let archive = archive.to_str().unwrap();
    let data = NODES.map(|node| directory.path().join(node).join("data"));
    let mut export = vec!["export", archive, "--archive"];
    data.iter()
        .for_each(|data| export.extend(["--data-dir", data.to_str().unwrap()]));
    let exported = run(&export);
    assert!(
        exported.status.success(),
        "{}",
        String::from_utf8_lossy(&exported.stderr)
    );
    assert_eq!(String::from_utf8_lossy(&exported.stderr), "");
    assert!(files(directory.path()) == before, "the directories were changed");
    assert_eq!(fs::read_dir(target.path()).unwrap().count(), 1, "copies are left");

    let cluster = match expected.get("regions") {
        Some(regions) => Cluster::start_in_regions(tempfile::tempdir().unwrap(), &texts(regions)),
        None => Cluster::start(3),
    };
    // A repeated import changes nothing.
    for declared in [&format!(", {declarations} buckets declared"), ""] {
        let imported = run(&["import", archive, "--url", &cluster.urls()]);
        assert!(
            imported.status.success(),
            "{}",
            String::from_utf8_lossy(&imported.stderr)
        );
        let summary = String::from_utf8_lossy(&imported.stdout).into_owned();
        assert!(summary.trim_end().ends_with(&format!("){declared}")), "{summary}");
    }
    let mut connection = cluster.connect(0);
    for (path, answer) in members(&expected["keys"]) {
        let read = connection.request("GET", path, &[], b"").unwrap();
        match read.status {
            // The answer also has the times of the writes. The entity tag covers the values, their types and their metadata.
            300 => assert_eq!(read.header("etag"), answer["etag"].as_str(), "{path}"),
            _ => check_answer(path, &read, answer),
        }
    }
    check_declarations(&cluster, 0, &expected);
}

#[test]
fn stopped_nodes_of_format_3_are_restored_in_a_new_cluster() {
    check_archive_of(3, 6);
}

#[test]
fn stopped_nodes_of_format_4_are_restored_in_a_new_cluster() {
    check_archive_of(4, 6);
}

#[test]
fn stopped_nodes_of_format_5_are_restored_in_a_new_cluster() {
    check_archive_of(5, 8);
}
