//! Buckets that differ from their sources: after a loss, a drill or an import. The link stops, and an operator resolves the difference.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use serde_json::json;

use crate::support::{Cluster, eventually};
use crate::yesterday::copy_directory;

impl Cluster {
    pub(super) fn await_difference(&self, name: &str) {
        eventually("the link to differ", || self.link(name)["differs"] == true);
        assert_eq!(self.link(name)["state"], "failing");
    }

    /// Restarts a node with an empty disk.
    fn wipe(&mut self, node: usize) {
        self.kill(node);
        std::fs::remove_dir_all(self.flag(node, "--data-dir")).unwrap();
        self.remove_flag(node, "--bootstrap-expect");
        self.restart(node);
    }

    /// Keys of the bucket `single`, which has one copy, that the last node owns.
    fn keys_of_last_node(&self, count: usize) -> Vec<String> {
        let last = self.flag(self.count() - 1, "--name");
        let is_its = |key: &String| self.get(0, &format!("/v1/ring/{key}")).json()["owners"][0] == last;
        let keys = (0..).map(|key| format!("single/{key}"));
        keys.filter(is_its).take(count).collect()
    }

    pub(super) fn increment_all(&self, keys: usize, by: u64) {
        for key in 0..keys {
            let path = format!("/v1/kv/stock/{key}?op=increment&by={by}");
            eventually("the increment", || {
                let response = self.request(0, "POST", &path, &[], b"");
                assert!(response.status < 300 || response.json()["outcome"] == "none");
                response.status < 300
            });
        }
    }

    pub(super) fn counts(&self, keys: usize) -> Vec<String> {
        (0..keys)
            .map(|key| self.get(0, &format!("/v1/kv/stock/{key}")).text())
            .collect()
    }
}

#[test]
fn a_repair_of_all_buckets_spares_one_that_the_source_has_lost_entirely() {
    let (mut source, standby) = (Cluster::start(3), Cluster::start(1));
    source.command("bucket declare single --n 1");
    source.write("single/k", "v");
    standby.follow_all(&source);
    let owner = source.get(0, "/v1/ring/single/k").json()["owners"][0].clone();
    source.wipe((0..3).find(|node| owner == source.flag(*node, "--name")).unwrap());
    standby.await_difference("dr");
    standby.command_ending(1, "link verify dr");
    let refused = standby.command_ending(1, "link repair dr --keep source --yes");
    assert!(refused.contains("or has lost all its keys"), "{refused}");
    assert_eq!(standby.get(0, "/v1/kv/single/k").text(), "v");

    source.write("single/other", "w");
    standby.command_ending(1, "link verify dr");
    standby.command("link repair dr --keep source --yes");
    assert_eq!(standby.contents("single"), source.contents("single"));
}

#[test]
fn what_a_source_has_lost_stays_at_its_standby_and_is_brought_back_once() {
    const KEYS: usize = 24;
    let (mut source, standby) = (Cluster::start(3), Cluster::start(1));
    for cluster in [&source, &standby] {
        cluster.command("bucket declare stock --conflicts counter --n 1");
    }
    standby.follow("dr", "stock", &source, json!({"standby": true}));
    source.increment_all(KEYS, 100);
    eventually("the copy", || standby.counts(KEYS) == ["100"; KEYS]);
    eventually("the consumer", || {
        source.get(0, "/v1/consumers").text().contains("link-")
    });
    source.wipe(2);
    standby.await_difference("dr");
    source.increment_all(KEYS, 1);
    source.kill(2);
    source.restart(2);
    source.increment_all(KEYS, 1);
    assert!(source.counts(KEYS).contains(&"2".to_owned()));

    // Adding the link again is no way around it.
    standby.command("link remove dr");
    let add = format!("link add dr --bucket stock --standby --check --from {}", source.urls());
    assert!(standby.command_ending(1, &add).contains("the source has lost"));
    assert!(
        standby
            .command_ending(1, "link switch dr")
            .contains("nothing was changed")
    );
    assert!(standby.counts(KEYS).iter().all(|count| count.starts_with("10")));

    for _ in 0..2 {
        standby.command("link repair dr --keep both");
        assert_eq!([source.counts(KEYS), standby.counts(KEYS)], [["102"; KEYS]; 2]);
    }
    assert_eq!(source.get(0, "/v1/links").json()["links"], json!([]));
    source.increment_all(1, 1);
    standby.await_value("stock/0", Some("103"));
}

