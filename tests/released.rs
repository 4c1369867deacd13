//! Data of released versions. Each `tests/released/format-*.tar.xz` has the directories of three stopped nodes with different engines, and
//! `expected.json`, which says what the nodes answered before they stopped. Format 6 also has a backup and an archive of the same data.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Write as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;
use tokio::net::TcpSocket;

use crate::support::{Cluster, Response, eventually, run};

/// The directories of the nodes in an archive.
const NODES: [&str; 3] = ["n1", "n2", "n3"];

/// The ports of 127.0.0.1 that the data names: those of the nodes for clients and peers, and that of the source of the links.
const STORED_PORTS: [u16; 7] = [24101, 24102, 24103, 24151, 24152, 24153, 24109];

/// Keeps other processes from the stored ports, so that the nodes cannot reach them there. The sockets do not listen, so they refuse all
/// connections. Several tests can hold them at once.
fn reserve_stored_ports() -> [TcpSocket; 7] {
    STORED_PORTS.map(|port| {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_reuseport(true).unwrap();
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

/// Prepares a cluster with the regions of the stored one, and does not start it.
fn prepare(directory: TempDir, expected: &Value) -> Cluster {
    let regions = expected.get("regions").map(texts).unwrap_or_default();
    Cluster::prepare_in(directory, NODES.len(), &regions)
}

/// Starts nodes that have run before. Strict reads count an owner only once it has caught up.
fn start(cluster: &mut Cluster) {
    (0..NODES.len()).for_each(|node| cluster.launch(node));
    (0..NODES.len()).for_each(|node| cluster.await_ready(node));
    eventually("all nodes to catch up", || {
        (0..NODES.len()).all(|node| cluster.metric(node, "annulus_partitions_unconfirmed") == 0.0)
    });
}

/// Checks the data after the first start, writes to it, and checks it again after a restart.
fn check_upgrade(format: u32) {
    let _reserved = reserve_stored_ports();
    let (directory, expected) = unpack(format);
    let mut cluster = prepare(directory, &expected);
    start(&mut cluster);
    check_data(&cluster, &expected);
    let written = write_to_each_bucket(&cluster, &expected);
    for node in 0..NODES.len() {
        cluster.signal(node, "TERM");
        assert_eq!(cluster.await_exit(node), Some(0));
    }
    start(&mut cluster);
    check_data(&cluster, &expected);
    for path in written {
        assert_eq!(read(&cluster, 0, &path).text(), "1", "{path}");
    }
    check_kept_conditions(&cluster, &expected);
}

#[test]
fn data_of_format_4_opens_unchanged() {
    check_upgrade(4);
}

#[test]
fn data_of_format_5_opens_unchanged_with_its_regions_links_and_accounts() {
    check_upgrade(5);
}

#[test]
fn data_of_format_6_opens_unchanged_with_its_strong_and_moved_buckets() {
    check_upgrade(6);
}

#[test]
fn crashes_during_the_first_start_lose_nothing() {
    let _reserved = reserve_stored_ports();
    for format in 4..=6 {
        let (directory, expected) = unpack(format);
        let mut cluster = prepare(directory, &expected);
        // Each start gets further than the one before it. No check depends on how far.
        for millis in [2, 5, 10, 20, 40, 80, 160, 320, 640] {
            (0..NODES.len()).for_each(|node| cluster.launch(node));
            std::thread::sleep(Duration::from_millis(millis));
            (0..NODES.len()).for_each(|node| cluster.kill(node));
        }
        start(&mut cluster);
        check_data(&cluster, &expected);
        check_kept_conditions(&cluster, &expected);
    }
}

fn is_strong(path: &str) -> bool {
    path.starts_with("/v1/kv/strong")
}

/// Reads a key from a majority of its owners. The group of a strong key may first have to elect a leader.
fn read(cluster: &Cluster, node: usize, path: &str) -> Response {
    if !is_strong(path) {
        return cluster.get(node, &format!("{path}?r=quorum&sloppy=false"));
    }
    let mut answer = None;
    eventually(&format!("a leader for {path}"), || {
        answer.insert(cluster.get(node, path)).status != 503
    });
    answer.unwrap()
}

/// Checks what nodes show that have started with released data.
fn check_data(cluster: &Cluster, expected: &Value) {
    for (node, engine) in texts(&expected["engines"]).into_iter().enumerate() {
        let data = cluster.path().join(NODES[node]).join("data");
        assert!(data.join(format!("engine-{engine}")).is_dir());
        let identity = fs::read_to_string(data.join("identity")).unwrap();
        assert!(identity.starts_with("format 7\n"), "{identity}");
        for (path, answer) in members(&expected["keys"]) {
            check_answer(path, &read(cluster, node, path), answer);
        }
        check_declarations(cluster, node, expected);
    }
    check_feed(cluster, expected);
    // Format 4 has neither links nor accounts.
    if let Some(documents) = expected.get("documents") {
        for node in 0..NODES.len() {
            for (path, document) in members(documents) {
                check_members(path, &cluster.get(node, path).json(), document);
            }
            let mut buckets = expected["buckets"].clone();
            for bucket in buckets["buckets"].as_array_mut().unwrap() {
                *bucket = as_shown_now(bucket);
            }
            assert_eq!(cluster.get(node, "/v1/buckets").json(), buckets);
            assert_eq!(cluster.put(node, "/v1/kv/copy/new", b"to a standby").status, 409);
        }
        for link in ["/v1/links/dr", "/v1/links/shop"] {
            eventually("the link to miss its source", || {
                cluster.get(0, link).json()["state"] == "failing"
            });
        }
    }
}

/// Gives a new key the value 1 in each declared bucket of values or counters. Returns the paths.
fn write_to_each_bucket(cluster: &Cluster, expected: &Value) -> Vec<String> {
    let mut paths = Vec::new();
    for bucket in declared(expected) {
        let path = format!("/v1/kv/{}/after-the-upgrade", bucket["bucket"].as_str().unwrap());
        // The key's group may not have a leader yet.
        assert_eq!(read(cluster, 0, &path).status, 404, "{path}");
        let written = match bucket["conflicts"].as_str().unwrap() {
            "siblings" | "lww" => cluster.put(0, &path, b"1"),
            "counter" => cluster.request(0, "POST", &format!("{path}?op=increment"), &[], b""),
            _ => continue,
        };
        assert!(written.status < 300, "{path}: {}", written.text());
        paths.push(path);
    }
    paths
}

/// A kept context replaces exactly what its client has seen, and so does the entity tag of a strong key.
fn check_kept_conditions(cluster: &Cluster, expected: &Value) {
    let contexts = members(&expected["contexts"]).map(|(path, context)| (path, "annulus-context", context));
    let tags = members(&expected["keys"])
        .filter(|(path, answer)| is_strong(path) && answer["status"] == 200 && !path.contains("strong-count"))
        .map(|(path, answer)| (path, "if-match", &answer["etag"]));
    for (number, (path, header, value)) in contexts.chain(tags).enumerate() {
        let node = number % NODES.len();
        let written = cluster.request(node, "PUT", path, &[(header, value.as_str().unwrap())], b"new");
        assert_eq!(written.status, 204, "{path}: {}", written.text());
        let answer = read(cluster, node, path);
        assert_eq!((answer.status, answer.text()), (200, "new".to_owned()), "{path}");
    }
}

fn declared(expected: &Value) -> impl Iterator<Item = &Value> {
    let buckets = expected["buckets"]["buckets"].as_array().unwrap().iter();
    buckets.filter(|bucket| bucket["declared"] != false)
}

/// Undeclared buckets have the present defaults, and eventual ones say what they survive.
fn as_shown_now(before: &Value) -> Value {
    let mut bucket = before.clone();
    if bucket["declared"] == false {
        bucket["sloppy"] = false.into();
    }
    if bucket["survives"].is_null() {
        let spares_one = bucket["n"] == 3 && bucket["w"] == "quorum";
        bucket["survives"] = if spares_one { "node" } else { "nothing" }.into();
    }
    bucket
}

fn check_declarations(cluster: &Cluster, node: usize, expected: &Value) {
    for declared in declared(expected) {
        let path = format!("/v1/buckets/{}", declared["bucket"].as_str().unwrap());
        assert_eq!(cluster.get(node, &path).json(), as_shown_now(declared));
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
fn check_archive_of(format: u32) {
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

    check_import(archive, &expected);
}

fn new_cluster(expected: &Value) -> Cluster {
    let mut cluster = prepare(tempfile::tempdir().unwrap(), expected);
    start(&mut cluster);
    cluster
}

fn check_import(archive: &str, expected: &Value) {
    let (cluster, declarations) = (new_cluster(expected), declared(expected).count());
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
    check_restored(&cluster, expected);
}

/// Checks the keys and declarations of a new cluster that has got the data.
fn check_restored(cluster: &Cluster, expected: &Value) {
    for (path, answer) in members(&expected["keys"]) {
        let read = read(cluster, 0, path);
        match read.status {
            // The answer also has the times of the writes. The entity tag covers the values, their types and their metadata.
            300 => assert_eq!(read.header("etag"), answer["etag"].as_str(), "{path}"),
            // The entity tag of a strong key is its revision, which rises with a restore.
            200 if is_strong(path) => {
                let revision = |tag: &str| tag.trim_matches('"').parse::<u64>().unwrap();
                let (tag, mut answer) = (read.header("etag").unwrap(), answer.clone());
                assert!(revision(tag) > revision(answer["etag"].as_str().unwrap()), "{path}");
                answer["etag"] = tag.into();
                check_answer(path, &read, &answer);
            }
            _ => check_answer(path, &read, answer),
        }
    }
    check_declarations(cluster, 0, expected);
}

#[test]
fn stopped_nodes_of_format_3_are_restored_in_a_new_cluster() {
    check_archive_of(3);
}

#[test]
fn stopped_nodes_of_format_4_are_restored_in_a_new_cluster() {
    check_archive_of(4);
}

#[test]
fn stopped_nodes_of_format_5_are_restored_in_a_new_cluster() {
    check_archive_of(5);
}

#[test]
fn stopped_nodes_of_format_6_are_restored_in_a_new_cluster() {
    check_archive_of(6);
}

#[test]
fn an_archive_of_format_3_is_restored_in_a_new_cluster() {
    let (directory, expected) = unpack(6);
    check_import(directory.path().join("archive").to_str().unwrap(), &expected);
}

#[test]
fn the_backup_of_a_cluster_of_format_6_is_restored_in_a_new_cluster() {
    let (directory, expected) = unpack(6);
    let (backup, cluster) = (directory.path().join("backup"), new_cluster(&expected));
    let (backup, urls) = (backup.to_str().unwrap(), cluster.urls());
    for command in [
        &["backup", "verify", backup][..],
        &["restore", backup, "--accounts", "--url", &urls],
    ] {
        let done = run(command);
        assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    }
    check_restored(&cluster, &expected);
    let account = "/v1/accounts/shop";
    check_members(
        account,
        &cluster.get(0, account).json(),
        &expected["documents"][account],
    );
}
