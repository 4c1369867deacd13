//! A node with damaged engine files sets them aside, and recovers its data from the other owners. Also moves data to another engine.

use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use crate::support::{Cluster, Connection, Response, eventually, run};

const KEYS: usize = 1000;
const FEW_KEYS: usize = 60;
/// Large enough that the engine writes tables, not only its journal.
const VALUE_BYTES: usize = 20_000;

fn value(key: usize) -> String {
    format!("{key:0>VALUE_BYTES$}")
}

fn write_keys(cluster: &Cluster) {
    let mut connection = cluster.connect(0);
    for key in 0..KEYS {
        let path = format!("/v1/kv/b/k{key}?w=all");
        let written = connection.request("PUT", &path, &[], value(key).as_bytes()).unwrap();
        assert_eq!(written.status, 204, "{}", written.text());
    }
}

fn reads(connection: &mut Connection, key: usize) -> bool {
    let path = format!("/v1/kv/b/k{key}?r=1&sloppy=false");
    let read = connection.request("GET", &path, &[], b"").unwrap();
    read.status == 200 && read.text() == value(key)
}

/// Waits until this node itself has every key. It must read them all, because damage to a table is found only by reading it.
fn await_own_copy(cluster: &Cluster, node: usize) {
    let mut connection = cluster.connect(node);
    eventually("a whole copy", || {
        cluster.await_ready(node);
        (0..KEYS).all(|key| reads(&mut connection, key))
    });
}

fn files(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files(&path))
        } else {
            found.push(path)
        }
    }
    found.sort();
    found
}

/// Overwrites bytes in the middle of a file, and at its beginning.
fn overwrite(path: &Path) {
    let file = File::options().write(true).open(path).unwrap();
    let length = file.metadata().unwrap().len();
    for at in [0, length / 2] {
        file.write_all_at(&[0xa5; 64][..64.min(length as usize)], at).unwrap();
    }
}

fn set_aside(cluster: &Cluster, node: usize, engine: &str) -> PathBuf {
    Path::new(&cluster.flag(node, "--data-dir")).join(format!("damaged-engine-{engine}"))
}

/// The log of the default engine.
fn log(cluster: &Cluster, node: usize) -> PathBuf {
    Path::new(&cluster.flag(node, "--data-dir")).join("engine-append/0.segment")
}

/// For each of these parts of a path: damages the largest matching file, restarts the node, and waits until its data is complete.
fn recovers_from_damage(engine: &str, kinds: &[&str]) {
    let mut cluster = Cluster::start_with(3, &["--engine", engine]);
    write_keys(&cluster);
    let directory = Path::new(&cluster.flag(2, "--data-dir")).join(format!("engine-{engine}"));
    for kind in kinds {
        cluster.kill(2);
        let found = files(&directory).into_iter();
        let found = found.filter(|path| path.strip_prefix(&directory).unwrap().to_str().unwrap().contains(kind));
        let damaged = found.max_by_key(|path| fs::metadata(path).unwrap().len());
        let damaged = damaged.unwrap_or_else(|| panic!("no file {kind} in {:?}", files(&directory)));
        overwrite(&damaged);
        cluster.restart(2);
        await_own_copy(&cluster, 2);
        let kept = set_aside(&cluster, 2, engine);
        println!("{}: set aside: {}", damaged.display(), kept.exists());
        if kept.exists() {
            assert!(cluster.log(2).contains(kept.to_str().unwrap()));
            fs::remove_dir_all(kept).unwrap();
        }
    }
}

#[test]
fn a_node_recovers_from_damaged_append_files() {
    recovers_from_damage(
        "append",
        &["0.segment", ".segment", "snapshot", "small/version", "small/keyspaces"],
    );
}

#[test]
fn a_node_recovers_from_damaged_fjall_files() {
    recovers_from_damage(
        "fjall",
        &[
            "version",
            ".jnl",
            "keyspaces/0/",
            "keyspaces/1/current",
            "tables/",
            "blobs/",
        ],
    );
}

/// A file system that lost power can leave files empty.
#[test]
fn an_engine_with_an_empty_file_is_set_aside() {
    let mut cluster = Cluster::start(3);
    cluster.put(0, "/v1/kv/b/k", b"v");
    cluster.kill(2);
    let small = Path::new(&cluster.flag(2, "--data-dir")).join("engine-append/small/keyspaces/1");
    let is_version = |path: &PathBuf| path.file_name().unwrap().to_str().unwrap().starts_with('v');
    let version = files(&small).into_iter().find(is_version).unwrap();
    File::create(version).unwrap();
    cluster.restart(2);
    assert!(set_aside(&cluster, 2, "append").exists());
    assert_eq!(cluster.get(2, "/v1/kv/b/k?r=1").text(), "v");
}