#[test]
fn a_lost_key_that_is_deleted_before_the_repair_stays_deleted() {
    let (mut source, standby) = (Cluster::start(3), Cluster::start(1));
    source.command("bucket declare single --n 1");
    let [kept, deleted, rewritten] = &<[String; 3]>::try_from(source.keys_of_last_node(3)).unwrap();
    for key in [kept, deleted, rewritten] {
        source.write(key, "old");
    }
    standby.follow("dr", "single", &source, json!({"standby": true}));
    standby.await_following("dr");
    eventually("the consumer", || {
        source.get(2, "/v1/consumers").text().contains("link-")
    });
    source.wipe(2);
    standby.await_difference("dr");
    for key in [deleted, rewritten] {
        source.remove(&format!("/v1/kv/{key}"));
    }
    source.write(rewritten, "new");

    standby.command("link repair dr --keep both");
    for cluster in [&source, &standby] {
        cluster.await_value(kept, Some("old"));
        cluster.await_value(deleted, None);
        cluster.await_value(rewritten, Some("new"));
    }
}

#[test]
#[ignore = "long: `cargo xtask soak` runs it"]
fn a_lost_key_from_before_a_switch_stays_deleted_when_the_link_brings_it_again() {
    let (mut old, mut new) = (Cluster::start(1), Cluster::start(3));
    new.command("bucket declare single --n 1");
    let keys = new.keys_of_last_node(2);
    keys.iter().for_each(|key| old.write(key, "v"));
    new.follow("dr", "single", &old, json!({"standby": true}));
    new.command("link switch dr");
    // A delete spares the last minute of another cluster's writes.
    std::thread::sleep(Duration::from_secs(65));
    old.kill(0);
    new.wipe(2);
    new.remove(&format!("/v1/kv/{}", keys[0]));
    old.restart(0);
    for cluster in [&new, &old] {
        cluster.await_value(&keys[1], Some("v"));
        cluster.await_value(&keys[0], None);
    }
}

#[test]
fn a_drill_is_undone_and_never_reaches_the_source() {
    let (source, standby) = (Cluster::start(1), Cluster::start(3));
    for (key, value) in [("price", "10"), ("order", "real"), ("same", "v")] {
        source.write(&format!("shop/{key}"), value);
    }
    standby.follow("dr", "shop", &source, json!({"standby": true}));
    standby.await_following("dr");
    standby.command("link promote dr --drill");
    standby.write("shop/price", "test");
    standby.write("shop/extra", "test");
    standby.remove("/v1/kv/shop/order");
    standby.follow("dr", "shop", &source, json!({"standby": true}));
    standby.await_difference("dr");
    assert!(standby.command("overview").contains("Link dr is failing"));
    assert!(
        standby
            .command_ending(1, "link switch dr")
            .contains("nothing was changed")
    );
    let said = standby.command_ending(1, "link verify dr");
    assert!(
        said.starts_with("extra\norder\nprice\n") && said.contains("3 of 4"),
        "{said}"
    );

    standby.command("link repair dr --keep source --yes");
    assert_eq!(standby.contents("shop"), source.contents("shop"));
    // A value that the repair has brought back can be replaced on either side.
    source.write("shop/price", "11");
    standby.await_value("shop/price", Some("11"));
    standby.command("link switch dr");
    source.command("link verify dr");
    let refused = source.command_ending(1, "link promote dr --drill");
    assert!(refused.contains("would get the test writes"), "{refused}");
    assert_eq!(source.link("dr")["standby"], true);
    assert_eq!(source.get(0, "/v1/kv/shop/order").text(), "real");
    standby.remove("/v1/kv/shop/order");
    source.await_value("shop/order", None);
}

#[test]
fn a_standby_that_was_filled_from_an_archive_counts_nothing_twice() {
    let (source, standby) = (Cluster::start(1), Cluster::start(1));
    source.declare("stock", "counter");
    source.increment_all(2, 100);
    let archive = source.path().join("archive");
    source.command(&format!("export {} --archive", archive.display()));
    standby.command(&format!("import {}", archive.display()));
    standby.follow("dr", "stock", &source, json!({"standby": true}));
    source.remove("/v1/kv/stock/1");
    standby.await_difference("dr");
    standby.command_ending(1, "link repair dr --keep both");
    assert_eq!([source.counts(1), standby.counts(1)], [["100"]; 2]);
    standby.command("link repair dr --keep source --yes");
    assert_eq!(standby.contents("stock"), source.contents("stock"));
}

