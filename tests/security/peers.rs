//! Only a node's own certificate opens the peer port, and only until it is revoked.

use std::io;
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use annulus_causality::Instant;
use annulus_membership::{Hello, MemberRecord};
use annulus_protocol::{Handshake, Opening};
use annulus_ring::{Capacity, Member, NodeName};

use super::{cert, fail};
use crate::support::{Cluster, Connection, eventually};

/// Says hello as a node with this name, and returns the answer.
fn greet(connection: &mut Connection, name: &str) -> io::Result<Opening> {
    let member = Member {
        name: NodeName::parse(name).unwrap(),
        region: "default".to_owned(),
        zone: "default".to_owned(),
        machine: None,
        capacity: Capacity::default(),
    };
    // Nothing listens on port 1 of this machine.
    let (http, peer, version) = ("127.0.0.1:1".to_owned(), "127.0.0.1:1".to_owned(), String::new());
    let hello = Hello {
        cluster: None,
        record: MemberRecord {
            member,
            http,
            peer,
            version,
            incarnation: 1,
        },
        seen: None,
        witnessed: None,
        clock: Instant::ZERO,
        wall: Default::default(),
        machine: None,
        to: None,
    };
    let mut bytes = Vec::new();
    Opening::Hello(hello).append(&mut bytes).unwrap();
    connection.send(&bytes)?;
    let mut handshake = Handshake::new();
    loop {
        if let Some(opening) = handshake.opening().map_err(io::Error::other)? {
            return Ok(opening);
        }
        handshake.space().extend_from_slice(&connection.receive()?);
    }
}

fn connect(cluster: &Cluster, node: usize, certificate: Option<&Path>) -> Connection {
    Connection::open_tls(
        &cluster.flag(node, "--peer"),
        &cluster.certificate("ca.pem"),
        certificate,
    )
    .unwrap()
}

/// Why a node refuses this caller.
fn refusal(mut connection: Connection, name: &str) -> String {
    match greet(&mut connection, name) {
        Ok(Opening::Hello(_)) => panic!("{name} was greeted"),
        Ok(Opening::Refused(refused)) => refused.to_string(),
        Err(error) => error.to_string(),
    }
}

#[test]
fn a_stranger_can_do_nothing_but_be_refused() {
    let cluster = Cluster::start_secure(2, &[]);
    let foreign = cluster.path().join("foreign");
    cert(&foreign, "cluster n9=127.0.0.1");
    cluster.cert("node n8=127.0.0.1 --valid-for 1s");
    std::thread::sleep(Duration::from_millis(2100));
    let plain = Connection::open(&cluster.flag(0, "--peer")).unwrap();
    assert!(refusal(plain, "n9").contains("--allow-plain"));
    for (certificate, name, reason) in [
        (None, "n9", "CertificateRequired"),
        (Some(foreign.join("n9.pem")), "n9", "UnknownCA"),
        (Some(cluster.certificate("n8.pem")), "n8", "CertificateExpired"),
        (
            Some(cluster.certificate("admin.pem")),
            "admin",
            "is not for the port of peers",
        ),
        (Some(cluster.certificate("n2.pem")), "n9", "belongs to node n2"),
    ] {
        let refusal = refusal(connect(&cluster, 0, certificate.as_deref()), name);
        assert!(refusal.contains(reason), "{certificate:?}: {refusal}");
    }
    eventually("all are in the audit log", || {
        cluster.audit(0).iter().filter(|line| line["port"] == "peer").count() == 6
    });
    assert_eq!(
        cluster.get(0, "/v1/cluster").json()["nodes"].as_array().unwrap().len(),
        2
    );
}

#[test]
fn a_stolen_certificate_is_worthless_once_it_is_revoked() {
    let mut cluster = Cluster::start_secure(3, &[]);
    cluster.cert("node n9=127.0.0.1");
    let stolen = cluster.certificate("n9.pem");
    let thieves = [0, 1, 2].map(|node| {
        let mut thief = connect(&cluster, node, Some(&stolen));
        assert!(matches!(greet(&mut thief, "n9"), Ok(Opening::Hello(_))));
        thief
    });
    let as_client = |cluster: &Cluster, path| {
        let connection = Connection::open_tls(cluster.http(0), &cluster.certificate("ca.pem"), Some(&stolen));
        connection.unwrap().request("GET", path, &[], b"").unwrap().status
    };
    assert_eq!(
        (as_client(&cluster, "/metrics"), as_client(&cluster, "/v1/kv/b/k")),
        (200, 403)
    );
    cluster.administer(0, &format!("cert revoke {}", stolen.display()));
    assert!(thieves.map(|mut thief| thief.closes()).iter().all(|closes| *closes));
    assert_eq!(as_client(&cluster, "/metrics"), 401);
    (0..3).for_each(|node| cluster.kill(node));
    // Alone, it knows this from its own disk.
    cluster.restart(1);
    assert!(refusal(connect(&cluster, 1, Some(&stolen)), "n9").contains("is revoked"));
}

#[test]
fn a_node_whose_certificate_is_revoked_gets_no_data_until_it_has_a_new_one() {
    let cluster = Cluster::start_secure(3, &[]);
    let revoke = format!("cert revoke {}", cluster.certificate("n3.pem").display());
    let admin = cluster.certificate("admin.pem");
    let itself = fail(&format!(
        "{revoke} --url {} --certificate {}",
        cluster.http(2),
        admin.display()
    ));
    assert!(itself.contains("this node uses that certificate"), "{itself}");
    cluster.administer(0, &revoke);
    assert_eq!(cluster.put(0, "/v1/kv/b/new", b"v").status, 204);
    assert_eq!(cluster.put(0, "/v1/kv/b/k?w=all&sloppy=false", b"v").status, 503);
    assert_eq!(cluster.put(2, "/v1/kv/b/theirs?w=1", b"v").status, 204);
    std::thread::sleep(Duration::from_secs(2));
    assert_eq!(cluster.get(2, "/v1/kv/b/new?r=1").status, 404);
    assert_eq!(cluster.get(0, "/v1/kv/b/theirs").status, 404);
    cluster.cert("renew n3");
    eventually("the node is back", || {
        cluster.get(2, "/v1/kv/b/new?r=all&sloppy=false").status == 200
    });
}

#[test]
fn handshakes_that_stall_lock_nobody_out() {
    let mut cluster = Cluster::start_secure(2, &["--max-connections", "80"]);
    let stall = |address: &str| {
        let mut socket = TcpStream::connect(address).unwrap();
        // The beginning of a TLS handshake.
        let _ = io::Write::write_all(&mut socket, &[22, 3, 1, 1]);
        socket
    };
    cluster.kill(1);
    let _at_peer_port: Vec<_> = (0..300).map(|_| stall(&cluster.flag(0, "--peer"))).collect();
    let _at_client_port: Vec<_> = (0..100).map(|_| stall(cluster.http(0))).collect();
    cluster.restart(1);
    eventually("a client gets in", || {
        let written = cluster.try_request(0, "PUT", "/v1/kv/b/k?w=all&sloppy=false", &[], b"v");
        written.is_ok_and(|response| response.status == 204)
    });
    let metrics = cluster.get(0, "/metrics").text();
    assert!(
        metrics.contains("annulus_http_overdue_total{what=\"request\"} 0"),
        "they were closed only by their timeout"
    );
    assert!(cluster.log(0).contains("have not finished their handshake"));
}