#[test]
fn a_node_recovers_from_damaged_sled_files() {
    recovers_from_damage("sled", &["db", "conf", "snap"]);
}

#[test]
fn a_stopped_node_moves_to_another_engine() {
    let mut cluster = Cluster::start_with(1, &["--engine", "fjall", "--replicas", "1"]);
    write_keys(&cluster);
    let directory = cluster.flag(0, "--data-dir");
    let migrate = |engine| run(&["migrate", "--data-dir", &directory, "--engine", engine]);
    let refused = migrate("append");
    assert!(!refused.status.success());
    assert!(String::from_utf8_lossy(&refused.stderr).contains("in use by process"));
    for engine in ["append", "sled"] {
        cluster.signal(0, "TERM");
        assert_eq!(cluster.await_exit(0), Some(0));
        let moved = migrate(engine);
        assert!(moved.status.success(), "{}", String::from_utf8_lossy(&moved.stderr));
        cluster.set_flag(0, "--engine", engine);
        cluster.launch(0);
        cluster.await_ready(0);
        await_own_copy(&cluster, 0);
    }
}

/// This can happen after a power cut. A new cluster would ignore the data that the nodes have set aside.
#[test]
fn nodes_that_all_set_their_engines_aside_form_no_new_cluster() {
    let mut cluster = Cluster::start(3);
    assert_eq!(cluster.put(0, "/v1/kv/b/k?w=all", b"v").status, 204);
    for node in 0..3 {
        cluster.kill(node);
    }
    let whole = fs::read(log(&cluster, 0)).unwrap();
    for node in 0..3 {
        overwrite(&log(&cluster, node));
        cluster.launch(node);
    }
    eventually("all nodes to wait for their cluster", || {
        let is_waiting = |ready: Response| ready.text().contains("waiting for a member of cluster");
        (0..3).all(|node| {
            cluster
                .try_request(node, "GET", "/ready", &[], b"")
                .is_ok_and(is_waiting)
        })
    });
    // Founders would have formed a cluster by then.
    std::thread::sleep(std::time::Duration::from_secs(8));
    for node in 0..3 {
        let ready = cluster.get(node, "/ready");
        assert_eq!(ready.status, 503, "{}", ready.text());
        assert!(
            ready.text().contains("waiting for a member of cluster"),
            "{}",
            ready.text()
        );
        assert!(set_aside(&cluster, node, "append").exists());
    }
    // Put the files of one node back. The others then recover from it.
    cluster.kill(0);
    let (log, kept) = (log(&cluster, 0), set_aside(&cluster, 0, "append"));
    fs::remove_dir_all(log.parent().unwrap()).unwrap();
    fs::rename(&kept, log.parent().unwrap()).unwrap();
    fs::write(&log, whole).unwrap();
    cluster.launch(0);
    eventually("both others to join", || {
        let is_waiting = |ready: Response| ready.text().contains("--accept-loss");
        (1..3).all(|node| is_waiting(cluster.get(node, "/ready")))
    });
    cluster.accept_loss(0);
    for node in 0..3 {
        cluster.await_ready(node);
        assert_eq!(cluster.get(node, "/v1/kv/b/k?r=1").text(), "v");
    }
}

#[test]
fn a_second_damaged_engine_is_not_set_aside() {
    let mut cluster = Cluster::start(3);
    cluster.kill(2);
    overwrite(&log(&cluster, 2));
    cluster.restart(2);
    assert_eq!(cluster.metric(2, "annulus_engine_set_aside"), 1.0);
    refuses_to_start(&mut cluster, "only one is kept");
}

/// Damages node 2, and checks that it exits with this reason and leaves the files in place.
fn refuses_to_start(cluster: &mut Cluster, why: &str) {
    cluster.kill(2);
    let damaged = log(cluster, 2);
    overwrite(&damaged);
    cluster.launch(2);
    assert_eq!(cluster.await_exit(2), Some(1));
    assert!(cluster.log(2).contains(why), "{}", cluster.log(2));
    assert!(damaged.exists());
}