#[test]
fn a_counter_that_a_follower_deletes_stays_deleted_while_its_source_counts_on() {
    let (source, follower) = (Cluster::start(1), Cluster::start(1));
    for cluster in [&source, &follower] {
        cluster.declare("stock", "counter");
    }
    follower.follow("in", "stock", &source, json!({}));
    source.increment_all(1, 100);
    follower.await_value("stock/0", Some("100"));
    follower.remove("/v1/kv/stock/0");
    source.increment_all(1, 1);
    follower.await_value("stock/0", Some("1"));
    source.follow("back", "stock", &follower, json!({}));
    source.await_value("stock/0", Some("1"));
}

#[test]
fn a_standby_that_loses_all_copies_of_keys_is_filled_again() {
    let (source, mut standby) = (Cluster::start(1), Cluster::start(3));
    standby.command("bucket declare b --n 1");
    (0..30).for_each(|key| source.write(&format!("b/{key}"), "v"));
    standby.follow("dr", "b", &source, json!({"standby": true}));
    standby.await_following("dr");
    standby.wipe(1);
    eventually("the keys", || standby.contents("b") == source.contents("b"));
    assert_eq!(standby.link("dr")["differs"], false);
}

/// Brings `b/k` to the standby, by a link `dr` whose consumer the source has.
fn follow_with_consumer(source: &Cluster, standby: &Cluster) {
    source.write("b/k", "v");
    standby.follow("dr", "b", source, json!({"standby": true}));
    eventually("the consumer", || {
        source.get(0, "/v1/consumers").text().contains("link-")
    });
    // Its token must be later than that.
    for value in ["1", "2", "3"] {
        source.write("b/other", value);
        standby.await_value("b/other", Some(value));
    }
}

/// Restarts a source of one node, and deletes `b/k` once only a closed span can show that.
fn restart_and_delete(source: &mut Cluster) {
    source.kill(0);
    source.restart(0);
    eventually("the incarnation to be closed", || {
        source.metric(0, "annulus_incarnations_closed_total") > 0.0
    });
    source.remove("/v1/kv/b/k");
}

#[test]
fn a_link_without_a_consumer_cannot_tell_a_restart_from_a_restore() {
    let (mut source, mut standby) = (Cluster::start(1), Cluster::start(1));
    source.write("b/k", "v");
    let proxy = proxy(&source, |bytes| !bytes.starts_with(b"PUT /v1/consumers/"));
    standby.follow("dr", "b", &source, json!({"from": [proxy], "standby": true}));
    standby.command("link verify dr");
    standby.kill(0);
    restart_and_delete(&mut source);
    standby.restart(0);
    standby.await_error("dr", "cannot prove which");
    assert_eq!(standby.get(0, "/v1/kv/b/k").text(), "v");
}

#[test]
fn a_link_whose_consumer_has_expired_cannot_tell_a_restart_from_a_restore() {
    let (mut source, mut standby) = (
        Cluster::start_with(1, &["--consumer-lifetime", "2s"]),
        Cluster::start(1),
    );
    follow_with_consumer(&source, &standby);
    standby.command("link verify dr");
    standby.kill(0);
    restart_and_delete(&mut source);
    standby.restart(0);
    standby.await_error("dr", "cannot prove which");
    assert_eq!(standby.get(0, "/v1/kv/b/k").text(), "v");
}

#[test]
fn a_link_whose_consumer_was_deleted_cannot_tell_a_restart_from_a_restore() {
    let (mut source, mut standby) = (
        Cluster::start_with(1, &["--link-delete-lifetime", "1s"]),
        Cluster::start(1),
    );
    follow_with_consumer(&source, &standby);
    standby.command("link verify dr");
    standby.kill(0);
    let consumers = source.get(0, "/v1/consumers").json();
    source.command(&format!(
        "consumer delete {}",
        consumers["consumers"][0]["consumer"].as_str().unwrap()
    ));
    restart_and_delete(&mut source);
    standby.restart(0);
    standby.await_error("dr", "cannot prove which");
    assert_eq!(standby.get(0, "/v1/kv/b/k").text(), "v");

    standby.command("link repair dr --keep source --yes");
    standby.await_value("b/k", None);
}

#[test]
fn a_link_that_is_added_again_soon_gets_the_deletes_from_after_a_restart() {
    let (mut source, standby) = (Cluster::start(1), Cluster::start(1));
    follow_with_consumer(&source, &standby);
    standby.command("link remove dr");
    eventually("the consumer to go", || {
        !source.get(0, "/v1/consumers").text().contains("link-")
    });
    source.kill(0);
    source.restart(0);
    source.remove("/v1/kv/b/k");
    standby.follow("dr", "b", &source, json!({"standby": true}));
    standby.await_value("b/k", None);
}

