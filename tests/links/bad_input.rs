//! Links that must not be followed, and what they say.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;

use serde_json::json;

use crate::support::{Cluster, eventually};
use crate::yesterday::copy_directory;

#[test]
fn a_link_to_oneself_is_refused_under_any_name() {
    let cluster = Cluster::start(1);
    let own = json!({"from": [cluster.http(0)], "bucket": "b"}).to_string();
    let refused = cluster.put(0, "/v1/links/own", own.as_bytes());
    assert!(
        refused.status == 400 && refused.text().contains("a node of this cluster"),
        "{}",
        refused.text()
    );
    // A port may begin with a zero.
    cluster.follow(
        "own",
        "b",
        &cluster,
        json!({"from": [cluster.http(0).replace(':', ":0")]}),
    );
    cluster.await_error("own", "belongs to this cluster");
}

#[test]
fn servers_that_cannot_be_followed_are_named() {
    let cluster = Cluster::start(1);
    let of_earlier_version = r#"{"type":"urn:annulus:problem:no-such-route","status":404}"#;
    for (status, body, error) in [
        (404, of_earlier_version, "earlier version"),
        (404, "secret", "not the HTTP port"),
        (200, "secret", "not the HTTP port"),
    ] {
        let listener = TcpListener::bind((cluster.host(), 0)).unwrap();
        let name = format!("to-{}", listener.local_addr().unwrap().port());
        cluster.follow(
            &name,
            "b",
            &cluster,
            json!({"from": [listener.local_addr().unwrap().to_string()]}),
        );
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let _ = stream.read(&mut [0; 4096]);
                let _ = write!(
                    stream,
                    "HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
                    body.len()
                );
                let _ = stream.read_to_end(&mut Vec::new());
            }
        });
        cluster.await_error(&name, error);
        assert!(!cluster.link(&name).to_string().contains("secret"));
        cluster.remove(&format!("/v1/links/{name}"));
    }
}

#[test]
fn nothing_crosses_until_the_conflicts_are_the_same() {
    let (source, follower) = (Cluster::start(1), Cluster::start(1));
    source.declare("b", "lww");
    source.write("b/k", "v");
    follower.follow("l", "b", &source, json!({}));
    follower.await_error("l", "`conflicts` lww there");
    follower.declare("b", "lww");
    follower.await_value("b/k", Some("v"));
}

#[test]
fn another_cluster_at_the_same_address_is_not_followed() {
    let (source, other, follower) = (Cluster::start(1), Cluster::start(1), Cluster::start(1));
    follower.follow("l", "b", &source, json!({}));
    follower.await_following("l");
    follower.follow("l", "b", &other, json!({}));
    follower.await_error("l", "but the link has followed cluster");
}

#[test]
fn two_promoted_standbys_are_merged_and_say_so() {
    let clusters = [(); 3].map(|()| Cluster::start(1));
    let [source, one, other] = &clusters;
    source.write("b/k", "first");
    for (standby, value) in [(one, "one"), (other, "other")] {
        standby.follow("dr", "b", source, json!({"standby": true}));
        standby.await_value("b/k", Some("first"));
        standby.command("link promote dr");
        standby.write("b/k", value);
    }
    one.follow("merge", "b", other, json!({}));
    other.follow("merge", "b", one, json!({}));
    for standby in [one, other] {
        eventually("two siblings", || standby.get(0, "/v1/kv/b/k").status == 300);
        eventually("the warning", || {
            standby.command("link list").contains("written on both sides so far: 1")
        });
    }
}

#[test]
fn a_source_that_was_restored_from_a_backup_deletes_nothing() {
    let (mut source, follower) = (Cluster::start(1), Cluster::start(1));
    follower.follow("l", "b", &source, json!({}));
    source.follow("back", "b", &follower, json!({}));
    source.write("b/k", "old");
    follower.await_value("b/k", Some("old"));
    let (data, backup) = (source.path().join("n1/data"), source.path().join("backup"));
    source.kill(0);
    copy_directory(&data, &backup);
    source.restart(0);
    source.write("b/k", "new");
    eventually("the follower's report", || follower.link("l")["applied"] == 2);
    source.kill(0);
    std::fs::remove_dir_all(&data).unwrap();
    copy_directory(&backup, &data);
    source.restart(0);
    source.write("b/k", "after the restore");
    follower.await_error("l", "restored from an old backup");
    source.await_error("back", "this one was restored");
    // Adding the link again is no way around it.
    follower.remove("/v1/links/l");
    follower.follow("again", "b", &source, json!({}));
    follower.await_error("again", "restored from an old backup");
    follower.await_value("b/k", Some("new"));
    follower.follow("beside", "backup", &source, json!({"source_bucket": "b"}));
    follower.await_value("backup/k", Some("after the restore"));
}

#[test]
fn a_link_uses_a_token_and_says_when_it_has_ended() {
    let (source, follower) = (Cluster::start_secure(1, &[]), Cluster::start_secure(1, &[]));
    source.write("b/k", "v");
    let from = json!([format!("https://{}", source.http(0))]);
    follower.follow(
        "l",
        "b",
        &source,
        json!({"from": from, "authority": follower.authority()}),
    );
    follower.await_error("l", "unknown authority");
    let token = source.add_account("follower --read b");
    follower.follow(
        "l",
        "b",
        &source,
        json!({"from": from, "authority": source.authority(), "token": token}),
    );
    follower.await_value("b/k", Some("v"));
    eventually("the consumer", || {
        source.get(0, "/v1/consumers").text().contains("link-")
    });
    source.administer(0, "account remove follower");
    follower.await_error("l", "refuses the link's credentials");
    let shown = follower.get(0, "/v1/links").text() + &follower.log(0) + &follower.get(0, "/v1/recording").text();
    assert!(shown.contains("PUT /v1/links/l") && !shown.contains(&token));
}

impl Cluster {
    fn authority(&self) -> String {
        std::fs::read_to_string(self.certificate("ca.pem")).unwrap()
    }
}
