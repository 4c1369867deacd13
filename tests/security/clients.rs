//! Commands and the client library, while their credentials change.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

use annulus_client::{Client, Options, Outcome};

use super::{cert, fail, succeed};
use crate::support::{Cluster, Connection};

#[test]
fn changing_an_account_keeps_what_is_not_mentioned() {
    let cluster = Cluster::start_secure(1, &[]);
    cluster.add_account("a --write b --monitor --expires 2999-01-01T00:00:00Z --max-requests 5");
    for (flags, shown) in [
        (
            "--max-connections 2",
            "monitor, write b 5 requests/s, 2 connections 2999-01-01T00:00:00.000Z",
        ),
        (
            "--read c --max-requests none",
            "read c 2 connections 2999-01-01T00:00:00.000Z",
        ),
        ("--expires never", "read c 2 connections never"),
    ] {
        let table = cluster.administer(0, &format!("account set a {flags}"));
        let words: Vec<&str> = table.split_whitespace().skip(5).collect();
        assert_eq!(words.join(" "), shown);
    }
}

#[test]
fn a_refused_token_gets_nothing_from_the_certificate_beside_it() {
    let cluster = Cluster::start_secure(1, &[]);
    let token = cluster.add_account("a");
    let (authority, admin) = (cluster.certificate("ca.pem"), cluster.certificate("admin.pem"));
    for (value, error) in [
        ("Bearer".to_owned(), "invalid_token"),
        (format!("Bearer\t{token}"), "insufficient_scope"),
    ] {
        let mut connection = Connection::open_tls(cluster.http(0), &authority, Some(&admin)).unwrap();
        let response = connection.request("GET", "/v1/accounts", &[("authorization", &value)], b"");
        assert!(response.unwrap().header("www-authenticate").unwrap().contains(error));
    }
}

#[test]
fn an_export_has_what_was_asked_for_or_fails() {
    let cluster = Cluster::start_secure(1, &[]);
    for key in ["eu/1", "us/1"] {
        assert_eq!(cluster.put(0, &format!("/v1/kv/carts/{key}"), b"v").status, 204);
    }
    let folder = cluster.path().display();
    cluster.add_account(&format!("eu --write carts/eu/ --output {folder}/eu"));
    cluster.add_account(&format!("all --read * --output {folder}/all"));
    let from = |account| {
        let url = cluster.http(0);
        format!("--url {url} --authority {folder}/certs/ca.pem --token-file {folder}/{account}")
    };
    succeed(&format!("export -b carts --prefix eu/ {folder}/files {}", from("eu")));
    assert!(cluster.path().join("files/eu/1").exists() && !cluster.path().join("files/us").exists());
    succeed(&format!("import -b carts {folder}/files {}", from("eu")));
    let backup = |account| format!("export --archive {folder}/archive {}", from(account));
    assert!(fail(&backup("eu")).contains("may not read all buckets"));
    succeed(&backup("all"));
}

#[tokio::test]
async fn a_running_client_follows_a_new_token_and_a_new_authority() {
    let mut cluster = Cluster::start_secure(1, &[]);
    let (token, trusted) = (cluster.path().join("token"), cluster.path().join("trusted"));
    cluster.add_account(&format!("a --read b --output {}", token.display()));
    assert_eq!(fs::metadata(&token).unwrap().permissions().mode() & 0o777, 0o600);
    fs::copy(cluster.certificate("ca.pem"), &trusted).unwrap();
    let builder = Client::builder().authority(&trusted).token_file(&token);
    let (client, options) = (builder.build([cluster.http(0)]).unwrap(), Options::default());
    client.head("b", "k", &options).await.unwrap();

    fs::write(&token, "").unwrap();
    let new_token = cluster.administer(0, "account token a");
    let arrives_late = async {
        tokio::time::sleep(Duration::from_millis(500)).await;
        fs::write(&token, new_token).unwrap();
    };
    tokio::join!(client.head("b", "k", &options), arrives_late).0.unwrap();

    let new = cluster.path().join("new");
    cert(&new, &format!("cluster n1={}", cluster.host()));
    cluster.kill(0);
    for name in ["ca.pem", "admin.pem", "n1.pem"] {
        fs::copy(new.join(name), cluster.certificate(name)).unwrap();
    }
    fs::copy(new.join("ca.pem"), &trusted).unwrap();
    cluster.launch(0);
    cluster.await_ready(0);
    client.head("b", "k", &options).await.unwrap();
}

#[tokio::test]
async fn a_damaged_answer_leaves_the_outcome_unknown() {
    let cluster = Cluster::start_secure(1, &[]);
    let damages = Arc::new(AtomicBool::new(false));
    let builder = Client::builder().certificate(cluster.certificate("admin.pem"));
    let client = builder.attempts(1).build([relay(cluster.http(0), &damages)]).unwrap();
    let options = Options::default();
    client.head("b", "k", &options).await.unwrap();
    damages.store(true, SeqCst);
    let error = client.delete_account("a").await.unwrap_err();
    assert_eq!(error.outcome(), Some(Outcome::Unknown), "{error}");
}

/// Passes connections on to a node. If `damages` is set, it changes the first byte of the next answer. Returns its address.
fn relay(node: &str, damages: &Arc<AtomicBool>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, node, damages) = (listener.local_addr().unwrap(), node.to_owned(), Arc::clone(damages));
    thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let (mut node, damages) = (TcpStream::connect(&node).unwrap(), Arc::clone(&damages));
            let (mut from, mut to) = (client.try_clone().unwrap(), node.try_clone().unwrap());
            thread::spawn(move || std::io::copy(&mut from, &mut to));
            thread::spawn(move || {
                let mut bytes = [0; 1 << 16];
                while let Ok(count @ 1..) = node.read(&mut bytes) {
                    bytes[0] ^= if damages.swap(false, SeqCst) { 0xff } else { 0 };
                    let _ = client.write_all(&bytes[..count]);
                }
            });
        }
    });
    address.to_string()
}