#[test]
fn a_new_link_from_a_restored_source_deletes_nothing() {
    let (mut first, middle, last) = (Cluster::start(1), Cluster::start(1), Cluster::start(1));
    let (data, backup) = (first.path().join("n1/data"), first.path().join("backup"));
    first.write("b/k", "old");
    first.kill(0);
    copy_directory(&data, &backup);
    first.restart(0);
    middle.follow("near", "b", &first, json!({"standby": true}));
    last.follow("far", "b", &middle, json!({"standby": true}));
    first.write("b/k", "new");
    last.await_value("b/k", Some("new"));
    first.kill(0);
    std::fs::remove_dir_all(&data).unwrap();
    copy_directory(&backup, &data);
    first.restart(0);
    eventually("the lost write to look deleted", || {
        first.metric(0, "annulus_incarnations_closed_total") > 0.0
    });
    last.follow("around", "b", &first, json!({"standby": true}));
    middle.await_difference("near");
    last.await_difference("around");
    assert_eq!(
        [&middle, &last].map(|cluster| cluster.get(0, "/v1/kv/b/k").text()),
        ["new"; 2]
    );

    middle.command("link repair near --keep both");
    first.await_value("b/k", Some("new"));
    last.await_following("around");
    last.await_value("b/k", Some("new"));
}

#[test]
fn a_value_whose_delete_was_forgotten_is_neither_kept_silently_nor_passed_on() {
    // With the length of a heartbeat, each pass could begin just before the report that it needs.
    let [origin, relay, unlinked] = [(); 3].map(|()| Cluster::start_with(1, &["--link-delete-lifetime", "3s"]));
    origin.write("b/k", "v");
    for follower in [&relay, &unlinked] {
        follower.follow("direct", "b", &origin, json!({}));
        follower.await_following("direct");
        follower.await_value("b/k", Some("v"));
    }
    // The first check may end after the link has caught up. The next page then notes how far it has come.
    unlinked.command("link verify direct");
    let verified_at = unlinked.link("direct")["verified"]["at"].as_str().unwrap().to_owned();
    eventually("the next page", || {
        unlinked.link("direct")["current_at"].as_str() > Some(&verified_at)
    });
    unlinked.remove("/v1/links/direct");
    origin.remove("/v1/kv/b/k");
    eventually("the delete to be forgotten", || {
        relay.metric(0, "annulus_linked_deletes_forgotten_total") > 0.0
    });

    relay.follow("back", "b", &unlinked, json!({}));
    unlinked.follow("relayed", "b", &relay, json!({}));
    relay.await_difference("back");
    unlinked.await_difference("relayed");
    assert_eq!(relay.get(0, "/v1/kv/b/k").status, 404);
    unlinked.command("link repair relayed --keep source --yes");
    unlinked.await_value("b/k", None);
    relay.await_following("back");
}

#[test]
fn a_repair_brings_keys_to_a_source_with_certificates() {
    let (source, standby) = (Cluster::start_secure(1, &[]), Cluster::start_secure(1, &[]));
    standby.write("b/k", "only here");
    let (from, token) = (
        [format!("https://{}", source.http(0))],
        source.add_account("follower --read b"),
    );
    let link = json!({"from": from, "authority": source.authority(), "token": token, "standby": true});
    standby.follow("dr", "b", &source, link);
    standby.await_difference("dr");
    let administrator = source.certificate("admin.pem");
    standby.administer(
        0,
        &format!(
            "link repair dr --keep both --source-certificate {}",
            administrator.display()
        ),
    );
    source.await_value("b/k", Some("only here"));
    assert_eq!(standby.get(0, "/v1/accounts").json()["accounts"], json!([]));
}

/// Passes connections on to the first node, as long as `passes` allows the bytes of both directions. Returns its own address.
pub(super) fn proxy(cluster: &Cluster, passes: impl Fn(&[u8]) -> bool + Clone + Send + 'static) -> String {
    let (listener, to) = (
        TcpListener::bind((cluster.host(), 0)).unwrap(),
        cluster.http(0).to_owned(),
    );
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for near in listener.incoming().flatten() {
            let Ok(far) = TcpStream::connect(&to) else { continue };
            for (mut from, mut to) in [(near.try_clone().unwrap(), far.try_clone().unwrap()), (far, near)] {
                let (passes, mut buffer) = (passes.clone(), vec![0; 1 << 16]);
                to.set_nodelay(true).unwrap();
                std::thread::spawn(move || {
                    while let Ok(count @ 1..) = from.read(&mut buffer)
                        && passes(&buffer[..count])
                        && to.write_all(&buffer[..count]).is_ok()
                    {}
                    let _ = to.shutdown(Shutdown::Both);
                });
            }
        }
    });
    address
}