#[test]
fn a_damaged_engine_with_the_only_copy_is_not_set_aside() {
    let mut cluster = Cluster::start(3);
    let declared = cluster.put(0, "/v1/buckets/single", br#"{"n":1}"#);
    assert!(declared.status < 300, "{}", declared.text());
    refuses_to_start(&mut cluster, "single copy");
}

/// The path leads to an empty directory, as when a file system is not mounted for a while.
#[test]
fn a_node_whose_data_directory_disappears_waits_for_it() {
    let mut cluster = Cluster::start(3);
    for node in 0..3 {
        let data = PathBuf::from(cluster.flag(node, "--data-dir"));
        let away = data.with_extension("away");
        fs::rename(&data, &away).unwrap();
        fs::create_dir(&data).unwrap();
        eventually("a node that is not ready", || cluster.get(node, "/ready").status == 503);
        // The node gives the second reason if it checked before the empty directory was created.
        let ready = cluster.get(node, "/ready").text();
        let reasons = ["is no longer the data directory", "was moved or unmounted"];
        assert!(reasons.iter().any(|reason| ready.contains(reason)), "{ready}");
        assert_eq!(fs::read_dir(&data).unwrap().count(), 0, "nothing was written there");
        fs::remove_dir(&data).unwrap();
        fs::rename(&away, &data).unwrap();
        cluster.await_ready(node);
    }
    let keys = 0..100;
    for key in keys.clone() {
        let written = cluster.put(0, &format!("/v1/kv/b/k{key}?w=all&durability=disk"), b"v");
        assert_eq!(written.status, 204, "{}", written.text());
    }
    for node in 0..3 {
        cluster.kill(node);
    }
    for node in 0..3 {
        cluster.restart(node);
    }
    for key in keys {
        assert_eq!(cluster.get(0, &format!("/v1/kv/b/k{key}")).text(), "v");
    }
}

/// Damages a value in the files of a running node, and moves its bucket to one copy. The node's memory still has the value.
fn move_to_one_copy_with_hidden_damage(engine: &str, file: &str) -> Cluster {
    let cluster = Cluster::start_with(3, &["--engine", engine, "--scrub-rate", "0"]);
    for key in 0..FEW_KEYS {
        let written = cluster.put(0, &format!("/v1/kv/b/k{key}?w=all"), format!("value-{key}-").as_bytes());
        assert_eq!(written.status, 204);
    }
    let path = Path::new(&cluster.flag(2, "--data-dir")).join(format!("engine-{engine}/{file}"));
    let mut start = Vec::new();
    File::open(&path)
        .unwrap()
        .take(1 << 20)
        .read_to_end(&mut start)
        .unwrap();
    let at = start.windows(8).position(|bytes| bytes == b"value-5-").unwrap();
    let file = File::options().write(true).open(path).unwrap();
    file.write_all_at(b"damaged!", at as u64).unwrap();
    let declared = cluster.put(0, "/v1/buckets/b?confirm=true", br#"{"n":1}"#);
    assert!(declared.status < 300, "{}", declared.text());
    cluster
}

fn has_settled(cluster: &Cluster) -> bool {
    let changes = cluster.try_request(0, "GET", "/v1/cluster/changes", &[], b"");
    changes.is_ok_and(|changes| changes.status == 200 && changes.json()["changes"][0]["state"] == "settled")
}

fn keeps_all_keys_after_the_move(mut cluster: Cluster) {
    eventually("the end of the move", || has_settled(&cluster));
    cluster.kill(2);
    cluster.restart(2);
    for key in 0..FEW_KEYS {
        let read = || cluster.get(2, &format!("/v1/kv/b/k{key}"));
        eventually("an answer", || read().status != 503);
        assert_eq!(read().text(), format!("value-{key}-"));
    }
}

#[test]
fn append_skips_a_damaged_log_before_it_keeps_the_last_copies() {
    let cluster = move_to_one_copy_with_hidden_damage("append", "0.segment");
    keeps_all_keys_after_the_move(cluster);
}

fn holds_up_a_move_until_a_restart(engine: &str, file: &str) {
    let mut cluster = move_to_one_copy_with_hidden_damage(engine, file);
    let is_held_up = || {
        cluster
            .get(0, "/v1/overview")
            .text()
            .contains("change of the ring waits, because")
    };
    eventually("a warning", || is_held_up() || has_settled(&cluster));
    assert!(!has_settled(&cluster));
    assert_eq!(cluster.get(2, "/v1/kv/b/k5?r=all").text(), "value-5-");
    cluster.kill(2);
    cluster.restart(2);
    keeps_all_keys_after_the_move(cluster);
}

#[test]
fn a_damaged_journal_holds_up_a_move_to_one_copy() {
    holds_up_a_move_until_a_restart("fjall", "0.jnl");
}

#[test]
fn a_damaged_sled_file_holds_up_a_move_to_one_copy() {
    holds_up_a_move_until_a_restart("sled", "db");
}