/// Set `ANNULUS_KEYS=50000` and pass `--nocapture` for the figure in `docs/benchmarks.md`.
#[test]
fn verifying_equal_keys_sends_few_bytes_for_each() {
    let keys: usize = std::env::var("ANNULUS_KEYS").map_or(5000, |keys| keys.parse().unwrap());
    let (source, standby, bytes) = (Cluster::start(1), Cluster::start(1), Arc::new(AtomicUsize::new(0)));
    // A source announces its start after a second, and its links then compare all keys unasked (ADR 37). Only the verification must count.
    std::thread::sleep(Duration::from_secs(1));
    let counted = Arc::clone(&bytes);
    let proxy = proxy(&source, move |passing| {
        counted.fetch_add(passing.len(), Ordering::Relaxed);
        true
    });
    standby.follow("dr", "b", &source, json!({"from": [proxy], "standby": true}));
    let value = "v".repeat(100);
    for first in (0..keys).step_by(1000) {
        // Random keys of 32 characters have little in common.
        let put = |_| {
            format!(
                "{}\n",
                json!({"op": "put", "bucket": "b", "key": format!("{:032x}", rand::random::<u128>()), "text": value})
            )
        };
        let lines: String = (first..keys.min(first + 1000)).map(put).collect();
        assert_eq!(
            source.request(0, "POST", "/v1/batch", &[], lines.as_bytes()).status,
            200
        );
    }
    standby.command("link verify dr");
    let before = bytes.load(Ordering::Relaxed);
    assert_eq!(
        standby.command("link verify dr"),
        format!("no key differs; compared: {keys}\n")
    );
    let each = (bytes.load(Ordering::Relaxed) - before) as f64 / keys as f64;
    println!("{each:.1} bytes for each of {keys} keys");
    assert!(each <= 64.0, "{each}");
}

#[test]
fn the_standby_after_a_drilled_one_stops_until_it_is_repaired_too() {
    let [first, middle, last] = [(); 3].map(|()| Cluster::start(1));
    first.write("b/k", "real");
    middle.follow("near", "b", &first, json!({"standby": true}));
    last.follow("far", "b", &middle, json!({"standby": true}));
    last.await_value("b/k", Some("real"));
    assert!(middle.command("link promote near --force").contains("takes writes"));
    middle.write("b/k", "test");
    last.await_value("b/k", Some("test"));
    middle.follow("near", "b", &first, json!({"standby": true}));
    middle.command("link repair near --keep source --yes");
    last.await_difference("far");
    last.command("link repair far --keep source --yes");
    assert_eq!(last.contents("b"), first.contents("b"));
}

#[test]
fn a_primary_that_was_restored_after_a_switch_keeps_its_backup_if_the_operator_says_so() {
    let (old, mut new) = (Cluster::start(1), Cluster::start(1));
    let (data, backup) = (new.path().join("n1/data"), new.path().join("backup"));
    old.write("b/k", "good");
    new.follow("dr", "b", &old, json!({"standby": true}));
    new.await_following("dr");
    new.command("link switch dr");
    new.kill(0);
    copy_directory(&data, &backup);
    new.restart(0);
    new.write("b/k", "bad");
    old.await_value("b/k", Some("bad"));
    new.kill(0);
    std::fs::remove_dir_all(&data).unwrap();
    copy_directory(&backup, &data);
    new.restart(0);
    old.await_difference("dr");
    old.command_ending(1, "link verify dr");
    old.command("link repair dr --keep source --yes");
    new.await_following("dr");
    assert_eq!(
        [&old, &new].map(|cluster| cluster.get(0, "/v1/kv/b/k").text()),
        ["good"; 2]
    );
}

#[test]
fn commands_name_nodes_that_may_know_the_link_in_another_state() {
    let source = Cluster::start(1);
    let mut standby = Cluster::start_in_regions(tempfile::tempdir().unwrap(), &["eu", "us", "eu"]);
    source.write("b/k", "v");
    standby.follow("dr", "b", &source, json!({"standby": true}));
    standby.await_following("dr");
    standby.kill(1);
    let removed = standby.command("link remove dr");
    assert!(removed.contains("n2 does not answer"), "{removed}");
    let repeated = standby.command_ending(1, "link remove dr");
    assert!(repeated.contains("n2 did not confirm that"), "{repeated}");
}
